//! Members with scopes share their function libraries. For each name the last change wins.

use super::{Scripts, SharedLibraries};
use bytes::{Bytes, BytesMut};
use kevy_proto::resp::{ErrorReply, RequestBuffer, RespVersion};

/// How many deleted libraries are remembered for members that are down.
const MAX_DELETED: usize = 4096;

/// The last change of a library.
#[derive(Debug)]
pub(crate) struct LibraryChange {
    pub(crate) name: String,
    /// The time of the change in Unix microseconds, or 0 if it is unknown because every member has restarted since.
    pub(crate) at: u64,
    /// None if it was deleted.
    pub(crate) code: Option<Bytes>,
}

impl SharedLibraries {
    /// Records the time of a library's change. It is always later than the previous one, even if the clocks disagree.
    pub(super) fn note_change(&mut self, name: &str, at: u64) {
        let after = self.changed_at.get(name).map_or(0, |before| before + 1);
        self.changed_at.insert(name.into(), at.max(after));
        if self.changed_at.len() > self.texts.len() + MAX_DELETED {
            let deleted =
                (self.changed_at.iter()).filter(|(name, _)| !self.texts.contains_key(*name));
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
            code: self.texts.get(name).cloned(),
        }
    }
}

impl Scripts {
    pub(crate) fn has_library_changes(&self) -> bool {
        let shared = self.shared.libraries.lock();
        !shared.texts.is_empty() || !shared.changed_at.is_empty()
    }

    /// Returns the version of the libraries and the last change of each, or `None` if the version still equals `known`.
    pub(crate) fn library_changes(&self, known: Option<u64>) -> Option<(u64, Vec<LibraryChange>)> {
        let shared = self.shared.libraries.lock();
        let deleted = (shared.changed_at.keys()).filter(|name| !shared.texts.contains_key(*name));
        // Deletions first: another library may have taken over the names of their functions.
        let changes = deleted.chain(shared.texts.keys());
        (known != Some(shared.version)).then(|| {
            (
                shared.version,
                changes.map(|name| shared.last_change(name)).collect(),
            )
        })
    }

    /// Applies another member's library change if it is newer than the local one, and appends its effects to `logged`.
    /// Returns false if the sources differ and neither has a timestamp.
    pub(crate) fn adopt_library(
        &mut self,
        theirs: &LibraryChange,
        logged: &mut Vec<RequestBuffer>,
    ) -> Result<bool, ErrorReply> {
        let mut shared = self.shared.libraries.lock();
        let own = shared.last_change(&theirs.name);
        if theirs.at == 0 && own.at == 0 && own.code.is_some() {
            return Ok(own.code == theirs.code);
        }
        // Equal timestamps are ordered by source, so that all members choose the same winner.
        if (theirs.at, &theirs.code) <= (own.at, &own.code) {
            return Ok(true);
        }
        if theirs.code == own.code {
            shared.note_change(&theirs.name, theirs.at);
            return Ok(true);
        }
        drop(shared);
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
