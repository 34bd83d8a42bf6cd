//! Consumer groups, with their consumers and pending entries.

use super::{Entries, Name, StreamId};
use crate::heap::{allocated_for, grow, shrink};
use crate::mover::Mover;
use crate::sorted_map::SortedMap;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A consumer group.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The highest id delivered.
    pub last_id: StreamId,
    /// How many entries the group has read, counted from the first entry ever added, or `None` if
    /// unknown.
    pub entries_read: Option<i64>,
    /// Entries delivered and not acknowledged. Invariant: each is pending for exactly the consumer it names, or is released.
    pending: SortedMap<StreamId, Pending>,
    /// How many of them are [released](Pending::released), and the rank of the next one.
    released_len: usize,
    next_rank: i64,
    /// The consumers by number, with `None` for removed ones. Invariant: the last is not `None`.
    consumers: Vec<Option<Consumer>>,
    /// Where the search for a free slot in `consumers` starts. Invariant: there is no `None` before this index.
    first_free: usize,
    numbers: SortedMap<Name, ConsumerNumber>,
    /// The sum of the consumers' [`Consumer::heap_bytes`].
    consumer_bytes: usize,
    /// An index of the pending entries by delivery time, except those found to be deleted from the
    /// stream. Few groups use `XREADGROUP .. CLAIM`, so the first such read builds it.
    by_time: Option<Box<SortedMap<(i64, StreamId), ()>>>,
    /// The old state of each pending entry that the running command has changed, in order. `Stream::edit_group` passes
    /// it to the snapshots and transfers that are reading the stream, and leaves it `None` if there are none.
    pub(super) replaced: Option<Box<Replaced>>,
}

pub(super) type Replaced = Vec<(StreamId, Option<Pending>)>;
type Ids = SortedMap<StreamId, ()>;

/// An entry delivered and not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    /// The consumer that got the entry.
    pub consumer: ConsumerNumber,
    /// The time of the last delivery, in Unix milliseconds. A released entry has its rank here, as a negative number.
    pub delivered_ms: i64,
    /// The number of deliveries.
    pub deliveries: i64,
}

impl Pending {
    const NOBODY: ConsumerNumber = ConsumerNumber(u32::MAX);

    /// An entry that `XNACK` has released: it has no consumer, and is claimed before all others, in the order of `rank`.
    pub(crate) fn released(rank: i64, deliveries: i64) -> Self {
        debug_assert!(rank >= 0);
        Self {
            consumer: Self::NOBODY,
            delivered_ms: i64::MIN + rank,
            deliveries,
        }
    }

    /// The rank of a released entry.
    pub(crate) fn rank(&self) -> Option<i64> {
        (self.consumer == Self::NOBODY).then(|| self.delivered_ms - i64::MIN)
    }

    /// The time of the last delivery as Redis shows it, which is 0 for a released entry.
    pub(crate) fn time_ms(&self) -> i64 {
        self.rank().map_or(self.delivered_ms, |_| 0)
    }

    /// Whether the entry has been idle for `min_idle_ms`. A released entry always has.
    pub(crate) fn is_idle(&self, min_idle_ms: i64, now_ms: i64) -> bool {
        min_idle_ms <= 0 || now_ms.saturating_sub(self.delivered_ms) >= min_idle_ms
    }
}

/// A consumer's index within its group. It is valid until the consumer is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConsumerNumber(pub(super) u32);

/// A consumer of a group.
#[derive(Clone, Debug)]
pub(crate) struct Consumer {
    name: Name,
    /// When the consumer last attempted a read or claim, in Unix milliseconds.
    pub seen_ms: i64,
    /// When the consumer was last given an entry, in Unix milliseconds, if ever.
    pub active_ms: Option<i64>,
    /// The consumer's pending ids, allocated at the first delivery.
    pending: Option<Box<Ids>>,
}

impl Consumer {
    /// Its name.
    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }

    /// The entries pending for it.
    pub(crate) fn pending_ids(&self) -> impl Iterator<Item = StreamId> {
        self.pending
            .iter()
            .flat_map(|ids| ids.iter())
            .map(|(id, ())| *id)
    }

    /// The consumer's heap usage. Its name counts twice, since the group's name index holds a copy.
    fn heap_bytes(&self) -> usize {
        let ids = self
            .pending
            .as_ref()
            .map(|ids| size_of::<Ids>() + ids.heap_bytes());
        2 * self.name.heap_bytes() + ids.unwrap_or(0)
    }

    /// Number of entries pending for it.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.as_ref().map_or(0, |ids| ids.len())
    }
}

impl Group {
    /// Creates a group without consumers, whose last delivered id is `last_id`.
    pub(crate) fn new(last_id: StreamId, entries_read: Option<i64>) -> Self {
        Self {
            last_id,
            entries_read,
            ..Self::default()
        }
    }

    /// The consumers, by name.
    pub(crate) fn consumers(&self) -> impl Iterator<Item = &Consumer> + Clone {
        self.numbers
            .iter()
            .filter_map(|(_, number)| self.consumer(*number))
    }

