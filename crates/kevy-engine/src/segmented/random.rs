//! Random entries of a table, each as likely as any other.

use super::{Keyed, Place, SEGMENT_ENTRIES, SegmentedTable};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use kevy_proto::rng::Rng;

/// The attempts at rejection sampling before falling back to the first entry. At least half of the
/// candidate places are normally occupied, or an eighth after mass deletions.
const RANDOM_TRIES: usize = 1000;

impl<E: Keyed> SegmentedTable<E> {
    /// The place of a random entry; all are equally likely.
    pub(crate) fn random(&self, rng: &mut Rng) -> Option<Place> {
        if self.len == 0 {
            return None;
        }
        for _ in 0..RANDOM_TRIES {
            if let Some(place) = self.draw(rng) {
                return Some(place);
            }
        }
        let segment = self
            .directory
            .iter()
            .find(|&&number| self.segments[number as usize].len() > 0)?;
        Some(Place {
            segment: *segment,
            position: 0,
        })
    }

    /// One attempt at rejection sampling; returns `None` for an unoccupied place. A segment with
    /// several directory slots is picked more often, so it is rejected proportionally more often.
    fn draw(&self, rng: &mut Rng) -> Option<Place> {
        let mut pick = |bound: usize| rng.below(bound as u64) as usize;
        let alone = self.segments.len() == 1;
        let segment = self.directory[pick(self.directory.len())];
        let found = &self.segments[segment as usize];
        let places = if alone {
            found.len()
        } else {
            found.len().max(SEGMENT_ENTRIES) << (self.depth - found.depth())
        };
        let position = pick(places);
        (position < found.len()).then_some(Place {
            segment,
            position: position as u32,
        })
    }

    /// Returns up to `count` distinct random entries, in random order. Time and memory are
    /// proportional to `count`: the whole table is read only if it has at most three times as many
    /// entries.
    pub(crate) fn sample(&self, count: usize, rng: &mut Rng) -> Vec<&E> {
        if count.saturating_mul(3) >= self.len {
            let mut all: Vec<&E> = self.iter().collect();
            draw_to_front(&mut all, count, rng);
            return all;
        }
        let mut chosen = BTreeSet::new();
        let mut order = Vec::with_capacity(count);
        for _ in 0..count.saturating_mul(RANDOM_TRIES) {
            if order.len() == count {
                break;
            }
            let place = self.random(rng);
            order.extend(place.filter(|&place| chosen.insert(place)));
        }
        order
            .into_iter()
            .filter_map(|place| self.get(place))
            .collect()
    }
}

/// Keeps `count` of `all`, chosen at random and in random order.
pub(crate) fn draw_to_front<T>(all: &mut Vec<T>, count: usize, rng: &mut Rng) {
    let count = count.min(all.len());
    for at in 0..count {
        let other = at + rng.below((all.len() - at) as u64) as usize;
        all.swap(at, other);
    }
    all.truncate(count);
}
