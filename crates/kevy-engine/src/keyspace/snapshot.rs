//! A point-in-time snapshot of one table, taken while writes continue.
//!
//! Each entry is written as the commands (effects) that rebuild it. The [`Frontier`] tracks which entries remain to be written.
//!
//! A large value is written in pieces over many steps. If it changes meanwhile, it
//! [keeps](crate::value::capture) the old data that the remaining pieces need. So the effects of
//! different keys may be interleaved.

use super::frontier::Frontier;
use super::old_values::OldValues;
use super::overflow::Overflow;
use super::transfer::PIECE_FACTOR;
use super::{AccessReader, Entry, Keyspace, Transfer, TransferProgress};
use crate::Effects;
use crate::segmented::{Place, SegmentedTable};
use crate::value::stream::times;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::{ControlFlow, RangeInclusive};
use kevy_proto::log::Requests;

/// A snapshot step has a budget counted in keys. Writing one chunk of a large value costs as much as this many keys.
const ENTRIES_PER_PIECE: usize = 64;
/// In a table with at least this many keys, one snapshot step writes a whole hash table segment instead of the
/// requested number of keys. It may stop early after about `SEGMENT_STEP_BYTES`.
const MANY_KEYS: usize = 4096;
const SEGMENT_COUNTS: RangeInclusive<usize> = 64..=256;
const SEGMENT_STEP_BYTES: usize = 64 * 1024;
/// A segment of small values that takes no more memory than this is written in one step.
const WHOLE_SEGMENT_BYTES: usize = 128 * 1024;

/// A snapshot being taken.
#[derive(Debug)]
pub(super) struct Snapshot {
    frontier: Frontier,
    /// Large values that are not completely written, by their current key. The table scan pauses
    /// until they are done.
    unfinished: BTreeMap<Box<[u8]>, Rest>,
    /// Unfinished large values that were removed from the table, each with its size at that time.
    removed: Vec<(Entry, Rest, usize)>,
    /// The sum of those sizes.
    removed_bytes: usize,
    old_values: OldValues,
    /// Output that `advance_snapshot` has not returned yet. That in `overflow` comes first.
    effects: Effects,
    overflow: Overflow,
    entries: u64,
    extras: Extras,
    large_value_bytes: usize,
    /// The snapshot is incomplete: a large value was replaced while it was being written, or the overflow cannot be read.
    is_broken: bool,
}

/// The per-key metadata that a snapshot file stores in addition to values. Full syncs to replicas
/// omit it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Extras {
    pub(super) access: Option<AccessReader>,
    pub(super) has_consumer_times: bool,
}

impl Extras {
    #[inline]
    fn emit(self, entry: &Entry, key: &[u8], effects: &mut Effects) {
        if self.has_consumer_times {
            times::emit(entry, key, effects);
        }
        if let Some(reader) = self.access {
            reader.read(entry).emit(key, effects);
        }
    }
}

/// What is left to write of a large value.
#[derive(Debug)]
enum Rest {
    /// The whole value is still unwritten, because it is a single allocation or too small to split. The snapshot writes
    /// it in one step, at the latest just before a command changes it.
    Whole,
    /// The value is written in pieces, under the key that it had when the snapshot began.
    Pieces(Transfer),
}

/// The progress of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotProgress {
    /// There is more to come.
    Running,
    /// The snapshot is complete, with this many entries.
    Complete(u64),
    /// There is no snapshot: it was never begun, or was cancelled because all keys were removed.
    Gone,
}

impl Keyspace {
    pub(super) fn begin_table_snapshot(&mut self, extras: Extras) {
        let mut effects = Effects::on();
        effects.set_database(self.database);
        self.snapshot = Some(Box::new(Snapshot {
            frontier: Frontier::new(&self.table),
            unfinished: BTreeMap::new(),
            removed: Vec::new(),
            removed_bytes: 0,
            old_values: OldValues::default(),
            effects,
            overflow: self.empty_overflow(),
            entries: 0,
            extras,
            large_value_bytes: self.large_value_bytes,
            is_broken: false,
        }));
    }

    pub(super) fn abandon_table_snapshot(&mut self) {
        let Some(snapshot) = self.snapshot.take() else {
            return;
        };
        for (key, rest) in &snapshot.unfinished {
            if let (Rest::Pieces(transfer), Some(entry)) = (rest, self.table.get_mut_by_key(key)) {
                transfer.abandon(entry);
            }
        }
        for (entry, ..) in snapshot.removed {
            self.throw_away(entry);
        }
    }

