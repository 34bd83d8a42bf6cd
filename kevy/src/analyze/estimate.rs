//! Chooses which keys of a pattern are measured, and estimates the memory of all its keys from those.
//!
//! The number of keys is known, since all names are read. Their mean size is a ratio estimate, in which each measured key is weighted by
//! the inverse of its probability (Särndal, Swensson and Wretman, *Model Assisted Survey Sampling*, 5.7).

use std::collections::BTreeMap;

/// So many keys of each pattern are always measured, because the largest keys often have names of their own.
const CERTAIN_KEYS: f64 = 10.0;
/// The standard deviations that a 95 % confidence interval extends to each side.
const DEVIATIONS: f64 = 1.96;

/// What a key is, apart from its name and size.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class {
    pub(super) type_name: String,
    pub(super) has_deadline: bool,
}

/// The keys of one pattern.
#[derive(Debug, Default)]
pub(super) struct Stratum {
    keys: u64,
    classes: BTreeMap<Class, Sums>,
}

/// Sums over measured keys of size `x` and weight `w`, where `v` is `w * (w - 1)`.
#[derive(Clone, Copy, Debug, Default)]
struct Sums {
    w: f64,
    wx: f64,
    v: f64,
    vx: f64,
    vxx: f64,
}

/// The estimated number and size of some keys.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Estimate {
    pub(super) keys: f64,
    pub(super) bytes: f64,
    variance: f64,
}

impl Stratum {
    /// Counts a key, and returns the probability with which it is to be measured. That is at least `rate`.
    pub(super) fn count(&mut self, rate: f64) -> f64 {
        self.keys += 1;
        (CERTAIN_KEYS / self.keys as f64).max(rate).min(1.0)
    }

    /// Takes back the count of a key that was gone when it was to be measured.
    pub(super) fn discount(&mut self) {
        self.keys -= 1;
    }

    pub(super) fn add(&mut self, class: Class, bytes: u64, probability: f64) {
        let (x, w) = (bytes as f64, probability.recip());
        let v = w * (w - 1.0);
        self.classes.entry(class).or_default().add(&Sums {
            w,
            wx: w * x,
            v,
            vx: v * x,
            vxx: v * x * x,
        });
    }

    pub(super) fn classes(&self) -> impl Iterator<Item = &Class> {
        self.classes.keys()
    }

    /// The factor that makes the weights add up to the known number of keys.
    pub(super) fn scale(&self) -> f64 {
        self.keys as f64 / self.sums(|_| true).w.max(1.0)
    }

    /// Estimates the keys whose class is chosen.
    pub(super) fn estimate(&self, is_chosen: impl Fn(&Class) -> bool) -> Estimate {
        let (all, own, scale) = (self.sums(|_| true), self.sums(is_chosen), self.scale());
        let mean = own.wx / all.w.max(1.0);
        let squares = own.vxx - 2.0 * mean * own.vx + mean * mean * all.v;
        Estimate {
            keys: own.w * scale,
            bytes: own.wx * scale,
            variance: squares.max(0.0) * scale * scale,
        }
    }

    fn sums(&self, is_chosen: impl Fn(&Class) -> bool) -> Sums {
        let mut total = Sums::default();
        let chosen = self.classes.iter().filter(|(class, _)| is_chosen(class));
        chosen.for_each(|(_, sums)| total.add(sums));
        total
    }
}

impl Sums {
    fn add(&mut self, other: &Self) {
        self.w += other.w;
        self.wx += other.wx;
        self.v += other.v;
        self.vx += other.vx;
        self.vxx += other.vxx;
    }
}

impl Estimate {
    /// Adds the estimate of other patterns.
    pub(super) fn add(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.variance += other.variance;
    }

    pub(super) fn margin_bytes(self) -> u64 {
        margin(self.variance)
    }
}

/// Half the width of the 95 % confidence interval of an estimate with this variance.
pub(super) fn margin(variance: f64) -> u64 {
    (DEVIATIONS * variance.sqrt()).round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::rng::Rng;

    /// Samples 20,000 keys of 100 to 1099 bytes, of which the 5000 largest have a deadline.
    fn sampled(seed: u64, rate: f64) -> Stratum {
        let (mut stratum, mut rng) = (Stratum::default(), Rng::from_seed(seed));
        for bytes in (0..20_000).map(|number| 100 + number * 617 % 1000) {
            let probability = stratum.count(rate);
            if rng.unit_f64() < probability {
                let class = Class {
                    type_name: "string".into(),
                    has_deadline: bytes >= 850,
                };
                stratum.add(class, bytes, probability);
            }
        }
        stratum
    }

    #[test]
    fn measuring_all_keys_is_exact() {
        let estimate = sampled(1, 1.0).estimate(|class| class.has_deadline);
        let found = (estimate.keys as u64, estimate.bytes as u64);
        assert_eq!((found, estimate.margin_bytes()), ((5000, 4_872_500), 0));
    }

    #[test]
    fn the_margin_covers_the_true_size_in_nineteen_of_twenty_samples() {
        let mut covered = [0, 0];
        for stratum in (0..300).map(|seed| sampled(seed, 0.02)) {
            let all = (stratum.estimate(|_| true), 11_990_000.0);
            let expiring = (stratum.estimate(|class| class.has_deadline), 4_872_500.0);
            for (count, (estimate, bytes)) in covered.iter_mut().zip([all, expiring]) {
                *count +=
                    u32::from((estimate.bytes - bytes).abs() <= estimate.margin_bytes() as f64);
            }
        }
        let is_near = |count| (276..=294).contains(count);
        assert!(covered.iter().all(is_near), "{covered:?} of 300");
    }
}
