//! Who has cached which keys of a store, and who listens for prefixes.

use bytes::Bytes;
use foldhash::quality::FixedState;
use hashbrown::HashMap;
use kevy_proto::ids::ConnectionId;
use std::collections::{BTreeMap, BTreeSet};

/// This part of the keys is chosen to go at a time.
const VICTIMS_PART: usize = 64;

/// What one store knows for client-side caches.
#[derive(Debug, Default)]
pub(crate) struct TrackingTable {
    /// `tracking-table-max-keys` bounds the keys. Connections that are gone stay until the key changes.
    readers: HashMap<Bytes, BTreeSet<ConnectionId>, FixedState>,
    /// Readers of all keys together.
    items: usize,
    /// The same in every store.
    listeners: BTreeMap<Bytes, BTreeSet<ConnectionId>>,
    longest_prefix: usize,
    prefixes_of: BTreeMap<ConnectionId, Vec<Bytes>>,
    /// The keys that go next. Finding the first of a hash table gets slower with each that is removed.
    victims: Vec<Bytes>,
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

    pub(crate) fn add_reader(&mut self, key: &[u8], reader: ConnectionId) {
        let readers = match self.readers.get_mut(key) {
            Some(readers) => readers,
            None => self.readers.entry(Bytes::copy_from_slice(key)).or_default(),
        };
        self.items += usize::from(readers.insert(reader));
    }

    pub(crate) fn take_readers(&mut self, key: &[u8]) -> Option<(Bytes, BTreeSet<ConnectionId>)> {
        let removed = self.readers.remove_entry(key)?;
        self.items -= removed.1.len();
        Some(removed)
    }

    pub(crate) fn forget_readers(&mut self) {
        self.readers = HashMap::default();
        (self.items, self.victims) = (0, Vec::new());
    }

    /// A key to give up, if there are more than `limit`.
    pub(crate) fn victim_above(&mut self, limit: usize) -> Option<Bytes> {
        while self.keys() > limit {
            match self.victims.pop() {
                Some(key) if self.readers.contains_key(&key) => return Some(key),
                Some(_) => {}
                None => {
                    let count = self.readers.capacity().div_ceil(VICTIMS_PART);
                    self.victims
                        .extend(self.readers.keys().take(count).cloned());
                }
            }
        }
        None
    }

    pub(crate) fn add_listener(&mut self, listener: ConnectionId, prefixes: &[Bytes]) {
        for prefix in prefixes {
            self.longest_prefix = self.longest_prefix.max(prefix.len());
            if self
                .listeners
                .entry(prefix.clone())
                .or_default()
                .insert(listener)
            {
                self.prefixes_of
                    .entry(listener)
                    .or_default()
                    .push(prefix.clone());
            }
        }
    }

    pub(crate) fn remove_listener(&mut self, listener: ConnectionId) {
        for prefix in self.prefixes_of.remove(&listener).unwrap_or_default() {
            if let Some(listeners) = self.listeners.get_mut(&prefix) {
                listeners.remove(&listener);
                if listeners.is_empty() {
                    self.listeners.remove(&prefix);
                }
            }
        }
        if self.listeners.is_empty() {
            self.longest_prefix = 0;
        }
    }

    /// Who listens for a prefix of `key`, and for which.
    pub(crate) fn listeners(&self, key: &[u8]) -> impl Iterator<Item = (ConnectionId, &Bytes)> {
        let lengths = 0..=key.len().min(self.longest_prefix);
        let found = lengths.filter_map(|length| self.listeners.get_key_value(&key[..length]));
        found.flat_map(|(prefix, listeners)| {
            listeners.iter().map(move |listener| (*listener, prefix))
        })
    }
}
