//! Buffers received entries until they may be applied. With one stream per shard, entries wait for a *cut*: a marker of a point that is
//! consistent across all streams. In a stream without cuts, only the parts of cross-shard transactions wait.

use crate::share::requests_of;
use bytes::Bytes;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{Entries, Entry, EntryFault, Requests};
use kevy_proto::replication::{Epoch, HistoryId};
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

/// A transaction id that is unique across all runs of all primaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionKey {
    /// The history branch in which the transaction was written.
    pub history: HistoryId,
    /// The transaction's id within that branch.
    pub id: TransactionId,
}

/// One shard's part of a transaction, or a consistency marker (cut), that waits for its counterparts on the other shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartNotice {
    /// The transaction or consistency marker that the part belongs to.
    pub key: TransactionKey,
    /// Its offset in this shard's stream.
    pub offset: u64,
    /// The shards that have parts, this one included.
    pub participants: Vec<ShardId>,
    /// Earlier transactions of the same coordinator are durable at all of their participants.
    pub settled_below: u64,
    /// Counts how often the receive buffer was reset, to tell this part from an earlier copy that was dropped; see
    /// [`super::Sink::release`].
    pub generation: u64,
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
    queue: VecDeque<Incoming>,
    bytes: usize,
    /// The transaction parts and consistency markers that wait for other shards, with their offsets.
    blocked: VecDeque<(u64, TransactionKey)>,
    /// The last offset that may be applied. Set only in a stream with consistency markers (cuts).
    released: Option<u64>,
    /// The offset of the last received entry.
    pub(super) received: u64,
    pub(super) generation: u64,
    /// This shard has agreed with the other shards to apply the cross-shard transactions up to this offset, so it must keep their entries
    /// even after a disconnect.
    promised: Option<u64>,
    /// The caller was told that the buffer is full.
    pub(super) full_reported: bool,
    /// The primary has disconnected. Entries up to its last consistency marker may still be applied until the next connection attempt.
    pub(super) is_draining: bool,
}

impl Held {
    /// Empties the buffer, with `offset` as the last entry received.
    pub(super) fn restart(&mut self, offset: u64) {
        *self = Self {
            received: offset,
            generation: self.generation + 1,
            released: self.released.map(|_| offset),
            ..Self::default()
        };
    }

    /// Sets whether a new connection's stream has cuts, which mark points that are consistent across shards.
    pub(super) fn expect_cuts(&mut self, has_cuts: bool) {
        self.released = has_cuts.then(|| self.released_to());
    }

    pub(super) fn has_cuts(&self) -> bool {
        self.released.is_some()
    }

    /// Records a consistency marker after all entries received so far. Returns whether entries wait for it.
    pub(super) fn push_cut(&mut self, key: TransactionKey) -> bool {
        let waits = self.released_to() < self.received;
        if waits
            && self
                .blocked
                .back()
                .is_none_or(|(offset, _)| *offset < self.received)
        {
            self.blocked.push_back((self.received, key));
        }
        waits
    }

    /// Whether no buffered entry can be applied until the next consistency marker arrives.
    pub(super) fn lacks_cut(&self) -> bool {
        self.blocked.is_empty()
            && self
                .queue
                .front()
                .is_some_and(|entry| entry.offset > self.released_to())
    }

    pub(super) fn push(&mut self, entry: Incoming, part: Option<TransactionKey>) {
        debug_assert_eq!(entry.offset, self.received + 1, "entries follow each other");
        self.received = entry.offset;
        let key = part.map(|key| (entry.offset, key));
        self.blocked.extend(key);
        self.bytes += entry.payload.len() + OVERHEAD_BYTES;
        self.queue.push_back(entry);
    }

    /// Up to which offset entries may be applied.
    pub(super) fn released_to(&self) -> u64 {
        let before_part = || {
            self.blocked
                .front()
                .map_or(self.received, |(offset, _)| offset - 1)
        };
        self.released.unwrap_or_else(before_part)
    }

    /// Takes the next entry, unless it still waits for other shards.
    pub(super) fn pop(&mut self) -> Option<Incoming> {
        let released = self.released_to();
        let entry = self.queue.pop_front_if(|entry| entry.offset <= released)?;
        self.bytes -= entry.payload.len() + OVERHEAD_BYTES;
        Some(entry)
    }

    /// Keeps this shard's parts of cross-shard transactions up to offset `up_to` across a disconnect, until they are applied or cancelled.
    pub(super) fn promise(&mut self, up_to: u64) {
        self.promised = Some(up_to);
    }

    pub(super) fn has_promised(&self) -> bool {
        self.promised.is_some()
    }

    pub(super) fn forget_promise(&mut self) {
        self.promised = None;
    }

    pub(super) fn release(&mut self, up_to: u64) {
        self.released = self
            .released
            .map(|before| before.max(up_to.min(self.received)));
        self.promised = None;
        while self.blocked.pop_front_if(|(at, _)| *at <= up_to).is_some() {}
    }

    /// Marks this shard's buffered writes of transaction `id` as rolled back, after the primary has restarted without it. Returns the
    /// transaction if it was still waiting for other shards.
    pub(super) fn void(&mut self, id: TransactionId, now: HistoryId) -> Option<TransactionKey> {
        let named = |(_, key): &(u64, TransactionKey)| key.id == id && key.history != now;
        let at = self.blocked.iter().rposition(named)?;
        let (offset, key) = self.blocked.remove(at)?;
        let entry = self.queue.iter_mut().find(|entry| entry.offset == offset)?;
        entry.void = true;
        Some(key)
    }

    /// Drops the entries that still wait for other shards, except those that this shard has promised to
    /// apply. Returns whether the other shards must be told.
    pub(super) fn drop_unreleased(&mut self) -> bool {
        let kept = self.released_to().max(self.promised.unwrap_or(0));
        while let Some(entry) = self.queue.pop_back_if(|entry| entry.offset > kept) {
            self.bytes -= entry.payload.len() + OVERHEAD_BYTES;
        }
        self.received = kept;
        self.generation += 1;
        let waited = self.blocked.len();
        self.blocked.retain(|(offset, _)| *offset <= kept);
        self.blocked.len() < waited || self.has_cuts()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn blocked_parts(&self) -> usize {
        self.blocked.len()
    }
}
