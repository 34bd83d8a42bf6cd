//! A hash map in segments (linear hashing), so that no insertion, shrinking or clearing touches more than a few thousand entries.

use super::data::shrink;
use foldhash::quality::FixedState;
use hashbrown::HashMap;
use std::hash::BuildHasher;

/// Above this many entries for each segment, one segment is split.
const SEGMENT_ENTRIES: usize = 1024;
/// How many segments one step merges or frees.
const SEGMENTS_PER_STEP: usize = 4;
/// The hash that selects a segment. It differs from the hash within a segment, whose entries would
/// otherwise collide.
const SEGMENT_HASH: FixedState = FixedState::with_seed(0x5e9);

type Segment<V> = HashMap<Box<[u8]>, V, FixedState>;

/// A map from keys to `V`.
#[derive(Debug)]
pub(super) struct SplitMap<V> {
    /// Invariant: there is at least one.
    segments: Vec<Segment<V>>,
    len: usize,
    /// The allocated size of the hash tables in `segments`.
    table_bytes: usize,
    /// Segments removed by `clear` and not freed yet. Each split frees one, which bounds their number.
    retired: Vec<Segment<V>>,
    draws: u64,
}

impl<V> Default for SplitMap<V> {
    fn default() -> Self {
        Self {
            segments: vec![Segment::default()],
            len: 0,
            table_bytes: 0,
            retired: Vec::new(),
            draws: 0,
        }
    }
}

impl<V> SplitMap<V> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn allocation_size(&self) -> usize {
        self.table_bytes
    }

    pub(super) fn get_mut(&mut self, key: &[u8]) -> Option<&mut V> {
        let at = segment_of(key, self.segments.len());
        self.segments[at].get_mut(key)
    }

    /// Inserts a key, which must not be present yet.
    pub(super) fn insert(&mut self, key: Box<[u8]>, value: V) {
        self.put(key, value);
        self.len += 1;
        if self.len > SEGMENT_ENTRIES * self.segments.len() {
            let count = self.segments.len();
            // Linear hashing splits the segments round-robin, not the segment that received the key.
            let split = std::mem::take(&mut self.segments[count - (1 << count.ilog2())]);
            self.segments.push(Segment::default());
            self.spread(split);
            self.retired.pop();
        }
    }

    pub(super) fn remove_entry(&mut self, key: &[u8]) -> Option<(Box<[u8]>, V)> {
        let at = segment_of(key, self.segments.len());
        self.segments[at]
            .remove_entry(key)
            .inspect(|_| self.len -= 1)
    }

    /// Picks an arbitrary key. Segments are chosen in proportion to their insertions, so removing such keys keeps them balanced.
    pub(super) fn any_key(&mut self) -> Option<&[u8]> {
        self.draws += 1;
        let first = segment_of(&self.draws.to_le_bytes(), self.segments.len());
        let (before, from) = self.segments.split_at(first);
        from.iter()
            .chain(before)
            .find_map(|segment| segment.keys().next())
            .map(|key| &key[..])
    }

    /// Empties the map. Frees only one segment, and leaves the others to [`SplitMap::shrink`].
    pub(super) fn clear(&mut self) {
        self.retired.extend(self.segments.drain(1..));
        (self.segments[0], self.len, self.table_bytes) = (Segment::default(), 0, 0);
    }

    /// Frees a bounded amount of unused memory. Returns whether there may be more.
    pub(super) fn shrink(&mut self) -> bool {
        for _ in 0..SEGMENTS_PER_STEP {
            if let Some(retired) = self.retired.pop() {
                drop(retired);
            } else if let [only] = &mut self.segments[..] {
                shrink(only);
                self.table_bytes = only.allocation_size();
                self.segments.shrink_to_fit();
                self.retired.shrink_to_fit();
                return false;
            } else if self.len < SEGMENT_ENTRIES / 4 * self.segments.len() {
                let last = self.segments.pop().expect("there are several");
                self.spread(last);
            } else {
                return false;
            }
        }
        true
    }

    /// Redistributes the entries of a removed segment over the current segments.
    fn spread(&mut self, segment: Segment<V>) {
        debug_assert!(
            !self.segments.is_empty(),
            "a segment remains to receive the entries"
        );
        self.table_bytes -= segment.allocation_size();
        segment
            .into_iter()
            .for_each(|(key, value)| self.put(key, value));
    }

    fn put(&mut self, key: Box<[u8]>, value: V) {
        let at = segment_of(&key, self.segments.len());
        let segment = &mut self.segments[at];
        self.table_bytes -= segment.allocation_size();
        segment.insert(key, value);
        self.table_bytes += segment.allocation_size();
    }
}

fn segment_of(key: &[u8], segments: usize) -> usize {
    if segments == 1 {
        return 0;
    }
    let range = segments.next_power_of_two();
    let at = SEGMENT_HASH.hash_one(key) as usize & (range - 1);
    // The keys of a segment that does not exist yet are in the one that it will be split from.
    if at < segments { at } else { at - range / 2 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(count: u32) -> SplitMap<u32> {
        let mut map = SplitMap::default();
        (0..count).for_each(|n| map.insert(n.to_le_bytes().into(), n));
        map
    }

    #[test]
    fn keys_survive_splits_and_merges_and_segments_stay_small() {
        let mut map = filled(50_000);
        assert!(
            map.segments
                .iter()
                .all(|segment| segment.len() < 3 * SEGMENT_ENTRIES)
        );
        for n in 0..50_000_u32 {
            assert_eq!(
                map.remove_entry(&n.to_le_bytes()).map(|entry| entry.1),
                Some(n)
            );
            map.shrink();
            assert_eq!(
                map.table_bytes,
                map.segments
                    .iter()
                    .map(Segment::allocation_size)
                    .sum::<usize>()
            );
        }
        assert_eq!((map.len(), map.segments.len()), (0, 1));
    }

    #[test]
    fn a_cleared_map_is_empty_at_once_and_freed_in_steps() {
        let mut map = filled(20 * 1024);
        map.clear();
        assert_eq!(map.any_key(), None);
        assert_eq!((0..20).take_while(|_| map.shrink()).count(), 4);
        assert!(map.retired.is_empty());
    }
}
