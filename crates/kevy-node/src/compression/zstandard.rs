//! Trains, compresses and expands with the Zstandard library.

use super::trainer;
use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;
use zstd::zstd_safe::{self, CCtx, CDict, DCtx, DDict};

/// With a dictionary, level 3 makes values an eighth smaller than level 1 in about the same time. Higher levels gain little.
const LEVEL: i32 = 3;
/// This level makes values about a tenth smaller still, but takes six times as long.
const STRONG_LEVEL: i32 = 9;
/// The largest dictionary. Zstandard's tables for it take five times as much.
const DICTIONARY_BYTES: usize = 110 * 1024;
/// Training on this many bytes takes about 15 ms, and more hardly improve the dictionary.
pub(super) const SAMPLES_BYTES: usize = 1024 * 1024;
/// Only the start of a long value is a sample, since the rest of it refers to that and not to the dictionary.
const SAMPLE_BYTES: usize = 16 * 1024;
/// One sample in this many is kept out of the training, to judge its result.
const HELD_OUT: usize = 8;
/// A thread keeps a compression context only up to this size. Long values make it grow.
const KEPT_CONTEXT_BYTES: usize = 128 * 1024;

thread_local! {
    static COMPRESSING: RefCell<Option<CCtx<'static>>> = const { RefCell::new(None) };
    static EXPANDING: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

/// Values to train a dictionary with, and others to judge it by.
#[derive(Clone, Default)]
pub struct Samples {
    bytes: Vec<u8>,
    sizes: Vec<usize>,
    held_out: Vec<Vec<u8>>,
}

impl Samples {
    /// Adds the start of `value`, either to train a dictionary or to test it.
    pub fn add(&mut self, value: &[u8]) {
        let sample = &value[..value.len().min(SAMPLE_BYTES)];
        if self.sizes.len() >= (self.held_out.len() + 1) * (HELD_OUT - 1) {
            self.held_out.push(sample.to_vec());
        } else {
            // The buffer must not double when it is nearly full.
            if self.bytes.len() >= SAMPLES_BYTES / 4 {
                let rest = (SAMPLES_BYTES + SAMPLE_BYTES).saturating_sub(self.bytes.len());
                self.bytes.reserve_exact(rest);
            }
            self.bytes.extend_from_slice(sample);
            self.sizes.push(sample.len());
        }
    }

    /// Whether more samples would not improve the dictionary.
    pub fn is_full(&self) -> bool {
        self.bytes.len() >= SAMPLES_BYTES
    }

    /// The compressed size of the samples that training does not see, as a part of their size. `None` if there are none.
    pub(super) fn held_out_part(&self, encoder: &Encoder) -> Option<f64> {
        let mut out = Vec::new();
        (self.held_out.iter()).for_each(|value| encoder.compress(value, &mut out));
        let plain_bytes: usize = self.held_out.iter().map(Vec::len).sum();
        (plain_bytes > 0).then(|| out.len() as f64 / plain_bytes as f64)
    }

    /// Returns a dictionary, or `None` if the samples are too few.
    pub(super) fn train(&self) -> Option<Encoder> {
        let most_bytes = DICTIONARY_BYTES.min(self.bytes.len() / 8);
        let mut dictionary = trainer::train(&self.bytes, &self.sizes, most_bytes, LEVEL)?;
        // Bytes 4 to 7 are the dictionary's id, which each frame would repeat unless it is 0.
        dictionary.get_mut(4..8)?.fill(0);
        Encoder::new(dictionary.into(), LEVEL)
    }
}

/// Compresses with one dictionary, or by default without any.
#[derive(Default)]
pub struct Encoder(Option<(CDict<'static>, Arc<[u8]>)>);

impl Encoder {
    /// An encoder with a dictionary for these samples, unless they are too few.
    pub fn trained(samples: &Samples) -> Self {
        samples.train().unwrap_or_default()
    }

    fn new(dictionary: Arc<[u8]>, level: i32) -> Option<Self> {
        let tables = CDict::try_create(&dictionary, level)?;
        Some(Self(Some((tables, dictionary))))
    }

    /// An encoder with the same dictionary that is slower, but saves more. `None` if there is no dictionary.
    pub(super) fn stronger(&self) -> Option<Self> {
        Self::new(Arc::clone(&self.0.as_ref()?.1), STRONG_LEVEL)
    }

    pub(super) fn decoder(&self) -> Decoder {
        Decoder((self.0.as_ref()).map(|(_, dictionary)| DDict::create(dictionary)))
    }

    /// Appends the compressed form of `plain` to `out`.
    ///
    /// # Panics
    /// If the library runs out of memory.
    pub fn compress(&self, plain: &[u8], out: &mut Vec<u8>) {
        let start = out.len();
        out.resize(start + zstd_safe::compress_bound(plain.len()), 0);
        let length = COMPRESSING.with_borrow_mut(|kept| {
            let (context, room) = (kept.get_or_insert_with(CCtx::create), &mut out[start..]);
            let length = match &self.0 {
                Some((tables, _)) => context.compress_using_cdict(room, plain, tables),
                None => context.compress(room, plain, LEVEL),
            };
            kept.take_if(|context| context.sizeof() > KEPT_CONTEXT_BYTES);
            length
        });
        out.truncate(start + length.expect("the output has room for any input"));
    }

    pub(super) fn has_dictionary(&self) -> bool {
        self.0.is_some()
    }
}

/// Expands what the [`Encoder`] with the same dictionary has compressed.
pub(super) struct Decoder(Option<DDict<'static>>);

impl Decoder {
    pub(super) fn expand(&self, compressed: &[u8]) -> Vec<u8> {
        let length = zstd_safe::get_frame_content_size(compressed).ok().flatten();
        let mut plain = Vec::with_capacity(length.expect("a frame states its size") as usize);
        let expanded = EXPANDING.with_borrow_mut(|context| match &self.0 {
            Some(dictionary) => context.decompress_using_ddict(&mut plain, compressed, dictionary),
            None => context.decompress(&mut plain, compressed),
        });
        expanded.expect("a value expands with the dictionary that compressed it");
        plain
    }
}

// Samples and dictionaries hold pieces of users' values, which must stay out of logs.

impl fmt::Debug for Samples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of samples", self.bytes.len())
    }
}

impl fmt::Debug for Encoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Encoder")
    }
}

impl fmt::Debug for Decoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Decoder")
    }
}
