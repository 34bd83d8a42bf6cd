//! Finding a key: lazy expiry, hits and misses, and LRU or LFU updates.

#![expect(
    clippy::inline_always,
    reason = "the calls would cost more than the search"
)]

use super::{ExpiryMode, Keyspace, is_due};
use crate::segmented::Place;
use crate::{Effects, EventClasses};
use kevy_proto::time::Now;

impl Keyspace {
    /// Runs `read` without side effects: no lazy expiry, LRU or LFU updates, hit and miss counts,
    /// or keyspace events.
    pub fn unobserved<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        let before = (self.expiry_mode, self.touching, self.stats);
        let events = core::mem::take(&mut self.events);
        (self.expiry_mode, self.touching) = (ExpiryMode::Hide, false);
        let result = read(self);
        (self.expiry_mode, self.touching, self.stats) = before;
        self.events = events;
        result
    }

    /// Finds an unexpired key, and counts a keyspace hit or miss.
    #[inline(always)]
    pub(super) fn counted(&mut self, key: &[u8], now: Now, effects: &mut Effects) -> Option<Place> {
        let place = self.visible(key, now, effects);
        self.count(place.is_some());
        if place.is_none() {
            self.note_miss(key);
        }
        place
    }

    #[inline]
    pub(super) fn count(&mut self, is_there: bool) {
        if is_there {
            self.stats.hits += 1;
        } else {
            self.stats.misses += 1;
        }
    }

    /// Queues a `keymiss` event.
    #[inline]
    pub(crate) fn note_miss(&mut self, key: &[u8]) {
        self.events.note(EventClasses::MISS, "keymiss", key);
    }

    /// Finds a key for a read. An expired key is deleted, or only treated as missing if this node
    /// is a replica or does not own it.
    #[inline(always)]
    pub(super) fn visible(&mut self, key: &[u8], now: Now, effects: &mut Effects) -> Option<Place> {
        let hash = self.locate(key);
        if self.expiry_mode == ExpiryMode::Hide
            || (self.expiry_mode == ExpiryMode::Remove && self.is_foreign_table(self.table_id()))
        {
            let place = self.find(hash, key)?;
            let due = self
                .table
                .get(place)
                .is_some_and(|e| self.is_hidden(e, now));
            self.note_lookup(hash, place);
            return (!due).then_some(place);
        }
        self.live(hash, key, now, effects)
    }

    /// Finds a key. An expired key is deleted instead, except during replay.
    #[inline(always)]
    pub(super) fn live(
        &mut self,
        hash: u64,
        key: &[u8],
        now: Now,
        effects: &mut Effects,
    ) -> Option<Place> {
        let place = self.find(hash, key)?;
        // A write must not find a key that reads have skipped.
        let due = self
            .table
            .get(place)
            .is_some_and(|entry| match self.expiry_mode {
                ExpiryMode::Remove => is_due(entry, now),
                ExpiryMode::Hide => self.is_hidden(entry, now),
                ExpiryMode::Ignore => false,
            });
        if due {
            self.remove_expired(hash, place, now, effects);
            return None;
        }
        self.note_lookup(hash, place);
        Some(place)
    }

    /// Removes a key whose deadline has passed, or a hash whose fields have all expired. They cause different events.
    #[cold]
    fn remove_expired(&mut self, hash: u64, place: Place, now: Now, effects: &mut Effects) {
        if self
            .table
            .get(place)
            .is_some_and(|entry| is_due(entry, now))
        {
            self.expire_at(hash, place, effects);
        } else {
            self.expire_fields_at((hash, place), now, usize::MAX, effects);
        }
    }

    #[inline(always)]
    pub(super) fn find(&self, hash: u64, key: &[u8]) -> Option<Place> {
        debug_assert_eq!(self.table_id_of(key), self.table_id());
        self.table.find(hash, |entry| entry.key() == key)
    }

    #[inline(always)]
    pub(super) fn touch(&mut self, place: Place, now: Now) {
        if !self.touching {
            return;
        }
        let Some(entry) = self.table.get_mut(place) else {
            return;
        };
        let before = entry.clock();
        let after = self.tracker.touched(entry, now, &mut self.rng);
        // The key's LRU or LFU data rarely changes between accesses, so avoid a needless memory write.
        if after != before {
            entry.set_clock(after);
        }
    }
}
