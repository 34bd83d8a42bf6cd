//! The index of a numeric or geo field. It orders documents by 64-bit keys.

use crate::Result;
use crate::column::{Column, tree_entry_bytes};
use crate::meter::Meter;
use crate::query::Interval;
use roaring::RoaringBitmap;
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

pub(super) type Keys = SmallVec<[u64; 1]>;

const SIGN: u64 = 1 << 63;
/// `bitmap_of` sets bits in a plain array instead of sorting the ids, if the array needs fewer than this many bytes per id.
const DENSE_BYTES_PER_ID: usize = 16;

/// A key that sorts like the number.
pub(super) fn key_of(number: f64) -> u64 {
    // Adding zero turns -0 into 0.
    let bits = (number + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

pub(super) fn number_of(key: u64) -> f64 {
    f64::from_bits(if key & SIGN == 0 { !key } else { key ^ SIGN })
}

pub(super) fn range_of(Interval { low, high }: &Interval) -> RangeInclusive<u64> {
    key_of(low.number) + u64::from(low.is_exclusive)
        ..=key_of(high.number) - u64::from(high.is_exclusive)
}

#[derive(Debug, Default)]
pub(super) struct Ordered {
    entries: BTreeSet<(u64, u32)>,
    keys: Column<Keys>,
    list_bytes: usize,
}

impl Ordered {
    pub(super) fn keys(&self, id: u32) -> &[u64] {
        self.keys.get(id).map_or(&[], |keys| keys)
    }

    #[inline]
    pub(super) fn prefetch(&self, id: u32) {
        self.keys.prefetch(id);
    }

    pub(super) fn set(&mut self, id: u32, new: Keys) {
        if self.keys(id) == &*new {
            return;
        }
        let heap_bytes =
            |keys: &Keys| usize::from(keys.spilled()) * keys.capacity() * size_of::<u64>();
        let old = self.keys.remove(id).unwrap_or_default();
        self.list_bytes = self.list_bytes + heap_bytes(&new) - heap_bytes(&old);
        for key in old {
            self.entries.remove(&(key, id));
        }
        self.entries.extend(new.iter().map(|key| (*key, id)));
        if !new.is_empty() {
            self.keys.insert(id, new);
        }
    }

    pub(super) fn entries(
        &self,
        ranges: &[RangeInclusive<u64>],
    ) -> impl DoubleEndedIterator<Item = &(u64, u32)> {
        let ranges = ranges.iter().filter(|range| !range.is_empty());
        ranges.flat_map(|range| {
            self.entries
                .range((*range.start(), 0)..=(*range.end(), u32::MAX))
        })
    }

    /// The documents among `candidates` that have a value for which `accepts` is true. `ranges` must cover all such values.
    pub(super) fn select(
        &self,
        ranges: &[RangeInclusive<u64>],
        accepts: &dyn Fn(u64) -> bool,
        candidates: &RoaringBitmap,
        meter: &Meter<'_>,
    ) -> Result<RoaringBitmap> {
        let mut entries = self.entries(ranges);
        let mut ids = Vec::new();
        for (key, id) in entries.by_ref().take(candidates.len() as usize) {
            meter.spend(1)?;
            ids.extend(accepts(*key).then_some(*id));
        }
        if entries.next().is_some() {
            // The ranges hold more entries than there are candidates, so it is quicker to test each candidate.
            ids.clear();
            for id in candidates {
                meter.spend(1 + self.keys(id).len())?;
                ids.extend(self.keys(id).iter().any(|key| accepts(*key)).then_some(id));
            }
        }
        Ok(bitmap_of(ids) & candidates)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.entries.len() * tree_entry_bytes::<(u64, u32)>()
            + self.keys.heap_bytes()
            + self.list_bytes
    }
}

pub(super) fn bitmap_of(mut ids: Vec<u32>) -> RoaringBitmap {
    let dense_bytes = ids.iter().max().map_or(0, |id| *id as usize / 8 + 1);
    if dense_bytes < DENSE_BYTES_PER_ID * ids.len() {
        let mut bytes = vec![0u8; dense_bytes];
        ids.iter()
            .for_each(|id| bytes[*id as usize / 8] |= 1 << (id % 8));
        return RoaringBitmap::from_lsb0_bytes(0, &bytes);
    }
    ids.sort_unstable();
    ids.dedup();
    RoaringBitmap::from_sorted_iter(ids).expect("the ids are sorted")
}