    /// As [`Keyspace::advance_snapshot`], for the selected table.
    pub(super) fn advance_table_snapshot(
        &mut self,
        count: usize,
        effects: &mut Effects,
    ) -> SnapshotProgress {
        let Some(mut snapshot) = self.snapshot.take() else {
            return SnapshotProgress::Gone;
        };
        if !snapshot.overflow.is_empty() && !snapshot.is_broken {
            // `hand_out` returns the overflow, a batch at a time.
            self.snapshot = Some(snapshot);
            return SnapshotProgress::Running;
        }
        if !snapshot.has_unfinished() && snapshot.old_values.is_empty() {
            self.walk(&mut snapshot, count);
        }
        let mut left_bytes = count
            .max(1)
            .saturating_mul(self.piece_bytes().div_ceil(ENTRIES_PER_PIECE));
        while left_bytes > 0 && snapshot.has_unfinished() {
            left_bytes = self.write_unfinished(&mut snapshot, left_bytes);
        }
        if snapshot.is_broken {
            self.snapshot = Some(snapshot);
            self.abandon_table_snapshot();
            return SnapshotProgress::Gone;
        }
        effects.set_database(snapshot.effects.database());
        core::mem::swap(&mut snapshot.effects, effects);
        if snapshot.frontier.is_at_end()
            && !snapshot.has_unfinished()
            && snapshot.old_values.is_empty()
        {
            return SnapshotProgress::Complete(snapshot.entries);
        }
        self.snapshot = Some(snapshot);
        SnapshotProgress::Running
    }

    fn walk(&mut self, snapshot: &mut Snapshot, count: usize) {
        let by_segment = self.table.len() >= MANY_KEYS && SEGMENT_COUNTS.contains(&count);
        if by_segment && snapshot.write_segment(&self.table) {
            return;
        }
        let (mut large, mut passed, mut bytes) = (Vec::new(), 0, 0);
        let write = |entry: &Entry| {
            if entry.plain_bytes() < snapshot.large_value_bytes {
                write_whole(entry, snapshot.extras, &mut snapshot.effects);
                snapshot.entries += 1;
            } else {
                large.push(entry.key().to_vec());
            }
            (passed, bytes) = (passed + 1, bytes + entry.plain_bytes());
            if by_segment && passed >= count && bytes >= SEGMENT_STEP_BYTES {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        };
        if by_segment {
            snapshot.frontier.advance_segment(&self.table, write);
        } else {
            snapshot.frontier.advance(&self.table, count, write);
        }
        // Starting copy-on-write for a large value needs mutable access, so do it after the scan's borrow of the table has ended.
        for key in large {
            if let Some(entry) = self.table.get_mut_by_key(&key) {
                snapshot.begin_large(entry);
            }
        }
    }

    /// Writes about `bytes` of one of the large values that the snapshot has started but not finished. Returns how many
    /// of the `bytes` are left for the next value.
    fn write_unfinished(&mut self, snapshot: &mut Snapshot, bytes: usize) -> usize {
        if let Some((mut entry, mut rest, size)) = snapshot.removed.pop() {
            if !snapshot.write_piece(&mut entry, &mut rest, bytes) {
                snapshot.removed.push((entry, rest, size));
                return 0;
            }
            snapshot.removed_bytes -= size;
            let written_bytes = entry.plain_bytes().max(snapshot.large_value_bytes);
            self.throw_away(entry);
            return bytes.saturating_sub(written_bytes);
        }
        let Some((key, mut rest)) = snapshot.unfinished.pop_first() else {
            return 0;
        };
        let Some(entry) = self.table.get_mut_by_key(&key) else {
            snapshot.note_broken();
            return 0;
        };
        if !snapshot.write_piece(entry, &mut rest, bytes) {
            snapshot.unfinished.insert(key, rest);
            return 0;
        }
        bytes.saturating_sub(entry.plain_bytes().max(snapshot.large_value_bytes))
    }

    /// Lets snapshots and dumps save an entry, and marks it for reindexing. Must be called before the entry is changed.
    #[inline]
    pub(super) fn preserve(&mut self, hash: u64, place: Place) {
        if self.indexing.is_watching()
            && let Some(entry) = self.table.get(place)
        {
            self.indexing.note_change(self.table_id(), entry);
        }
        if !self.dumps.is_empty() {
            self.preserve_for_dumps(hash, place);
        }
        if let Some(snapshot) = &mut self.snapshot
            && let Some(entry) = self.table.get_mut(place)
        {
            snapshot.write_ahead(hash, entry);
            snapshot.prepare_for_change(entry);
        }
    }

    /// Makes snapshots and dumps skip a new key. Must be called before it is added.
    #[inline]
    pub(super) fn leave_out(&mut self, hash: u64, key: &[u8]) {
        if !self.dumps.is_empty() {
            self.leave_out_of_dumps(hash, key);
        }
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.frontier.skip(hash, key);
        }
    }

