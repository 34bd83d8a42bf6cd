//! Values that are collections: what a key may hold besides a string.
//!
//! Each type is a [`Collection`]. Commands read it through
//! [`Keyspace::collection`](crate::Keyspace::collection), and change it through
//! [`Keyspace::edit`](crate::Keyspace::edit) or
//! [`Keyspace::edit_or_create`](crate::Keyspace::edit_or_create). If a change leaves the collection
//! empty, its key is deleted.

mod batch;
pub(crate) mod capture;

pub mod hash;
pub mod list;
pub mod set;
pub mod sorted_set;
pub mod stream;
pub(crate) mod string;

pub(crate) use batch::emit_in_batches;
pub use hash::Hash;
pub use list::{End, List};
pub(crate) use set::Member;
pub use set::Set;
pub use sorted_set::SortedSet;
pub use stream::Stream;

use crate::Effects;
use crate::keyspace::{Encoding, Value};

/// A type of value that is a collection.
pub trait Collection: Sized {
    /// Whether small collections of this type may be compressed in memory.
    const IS_COMPRESSIBLE: bool = false;

    /// The collection in `value`, if it is of this type.
    fn view(value: &Value) -> Option<&Self>;

    /// Like [`Collection::view`], but returns a mutable reference.
    fn view_mut(value: &mut Value) -> Option<&mut Self>;

    /// Returns the list if `Self` is [`List`], and otherwise `None`. Very short lists are stored without a [`Value`]
    /// around them, so [`Collection::view`] cannot reach them.
    #[inline]
    fn view_list(_list: &List) -> Option<&Self> {
        None
    }

    /// Like [`Collection::view_list`], but returns a mutable reference.
    #[inline]
    fn view_list_mut(_list: &mut List) -> Option<&mut Self> {
        None
    }

    /// The value that holds this collection.
    fn into_value(self) -> Value;

    /// Whether the collection is empty, so that its key must be deleted. Always false for a stream, which may exist without entries.
    fn is_vacant(&self) -> bool;

    /// How it is stored, as `OBJECT ENCODING` says.
    fn encoding(&self) -> Encoding;

    /// Bytes it holds on the heap, an estimate in constant time.
    fn heap_bytes(&self) -> usize;

    /// The earliest deadline of a hash field, in Unix milliseconds. This takes constant time, except for small collections.
    fn next_deadline(&self) -> Option<i64> {
        None
    }

    /// Converts back to the compact representation if few elements are left. The keyspace calls
    /// this after each change.
    #[inline]
    fn shrink_to_fit(&mut self, _limits: &EncodingLimits) {}

    /// Emits the commands that rebuild the collection under `key`, assuming that the key does not
    /// exist.
    fn emit_rebuild(&self, key: &[u8], effects: &mut Effects);
}

/// A hash, set or sorted set that exceeds Redis's listpack limits reports `hashtable` or `skiplist`
/// from then on. But a table costs hundreds of bytes, so it is still stored compactly up to this
/// many elements and bytes.
pub const OUTGROWN_ELEMENTS: usize = 32;
/// The limit in bytes that goes with [`OUTGROWN_ELEMENTS`].
pub const OUTGROWN_BYTES: usize = 8192;

/// Whether a collection beyond Redis's listpack limits is still stored in one allocation.
/// `most_len` is its `*-max-listpack-entries` setting.
#[inline]
fn stays_compact(len: usize, bytes: usize, most_len: usize) -> bool {
    len <= OUTGROWN_ELEMENTS.min(most_len) && bytes <= OUTGROWN_BYTES
}

/// Whether a table has shrunk enough to be stored in one allocation again. The limits are lower
/// than in [`stays_compact`], to avoid repeated conversions.
#[inline]
fn becomes_compact(len: usize, bytes: impl FnOnce() -> usize, most_len: usize) -> bool {
    len <= OUTGROWN_ELEMENTS / 4 && 4 * len <= most_len && stays_compact(0, 2 * bytes(), most_len)
}

/// Up to which sizes collections are stored compactly: Redis's directives of the same names, with its defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodingLimits {
    /// `list-max-listpack-size`: positive: elements; -1 to -5: 4, 8, 16, 32, 64 KiB.
    pub list_max_listpack_size: i64,
    /// `hash-max-listpack-entries`.
    pub hash_max_listpack_entries: usize,
    /// `hash-max-listpack-value`, bytes.
    pub hash_max_listpack_value: usize,
    /// `set-max-intset-entries`.
    pub set_max_intset_entries: usize,
    /// `set-max-listpack-entries`.
    pub set_max_listpack_entries: usize,
    /// `set-max-listpack-value`, bytes.
    pub set_max_listpack_value: usize,
    /// `zset-max-listpack-entries`.
    pub zset_max_listpack_entries: usize,
    /// `zset-max-listpack-value`, bytes.
    pub zset_max_listpack_value: usize,
    /// `hll-sparse-max-bytes`.
    pub hll_sparse_max_bytes: usize,
    /// `stream-node-max-bytes`.
    pub stream_node_max_bytes: usize,
    /// `stream-node-max-entries`.
    pub stream_node_max_entries: usize,
    /// `stream-idmp-duration` and `stream-idmp-maxsize`.
    pub stream_retention: stream::Retention,
    /// What the hash functions of large values are seeded with: the keyspace sets it to its own seed.
    pub hash_seed: u64,
}

impl Default for EncodingLimits {
    fn default() -> Self {
        Self {
            list_max_listpack_size: -2,
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
            hll_sparse_max_bytes: 3000,
            stream_node_max_bytes: 4096,
            stream_node_max_entries: 100,
            stream_retention: stream::Retention::DEFAULT,
            hash_seed: 0,
        }
    }
}

/// Whether the names of a small collection's `elements` all differ.
fn are_distinct<'a, T>(elements: &[T], name_of: impl Fn(&T) -> &'a [u8]) -> bool {
    // `seen` is a Bloom filter: a name is compared with the earlier names only if its bit is
    // already set.
    let mut seen = [0_u64; 16];
    elements.iter().map(&name_of).enumerate().all(|(at, name)| {
        let hash = core::hash::BuildHasher::hash_one(&foldhash::fast::FixedState::default(), name);
        let (word, bit) = (&mut seen[(hash >> 60) as usize], 1 << (hash % 64));
        let is_new = *word & bit == 0
            || elements[..at]
                .iter()
                .all(|earlier| name_of(earlier) != name);
        *word |= bit;
        is_new
    })
}
