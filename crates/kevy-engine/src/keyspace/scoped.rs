//! `FLUSHALL`, `FLUSHDB` and `SWAPDB` restricted by key prefixes. Each is logged as one [`Scoped`] command, unless a consumer of the log,
//! such as a replica, needs one command per key.

use super::{Entry, ForeignKeys, Keyspace};
use crate::Effects;
use crate::segmented::{Place, SegmentedTable, spread_ranges};
use alloc::vec::Vec;
use core::ops::Range;
use kevy_proto::log::{SCOPED, Scoped};

/// Deleting one key takes about as long as recounting the memory usage of this many keys. A flush uses this ratio to choose between
/// deleting keys one by one, and dropping whole tables and recounting the rest.
const COUNTS_PER_DELETION: usize = 8;

/// Decides whether a prefix-restricted flush or swap is logged as one command or key by key. It must be the same in all keyspaces that
/// share a log.
#[derive(Debug, Default)]
pub(super) struct Form {
    is_allowed: bool,
    is_suspended: bool,
}

impl Keyspace {
    /// Sets whether all consumers of the log, such as replicas, can apply a prefix-restricted flush or swap as a single command.
    #[doc(hidden)]
    pub fn allow_scoped_effects(&mut self, is_allowed: bool) {
        self.scoped.is_allowed = is_allowed;
    }

    /// Sets whether flushes and swaps of this node's own keys must be logged key by key, because a
    /// running scan of those keys needs that.
    #[doc(hidden)]
    pub fn suspend_scoped_effects(&mut self, is_suspended: bool) {
        self.scoped.is_suspended = is_suspended;
    }

    fn emits_each_key(&self, spared: &ForeignKeys, effects: &Effects) -> bool {
        let is_suspended = self.scoped.is_suspended && *spared == self.foreign;
        effects.wanted() && (!self.scoped.is_allowed || is_suspended)
    }

    /// Removes the keys of database `only`, or of all databases, except the `spared` keys. Logs the flush.
    pub(crate) fn flush_except(
        &mut self,
        spared: &ForeignKeys,
        only: Option<u32>,
        effects: &mut Effects,
    ) {
        let is_flushed = |database| only.is_none_or(|only| only == database);
        let selects = |key: &[u8]| !spared.contains(key);
        if self.emits_each_key(spared, effects) {
            for (database, key) in self.keys_where(|at, key| is_flushed(at) && selects(key.key())) {
                self.in_database(database, |keyspace| keyspace.delete(&key));
                effects.in_database(database, |effects| effects.emit(&[b"DEL", &key]));
            }
            return;
        }
        self.cancel_stagings_of_flushed(|database, key| is_flushed(database) && selects(key));
        if self.may_hold(spared, false) {
            let mut databases = self.databases();
            databases.retain(|database| is_flushed(*database));
            self.discard_unspared(spared, databases);
        }
        let name = only.map_or("FLUSHALL", |_| "FLUSHDB");
        emit(spared, only.unwrap_or(0), &[name.as_bytes()], effects);
    }

    fn discard_unspared(&mut self, spared: &ForeignKeys, mut databases: Vec<u32>) {
        let mut whole = databases.clone();
        whole.retain(|database| !self.holds_spared(spared, *database));
        // `whole` lists the databases with no key to keep. Dropping their tables is faster than deleting each key, but
        // forces a recount of the memory per key prefix, unless only one prefix has keys. So drop them only if no
        // recount is needed, or it costs less than the deletions.
        let stays_counted = self.attribute_to_only_prefix();
        if stays_counted || self.len_of(&whole) * COUNTS_PER_DELETION >= self.len() {
            for database in &whole {
                self.in_database(*database, Self::discard_table);
            }
            if !stays_counted {
                self.count_shares();
            }
            databases.retain(|database| whole.binary_search(database).is_err());
        }
        for database in databases {
            self.in_database(database, |keyspace| {
                for range in spread_ranges(keyspace.table.len()) {
                    keyspace.remove_unspared(spared, range, |keyspace, hash, place| {
                        keyspace.discard_at(hash, place);
                    });
                }
            });
        }
    }

