//! Tracks the notes in which a log records the position of each scope. The journal and the loader follow the same rules.

use kevy_proto::domain::{Copies, Note};

#[derive(Clone, Debug, Default)]
pub(crate) struct Notes {
    /// None if something has changed the keys outside of a group with scopes.
    pub(crate) copies: Option<Copies>,
    /// A [`Note::Records`] whose entry is still to come.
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
            Note::Records(_) => self.pending = Some(note),
        }
    }

    /// The log has one more entry of effects.
    #[inline]
    pub(crate) fn count_entry(&mut self) {
        match (self.pending.take(), &mut self.copies) {
            (Some(note), Some(copies)) => copies.apply(&note),
            (None, Some(_)) => self.copies = None,
            (_, None) => {}
        }
    }
}