    /// Number of consumers.
    pub(crate) fn consumers_len(&self) -> usize {
        self.numbers.len()
    }

    /// The number of the consumer with this name.
    pub(crate) fn find(&self, name: &[u8]) -> Option<ConsumerNumber> {
        self.numbers.get(name).copied()
    }

    /// The consumer with this number.
    pub(crate) fn consumer(&self, number: ConsumerNumber) -> Option<&Consumer> {
        self.consumers.get(number.0 as usize)?.as_ref()
    }

    /// Finds or creates a consumer, and updates its seen time. Also returns whether it was created.
    pub(crate) fn see(&mut self, name: &[u8], now_ms: i64) -> (ConsumerNumber, bool) {
        if let Some(number) = self.find(name) {
            if let Some(consumer) = self.slot(number) {
                consumer.seen_ms = now_ms;
            }
            return (number, false);
        }
        let consumer = Consumer {
            name: name.into(),
            seen_ms: now_ms,
            active_ms: None,
            pending: None,
        };
        self.consumer_bytes += consumer.heap_bytes();
        let number = self.place(consumer);
        self.numbers.insert(name.into(), number);
        (number, true)
    }

    /// Sets the seen and active times of the consumer `name`, if it exists.
    pub(crate) fn set_times(&mut self, name: &[u8], seen_ms: i64, active_ms: Option<i64>) {
        if let Some(consumer) = self.find(name).and_then(|number| self.slot(number)) {
            (consumer.seen_ms, consumer.active_ms) = (seen_ms, active_ms);
        }
    }

    /// Updates a consumer's active time when it receives an entry.
    pub(crate) fn note_active(&mut self, consumer: ConsumerNumber, now_ms: i64) {
        if let Some(consumer) = self.slot(consumer) {
            consumer.active_ms = Some(now_ms);
        }
    }

    fn place(&mut self, consumer: Consumer) -> ConsumerNumber {
        let len = self.consumers.len();
        let has_gaps = self.numbers.len() < len;
        let gap = (self.first_free..len)
            .take_while(|_| has_gaps)
            .find(|at| self.consumers[*at].is_none());
        if gap.is_none() {
            grow(&mut self.consumers, 1);
            self.consumers.push(None);
        }
        let number = gap.unwrap_or(len);
        (self.consumers[number], self.first_free) = (Some(consumer), number + 1);
        ConsumerNumber(number as u32)
    }

