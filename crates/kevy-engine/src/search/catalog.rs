//! The indexes, aliases, dictionaries and cursors of one keyspace.

use super::builds::{Indexes, STEP_WORK};
use super::dictionaries::Dictionaries;
use super::documents::{Documents, is_document};
use super::maintained::{Build, Maintained};
use crate::Keyspace;
use crate::keyspace::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;
use kevy_proto::resp::RequestBuffer;
use kevy_search::{Cursors, Definition, Synonyms, WordList};

/// If a request changes more documents than this, those that it deletes leave the indexes in the background.
const MANY_CHANGES: usize = 256;
/// A request that advances a build in every shard takes about as long as this many steps in the background.
const STEPS_OF_A_REQUEST: usize = 4;
/// The memory of an alias, beside its name and that of its index.
const ALIAS_BYTES: usize = 128;

/// The caller must select database 0 in any keyspace that it passes to these methods.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    indexes: Indexes,
    /// The index of each alias. Invariant: that index exists.
    aliases: BTreeMap<Vec<u8>, Vec<u8>>,
    alias_bytes: usize,
    dictionaries: Dictionaries,
    /// The keys that the running command, transaction or script may have changed. Each is indexed once at its end.
    changed: BTreeSet<Vec<u8>>,
    /// The hashes that the last query indexed without their expired fields.
    with_expired_fields: BTreeSet<Vec<u8>>,
    /// The open cursors of `FT.AGGREGATE`. Only the first shard's catalog has any.
    cursors: Cursors,
}

fn alias_bytes(alias: &[u8], index: &[u8]) -> usize {
    ALIAS_BYTES + alias.len() + index.len()
}

impl Catalog {
    pub(crate) fn is_empty(&self) -> bool {
        self.indexes.iter().len() == 0 && self.dictionaries.bytes() == 0
    }

