//! The indexes and aliases of one keyspace.

use super::dictionaries::Dictionaries;
use super::documents::{Documents, is_document};
use super::maintained::{Maintained, STEP_WORK};
use crate::Keyspace;
use crate::keyspace::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::{replace, take};
use kevy_proto::resp::RequestBuffer;
use kevy_search::{Cursors, Definition};

/// The caller must select database 0 in any keyspace that it passes to these methods.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    indexes: BTreeMap<Vec<u8>, Maintained>,
    /// The index of each alias. Invariant: that index exists.
    aliases: BTreeMap<Vec<u8>, Vec<u8>>,
    dictionaries: Dictionaries,
    /// The keys that the running command, transaction or script may have changed. Each is indexed once at its end.
    changed: BTreeSet<Vec<u8>>,
    /// The hashes that the last query indexed without their expired fields.
    with_expired_fields: BTreeSet<Vec<u8>>,
    /// Chooses the index whose build advances next. Builds take turns, so that a large index does not hold up a small one.
    steps: usize,
    /// The open cursors of `FT.AGGREGATE`. Only the first shard's catalog has any.
    cursors: Cursors,
}

impl Catalog {
    pub(crate) fn is_empty(&self) -> bool {
        self.indexes.is_empty() && self.dictionaries.bytes() == 0
    }