    /// Whether a snapshot is in the middle of writing a large value incrementally.
    pub fn is_snapshot_in_pieces(&self) -> bool {
        let snapshots = self.others.iter().map(|(_, table)| &table.snapshot);
        let snapshots = snapshots.chain([&self.snapshot]).flatten();
        let mut unfinished = snapshots.flat_map(|snapshot| snapshot.unfinished.values());
        unfinished.any(|rest| matches!(rest, Rest::Pieces(_)))
    }

    /// Makes a running snapshot start on `key` now, if it has not yet. Returns whether part of the
    /// value remains to be written.
    pub(super) fn is_needed_by_snapshot(&mut self, key: &[u8]) -> bool {
        let hash = self.locate(key);
        if let Some(place) = self.find(hash, key) {
            self.preserve(hash, place);
        }
        let snapshot = self.snapshot.as_ref();
        snapshot.is_some_and(|snapshot| snapshot.needs(key))
    }
}

#[inline]
fn write_whole(entry: &Entry, extras: Extras, effects: &mut Effects) {
    entry.emit_effects(effects);
    extras.emit(entry, entry.key(), effects);
}

impl Snapshot {
    /// Whether the snapshot has started on the large value at `key` but not finished it.
    pub(super) fn needs(&self, key: &[u8]) -> bool {
        self.unfinished.contains_key(key)
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        self.effects.encoded().bytes().len() + self.overflow.bytes() + self.old_values.plain_bytes()
    }

    pub(super) fn removed_bytes(&self) -> usize {
        self.removed_bytes
    }

    /// Moves the snapshot's buffered output to `effects`, with some of the compressed old values.
    pub(super) fn hand_out(&mut self, effects: &mut Effects) {
        match self.overflow.pop() {
            Ok(Some(([count, _], bytes))) => {
                return Requests::encoded(count, &bytes)
                    .for_each(|effect| effects.emit_again(effect));
            }
            Ok(None) => {}
            Err(_) => return self.is_broken = true,
        }
        for (_, entry) in self.old_values.take_step() {
            write_whole(&entry, self.extras, &mut self.effects);
            self.entries += 1;
        }
        effects.append(&mut self.effects);
    }

    /// Saves an entry that is about to change, unless it was already saved or was created after the
    /// snapshot began. A large value is only started.
    #[cold]
    fn write_ahead(&mut self, hash: u64, entry: &mut Entry) {
        if self.frontier.skip(hash, entry.key()) {
            self.save(entry);
        }
    }

    fn save(&mut self, entry: &mut Entry) {
        if !self.old_values.keep(self.effects.database(), entry) && !self.write_small(entry) {
            self.begin_large(entry);
        }
        self.limit_buffer();
    }

    fn limit_buffer(&mut self) {
        let requests = self.effects.encoded();
        if let Some(queue) = self.overflow.queue_for(requests.bytes().len()) {
            queue.push([requests.len(), 0], requests.bytes());
            self.effects.clear();
        }
    }

    /// As [`Snapshot::write_ahead`], for an entry that has left the table. The scan need not be told to skip its key, unless the key is
    /// added again.
    #[cold]
    pub(super) fn write_removed(&mut self, hash: u64, entry: &mut Entry) {
        if self.frontier.remove(hash, entry.key()) {
            self.save(entry);
        }
    }

    /// Writes all that is left of an entry, which is about to leave the keyspace.
    #[cold]
    pub(super) fn finish(&mut self, entry: &mut Entry) {
        if let Some(mut rest) = self.unfinished.remove(entry.key()) {
            while !self.write_piece(entry, &mut rest, self.large_value_bytes * PIECE_FACTOR) {
                self.limit_buffer();
            }
            self.limit_buffer();
        }
    }

