//! The members of a large sorted set and their scores: a table that finds a member in constant time.
//!
//! Members are stored densely in slots. A member's slot number is its *id*, which the ranking tree
//! uses. Slots are chained into buckets by *linear hashing*: buckets split one at a time as members
//! are added, and merge again as they are removed. So no insertion or removal rehashes the whole
//! table.
//!
//! ```text
//! n buckets, 2^level <= n < 2^(level+1); r = the hash with its bits reversed
//! bucket of a hash = r mod 2^(level+1) if that is below n, else r mod 2^level
//! ```
//!
//! Because the bits are reversed, each bucket holds one interval of hashes. A scan proceeds in hash
//! order, so it returns every member that exists throughout, however buckets split and merge.

use super::chunked::Chunked;
use crate::mover::Mover;
use crate::raw::{CompactBytes, prefetch};
use alloc::vec::Vec;
use core::hash::{BuildHasher, Hasher};
use foldhash::quality::FixedState;

/// Ends a chain.
const NONE: u32 = u32::MAX;
/// A scan step visits at most this many buckets per requested element, which bounds its work when
/// most buckets are empty.
const BUCKETS_PER_ELEMENT: usize = 10;
/// When many slots are linked or unlinked, the buckets of this many are prefetched together.
const LINKED_TOGETHER: usize = 64;

/// One member, in 28 bytes.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    member: CompactBytes<11>,
    score: Score,
    hash: u32,
    /// The next slot of the same bucket.
    next: u32,
}

/// An `f64` with reduced alignment, so that `Slot` needs no padding.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(4))]
struct Score(f64);

/// Members with their scores; fewer than 2^32.
#[derive(Clone, Debug)]
pub(super) struct Members {
    hasher: FixedState,
    slots: Chunked<Slot>,
    /// The first slot of each bucket.
    buckets: Chunked<u32>,
    /// Bytes of the members themselves, as an allocator rounds them.
    member_bytes: usize,
}

impl Members {
    /// Creates an empty table, with `seed` for its hash function.
    pub(super) fn new(seed: u64) -> Self {
        let mut buckets = Chunked::default();
        buckets.push(NONE);
        Self {
            hasher: FixedState::with_seed(seed),
            slots: Chunked::default(),
            buckets,
            member_bytes: 0,
        }
    }

    /// Number of members.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Bytes on the heap.
    pub(super) fn heap_bytes(&self) -> usize {
        self.slots.heap_bytes() + self.buckets.heap_bytes() + self.member_bytes
    }

    /// The total size of the members' allocations.
    pub(super) fn member_bytes(&self) -> usize {
        self.member_bytes
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.slots
            .relocate(mover, |mover, slot| mover.move_bytes(&mut slot.member));
        self.buckets.relocate(mover, |_, _| {});
    }

    /// The id of a member.
    pub(super) fn find(&self, member: &[u8]) -> Option<u32> {
        let hash = self.hash(member);
        let mut id = self.buckets[self.bucket_of(hash)];
        while id != NONE {
            let slot = &self.slots[id as usize];
            if slot.hash == hash && *slot.member == *member {
                return Some(id);
            }
            id = slot.next;
        }
        None
    }

    /// The member with this id, which must exist.
    #[inline]
    pub(super) fn member(&self, id: u32) -> &[u8] {
        &self.slots[id as usize].member
    }

    /// The score of the member with this id, which must exist.
    #[inline]
    pub(super) fn score(&self, id: u32) -> f64 {
        self.slots[id as usize].score.0
    }

    /// Changes the score of the member with this id, which must exist.
    pub(super) fn set_score(&mut self, id: u32, score: f64) {
        self.slots[id as usize].score = Score(score);
    }

