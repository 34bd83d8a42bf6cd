//! Calls Zstandard's trainer with parameters, which the safe bindings do not take.
//!
//! With its defaults the trainer needs 10 MB, which `maxmemory` does not count, and tries several segment sizes. These parameters
//! give dictionaries that are as good, with 1.5 MB and in a quarter of the time.

#![expect(unsafe_code, reason = "the trainer is a C function")]

use zstd::zstd_safe::zstd_sys::{
    ZDICT_fastCover_params_t, ZDICT_isError, ZDICT_params_t, ZDICT_trainFromBuffer_fastCover,
};

/// A dictionary is made of pieces of the samples that have this length.
const SEGMENT_BYTES: usize = 500;
/// A piece is chosen by how often its substrings of this length occur.
const SUBSTRING_BYTES: u32 = 8;
/// The logarithm of the number of counters for those substrings. Each takes 6 bytes.
const COUNTERS_LOG: u32 = 18;

/// Trains a dictionary of at most `most_bytes` for this level. The samples have the lengths `sizes`, and follow each other in `bytes`.
/// Returns `None` if they are too few.
pub(super) fn train(
    bytes: &[u8],
    sizes: &[usize],
    most_bytes: usize,
    level: i32,
) -> Option<Vec<u8>> {
    assert_eq!(sizes.iter().sum::<usize>(), bytes.len());
    let parameters = ZDICT_fastCover_params_t {
        k: SEGMENT_BYTES.min(most_bytes / 4) as u32,
        d: SUBSTRING_BYTES,
        f: COUNTERS_LOG,
        steps: 0,
        nbThreads: 0,
        splitPoint: 1.0,
        accel: 1,
        shrinkDict: 0,
        shrinkDictMaxRegression: 0,
        zParams: ZDICT_params_t {
            compressionLevel: level,
            notificationLevel: 0,
            dictID: 0,
        },
    };
    let (mut dictionary, count) = (vec![0_u8; most_bytes], sizes.len().try_into().ok()?);
    // SAFETY: the function writes at most `most_bytes`, and reads `count` sizes and as many bytes as they add up to.
    let length = unsafe {
        ZDICT_trainFromBuffer_fastCover(
            dictionary.as_mut_ptr().cast(),
            most_bytes,
            bytes.as_ptr().cast(),
            sizes.as_ptr(),
            count,
            parameters,
        )
    };
    // SAFETY: the function only compares its argument.
    let has_failed = unsafe { ZDICT_isError(length) } != 0;
    dictionary.truncate(length);
    (!has_failed).then_some(dictionary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_and_size_of_samples_gives_a_dictionary_that_fits_or_none() {
        let text = include_bytes!("dictionaries.rs");
        for count in [0, 1, 4, 5, 40, 700] {
            for size in [0, 1, 7, 8, 130, 3000] {
                let samples = (0..count).flat_map(|at| &text[at * 13..][..size]);
                let bytes: Vec<u8> = samples.copied().collect();
                let most_bytes = bytes.len() / 8;
                let trained = train(&bytes, &vec![size; count], most_bytes, 3);
                assert!(trained.is_some() || count < 40 || size < 130);
                assert!(trained.is_none_or(|it| it.len() <= most_bytes));
            }
        }
    }
}
