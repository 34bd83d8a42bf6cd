//! The steps of replication that go through the shard's queue of messages, so that each is taken after all that came before it.
//!
//! Shard 0 sends them to itself, except for the lease, which goes to all shards. The unused variants are kept for
//! programs written against earlier releases.

use super::change::Fence;
use super::upstream::Upstream;
use crate::compat::Commit;
use kevy_proto::election::ShardPosition;
use kevy_proto::ids::TransactionId;
use kevy_proto::replication::{Epoch, HistoryId, Position};
use kevy_proto::time::Instant;
use kevy_replicate::{Contained, PartNotice, TransactionKey};

/// What replication reports of a step.
#[derive(Clone, Debug)]
pub enum NodeMessage {
    /// Unused.
    Part(PartNotice),
    /// Unused.
    Void(TransactionKey),
    /// Unused.
    Forgotten,
    /// Unused.
    Full,
    /// Unused.
    Position(Position),
    /// Unused.
    Contained(Contained, Option<HistoryId>),
    /// Unused.
    Syncing,
    /// Unused.
    SyncEnded,
    /// The node has stopped serving reads.
    Hidden,
    /// Everything logged before `Settle` is durable.
    Settled,
    /// The node writes nothing, and all that it wrote is in the log.
    Quiesced,
    /// The replica that is to lead has everything.
    HandedOver,
    /// The node takes no more from the primary, and has applied what it took.
    Stopped,
    /// The node has begun to lead or to follow.
    Begun,
    /// The data is loaded up to this position. The flag says that the log has lost its earlier
    /// position.
    Started(ShardPosition, bool),
    /// The log has advanced to this position.
    Reached(ShardPosition),
    /// Unused.
    Prepared(TransactionId, bool),
}

/// A step that replication is to take.
#[derive(Clone, Debug)]
pub enum ShardMessage {
    /// Stop serving reads, and answer `Hidden`.
    Hide,
    /// No shard serves reads, and the checkpoint is on disk.
    AllHidden,
    /// Make the state durable, now that it is consistent, and answer `Settled`.
    Settle,
    /// Serve reads again.
    Show,
    /// Unused.
    WhereAreYou,
    /// Refuse writes; answer when none is under way.
    Fence(Fence),
    /// Let writes go on.
    Unfence,
    /// Answer when the replica whose clients connect to this port has everything.
    HandOver(u16),
    /// Follow this node.
    Follow {
        /// The node to follow.
        upstream: Upstream,
        /// Whether a full sync must replace the local keys.
        anew: bool,
        /// The lowest epoch that is followed.
        floor: Epoch,
    },
    /// Freeze the state until this node leads, or follows a primary of this epoch or a later one.
    Seal(Epoch),
    /// This node was elected in this epoch: take what another member has beyond it.
    CatchUp {
        /// The member to catch up from.
        upstream: Upstream,
        /// The epoch.
        epoch: Epoch,
    },
    /// Until when writes may be acknowledged.
    Lease(Option<Instant>),
    /// The lease has run out, or was given up: unblock the clients that wait for keys.
    Deposed {
        /// This node is not primary any more.
        for_good: bool,
    },
    /// Take no more from the primary; answer when what was taken is applied.
    StopFollowing,
    /// Go on following.
    Resume,
    /// Begin to write.
    Lead {
        /// The id of the new branch.
        branch: HistoryId,
        /// The epoch it is written in.
        epoch: Epoch,
        /// Unused: always `None`.
        opening: Option<Commit>,
    },
    /// Unused.
    Prepare {
        /// The id of the transaction release.
        id: TransactionId,
        /// The sink's generation when the entries were received.
        generation: u64,
        /// The offset of the last transaction part.
        up_to: u64,
    },
    /// Unused.
    StartOver,
    /// Unused.
    LetGo {
        /// The id of the transaction release.
        id: TransactionId,
        /// How it is logged.
        commit: Commit,
        /// The offset of the last transaction part.
        up_to: u64,
    },
}