    /// All members with their scores, by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], f64)> {
        self.slots.iter().map(|slot| (&*slot.member, slot.score.0))
    }

    /// Adds a member, which must not exist yet. Returns its id, which equals the previous number of
    /// members.
    pub(super) fn insert(&mut self, member: &[u8], score: f64) -> u32 {
        let hash = self.hash(member);
        let (id, bucket) = (self.slots.len() as u32, self.bucket_of(hash));
        let member = CompactBytes::from(member);
        self.member_bytes += member.heap_bytes();
        self.slots.push(Slot {
            member,
            score: Score(score),
            hash,
            next: self.buckets[bucket],
        });
        self.buckets[bucket] = id;
        if self.slots.len() > self.buckets.len() {
            self.split_bucket();
        }
        id
    }

    /// Exchanges the ids of two members, but leaves the chains as they are. [`Members::split_off`] rebuilds them.
    #[inline]
    pub(super) fn swap(&mut self, one: u32, other: u32) {
        self.slots.swap(one as usize, other as usize);
    }

    /// Removes and returns the slots from `len` on, and chains the others anew.
    pub(super) fn split_off(&mut self, len: usize) -> Vec<Vec<Slot>> {
        let removed = self.slots.split_off(len);
        let count = self.buckets.len().min(len.max(1));
        self.buckets.split_off(count);
        self.buckets
            .runs_mut(usize::MAX)
            .for_each(|run| run.fill(NONE));
        self.member_bytes = 0;
        let mut ids = 0..;
        for slots in self.slots.runs_mut(LINKED_TOGETHER) {
            // The buckets lie all over the table, so those of several slots are fetched at once.
            let mut buckets = [0; LINKED_TOGETHER];
            for (slot, bucket) in slots.iter().zip(&mut buckets) {
                *bucket = bucket_among(count, slot.hash);
                prefetch(&self.buckets[*bucket]);
                self.member_bytes += slot.member.heap_bytes();
            }
            for ((slot, bucket), id) in slots.iter_mut().zip(buckets).zip(&mut ids) {
                slot.next = core::mem::replace(&mut self.buckets[bucket], id);
            }
        }
        removed
    }

    /// Removes the members with these distinct ids, and returns their slots. The members whose ids are then too high take over freed ids.
    /// Their new ids are returned too, at the index of the old id less the new length.
    pub(super) fn remove_all(&mut self, ids: &[u32]) -> (Vec<Vec<Slot>>, Vec<u32>) {
        let (len, kept) = (self.len() as u32, (self.len() - ids.len()) as u32);
        let mut new_ids: Vec<u32> = (kept..len).collect();
        for ids in ids.chunks(LINKED_TOGETHER) {
            self.prefetch_chains(ids);
            for &id in ids {
                let slot = &self.slots[id as usize];
                self.member_bytes -= slot.member.heap_bytes();
                self.redirect(id, slot.next);
                if let Some(at) = id.checked_sub(kept) {
                    new_ids[at as usize] = NONE;
                }
            }
        }
        let moving: Vec<u32> = (new_ids.iter().copied().filter(|id| *id != NONE)).collect();
        let mut vacant = ids.iter().copied().filter(|id| *id < kept);
        for moving in moving.chunks(LINKED_TOGETHER) {
            self.prefetch_chains(moving);
            for (&id, new) in moving.iter().zip(&mut vacant) {
                self.redirect(id, new);
                self.swap(id, new);
                new_ids[(id - kept) as usize] = new;
            }
        }
        let removed = self.slots.split_off(kept as usize);
        while self.slots.len() < self.buckets.len() / 2 {
            self.join_bucket();
        }
        (removed, new_ids)
    }

    /// Prefetches these slots, then their buckets, then the first two slots of those, so that the cache misses of each step overlap.
    fn prefetch_chains(&self, ids: &[u32]) {
        let slots = || ids.iter().map(|id| &self.slots[*id as usize]);
        let buckets = || slots().map(|slot| &self.buckets[self.bucket_of(slot.hash)]);
        slots().for_each(|slot| prefetch(&slot.hash));
        buckets().for_each(prefetch);
        let firsts = || buckets().map(|first| &self.slots[*first as usize].next);
        firsts().for_each(prefetch);
        let seconds = firsts().filter(|second| **second != NONE);
        seconds.for_each(|second| prefetch(&self.slots[*second as usize].next));
    }

    /// Removes the member with this id. If another member was last, it takes over the id, and its old id is returned.
    pub(super) fn remove(&mut self, id: u32) -> Option<u32> {
        let last = self.slots.len() as u32 - 1;
        let next = self.slots[id as usize].next;
        self.redirect(id, next);
        if id != last {
            self.redirect(last, id);
        }
        let mut removed = self.slots.pop()?;
        if id != last {
            core::mem::swap(&mut removed, &mut self.slots[id as usize]);
        }
        self.member_bytes -= removed.member.heap_bytes();
        if self.slots.len() < self.buckets.len() / 2 {
            self.join_bucket();
            self.join_bucket();
        }
        (id != last).then_some(last)
    }

    /// Calls `visit` for about `count` members whose hashes are at least `from`, a whole bucket at
    /// a time. Returns the next cursor, or `None` at the end.
    pub(super) fn scan<'a>(
        &'a self,
        from: u32,
        count: usize,
        mut visit: impl FnMut(&'a [u8], f64),
    ) -> Option<u32> {
        let (mut from, mut seen) = (from, 0);
        for _ in 0..count.saturating_mul(BUCKETS_PER_ELEMENT) {
            let bucket = self.bucket_of(from);
            let mut id = self.buckets[bucket];
            while id != NONE {
                let slot = &self.slots[id as usize];
                if slot.hash >= from {
                    visit(&slot.member, slot.score.0);
                    seen += 1;
                }
                id = slot.next;
            }
            from = self.end_of(from, bucket)?;
            if seen >= count {
                break;
            }
        }
        Some(from)
    }

    fn hash(&self, member: &[u8]) -> u32 {
        let mut state = self.hasher.build_hasher();
        state.write(member);
        (state.finish() >> 32) as u32
    }

    fn bucket_of(&self, hash: u32) -> usize {
        bucket_among(self.buckets.len(), hash)
    }

    /// Each bucket covers a contiguous range of hashes. Returns the end of the range of `bucket`, which contains `hash`, or `None` for
    /// the last range.
    fn end_of(&self, hash: u32, bucket: usize) -> Option<u32> {
        let (count, level) = (self.buckets.len(), self.buckets.len().ilog2());
        let half = 1 << level;
        let split = bucket >= half || bucket < count - half;
        let length = 1_u64 << (u32::BITS - level - u32::from(split));
        u32::try_from((u64::from(hash) / length + 1) * length).ok()
    }

    /// Adds a bucket, and moves into it the members of its sibling that now hash to it.
    fn split_bucket(&mut self) {
        let new = self.buckets.len();
        let sibling = new - (1 << new.ilog2());
        let mut id = self.buckets[sibling];
        self.buckets[sibling] = NONE;
        self.buckets.push(NONE);
        while id != NONE {
            let (hash, next) = {
                let slot = &self.slots[id as usize];
                (slot.hash, slot.next)
            };
            let bucket = self.bucket_of(hash);
            self.slots[id as usize].next = self.buckets[bucket];
            self.buckets[bucket] = id;
            id = next;
        }
    }

    /// Removes the last bucket: its members go to its sibling.
    fn join_bucket(&mut self) {
        if self.buckets.len() == 1 {
            return;
        }
        let Some(first) = self.buckets.pop() else {
            return;
        };
        let gone = self.buckets.len();
        let sibling = gone - (1 << gone.ilog2());
        let mut id = first;
        while id != NONE {
            let next = self.slots[id as usize].next;
            self.slots[id as usize].next = self.buckets[sibling];
            self.buckets[sibling] = id;
            id = next;
        }
    }

    /// Makes the chain link that points to slot `id` point to `to`.
    fn redirect(&mut self, id: u32, to: u32) {
        let bucket = self.bucket_of(self.slots[id as usize].hash);
        let mut before = self.buckets[bucket];
        if before == id {
            self.buckets[bucket] = to;
            return;
        }
        while before != NONE && self.slots[before as usize].next != id {
            before = self.slots[before as usize].next;
        }
        if before != NONE {
            self.slots[before as usize].next = to;
        }
    }
}

