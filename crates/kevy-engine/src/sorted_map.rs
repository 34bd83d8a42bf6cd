//! An ordered map whose memory use is proportional to its length.
//!
//! A `BTreeMap` takes a whole node for its first item, and leaves its nodes half empty if items come in order, as deadlines and the
//! ids of a stream do. Here the items lie in sorted chunks, each in an allocation of about its size, and a tree holds only the chunks.

use crate::heap::{allocated_for, grow, shrink};
use crate::mover::Mover;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::OccupiedEntry;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::ops::Bound::{Excluded, Included, Unbounded};
use core::ops::RangeBounds;

/// The size of a full chunk. It is one of the allocator's classes, and an insertion moves half of it on average.
const CHUNK_BYTES: usize = 1280;

type Chunk<K, V> = Vec<(K, V)>;

/// Values by key, in the order of the keys.
#[derive(Clone, Debug)]
pub(crate) struct SortedMap<K, V> {
    /// The chunk with the lowest keys. Invariant: it is empty only if the map is.
    first: Chunk<K, V>,
    /// Invariant: `None` if it would have no chunks.
    rest: Option<Box<Rest<K, V>>>,
}

#[derive(Clone, Debug)]
struct Rest<K, V> {
    /// Invariant: no chunk is empty. Each is keyed by a bound greater than all keys of earlier chunks, and at most its
    /// own first key.
    chunks: BTreeMap<K, Chunk<K, V>>,
    /// The number of items, those of the first chunk included.
    len: usize,
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        let (first, rest) = (Vec::new(), None);
        Self { first, rest }
    }
}

