//! Estimates what `value-compression` would save, by compressing a sample of values as the server does.

use super::estimate::margin;
use super::prefixes::Pattern;
use kevy_node::compression::{
    Class, Encoder, Kind, LONGEST_BYTES, SHORTEST_BYTES, Samples, is_worthwhile, looks_random,
    stored_bytes,
};
use kevy_proto::rng::Rng;
use std::collections::BTreeMap;

/// The most values that are tried, and the most memory that they take on the server.
const MOST_VALUES: usize = 4000;
pub(super) const MOST_BYTES: u64 = 32 << 20;

/// A measured key whose value may be compressed.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) database: u32,
    pub(super) key: Vec<u8>,
    pub(super) kind: Kind,
    pub(super) has_deadline: bool,
    /// The memory that the server reports for it.
    pub(super) bytes: u64,
    /// The memory of all the keys that it stands for.
    pub(super) represented_bytes: f64,
    pub(super) pattern: Pattern,
}

/// A sample in which the chance of a key grows with the memory that it stands for (Duffield, Lund and Thorup, "Priority sampling").
#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// The keys are the bits of a priority, which order as the positive numbers do, and a serial number.
    kept: BTreeMap<(u64, u64), Candidate>,
    kept_bytes: u64,
    offers: u64,
    /// The highest priority that was dropped.
    threshold: f64,
}

/// The compressible part of some keys. The sums are over tried values, where `r` is the fraction that a value saves, `w` the memory that
/// it stands for, and `v` is `w` times the part of `w` that is not its own.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Saving {
    /// The memory of the keys that may be compressed.
    eligible_bytes: f64,
    w: f64,
    wr: f64,
    v: f64,
    vr: f64,
    vrr: f64,
}

impl Candidates {
    pub(super) fn offer(&mut self, candidate: Candidate, rng: &mut Rng) {
        let priority = candidate.represented_bytes / (1.0 - rng.unit_f64());
        if priority <= self.threshold {
            return;
        }
        self.offers += 1;
        self.kept_bytes += candidate.bytes;
        self.kept
            .insert((priority.to_bits(), self.offers), candidate);
        while (self.kept.len() > MOST_VALUES || self.kept_bytes > MOST_BYTES)
            && let Some(((priority, _), dropped)) = self.kept.pop_first()
        {
            self.threshold = f64::from_bits(priority);
            self.kept_bytes -= dropped.bytes;
        }
    }

    /// The sample in the order of the scan. Its keys now stand for the dropped ones too.
    pub(super) fn into_sample(self) -> Vec<Candidate> {
        let mut kept: Vec<_> = self.kept.into_iter().collect();
        kept.sort_unstable_by_key(|((_, serial), _)| *serial);
        let sample = kept.into_iter().map(|(_, candidate)| Candidate {
            represented_bytes: candidate.represented_bytes.max(self.threshold),
            ..candidate
        });
        sample.collect()
    }
}

/// The bytes that compression saves for each value. `None` stands for a value in a form that is never compressed.
///
/// Each half of the values is compressed with a dictionary made of the other, because a dictionary that contains a value flatters it.
pub(super) fn saved_bytes(values: &[(Candidate, Option<Vec<u8>>)]) -> Vec<u64> {
    // Training takes only the first values, so they are shuffled.
    let mut rng = Rng::from_seed(0);
    let mut eligible: Vec<_> = (values.iter().enumerate())
        .filter_map(|(at, (candidate, value))| Some((at, candidate, value.as_deref()?)))
        .filter(|(.., of)| {
            (SHORTEST_BYTES..=LONGEST_BYTES).contains(&of.len()) && !looks_random(of)
        })
        .collect();
    eligible.sort_by_cached_key(|(_, candidate, value)| {
        (Class::of(candidate.kind, value), rng.next_u64())
    });
    let (mut saved, mut compressed) = (vec![0; values.len()], Vec::new());
    for class in eligible
        .chunk_by(|one, other| Class::of(one.1.kind, one.2) == Class::of(other.1.kind, other.2))
    {
        let halves = class.split_at(class.len() / 2);
        for (training, tried) in [halves, (halves.1, halves.0)] {
            let encoder = trained(training.iter().map(|(.., value)| *value));
            for (at, candidate, value) in tried {
                compressed.clear();
                encoder.compress(value, &mut compressed);
                saved[*at] = candidate.saved_bytes(value.len(), compressed.len());
            }
        }
    }
    saved
}

