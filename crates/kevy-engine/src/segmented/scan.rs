//! The entries of a table in the order of their hashes, some at a time.

use super::{KEYS_AHEAD, Keyed, POSITION_BITS, POSITIONS, SPLIT_ABOVE, SegmentedTable, position};
use alloc::vec::Vec;
use core::ops::Range;

/// A scan step visits at most this many segments per requested entry, which bounds its work when
/// most segments are empty.
const SEGMENTS_PER_ENTRY: usize = 10;

impl<E: Keyed> SegmentedTable<E> {
    /// Returns about `count` entries in hash order from position `from` (0 at first), and the next
    /// position (`None` at the end). An entry that exists throughout the scan is returned at least
    /// once, regardless of other changes.
    pub(crate) fn scan(&self, from: u64, count: usize) -> (Vec<&E>, Option<u64>) {
        let mut found = Vec::new();
        let count = count.max(1);
        let mut next = from;
        for _ in 0..count.saturating_mul(SEGMENTS_PER_ENTRY) {
            if next >= POSITIONS {
                return (found, None);
            }
            let (mut here, after) = self.segment_from(next);
            let wanted = count - found.len();
            next = after;
            if here.len() > wanted {
                next = cut(&mut here, wanted, after);
            }
            found.extend(here.into_iter().map(|(_, entry)| entry));
            if found.len() >= count {
                break;
            }
        }
        (found, Some(next).filter(|&next| next < POSITIONS))
    }

    /// The entries from position `from` to the end of its segment, sorted, and the position after the segment.
    pub(crate) fn segment_from(&self, from: u64) -> (Vec<(u64, &E)>, u64) {
        let (entries, after) = self.segment_at(from);
        let mut ahead = entries.iter().skip(KEYS_AHEAD);
        let mut here = Vec::with_capacity(entries.len());
        for entry in entries {
            if let Some(later) = ahead.next() {
                later.prefetch_key();
            }
            let position = position(self.hash(entry.key()));
            if position >= from {
                here.push((position, entry));
            }
        }
        here.sort_unstable_by_key(|(position, _)| *position);
        (here, after)
    }

    /// The entries of the segment that begins at position `from`, if one does, and the position after it.
    pub(crate) fn segment_beginning_at(&self, from: u64) -> Option<(&[E], u64)> {
        (from == 0 || self.segment_at(from - 1).1 == from).then(|| self.segment_at(from))
    }

    /// The hashes of the entries within a range of positions that `selects` accepts.
    pub(crate) fn hashes_within(
        &self,
        mut range: Range<u64>,
        selects: impl Fn(&E) -> bool,
    ) -> Vec<u64> {
        let mut found = Vec::new();
        while !range.is_empty() {
            let (entries, after) = self.segment_at(range.start);
            entries.iter().for_each(Keyed::prefetch_key);
            let selected = entries.iter().filter(|entry| selects(entry));
            let hashes = selected.map(|entry| self.hash(entry.key()));
            found.extend(hashes.filter(|hash| range.contains(&position(*hash))));
            range.start = after;
        }
        found
    }
}

/// Divides the hash space into ranges of about one segment of a table with `len` entries. Successive ranges lie far apart, because a table
/// that is filled in hash order cannot split its first segments.
pub(crate) fn spread_ranges(len: usize) -> impl Iterator<Item = Range<u64>> {
    let count = len.div_ceil(SPLIT_ABOVE).next_power_of_two() as u64;
    (0..count).map(move |number| {
        let start = number.reverse_bits() >> (u64::BITS - POSITION_BITS);
        start..start + POSITIONS / count
    })
}

/// Truncates `here` to `wanted` entries, plus any that share the last one's position. Returns the position to continue from.
fn cut<E>(here: &mut Vec<(u64, &E)>, wanted: usize, after: u64) -> u64 {
    let last = here[wanted.saturating_sub(1)].0;
    let keep = here.partition_point(|(position, _)| *position <= last);
    let next = here.get(keep).map_or(after, |(position, _)| *position);
    here.truncate(keep);
    next
}
