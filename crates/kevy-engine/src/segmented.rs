//! The hash table for a shard's keys and for the elements of large values. It uses extendible
//! hashing over small segments.
//!
//! ```text
//! hash (64 bits) = [directory index: depth bits][...][tag and home inside the segment: low bits]
//! directory[index] -> segment; several indices may share one segment
//! ```
//!
//! A full segment splits in two by the next bit of the hash; if it was as deep as the directory, the directory doubles
//! (a copy of small numbers). So an insertion never moves more entries than one segment holds, memory grows smoothly,
//! and segments in directory order hold entries in hash order: `SCAN` walks the hash, whatever splits and merges.

mod random;
mod sampling;
mod scan;
mod segment;

use crate::heap::shrink;
use crate::mover::Mover;
use crate::raw::CompactBytes;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;
use foldhash::quality::FixedState;
pub(crate) use random::draw_to_front;
pub(crate) use scan::spread_ranges;
pub(crate) use segment::Fingerprint;
use segment::{SEGMENT_ENTRIES, Segment, hash_of};

/// When a segment has no room for an insertion, it is split if it has more live entries than this. Otherwise tombstones
/// of deleted entries take up the room, and rebuilding its index is enough.
const SPLIT_ABOVE: usize = SEGMENT_ENTRIES / 8 * 7;
/// Two sibling segments merge when they hold at most this many entries together.
const MERGE_BELOW: usize = SEGMENT_ENTRIES / 4;
/// Limits the directory to this multiple of the length that full segments would need.
/// Well-distributed hashes stay below a quarter of that. Without the limit, keys crafted to share a
/// hash prefix could exhaust memory.
const DIRECTORY_SLACK: usize = 64;
/// Bits of a hash that are its position in `SCAN` order.
const POSITION_BITS: u32 = 40;
/// The exclusive upper bound on `SCAN` positions.
pub(crate) const POSITIONS: u64 = 1 << POSITION_BITS;
/// The most bits of a hash that the directory uses: more segments than memory holds.
const MAX_DEPTH: u32 = 32;

/// The vector of segments skips these allocation sizes when it grows. The server's allocator reserves 1 MB for a block in this range,
/// and huge pages make all of that resident.
const SPARSE_BYTES: Range<usize> = 80 * 1024..144 * 1024;

/// Loops over a segment's keys prefetch this many keys ahead, so that the cache misses overlap.
const KEYS_AHEAD: usize = 16;

/// Where an entry is; valid until the table's next insertion or removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    segment: u32,
    position: u32,
}

impl Place {
    /// A place that never refers to an entry.
    pub(crate) const NOWHERE: Self = Self {
        segment: 0,
        position: u32::MAX,
    };
}

/// A table entry that contains its own key.
pub(crate) trait Keyed {
    /// The key.
    fn key(&self) -> &[u8];

    /// Prefetches the key, if it is in a separate allocation.
    fn prefetch_key(&self) {}
}

impl<const N: usize> Keyed for [u8; N] {
    fn key(&self) -> &[u8] {
        self
    }
}

impl Keyed for Box<[u8]> {
    fn key(&self) -> &[u8] {
        self
    }
}

impl<const N: usize> Keyed for CompactBytes<N> {
    #[inline]
    fn key(&self) -> &[u8] {
        self
    }
}

/// All entries, by hash. Several entries may have the same hash; the caller keeps keys unique.
#[derive(Clone, Debug)]
pub(crate) struct SegmentedTable<E> {
    hasher: FixedState,
    /// Bits of the hash that index the directory: `1..=MAX_DEPTH`.
    depth: u32,
    /// Maps each hash prefix to an index in `segments`. Invariant: its length is `2^depth`.
    directory: Vec<u32>,
    segments: Vec<Segment<E>>,
    /// Invariant: `of_depth[d]` is the number of segments whose entries share `d` hash bits, for each `d` up to `depth`.
    of_depth: Vec<u32>,
    len: usize,
    /// Entries moved by splits, merges and rebuilds since the start.
    #[cfg(test)]
    moved: usize,
}