    pub(super) fn names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.indexes.keys().map(Vec::as_slice)
    }

    pub(super) fn has_index(&self, name: &[u8]) -> bool {
        self.indexes.contains_key(name)
    }

    /// The index with this name, or else with this alias.
    pub(super) fn get(&self, name: &[u8]) -> Option<&Maintained> {
        self.indexes
            .get(name)
            .or_else(|| self.indexes.get(self.aliases.get(name)?))
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut Maintained> {
        let name = if self.has_index(name) {
            name
        } else {
            self.aliases.get(name)?
        };
        self.indexes.get_mut(name)
    }

    pub(super) fn add(&mut self, definition: Definition) -> &mut Maintained {
        debug_assert!(!self.has_index(definition.name()));
        self.indexes
            .entry(definition.name().to_vec())
            .or_insert(Maintained::new(Arc::new(definition)))
    }

    /// Removes an index and its aliases.
    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Maintained> {
        self.aliases.retain(|_, index| index != name);
        self.indexes.remove(name)
    }

    pub(super) fn aliases(&self) -> &BTreeMap<Vec<u8>, Vec<u8>> {
        &self.aliases
    }

    pub(super) fn set_alias(&mut self, alias: &[u8], index: &[u8]) {
        debug_assert!(self.has_index(index));
        self.aliases.insert(alias.to_vec(), index.to_vec());
    }

    pub(super) fn remove_alias(&mut self, alias: &[u8]) -> bool {
        self.aliases.remove(alias).is_some()
    }

    pub(super) fn dictionary(&self, name: &[u8]) -> Option<Vec<Vec<u8>>> {
        self.dictionaries.words(name)
    }

    pub(super) fn dictionaries(&mut self) -> &mut Dictionaries {
        &mut self.dictionaries
    }

    pub(crate) fn cursors(&mut self) -> &mut Cursors {
        &mut self.cursors
    }

    /// The requests that create all indexes, and then all aliases and dictionaries.
    pub(crate) fn definitions(&self) -> Vec<RequestBuffer> {
        let indexes = self
            .indexes
            .values()
            .map(|index| index.definition().to_command());
        let aliases = self.aliases.iter().map(|(alias, index)| {
            RequestBuffer::from_slices([&b"FT.ALIASUPDATE"[..], alias, index])
        });
        indexes
            .chain(aliases)
            .chain(self.dictionaries.definitions())
            .collect()
    }

    pub(crate) fn prefixes(&self, name: &[u8]) -> Option<&[Vec<u8>]> {
        Some(self.get(name)?.definition().prefixes())
    }

    /// A catalog with the same definitions and aliases, whose indexes wait to be built.
    pub(crate) fn unbuilt(&self) -> Self {
        let fresh = self.indexes.iter().map(|(name, index)| {
            (
                name.clone(),
                Maintained::new(Arc::clone(index.definition())),
            )
        });
        Self {
            indexes: fresh.collect(),
            aliases: self.aliases.clone(),
            dictionaries: self.dictionaries.clone(),
            ..Self::default()
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.indexes.values().map(Maintained::bytes).sum::<usize>()
            + self.dictionaries.bytes()
            + self.cursors.heap_bytes()
    }

    /// Returns and resets the estimated microseconds that the indexes have spent on changing their HNSW graphs.
    pub(crate) fn take_graph_work(&mut self) -> usize {
        self.indexes
            .values_mut()
            .map(Maintained::take_graph_work)
            .sum()
    }

    /// Notes that `entry` is about to be added, changed or removed.
    #[inline(never)]
    pub(crate) fn note_change(&mut self, entry: &Entry) {
        let key = entry.key();
        if is_document(entry)
            && !self.changed.contains(key)
            && self.indexes.values().any(|index| index.follows(key))
        {
            self.changed.insert(key.to_vec());
        }
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Indexes the documents that have changed.
    pub(crate) fn update(&mut self, keyspace: &Keyspace) {
        while let Some(key) = self.changed.pop_first() {
            self.update_key(&key, Documents::timeless(keyspace));
        }
    }

    /// Prepares the indexes for a query at `now_ms`: applies pending changes, and takes expired hash fields out.
    pub(super) fn update_at(&mut self, keyspace: &Keyspace, now_ms: i64) {
        self.update(keyspace);
        // An expired field stays in its hash until expiry reaches it, or the primary deletes it. The hashes of the last query
        // are indexed again too, in case the clock was set back.
        let (before, now) = (
            take(&mut self.with_expired_fields),
            keyspace.hashes_with_expired_fields(now_ms),
        );
        for key in now.union(&before) {
            self.update_key(key, Documents { keyspace, now_ms });
        }
        self.with_expired_fields = now;
    }

    fn update_key(&mut self, key: &[u8], documents: Documents<'_>) {
        for index in self.indexes.values_mut().filter(|index| index.follows(key)) {
            index.update(key, documents);
        }
    }

    /// Takes one step of merging the layers of an index. Returns false if none has any to merge.
    pub(crate) fn compact_any(&mut self, keyspace: &Keyspace) -> bool {
        (self.indexes.values_mut()).any(|index| index.compact(keyspace, STEP_WORK / 4))
    }

    pub(crate) fn is_crowded(&mut self, name: &[u8], keyspace: &Keyspace) -> bool {
        (self.get_mut(name)).is_some_and(|index| index.is_crowded(keyspace))
    }

    pub(crate) fn is_building(&self, name: &[u8]) -> bool {
        self.get(name).is_some_and(|index| !index.is_built())
    }

    /// Indexes a few more of the existing keys, if the index `name` is still being built.
    pub(crate) fn advance(&mut self, name: &[u8], keyspace: &Keyspace) {
        if let Some(index) = self.get_mut(name) {
            index.advance(keyspace);
        }
    }

    /// Advances one of the indexes that are still being built. Returns false if all are complete.
    pub(crate) fn advance_any(&mut self, keyspace: &Keyspace) -> bool {
        let mut building: Vec<_> = self
            .indexes
            .values_mut()
            .filter(|index| !index.is_built())
            .collect();
        let next = self.steps.wrapping_add(1);
        let turn = replace(&mut self.steps, next).checked_rem(building.len());
        turn.inspect(|turn| building[*turn].advance(keyspace))
            .is_some()
    }

    pub(crate) fn set_saving(&mut self, is_saving: bool) {
        self.indexes
            .values_mut()
            .for_each(|index| index.set_saving(is_saving));
    }

    /// Serializes the next chunk of an HNSW graph for the running snapshot, and returns it with its index's name. Returns `None` after
    /// the last.
    pub(crate) fn save_graphs(&mut self, keyspace: &Keyspace) -> Option<(Vec<u8>, Vec<u8>)> {
        self.indexes.iter_mut().find_map(|(name, index)| {
            index
                .save_graphs(keyspace)
                .map(|piece| (name.clone(), piece))
        })
    }

    pub(crate) fn load_graphs(&mut self, name: &[u8], piece: &[u8]) {
        if let Some(index) = self.indexes.get_mut(name) {
            index.load_graphs(piece);
        }
    }
}
