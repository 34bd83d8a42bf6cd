//! The released messages about replication, and their conversions to and from those that shards use.

use crate::compat::Commit;
use crate::replication::{Fence, Upstream, messages as live};
use kevy_proto::election::ShardPosition;
use kevy_proto::ids::TransactionId;
use kevy_proto::replication::{Epoch, HistoryId, Position};
use kevy_proto::time::Instant;
use kevy_replicate::{Contained, PartNotice, TransactionKey};

/// The report that a replication step has completed.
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
    /// No shard serves reads, and the rollback checkpoint is on disk, so a snapshot may replace the keys.
    AllHidden,
    /// Make the state durable, now that it is consistent, and answer `Settled`.
    Settle,
    /// Serve reads again.
    Show,
    /// Unused.
    WhereAreYou,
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
        /// Unused: always `None`.
        opening: Option<Commit>,
    },
    /// Unused.
    Prepare {
        /// Identifies a set of cross-shard transactions that are applied together.
        id: TransactionId,
        /// The generation of the replica's receive buffer when the entries were received.
        generation: u64,
        /// The offset of the last transaction part.
        up_to: u64,
    },
    /// Unused.
    StartOver,
    /// Unused.
    LetGo {
        /// Identifies a set of cross-shard transactions that are applied together.
        id: TransactionId,
        /// How the transactions are logged.
        commit: Commit,
        /// The offset of the last transaction part.
        up_to: u64,
    },
}

impl From<live::NodeMessage> for NodeMessage {
    fn from(message: live::NodeMessage) -> Self {
        match message {
            live::NodeMessage::Hidden => Self::Hidden,
            live::NodeMessage::Settled => Self::Settled,
            live::NodeMessage::Quiesced => Self::Quiesced,
            live::NodeMessage::HandedOver => Self::HandedOver,
            live::NodeMessage::Stopped => Self::Stopped,
            live::NodeMessage::Begun => Self::Begun,
            live::NodeMessage::Started(position, is_lost) => Self::Started(position, is_lost),
            live::NodeMessage::Reached(position) => Self::Reached(position),
        }
    }
}

impl NodeMessage {
    /// Returns `None` for a variant that no shard sends.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the retired variants")]
    pub(super) fn into_live(self) -> Option<live::NodeMessage> {
        Some(match self {
            Self::Hidden => live::NodeMessage::Hidden,
            Self::Settled => live::NodeMessage::Settled,
            Self::Quiesced => live::NodeMessage::Quiesced,
            Self::HandedOver => live::NodeMessage::HandedOver,
            Self::Stopped => live::NodeMessage::Stopped,
            Self::Begun => live::NodeMessage::Begun,
            Self::Started(position, is_lost) => live::NodeMessage::Started(position, is_lost),
            Self::Reached(position) => live::NodeMessage::Reached(position),
            _ => return None,
        })
    }
}

impl From<live::ShardMessage> for ShardMessage {
    fn from(message: live::ShardMessage) -> Self {
        match message {
            live::ShardMessage::Hide => Self::Hide,
            live::ShardMessage::AllHidden => Self::AllHidden,
            live::ShardMessage::Settle => Self::Settle,
            live::ShardMessage::Show => Self::Show,
            live::ShardMessage::Fence(fence) => Self::Fence(fence),
            live::ShardMessage::Unfence => Self::Unfence,
            live::ShardMessage::HandOver(port) => Self::HandOver(port),
            live::ShardMessage::Follow {
                upstream,
                anew,
                floor,
            } => Self::Follow {
                upstream,
                anew,
                floor,
            },
            live::ShardMessage::Seal(epoch) => Self::Seal(epoch),
            live::ShardMessage::CatchUp { upstream, epoch } => Self::CatchUp { upstream, epoch },
            live::ShardMessage::Lease(end) => Self::Lease(end),
            live::ShardMessage::Deposed { for_good } => Self::Deposed { for_good },
            live::ShardMessage::StopFollowing => Self::StopFollowing,
            live::ShardMessage::Resume => Self::Resume,
            live::ShardMessage::Lead { branch, epoch } => Self::Lead {
                branch,
                epoch,
                opening: None,
            },
        }
    }
}

impl ShardMessage {
    /// Returns `None` for a variant that no shard sends.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the retired variants")]
    pub(super) fn into_live(self) -> Option<live::ShardMessage> {
        Some(match self {
            Self::Hide => live::ShardMessage::Hide,
            Self::AllHidden => live::ShardMessage::AllHidden,
            Self::Settle => live::ShardMessage::Settle,
            Self::Show => live::ShardMessage::Show,
            Self::Fence(fence) => live::ShardMessage::Fence(fence),
            Self::Unfence => live::ShardMessage::Unfence,
            Self::HandOver(port) => live::ShardMessage::HandOver(port),
            Self::Follow {
                upstream,
                anew,
                floor,
            } => live::ShardMessage::Follow {
                upstream,
                anew,
                floor,
            },
            Self::Seal(epoch) => live::ShardMessage::Seal(epoch),
            Self::CatchUp { upstream, epoch } => live::ShardMessage::CatchUp { upstream, epoch },
            Self::Lease(end) => live::ShardMessage::Lease(end),
            Self::Deposed { for_good } => live::ShardMessage::Deposed { for_good },
            Self::StopFollowing => live::ShardMessage::StopFollowing,
            Self::Resume => live::ShardMessage::Resume,
            Self::Lead { branch, epoch, .. } => live::ShardMessage::Lead { branch, epoch },
            _ => return None,
        })
    }
}
