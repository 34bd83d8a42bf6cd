//! What a member knows of another, and what it still has to tell it.

use core::cmp::Reverse;
use kevy_proto::election::{Echo, Positions, Rank, Refusal};
use kevy_proto::lease::Liveness;
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

/// Another member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Peer {
    pub(crate) liveness: Liveness,
    /// It says that it would vote.
    pub(crate) free: bool,
    /// It says that it has lost its ballot; so does a member that was never heard.
    pub(crate) blank: bool,
    /// How far it is; unknown also if it has another number of shards.
    pub(crate) positions: Option<Positions>,
    /// Where its shard 0 streams its log, as it said last.
    pub(crate) stream_port: Option<u16>,
    /// If it has another number of shards: what it said last, and when.
    pub(crate) mismatched: Option<(Precedence, Instant)>,
    /// What is to be echoed to it.
    pub(crate) echo: Option<Echo>,
    /// What it said in the newest answer.
    pub(crate) witness: Option<Witness>,
    /// What it is to be told.
    pub(crate) due: Due,
}

/// Whose shard count a group takes: that of the newest data, else of a member that has a ballot, else the smallest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Precedence {
    rank: Rank,
    has_ballot: bool,
    pub(crate) shards: Reverse<u16>,
}

impl Precedence {
    pub(crate) fn of(positions: &Positions, blank: bool) -> Self {
        Self {
            rank: positions.rank(),
            has_ballot: !blank,
            shards: Reverse(positions.shards().len() as u16),
        }
    }
}

/// What a member said of its memory, and when it must have been said after.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Witness {
    pub(crate) after: Instant,
    pub(crate) epoch: Epoch,
    pub(crate) blank: bool,
}

/// At most one message of each kind waits for each member; it is made when it is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Due {
    pub(crate) answer: Option<Answer>,
    pub(crate) handover: Option<Epoch>,
    pub(crate) offer: bool,
    pub(crate) heartbeat: bool,
}

/// What a candidate is answered.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Answer {
    /// It has the vote of this epoch. `positions`: how far it said it was.
    Accept { epoch: Epoch, positions: Positions },
    /// It has it not.
    Refuse { offered: Epoch, reason: Refusal },
}

impl Peer {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            liveness: Liveness::new(now),
            free: false,
            blank: true,
            positions: None,
            stream_port: None,
            mismatched: None,
            echo: None,
            witness: None,
            due: Due::default(),
        }
    }

    pub(crate) fn is_down(&self) -> bool {
        self.liveness.is_down()
    }

    /// Whether it is up and free to vote.
    pub(crate) fn would_vote(&self) -> bool {
        !self.is_down() && !self.blank && self.free
    }

    /// How far it is, if it can be a candidate.
    pub(crate) fn rank(&self) -> Option<Rank> {
        let eligible = !self.is_down() && !self.blank;
        let positions = self.positions.as_ref().filter(|_| eligible);
        positions.map(Positions::rank)
    }
}
