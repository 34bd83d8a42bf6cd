//! What an election wants done, and what it reports.

use alloc::vec::Vec;
use kevy_proto::election::{Ballot, NodeId, Refusal, ShardPosition};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Epoch;

/// What is to be done, in the order in which it is handed out.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    /// First stop acknowledging anything that comes from primaries of lower epochs than the ballot's; then make the ballot
    /// durable; then [`crate::Election::handle_persisted`], with the positions as they are after that stop. Until then nothing is
    /// said to anybody. If another such effect follows before it is done, only the later one has to be carried out.
    Persist(Ballot),
    /// This member asks for votes.
    BecameCandidate {
        /// In this epoch.
        epoch: Epoch,
    },
    /// A majority voted for this member. Fetch what is missing, then [`crate::Election::handle_caught_up`]; at once if it is nothing.
    Won {
        /// The epoch.
        epoch: Epoch,
        /// What members of the majority have beyond what is here.
        missing: Vec<Missing>,
    },
    /// What is to be fetched has changed: this replaces what was said before. Nothing: fetch no more.
    CatchUp {
        /// The epoch.
        epoch: Epoch,
        /// What is missing still.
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
        /// Who has opened writes.
        primary: NodeId,
        /// In which epoch. Streams of lower epochs are not to be taken.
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
        /// Who was to be primary.
        target: NodeId,
        /// Whether it is. If not and there was no `StepDown`, this member is primary as before; else there is an election in
        /// which it takes part.
        done: bool,
    },
    /// A member was not heard for `down_after`.
    Down(NodeId),
    /// A member that was down is heard again.
    Up(NodeId),
    /// For the log.
    Report(Report),
}

/// What a shard of an elected member lacks.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Missing {
    /// Which shard.
    pub shard: ShardId,
    /// How far it must come.
    pub target: ShardPosition,
    /// The voters that have exactly that.
    pub holders: Vec<NodeId>,
}

/// What is worth knowing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Report {
    /// There was no readable ballot: this member neither votes nor stands before it has learned the epoch from enough others, and,
    /// if that epoch had a primary, before it has followed one up to its end.
    BallotLost,
    /// It has learned it.
    BallotLearned {
        /// The epoch.
        epoch: Epoch,
    },
    /// Its copy of the data, which was lost, is whole again: it may vote.
    CopyWhole {
        /// The primary's epoch.
        epoch: Epoch,
    },
    /// A vote was refused to a candidate.
    VoteRefused {
        /// To whom.
        candidate: NodeId,
        /// The epoch it stood in.
        epoch: Epoch,
        /// Why.
        reason: Refusal,
    },
    /// A vote was given.
    Voted {
        /// To whom.
        candidate: NodeId,
        /// In which epoch.
        epoch: Epoch,
    },
    /// Not enough votes came.
    CandidacyFailed {
        /// The epoch.
        epoch: Epoch,
        /// How many came, the own one included.
        votes: usize,
    },
    /// Writes open without what these voters have more: they cannot be reached in time, and what they have beyond was not
    /// acknowledged under `min_replicas`, since a majority has no more than what is here.
    OpenedWithout {
        /// The epoch.
        epoch: Epoch,
        /// The voters.
        voters: Vec<NodeId>,
    },
    /// What a majority has could not be fetched: the primacy is given up before writes opened.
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
        /// How many it has.
        shards: usize,
    },
    /// A message came from a member with another table, and was ignored.
    OtherTable {
        /// Who sent it.
        member: NodeId,
    },
    /// A message came from, or was meant for, somebody else, and was ignored.
    Stranger {
        /// Who sent it.
        from: NodeId,
        /// For whom it was.
        to: NodeId,
    },
    /// Another member says that it is primary of the epoch that this one is primary of. This cannot be, and is ignored.
    TwoPrimaries {
        /// The epoch.
        epoch: Epoch,
        /// The other.
        other: NodeId,
    },
}
