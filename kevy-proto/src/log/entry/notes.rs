//! Encodes *notes*: log metadata that records how far each scope is replicated. [`Entries`] skips them, except in [`Entries::items`].

use super::{Entries, Entry, EntryFault, NOTE};
use crate::domain::{Note, Wire};
use bytes::{Bytes, BytesMut};

/// The size of the length prefix of a metadata entry (note). It is fixed, so that it can be filled in after the note is encoded in place.
const LENGTH_BYTES: usize = 4;

/// One element of a log frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// An ordinary log entry.
    Entry(Entry<'a>),
    /// Metadata about the replication state of scopes.
    Note(Note),
}

/// Appends a length-prefixed [`Note`] about the replication state of scopes.
pub fn push_note(out: &mut BytesMut, note: &Note) {
    out.extend_from_slice(&[NOTE]);
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    let start = out.len();
    note.put(out);
    let length = (out.len() - start) as u32;
    out[start - LENGTH_BYTES..start].copy_from_slice(&length.to_le_bytes());
}

impl<'a> Entries<'a> {
    /// Iterates over the ordinary entries and the scopes' replication metadata (notes), in log order.
    pub fn items(mut self) -> impl Iterator<Item = Result<Item<'a>, EntryFault>> {
        core::iter::from_fn(move || self.next_item())
    }

    #[inline]
    pub(super) fn next_item(&mut self) -> Option<Result<Item<'a>, EntryFault>> {
        if *self.rest.first()? != NOTE {
            return Some(self.next()?.map(Item::Entry));
        }
        Some(self.note().map(Item::Note).ok_or(EntryFault::Malformed))
    }

    /// Reads an entry of replication metadata. A malformed one ends the iteration.
    fn note(&mut self) -> Option<Note> {
        let (length, rest) = core::mem::take(&mut self.rest)[1..].split_first_chunk()?;
        let (note, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let note = Note::from_bytes(Bytes::copy_from_slice(note))?;
        self.rest = rest;
        Some(note)
    }
}
