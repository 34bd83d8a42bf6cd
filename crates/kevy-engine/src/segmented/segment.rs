//! One segment of the hash table: a dense vector of entries, and a small open-addressing index into
//! it.
//!
//! ```text
//! index:   [slot: u16; power of two]      slot = tag (7 bits of the hash) | position (9 bits)
//! entries: [entry; number of entries]     dense: what is not used takes no memory
//! ```
//!
//! This layout was measured at 118 bytes per key, against 142 for storing the entries directly in
//! an open-addressing table. That takes 17 bytes per bucket, is half empty after a split, and fits
//! no allocator size class.

use super::{KEYS_AHEAD, Keyed};
use crate::heap::{grow, shrink};
use crate::mover::Mover;
use crate::raw::prefetch;
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::hash::{BuildHasher, Hasher};
use foldhash::quality::FixedState;

/// The most slots of a segment's index.
pub(super) const SEGMENT_BUCKETS: usize = 512;
/// The maximum number of indexed entries, at a load factor of 7/8.
pub(super) const SEGMENT_ENTRIES: usize = SEGMENT_BUCKETS / 8 * 7;
/// The least slots of an index.
const LEAST_BUCKETS: usize = 8;
/// Low bits of a slot: the position in `entries`.
const POSITION_BITS: u32 = 9;
const POSITION_MASK: u16 = (1 << POSITION_BITS) - 1;
/// An empty slot. Entry positions are below 510, so no occupied slot equals this or `REMOVED`.
const FREE: u16 = u16::MAX;
/// A tombstone: its entry was removed, but a search must probe past it.
const REMOVED: u16 = u16::MAX - 1;

/// Entries whose hashes share their first `depth` bits.
#[derive(Clone, Debug)]
pub(super) struct Segment<E> {
    /// Bits of the hash that all entries share.
    depth: u16,
    /// The top 32 bits of some hash that maps to this segment, used to find the segment in the
    /// directory.
    prefix: u32,
    /// Slots that are `REMOVED`.
    removed: u16,
    /// Invariant: the length is a power of two, and at least one slot is `FREE`.
    index: Box<[u16]>,
    /// Invariant: the first `SEGMENT_ENTRIES` are indexed, and any others are searched linearly.
    /// There are others only if the table may not split further, which a client cannot cause
    /// without knowing the hash seed.
    entries: Vec<E>,
}

impl<E: Keyed> Segment<E> {
    /// An empty segment for all hashes.
    pub(super) fn new() -> Self {
        Self::with_entries((0, 0), Vec::new(), &FixedState::with_seed(0))
    }

    /// A segment of `entries`, for the hashes that share their first `depth` bits with `hash`.
    pub(super) fn with_entries(
        (depth, hash): (u32, u64),
        entries: Vec<E>,
        hasher: &FixedState,
    ) -> Self {
        let mut segment = Self {
            depth: depth as u16,
            prefix: (hash >> u32::BITS) as u32,
            removed: 0,
            index: Box::default(),
            entries,
        };
        segment.rebuild(hasher);
        segment
    }

    /// Bits of the hash that all entries share.
    #[inline]
    pub(super) fn depth(&self) -> u32 {
        self.depth.into()
    }

    /// An arbitrary hash that maps to this segment.
    pub(super) fn some_hash(&self) -> u64 {
        u64::from(self.prefix) << u32::BITS
    }

    /// Number of entries.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The entries, in no order.
    pub(super) fn entries(&self) -> &[E] {
        &self.entries
    }