impl<E: Keyed> SegmentedTable<E> {
    /// An empty table; `seed` decides its hash function.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            hasher: FixedState::with_seed(seed),
            depth: 1,
            directory: vec![0, 0],
            segments: vec![Segment::new()],
            of_depth: vec![1, 0],
            len: 0,
            #[cfg(test)]
            moved: 0,
        }
    }

    /// The hash of `key`. It is seeded, so that clients cannot craft collisions.
    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        hash_of(&self.hasher, key)
    }

    /// Number of entries.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Finds the entry with `hash` that satisfies `is_it`.
    #[inline(always)]
    #[expect(
        clippy::inline_always,
        reason = "the calls would cost more than the search"
    )]
    pub(crate) fn find(&self, hash: u64, is_it: impl FnMut(&E) -> bool) -> Option<Place> {
        let segment = self.segment_of(hash);
        let position = self.segments[segment as usize].find(hash, is_it)?;
        Some(Place {
            segment,
            position: position as u32,
        })
    }

    /// Finds an entry that satisfies `is_it`, given only the hash bits in `fingerprint`.
    pub(crate) fn find_by_fingerprint(
        &self,
        fingerprint: Fingerprint,
        mut is_it: impl FnMut(&E) -> bool,
    ) -> Option<Place> {
        // The directory may be indexed by more hash bits than the fingerprint stores, so try every value of the missing bits.
        let unknown_bits = self.depth.saturating_sub(Fingerprint::HIGH_BITS);
        let mut hashes = (0..1 << unknown_bits)
            .map(|bits: u64| fingerprint.lowest_hash() | bits << (64 - self.depth));
        hashes.find_map(|hash| self.find(hash, &mut is_it))
    }

    /// Prefetches the header of the segment of `hash`.
    #[inline]
    pub(crate) fn prefetch_segment(&self, hash: u64) {
        self.segments[self.segment_of(hash) as usize].prefetch();
    }

    /// Prefetches the slot of the index at which the search for `hash` begins.
    #[inline]
    pub(crate) fn prefetch_slot(&self, hash: u64) {
        self.segments[self.segment_of(hash) as usize].prefetch_slot(hash);
    }

    /// Prefetches the memory to which a new entry with `hash` would be written: the end of its segment's entries.
    pub(crate) fn prefetch_vacancy(&self, hash: u64) {
        let entries = self.segments[self.segment_of(hash) as usize].entries();
        crate::raw::prefetch_address(entries.as_ptr_range().end.cast());
    }

    /// The entry at `place`.
    #[inline]
    pub(crate) fn get(&self, place: Place) -> Option<&E> {
        let segment = self.segments.get(place.segment as usize)?;
        segment.get(place.position as usize)
    }

    /// Mutable access to the entry at `place`. The caller must not change its key.
    #[inline]
    pub(crate) fn get_mut(&mut self, place: Place) -> Option<&mut E> {
        self.segments[place.segment as usize].get_mut(place.position as usize)
    }

    /// Adds an entry whose key, with hash `hash`, is not in the table, and says where it is.
    pub(crate) fn insert(&mut self, hash: u64, entry: E) -> Place {
        let mut segment = self.segment_of(hash);
        while !self.segments[segment as usize].has_room() && self.make_room(segment, hash) {
            segment = self.segment_of(hash);
        }
        self.len += 1;
        let position = self.segments[segment as usize].insert(hash, entry);
        Place {
            segment,
            position: position as u32,
        }
    }

    /// Takes out the entry at `place`, whose key's hash is `hash`.
    pub(crate) fn remove(&mut self, hash: u64, place: Place) -> Option<E> {
        let segment = &mut self.segments[place.segment as usize];
        let entry = segment.remove(hash, place.position as usize, &self.hasher)?;
        self.len -= 1;
        if segment.len() > MERGE_BELOW || !self.merge(hash) {
            let segment = &mut self.segments[place.segment as usize];
            if segment.shrink(&self.hasher) {
                let moved = segment.len();
                self.count_moved(moved);
            }
        }
        Some(entry)
    }

    /// The place of the entry with `key`, and the hash.
    pub(crate) fn place_of(&self, key: &[u8]) -> (u64, Option<Place>) {
        let hash = self.hash(key);
        (hash, self.find(hash, |entry| entry.key() == key))
    }

    /// The entry with `key`.
    pub(crate) fn get_by_key(&self, key: &[u8]) -> Option<&E> {
        self.get(self.place_of(key).1?)
    }

    /// Mutable access to the entry with `key`. The caller must not change its key.
    pub(crate) fn get_mut_by_key(&mut self, key: &[u8]) -> Option<&mut E> {
        self.get_mut(self.place_of(key).1?)
    }

    /// Takes out the entry with `key`.
    pub(crate) fn remove_by_key(&mut self, key: &[u8]) -> Option<E> {
        let (hash, place) = self.place_of(key);
        self.remove(hash, place?)
    }

    /// Bytes that the table takes on the heap without what its entries point to: an estimate in constant time.
    pub(crate) fn heap_bytes(&self) -> usize {
        /// Each entry has a two-byte slot in an index that is about two thirds full.
        const INDEX_BYTES: usize = 3;
        // Allocations are assumed to have an eighth of spare capacity.
        self.len * (size_of::<E>() + size_of::<E>() / 8 + INDEX_BYTES)
            + self.segments.len() * size_of::<Segment<E>>()
            + (self.directory.len() + self.of_depth.len()) * size_of::<u32>()
    }

    /// Defragments the table by moving its allocations off sparsely used pages, one segment at a time. `each` may move what an entry
    /// points to.
    pub(crate) fn relocate(
        &mut self,
        mover: &mut Mover<'_>,
        mut each: impl FnMut(&mut Mover<'_>, &mut E),
    ) where
        E: 'static,
    {
        for number in 0..self.segments.len() {
            mover.part(|mover| {
                let entries = self.relocate_segment(number, mover).unwrap_or_default();
                entries.iter_mut().for_each(|entry| each(mover, entry));
            });
        }
    }

    /// Defragments segment `number`, if it exists, and returns its entries. The caller must not
    /// change their keys.
    pub(crate) fn relocate_segment(
        &mut self,
        number: usize,
        mover: &mut Mover<'_>,
    ) -> Option<&mut [E]>
    where
        E: 'static,
    {
        if number == 0 {
            mover.move_vec(&mut self.directory);
            mover.move_vec(&mut self.segments);
            mover.move_vec(&mut self.of_depth);
        }
        Some(self.segments.get_mut(number)?.relocate(mover))
    }

    /// The entries of the segment that holds `position`, in no order, and the first position after the segment.
    pub(crate) fn segment_at(&self, position: u64) -> (&[E], u64) {
        let index = (position >> (POSITION_BITS - self.depth)) as usize;
        let segment = &self.segments[self.directory[index] as usize];
        let span = 1 << (self.depth - segment.depth());
        let after = ((index & !(span - 1)) + span) as u64;
        (segment.entries(), after << (POSITION_BITS - self.depth))
    }

    /// All entries, segments in hash order and entries within one in no order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &E> {
        let mut next = 0;
        core::iter::from_fn(move || {
            if next >= POSITIONS {
                return None;
            }
            let (entries, after) = self.segment_at(next);
            next = after;
            Some(entries)
        })
        .flatten()
    }

    #[inline]
    fn segment_of(&self, hash: u64) -> u32 {
        self.directory[(hash >> (64 - self.depth)) as usize]
    }

    /// The start and length of the directory range that points to the segment of `hash`.
    fn indices_of(&self, hash: u64, segment_depth: u32) -> (usize, usize) {
        let index = (hash >> (64 - self.depth)) as usize;
        let span = 1 << (self.depth - segment_depth);
        (index & !(span - 1), span)
    }

    /// Splits a segment without room or rebuilds its index; `false` if neither is possible.
    fn make_room(&mut self, segment: u32, hash: u64) -> bool {
        let full = &mut self.segments[segment as usize];
        let len = full.len();
        if len > SPLIT_ABOVE && (full.depth() < self.depth || self.may_double_directory()) {
            self.count_moved(len);
            self.split(segment, hash);
            return true;
        }
        if len >= SEGMENT_ENTRIES {
            return false;
        }
        self.segments[segment as usize].rebuild(&self.hasher);
        self.count_moved(len);
        true
    }

    fn split(&mut self, segment: u32, hash: u64) {
        let depth = self.segments[segment as usize].depth();
        if depth == self.depth {
            self.double_directory();
        }
        debug_assert!(depth < self.depth, "the directory has a bit for the split");
        let hasher = &self.hasher;
        // All entries share their first `depth` hash bits, and the next bit decides their half.
        let is_upper = |entry: &E| hash_of(hasher, entry.key()) >> (63 - depth) & 1 == 1;
        let entries = self.segments[segment as usize].take_entries();
        let half = entries.len() / 2;
        let mut lower = Vec::with_capacity(half + half / 8);
        let mut upper = Vec::with_capacity(half + half / 8);
        let mut entries = entries.into_iter();
        while let Some(entry) = entries.next() {
            if let Some(later) = entries.as_slice().get(KEYS_AHEAD) {
                later.prefetch_key();
            }
            let side = if is_upper(&entry) {
                &mut upper
            } else {
                &mut lower
            };
            side.push(entry);
        }
        let bit = 1 << (63 - depth);
        self.segments[segment as usize] =
            Segment::with_entries((depth + 1, hash & !bit), lower, hasher);
        let new = Segment::with_entries((depth + 1, hash | bit), upper, hasher);
        let new = self.add_segment(new);
        self.of_depth[depth as usize] -= 1;
        self.of_depth[depth as usize + 1] += 2;
        // The upper half of the old segment's directory range now leads to the new segment.
        let (first, span) = self.indices_of(hash, depth);
        self.directory[first + span / 2..first + span].fill(new);
    }

    fn add_segment(&mut self, segment: Segment<E>) -> u32 {
        let (len, size) = (self.segments.len(), size_of::<Segment<E>>());
        if len == self.segments.capacity() && SPARSE_BYTES.contains(&(2 * len * size)) {
            self.segments.reserve_exact(SPARSE_BYTES.end / size - len);
        } else if len < 4 {
            self.segments.reserve_exact(1);
        }
        self.segments.push(segment);
        self.segments.len() as u32 - 1
    }

    /// Removes a segment to which the directory no longer leads. The last segment takes its number.
    fn remove_segment(&mut self, number: u32) {
        self.segments.swap_remove(number as usize);
        if let Some(moved) = self.segments.get(number as usize) {
            let (first, span) = self.indices_of(moved.some_hash(), moved.depth());
            self.directory[first..first + span].fill(number);
        }
        // This vector grows by doubling, so shrink it only once it is at most a quarter full.
        let len = self.segments.len();
        if len <= self.segments.capacity() / 4
            && len * size_of::<Segment<E>>() < SPARSE_BYTES.start / 2
        {
            shrink(&mut self.segments);
        }
    }

    fn may_double_directory(&self) -> bool {
        let segments_needed = self.len / SEGMENT_ENTRIES + 1;
        self.depth < MAX_DEPTH && self.directory.len() < DIRECTORY_SLACK * segments_needed
    }

    fn double_directory(&mut self) {
        let doubled = self
            .directory
            .iter()
            .flat_map(|&segment| [segment, segment]);
        self.directory = doubled.collect();
        self.depth += 1;
        self.of_depth.push(0);
    }

    /// Joins the segment of `hash` with its neighbour if both are nearly empty; says whether it did.
    fn merge(&mut self, hash: u64) -> bool {
        let depth = self.segments[self.segment_of(hash) as usize].depth();
        if depth == 0 {
            return false;
        }
        // A segment merges only with its sibling, the other half of the same split, and only if both have the same depth.
        let (first, span) = self.indices_of(hash, depth - 1);
        let keep = self.directory[first];
        let leave = self.directory[first + span / 2];
        let together = [keep, leave].map(|number| &self.segments[number as usize]);
        let len: usize = together.iter().map(|segment| segment.len()).sum();
        if len > MERGE_BELOW || together.iter().any(|segment| segment.depth() != depth) {
            return false;
        }
        debug_assert_ne!(keep, leave, "sibling segments are distinct");
        let left = self.segments[leave as usize].take_entries();
        let mut entries = self.segments[keep as usize].take_entries();
        entries.extend(left);
        shrink(&mut entries);
        self.segments[keep as usize] =
            Segment::with_entries((depth - 1, hash), entries, &self.hasher);
        self.count_moved(len);
        self.of_depth[depth as usize] -= 2;
        self.of_depth[depth as usize - 1] += 1;
        self.directory[first..first + span].fill(keep);
        self.remove_segment(leave);
        self.halve_directory();
        true
    }

    /// Halves the directory while no segment uses its full depth.
    fn halve_directory(&mut self) {
        while self.depth > 1 && self.of_depth[self.depth as usize] == 0 {
            self.directory = self.directory.iter().step_by(2).copied().collect();
            self.depth -= 1;
            self.of_depth.pop();
        }
    }

    #[cfg(test)]
    fn count_moved(&mut self, entries: usize) {
        self.moved += entries;
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "only tests count")]
    fn count_moved(&mut self, _entries: usize) {}
}

