//! Cheap sampling of many entries, in runs of adjacent entries that share cache lines.

use super::{Keyed, POSITIONS, Place, SegmentedTable};
use crate::raw::prefetch;
use alloc::vec::Vec;
use kevy_proto::rng::Rng;

/// How many adjacent entries are sampled at each random position.
const RUN_ENTRIES: usize = 16;
const LINE_BYTES: usize = 64;

impl<E: Keyed> SegmentedTable<E> {
    /// Visits each entry with probability `wanted / of`, possibly more than once. If
    /// `wanted >= of`, visits each entry exactly once.
    #[inline]
    pub(crate) fn visit_sample(
        &self,
        (wanted, of): (usize, usize),
        rng: &mut Rng,
        mut visit: impl FnMut(Place, &E),
    ) {
        if wanted >= of || self.len < 4 * RUN_ENTRIES {
            return self.visit_all(|place, entry| {
                if wanted >= of || rng.below(of as u64) < wanted as u64 {
                    visit(place, entry);
                }
            });
        }
        let whole = (of * RUN_ENTRIES) as u64;
        let runs = ((self.len * wanted) as u64 + rng.below(whole)) / whole;
        let starts: Vec<_> = (0..runs).filter_map(|_| self.random(rng)).collect();
        // Prefetch all runs first, so that their cache misses overlap.
        for (_, run) in starts.iter().flat_map(|start| self.run_from(*start)) {
            run.iter()
                .step_by(LINE_BYTES / size_of::<E>())
                .chain(run.last())
                .for_each(prefetch);
        }
        for (Place { segment, position }, run) in
            starts.iter().flat_map(|start| self.run_from(*start))
        {
            for (position, entry) in (position..).zip(run) {
                visit(Place { segment, position }, entry);
            }
        }
    }

    /// A run of neighbours from `start`, which wraps around at the end of its segment.
    fn run_from(&self, start: Place) -> [(Place, &[E]); 2] {
        let (before, from) = self.segments[start.segment as usize]
            .entries()
            .split_at(start.position as usize);
        let from = &from[..from.len().min(RUN_ENTRIES)];
        let before = &before[..before.len().min(RUN_ENTRIES - from.len())];
        [
            (start, from),
            (
                Place {
                    position: 0,
                    ..start
                },
                before,
            ),
        ]
    }

    /// Prefetches the memory needed to remove the entries with these hashes. That includes the last
    /// entries of their segments, which move into the gaps.
    pub(crate) fn prefetch_removals(&self, hashes: impl Iterator<Item = u64> + Clone) {
        let mut lasts: Vec<_> = hashes.clone().map(|hash| self.segment_of(hash)).collect();
        lasts.sort_unstable();
        let moved = || {
            lasts.chunk_by(u32::eq).flat_map(|same| {
                let entries = self.segments[same[0] as usize].entries();
                entries.iter().rev().take(same.len())
            })
        };
        moved().for_each(prefetch);
        hashes.for_each(|hash| self.prefetch_slot(hash));
        moved().for_each(Keyed::prefetch_key);
        moved().for_each(|entry| self.prefetch_slot(self.hash(entry.key())));
    }

    fn visit_all(&self, mut visit: impl FnMut(Place, &E)) {
        let mut next = 0;
        while next < POSITIONS {
            let segment = self.segment_of(next << (64 - super::POSITION_BITS));
            let (entries, after) = self.segment_at(next);
            for (position, entry) in (0..).zip(entries) {
                visit(Place { segment, position }, entry);
            }
            next = after;
        }
    }
}
