//! `[monitoring]`: slow commands, latencies, notifications.

use super::value::Invalid;

/// A percentile from 0 to 100. It is never NaN, so it is stored and compared as bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Percentile(u64);

impl Percentile {
    pub(crate) fn new(value: f64) -> Self {
        Self(value.to_bits())
    }

    /// The number.
    pub fn value(self) -> f64 {
        f64::from_bits(self.0)
    }
}

/// The maximum number of percentiles. `INFO` prints all of them for every command.
const MAX_PERCENTILES: usize = 100;

/// Reads percentiles separated by spaces.
pub(super) fn parse_percentiles(text: &str) -> Result<Vec<Percentile>, Invalid> {
    const INVALID: Invalid =
        Invalid::Because("Invalid latency-tracking-info-percentiles parameters");
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    if words.len() > MAX_PERCENTILES {
        return Err(INVALID);
    }
    let parse = |word: &&str| {
        let value = word.parse::<f64>().map_err(|_| INVALID)?;
        if value.is_nan() {
            return Err(INVALID);
        }
        if !(0.0..=100.0).contains(&value) {
            return Err(Invalid::Because(
                "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]",
            ));
        }
        Ok(Percentile::new(value))
    };
    words.iter().map(parse).collect()
}

/// The percentiles as `CONFIG GET` shows them.
pub(super) fn percentiles_text(percentiles: &[Percentile]) -> String {
    let shown: Vec<String> = percentiles.iter().map(|p| p.value().to_string()).collect();
    shown.join(" ")
}
