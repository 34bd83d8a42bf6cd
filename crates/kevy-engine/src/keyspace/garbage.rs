//! Removed values that take long to free. The keyspace hands them to its host, which may free them on another thread.

use super::databases::Database;
use super::{Entry, Keyspace};
use crate::segmented::Place;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::take;

/// From this size on a value is large: too slow to free, or to write as effects, in passing.
pub(crate) const LARGE_VALUE_BYTES: usize = 16 * 1024;
/// By how much the garbage that was not taken yet may exceed what the keyspace held when it began to collect. A script that
/// builds and deletes values in a loop frees the rest itself.
const GARBAGE_SLACK_BYTES: usize = 64 * 1024 * 1024;

/// Memory that is of no more use. Dropping this frees it.
#[derive(Debug)]
pub struct Garbage(Content);

#[derive(Debug)]
enum Content {
    Value { _entry: Entry },
    Keys(Box<Database>),
}

impl Garbage {
    /// How many values it holds.
    pub fn values(&self) -> usize {
        match &self.0 {
            Content::Value { .. } => 1,
            Content::Keys(keys) => keys.table.len(),
        }
    }
}

/// The garbage of a keyspace.
#[derive(Debug, Default)]
pub(super) struct Bin {
    is_wanted: bool,
    garbage: Vec<Garbage>,
    /// How many more bytes the bin accepts, unless it is empty.
    room_bytes: usize,
}

impl Keyspace {
    /// Whether large values that are removed are kept for [`Keyspace::take_garbage`]. Otherwise they are freed at once.
    pub fn want_garbage(&mut self, is_wanted: bool) {
        self.bin.is_wanted = is_wanted;
    }

    /// Whether there is garbage to take.
    #[inline]
    pub fn has_garbage(&self) -> bool {
        !self.bin.garbage.is_empty()
    }

    /// Takes the large values that were removed. They no longer count in [`Keyspace::used_bytes`].
    pub fn take_garbage(&mut self) -> Vec<Garbage> {
        take(&mut self.bin.garbage)
    }

    /// Removes the entry at `place` for good; says whether there was one.
    #[inline]
    pub(super) fn discard_at(&mut self, hash: u64, place: Place) -> bool {
        let entry = self.unlink(hash, place);
        entry.map(|entry| self.discard(entry)).is_some()
    }

    /// Disposes of an entry that has left the table.
    #[inline]
    pub(super) fn discard(&mut self, entry: Entry) {
        let mut entry = Some(entry);
        if !self.dumps.is_empty() {
            entry = entry.and_then(|entry| self.adopt_for_dumps(entry));
        }
        if let Some(snapshot) = &mut self.snapshot {
            entry = entry.and_then(|entry| snapshot.adopt(entry));
        }
        if let Some(entry) = entry.filter(|entry| !entry.is_short_string())
            && let Some(entry) = self.keep_for_lender(entry)
        {
            self.throw_away(entry);
        }
    }

    /// Frees an entry that nothing needs any more, now or later.
    pub(super) fn throw_away(&mut self, entry: Entry) {
        let bytes = entry.memory_bytes();
        // A string is freed at once, since it is a single allocation whatever its size.
        if bytes >= LARGE_VALUE_BYTES && entry.string().is_err() {
            self.collect(Content::Value { _entry: entry }, bytes);
        }
    }

    /// Frees a database that nothing needs any more, now or later.
    pub(super) fn throw_away_database(&mut self, database: Box<Database>) {
        let Some(database) = self.keep_for_dumps(database) else {
            return;
        };
        let bytes = database.used_bytes;
        if bytes >= LARGE_VALUE_BYTES {
            self.collect(Content::Keys(database), bytes);
        }
    }

    fn collect(&mut self, content: Content, bytes: usize) {
        let (used_bytes, bin) = (self.used_bytes(), &mut self.bin);
        if bin.garbage.is_empty() {
            bin.room_bytes = bytes + used_bytes + GARBAGE_SLACK_BYTES;
        }
        if bin.is_wanted && bytes <= bin.room_bytes {
            bin.room_bytes -= bytes;
            bin.garbage.push(Garbage(content));
        }
    }
}
