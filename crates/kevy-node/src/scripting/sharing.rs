//! Members with scopes share their function libraries and the definitions of their search indexes. For each name the last change wins.

use super::{Scripts, SharedLibraries};
use bytes::{Bytes, BytesMut};
use kevy_engine::{Keyspace, search};
use kevy_proto::resp::{ErrorReply, RequestBuffer, RespVersion};
use std::collections::BTreeMap;

/// How many deleted libraries are remembered for members that are down.
const MAX_DELETED: usize = 4096;

/// The last change of a library.
#[derive(Debug)]
pub(crate) struct LibraryChange {
    pub(crate) name: String,
    /// The time of the change in Unix microseconds, or 0 if it is unknown because every member has restarted since.
    pub(crate) at: u64,
    /// The library's source, or `None` if it was deleted.
    pub(crate) code: Option<Bytes>,
}

impl LibraryChange {
    /// Whether this change is to a search index or an alias instead of a library. Their names start with `FT.`, and a library's name
    /// cannot contain a dot.
    pub(crate) fn is_definition(&self) -> bool {
        self.name.starts_with("FT.")
    }
}

/// A copy of the stores' index definitions, which can be read without a latch.
#[derive(Debug, Default)]
pub(super) struct Definitions {
    version: u64,
    /// The encoded command that defines each index or alias, keyed by the command's name and first argument.
    texts: BTreeMap<String, Bytes>,
    /// The key prefixes of each index and alias.
    prefixes: BTreeMap<Vec<u8>, Vec<Vec<u8>>>,
}

impl SharedLibraries {
    fn text(&self, name: &str) -> Option<&Bytes> {
        self.texts
            .get(name)
            .or_else(|| self.definitions.texts.get(name))
    }

    /// Records the time of a library's change. It is always later than the previous one, even if the clocks disagree.
    pub(super) fn note_change(&mut self, name: &str, at: u64) {
        let after = self.changed_at.get(name).map_or(0, |before| before + 1);
        self.changed_at.insert(name.into(), at.max(after));
        if self.changed_at.len() > self.texts.len() + self.definitions.texts.len() + MAX_DELETED {
            let deleted = (self.changed_at.iter()).filter(|(name, _)| self.text(name).is_none());
            let oldest = deleted
                .min_by_key(|(_, at)| **at)
                .map(|(name, _)| name.clone());
            self.changed_at.remove(&oldest.unwrap_or_default());
        }
    }

    fn last_change(&self, name: &str) -> LibraryChange {
        LibraryChange {
            name: name.into(),
            at: self.changed_at.get(name).copied().unwrap_or(0),
            code: self.text(name).cloned(),
        }
    }
}

impl Scripts {
    pub(crate) fn has_library_changes(&self) -> bool {
        let shared = self.shared.libraries.lock();
        !shared.texts.is_empty()
            || !shared.changed_at.is_empty()
            || !shared.definitions.texts.is_empty()
    }

    /// Returns the version of the libraries and the last change of each, or `None` if the version still equals `known`.
    pub(crate) fn library_changes(&self, known: Option<u64>) -> Option<(u64, Vec<LibraryChange>)> {
        let shared = self.shared.libraries.lock();
        let deleted = (shared.changed_at.keys()).filter(|name| shared.text(name).is_none());
        // Deletions first: another library may have taken over the names of their functions.
        let changes = deleted.chain(shared.texts.keys());
        // Reverse the sort order, so that `FT.CREATE` is sent before the `FT.ALIAS...` commands that refer to its index.
        let changes = changes.chain(shared.definitions.texts.keys().rev());
        let version = shared.version + shared.definitions.version;
        (known != Some(version)).then(|| {
            (
                version,
                changes.map(|name| shared.last_change(name)).collect(),
            )
        })
    }

