//! The messages of the election protocol.

use super::{NodeId, Positions};
use crate::replication::Epoch;

/// A message with its sender and its receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// A checksum of the sender's table of members.
    pub table: u32,
    /// The content.
    pub message: Message,
}

/// An election message from one member to another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// A periodic report that the sender is alive.
    Heartbeat(Heartbeat),
    /// A request for a vote.
    Offer(Offer),
    /// A granted vote.
    Accept(Accept),
    /// A refused vote.
    Refuse(Refuse),
    /// The primary names the receiver as its successor.
    Handover(Handover),
    /// A kind that this version does not know and that may be skipped.
    Unknown,
}

/// A periodic report that the sender is alive.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    /// The sender's epoch.
    pub epoch: Epoch,
    /// The sender's role in that epoch.
    pub standing: Standing,
    /// The member that the sender believes to be the primary of that epoch.
    pub primary: Option<NodeId>,
    /// The heartbeat round number. It increases with each round, and starts at an arbitrary value after a restart.
    pub round: u64,
    /// Acknowledges the last heartbeat round that the sender received from the receiver.
    pub echo: Option<Echo>,
    /// The newest election epoch whose primary has resigned, as far as the sender knows.
    pub resigned: Epoch,
    /// No primary's lease depends on the sender, so it would vote for a candidate.
    pub free: bool,
    /// The sender has lost its stored epoch and vote, and has not relearned the epoch yet.
    pub blank: bool,
    /// The positions of the sender's shards.
    pub positions: Positions,
    /// The port at which its shard 0 streams its log to replicas; shard `i` at that port + `i`.
    pub stream_port: Option<u16>,
}

/// The last heartbeat round that a member received from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Echo {
    /// The heartbeat's sequence number.
    pub round: u64,
    /// Set to the election epoch if the acknowledged heartbeat came from its primary. The sender then promises to vote for nobody else
    /// until `down_after` has passed since that heartbeat, which backs the primary's lease.
    pub promise: Option<Epoch>,
}

/// The role of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Standing {
    /// The member has just started, and neither votes nor campaigns.
    Starting,
    /// The member follows a primary, or waits for one.
    Follower,
    /// The member asks for votes.
    Candidate,
    /// The member has won, and is catching up with its voters. Replicas must not follow it yet.
    Elected,
    /// The member accepts writes.
    Primary,
}

/// A request for a vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Offer {
    /// The epoch of the election.
    pub epoch: Epoch,
    /// The newest epoch whose primary has resigned, as far as the candidate knows.
    pub resigned: Epoch,
    /// The log positions of the candidate's shards.
    pub positions: Positions,
}

/// A granted vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Accept {
    /// The epoch of the election.
    pub epoch: Epoch,
    /// The log positions of the voter's shards, read after it stopped acknowledging writes of older epochs.
    pub positions: Positions,
}

/// A refused vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Refuse {
    /// The voter's epoch.
    pub epoch: Epoch,
    /// The epoch in which the candidate asked for the vote.
    pub offered: Epoch,
    /// The reason for the refusal.
    pub reason: Refusal,
}

/// Why a vote is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Refusal {
    /// The candidate's epoch is older than the voter's, so it must campaign in a newer one.
    Stale,
    /// The candidate's data is older than the voter's.
    Behind,
    /// The voter has already voted in this epoch.
    Voted,
    /// The voter heard from a primary a short time ago, or is one.
    HasPrimary,
    /// The voter has just started.
    Starting,
    /// The voter has lost its stored epoch and vote.
    Blank,
}

impl core::fmt::Display for Refusal {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::Stale => "the epoch is outdated",
            Self::Behind => "the candidate's log is behind the voter's",
            Self::Voted => "the voter has already voted in this epoch",
            Self::HasPrimary => "the voter still hears a primary",
            Self::Starting => "the voter has just started",
            Self::Blank => "the voter has lost its election state",
        })
    }
}

/// Sent by a resigning primary to its chosen successor. The sender will never again acknowledge a write in this election epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Handover {
    /// The epoch that is given up.
    pub epoch: Epoch,
}

impl Message {
    /// The sender's epoch.
    pub fn epoch(&self) -> Epoch {
        match self {
            Self::Heartbeat(heartbeat) => heartbeat.epoch,
            Self::Offer(offer) => offer.epoch,
            Self::Accept(accept) => accept.epoch,
            Self::Refuse(refuse) => refuse.epoch,
            Self::Handover(handover) => handover.epoch,
            Self::Unknown => Epoch(0),
        }
    }
}
