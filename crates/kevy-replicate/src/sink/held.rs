//! Buffers received entries until they are applied.

use super::compat::Barriers;
use crate::share::requests_of;
use bytes::Bytes;
use kevy_proto::ids::{ShardId, TransactionId};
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
    /// The entry is part of a transaction that the primary later rolled back. It is logged and counted, but not applied.
    pub void: bool,
}

impl Incoming {
    /// The requests to apply. There are none if the entry was rolled back.
    pub fn requests(&self) -> Requests<'_> {
        requests_of(if self.void { &[] } else { &self.payload })
    }
}

/// Classifies a replicated entry by whether it can be applied alone, or must wait for other shards' writes of the same
/// transaction.
pub(super) enum Class {
    /// The entry concerns this shard alone.
    Plain,
    Part {
        id: TransactionId,
        settled_below: u64,
        participants: Vec<ShardId>,
    },
    Dropped(Vec<TransactionId>),
    /// The primary rolled back some earlier entries; the replica cannot tell which.
    Skipped,
}

impl Class {
    pub(super) fn of(payload: &[u8]) -> Result<Self, EntryFault> {
        let mut entries = Entries::of(payload);
        let first = entries.next().ok_or(EntryFault::Malformed)??;
        let class = match first {
            Entry::Effects(_) | Entry::EarlierRunsSettled => Self::Plain,
            Entry::Part(part, _) if part.participants.len() <= 1 => Self::Plain,
            Entry::Part(part, _) => Self::Part {
                id: part.id,
                settled_below: part.settled_below,
                participants: part.participants,
            },
            Entry::Dropped { transactions, .. } => Self::Dropped(transactions),
            Entry::Skipped { .. } => Self::Skipped,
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
    pub(super) queue: VecDeque<Incoming>,
    bytes: usize,
    /// The offset of the last received entry.
    pub(super) received: u64,
    pub(super) barriers: Barriers,
}

impl Held {
    /// Empties the buffer, with `offset` as the last entry received.
    pub(super) fn restart(&mut self, offset: u64) {
        *self = Self {
            received: offset,
            barriers: self.barriers.restarted(offset),
            ..Self::default()
        };
    }

    pub(super) fn push(&mut self, entry: Incoming) {
        debug_assert_eq!(entry.offset, self.received + 1, "entries follow each other");
        self.received = entry.offset;
        self.bytes += entry.payload.len() + OVERHEAD_BYTES;
        self.queue.push_back(entry);
    }

    /// Takes the next entry that may be applied.
    pub(super) fn pop(&mut self) -> Option<Incoming> {
        let released = self.released_to();
        let entry = self.queue.pop_front_if(|entry| entry.offset <= released)?;
        self.bytes -= entry.payload.len() + OVERHEAD_BYTES;
        Some(entry)
    }

    /// Drops the entries after offset `kept`.
    pub(super) fn truncate(&mut self, kept: u64) {
        while let Some(entry) = self.queue.pop_back_if(|entry| entry.offset > kept) {
            self.bytes -= entry.payload.len() + OVERHEAD_BYTES;
        }
        self.received = kept;
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}
