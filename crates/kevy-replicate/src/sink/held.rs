//! Buffers received entries until they are applied.

use crate::share::requests_of;
use bytes::Bytes;
use kevy_proto::log::{Entries, Entry, EntryFault, Requests};
use kevy_proto::replication::Epoch;
use std::collections::VecDeque;

/// The memory that is counted for each entry in addition to its payload.
const OVERHEAD_BYTES: usize = 96;

/// An entry received from the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incoming {
    /// The entry's offset.
    pub offset: u64,
    /// The election epoch in which the entry was written.
    pub epoch: Epoch,
    /// The entry as the primary logged it. This node logs it unchanged.
    pub payload: Bytes,
}

impl Incoming {
    /// The requests to apply.
    pub fn requests(&self) -> Requests<'_> {
        requests_of(&self.payload)
    }
}

/// What a replica does with a received entry.
pub(super) enum Class {
    /// The entry is applied.
    Plain,
    /// The entry is one log's part of a transaction over several logs, so it must not be applied alone.
    Part,
    /// The primary has rolled back earlier entries.
    Rollback,
}

impl Class {
    pub(super) fn of(payload: &[u8]) -> Result<Self, EntryFault> {
        let mut entries = Entries::of(payload);
        let first = entries.next().ok_or(EntryFault::Malformed)??;
        let class = match first {
            Entry::Effects(_) | Entry::EarlierRunsSettled => Self::Plain,
            Entry::Part(part, _) if part.participants.len() <= 1 => Self::Plain,
            Entry::Part(..) => Self::Part,
            Entry::Dropped { transactions, .. } if transactions.is_empty() => Self::Plain,
            Entry::Dropped { .. } | Entry::Skipped { .. } => Self::Rollback,
            // These entry types are invalid in the replication stream: snapshots and positions have their own messages, and an
            // entry is never sent in fragments.
            Entry::Position(_)
            | Entry::Reached(_)
            | Entry::SnapshotBegin(_)
            | Entry::SnapshotEnd { .. }
            | Entry::Piece(_) => {
                return Err(EntryFault::Malformed);
            }
        };
        // A payload must hold exactly one log entry.
        match entries.next() {
            None => Ok(class),
            Some(_) => Err(EntryFault::Malformed),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Held {
    queue: VecDeque<Incoming>,
    bytes: usize,
    /// The offset of the last received entry.
    pub(super) received: u64,
}

impl Held {
    /// Empties the buffer, with `offset` as the last entry received.
    pub(super) fn restart(&mut self, offset: u64) {
        *self = Self {
            received: offset,
            ..Self::default()
        };
    }

    pub(super) fn push(&mut self, entry: Incoming) {
        debug_assert_eq!(entry.offset, self.received + 1, "entries follow each other");
        self.received = entry.offset;
        self.bytes += entry.payload.len() + OVERHEAD_BYTES;
        self.queue.push_back(entry);
    }

    /// Takes the next entry.
    pub(super) fn pop(&mut self) -> Option<Incoming> {
        let entry = self.queue.pop_front()?;
        self.bytes -= entry.payload.len() + OVERHEAD_BYTES;
        Some(entry)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}
