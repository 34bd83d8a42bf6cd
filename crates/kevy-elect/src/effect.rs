//! What an election wants done, and what it reports.

use alloc::vec::Vec;
use kevy_proto::election::{Ballot, NodeId, Refusal, ShardPosition};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Epoch;

/// A request or a report to the owner of the election, which must handle them in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// First stop acknowledging anything that comes from primaries of lower epochs than the ballot's; then make the ballot
    /// durable; then [`crate::Election::handle_persisted`], with the positions as they are after that stop. Until then nothing is
    /// said to anybody. If another such effect follows before it is done, only the later one has to be carried out.
    Persist(Ballot),
    /// This member asks for votes.
    BecameCandidate {
        /// The epoch in which it stands.
        epoch: Epoch,
    },
    /// A majority voted for this member. Fetch what is missing, then
    /// [`crate::Election::handle_caught_up`]; call that at once if nothing is missing.
    Won {
        /// The epoch.
        epoch: Epoch,
        /// The data that voters have and this member lacks.
        missing: Vec<Missing>,
    },
    /// Replaces the list of what to fetch. An empty list stops the fetch.
    CatchUp {
        /// The epoch.
        epoch: Epoch,
        /// The data that is still missing.
        missing: Vec<Missing>,
    },
    /// Begin the branch of this epoch on all shards, and accept writes.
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
    /// This member is not the primary of this epoch any more, and never will be again: refuse writes, and close the streams that
    /// replicas follow. What it has beyond the next primary was not acknowledged under `min_replicas`.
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
    /// The primary was not heard for `down_after`, gave up, or belongs to an epoch that is over. A stream that still flows from it
    /// may flow on until the next `Persist` of a higher epoch.
    LostPrimary {
        /// The epoch it was primary of.
        epoch: Epoch,
    },
    /// A handover is over.
    HandoverEnded {
        /// The member that was to become the primary.
        target: NodeId,
        /// Whether the target is the primary now. If not and there was no `StepDown`, this member
        /// is primary as before; else there is an election in which it takes part.
        done: bool,
    },
    /// A member was not heard for `down_after`.
    Down(NodeId),
    /// A member that was down is heard again.
    Up(NodeId),
    /// An event to log.
    Report(Report),
}

/// What a shard of an elected member lacks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Missing {
    /// Which shard.
    pub shard: ShardId,
    /// The position that the shard must reach.
    pub target: ShardPosition,
    /// The voters that are at exactly that position.
    pub holders: Vec<NodeId>,
}

/// An event of the election that the owner should log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Report {
    /// There was no readable ballot: this member neither votes nor stands before it has learned the epoch from enough others, and,
    /// if that epoch had a primary, before it has followed one up to its end.
    BallotLost,
    /// This member has learned the current epoch after losing its ballot.
    BallotLearned {
        /// The epoch.
        epoch: Epoch,
    },
    /// This member's copy of the data, which was lost, is whole again: it may vote.
    CopyWhole {
        /// The primary's epoch.
        epoch: Epoch,
    },
    /// A vote was refused to a candidate.
    VoteRefused {
        /// The candidate that was refused.
        candidate: NodeId,
        /// The epoch it stood in.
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
    /// Not enough votes came.
    CandidacyFailed {
        /// The epoch.
        epoch: Epoch,
        /// The number of votes, including this member's own.
        votes: usize,
    },
    /// Writes open without the extra entries of these voters, which could not be reached in time.
    /// No majority has those entries, so they were not acknowledged under `min_replicas`.
    OpenedWithout {
        /// The epoch.
        epoch: Epoch,
        /// The voters.
        voters: Vec<NodeId>,
    },
    /// The winner could not fetch what a majority has, and resigned before it accepted writes.
    GaveUp {
        /// The epoch.
        epoch: Epoch,
    },
    /// The owner says that it has caught up, and has not.
    NotCaughtUp {
        /// The epoch.
        epoch: Epoch,
    },
    /// A member has another number of shards: it can be neither primary nor follower of this one.
    ShardsMismatch {
        /// Which member.
        member: NodeId,
        /// Its number of shards.
        shards: usize,
    },
    /// A message came from a member with another table, and was ignored.
    OtherTable {
        /// Who sent it.
        member: NodeId,
    },
    /// A message came from, or was meant for, somebody else, and was ignored.
    Stranger {
        /// The sender.
        from: NodeId,
        /// The intended receiver.
        to: NodeId,
    },
    /// Another member says that it is primary of the epoch that this one is primary of. This cannot be, and is ignored.
    TwoPrimaries {
        /// The epoch.
        epoch: Epoch,
        /// The other member that claims to be the primary.
        other: NodeId,
    },
}
