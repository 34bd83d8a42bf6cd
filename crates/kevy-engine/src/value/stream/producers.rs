//! Idempotent producers (`XADD .. IDMP`): the entry that each of their recent message ids has added.
//!
//! A message id expires by the time in its entry's id. Reads skip expired ones, so it does not show when each node frees them.

use super::{Name, StreamId};
use crate::Effects;
use crate::heap::allocated;
use crate::mover::Mover;
use crate::sorted_map::SortedMap;
use core::ops::RangeInclusive;

/// One write frees at most this many expired message ids.
const FREED_PER_WRITE: usize = 16;

/// For how long a stream remembers message ids, and how many of each producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// `IDMP-DURATION`.
    pub seconds: usize,
    /// `IDMP-MAXSIZE`.
    pub ids: usize,
}

impl Retention {
    /// The valid values of `seconds`.
    pub const SECONDS: RangeInclusive<usize> = 1..=86_400;
    /// The valid values of `ids`.
    pub const IDS: RangeInclusive<usize> = 1..=10_000;
    /// Redis's defaults.
    pub const DEFAULT: Self = Self {
        seconds: 100,
        ids: 100,
    };

    fn keeps(self, entry: StreamId, now_ms: u64) -> bool {
        now_ms.saturating_sub(entry.ms) < self.seconds as u64 * 1000
    }
}

/// How many message ids a stream has ever recorded, and how many duplicates it has rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) added: i64,
    pub(crate) duplicates: i64,
}

/// Names in the order of an entry id.
type ByAge = SortedMap<(StreamId, Name), ()>;

/// The producers of a stream.
#[derive(Clone, Debug)]
pub(crate) struct Producers {
    retention: Retention,
    pub(crate) counts: Counts,
    /// Invariant: each producer has a message id.
    by_name: SortedMap<Name, Producer>,
    /// The producers by their oldest entry.
    by_age: ByAge,
    /// The heap usage of the producers and their names.
    bytes: usize,
}

#[derive(Clone, Debug, Default)]
struct Producer {
    by_message: SortedMap<Name, StreamId>,
    by_age: ByAge,
    name_bytes: usize,
}

impl Producer {
    fn oldest(&self) -> Option<&(StreamId, Name)> {
        self.by_age.first().map(|(oldest, ())| oldest)
    }

    fn insert(&mut self, message: &[u8], entry: StreamId) {
        self.remove(message);
        let message = Name::from(message);
        self.name_bytes += 2 * message.heap_bytes();
        self.by_age.insert((entry, message.clone()), ());
        self.by_message.insert(message, entry);
    }

    fn remove(&mut self, message: &[u8]) {
        if let Some(entry) = self.by_message.remove(message) {
            let key = (entry, Name::from(message));
            self.name_bytes -= 2 * key.1.heap_bytes();
            self.by_age.remove(&key);
        }
    }

    fn remove_oldest(&mut self) {
        if let Some((_, message)) = self.oldest().cloned() {
            self.remove(&message);
        }
    }

    fn heap_bytes(&self, name: &Name) -> usize {
        let maps = self.by_message.heap_bytes() + self.by_age.heap_bytes();
        maps + self.name_bytes + 2 * name.heap_bytes()
    }
}

impl Producers {
    pub(crate) fn new(retention: Retention) -> Self {
        Self {
            retention,
            counts: Counts::default(),
            by_name: SortedMap::default(),
            by_age: SortedMap::default(),
            bytes: 0,
        }
    }

    pub(crate) fn retention(&self) -> Retention {
        self.retention
    }

    /// As in Redis, a new retention makes the stream forget all message ids.
    pub(crate) fn set_retention(&mut self, retention: Retention) {
        if retention != self.retention {
            *self = Self {
                counts: self.counts,
                ..Self::new(retention)
            };
        }
    }

    /// The entry that `producer` has added for `message`, unless that has expired.
    pub(crate) fn find(&self, producer: &[u8], message: &[u8], now_ms: u64) -> Option<StreamId> {
        let entry = *self.by_name.get(producer)?.by_message.get(message)?;
        self.retention.keeps(entry, now_ms).then_some(entry)
    }

    /// Remembers the entry of a message. If the producer then has too many, it forgets its oldest.
    pub(crate) fn record(&mut self, producer: &[u8], message: &[u8], entry: StreamId) {
        let most = self.retention.ids;
        self.counts.added = self.counts.added.saturating_add(1);
        self.edit(producer.into(), |producer| {
            producer.insert(message, entry);
            if producer.by_age.len() > most {
                producer.remove_oldest();
            }
        });
    }

    /// Frees some of the expired message ids.
    pub(crate) fn free_expired(&mut self, now_ms: u64) {
        for _ in 0..FREED_PER_WRITE {
            match self.by_age.first() {
                Some(((entry, name), ())) if !self.retention.keeps(*entry, now_ms) => {
                    self.edit(name.clone(), Producer::remove_oldest);
                }
                Some(_) | None => break,
            }
        }
    }