impl<K: Ord + Clone, V> SortedMap<K, V> {
    const CHUNK_ITEMS: usize = CHUNK_BYTES / size_of::<(K, V)>();

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.rest.as_ref().map_or(self.first.len(), |rest| rest.len)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.first.is_empty()
    }

    /// Bytes on the heap, without what the items point to. The estimate takes constant time, and is the same for a copy.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        let Some(rest) = &self.rest else {
            return allocated_for::<(K, V)>(self.first.len());
        };
        // Estimate the `BTreeMap`'s size: its nodes are about half full, and even a single node has room for eleven entries.
        let places = (2 * rest.chunks.len()).max(11);
        let items = rest.len * size_of::<(K, V)>();
        items + items / 16 + places * size_of::<(K, Chunk<K, V>)>() + size_of::<Rest<K, V>>()
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<(&K, &V)> {
        self.first.first().map(|(key, value)| (key, value))
    }

    pub(crate) fn last_mut(&mut self) -> Option<(&K, &mut V)> {
        let last = self.rest.as_mut().and_then(|rest| rest.chunks.last_entry());
        let chunk = last.map_or(&mut self.first, OccupiedEntry::into_mut);
        chunk.last_mut().map(|(key, value)| (&*key, value))
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let chunk = self
            .later_chunk_of(key)
            .map_or(&self.first, |(_, chunk)| chunk);
        Some(&chunk[search(chunk, key).ok()?].1)
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let chunk = self.chunk_mut(key);
        let at = search(chunk, key).ok()?;
        Some(&mut chunk[at].1)
    }

    /// Sets the value of a key. Returns the one that it had.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let chunk = self.chunk_mut(&key);
        let at = match search(chunk, &key) {
            Ok(at) => return Some(core::mem::replace(&mut chunk[at].1, value)),
            Err(at) => at,
        };
        if chunk.len() < Self::CHUNK_ITEMS {
            grow(chunk, 1);
            chunk.insert(at, (key, value));
        } else {
            let upper = split(chunk, at, (key, value));
            let (chunks, len) = (BTreeMap::new(), Self::CHUNK_ITEMS);
            let rest = self
                .rest
                .get_or_insert_with(|| Box::new(Rest { chunks, len }));
            rest.chunks.insert(upper[0].0.clone(), upper);
        }
        if let Some(rest) = &mut self.rest {
            rest.len += 1;
        }
        None
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let chunk = self.chunk_mut(key);
        let (key, value) = chunk.remove(search(chunk, key).ok()?);
        shrink(chunk);
        let left = chunk.len();
        if let Some(rest) = &mut self.rest {
            rest.len -= 1;
            // Try to merge the chunk with its neighbours once it is at most a quarter full. An attempt costs several
            // searches, so make it only when the chunk's length is a power of two or zero.
            if left <= Self::CHUNK_ITEMS / 4 && left.count_ones() <= 1 {
                self.merge_around(&key);
            }
        }
        Some(value)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        let later = self
            .rest
            .iter()
            .flat_map(|rest| rest.chunks.values().flatten());
        self.first
            .iter()
            .chain(later)
            .map(|(key, value)| (key, value))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.chunks_mut()
            .flatten()
            .map(|(key, value)| (&*key, value))
    }

    /// Defragments the map by moving its allocations off sparsely used pages, one chunk at a time. `each` may move what an item points to,
    /// but must keep its key equal.
    pub(crate) fn relocate(
        &mut self,
        mover: &mut Mover<'_>,
        mut each: impl FnMut(&mut Mover<'_>, &mut (K, V)),
    ) where
        K: 'static,
        V: 'static,
    {
        if let Some(rest) = &mut self.rest {
            mover.move_box(rest);
        }
        for chunk in self.chunks_mut().filter(|chunk| !chunk.is_empty()) {
            mover.part(|mover| {
                mover.move_vec(chunk);
                chunk.iter_mut().for_each(|item| each(mover, item));
            });
        }
    }

    fn chunks_mut(&mut self) -> impl Iterator<Item = &mut Chunk<K, V>> {
        let later = self
            .rest
            .iter_mut()
            .flat_map(|rest| rest.chunks.values_mut());
        core::iter::once(&mut self.first).chain(later)
    }

    /// The chunk that covers `key`, with its lower bound. Returns `None` for the first chunk.
    #[inline]
    fn later_chunk_of<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &Chunk<K, V>)>
    where
        K: Borrow<Q>,
    {
        let chunks = &self.rest.as_ref()?.chunks;
        chunks.range::<Q, _>((Unbounded, Included(key))).next_back()
    }

    #[inline]
    fn chunk_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> &mut Chunk<K, V>
    where
        K: Borrow<Q>,
    {
        // Most changes are at one of the ends, which need no search in the tree.
        let is_first = self
            .first
            .last()
            .is_some_and(|(last, _)| key <= last.borrow());
        let Some(Rest { chunks, .. }) = self.rest.as_deref_mut().filter(|_| !is_first) else {
            return &mut self.first;
        };
        let is_last = chunks
            .last_key_value()
            .is_some_and(|(bound, _)| key >= bound.borrow());
        let later = if is_last {
            chunks.last_entry().map(OccupiedEntry::into_mut)
        } else {
            let mut before = chunks.range_mut::<Q, _>((Unbounded, Included(key)));
            before.next_back().map(|(_, chunk)| chunk)
        };
        later.unwrap_or(&mut self.first)
    }

    /// Merges the chunk for `key` with its successor, and then with its predecessor, where they fit into one.
    fn merge_around(&mut self, key: &K) {
        let next = self.rest.as_ref().and_then(|rest| {
            let (bound, _) = rest.chunks.range((Excluded(key), Unbounded)).next()?;
            Some(bound.clone())
        });
        let own = self.later_chunk_of(key).map(|(bound, _)| bound.clone());
        for bound in [next, own].into_iter().flatten() {
            self.merge_into_predecessor(&bound);
        }
        self.rest.take_if(|rest| rest.chunks.is_empty());
    }

    fn merge_into_predecessor(&mut self, bound: &K) {
        let Some(rest) = &mut self.rest else { return };
        let mut chunks = rest
            .chunks
            .range_mut(..=bound)
            .rev()
            .map(|(_, chunk)| chunk);
        let upper = chunks.next().expect("a chunk has this bound");
        let lower = chunks.next().unwrap_or(&mut self.first);
        if lower.is_empty() {
            core::mem::swap(lower, upper);
        } else if lower.len() + upper.len() <= Self::CHUNK_ITEMS {
            grow(lower, upper.len());
            lower.append(upper);
        } else {
            return;
        }
        rest.chunks.remove(bound);
    }
}

