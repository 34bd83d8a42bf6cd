//! Key expiry, driven by an ordered index of absolute deadlines.

use super::{Entry, HIDDEN_AT, Keyspace, TableId, is_due};
use crate::deadline_index::{DeadlineIndex, Record};
use crate::mover::Mover;
use crate::segmented::{Place, SegmentedTable};
use crate::{Effects, EventClasses};
use alloc::vec::Vec;
use kevy_proto::time::{Now, UnixMillis};

/// What a change does to the expiry of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The key stays for ever (plain `SET`).
    Never,
    /// The key keeps its current expiry (`SET .. KEEPTTL`, `APPEND`).
    Keep,
    /// The key expires at this moment.
    At(UnixMillis),
}

/// What a keyspace does with keys that have expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExpiryMode {
    /// Removes them (a primary).
    #[default]
    Remove,
    /// Hides them from readers and waits for the primary's `DEL` (a replica answering clients).
    Hide,
    /// Treats them as unexpired. Used when replaying a log or a replication stream: a key that was alive when a write was logged must be
    /// alive when it is applied.
    Ignore,
}

/// The deadlines of all keys that have one.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    /// Invariant: it has one record for each entry that has a deadline.
    order: DeadlineIndex,
    len: usize,
    /// The sum of all deadlines, for their average.
    sum: i128,
    /// How many keys have the past deadline `HIDDEN_AT`, which hides a large value from clients until all of its chunks have arrived.
    hidden: usize,
}

impl Deadlines {
    pub(super) fn add(&mut self, deadline: i64, hash: u64) {
        self.order.add(Record::new(deadline, hash));
        self.len += 1;
        self.sum += i128::from(deadline);
        self.hidden += usize::from(deadline == HIDDEN_AT.0);
    }

    pub(super) fn remove(&mut self, deadline: i64, hash: u64) {
        let record = Record::new(deadline, hash);
        let was_there = self.order.remove(record);
        debug_assert!(was_there, "the index has every deadline");
        self.len -= 1;
        self.sum -= i128::from(deadline);
        self.hidden -= usize::from(deadline == HIDDEN_AT.0);
    }

    /// Changes the deadline of the entry with `hash`.
    fn change(&mut self, hash: u64, before: Option<i64>, after: Option<i64>) {
        if let Some(before) = before {
            self.remove(before, hash);
        }
        if let Some(after) = after {
            self.add(after, hash);
        }
    }

    /// Finds the hash and place of the entry whose deadline has passed first. `deadline_of` reads an entry's deadline.
    pub(super) fn find_due(
        &self,
        table: &SegmentedTable<Entry>,
        deadline_of: fn(&Entry) -> Option<i64>,
        now: Now,
    ) -> Option<(u64, Place)> {
        let found = self.due(now)?.find(table, deadline_of);
        debug_assert!(found.is_some(), "each record is that of an entry");
        found
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.order.relocate(mover);
    }

    /// The average time to live over `all`; 0 if there is no deadline.
    pub(super) fn average_ttl_ms<'a>(all: impl IntoIterator<Item = &'a Self>, now: Now) -> i64 {
        let add = |(sum, count), deadlines: &Self| {
            let shown_sum = deadlines.sum - deadlines.hidden as i128 * i128::from(HIDDEN_AT.0);
            (
                sum + shown_sum,
                count + (deadlines.len() - deadlines.hidden) as i128,
            )
        };
        let (sum, count): (i128, i128) = all.into_iter().fold((0, 0), add);
        let average = sum.checked_div(count).map(|at| at - i128::from(now.unix.0));
        i64::try_from(average.unwrap_or(0).max(0)).unwrap_or(i64::MAX)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn hidden(&self) -> usize {
        self.hidden
    }

    /// Iterates over the deadlines in a range.
    pub(super) fn within(
        &self,
        deadlines_ms: core::ops::Range<i64>,
    ) -> impl Iterator<Item = Record> {
        self.order.within(deadlines_ms)
    }

    /// Counts the hashes with expiring fields that clients cannot see yet, because they are still being replicated in chunks.
    pub(super) fn hidden_with_part_deadlines(&self, table: &SegmentedTable<Entry>) -> usize {
        let hidden = self.within(HIDDEN_AT.0..HIDDEN_AT.0 + 1);
        let places = hidden.filter_map(|record| record.find(table, Entry::deadline_ms));
        places
            .filter_map(|(_, place)| table.get(place)?.part_deadline_ms())
            .count()
    }

    /// Iterates over the deadlines, earliest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = Record> {
        self.order.iter()
    }

    /// The index record with the earliest deadline, if that deadline has passed.
    fn due(&self, now: Now) -> Option<Record> {
        self.order.due(now.unix.0)
    }
}

impl Keyspace {
    /// Removes expired keys and then expired hash fields, earliest first and at most `budget` in
    /// total. Emits a `DEL` or `HDEL` for each. Returns whether more are due.
    pub fn expire_due(&mut self, now: Now, budget: usize, effects: &mut Effects) -> bool {
        if !self.expires_actively() {
            return false;
        }
        if self.others.is_empty() {
            return !self.is_foreign_table(self.table_id())
                && self.expire_selected(now, budget, effects);
        }
        let due = self
            .own_deadlines()
            .filter(|(_, deadlines)| deadlines.due(now).is_some());
        let mut due: Vec<TableId> = due.map(|(id, _)| id).collect();
        due.dedup();
        let share = (budget / due.len().max(1)).max(1);
        let mut has_more = due.len() > budget;
        for id in due.into_iter().take(budget) {
            has_more |= self.in_table(id, |keyspace| keyspace.expire_selected(now, share, effects));
        }
        has_more
    }

