//! The messages.

use super::{NodeId, Positions};
use crate::replication::Epoch;

/// A message on its way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Envelope {
    /// Who says it.
    pub from: NodeId,
    /// To whom.
    pub to: NodeId,
    /// A checksum of the sender's table of members.
    pub table: u32,
    /// What.
    pub message: Message,
}

/// What one member says to another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// I am here.
    Heartbeat(Heartbeat),
    /// Vote for me.
    Offer(Offer),
    /// You have my vote.
    Accept(Accept),
    /// You have it not.
    Refuse(Refuse),
    /// You shall be primary.
    Handover(Handover),
    /// A kind that this version does not know and that may be skipped.
    Unknown,
}

/// I am here.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    /// The sender's epoch.
    pub epoch: Epoch,
    /// What it is in that epoch.
    pub standing: Standing,
    /// Whom it takes for the primary of that epoch.
    pub primary: Option<NodeId>,
    /// The number of the round this belongs to: larger with each round of one run of the sender, and beginning anywhere in
    /// another.
    pub round: u64,
    /// What the sender last had from the receiver.
    pub echo: Option<Echo>,
    /// The newest epoch of which the sender knows that its primary has given it up.
    pub resigned: Epoch,
    /// The sender is bound to no primary and would vote.
    pub free: bool,
    /// The sender has lost its ballot, and does not know the epoch yet.
    pub blank: bool,
    /// How far its shards are.
    pub positions: Positions,
    /// The port at which its shard 0 streams its log to replicas; shard `i` at that port + `i`.
    pub stream_port: Option<u16>,
}

/// What a member last had from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Echo {
    /// The round.
    pub round: u64,
    /// It was said by the primary of this epoch, and taken as such: the sender votes for nobody else before `down_after` has
    /// passed since then.
    pub promise: Option<Epoch>,
}

/// What a member is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Standing {
    /// It has just started, and neither votes nor stands.
    Starting,
    /// It follows a primary, or waits for one.
    Follower,
    /// It asks for votes.
    Candidate,
    /// It has won and catches up with those who elected it. Its copy is not to be followed yet.
    Elected,
    /// It has opened writes.
    Primary,
}

/// Vote for me.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Offer {
    /// In this epoch.
    pub epoch: Epoch,
    /// The newest epoch of which the candidate knows that its primary has given it up.
    pub resigned: Epoch,
    /// How far the candidate's shards are.
    pub positions: Positions,
}

/// You have my vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Accept {
    /// In this epoch.
    pub epoch: Epoch,
    /// How far the voter's shards are, after it stopped acknowledging anything of older epochs.
    pub positions: Positions,
}

/// You have my vote not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Refuse {
    /// The voter's epoch.
    pub epoch: Epoch,
    /// The epoch of the offer.
    pub offered: Epoch,
    /// Why.
    pub reason: Refusal,
}

/// Why a vote is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Refusal {
    /// The offer's epoch is older than the voter's: campaign at a newer one.
    Stale,
    /// The candidate's copy is behind the voter's.
    Behind,
    /// The vote of this epoch is given.
    Voted,
    /// The voter heard from a primary a short time ago, or is one.
    HasPrimary,
    /// The voter has just started.
    Starting,
    /// The voter has lost its ballot.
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

/// You shall be primary: the sender has given up its epoch, and acknowledges nothing in it ever again.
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
