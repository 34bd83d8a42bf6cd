//! A store's `CLIENT TRACKING` table: the connections that have cached each key, and those that listen for `BCAST` prefixes.

use super::split_map::SplitMap;
use bytes::Bytes;
use kevy_proto::ids::ConnectionId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The connections that listen for one prefix. A key change only clones the `Arc`, so its cost is independent of their number.
pub(crate) type Listeners = Arc<BTreeSet<ConnectionId>>;

/// The estimated memory overhead of one prefix of one listener.
const PREFIX_BYTES: usize = 256;

/// One store's state for client-side caching.
#[derive(Debug, Default)]
pub(crate) struct TrackingTable {
    /// The readers of each key, for up to `tracking-table-max-keys` keys. Closed connections stay listed until the key changes.
    readers: SplitMap<Readers>,
    /// The heap memory of the keys and reader sets, excluding the table itself.
    reader_bytes: usize,
    /// The total number of readers over all keys.
    items: usize,
    /// The listeners of each prefix. Every store has the same ones.
    listeners: BTreeMap<Bytes, Listeners>,
    longest_prefix: usize,
    listener_bytes: usize,
    prefixes_of: BTreeMap<ConnectionId, Vec<Bytes>>,
}

/// The connections that have cached one key. The common case of a single connection needs no allocation.
#[derive(Debug)]
enum Readers {
    One(ConnectionId),
    #[expect(
        clippy::box_collection,
        reason = "it keeps the slots of the table small"
    )]
    Many(Box<BTreeSet<ConnectionId>>),
}

impl Readers {
    /// Adds a connection that has cached the key. Returns whether it is new.
    fn insert(&mut self, reader: ConnectionId) -> bool {
        match self {
            Self::One(only) if *only == reader => false,
            Self::One(only) => {
                *self = Self::Many(Box::new([*only, reader].into()));
                true
            }
            Self::Many(all) => all.insert(reader),
        }
    }

    fn heap_bytes(&self) -> usize {
        /// The size of one `BTreeSet` node, which holds up to eleven connections. Larger sets are estimated with half-full nodes.
        const LEAST_SET_BYTES: usize = 136;
        match self {
            Self::One(_) => 0,
            Self::Many(all) => LEAST_SET_BYTES.max(all.len() * 5 / 2 * size_of::<ConnectionId>()),
        }
    }
}

/// Estimates the allocation size of a key.
fn key_bytes(key: &[u8]) -> usize {
    key.len().next_multiple_of(8)
}

impl TrackingTable {
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.readers.is_empty() && self.listeners.is_empty()
    }

    pub(crate) fn keys(&self) -> usize {
        self.readers.len()
    }

    pub(crate) fn items(&self) -> usize {
        self.items
    }

    pub(crate) fn prefixes(&self) -> usize {
        self.listeners.len()
    }

    /// Estimates the table's heap memory.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        // Do not count an empty table, which is small or about to be freed. Otherwise a server without keys could stay above `maxmemory`.
        self.readers.allocation_size() * usize::from(!self.readers.is_empty())
            + self.reader_bytes
            + self.listener_bytes
    }

    /// Frees a bounded amount of the table's unused memory. Returns whether there may be more.
    pub(crate) fn shrink(&mut self) -> bool {
        self.readers.shrink()
    }

    pub(crate) fn add_reader(&mut self, key: &[u8], reader: ConnectionId) {
        if let Some(readers) = self.readers.get_mut(key) {
            self.reader_bytes -= readers.heap_bytes();
            self.items += usize::from(readers.insert(reader));
            self.reader_bytes += readers.heap_bytes();
        } else {
            self.readers.insert(key.into(), Readers::One(reader));
            self.reader_bytes += key_bytes(key);
            self.items += 1;
        }
    }

    /// Stops tracking a key. Returns it with the connections that have cached it, in order.
    pub(crate) fn take_readers(&mut self, key: &[u8]) -> Option<(Bytes, Vec<ConnectionId>)> {
        let (key, readers) = self.readers.remove_entry(key)?;
        self.reader_bytes -= key_bytes(&key) + readers.heap_bytes();
        let readers = match readers {
            Readers::One(only) => vec![only],
            Readers::Many(all) => all.into_iter().collect(),
        };
        self.items -= readers.len();
        Some((key.into(), readers))
    }

    pub(crate) fn forget_readers(&mut self) {
        self.readers.clear();
        (self.items, self.reader_bytes) = (0, 0);
    }

    /// Picks a key to invalidate if more than `limit` keys are tracked.
    pub(crate) fn victim_above(&mut self, limit: usize) -> Option<Vec<u8>> {
        (self.keys() > limit).then(|| self.readers.any_key().map(<[u8]>::to_vec))?
    }

    pub(crate) fn add_listener(&mut self, listener: ConnectionId, prefixes: &[Bytes]) {
        for prefix in prefixes {
            self.longest_prefix = self.longest_prefix.max(prefix.len());
            if Arc::make_mut(self.listeners.entry(prefix.clone()).or_default()).insert(listener) {
                self.listener_bytes += PREFIX_BYTES + prefix.len();
                self.prefixes_of
                    .entry(listener)
                    .or_default()
                    .push(prefix.clone());
            }
        }
    }

    pub(crate) fn remove_listener(&mut self, listener: ConnectionId) {
        for prefix in self.prefixes_of.remove(&listener).unwrap_or_default() {
            self.listener_bytes -= PREFIX_BYTES + prefix.len();
            if let Some(listeners) = self.listeners.get_mut(&prefix) {
                Arc::make_mut(listeners).remove(&listener);
                if listeners.is_empty() {
                    self.listeners.remove(&prefix);
                }
            }
        }
        if self.listeners.is_empty() {
            self.longest_prefix = 0;
        }
    }

    /// The prefixes of `key` that have listeners.
    pub(crate) fn listeners(&self, key: &[u8]) -> impl Iterator<Item = (&Bytes, &Listeners)> {
        let lengths = 0..=key.len().min(self.longest_prefix);
        lengths.filter_map(|length| self.listeners.get_key_value(&key[..length]))
    }
}