    /// The deadlines of keys and of hash fields in the tables that this node owns.
    fn own_deadlines(&self) -> impl Iterator<Item = (TableId, &Deadlines)> {
        let others = self.others.iter();
        let others = others.map(|(id, table)| (id, [&table.deadlines, &table.part_deadlines]));
        let all = others.chain([(self.table_id(), [&self.deadlines, &self.part_deadlines])]);
        all.filter(|(id, _)| !self.is_foreign_table(*id))
            .flat_map(|(id, both)| both.map(|deadlines| (id, deadlines)))
    }

    fn expire_selected(&mut self, now: Now, budget: usize, effects: &mut Effects) -> bool {
        let mut left = budget;
        while left > 0
            && let Some((hash, place)) =
                self.deadlines
                    .find_due(&self.table, Entry::deadline_ms, now)
        {
            self.expire_at(hash, place, effects);
            left -= 1;
        }
        self.expire_parts(now, left, effects);
        self.deadlines.due(now).is_some() || self.part_deadlines.due(now).is_some()
    }

    /// When active expiry next has a key or a hash field to remove.
    pub fn next_deadline(&self) -> Option<UnixMillis> {
        if !self.expires_actively() {
            return None;
        }
        let firsts = self
            .own_deadlines()
            .filter_map(|(_, deadlines)| deadlines.order.first());
        Some(UnixMillis(firsts.min()?.deadline_ms()))
    }

    /// Number of keys that have a deadline.
    pub fn expires_len(&self) -> usize {
        self.deadlines.len() + self.others.total().expiring
    }

    /// Number of keys that have not expired. It takes time for each one that has, which a replica keeps until its primary removes it.
    pub fn live_len(&self, now: Now) -> usize {
        let tables = self.tables();
        let expired = tables.map(|table| table.deadlines.within(0..now.unix.0).count());
        self.len().saturating_sub(expired.sum())
    }

    /// Whether every key of the selected database has a deadline.
    pub(crate) fn is_all_volatile(&self) -> bool {
        self.tables_of(self.database)
            .all(|table| table.deadlines.len() == table.entries.len())
    }

    /// How many keys hold a large value that is still arriving in chunks. [`Keyspace::len`] includes them, but clients do not see them.
    pub fn hidden_len(&self) -> usize {
        self.tables().map(|table| table.deadlines.hidden).sum()
    }

    /// The average time to live of the keys that have a deadline, in milliseconds; 0 if there are none.
    pub fn average_ttl_ms(&self, now: Now) -> i64 {
        Deadlines::average_ttl_ms(self.tables().map(|table| table.deadlines), now)
    }

    /// Turns active expiry on or off (`DEBUG SET-ACTIVE-EXPIRE`). Lazy expiry is unaffected.
    pub fn set_active_expire(&mut self, on: bool) {
        self.active_expire = on;
    }

    /// Chooses what happens to keys that have expired.
    pub fn set_expiry_mode(&mut self, mode: ExpiryMode) {
        self.expiry_mode = mode;
    }

    /// What happens to keys that have expired.
    pub fn expiry_mode(&self) -> ExpiryMode {
        self.expiry_mode
    }

    /// Whether the running request comes from a log or a primary. A replay may pass through states that clients may not create.
    pub fn is_replaying(&self) -> bool {
        self.expiry_mode == ExpiryMode::Ignore
    }

    fn expires_actively(&self) -> bool {
        self.active_expire && self.expiry_mode == ExpiryMode::Remove
    }

    pub(super) fn expire_at(&mut self, hash: u64, place: Place, effects: &mut Effects) {
        if let Some(entry) = self.unlink(hash, place) {
            self.stats.expired += 1;
            effects.in_database(self.database, |effects| {
                effects.emit(&[b"DEL", entry.key()]);
                effects.label_cause(1, entry.key(), "expired");
            });
            self.note_event(EventClasses::EXPIRED, "expired", entry.key());
            self.discard(entry);
        }
    }

    /// Lazily expires the keys in `met`, which a scan found but could not remove while it borrowed
    /// the table.
    pub(crate) fn expire_found(&mut self, met: &[Vec<u8>], now: Now, effects: &mut Effects) {
        for key in met {
            self.is_alive(key, now, effects);
        }
    }

    /// Whether `key` exists and is unexpired, expiring it lazily if needed. Counts no keyspace hit
    /// or miss, and does not update LRU or LFU data.
    pub fn is_alive(&mut self, key: &[u8], now: Now, effects: &mut Effects) -> bool {
        self.visible(key, now, effects).is_some()
    }

    /// Whether a read must skip `entry` because it has expired. Where expired fields are not removed, a hash expires with its last field.
    #[inline]
    pub(crate) fn is_hidden(&self, entry: &Entry, now: Now) -> bool {
        let keeps_fields = || self.expiry_mode == ExpiryMode::Hide || self.is_foreign(entry.key());
        (is_due(entry, now) || (entry.has_only_expired_fields(now) && keeps_fields()))
            && self.expiry_mode != ExpiryMode::Ignore
    }

    /// Updates the deadline index after the deadline of the entry with `hash` has changed.
    pub(super) fn deadline_changed(&mut self, hash: u64, before: Option<i64>, after: Option<i64>) {
        if before != after {
            self.deadlines.change(hash, before, after);
        }
    }

    /// Updates the index of field deadlines after an entry's earliest field deadline has changed.
    #[inline]
    pub(super) fn part_deadline_changed(
        &mut self,
        hash: u64,
        before: Option<i64>,
        after: Option<i64>,
    ) {
        if before != after {
            self.part_deadlines.change(hash, before, after);
        }
    }
}
