//! Scratch keyspaces, on which a command runs away from the keyspaces that own its keys.
//!
//! A scratch keyspace shares their values without copying them, and whichever side changes a shared value copies it first. So the
//! command sees its keys as they were at one moment. If they are still the same afterwards, its writes can be carried over.

use super::{Entry, ExpiryMode, Garbage, Keyspace};
use crate::{Effects, EventClasses};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use kevy_proto::rng::Rng;
use kevy_proto::time::{Now, UnixMillis};

/// A private keyspace with the keys of one request.
#[derive(Debug)]
pub struct Scratch {
    keyspace: Keyspace,
    /// What each key held when it was shared, by database and name.
    inputs: BTreeMap<(u32, Vec<u8>), Option<Entry>>,
    database: u32,
    terms: Terms,
    shared_bytes: usize,
    shared_at: UnixMillis,
}

/// The settings that decide what a write logs and announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Terms {
    expiry_mode: ExpiryMode,
    derives: bool,
    derives_for_redis: bool,
    events: EventClasses,
}

impl Keyspace {
    /// Updates the LRU or LFU data of a key that a command has read in a scratch keyspace.
    pub fn touch_key(&mut self, key: &[u8], now: Now) {
        let hash = self.locate(key);
        if let Some(place) = self.find(hash, key) {
            self.touch(place, now);
        }
    }

    fn terms(&self) -> Terms {
        Terms {
            expiry_mode: self.expiry_mode,
            derives: self.deriving.is_allowed,
            derives_for_redis: self.deriving.is_for_redis,
            events: self.events.wanted(),
        }
    }
}

impl Scratch {
    /// Creates an empty scratch keyspace with the settings and the selected database of `model`.
    pub fn like(model: &mut Keyspace) -> Self {
        let mut keyspace = model.empty_like();
        keyspace.rng = Rng::from_seed(model.rng.next_u64());
        keyspace.expiry_mode = model.expiry_mode;
        keyspace.database_count = model.database_count;
        keyspace.deriving.is_allowed = model.deriving.is_allowed;
        keyspace.deriving.is_for_redis = model.deriving.is_for_redis;
        keyspace.events = model.events.empty_like();
        keyspace.select(model.database);
        Self {
            database: model.database,
            terms: keyspace.terms(),
            keyspace,
            inputs: BTreeMap::new(),
            shared_bytes: 0,
            shared_at: UnixMillis(0),
        }
    }

    /// Shares `key` of the selected database of `owner`, without any effect that a client could see. Returns false if a snapshot or
    /// transfer is in the middle of its value.
    #[must_use]
    pub fn add(&mut self, owner: &mut Keyspace, key: &[u8], now: Now) -> bool {
        let name = (owner.database, key.to_vec());
        if self.inputs.contains_key(&name) {
            return true;
        }
        let is_visible = owner
            .held(key)
            .is_some_and(|entry| !owner.is_hidden(entry, now));
        let mut input = None;
        if let Some(entry) = owner.held_mut(key).filter(|_| is_visible) {
            if entry.is_captured() {
                return false;
            }
            self.shared_bytes += entry.plain_bytes();
            self.keyspace.in_database(name.0, |keyspace| {
                let hash = keyspace.locate(key);
                keyspace.insert(hash, entry.share());
            });
            input = Some(entry.share());
        }
        self.inputs.insert(name, input);
        self.shared_at = now.unix;
        true
    }

    /// The keyspace to run the command on.
    pub fn keyspace(&mut self) -> &mut Keyspace {
        &mut self.keyspace
    }

    /// The database in which the command runs.
    pub fn database(&self) -> u32 {
        self.database
    }

    /// The size of the values that were shared.
    pub fn shared_bytes(&self) -> usize {
        self.shared_bytes
    }

    /// The database and the name of each key that was added.
    pub fn keys(&self) -> impl Iterator<Item = (u32, &[u8])> {
        self.inputs
            .keys()
            .map(|(database, key)| (*database, &key[..]))
    }

