//! The interface between a keyspace and the codec that compresses its values in memory (decision 0034).
//!
//! The engine is `no_std`, so its host supplies the [`Codec`]. The keyspace chooses the values, and the codec chooses the dictionaries.
//! These items are for kevy's own crates, and may change in any release.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Debug;
use core::panic::{RefUnwindSafe, UnwindSafe};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

pub use crate::keyspace::compressed::stored_bytes;

/// Shorter values are not compressed, because the gain would hardly pay for the header.
pub const SHORTEST_BYTES: usize = 128;
/// Longer values are not compressed, because each read would delay the shard's other clients.
pub const LONGEST_BYTES: usize = 256 * 1024;
/// A step ends after work that takes as long as compressing this many bytes, which is about 0.2 ms.
pub const STEP_BYTES: usize = 40 * 1024;
/// A value stays compressed only if that saves its memory divided by this number.
const SAVED_PART: usize = 8;

/// The type of a compressed value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A string.
    String,
    /// A small hash.
    Hash,
    /// A JSON document.
    Json,
}

/// Which values a keyspace compresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// None. Those that are compressed become plain as memory allows.
    Off,
    /// Those that are rarely used, in background steps.
    RarelyUsed,
    /// All that can be compressed, after every command, even if they grow. This is for tests.
    Eager,
}

/// Why a compression step runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// Memory is not short.
    Background,
    /// Keys would be evicted otherwise, or a data set is being loaded.
    Memory,
    /// Writes would be refused otherwise, so values that are used often are compressed too.
    LastResort,
}

/// Compresses the values of one keyspace.
pub trait Codec: Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Appends the compressed form of `plain` to `out`, and returns the dictionary that expands it. `is_new` is false for a value that
    /// was compressed before, with a dictionary that is outdated now.
    fn compress(
        &mut self,
        kind: Kind,
        plain: &[u8],
        is_new: bool,
        out: &mut Vec<u8>,
    ) -> Arc<Dictionary>;

    /// Does periodic work. The codec may want samples afterwards.
    fn tend(&mut self);

    /// A number that changes whenever a dictionary is replaced by a better one.
    fn generation(&self) -> u64;

    /// The class of values that the codec wants to train a dictionary with. The keyspace then offers its values in a random order.
    fn wanted_class(&self) -> Option<u8>;

    /// Offers a value as a sample. The codec ignores one of another class.
    fn offer(&mut self, kind: Kind, plain: &[u8]);

    /// Tells the codec that the keyspace offers no more values.
    fn end_samples(&mut self);

    /// Trains at once if samples wait for it, because memory is short.
    fn hurry(&mut self);
}

/// Expands the values that were compressed with one dictionary.
pub trait Expander: Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Returns the bytes that were compressed to `compressed`.
    fn expand(&self, compressed: &[u8]) -> Vec<u8>;
}

/// A dictionary, which lives as long as a value needs it, and the totals of those values.
#[derive(Debug)]
pub struct Dictionary {
    expander: Box<dyn Expander>,
    /// The codec's number for the values that this dictionary suits.
    class: u8,
    is_outdated: AtomicBool,
    counters: Counters,
}

/// The alignment keeps the counters, which all shards write, off the cache line that every expansion reads.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Counters {
    values: AtomicU64,
    plain_bytes: AtomicU64,
    stored_bytes: AtomicU64,
}

/// The number of compressed values, and the memory that they would take and do take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of values.
    pub values: u64,
    /// Their memory without compression.
    pub plain_bytes: u64,
    /// Their memory with compression.
    pub stored_bytes: u64,
}

impl Totals {
    /// Adds two totals.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            values: self.values + other.values,
            plain_bytes: self.plain_bytes + other.plain_bytes,
            stored_bytes: self.stored_bytes + other.stored_bytes,
        }
    }
}

impl Dictionary {
    /// Creates a dictionary that no value uses yet.
    pub fn new(class: u8, expander: impl Expander + 'static) -> Arc<Self> {
        Arc::new(Self {
            expander: Box::new(expander),
            class,
            is_outdated: AtomicBool::new(false),
            counters: Counters::default(),
        })
    }

    /// The totals of the values that use this dictionary.
    pub fn totals(&self) -> Totals {
        Totals {
            values: self.counters.values.load(Relaxed),
            plain_bytes: self.counters.plain_bytes.load(Relaxed),
            stored_bytes: self.counters.stored_bytes.load(Relaxed),
        }
    }

    /// Asks all keyspaces to compress this dictionary's values again, or withdraws that request. After asking, the codec must change its
    /// generation.
    pub fn set_outdated(&self, is_outdated: bool) {
        self.is_outdated.store(is_outdated, Relaxed);
    }

    pub(crate) fn class(&self) -> u8 {
        self.class
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.is_outdated.load(Relaxed)
    }

    pub(crate) fn expand(&self, compressed: &[u8]) -> Vec<u8> {
        self.expander.expand(compressed)
    }

    /// Adds a value to the totals, or subtracts it if `sign` is -1.
    pub(crate) fn count(&self, sign: i64, plain_bytes: usize, stored_bytes: usize) {
        let add = |counter: &AtomicU64, amount: usize| {
            counter.fetch_add((sign * amount as i64) as u64, Relaxed);
        };
        add(&self.counters.values, 1);
        add(&self.counters.plain_bytes, plain_bytes);
        add(&self.counters.stored_bytes, stored_bytes);
    }
}

/// Whether it pays to keep a key in `stored_bytes` of memory that would take `plain_bytes`.
pub fn is_worthwhile(plain_bytes: usize, stored_bytes: usize) -> bool {
    stored_bytes <= plain_bytes - plain_bytes / SAVED_PART
}

/// Whether a value looks compressed or encrypted already. The test reads 128 of its bytes: random data has about 101 distinct ones
/// among them, and text has at most 65.
pub fn looks_random(value: &[u8]) -> bool {
    const RUN_BYTES: usize = SHORTEST_BYTES / 4;
    const MOST_DISTINCT: u32 = 88;
    if value.len() < SHORTEST_BYTES {
        return false;
    }
    let mut seen = [0_u64; 4];
    for run in 0..4 {
        let start = (value.len() - RUN_BYTES) * run / 3;
        for byte in &value[start..start + RUN_BYTES] {
            seen[usize::from(byte >> 6)] |= 1 << (byte & 63);
        }
    }
    seen.iter().map(|word| word.count_ones()).sum::<u32>() > MOST_DISTINCT
}
