//! Tracks the metadata entries (*notes*) in which a log records the replication position of each scope. The journal and the loader follow
//! the same rules.

use kevy_proto::domain::{Copies, Note};

#[derive(Clone, Debug, Default)]
pub(crate) struct Notes {
    /// The replication state of each scope. `None` if the keys were changed while the server ran without scopes.
    pub(crate) copies: Option<Copies>,
    /// Replication positions that take effect with the next entry of writes.
    pub(crate) pending: Option<Note>,
}

impl Notes {
    pub(crate) fn take_note(&mut self, note: Note) {
        match note {
            Note::All(copies) => self.copies = Some(copies),
            Note::One(..) => self
                .copies
                .iter_mut()
                .for_each(|copies| copies.apply(&note)),
            Note::Records(_) | Note::Written(_) => self.pending = Some(note),
        }
    }

    /// Handles an entry of writes: each scope (a key prefix with its own writer) advances to the replication position that was logged
    /// just before the entry. If none was logged, all positions become unknown.
    #[inline]
    pub(crate) fn count_entry(&mut self) {
        match (self.pending.take(), &mut self.copies) {
            (Some(note), Some(copies)) => copies.apply(&note),
            (None, Some(_)) => self.copies = None,
            (_, None) => {}
        }
    }
}