    /// Swaps two databases except for the `spared` keys, and logs the swap.
    pub(crate) fn swap_except(
        &mut self,
        spared: &ForeignKeys,
        pair: [u32; 2],
        effects: &mut Effects,
    ) {
        let selects = |key: &[u8]| !spared.contains(key);
        if self.emits_each_key(spared, effects) {
            return self.swap_keys(pair, selects, effects);
        }
        self.cancel_stagings_of_swapped(pair, selects);
        if !pair
            .iter()
            .any(|database| self.holds_spared(spared, *database))
        {
            self.exchange_databases(pair[0], pair[1]);
        } else if self.may_hold(spared, false) {
            self.in_database(pair[0], |keyspace| keyspace.move_unspared(spared, pair));
        }
        let [mut one, mut other] = [itoa::Buffer::new(); 2];
        let request = ["SWAPDB", one.format(pair[0]), other.format(pair[1])];
        emit(spared, 0, &request.map(str::as_bytes), effects);
    }

    /// Swaps the keys that are not `spared` one hash range at a time, which works because a key has
    /// the same hash in both databases.
    fn move_unspared(&mut self, spared: &ForeignKeys, pair: [u32; 2]) {
        let mut taken = [Vec::new(), Vec::new()];
        for range in spread_ranges(self.len_of(&pair[..1]).max(self.len_of(&pair[1..]))) {
            for (database, taken) in pair.into_iter().zip(&mut taken) {
                self.select(database);
                self.remove_unspared(spared, range.clone(), |keyspace, hash, place| {
                    taken.extend(keyspace.take_at(hash, place).map(|entry| (hash, entry)));
                });
            }
            for (database, taken) in pair.into_iter().rev().zip(&mut taken) {
                self.select(database);
                for (hash, entry) in taken.drain(..) {
                    self.insert(hash, entry);
                }
            }
        }
    }

    /// Calls `remove` for each entry in a range of scan positions, except the `spared` keys.
    fn remove_unspared(
        &mut self,
        spared: &ForeignKeys,
        range: Range<u64>,
        mut remove: impl FnMut(&mut Self, u64, Place),
    ) {
        let selects = |entry: &Entry| !spared.contains(entry.key());
        for hash in self.table.hashes_within(range, selects) {
            let is_it = |entry: &Entry| self.table.hash(entry.key()) == hash && selects(entry);
            let place = self.table.find(hash, is_it);
            remove(self, hash, place.expect("each hash is that of one entry"));
        }
    }

    fn holds_spared(&mut self, spared: &ForeignKeys, database: u32) -> bool {
        let is_spared = |entry: &Entry| spared.contains(entry.key());
        self.may_hold(spared, true) && self.entries_of(database).any(is_spared)
    }

    fn len_of(&self, databases: &[u32]) -> usize {
        let tables = databases
            .iter()
            .filter_map(|database| self.table_of(*database));
        tables.map(SegmentedTable::len).sum()
    }
}

/// Logs the flush or swap `request` as one `SCOPED` command that lists the key prefixes it applies to. Logs nothing if no key can match.
fn emit(spared: &ForeignKeys, database: u32, request: &[&[u8]], effects: &mut Effects) {
    if spared.stems().all(|stem| spared.contains(stem)) {
        return;
    }
    let rule = |(prefix, is_spared): &(Vec<u8>, bool)| Scoped::rule(prefix, *is_spared).collect();
    let rules: Vec<Vec<u8>> = spared.prefixes.iter().map(rule).collect();
    let words = rules
        .iter()
        .map(Vec::as_slice)
        .chain(request.iter().copied());
    effects.in_database(database, |effects| effects.emit_with_tail(&[SCOPED], words));
}
