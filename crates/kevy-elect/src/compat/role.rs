//! What a member is, with what only such a member knows.

use crate::Missing;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use kevy_proto::election::{NodeId, Positions, Standing};
use kevy_proto::time::Instant;

/// What a member is.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// It has just started, and neither votes nor stands; or it has lost its ballot and does not know the epoch yet.
    Starting,
    /// It follows a primary, or waits for one.
    Follower(Option<Leader>),
    /// It asks for votes.
    Candidate(Candidacy),
    /// It has won, and fetches what its voters have more.
    Elected(Catching),
    /// It has opened writes.
    Primary(Reign),
}

/// Whom a follower takes for the winner of its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    /// Who.
    pub id: NodeId,
    /// Whether it has opened writes, so that it can be followed.
    pub open: bool,
}

/// What a candidate knows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Candidacy {
    /// When it fails.
    pub(crate) until: Instant,
    /// How far those are who gave their vote.
    pub(crate) accepted: BTreeMap<usize, Positions>,
    /// Who did not.
    pub(crate) refused: BTreeSet<usize>,
}

/// What an elected member knows.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Catching {
    /// When it makes do with a majority.
    pub(crate) until: Instant,
    /// How far those are who gave their vote.
    pub(crate) accepted: BTreeMap<usize, Positions>,
    /// What the owner was told to fetch.
    pub(crate) told: Vec<Missing>,
    /// The owner says that it has it.
    pub(crate) caught_up: bool,
}

/// What a primary knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Reign {
    /// The owner was told that the lease has run out.
    pub(crate) fenced: bool,
    /// It is to be given to another member.
    pub(crate) handing: Option<Handing>,
}

/// A handover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Handing {
    /// The place of the member that shall be primary.
    pub(crate) target: usize,
    /// When it is given up.
    pub(crate) until: Instant,
}

impl Role {
    /// What others are told.
    pub fn standing(&self) -> Standing {
        match self {
            Self::Starting => Standing::Starting,
            Self::Follower(_) => Standing::Follower,
            Self::Candidate(_) => Standing::Candidate,
            Self::Elected(_) => Standing::Elected,
            Self::Primary(_) => Standing::Primary,
        }
    }

    /// Whether it has won the epoch it is in.
    pub fn leads(&self) -> bool {
        matches!(self, Self::Elected(_) | Self::Primary(_))
    }
}