    /// Removes a consumer and its pending entries. Returns their number, or `None` if there is no
    /// such consumer.
    pub(crate) fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let number = self.numbers.remove(name)?;
        let consumer = self.consumers.get_mut(number.0 as usize)?.take()?;
        self.consumer_bytes -= consumer.heap_bytes();
        for id in consumer.pending_ids() {
            let before = self.pending.remove(&id);
            self.forget(id, before);
            self.note_replaced(id, before);
        }
        self.first_free = self.first_free.min(number.0 as usize);
        while self.consumers.pop_if(|last| last.is_none()).is_some() {}
        shrink(&mut self.consumers);
        Some(consumer.pending_len())
    }

    /// Number of pending entries.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The pending entry with this id.
    pub(crate) fn pending(&self, id: StreamId) -> Option<&Pending> {
        self.pending.get(&id)
    }

    /// The pending entries with ids in `start..=end`.
    pub(crate) fn pending_range(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> impl DoubleEndedIterator<Item = (StreamId, &Pending)> {
        self.pending
            .range(start..=end)
            .map(|(id, pending)| (*id, pending))
    }

    /// One consumer's pending entries with ids in `start..=end`.
    pub(crate) fn pending_of(
        &self,
        consumer: ConsumerNumber,
        start: StreamId,
        end: StreamId,
    ) -> impl Iterator<Item = (StreamId, &Pending)> {
        self.consumer(consumer)
            .and_then(|consumer| consumer.pending.as_ref())
            .into_iter()
            .flat_map(move |ids| ids.range(start..=end))
            .filter_map(|(id, ())| self.pending.get(id).map(|pending| (*id, pending)))
    }

    /// Makes entry `id` pending for `pending.consumer`, taking it from any previous owner.
    pub(crate) fn assign(&mut self, id: StreamId, pending: Pending) {
        if let Some(rank) = pending.rank() {
            self.released_len += 1;
            self.next_rank = self.next_rank.max(rank.saturating_add(1));
        } else if !self.edit_ids_of(pending.consumer, |ids| _ = ids.insert(id, ())) {
            return;
        }
        let before = self.pending.insert(id, pending);
        self.forget(id, before);
        if let Some(by_time) = &mut self.by_time {
            by_time.insert((pending.delivered_ms, id), ());
        }
        self.note_replaced(id, before);
        let previous = before.map(|before| before.consumer);
        if let Some(previous) = previous.filter(|previous| *previous != pending.consumer) {
            self.edit_ids_of(previous, |ids| _ = ids.remove(&id));
        }
    }

    /// Changes a consumer's set of pending ids. Returns whether the consumer exists.
    fn edit_ids_of(&mut self, number: ConsumerNumber, change: impl FnOnce(&mut Ids)) -> bool {
        let Some(Some(consumer)) = self.consumers.get_mut(number.0 as usize) else {
            return false;
        };
        self.consumer_bytes -= consumer.heap_bytes();
        change(consumer.pending.get_or_insert_default());
        self.consumer_bytes += consumer.heap_bytes();
        true
    }

    /// Whether a pending entry may have been last delivered at or before `latest_ms`. This is a cheap check before
    /// [`Group::delivered_by`].
    pub(crate) fn may_have_delivered_by(&self, latest_ms: i64) -> bool {
        self.by_time
            .as_ref()
            .map_or(!self.pending.is_empty(), |by_time| {
                by_time
                    .first()
                    .is_some_and(|((at, _), ())| (*at).max(0) <= latest_ms)
            })
    }

    /// Up to `limit` pending entries that were last delivered at or before `latest_ms` and still
    /// exist, longest idle first. The caller must reassign each.
    pub(crate) fn delivered_by(
        &mut self,
        entries: &Entries,
        latest_ms: i64,
        limit: usize,
    ) -> Vec<(StreamId, Pending)> {
        let (mut found, mut deleted) = (Vec::new(), Vec::new());
        let by_time = self.by_time.get_or_insert_with(|| {
            let mut by_time = Box::<SortedMap<_, _>>::default();
            self.pending
                .iter()
                .for_each(|(id, pending)| _ = by_time.insert((pending.delivered_ms, *id), ()));
            by_time
        });
        for (&(at, id), ()) in by_time.range(..=(latest_ms, StreamId::MAX)) {
            match entries.get(id).and(self.pending.get(&id)) {
                // Released entries count as delivered at the time 0.
                _ if found.len() == limit || latest_ms < 0 => break,
                Some(pending) => found.push((id, *pending)),
                None => deleted.push((at, id)),
            }
        }
        deleted.iter().for_each(|entry| _ = by_time.remove(entry));
        found
    }

    /// Takes an entry from its consumer, if it has one, and puts it behind the other [released](Pending::released) entries.
    pub(crate) fn assign_to_nobody(&mut self, id: StreamId, deliveries: i64) -> Pending {
        let pending = Pending::released(self.next_rank, deliveries);
        self.assign(id, pending);
        pending
    }

    pub(crate) fn released_len(&self) -> usize {
        self.released_len
    }

    /// The ids of the released entries, in the order in which they are claimed.
    pub(crate) fn released_ids(&self) -> Vec<StreamId> {
        let ranked = (self.pending.iter()).filter_map(|(id, pending)| Some((pending.rank()?, *id)));
        let mut ranked: Vec<_> = ranked.take(self.released_len).collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(_, id)| id).collect()
    }

    /// Makes an entry no longer pending; says whether it was.
    pub(crate) fn release(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(&id) else {
            return false;
        };
        self.forget(id, Some(pending));
        self.note_replaced(id, Some(pending));
        self.edit_ids_of(pending.consumer, |ids| _ = ids.remove(&id));
        true
    }

    /// Takes the old state of an entry out of the index of times and the count of released entries.
    fn forget(&mut self, id: StreamId, before: Option<Pending>) {
        self.released_len -= usize::from(before.is_some_and(|before| before.rank().is_some()));
        if let (Some(before), Some(by_time)) = (before, &mut self.by_time) {
            by_time.remove(&(before.delivered_ms, id));
        }
    }

    fn note_replaced(&mut self, id: StreamId, before: Option<Pending>) {
        if let Some(replaced) = &mut self.replaced {
            replaced.push((id, before));
        }
    }

    /// The names of the consumers, by number.
    pub(super) fn consumer_names(&self) -> Vec<Option<Name>> {
        let consumers = self.consumers.iter();
        consumers
            .map(|slot| Some(slot.as_ref()?.name.clone()))
            .collect()
    }

    fn slot(&mut self, number: ConsumerNumber) -> Option<&mut Consumer> {
        self.consumers.get_mut(number.0 as usize)?.as_mut()
    }

    /// Bytes on the heap, an estimate.
    pub(super) fn heap_bytes(&self) -> usize {
        self.pending.heap_bytes()
            + self
                .by_time
                .as_ref()
                .map_or(0, |index| size_of_val(&**index) + index.heap_bytes())
            + self.numbers.heap_bytes()
            + allocated_for::<Option<Consumer>>(self.consumers.len())
            + self.consumer_bytes
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.pending.relocate(mover, |_, _| {});
        if let Some(by_time) = &mut self.by_time {
            mover.move_box(by_time);
            by_time.relocate(mover, |_, _| {});
        }
        self.numbers
            .relocate(mover, |mover, (name, _)| mover.move_bytes(name));
        mover.part(|mover| mover.move_vec(&mut self.consumers));
        for consumer in self.consumers.iter_mut().flatten() {
            mover.part(|mover| {
                mover.move_bytes(&mut consumer.name);
                consumer
                    .pending
                    .iter_mut()
                    .for_each(|ids| mover.move_box(ids));
            });
            consumer
                .pending
                .iter_mut()
                .for_each(|ids| ids.relocate(mover, |_, _| {}));
        }
    }
}