/// The bucket of `hash` in a table of `count` buckets.
#[inline]
fn bucket_among(count: usize, hash: u32) -> usize {
    let (half, reversed) = (1 << count.ilog2(), hash.reverse_bits() as usize);
    let bucket = reversed & (2 * half - 1);
    // The choice is unpredictable, so it is made without a branch.
    bucket - half * usize::from(bucket >= count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::{BTreeMap, BTreeSet};
    use alloc::vec::Vec;
    use proptest::prelude::*;

    fn name(number: u32) -> [u8; 4] {
        number.to_be_bytes()
    }

    fn filled(numbers: core::ops::Range<u32>) -> Members {
        let mut members = Members::new(3);
        for number in numbers {
            members.insert(&name(number), f64::from(number));
        }
        members
    }

    #[test]
    fn an_empty_table_finds_and_scans_nothing() {
        let members = Members::new(3);
        assert_eq!(members.find(b"a"), None);
        assert_eq!(members.scan(0, 10, |_, _| panic!("no member")), None);
    }

    #[test]
    fn hash_bucket_chains_stay_short() {
        let members = filled(0..100_000);
        let longest = members.buckets.iter().map(|&first| {
            let next = |&id: &u32| Some(members.slots[id as usize].next).filter(|&id| id != NONE);
            core::iter::successors(Some(first).filter(|&id| id != NONE), next).count()
        });
        assert!(longest.max().unwrap() < 12);
    }

    /// Runs a full scan, calling `change` between steps. Returns all members seen.
    fn scan_all(members: &mut Members, mut change: impl FnMut(&mut Members)) -> BTreeSet<Vec<u8>> {
        let mut met = BTreeSet::new();
        let mut next = Some(0);
        while let Some(from) = next {
            next = members.scan(from, 7, |member, _| {
                met.insert(member.to_vec());
            });
            change(members);
        }
        met
    }

    #[test]
    fn a_scan_returns_every_remaining_member_while_the_table_grows() {
        let mut members = filled(0..1000);
        let mut new = 1000;
        let met = scan_all(&mut members, |members| {
            for _ in 0..20 {
                members.insert(&name(new), 0.0);
                new += 1;
            }
        });
        assert!((0..1000).all(|number| met.contains(&name(number)[..])));
    }

    #[test]
    fn a_scan_returns_every_remaining_member_while_the_table_shrinks() {
        let mut members = filled(0..5000);
        let mut gone = 100;
        let met = scan_all(&mut members, |members| {
            for _ in 0..200 {
                if let Some(id) = members.find(&name(gone)) {
                    members.remove(id);
                    gone += 1;
                }
            }
        });
        assert_eq!(members.len(), 100);
        assert!(members.buckets.len() <= 200);
        assert!((0..100).all(|number| met.contains(&name(number)[..])));
    }

    proptest! {
        #[test]
        fn the_member_to_score_table_matches_a_btreemap_under_random_operations(
            steps in proptest::collection::vec((any::<bool>(), 0..200_u32), 0..600),
        ) {
            let mut members = Members::new(1);
            let mut model = BTreeMap::new();
            for (at, (add, number)) in steps.into_iter().enumerate() {
                let found = members.find(&name(number));
                prop_assert_eq!(found.map(|id| members.score(id)), model.get(&number).copied());
                match found {
                    None if add => {
                        members.insert(&name(number), at as f64);
                        model.insert(number, at as f64);
                    }
                    Some(id) if add => {
                        members.set_score(id, at as f64);
                        model.insert(number, at as f64);
                    }
                    Some(id) => {
                        members.remove(id);
                        model.remove(&number);
                    }
                    None => {}
                }
            }
            let all: BTreeMap<Vec<u8>, f64> = members.iter().map(|(m, s)| (m.to_vec(), s)).collect();
            let expected = model.iter().map(|(number, &score)| (name(*number).to_vec(), score));
            prop_assert_eq!(all, expected.collect());
            for number in model.keys() {
                prop_assert!(members.find(&name(*number)).is_some());
            }
        }
    }
}
