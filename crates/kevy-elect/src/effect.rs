//! The actions and log events that an election emits.

use alloc::vec::Vec;
use kevy_proto::election::{Ballot, NodeId, Refusal, ShardPosition};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Epoch;

/// An action or an event for the caller that drives the election. They must be handled in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// Stop acknowledging writes from primaries of older epochs, store this epoch and vote durably, and then call
    /// [`crate::Election::handle_persisted`] with the log positions as of that stop. No messages are sent until then. A later `Persist`
    /// supersedes an unfinished one.
    Persist(Ballot),
    /// This member asks for votes.
    BecameCandidate {
        /// The epoch of the candidacy.
        epoch: Epoch,
    },
    /// A majority voted for this member. Fetch the `missing` log entries, if any, and then call [`crate::Election::handle_caught_up`].
    Won {
        /// The epoch.
        epoch: Epoch,
        /// The data that voters have and this member lacks.
        missing: Vec<Missing>,
    },
    /// Replaces the list of log entries that the election winner must fetch from its voters. An empty list stops the fetch.
    CatchUp {
        /// The epoch.
        epoch: Epoch,
        /// The data that is still missing.
        missing: Vec<Missing>,
    },
    /// Start a new branch of the replication history for this epoch on all shards, and accept writes.
    OpenWrites {
        /// The epoch.
        epoch: Epoch,
    },
    /// The lease has run out: [`crate::Election::may_acknowledge`] is false already. Refuse writes, release blocked clients.
    Fence {
        /// The epoch.
        epoch: Epoch,
    },
    /// A majority answers again, and nobody else was elected: accept writes.
    Unfence {
        /// The epoch.
        epoch: Epoch,
    },
    /// This member has permanently stopped being the primary of this epoch: refuse writes, and close the replication
    /// streams. Any of its writes that the next primary lacks were not acknowledged under `min_replicas`.
    StepDown {
        /// The epoch that is given up.
        epoch: Epoch,
        /// The higher epoch that was seen; none if this member gave up by itself.
        by: Option<Epoch>,
    },
    /// Replicate from this member, and from nobody else.
    Follow {
        /// The primary, which has begun to accept writes.
        primary: NodeId,
        /// The primary's epoch. Streams of lower epochs must be refused.
        epoch: Epoch,
    },
    /// The primary was silent for `down_after`, resigned, or belongs to a past epoch. Replication from it may continue
    /// until the next `Persist` of a higher epoch.
    LostPrimary {
        /// The lost primary's epoch.
        epoch: Epoch,
    },
    /// A handover is over.
    HandoverEnded {
        /// The member that was to become the primary.
        target: NodeId,
        /// Whether the target is now the primary. If not, this member remains the primary, unless a `StepDown` was
        /// emitted, in which case it takes part in a new election.
        done: bool,
    },
    /// A member was not heard for `down_after`.
    Down(NodeId),
    /// A member that was down is heard again.
    Up(NodeId),
    /// An event to log.
    Report(Report),
}

/// The log entries that one shard of an election winner must fetch before it accepts writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Missing {
    /// Which shard.
    pub shard: ShardId,
    /// The position that the shard must reach.
    pub target: ShardPosition,
    /// The voters that are at exactly that position.
    pub holders: Vec<NodeId>,
}

/// An election event that the caller should log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Report {
    /// The stored epoch and vote were unreadable. This member takes no part in elections until it has learned the epoch
    /// from enough others and, if that epoch had a primary, has fully caught up with a primary.
    BallotLost,
    /// This member has learned the current epoch after losing its stored epoch and vote.
    BallotLearned {
        /// The epoch.
        epoch: Epoch,
    },
    /// This member has resynced after losing its data, and may vote again.
    CopyWhole {
        /// The primary's epoch.
        epoch: Epoch,
    },
    /// A vote was refused to a candidate.
    VoteRefused {
        /// The candidate that was refused.
        candidate: NodeId,
        /// The epoch of the candidacy.
        epoch: Epoch,
        /// The reason for the refusal.
        reason: Refusal,
    },
    /// A vote was given.
    Voted {
        /// The candidate that got the vote.
        candidate: NodeId,
        /// The epoch of the vote.
        epoch: Epoch,
    },
    /// This member did not get enough votes to win the election.
    CandidacyFailed {
        /// The epoch.
        epoch: Epoch,
        /// The number of votes, including this member's own.
        votes: usize,
    },
    /// The winner accepts writes without the extra entries of these voters, which it could not reach in time. No
    /// majority has those entries, so they were not acknowledged under `min_replicas`.
    OpenedWithout {
        /// The epoch.
        epoch: Epoch,
        /// The voters whose extra entries were not fetched.
        voters: Vec<NodeId>,
    },
    /// The election winner could not fetch log entries that a majority has, and resigned before it accepted writes.
    GaveUp {
        /// The epoch.
        epoch: Epoch,
    },
    /// The caller reported that the catch-up is complete, but entries are still missing.
    NotCaughtUp {
        /// The epoch.
        epoch: Epoch,
    },
    /// A member has a different number of shards, so it can be neither this member's primary nor its follower.
    ShardsMismatch {
        /// Which member.
        member: NodeId,
        /// Its number of shards.
        shards: usize,
    },
    /// A message from a member with a different member list was ignored.
    OtherTable {
        /// The member that sent the message.
        member: NodeId,
    },
    /// A message from a non-member, or addressed to another member, was ignored.
    Stranger {
        /// The sender.
        from: NodeId,
        /// The intended receiver.
        to: NodeId,
    },
    /// Another member claims to be the primary of the same epoch as this one. That should be impossible, and is ignored.
    TwoPrimaries {
        /// The epoch.
        epoch: Epoch,
        /// The other member that claims to be the primary.
        other: NodeId,
    },
}