    /// Prepares an entry to be moved to another shard for one command, which may change it. Returns whether the snapshot still needs the
    /// value afterwards.
    #[cold]
    pub(super) fn lend(&mut self, entry: &mut Entry) -> bool {
        self.prepare_for_change(entry);
        self.needs(entry.key())
    }

    /// Takes ownership of a deleted entry if it is only partly written. Otherwise returns it to the
    /// caller.
    #[cold]
    pub(super) fn adopt(&mut self, entry: Entry) -> Option<Entry> {
        let Some(rest) = self.unfinished.remove(entry.key()) else {
            return Some(entry);
        };
        let size = entry.memory_bytes();
        self.removed_bytes += size;
        self.removed.push((entry, rest, size));
        None
    }

    /// Tracks a partly written value under its new key after a rename.
    #[cold]
    pub(super) fn rename(&mut self, entry: &mut Entry, to: &[u8]) {
        self.prepare_for_change(entry);
        if let Some(rest) = self.unfinished.remove(entry.key()) {
            self.unfinished.insert(to.into(), rest);
        }
    }

    #[cold]
    fn prepare_for_change(&mut self, entry: &mut Entry) {
        match self.unfinished.get(entry.key()) {
            Some(Rest::Whole) => self.finish(entry),
            Some(Rest::Pieces(transfer)) => {
                transfer.emit_replaced(entry, &mut self.effects);
                self.limit_buffer();
            }
            None => {}
        }
    }

    fn has_unfinished(&self) -> bool {
        !self.unfinished.is_empty() || !self.removed.is_empty()
    }

    /// Writes the next table segment in one step, unless it holds too much data. Returns whether it
    /// did.
    fn write_segment(&mut self, table: &SegmentedTable<Entry>) -> bool {
        let fits = |entries: &[Entry]| {
            let mut total_bytes = 0;
            super::prefetch::with_values(entries)
                .map(Entry::plain_bytes)
                .all(|bytes| {
                    total_bytes += bytes;
                    bytes < self.large_value_bytes && total_bytes <= WHOLE_SEGMENT_BYTES
                })
        };
        self.frontier.advance_sorted(table, fits, |entry| {
            entry.emit_creation(&mut self.effects);
            self.extras.emit(entry, entry.key(), &mut self.effects);
            self.entries += 1;
        })
    }

    /// Writes an entry unless it is large; says whether it did.
    fn write_small(&mut self, entry: &Entry) -> bool {
        let is_small = entry.plain_bytes() < self.large_value_bytes;
        if is_small {
            write_whole(entry, self.extras, &mut self.effects);
            self.entries += 1;
        }
        is_small
    }

    fn begin_large(&mut self, entry: &mut Entry) {
        let key = Box::<[u8]>::from(entry.key());
        // Split the value into chunks, unless it is a string that fits in one snapshot step: a single `SET` rebuilds that.
        let is_cut = !entry.is_string() || entry.has_pieces(self.large_value_bytes * PIECE_FACTOR);
        let transfer = is_cut.then(|| Transfer::begin(entry, &key, &mut self.effects));
        let transfer = transfer.flatten();
        self.unfinished
            .insert(key, transfer.map_or(Rest::Whole, Rest::Pieces));
        self.entries += 1;
    }

    /// Writes about `bytes` more of a large value. Returns whether the value is finished.
    fn write_piece(&mut self, entry: &mut Entry, rest: &mut Rest, bytes: usize) -> bool {
        let Rest::Pieces(transfer) = rest else {
            write_whole(entry, self.extras, &mut self.effects);
            return true;
        };
        match transfer.advance(entry, bytes, &mut self.effects) {
            TransferProgress::Running => return false,
            TransferProgress::Complete => {
                if transfer.has_deadline() {
                    transfer.emit_deadline(&mut self.effects);
                }
                self.extras.emit(entry, transfer.key(), &mut self.effects);
            }
            TransferProgress::Lost => self.note_broken(),
        }
        true
    }

    /// Marks the snapshot as broken: a command replaced a partly written collection instead of changing it, so elements
    /// would be missing.
    fn note_broken(&mut self) {
        debug_assert!(false, "a value keeps its capture until it is written");
        self.is_broken = true;
    }
}