    /// Whether a command would find `key` in the selected database of `owner` as the scratch keyspace has, and log its writes alike.
    pub fn is_current(&self, owner: &mut Keyspace, key: &[u8], now: Now) -> bool {
        let input = self.inputs[&(owner.database, key.to_vec())].as_ref();
        let held = owner.held(key).filter(|entry| !owner.is_hidden(entry, now));
        let is_same = match (input, held) {
            (Some(input), Some(held)) => held.is_share_of(input),
            (input, held) => input.is_none() && held.is_none(),
        };
        // A field may have expired since, although the value is unchanged.
        let has_same_fields = now.unix == self.shared_at
            || self.terms.expiry_mode == ExpiryMode::Ignore
            || (input.and_then(Entry::part_deadline_ms)).is_none_or(|first| first > now.unix.0);
        // A transfer follows the changes of its value, and would lose track if the value were exchanged for a changed copy.
        is_same
            && has_same_fields
            && owner.terms() == self.terms
            && !owner.held_mut(key).is_some_and(Entry::is_captured)
    }

    /// Makes `key` in the selected database of `owner` hold what the command has left in it. It must be
    /// [current](Scratch::is_current), and have been removed if it has expired. The caller must log the command's effects.
    pub fn carry_over(&mut self, owner: &mut Keyspace, key: &[u8], now: Now) {
        let input = self.inputs[&(owner.database, key.to_vec())].as_ref();
        self.keyspace.select(owner.database);
        let is_unchanged = (self.keyspace.held(key).zip(input))
            .is_some_and(|(result, input)| result.is_share_of(input));
        if is_unchanged {
            return owner.touch_key(key, now);
        }
        let hash = owner.locate(key);
        let place = owner.find(hash, key);
        let result = self.keyspace.take(key).map(|taken| taken.entry);
        if result.is_none() && input.is_none() {
            return;
        }
        let clock = place.and_then(|place| {
            owner.touch_for_write(hash, place, now);
            let clock = owner.table.get(place).map(Entry::clock);
            owner.discard_at(hash, place);
            clock
        });
        if let Some(mut entry) = result {
            entry.set_clock(clock.unwrap_or(0));
            let place = owner.insert(hash, entry);
            if clock.is_none() {
                owner.start_clock(hash, place, now);
            }
        }
        owner.settle_writes(Some(now));
    }

    /// Passes the command's statistics on to `host`, and its keyspace events. Without `has_changes`, only those of misses are kept.
    pub fn report_to(&mut self, host: &mut Keyspace, has_changes: bool) {
        let stats = core::mem::take(&mut self.keyspace.stats);
        host.stats.hits += stats.hits;
        host.stats.misses += stats.misses;
        host.stats.expired += stats.expired;
        host.stats.expired_fields += stats.expired_fields;
        host.deriving.read_bytes += self.keyspace.take_derived_bytes();
        let events = self.keyspace.events.take_with_databases().into_iter();
        host.events
            .extend(events.filter(|(_, event)| has_changes || event.name == "keymiss"));
    }

    /// Packs the values and the command's `effects` for freeing on another thread.
    pub fn into_garbage(self, effects: Effects) -> Garbage {
        Garbage::of((self, effects))
    }
}

impl Entry {
    /// An entry with the same key, deadline and value. A value of more than one small allocation is not copied.
    fn share(&mut self) -> Self {
        match self {
            Self::String(blob) => Self::String(blob.share()),
            Self::Object(object) => Self::Object(object.share().into()),
        }
    }

    pub(super) fn is_captured(&mut self) -> bool {
        match self {
            Self::String(blob) => blob
                .as_long_mut()
                .is_some_and(crate::value::string::LongString::is_captured),
            Self::Object(object) => object
                .value_mut()
                .is_some_and(super::StoredValue::is_captured),
        }
    }

    /// Whether this entry equals `other`, which [`Entry::share`] has made. It may be false for a value that was changed back.
    fn is_share_of(&self, other: &Self) -> bool {
        let is_same = match (self, other) {
            (Self::String(one), Self::String(other)) if one.as_long().is_some() => {
                core::ptr::eq(one.value(), other.value())
            }
            (Self::Object(one), Self::Object(other))
                if other.is_shared() && one.compressed().is_none() =>
            {
                one.is_shared_with(other)
            }
            // The remaining values were copied. They are small, so the commands that rebuild them are compared.
            _ if self.plain_bytes() > 2 * other.plain_bytes() + SPARE_BYTES => false,
            _ => {
                let [one, other] = [self, other].map(|entry| {
                    let mut effects = Effects::on();
                    entry.emit_creation(&mut effects);
                    effects
                });
                one.encoded().bytes() == other.encoded().bytes()
            }
        };
        is_same && self.deadline_ms() == other.deadline_ms()
    }
}

/// The spare capacity that a small value may have beyond twice the size of its copy.
const SPARE_BYTES: usize = 1024;

#[cfg(test)]
mod tests;