fn trained<'a>(mut values: impl Iterator<Item = &'a [u8]>) -> Encoder {
    let mut samples = Samples::default();
    while let Some(value) = values.next().filter(|_| !samples.is_full()) {
        samples.add(value);
    }
    Encoder::trained(&samples)
}

impl Candidate {
    fn saved_bytes(&self, plain_len: usize, compressed_len: usize) -> u64 {
        let bytes = self.bytes as usize;
        // A plain document may be shorter than its text, but rarely by half. One that is compressed less fails the second test.
        let least_len = if self.kind == Kind::Json {
            plain_len / 2
        } else {
            plain_len
        };
        let is_compressed = bytes < self.key.len() + least_len;
        let stored = stored_bytes(self.key.len(), compressed_len, self.has_deadline);
        if is_compressed || !is_worthwhile(bytes, stored) {
            return 0;
        }
        (bytes - stored) as u64
    }
}

impl Saving {
    pub(super) fn count(&mut self, candidate: &Candidate) {
        self.eligible_bytes += candidate.represented_bytes;
    }

    pub(super) fn add_trial(&mut self, candidate: &Candidate, saved_bytes: u64) {
        let (own, w) = (candidate.bytes as f64, candidate.represented_bytes);
        let (r, v) = (saved_bytes as f64 / own, w * (w - own));
        self.add(Self {
            eligible_bytes: 0.0,
            w,
            wr: w * r,
            v,
            vr: v * r,
            vrr: v * r * r,
        });
    }

    /// Applies the factor by which the weights of the measured keys are corrected.
    pub(super) fn scaled(mut self, factor: f64) -> Self {
        self.eligible_bytes *= factor;
        self
    }

    pub(super) fn add(&mut self, other: Self) {
        self.eligible_bytes += other.eligible_bytes;
        self.w += other.w;
        self.wr += other.wr;
        self.v += other.v;
        self.vr += other.vr;
        self.vrr += other.vrr;
    }

    /// `None` if there are values that may be compressed, but none was tried.
    pub(super) fn bytes(self) -> Option<u64> {
        (self.w > 0.0 || self.eligible_bytes <= 0.0)
            .then(|| (self.eligible_bytes * self.fraction()).round() as u64)
    }

    /// The margin of [`Saving::bytes`], if the memory of the keys is uncertain by the fraction `relative_margin`.
    pub(super) fn margin_bytes(self, relative_margin: f64) -> u64 {
        let (mean, scale) = (self.fraction(), self.eligible_bytes / self.w.max(1.0));
        let squares = self.vrr - 2.0 * mean * self.vr + mean * mean * self.v;
        let own = margin(squares.max(0.0) * scale * scale) as f64;
        own.hypot(self.eligible_bytes * mean * relative_margin)
            .round() as u64
    }

    fn fraction(self) -> f64 {
        self.wr / self.w.max(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analyze::prefixes::Tree;

    fn candidate(bytes: u64) -> Candidate {
        Candidate {
            database: 0,
            key: b"key".into(),
            kind: Kind::String,
            has_deadline: false,
            bytes,
            represented_bytes: bytes as f64,
            pattern: Tree::default().pattern_of(0, b"key"),
        }
    }

    #[test]
    fn a_value_that_is_compressed_already_or_hardly_shrinks_saves_nothing() {
        let stored = stored_bytes(3, 200, false) as u64;
        assert_eq!(candidate(1100).saved_bytes(1000, 200), 1100 - stored);
        assert_eq!(candidate(600).saved_bytes(1000, 200), 0);
        assert_eq!(candidate(1100).saved_bytes(1000, 950), 0);
    }

    #[test]
    fn the_sample_is_bounded_and_its_margin_covers_the_true_saving() {
        let (mut candidates, mut saving) = (Candidates::default(), Saving::default());
        let (rng, saved) = (&mut Rng::from_seed(1), |bytes| {
            if bytes > 200 { bytes / 2 } else { 0 }
        });
        for bytes in (0..50_000).map(|number| if number % 100 == 0 { 20_000 } else { 200 }) {
            saving.count(&candidate(bytes));
            candidates.offer(candidate(bytes), rng);
        }
        assert_eq!(saving.bytes(), None);
        let sample = candidates.into_sample();
        assert_eq!(sample.len(), MOST_VALUES);
        sample
            .iter()
            .for_each(|of| saving.add_trial(of, saved(of.bytes)));
        let error = saving.bytes().unwrap().abs_diff(500 * 10_000);
        let margin = saving.margin_bytes(0.0);
        assert!(error <= margin && margin < 100_000, "{error} {margin}");
    }
}