    /// Defragments the index and the vector of entries, and returns the entries. The caller must
    /// not change their keys.
    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) -> &mut [E]
    where
        E: 'static,
    {
        mover.move_slice(&mut self.index);
        mover.move_vec(&mut self.entries);
        &mut self.entries
    }

    /// Takes all entries out; the segment must not be used any more.
    pub(super) fn take_entries(&mut self) -> Vec<E> {
        core::mem::take(&mut self.entries)
    }

    /// Bytes of the segment without what its entries point to.
    #[cfg(test)]
    pub(super) fn overhead_bytes(&self) -> usize {
        use crate::heap::allocated;
        allocated(self.index.len() * size_of::<u16>())
            + allocated(self.entries.capacity() * size_of::<E>())
    }

    /// Finds the position of the entry with `hash` that satisfies `is_it`.
    #[inline]
    pub(super) fn find(&self, hash: u64, mut is_it: impl FnMut(&E) -> bool) -> Option<usize> {
        let tag = tag(hash);
        let mask = self.index.len() - 1;
        let mut at = home(hash) & mask;
        loop {
            let slot = *self.index.get(at)?;
            if slot & !POSITION_MASK == tag {
                let position = usize::from(slot & POSITION_MASK);
                if self.entries.get(position).is_some_and(&mut is_it) {
                    return Some(position);
                }
            }
            if slot == FREE {
                break;
            }
            at = (at + 1) & mask;
        }
        let rest = self.entries.get(SEGMENT_ENTRIES..)?;
        Some(SEGMENT_ENTRIES + rest.iter().position(is_it)?)
    }

    /// Prefetches the fields that a search reads. They may lie in two cache lines.
    #[inline]
    pub(super) fn prefetch(&self) {
        prefetch(&self.entries);
        prefetch(&self.depth);
    }

    /// Prefetches the slot at which the search for `hash` begins.
    #[inline]
    pub(super) fn prefetch_slot(&self, hash: u64) {
        prefetch(&self.index[home(hash) & (self.index.len() - 1)]);
    }

    /// The entry at `position`.
    #[inline]
    pub(super) fn get(&self, position: usize) -> Option<&E> {
        self.entries.get(position)
    }

    /// Mutable access to the entry at `position`. The caller must not change its key.
    #[inline]
    pub(super) fn get_mut(&mut self, position: usize) -> Option<&mut E> {
        self.entries.get_mut(position)
    }

    /// Whether an entry can be inserted without rebuilding the index.
    #[inline]
    pub(super) fn has_room(&self) -> bool {
        self.entries.len() + (self.removed as usize) < most_entries(self.index.len())
    }

    /// Adds an entry and returns its position. `has_room` must hold, unless the segment is full and
    /// may not be split.
    pub(super) fn insert(&mut self, hash: u64, entry: E) -> usize {
        let position = self.entries.len();
        grow(&mut self.entries, 1);
        self.entries.push(entry);
        if position < SEGMENT_ENTRIES {
            self.link(hash, position);
        }
        position
    }

    /// Takes out the entry at `position`, whose key's hash is `hash`; the last entry takes its place.
    pub(super) fn remove(&mut self, hash: u64, position: usize, hasher: &FixedState) -> Option<E> {
        if position >= self.entries.len() {
            return None;
        }
        if let Some(at) = self.slot_of(hash, position) {
            self.unlink(at);
        }
        let entry = self.entries.swap_remove(position);
        let last = self.entries.len();
        if let Some(moved) = self.entries.get(position) {
            let hash = hash_of(hasher, moved.key());
            match self.slot_of(hash, last) {
                Some(at) => self.index[at] = tag(hash) | position as u16,
                // An unindexed entry has moved into the indexed range, so rebuild. Linking it could
                // use up the last free slot.
                None if position < SEGMENT_ENTRIES => self.rebuild(hasher),
                None => {}
            }
        }
        Some(entry)
    }

    /// Rebuilds the index without tombstones, and with some spare capacity.
    pub(super) fn rebuild(&mut self, hasher: &FixedState) {
        let wanted = self.entries.len() + self.entries.len() / 16 + 1;
        let mut buckets = LEAST_BUCKETS;
        while most_entries(buckets) < wanted && buckets < SEGMENT_BUCKETS {
            buckets *= 2;
        }
        self.index = vec![FREE; buckets].into_boxed_slice();
        self.removed = 0;
        for position in 0..self.entries.len().min(SEGMENT_ENTRIES) {
            if let Some(later) = self.entries.get(position + KEYS_AHEAD) {
                later.prefetch_key();
            }
            let hash = hash_of(hasher, self.entries[position].key());
            self.link(hash, position);
        }
    }

    /// Frees excess capacity. Returns whether the index was rebuilt.
    #[inline]
    pub(super) fn shrink(&mut self, hasher: &FixedState) -> bool {
        let is_sparse =
            shrink(&mut self.entries) && self.index.len() > LEAST_BUCKETS.max(4 * self.len());
        if is_sparse {
            self.rebuild(hasher);
        }
        is_sparse
    }

    fn link(&mut self, hash: u64, position: usize) {
        let mask = self.index.len() - 1;
        let mut at = home(hash) & mask;
        while self.index[at] < REMOVED {
            at = (at + 1) & mask;
        }
        self.removed -= u16::from(self.index[at] == REMOVED);
        self.index[at] = tag(hash) | position as u16;
    }

    /// Frees the slot `at`. If that ends a probe sequence, the tombstones before it are freed too.
    fn unlink(&mut self, mut at: usize) {
        let mask = self.index.len() - 1;
        if self.index[(at + 1) & mask] != FREE {
            self.index[at] = REMOVED;
            self.removed += 1;
            return;
        }
        self.index[at] = FREE;
        loop {
            at = at.wrapping_sub(1) & mask;
            if self.index[at] != REMOVED {
                return;
            }
            self.index[at] = FREE;
            self.removed -= 1;
        }
    }

    /// The index slot that points to the entry at `position`, if any.
    fn slot_of(&self, hash: u64, position: usize) -> Option<usize> {
        if position >= SEGMENT_ENTRIES {
            return None;
        }
        let wanted = tag(hash) | position as u16;
        let mask = self.index.len() - 1;
        let mut at = home(hash) & mask;
        while self.index[at] != wanted {
            if self.index[at] == FREE {
                return None;
            }
            at = (at + 1) & mask;
        }
        Some(at)
    }
}

