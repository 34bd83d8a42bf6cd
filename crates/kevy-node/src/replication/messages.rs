//! Replication steps that pass through the shard's message queue, so that each runs after all earlier messages.
//!
//! Shard 0 sends them to itself, except for the lease, which goes to all shards.

use super::change::Fence;
use super::upstream::Upstream;
use kevy_proto::election::LogPosition;
use kevy_proto::replication::{Epoch, HistoryId};
use kevy_proto::time::Instant;

/// The report that a replication step has completed.
#[derive(Clone, Debug)]
pub(crate) enum NodeMessage {
    /// The node has stopped serving reads.
    Hidden,
    /// Everything logged before `Settle` is durable.
    Settled,
    /// The node has stopped writing, and all its writes are in the log.
    Quiesced,
    /// The target of the failover has all entries.
    HandedOver,
    /// The node has stopped reading from the primary, and has applied all received entries.
    Stopped,
    /// The node has begun to lead or to follow.
    Begun,
    /// The data is loaded up to this position. The flag says that the log has lost its earlier
    /// position.
    Started(LogPosition, bool),
    /// The log has advanced to this position.
    Reached(LogPosition),
}

/// A step that replication is to take.
#[derive(Clone, Debug)]
pub(crate) enum ShardMessage {
    /// Stop serving reads, and answer `Hidden`.
    Hide,
    /// No shard serves reads, and the rollback checkpoint is on disk, so a snapshot may replace the keys.
    AllHidden,
    /// Make the state durable, now that it is consistent, and answer `Settled`.
    Settle,
    /// Serve reads again.
    Show,
    /// Refuse new writes, and answer `Quiesced` once the running ones are logged.
    Fence(Fence),
    /// Accept writes again.
    Unfence,
    /// Answer `HandedOver` once the replica with this client port has all entries.
    HandOver(u16),
    /// Follow this node.
    Follow {
        /// The node to follow.
        upstream: Upstream,
        /// Whether a full sync must replace the local keys.
        anew: bool,
        /// Primaries of a lower epoch are rejected.
        floor: Epoch,
    },
    /// Stop changing the data, so that an election winner can catch up from it. This lasts until this node becomes primary, or follows a
    /// primary of this election epoch or a later one.
    Seal(Epoch),
    /// Fetch missing entries from another member, after this node has won an election.
    CatchUp {
        /// The member to catch up from.
        upstream: Upstream,
        /// The epoch of that election.
        epoch: Epoch,
    },
    /// Until when writes may be acknowledged.
    Lease(Option<Instant>),
    /// This node's right to write (its lease) has expired or was given up: unblock the clients that wait for keys.
    Deposed {
        /// This node is not primary any more.
        for_good: bool,
    },
    /// Stop reading from the primary, and answer `Stopped` once all received entries are applied.
    StopFollowing,
    /// Resume following the same primary.
    Resume,
    /// Become a primary.
    Lead {
        /// The id of the new history branch.
        branch: HistoryId,
        /// The election epoch of the new branch.
        epoch: Epoch,
    },
}
