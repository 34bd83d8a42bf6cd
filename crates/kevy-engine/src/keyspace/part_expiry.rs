//! Expiry of hash fields.
//!
//! Each hash tracks the deadlines of its own fields. The keyspace indexes only each hash's earliest
//! deadline, to find the next hash with a field to expire.

use super::{Entry, ExpiryMode, Keyspace, Place};
use crate::value::Hash;
use crate::{Effects, EventClasses};
use alloc::vec::Vec;
use kevy_proto::time::Now;

impl Keyspace {
    /// The time against which deadlines of hash fields are compared, in Unix milliseconds. During log replay it is
    /// `i64::MIN`, so that no field expires.
    pub(crate) fn fields_now_ms(&self, now: Now) -> i64 {
        match self.expiry_mode {
            ExpiryMode::Remove | ExpiryMode::Hide => now.unix.0,
            ExpiryMode::Ignore => i64::MIN,
        }
    }

    /// Removes up to `budget` fields that have expired, the earliest first.
    pub(super) fn expire_parts(&mut self, now: Now, budget: usize, effects: &mut Effects) {
        let mut left = budget;
        while left > 0
            && let Some((hash, place)) =
                self.part_deadlines
                    .find_due(&self.table, Entry::part_deadline_ms, now)
        {
            left -= self
                .expire_fields_at((hash, place), now, left, effects)
                .clamp(1, left);
        }
    }

    /// Removes up to `budget` expired fields of the hash at `place`, and returns their number.
    #[cold]
    pub(super) fn expire_fields_at(
        &mut self,
        (hash, place): (u64, Place),
        now: Now,
        budget: usize,
        effects: &mut Effects,
    ) -> usize {
        let key = self.table.get(place).map(|entry| entry.key().to_vec());
        let key = key.unwrap_or_default();
        let removed = self
            .change_at(hash, place, |fields: &mut Hash, _| {
                fields.remove_due(now.unix.0, budget)
            })
            .unwrap_or_default();
        self.note_expired_fields(&key, &removed, effects);
        removed.len()
    }

    /// Records the expiry of hash fields: updates the statistics, emits an `HDEL` and queues the
    /// `hexpired` event.
    pub(crate) fn note_expired_fields(
        &mut self,
        key: &[u8],
        names: &[Vec<u8>],
        effects: &mut Effects,
    ) {
        if names.is_empty() {
            return;
        }
        self.stats.expired_fields += names.len() as u64;
        effects.in_database(self.database, |effects| {
            effects.emit_with_tail(&[b"HDEL", key], names.iter().map(Vec::as_slice));
            effects.label_cause(1, key, "expired");
        });
        self.note_event(EventClasses::HASH, "hexpired", key);
    }
}