    fn edit(&mut self, name: Name, change: impl FnOnce(&mut Producer)) {
        let mut producer = self.by_name.remove(&name).unwrap_or_default();
        if let Some((entry, _)) = producer.oldest() {
            self.by_age.remove(&(*entry, name.clone()));
            self.bytes -= producer.heap_bytes(&name);
        }
        change(&mut producer);
        if let Some((entry, _)) = producer.oldest() {
            self.by_age.insert((*entry, name.clone()), ());
            self.bytes += producer.heap_bytes(&name);
            self.by_name.insert(name, producer);
        }
    }

    /// Each producer with its message ids, oldest first. Expired ones are included.
    pub(crate) fn iter(
        &self,
    ) -> impl Iterator<Item = (&[u8], impl Iterator<Item = (&[u8], StreamId)> + Clone)> {
        self.by_name.iter().map(|(name, producer)| {
            let messages = producer.by_age.iter();
            let messages = messages.map(|((entry, message), ())| (&message[..], *entry));
            (&name[..], messages)
        })
    }

    /// How many producers have unexpired message ids, and how many such ids there are.
    pub(crate) fn tracked(&self, now_ms: u64) -> (usize, usize) {
        let is_expired =
            |((entry, _), ()): &(&(StreamId, Name), &())| !self.retention.keeps(*entry, now_ms);
        self.by_name.iter().fold((0, 0), |sums, (_, producer)| {
            let ids = producer.by_age.len() - producer.by_age.iter().take_while(is_expired).count();
            (sums.0 + usize::from(ids > 0), sums.1 + ids)
        })
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let maps = self.by_name.heap_bytes() + self.by_age.heap_bytes();
        allocated(size_of::<Self>()) + maps + self.bytes
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        let by_age = |map: &mut ByAge, mover: &mut Mover<'_>| {
            map.relocate(mover, |mover, ((_, name), ())| mover.move_bytes(name));
        };
        by_age(&mut self.by_age, mover);
        (self.by_name).relocate(mover, |mover, (name, _)| mover.move_bytes(name));
        for (_, producer) in self.by_name.iter_mut() {
            by_age(&mut producer.by_age, mover);
            (producer.by_message).relocate(mover, |mover, (name, _)| mover.move_bytes(name));
        }
    }

    /// Emits the commands that give the stream at `key` these producers.
    pub(super) fn emit_rebuild(&self, key: &[u8], effects: &mut Effects) {
        emit_retention(key, self.retention, effects);
        for (producer, messages) in self.iter() {
            for (message, entry) in messages {
                emit_record(key, (producer, message), entry, effects);
            }
        }
        emit_counts(key, self.counts, effects);
    }
}

pub(crate) fn emit_retention(key: &[u8], retention: Retention, effects: &mut Effects) {
    let [mut seconds, mut ids] = [itoa::Buffer::new(); 2];
    let (seconds, ids) = (seconds.format(retention.seconds), ids.format(retention.ids));
    let (seconds, ids) = (seconds.as_bytes(), ids.as_bytes());
    effects.emit(&[
        b"XCFGSET",
        key,
        b"IDMP-DURATION",
        seconds,
        b"IDMP-MAXSIZE",
        ids,
    ]);
}

pub(crate) fn emit_record(
    key: &[u8],
    (producer, message): (&[u8], &[u8]),
    entry: StreamId,
    effects: &mut Effects,
) {
    effects.emit(&[
        b"XIDMPRECORD",
        key,
        producer,
        message,
        entry.text().as_bytes(),
    ]);
}

/// Emits `XCFGSET key COUNTS added duplicates`, which only a replay accepts.
pub(crate) fn emit_counts(key: &[u8], counts: Counts, effects: &mut Effects) {
    let [mut added, mut duplicates] = [itoa::Buffer::new(); 2];
    let (added, duplicates) = (
        added.format(counts.added),
        duplicates.format(counts.duplicates),
    );
    effects.emit_unnoticed(&[
        b"XCFGSET",
        key,
        b"COUNTS",
        added.as_bytes(),
        duplicates.as_bytes(),
    ]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_free_the_ids_of_producers_that_have_gone() {
        let mut producers = Producers::new(Retention::DEFAULT);
        let empty_bytes = producers.heap_bytes();
        for ms in 0..1000 {
            let name = alloc::format!("a producer with a long name, {ms}");
            producers.record(name.as_bytes(), name.as_bytes(), StreamId { ms, seq: 0 });
        }
        assert_eq!(producers.tracked(100_499), (500, 500));
        (0..100).for_each(|_| producers.free_expired(100_499));
        assert_eq!(producers.iter().count(), 500);
        (0..100).for_each(|_| producers.free_expired(101_000));
        assert_eq!(producers.heap_bytes(), empty_bytes);
    }
}