/// The hash of `key`, skewed so that low values are twice as frequent as high ones, as in spiral
/// storage. With uniform hashes all segments would grow and split at the same time, leaving the
/// allocator's pages of each outgrown size class half empty.
#[inline]
pub(super) fn hash_of(hasher: &FixedState, key: &[u8]) -> u64 {
    let mut state = hasher.build_hasher();
    state.write(key);
    let even = state.finish();
    // Treat the hash as x between 0 and 1, and map it to x - x (1 - x) / 3. The slope rises from 2/3 to 4/3, which gives the skew.
    even - ((u128::from(even) * u128::from(!even)) >> 64) as u64 / 3
}

/// The first slot to probe. It uses the low bits of the hash, while the directory uses the high
/// bits.
#[inline]
fn home(hash: u64) -> usize {
    hash as usize
}

/// Seven further bits of the hash, shifted to their position in an index slot.
#[inline]
fn tag(hash: u64) -> u16 {
    (hash >> 16) as u16 & !POSITION_MASK
}

/// The subset of a hash's bits that is needed to find its entry: the directory's bits and the
/// segment index's bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// The first [`Fingerprint::HIGH_BITS`] bits. They name one segment in a table of up to 60 million entries.
    pub(crate) high: u32,
    /// The hash bits that give the slot's tag and the first slot to probe.
    pub(crate) low: u16,
}

impl Fingerprint {
    pub(crate) const HIGH_BITS: u32 = 18;

    #[inline]
    pub(crate) fn of(hash: u64) -> Self {
        let high = (hash >> (u64::BITS - Self::HIGH_BITS)) as u32;
        let low = tag(hash) | (home(hash) % SEGMENT_BUCKETS) as u16;
        Self { high, low }
    }

    /// The lowest hash with this fingerprint.
    #[inline]
    pub(super) fn lowest_hash(self) -> u64 {
        let (tag, home) = (self.low & !POSITION_MASK, self.low & POSITION_MASK);
        u64::from(self.high) << (u64::BITS - Self::HIGH_BITS)
            | u64::from(tag) << 16
            | u64::from(home)
    }
}

fn most_entries(buckets: usize) -> usize {
    buckets / 8 * 7
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use kevy_proto::rng::Rng;

    type Entry = [u8; 8];

    /// A segment that is never split, with a model of its expected contents.
    struct Filled {
        hasher: FixedState,
        segment: Segment<Entry>,
        held: BTreeSet<u64>,
    }

    impl Filled {
        fn new() -> Self {
            Self {
                hasher: FixedState::with_seed(1),
                segment: Segment::new(),
                held: BTreeSet::new(),
            }
        }

        fn find(&self, number: u64) -> Option<(u64, usize)> {
            let key = number.to_be_bytes();
            let hash = hash_of(&self.hasher, &key);
            Some((hash, self.segment.find(hash, |e| e.key() == key)?))
        }

        fn toggle(&mut self, number: u64) {
            if let Some((hash, position)) = self.find(number) {
                let removed = self.segment.remove(hash, position, &self.hasher).unwrap();
                assert_eq!(removed.key(), number.to_be_bytes());
                assert!(self.held.remove(&number));
                return;
            }
            if !self.segment.has_room() && self.segment.len() < SEGMENT_ENTRIES {
                self.segment.rebuild(&self.hasher);
            }
            let key = number.to_be_bytes();
            self.segment.insert(hash_of(&self.hasher, &key), key);
            assert!(self.held.insert(number));
        }
    }

    #[test]
    fn a_hash_table_segment_finds_the_right_entries_even_when_filled_beyond_its_index_capacity() {
        let mut rng = Rng::from_seed(3);
        for most in [4, 20, 300, 447, 900, 1500] {
            let mut filled = Filled::new();
            for _ in 0..20_000 {
                filled.toggle(rng.below(most));
                if rng.below(100) == 0 {
                    filled.segment.shrink(&filled.hasher);
                }
            }
            assert_eq!(filled.segment.len(), filled.held.len());
            for number in 0..most {
                assert_eq!(filled.find(number).is_some(), filled.held.contains(&number));
            }
        }
    }

    #[test]
    fn tombstones_do_not_pile_up() {
        let mut filled = Filled::new();
        (0..200).for_each(|number| filled.toggle(number));
        (0..200).for_each(|number| filled.toggle(number));
        assert_eq!(filled.segment.len(), 0);
        assert!(filled.segment.removed < 200);
        assert!(filled.segment.shrink(&filled.hasher));
        assert_eq!(filled.segment.overhead_bytes(), 16);
    }
}
