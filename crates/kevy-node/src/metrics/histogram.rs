//! Histograms of command durations. Each bucket is narrower than 1 % of its value, as in the histograms of Redis's
//! `INFO latencystats` and `LATENCY HISTOGRAM`.

/// Longer durations are clamped to one second, as in Redis.
const MAX_NANOS: u64 = 1_000_000_000;

/// The first bound that `LATENCY HISTOGRAM` shows; each further one is twice as large.
const FIRST_BOUND_NANOS: u64 = 1024;

/// A histogram of durations. It allocates on first use, and grows to cover the longest recorded duration, up to 24 KiB.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Histogram(Option<Box<hdrhistogram::Histogram<u64>>>);

impl Eq for Histogram {}

impl Histogram {
    /// Counts `times` durations of `nanos` nanoseconds each.
    pub(crate) fn record(&mut self, nanos: u64, times: u64) {
        // The result is ignored: the histogram grows as needed, so no value is out of range.
        _ = self.buckets().record_n(nanos.min(MAX_NANOS), times);
    }

    /// Adds the counts of `other`.
    pub fn merge(&mut self, other: &Self) {
        if let Some(other) = &other.0 {
            _ = self.buckets().add(&**other);
        }
    }

    fn buckets(&mut self) -> &mut hdrhistogram::Histogram<u64> {
        self.0.get_or_insert_with(|| {
            Box::new(hdrhistogram::Histogram::new(2).expect("two digits are possible"))
        })
    }

    /// How many durations were recorded.
    pub fn total(&self) -> u64 {
        self.0.as_ref().map_or(0, |buckets| buckets.len())
    }

    /// How many durations did not exceed `nanos`. The bound is accurate to 1 %.
    pub fn count_up_to(&self, nanos: u64) -> u64 {
        let buckets = self.0.as_ref();
        buckets.map_or(0, |buckets| buckets.count_between(0, nanos))
    }

    /// The duration, in nanoseconds, that `percentile` percent of all did not exceed: the end of its bucket. 0 if nothing
    /// was recorded.
    pub(crate) fn percentile_nanos(&self, percentile: f64) -> u64 {
        // Redis rounds the rank to the nearest integer, but the histogram library rounds up, so the rank is computed here.
        let (wanted, mut seen) = ((percentile / 100.0 * self.total() as f64 + 0.5) as u64, 0);
        let found = self
            .0
            .iter()
            .flat_map(|buckets| buckets.iter_recorded())
            .find(|bucket| {
                seen += bucket.count_at_value();
                seen >= wanted
            });
        found.map_or(0, |bucket| bucket.value_iterated_to())
    }

    /// Cumulative counts at doubling bounds, as pairs of microseconds and count. Bounds at which the count does not grow are omitted.
    pub(crate) fn doubling_bounds(&self) -> Vec<(u64, u64)> {
        let (mut shown, mut seen, mut bound) = (Vec::new(), 0, FIRST_BOUND_NANOS);
        while let Some(buckets) = self.0.as_ref().filter(|buckets| seen < buckets.len()) {
            let count = buckets.count_between(0, bound);
            if std::mem::replace(&mut seen, count) < count {
                shown.push((buckets.highest_equivalent(bound) / 1000, count));
            }
            bound *= 2;
        }
        shown
    }
}

/// A histogram for each command, by its number in the command table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Histograms(Vec<Histogram>);

impl Histograms {
    /// Counts durations of a command.
    pub(crate) fn record(&mut self, index: usize, nanos: u64, times: u64) {
        if self.0.len() <= index {
            self.0.resize_with(index + 1, Histogram::default);
        }
        self.0[index].record(nanos, times);
    }

    /// Adds the counts of `other`, command by command.
    pub(crate) fn merge(&mut self, other: &Self) {
        if self.0.len() < other.0.len() {
            self.0.resize_with(other.0.len(), Histogram::default);
        }
        for (own, more) in self.0.iter_mut().zip(&other.0) {
            own.merge(more);
        }
    }

    /// The histogram of a command, if it was ever measured.
    pub(crate) fn of(&self, index: usize) -> Option<&Histogram> {
        self.0.get(index).filter(|histogram| histogram.total() > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_reported_within_one_percent() {
        let mut before = None;
        for nanos in (0..5000).chain((0..30).flat_map(|bit| [(1 << bit) - 1, 1 << bit])) {
            let mut histogram = Histogram::default();
            histogram.record(nanos, 1);
            let end = histogram.percentile_nanos(50.0);
            assert!(
                nanos <= end && end <= nanos + nanos / 100,
                "{nanos} in a bucket that ends at {end}"
            );
            if nanos > 0 && nanos < 5000 {
                assert!(before <= Some(end), "{nanos}");
            }
            before = Some(end);
        }
    }

    /// Bounds and percentiles as redis-server 7.0.15 shows them for commands of 4, 11, 15 and 114 microseconds.
    #[test]
    fn bounds_and_percentiles_are_those_of_redis() {
        let of = |micros: &[u64]| {
            let mut histogram = Histogram::default();
            for micros in micros {
                histogram.record(micros * 1000, 1);
            }
            histogram
        };
        assert_eq!(of(&[4]).doubling_bounds(), [(4, 1)]);
        assert_eq!(of(&[11]).doubling_bounds(), [(16, 1)]);
        assert_eq!(of(&[114]).doubling_bounds(), [(132, 1)]);
        assert_eq!(of(&[8, 15]).doubling_bounds(), [(8, 1), (16, 2)]);
        for (micros, nanos) in [
            (22, 22_015),
            (9, 9_023),
            (14, 14_015),
            (11, 11_007),
            (177, 177_151),
        ] {
            assert_eq!(of(&[micros]).percentile_nanos(50.0), nanos);
        }
        assert_eq!(of(&[1, 2, 3, 100]).percentile_nanos(50.0) / 1000, 2);
        assert_eq!(of(&[]).percentile_nanos(99.0), 0);
    }

    #[test]
    fn merging_histograms_adds_their_counts() {
        let (mut one, mut other) = (Histogram::default(), Histogram::default());
        other.record(5_000_000_000, 2);
        one.merge(&other);
        one.record(1000, 1);
        one.merge(&other);
        assert_eq!(one.total(), 5);
        assert_eq!(
            one.doubling_bounds().last().map(|(_, count)| *count),
            Some(5)
        );
    }
}
