//! Lazy freeing: large deleted values are handed to the server or embedded store, which may free them on another thread.

use super::tables::Table;
use super::{Entry, Keyspace};
use crate::segmented::Place;
use crate::types::Portable;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::take;

/// Values of at least this size are too slow to free or serialize inline, during a command.
pub(crate) const LARGE_VALUE_BYTES: usize = 16 * 1024;
/// The nodes of a list or a stream take kilobytes each. Below this size, freeing them is faster than waking another thread.
const LARGE_NODES_BYTES: usize = 256 * 1024;
/// The queue for lazy freeing holds at most this many bytes more than the keyspace used when the queue was last empty.
/// Further values are freed inline, which bounds the memory of a script that builds and deletes values in a loop.
const GARBAGE_SLACK_BYTES: usize = 64 * 1024 * 1024;

/// A deleted value or flushed database. Dropping it frees the memory.
#[derive(Debug)]
pub struct Garbage(Content);

#[derive(Debug)]
enum Content {
    Value { _entry: Entry },
    Part { _part: Box<dyn Portable> },
    Keys(Box<Table>),
}

impl Garbage {
    pub(super) fn of(part: impl Portable + 'static) -> Self {
        Self(Content::Part {
            _part: Box::new(part),
        })
    }

    /// How many values it holds.
    pub fn values(&self) -> usize {
        match &self.0 {
            Content::Value { .. } | Content::Part { .. } => 1,
            Content::Keys(keys) => keys.entries.len(),
        }
    }
}

/// The queue of deleted values that wait to be freed.
#[derive(Debug, Default)]
pub(super) struct Bin {
    is_wanted: bool,
    garbage: Vec<Garbage>,
    /// How many more bytes the queue accepts. Recomputed when a value is added to an empty queue.
    room_bytes: usize,
}

impl Keyspace {
    /// Whether large values that are removed are kept for [`Keyspace::take_garbage`]. Otherwise they are freed at once.
    pub fn want_garbage(&mut self, is_wanted: bool) {
        self.bin.is_wanted = is_wanted;
    }

    /// Whether any deleted values are waiting to be freed.
    #[inline]
    pub fn has_garbage(&self) -> bool {
        !self.bin.garbage.is_empty()
    }

    /// Drains the large deleted values for the caller to free. They no longer count in
    /// [`Keyspace::used_bytes`].
    pub fn take_garbage(&mut self) -> Vec<Garbage> {
        take(&mut self.bin.garbage)
    }

    /// Deletes the entry at `place`. Returns whether there was one.
    #[inline]
    pub(super) fn discard_at(&mut self, hash: u64, place: Place) -> bool {
        let entry = self.unlink(hash, place);
        entry.map(|entry| self.discard(entry)).is_some()
    }

    /// Frees a removed entry, unless a running snapshot or RDB dump still needs it.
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

    /// Frees an unneeded entry, or queues it for lazy freeing if it is large.
    pub(super) fn throw_away(&mut self, entry: Entry) {
        let bytes = entry.memory_bytes();
        // A string is freed at once, since it is a single allocation whatever its size.
        let is_few_nodes = || bytes < LARGE_NODES_BYTES && entry.type_name() == "list";
        if bytes >= LARGE_VALUE_BYTES && !entry.is_string() && !is_few_nodes() {
            self.collect(Content::Value { _entry: entry }, bytes);
        }
    }

    /// Frees data other than a whole value, such as a deleted JSON subtree or search index, or queues it for lazy freeing if it is large.
    pub(crate) fn free_lazily(&mut self, part: impl Portable + 'static, bytes: usize) {
        if bytes >= LARGE_VALUE_BYTES {
            self.collect(
                Content::Part {
                    _part: Box::new(part),
                },
                bytes,
            );
        }
    }

    /// As [`Keyspace::free_lazily`], for nodes that were trimmed off a list or a stream.
    #[inline]
    pub(crate) fn free_nodes(&mut self, nodes: impl Portable + 'static, bytes: usize) {
        if bytes >= LARGE_NODES_BYTES {
            self.free_lazily(nodes, bytes);
        }
    }

    /// Frees a flushed table, or queues it for lazy freeing if it is large. An RDB dump that
    /// still needs it retains it instead.
    pub(super) fn throw_away_table(&mut self, table: Box<Table>) {
        let Some(table) = self.keep_for_dumps(table) else {
            return;
        };
        let bytes = table.used_bytes;
        if bytes >= LARGE_VALUE_BYTES {
            self.collect(Content::Keys(table), bytes);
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