/// The position of a hash in `SCAN` order.
pub(crate) fn position(hash: u64) -> u64 {
    hash >> (64 - POSITION_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use kevy_proto::rng::Rng;

    type Entry = [u8; 16];
    type Table = SegmentedTable<Entry>;

    fn overhead(table: &Table) -> usize {
        let segments: usize = table
            .segments
            .iter()
            .map(Segment::<Entry>::overhead_bytes)
            .sum();
        segments
            + table.directory.len() * 4
            + table.segments.capacity() * size_of::<Segment<Entry>>()
    }

    fn add(table: &mut Table, number: u32) {
        let key = u128::from(number).to_be_bytes();
        table.insert(table.hash(&key), key);
    }

    fn place(table: &Table, number: u32) -> Option<(u64, Place)> {
        let key = u128::from(number).to_be_bytes();
        let hash = table.hash(&key);
        Some((hash, table.find(hash, |e| e.key() == key)?))
    }

    #[test]
    fn an_insertion_rehashes_at_most_one_table_segment() {
        let mut table = Table::new(7);
        let mut worst = 0;
        for number in 0..1_100_000 {
            let before = table.moved;
            add(&mut table, number);
            worst = worst.max(table.moved - before);
        }
        assert_eq!(table.len(), 1_100_000);
        assert!(worst <= SEGMENT_ENTRIES, "{worst}");
        assert!(table.moved < 5 * 1_100_000, "{}", table.moved);
        assert!(overhead(&table) < 24 * 1_100_000, "{}", overhead(&table));
        for number in 0..1_100_000 {
            assert!(place(&table, number).is_some());
        }
        assert!(place(&table, 1_100_000).is_none());
    }

    #[test]
    fn mass_deletion_gives_the_memory_back() {
        let mut table = Table::new(7);
        (0..300_000).for_each(|number| add(&mut table, number));
        let mut worst = 0;
        for number in 0..299_990 {
            let before = table.moved;
            let (hash, place) = place(&table, number).unwrap();
            table.remove(hash, place).unwrap();
            worst = worst.max(table.moved - before);
        }
        assert!(worst <= SEGMENT_ENTRIES, "{worst}");
        assert_eq!(table.len(), 10);
        assert!(table.segments.len() <= 2, "{}", table.segments.len());
        assert!(overhead(&table) < 1000, "{}", overhead(&table));
        assert!(table.depth <= 2);
        for number in 299_990..300_000 {
            assert!(place(&table, number).is_some());
        }
    }

    #[test]
    fn lookup_by_hash_fingerprint_still_finds_every_entry_after_the_table_directory_grows() {
        let mut table = Table::new(3);
        (0..2_000).for_each(|number| add(&mut table, number));
        for extra_bits in [0, Fingerprint::HIGH_BITS + 2 - table.depth] {
            (0..extra_bits).for_each(|_| table.double_directory());
            for number in 0..2_000 {
                let (hash, place) = place(&table, number).unwrap();
                let is_it = |entry: &Entry| table.hash(entry) == hash;
                assert_eq!(
                    table.find_by_fingerprint(Fingerprint::of(hash), is_it),
                    Some(place)
                );
            }
        }
    }

    #[test]
    fn steady_inserts_and_removals_move_few_entries() {
        let mut table = Table::new(3);
        (0..10_000).for_each(|number| add(&mut table, number));
        let before = table.moved;
        for number in 0..200_000 {
            let (hash, place) = place(&table, number).unwrap();
            table.remove(hash, place).unwrap();
            add(&mut table, number + 10_000);
        }
        let moved = table.moved - before;
        assert!(
            moved < 10 * 200_000,
            "{moved} entries moved by 200000 changes"
        );
    }

    #[test]
    fn segments_hold_the_entries_in_hash_order() {
        let mut table = Table::new(1);
        (0..50_000).for_each(|number| add(&mut table, number));
        let mut from = 0;
        let mut seen = BTreeSet::new();
        while from < POSITIONS {
            let (entries, after) = table.segment_at(from);
            for entry in entries {
                let position = position(table.hash(entry.key()));
                assert!((from..after).contains(&position));
                assert!(seen.insert(entry.key().to_vec()));
            }
            from = after;
        }
        assert_eq!(seen.len(), 50_000);
        assert_eq!(table.iter().count(), 50_000);
    }

    #[test]
    fn random_picks_are_uniform_over_all_entries() {
        let mut rng = Rng::from_seed(5);
        for (added, removed) in [(1_u32, 0_u32), (40, 30), (1_000, 0), (20_000, 19_000)] {
            let mut table = Table::new(9);
            (0..added).for_each(|number| add(&mut table, number));
            for number in 0..removed {
                let key = u128::from(number).to_be_bytes();
                assert!(table.remove_by_key(&key).is_some());
            }
            let mut drawn = alloc::collections::BTreeMap::new();
            for _ in 0..100 * table.len() {
                let place = table.random(&mut rng).unwrap();
                *drawn.entry(*table.get(place).unwrap()).or_insert(0) += 1;
            }
            assert_eq!(drawn.len(), table.len());
            assert!(drawn.values().all(|count| (50..=160).contains(count)));
        }
        assert!(Table::new(9).random(&mut rng).is_none());
    }

    #[test]
    fn samples_hold_no_entry_twice() {
        let mut rng = Rng::from_seed(5);
        let mut table = Table::new(9);
        (0..3_000).for_each(|number| add(&mut table, number));
        for count in [0, 1, 10, 900, 1_100, 2_999, 3_000, usize::MAX] {
            let sample = table.sample(count, &mut rng);
            assert_eq!(sample.len(), count.min(3_000));
            let different: BTreeSet<&Entry> = sample.iter().copied().collect();
            assert_eq!(different.len(), sample.len());
        }
    }

    #[test]
    fn a_scan_returns_every_entry_that_is_present_throughout() {
        let mut table = Table::new(2);
        (0..20_000).for_each(|number| add(&mut table, number));
        let mut seen = BTreeSet::new();
        let (mut next, mut number) = (Some(0), 0_u32);
        while let Some(from) = next {
            let (found, after) = table.scan(from, 10);
            seen.extend(found.into_iter().copied());
            next = after;
            // During the scan nine entries in ten are removed, so segments merge.
            for _ in 0..30 {
                let key = u128::from(number).to_be_bytes();
                if number < 20_000 && number % 10 != 0 {
                    assert!(table.remove_by_key(&key).is_some());
                }
                number += 1;
            }
        }
        for number in (0..20_000_u128).step_by(10) {
            assert!(seen.contains(&number.to_be_bytes()));
        }
        assert_eq!(table.scan(u64::MAX, 10).1, None);
    }
}
