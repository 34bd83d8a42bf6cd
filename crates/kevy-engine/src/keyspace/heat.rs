//! Tells which keys are used often, in a way that does not depend on the eviction policy.
//!
//! A table of counters, indexed by the key's hash, counts a sample of the lookups. All counters are halved whenever the table has counted
//! half as many lookups as it has counters, so an average key scores about one, however fast the requests come. A key is hot if it scores
//! several times that. Reading all keys evenly therefore makes none of them hot, unless they are few.

use crate::raw::prefetch;
use alloc::vec;
use alloc::vec::Vec;

/// The number of counters, which is about the number of keys. With the fewest, some thousand keys can be hot at once.
const COUNTERS: (usize, usize) = (16 * 1024, 1024 * 1024);
/// A compressed value becomes plain at this score.
const HOT: u8 = 6;
/// A plain value stays plain down to this score. The gap keeps a value from changing back and forth.
const WARM: u8 = 3;
/// 2³² divided by the golden ratio. Its multiples select one lookup in four, in a pattern that no short cycle of requests follows.
const GOLDEN: u32 = 0x9e37_79b9;

#[derive(Debug)]
pub(super) struct Heat {
    /// Invariant: the length is a power of two.
    counters: Vec<u8>,
    draw: u32,
    /// The hash of the last sampled lookup. It is counted at the next, when its counter has arrived in the cache.
    pending: u64,
    /// The lookups that were counted since the last halving.
    counted: usize,
    has_cooled: bool,
}

impl Default for Heat {
    fn default() -> Self {
        Self {
            counters: vec![0; COUNTERS.0],
            draw: 0,
            pending: 0,
            counted: 0,
            has_cooled: false,
        }
    }
}

impl Heat {
    /// Notes a use of the key with this hash.
    #[inline]
    pub(super) fn note(&mut self, hash: u64) {
        self.draw = self.draw.wrapping_add(GOLDEN);
        if self.draw > u32::MAX / 4 {
            return;
        }
        prefetch(&self.counters[self.index(hash)]);
        let earlier = core::mem::replace(&mut self.pending, hash);
        let at = self.index(earlier);
        self.counters[at] = self.counters[at].saturating_add(1);
        self.counted += 1;
        if self.counted >= self.counters.len() / 2 {
            self.cool();
        }
    }

    pub(super) fn is_hot(&self, hash: u64) -> bool {
        self.counters[self.index(hash)] >= HOT
    }

    pub(super) fn is_warm(&self, hash: u64) -> bool {
        self.counters[self.index(hash)] >= WARM
    }

    /// Halves all counters.
    #[cold]
    pub(super) fn cool(&mut self) {
        self.counters.iter_mut().for_each(|count| *count /= 2);
        (self.counted, self.has_cooled) = (0, true);
    }

    /// Whether the counters were halved since the last call.
    pub(super) fn take_cooled(&mut self) -> bool {
        core::mem::take(&mut self.has_cooled)
    }

    /// Resizes the table for this many keys. That forgets all scores.
    pub(super) fn fit(&mut self, keys: usize) {
        let wanted = keys.next_power_of_two().clamp(COUNTERS.0, COUNTERS.1);
        if wanted > self.counters.len() || wanted < self.counters.len() / 2 {
            self.counters = vec![0; wanted];
            (self.counted, self.has_cooled) = (0, true);
        }
    }

    #[inline]
    fn index(&self, hash: u64) -> usize {
        (hash >> 16) as usize & (self.counters.len() - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::rng::Rng;

    /// The share of hot keys among the first `used` of 200,000, after reads that are spread evenly over those.
    fn hot_share(used: usize) -> f64 {
        let (mut heat, mut rng) = (Heat::default(), Rng::from_seed(1));
        let hashes: Vec<_> = (0..200_000).map(|_| rng.next_u64()).collect();
        heat.fit(hashes.len());
        (0..2_000_000).for_each(|_| heat.note(hashes[rng.below(used as u64) as usize]));
        let hot = hashes[..used].iter().filter(|hash| heat.is_hot(**hash));
        hot.count() as f64 / used as f64
    }

    #[test]
    fn a_small_working_set_is_hot_but_evenly_read_keys_are_not() {
        assert!(hot_share(10_000) > 0.98, "{}", hot_share(10_000));
        assert!(hot_share(200_000) < 0.02, "{}", hot_share(200_000));
    }
}
