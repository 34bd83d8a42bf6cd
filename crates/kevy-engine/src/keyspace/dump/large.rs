//! The records of large values in a dump.
//!
//! An RDB record cannot be interleaved with others. So a large value is preserved by [copy-on-write](crate::value::capture) until its
//! record can be output, and other records are buffered while its pieces are output.

use super::{Backlog, DumpProgress, Terms, Walk, all_walks};
use crate::keyspace::{Entry, Keyspace};
use crate::rdb::file::Records;
use crate::rdb::pieces::Pieces;
use crate::value::capture::Piece;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The RDB record of a large value that is partly written.
#[derive(Debug)]
pub(super) struct Large {
    pieces: Pieces,
    source: Source,
    /// Encoded bytes that have not been returned to the caller yet.
    records: Records,
    /// Whether the start of the record has been returned to the caller.
    is_open: bool,
}

/// Where to find the part of a value that has not been encoded yet.
#[derive(Debug)]
enum Source {
    /// The value is at this key in the table being dumped.
    Key(Box<[u8]>),
    Removed(Entry),
    /// The whole value has been encoded.
    Done,
    /// A command replaced the value instead of editing it, and so lost the copy-on-write state. This is a bug.
    Lost,
}

impl Large {
    /// Starts encoding a large entry incrementally. Returns `None` if the entry has expired or is
    /// to be encoded in one step.
    pub(super) fn begin(database: u32, entry: &mut Entry, backlog: &Backlog) -> Option<Self> {
        if !entry.has_pieces(backlog.piece_bytes) || backlog.is_expired(entry) {
            return None;
        }
        let (Terms { version, now, .. }, mut records) = (backlog.terms, Records::new(database));
        Some(Self {
            pieces: records.begin_pieces(version, (entry, backlog.access), now.0)?,
            source: Source::Key(entry.key().into()),
            records,
            is_open: false,
        })
    }

    /// Frees the deleted entry that this record was retaining, if any.
    pub(super) fn end(self, keyspace: &mut Keyspace) {
        if let Source::Removed(entry) = self.source {
            keyspace.throw_away(entry);
        }
    }

    /// Encodes the rest of the large value in `entry` at once, so that the dump no longer needs the entry.
    fn finish(&mut self, entry: &mut Entry) {
        self.source = loop {
            let out = self.records.bytes_mut();
            match self.pieces.advance(entry, usize::MAX, out) {
                Some(Piece::NotLast) => {}
                Some(Piece::Last) => break Source::Done,
                None => break Source::Lost,
            }
        };
    }
}

impl Walk {
    /// Returns the next piece of the first queued large value. Buffered records are output before
    /// the value's first piece.
    pub(super) fn advance_large(
        &mut self,
        keyspace: &mut Keyspace,
        backlog: &mut Backlog,
    ) -> (Vec<Records>, DumpProgress) {
        let large = &mut self.large[0];
        let mut advance = |entry: &mut Entry| {
            let out = large.records.bytes_mut();
            out.reserve(2 * backlog.piece_bytes);
            large.pieces.advance(entry, backlog.piece_bytes, out)
        };
        let piece = match &mut large.source {
            Source::Key(key) => keyspace
                .walked_table(self.table)
                .and_then(|table| advance(table.get_mut_by_key(key)?)),
            Source::Removed(entry) => advance(entry),
            Source::Done => Some(Piece::Last),
            Source::Lost => None,
        };
        let Some(piece) = piece else {
            debug_assert!(false, "a value keeps its capture until it is written");
            return (Vec::new(), DumpProgress::Outrun);
        };
        let mut all = Vec::new();
        if !core::mem::replace(&mut large.is_open, true) {
            all = backlog.take();
        }
        let empty = Records::new(self.database);
        all.push(core::mem::replace(&mut large.records, empty));
        if piece == Piece::NotLast {
            return (all, DumpProgress::InRecord);
        }
        if let Some(large) = self.large.pop_front() {
            large.end(keyspace);
        }
        (all, DumpProgress::Running)
    }
}

impl Keyspace {
    /// Whether an RDB dump has partly written the value at `key`.
    pub(in crate::keyspace) fn is_needed_by_dumps(&mut self, key: &[u8]) -> bool {
        self.records_of(key).next().is_some()
    }

    /// Points unfinished RDB records at a renamed value's new key.
    pub(in crate::keyspace) fn rename_for_dumps(&mut self, from: &[u8], to: &[u8]) {
        let records = self.records_of(from);
        records.for_each(|large| large.source = Source::Key(to.into()));
    }

    /// Completes the unfinished RDB records of an entry that is about to leave its table.
    pub(in crate::keyspace) fn finish_for_dumps(&mut self, entry: &mut Entry) {
        let records: Vec<_> = self.records_of(entry.key()).collect();
        records.into_iter().for_each(|large| large.finish(entry));
    }

    /// Lets an RDB dump that is still writing a removed entry take ownership of it; otherwise
    /// returns the entry. There can be only one owner, preferably the snapshot, so all other dumps
    /// finish encoding the entry now.
    #[cold]
    pub(in crate::keyspace) fn adopt_for_dumps(&mut self, mut entry: Entry) -> Option<Entry> {
        let is_free = (self.snapshot.as_ref()).is_none_or(|snapshot| !snapshot.needs(entry.key()));
        let mut records: Vec<_> = self.records_of(entry.key()).collect();
        let keeper = records.pop_if(|_| is_free);
        for large in records {
            large.finish(&mut entry);
        }
        let Some(keeper) = keeper else {
            return Some(entry);
        };
        keeper.source = Source::Removed(entry);
        None
    }

    fn records_of<'a>(&'a mut self, key: &[u8]) -> impl Iterator<Item = &'a mut Large> {
        let id = self.table_id();
        all_walks(&mut self.dumps)
            .filter(move |walk| walk.is_in(id))
            .flat_map(|walk| &mut walk.large)
            .filter(move |large| matches!(&large.source, Source::Key(of) if **of == *key))
    }
}
