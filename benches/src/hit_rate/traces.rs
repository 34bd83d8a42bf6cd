//! The requests of `--hit-rate`: seeded ones, or those of a file.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::Path;

use kevy_proto::rng::Rng;

use crate::error::{Doing, Error};

/// A seeded trace has one key for so many requests. With few, most misses are first requests, which no policy avoids.
const REQUESTS_PER_KEY: usize = 20;
/// Scans come, and the hot set shifts, so many times in a trace.
const PHASES: usize = 4;
/// The shortest and the longest value, in bytes.
const USUAL_BYTES: (u64, u64) = (200, 800);
const MIXED_BYTES: (f64, f64) = (32.0, 8192.0);
/// Of a file's line that gives no size.
const DEFAULT_BYTES: u32 = 500;
pub(super) const LONGEST_VALUE_BYTES: u32 = 1 << 20;

/// A seeded trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Kind {
    /// Zipf with a skew of 0.8
    Flat,
    /// Zipf with a skew of 1
    Zipf,
    /// The same, and at times every other request is for a key that never comes again
    Scans,
    /// The same skew, and all keys are replaced by others three times
    Shifting,
    /// The same skew, with values of 32 bytes to 8 KiB
    Sizes,
}

/// A read of a key, and the size of the value that is set if it misses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) key: u64,
    pub(super) bytes: u32,
}

pub(super) fn generate(kind: Kind, count: usize) -> Vec<Request> {
    let (keys, phase) = (count.div_ceil(REQUESTS_PER_KEY), count.div_ceil(PHASES));
    let (skew, mut total) = (if kind == Kind::Flat { 0.8 } else { 1.0 }, 0.0);
    let weights = (1..=keys).map(|rank| {
        total += (rank as f64).powf(-skew);
        total
    });
    let (cumulative, mut rng): (Vec<f64>, _) = (weights.collect(), Rng::from_seed(1));
    let request = |at: usize| {
        let drawn = rng.unit_f64() * total;
        let rank = cumulative.partition_point(|sum| *sum < drawn);
        let key = match kind {
            Kind::Scans if at % phase >= phase / 2 && at.is_multiple_of(2) => keys + at,
            Kind::Shifting => rank + at / phase * keys,
            Kind::Flat | Kind::Zipf | Kind::Scans | Kind::Sizes => rank,
        } as u64;
        let mut dice = Rng::from_seed(Rng::from_seed(key).next_u64());
        let bytes = match kind {
            Kind::Sizes => {
                (MIXED_BYTES.0 * (MIXED_BYTES.1 / MIXED_BYTES.0).powf(dice.unit_f64())) as u32
            }
            Kind::Flat | Kind::Zipf | Kind::Scans | Kind::Shifting => {
                (USUAL_BYTES.0 + dice.below(USUAL_BYTES.1 - USUAL_BYTES.0)) as u32
            }
        };
        Request { key, bytes }
    };
    (0..count).map(request).collect()
}

pub(super) fn read(path: &Path) -> Result<Vec<Request>, Error> {
    let file =
        File::open(path).map_err(|error| Error::Usage(format!("{}: {error}", path.display())))?;
    parse(BufReader::new(file), &path.display().to_string())
}

/// Each line is `KEY` or `KEY BYTES`, separated by white space or a comma.
fn parse(text: impl BufRead, name: &str) -> Result<Vec<Request>, Error> {
    let (mut numbers, mut requests) = (HashMap::new(), Vec::new());
    for (line, at) in text.split(b'\n').zip(1_u64..) {
        let line = line.doing(|| format!("read {name}"))?;
        let words = line.split(|byte| byte.is_ascii_whitespace() || *byte == b',');
        let mut words = words.filter(|word| !word.is_empty());
        let Some(key) = words.next() else { continue };
        let size = |word: &[u8]| std::str::from_utf8(word).ok()?.parse().ok();
        let bytes = words.next().map_or(Some(DEFAULT_BYTES), size);
        let bytes = bytes.filter(|bytes| *bytes <= LONGEST_VALUE_BYTES && words.next().is_none());
        let bytes = bytes.ok_or_else(|| {
            Error::Usage(format!("{name}:{at}: expected a key, and perhaps a size of at most {LONGEST_VALUE_BYTES} bytes"))
        })?;
        let next = numbers.len() as u64;
        let key = *numbers.entry(key.to_vec()).or_insert(next);
        requests.push(Request { key, bytes });
    }
    if requests.is_empty() {
        return Err(Error::Usage(format!(
            "{name} has no requests; write one key on each line"
        )));
    }
    Ok(requests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_a_key_and_perhaps_a_size_on_each_line() {
        let requests = parse(&b"a 10\r\n\nb,20\na"[..], "t").unwrap();
        let pairs: Vec<_> = requests
            .iter()
            .map(|request| (request.key, request.bytes))
            .collect();
        assert_eq!(pairs, [(0, 10), (1, 20), (0, 500)]);
        for (text, start) in [
            ("a\nb x", "t:2: "),
            ("a 1 2", "t:1: "),
            ("a 9999999", "t:1: "),
            ("", "t has no"),
        ] {
            let error = parse(text.as_bytes(), "t").unwrap_err().to_string();
            assert!(error.starts_with(start), "{error}");
        }
    }

    #[test]
    fn no_key_of_a_shifted_set_was_there_before() {
        let requests = generate(Kind::Shifting, 4000);
        assert_eq!(requests, generate(Kind::Shifting, 4000));
        assert!((0..4000).all(|at| requests[at].key / 200 == at as u64 / 1000));
    }
}
