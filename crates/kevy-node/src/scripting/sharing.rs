//! Members with scopes share their function libraries. For each name the last change wins.

use super::{Scripts, SharedLibraries};
use bytes::BytesMut;
use kevy_proto::domain::{ChangeTime, NamedChange};
use kevy_proto::resp::{ErrorReply, RequestBuffer, RespVersion};

impl SharedLibraries {
    pub(super) fn note_change(&mut self, name: &str, at: u64) {
        self.changed_at.note(&self.texts, name, at);
    }
}

impl Scripts {
    pub(crate) fn has_library_changes(&self) -> bool {
        let shared = self.shared.libraries.lock();
        !shared.texts.is_empty() || !shared.changed_at.is_empty()
    }

    /// A number that grows with each change of a library.
    pub(crate) fn library_change_count(&self) -> u64 {
        let shared = self.shared.libraries.lock();
        shared.version + u64::from(shared.has_stored_times)
    }

    /// Recalls the times of the changes from before the last restart, unless that has been done.
    pub(crate) fn restore_change_times(&self, stored: &[ChangeTime]) {
        let shared = &mut *self.shared.libraries.lock();
        if !std::mem::replace(&mut shared.has_stored_times, true) {
            shared.changed_at.restore(&shared.texts, stored.iter());
        }
    }

    /// The last change of each library.
    pub(crate) fn library_changes(&self) -> Vec<NamedChange> {
        let shared = self.shared.libraries.lock();
        shared.changed_at.last_changes(&shared.texts)
    }

    /// Applies another member's library change if it is newer than the local one, and appends its effects to `logged`.
    /// Returns false if the sources differ and neither has a timestamp.
    pub(crate) fn adopt_library(
        &mut self,
        theirs: &NamedChange,
        logged: &mut Vec<RequestBuffer>,
    ) -> Result<bool, ErrorReply> {
        let mut shared = self.shared.libraries.lock();
        let SharedLibraries {
            changed_at, texts, ..
        } = &mut *shared;
        let own = match changed_at.outdated_by(texts, theirs) {
            Ok(own) => own,
            Err(is_settled) => return Ok(is_settled),
        };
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
            // The load fails if another local library still defines one of the function names. If two libraries have swapped names,
            // each would block the other forever. So delete this one's outdated version; both then load when they are sent again.
            change("delete", &delete, None)?;
        }
        loaded.map(|()| true)
    }
}