impl<K: Ord + Copy, V> SortedMap<K, V> {
    /// The items in a range, which may be empty or reversed.
    pub(crate) fn range<R: RangeBounds<K>>(
        &self,
        range: R,
    ) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone + use<'_, K, V, R> {
        let (low, high) = (range.start_bound().cloned(), range.end_bound().cloned());
        let start = match &low {
            Included(key) | Excluded(key) => self.later_chunk_of(key).map(|(bound, _)| *bound),
            Unbounded => None,
        };
        let is_reversed = start.is_some_and(|start| !(Unbounded, high).contains(&start));
        let rest = self.rest.as_ref().filter(|_| !is_reversed);
        let later = rest.map(|rest| rest.chunks.range((start.map_or(Unbounded, Included), high)));
        let first = start.is_none().then_some(&self.first);
        let chunks = first
            .into_iter()
            .chain(later.unwrap_or_default().map(|(_, chunk)| chunk));
        let items = chunks.flat_map(move |chunk| {
            let chunk = &chunk[chunk.partition_point(|(key, _)| !(low, Unbounded).contains(key))..];
            &chunk[..chunk.partition_point(|(key, _)| (Unbounded, high).contains(key))]
        });
        items.map(|(key, value)| (key, value))
    }
}

#[inline]
fn search<K: Borrow<Q>, V, Q: Ord + ?Sized>(chunk: &[(K, V)], key: &Q) -> Result<usize, usize> {
    // Check both ends before searching, since items are usually appended at the end and removed from the start.
    match chunk {
        [.., (last, _)] if last.borrow() < key => Err(chunk.len()),
        [(first, _), ..] if first.borrow() == key => Ok(0),
        _ => chunk.binary_search_by(|(other, _)| other.borrow().cmp(key)),
    }
}

/// Splits a full chunk to insert `item` at `at`, and returns the upper part. An append splits at
/// the end, so that ascending insertions leave full chunks.
fn split<T>(chunk: &mut Vec<T>, at: usize, item: T) -> Vec<T> {
    let middle = if at == chunk.len() {
        at
    } else {
        chunk.len() / 2
    };
    let mut upper = chunk.split_off(middle);
    shrink(chunk);
    let (side, at) = at
        .checked_sub(middle)
        .map_or((chunk, at), |at| (&mut upper, at));
    grow(side, 1);
    side.insert(at, item);
    upper
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::rng::Rng;

    /// A chunk holds 20 of these items.
    type Map = SortedMap<u64, [u64; 7]>;

    fn check(map: &Map, model: &BTreeMap<u64, [u64; 7]>, rng: &mut Rng) {
        assert_eq!(
            (map.len(), map.first()),
            (model.len(), model.first_key_value())
        );
        assert!(map.iter().eq(model));
        let mut bound = || {
            let key = rng.below(600);
            [Included(key), Excluded(key), Unbounded][rng.below(3) as usize]
        };
        let range = (bound(), bound());
        let expected = model.iter().filter(|(key, _)| range.contains(*key));
        assert!(map.range(range).eq(expected.clone()), "{range:?}");
        assert!(map.range(range).rev().eq(expected.rev()), "{range:?}");
    }

    #[test]
    fn the_map_behaves_like_a_btree_map_as_it_fills_and_empties() {
        let (mut map, mut model, mut rng) = (Map::default(), BTreeMap::new(), Rng::from_seed(1));
        for step in 0..30_000 {
            let key = rng.below(500);
            if rng.below(100) < [90, 0, 50, 3][(step / 3000 % 4) as usize] {
                assert_eq!(map.insert(key, [step; 7]), model.insert(key, [step; 7]));
            } else {
                assert_eq!(map.remove(&key), model.remove(&key));
            }
            assert_eq!(map.get(&(key + 1)), model.get(&(key + 1)));
            assert_eq!(map.last_mut(), model.iter_mut().next_back());
            check(&map, &model, &mut rng);
        }
    }

    #[test]
    fn chunks_stay_well_filled_in_any_order_of_removal() {
        let ascending: Vec<u64> = (0..10_000).collect();
        let descending = ascending.iter().rev().copied().collect();
        for order in [ascending, descending] {
            let mut map = Map::default();
            (0..10_000).for_each(|key| _ = map.insert(key, [0; 7]));
            assert_eq!(map.chunks_mut().count(), 500);
            order
                .iter()
                .filter(|key| *key % 20 > 0)
                .for_each(|key| _ = map.remove(key));
            assert!(
                map.chunks_mut().count() < 100,
                "{}",
                map.chunks_mut().count()
            );
            order.iter().for_each(|key| _ = map.remove(key));
            assert!(map.rest.is_none() && map.first.capacity() == 0);
        }
    }
}