    pub(super) fn names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.indexes.iter().map(|index| index.definition().name())
    }

    pub(super) fn has_index(&self, name: &[u8]) -> bool {
        self.indexes.get(name).is_some()
    }

    /// The index with this name, or else with this alias.
    pub(super) fn get(&self, name: &[u8]) -> Option<&Maintained> {
        self.indexes
            .get(name)
            .or_else(|| self.indexes.get(self.aliases.get(name)?))
    }

    /// The definition of the index with this name or alias.
    fn resolve(&self, name: &[u8]) -> Option<Arc<Definition>> {
        self.get(name).map(|index| Arc::clone(index.definition()))
    }

    pub(super) fn change<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&mut Maintained) -> R,
    ) -> Option<R> {
        let definition = self.resolve(name)?;
        self.indexes.change(definition.name(), change)
    }

    pub(super) fn add(&mut self, definition: Definition, synonyms: Synonyms) {
        self.indexes
            .add(Maintained::new(Arc::new(definition), synonyms));
    }

    /// Gives an index further fields, and starts to index them for the existing keys.
    pub(super) fn extend(&mut self, definition: Definition, keyspace: &Keyspace) {
        let name = definition.name().to_vec();
        let build = self.indexes.change(&name, |index| {
            index.redefine(definition);
            index.build()
        });
        if build != Some(Build::Waiting) {
            self.indexes.begin_build(&name, keyspace);
        }
    }

    /// Removes an index and its aliases.
    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Maintained> {
        let removed = self.aliases.extract_if(.., |_, index| index == name);
        self.alias_bytes -= removed
            .map(|(alias, index)| alias_bytes(&alias, &index))
            .sum::<usize>();
        self.indexes.remove(name)
    }

    pub(super) fn aliases(&self) -> &BTreeMap<Vec<u8>, Vec<u8>> {
        &self.aliases
    }

    pub(super) fn set_alias(&mut self, alias: &[u8], index: &[u8]) {
        debug_assert!(self.has_index(index));
        self.remove_alias(alias);
        self.alias_bytes += alias_bytes(alias, index);
        self.aliases.insert(alias.to_vec(), index.to_vec());
    }

    pub(super) fn remove_alias(&mut self, alias: &[u8]) -> bool {
        let index = self.aliases.remove(alias);
        index
            .inspect(|index| self.alias_bytes -= alias_bytes(alias, index))
            .is_some()
    }

    pub(super) fn dictionary(&self, name: &[u8]) -> Option<WordList> {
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
        let aliases = self.aliases.iter().map(|(alias, index)| {
            RequestBuffer::from_slices([&b"FT.ALIASUPDATE"[..], alias, index])
        });
        (self.indexes.iter().map(Maintained::to_command))
            .chain(aliases)
            .chain(self.dictionaries.definitions())
            .collect()
    }

    pub(crate) fn prefixes(&self, name: &[u8]) -> Option<&[Vec<u8>]> {
        Some(self.get(name)?.definition().prefixes())
    }

    /// A catalog with the same definitions and aliases, whose indexes wait to be built.
    pub(crate) fn unbuilt(&self) -> Self {
        let mut indexes = Indexes::default();
        self.indexes
            .iter()
            .for_each(|index| indexes.add(index.unbuilt()));
        Self {
            indexes,
            aliases: self.aliases.clone(),
            alias_bytes: self.alias_bytes,
            dictionaries: self.dictionaries.clone(),
            ..Self::default()
        }
    }

    /// The memory that counts towards `maxmemory`. Cursors have a budget of their own.
    pub(crate) fn bytes(&self) -> usize {
        self.indexes.bytes() + self.alias_bytes + self.dictionaries.bytes()
    }

    /// Returns and resets the estimated microseconds that the indexes have spent on changing their HNSW graphs.
    pub(crate) fn take_graph_work(&mut self) -> usize {
        self.indexes.take_graph_work()
    }

    /// Notes that `entry` is about to be added, changed or removed.
    #[inline(never)]
    pub(crate) fn note_change(&mut self, entry: &Entry) {
        let key = entry.key();
        if is_document(entry) && !self.changed.contains(key) && self.indexes.follow(key) {
            self.changed.insert(key.to_vec());
        }
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Indexes the documents that have changed.
    pub(crate) fn update(&mut self, keyspace: &Keyspace) {
        let is_many = self.changed.len() > MANY_CHANGES;
        while let Some(key) = self.changed.pop_first() {
            self.indexes
                .update(&key, Documents::timeless(keyspace), is_many);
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
            self.indexes
                .update(key, Documents { keyspace, now_ms }, false);
        }
        self.with_expired_fields = now;
    }

    /// Takes one step of compacting an index. Returns false if none needs that.
    pub(crate) fn compact_any(&mut self, keyspace: &Keyspace) -> bool {
        self.indexes
            .change_any(|index| index.compact(keyspace, STEP_WORK / 4))
    }

    pub(crate) fn is_crowded(&mut self, name: &[u8], keyspace: &Keyspace) -> bool {
        self.change(name, |index| index.is_crowded(keyspace)) == Some(true)
    }

    pub(crate) fn is_building(&self, name: &[u8]) -> bool {
        self.get(name)
            .is_some_and(|index| index.build() != Build::Done)
    }

    pub(crate) fn is_building_any(&self) -> bool {
        self.indexes
            .iter()
            .any(|index| index.build() != Build::Done)
    }

    pub(crate) fn ready_fields(&self, name: &[u8]) -> Option<usize> {
        self.get(name)?.ready_fields()
    }

    /// The fraction of the keys that the build of an index has passed.
    pub(super) fn progress(&self, index: &Maintained) -> f64 {
        self.indexes.progress(index)
    }

    /// Indexes a few more of the existing keys, if the index `name` is still being built. A request does this in every shard.
    pub(crate) fn advance(&mut self, name: &[u8], keyspace: &Keyspace) {
        let share = STEPS_OF_A_REQUEST * STEP_WORK / usize::from(keyspace.partition().count);
        if let Some(definition) = self.resolve(name) {
            self.indexes
                .advance(definition.name(), keyspace, share.clamp(1, STEP_WORK));
        }
    }

    /// Advances one of the indexes that are still being built. Returns false if all are complete.
    pub(crate) fn advance_any(&mut self, keyspace: &Keyspace) -> bool {
        self.indexes.advance_any(keyspace)
    }

    pub(crate) fn set_saving(&mut self, is_saving: bool) {
        self.indexes.change_any(|index| {
            index.set_saving(is_saving);
            false
        });
    }

    /// Serializes the next chunk of an HNSW graph for the running snapshot, and returns it with its index's name. Returns `None` after
    /// the last.
    pub(crate) fn save_graphs(&mut self, keyspace: &Keyspace) -> Option<(Vec<u8>, Vec<u8>)> {
        let name = self
            .indexes
            .iter()
            .find(|index| index.is_saving())?
            .definition()
            .name()
            .to_vec();
        let piece = self.indexes.change(&name, Maintained::save_graphs)?;
        if piece.is_none() {
            self.indexes.advance(&name, keyspace, STEP_WORK);
        }
        Some((name, piece.unwrap_or_default()))
    }

    pub(crate) fn load_graphs(&mut self, name: &[u8], piece: &[u8]) {
        self.indexes.change(name, |index| index.load_graphs(piece));
    }
}
