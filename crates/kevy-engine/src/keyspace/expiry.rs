//! Absolute deadlines, in their order: which keys go next, and when.

use super::{Entry, HIDDEN_AT, Keyspace, is_due};
use crate::segmented::{Place, SegmentedTable};
use crate::{Effects, EventClasses};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use kevy_proto::time::{Now, UnixMillis};

/// What a change does to the expiry of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The key stays for ever (plain `SET`).
    Never,
    /// What was, stays (`SET .. KEEPTTL`, `APPEND`).
    Keep,
    /// The key goes at this moment.
    At(UnixMillis),
}

/// What a keyspace does with keys whose time has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExpiryMode {
    /// Removes them (a primary).
    #[default]
    Remove,
    /// Hides them from readers and waits for the primary's `DEL` (a replica answering clients).
    Hide,
    /// Sees them as if their time had not come (applying a log or a primary's effects: what was alive when an effect was
    /// made must be alive when it is applied).
    Ignore,
}

/// The deadlines of all keys that have one.
#[derive(Debug, Default)]
pub(super) struct Deadlines {
    /// Invariant: together with `parked`, holds `(deadline, hash)` exactly for the entries that have a deadline.
    order: BTreeSet<(i64, u64)>,
    /// Those of foreign keys that have passed: they would block the others.
    parked: BTreeSet<(i64, u64)>,
    /// The sum of all deadlines, for their average.
    sum: i128,
    /// How many of them hide a value that is still being transferred.
    hidden: usize,
}

impl Deadlines {
    pub(super) fn add(&mut self, deadline: i64, hash: u64) {
        if !self.parked.contains(&(deadline, hash)) && self.order.insert((deadline, hash)) {
            self.sum += i128::from(deadline);
            self.hidden += usize::from(deadline == HIDDEN_AT.0);
        }
    }

    pub(super) fn remove(&mut self, deadline: i64, hash: u64) {
        if self.order.remove(&(deadline, hash)) || self.parked.remove(&(deadline, hash)) {
            self.sum -= i128::from(deadline);
            self.hidden -= usize::from(deadline == HIDDEN_AT.0);
        }
    }

    pub(super) fn park(&mut self, deadline: i64, hash: u64) {
        self.parked.extend(self.order.take(&(deadline, hash)));
    }

    pub(super) fn unpark(&mut self) {
        self.order.extend(core::mem::take(&mut self.parked));
    }

    /// The average time to live over `all`; 0 if there is no deadline.
    pub(super) fn average_ttl_ms<'a>(all: impl IntoIterator<Item = &'a Self>, now: Now) -> i64 {
        let add = |(sum, count), of: &Self| {
            let shown_sum = of.sum - of.hidden as i128 * i128::from(HIDDEN_AT.0);
            (sum + shown_sum, count + (of.len() - of.hidden) as i128)
        };
        let (sum, count): (i128, i128) = all.into_iter().fold((0, 0), add);
        let average = sum.checked_div(count).map(|at| at - i128::from(now.unix.0));
        i64::try_from(average.unwrap_or(0).max(0)).unwrap_or(i64::MAX)
    }

    pub(super) fn len(&self) -> usize {
        self.order.len() + self.parked.len()
    }

    pub(super) fn hidden(&self) -> usize {
        self.hidden
    }

    /// How many of the hidden values have parts with a deadline.
    pub(super) fn hidden_with_part_deadlines(&self, table: &SegmentedTable<Entry>) -> usize {
        let hidden = (HIDDEN_AT.0, 0)..=(HIDDEN_AT.0, u64::MAX);
        let all = self
            .order
            .range(hidden.clone())
            .chain(self.parked.range(hidden));
        all.filter_map(|of| table.get(Self::find(table, *of)?)?.part_deadline_ms())
            .count()
    }

    /// The earliest first, without the parked ones.
    pub(super) fn iter(&self) -> impl Iterator<Item = (i64, u64)> {
        self.order.iter().copied()
    }

    /// The entry that has a deadline.
    pub(super) fn find(
        table: &SegmentedTable<Entry>,
        (deadline, hash): (i64, u64),
    ) -> Option<Place> {
        table.find(hash, |entry| {
            entry.deadline_ms() == Some(deadline) && table.hash(entry.key()) == hash
        })
    }

    pub(super) fn first(&self) -> Option<(i64, u64)> {
        self.order.first().copied()
    }

    /// The first deadline, if it has passed.
    pub(super) fn due(&self, now: Now) -> Option<(i64, u64)> {
        self.first().filter(|&(deadline, _)| now.unix.0 > deadline)
    }
}

impl Keyspace {
    /// Removes keys whose time has come, then fields of hashes whose time has come, the earliest first, at most `budget` of
    /// them together, each with its `DEL` or `HDEL` effect. Says whether more are due.
    pub fn expire_due(&mut self, now: Now, budget: usize, effects: &mut Effects) -> bool {
        if !self.expires_actively() {
            return false;
        }
        if self.others.is_empty() {
            return self.expire_selected(now, budget, effects);
        }
        let due = self.all_deadlines().filter(|(_, of)| of.due(now).is_some());
        let mut due: Vec<u32> = due.map(|(database, _)| database).collect();
        due.dedup();
        let share = (budget / due.len().max(1)).max(1);
        let mut has_more = due.len() > budget;
        for database in due.into_iter().take(budget) {
            has_more |= self.in_database(database, |of| of.expire_selected(now, share, effects));
        }
        has_more
    }