    /// Updates the shared copy of the search index definitions from `keyspace`. If `at` is given, it is recorded as the time of each
    /// changed definition, so that members can tell which version is newer.
    pub(crate) fn mirror_definitions(&self, keyspace: &Keyspace, at: Option<u64>) {
        let (mut shared, mut new) = (self.shared.libraries.lock(), Definitions::default());
        for definition in keyspace.index_definitions() {
            let (verb, name) = (definition.args().at(0), definition.args().at(1));
            new.texts.insert(
                format!("{} {}", verb.escape_ascii(), name.escape_ascii()),
                search::encode(&definition),
            );
            new.prefixes.insert(
                name.to_vec(),
                keyspace.index_prefixes(name).unwrap_or_default().to_vec(),
            );
        }
        let old = &shared.definitions;
        let removed = old
            .texts
            .keys()
            .filter(|name| !new.texts.contains_key(*name));
        let changed = new
            .texts
            .keys()
            .filter(|name| old.texts.get(*name) != new.texts.get(*name));
        let names: Vec<String> = removed.chain(changed).cloned().collect();
        new.version = old.version + names.len() as u64;
        shared.definitions = new;
        if let Some(at) = at {
            names.iter().for_each(|name| shared.note_change(name, at));
        }
    }

    /// The key prefixes of the index with this name or alias. An unknown index has none.
    pub(crate) fn index_prefixes(&self, name: &[u8]) -> Vec<Vec<u8>> {
        self.shared
            .libraries
            .lock()
            .definitions
            .prefixes
            .get(name)
            .cloned()
            .unwrap_or_default()
    }

    pub(crate) fn note_adopted(&self, theirs: &LibraryChange) {
        self.shared
            .libraries
            .lock()
            .note_change(&theirs.name, theirs.at);
    }

    /// Compares another member's version of a library or index with the local one, and returns the local one if `theirs` must replace it.
    /// Otherwise the error says whether the conflict is resolved: it is false if neither version has a timestamp and they differ.
    pub(crate) fn outdated_by(&self, theirs: &LibraryChange) -> Result<LibraryChange, bool> {
        let mut shared = self.shared.libraries.lock();
        let own = shared.last_change(&theirs.name);
        if theirs.at == 0 && own.at == 0 && own.code.is_some() {
            return Err(own.code == theirs.code);
        }
        // Equal timestamps are ordered by source, so that all members choose the same winner.
        if (theirs.at, &theirs.code) <= (own.at, &own.code) {
            return Err(true);
        }
        if theirs.code == own.code {
            shared.note_change(&theirs.name, theirs.at);
            return Err(true);
        }
        Ok(own)
    }

    /// Applies another member's library change if it is newer than the local one, and appends its effects to `logged`.
    /// Returns false if the sources differ and neither has a timestamp.
    pub(crate) fn adopt_library(
        &mut self,
        theirs: &LibraryChange,
        logged: &mut Vec<RequestBuffer>,
    ) -> Result<bool, ErrorReply> {
        let own = match self.outdated_by(theirs) {
            Ok(own) => own,
            Err(is_settled) => return Ok(is_settled),
        };
        let mut change = |verb: &str, words: &[&[u8]], at| {
            let request = RequestBuffer::from_slices([&[&b"FUNCTION"[..]], words].concat());
            let (how, reply) = ((verb, true, at), &mut BytesMut::new());
            self.change_libraries(how, request.args(), RespVersion::V2, reply, logged)
        };
        let delete: [&[u8]; 2] = [b"DELETE", theirs.name.as_bytes()];
        let Some(code) = &theirs.code else {
            return change("delete", &delete, Some(theirs.at)).map(|()| true);
        };
        let loaded = change("load", &[b"LOAD", b"REPLACE", code], Some(theirs.at));
        if loaded.is_err() && own.code.is_some() {
            // Two libraries may have swapped a function name. Deleting the outdated library lets both load when they are sent again.
            change("delete", &delete, None)?;
        }
        loaded.map(|()| true)
    }
}
