//! Logs the metadata entries (*notes*) in which a member records its replication position in each scope.

use super::Journal;
use kevy_proto::domain::{Copies, Note};
use kevy_proto::log::push_note;
use kevy_proto::time::Instant;

impl Journal {
    /// Logs the replication positions of scopes (key prefixes with their own writer). A [`Note::Records`] or [`Note::Written`] describes
    /// the next entry, so the caller must then call [`Journal::count_entry`] and append that entry.
    ///
    /// # Panics
    /// If the previous note still waits for its entry.
    pub fn append_note(&mut self, now: Instant, timestamp: u64, note: &Note) {
        assert!(self.notes.pending.is_none(), "an entry follows its note");
        self.offer_seek_point();
        self.append(now, timestamp, |out| push_note(out, note));
        self.notes.take_note(note.clone());
    }

    /// The replication state of each scope as of the end of the log.
    pub fn copies(&self) -> Option<&Copies> {
        self.notes.copies.as_ref()
    }

    /// Forgets the scopes' replication positions after the keys were replaced without logging, so that the next snapshot does not record
    /// them.
    pub fn forget_copies(&mut self) {
        self.notes.copies = None;
        self.retain_no_present_segment();
    }
}
