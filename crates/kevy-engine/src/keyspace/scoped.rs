//! `FLUSHALL`, `FLUSHDB` and `SWAPDB` restricted by key prefixes. Each is logged as one [`Scoped`] command, unless a consumer of the log,
//! such as a replica, needs one command per key.

use super::{Entry, ForeignKeys, Keyspace, TableId};
use crate::Effects;
use crate::segmented::{Place, SegmentedTable, spread_ranges};
use alloc::vec::Vec;
use core::ops::Range;
use kevy_proto::log::{SCOPED, Scoped};

/// Which keys of a table a flush or swap applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coverage {
    Nothing,
    /// The command has prefixes that divide the table, as when a replica without scopes applies it.
    Part,
    Whole,
}

/// Decides whether a prefix-restricted flush or swap is logged as one command or key by key. It must be the same in all keyspaces that
/// share a log.
#[derive(Debug, Default)]
pub(super) struct Form {
    is_allowed: bool,
    is_suspended: bool,
}

impl Keyspace {
    /// Sets whether all consumers of the log, such as replicas, can apply a prefix-restricted flush or swap as a single command.
    pub fn allow_scoped_effects(&mut self, is_allowed: bool) {
        self.scoped.is_allowed = is_allowed;
    }

    /// Sets whether flushes and swaps of this node's own keys must be logged key by key, because a
    /// running scan of those keys needs that.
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
        let ids = self
            .tables()
            .map(|table| table.id)
            .filter(|id| is_flushed(id.database));
        let covered: Vec<_> = ids.map(|id| (id, self.coverage(spared, &[id]))).collect();
        self.prepare_indexes(covered.iter().filter(|(id, _)| id.database == 0).copied());
        for (id, coverage) in covered {
            match coverage {
                Coverage::Nothing => {}
                Coverage::Part => self.in_table(id, |keyspace| keyspace.discard_selected(selects)),
                Coverage::Whole => self.discard_table(id),
            }
        }
        let name = only.map_or("FLUSHALL", |_| "FLUSHDB");
        emit(spared, only.unwrap_or(0), &[name.as_bytes()], effects);
    }

    /// Deletes the keys of the selected table that `selects` accepts.
    fn discard_selected(&mut self, selects: impl Fn(&[u8]) -> bool) {
        for range in spread_ranges(self.table.len()) {
            self.remove_within(range, &selects, |keyspace, hash, place| {
                keyspace.discard_at(hash, place);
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
        let pairs = (self.foreign.positions())
            .map(|prefix| pair.map(|database| TableId { database, prefix }));
        let covered: Vec<_> = pairs
            .map(|ids| (ids, self.coverage(spared, &ids)))
            .collect();
        if pair.contains(&0) {
            self.prepare_indexes(
                covered
                    .iter()
                    .flat_map(|(ids, coverage)| ids.map(|id| (id, *coverage))),
            );
        }
        for (ids, coverage) in covered {
            match coverage {
                Coverage::Nothing => {}
                Coverage::Part => self.swap_selected(ids, selects),
                Coverage::Whole => self.exchange_tables(ids[0], ids[1]),
            }
        }
        let [mut one, mut other] = [itoa::Buffer::new(); 2];
        let request = ["SWAPDB", one.format(pair[0]), other.format(pair[1])];
        emit(spared, 0, &request.map(str::as_bytes), effects);
    }

    /// Swaps the keys that `selects` accepts one hash range at a time, which works because a key has the same hash in both tables.
    fn swap_selected(&mut self, ids: [TableId; 2], selects: impl Fn(&[u8]) -> bool) {
        let lens = ids.map(|id| self.table_at(id).map_or(0, SegmentedTable::len));
        for range in spread_ranges(lens[0].max(lens[1])) {
            let taken = ids.map(|id| {
                self.in_table(id, |keyspace| keyspace.take_within(range.clone(), &selects))
            });
            for (id, taken) in ids.into_iter().rev().zip(taken) {
                self.in_table(id, |keyspace| {
                    for (hash, entry) in taken {
                        keyspace.insert(hash, entry);
                    }
                });
            }
        }
    }

    /// Takes the keys in a range of scan positions that `selects` accepts out of the selected table, with their hashes.
    pub(super) fn take_within(
        &mut self,
        range: Range<u64>,
        selects: impl Fn(&[u8]) -> bool,
    ) -> Vec<(u64, Entry)> {
        let mut taken = Vec::new();
        self.remove_within(range, selects, |keyspace, hash, place| {
            taken.extend(keyspace.take_at(hash, place).map(|entry| (hash, entry)));
        });
        taken
    }

    /// Calls `remove` for each key of the selected table that lies in a range of scan positions and that `selects` accepts.
    fn remove_within(
        &mut self,
        range: Range<u64>,
        selects: impl Fn(&[u8]) -> bool,
        mut remove: impl FnMut(&mut Self, u64, Place),
    ) {
        let selects = |entry: &Entry| selects(entry.key());
        for hash in self.table.hashes_within(range, selects) {
            let is_it = |entry: &Entry| self.table.hash(entry.key()) == hash && selects(entry);
            let place = self.table.find(hash, is_it);
            remove(self, hash, place.expect("each hash is that of one entry"));
        }
    }

    /// Which keys of the tables `ids`, which have one prefix, are not `spared`. Reads the keys only if the prefixes do not tell.
    fn coverage(&self, spared: &ForeignKeys, ids: &[TableId]) -> Coverage {
        // Both sets of rules treat a key like the longest of their prefixes that it has.
        let may_hold = |is_spared| {
            let mut stems = spared.stems().chain(self.foreign.stems());
            stems.any(|stem| {
                self.foreign.position(stem) == ids[0].prefix && spared.contains(stem) == is_spared
            })
        };
        let mut entries = ids
            .iter()
            .filter_map(|id| self.table_at(*id))
            .flat_map(SegmentedTable::iter)
            .peekable();
        if entries.peek().is_none() || !may_hold(false) {
            Coverage::Nothing
        } else if may_hold(true) && entries.any(|entry| spared.contains(entry.key())) {
            Coverage::Part
        } else {
            Coverage::Whole
        }
    }

    /// Tells the search indexes of the tables that are about to leave or enter database 0 whole. The indexes are built anew only if no
    /// keys stay there, since queries of those would have to wait for that.
    fn prepare_indexes(&mut self, covered: impl Iterator<Item = (TableId, Coverage)>) {
        let whole: Vec<_> = covered
            .filter_map(|(id, coverage)| (coverage == Coverage::Whole).then_some(id))
            .collect();
        if whole.is_empty() || !self.has_indexes() {
            return;
        }
        if self.tables_of(0).all(|table| whole.contains(&table.id)) {
            return self.reset_indexes();
        }
        for id in whole {
            self.in_table(
                id,
                |Self {
                     table, indexing, ..
                 }| {
                    table.iter().for_each(|entry| indexing.mark(entry));
                },
            );
        }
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