    /// Those of keys and those of their parts, with their databases.
    fn all_deadlines(&self) -> impl Iterator<Item = (u32, &Deadlines)> {
        let others = self.others.iter();
        let others = others.map(|(number, of)| (number, [&of.deadlines, &of.part_deadlines]));
        let all = others.chain([(self.database, [&self.deadlines, &self.part_deadlines])]);
        all.flat_map(|(number, both)| both.map(|deadlines| (number, deadlines)))
    }

    fn expire_selected(&mut self, now: Now, budget: usize, effects: &mut Effects) -> bool {
        let mut left = budget;
        while left > 0
            && let Some((deadline, hash)) = self.deadlines.due(now)
        {
            match self.with_deadline(deadline, hash) {
                Some(place) if self.is_foreign_at(place) => self.deadlines.park(deadline, hash),
                Some(place) => self.expire_at(hash, place, effects),
                None => self.deadlines.remove(deadline, hash),
            }
            left -= 1;
        }
        self.expire_parts(now, left, effects);
        self.deadlines.due(now).is_some() || self.part_deadlines.due(now).is_some()
    }

    /// When the next key, or field of a hash, goes, if one will go by itself.
    pub fn next_deadline(&self) -> Option<UnixMillis> {
        if !self.expires_actively() {
            return None;
        }
        let firsts = self.all_deadlines().filter_map(|(_, of)| of.first());
        let (deadline, _) = firsts.min()?;
        Some(UnixMillis(deadline))
    }

    /// Number of keys that have a deadline.
    pub fn expires_len(&self) -> usize {
        self.deadlines.len() + self.others.expiring()
    }

    /// How many of them, and of [`Keyspace::len`], hold a value that is still being transferred. Clients are not told of these.
    #[doc(hidden)]
    pub fn hidden_len(&self) -> usize {
        self.tables().map(|(.., of)| of.hidden).sum()
    }

    /// The average time to live of the keys that have a deadline, in milliseconds; 0 if there are none.
    pub fn average_ttl_ms(&self, now: Now) -> i64 {
        Deadlines::average_ttl_ms(self.tables().map(|(.., of)| of), now)
    }

    /// Switches active expiry (`DEBUG SET-ACTIVE-EXPIRE`); lazy expiry goes on.
    pub fn set_active_expire(&mut self, on: bool) {
        self.active_expire = on;
    }

    /// Chooses what happens to keys whose time has come.
    pub fn set_expiry_mode(&mut self, mode: ExpiryMode) {
        self.expiry_mode = mode;
    }

    /// What happens to keys whose time has come.
    pub fn expiry_mode(&self) -> ExpiryMode {
        self.expiry_mode
    }

    fn expires_actively(&self) -> bool {
        self.active_expire && self.expiry_mode == ExpiryMode::Remove
    }

    pub(super) fn is_foreign_at(&self, place: Place) -> bool {
        let entry = self.table.get(place);
        entry.is_some_and(|entry| self.is_foreign(entry.key()))
    }

    fn with_deadline(&self, deadline: i64, hash: u64) -> Option<Place> {
        Deadlines::find(&self.table, (deadline, hash))
    }

    pub(super) fn expire_at(&mut self, hash: u64, place: Place, effects: &mut Effects) {
        if let Some(entry) = self.unlink(hash, place) {
            self.stats.expired += 1;
            effects.in_database(self.database, |of| of.emit(&[b"DEL", entry.key()]));
            self.note_event(EventClasses::EXPIRED, "expired", entry.key());
            self.discard(entry);
        }
    }

    /// Removes those of the keys in `met` whose time has come, if this keyspace removes: the walk that met them could not.
    pub(crate) fn expire_found(&mut self, met: &[Vec<u8>], now: Now, effects: &mut Effects) {
        for key in met {
            self.is_alive(key, now, effects);
        }
    }

    /// Whether a reader may see `key`, removing it if its time has come; neither counts nor notes it.
    pub fn is_alive(&mut self, key: &[u8], now: Now, effects: &mut Effects) -> bool {
        self.visible(key, now, effects).is_some()
    }

    /// Whether a walk should pass over `entry`.
    pub(crate) fn is_hidden(&self, entry: &Entry, now: Now) -> bool {
        self.expiry_mode != ExpiryMode::Ignore && is_due(entry, now)
    }

    /// Changes the deadline kept for the entry at `place` from `before` to what the entry says.
    pub(super) fn deadline_changed(&mut self, hash: u64, before: Option<i64>, after: Option<i64>) {
        if before == after {
            return;
        }
        if let Some(before) = before {
            self.forget_deadline(before, hash);
        }
        if let Some(after) = after {
            self.deadlines.add(after, hash);
        }
    }

    /// Forgets a deadline that an entry had, unless another key with the same hash has the same one.
    pub(super) fn forget_deadline(&mut self, deadline: i64, hash: u64) {
        if self.with_deadline(deadline, hash).is_none() {
            self.deadlines.remove(deadline, hash);
        }
    }
}
