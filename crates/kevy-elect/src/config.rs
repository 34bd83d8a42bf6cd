//! The configuration of an election.

use crate::{Membership, Timing, TimingFault};
use kevy_proto::election::Ballot;

/// The configuration of an election.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// Who the members are.
    pub membership: Membership,
    /// The timeouts.
    pub timing: Timing,
    /// How many shards each member has.
    pub shards: u16,
    /// The port at which this member's shard 0 streams its log, as announced to the others.
    pub stream_port: Option<u16>,
    /// A deliberately injected bug, used to prove that the tests would detect it.
    #[doc(hidden)]
    pub mutation: Mutation,
}

impl Config {
    /// Creates a configuration without an injected bug.
    ///
    /// # Errors
    /// If the timeouts are inconsistent.
    pub fn new(membership: Membership, timing: Timing, shards: u16) -> Result<Self, TimingFault> {
        timing.check()?;
        Ok(Self {
            membership,
            timing,
            shards,
            stream_port: None,
            mutation: Mutation::None,
        })
    }
}

/// A deliberate bug in the election. For tests only.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// No bug.
    #[default]
    None,
    /// Messages are sent before the epoch and vote that they report are durable.
    PersistAfterAnswer,
    /// Votes of an earlier candidacy count in a later one.
    CountOldVotes,
    /// A primary acknowledges client writes without holding a lease.
    SkipLease,
    /// The lease starts when heartbeat replies arrive, instead of when the heartbeat was sent.
    LeaseFromArrival,
    /// A voter votes although it heard from a primary within `down_after`.
    ForgetDownAfter,
    /// The election winner accepts writes before it has fetched its voters' entries.
    OpenBeforeCatchUp,
    /// Messages from older epochs are not ignored.
    TrustLowerEpochs,
    /// A member votes for a candidate whose data is older than its own.
    VoteForBehind,
    /// A restarted member votes and stands for election without waiting out `down_after`.
    RestartDoesNotWait,
    /// A member that lost its stored epoch and vote acts as if it had never voted.
    BlankVotes,
    /// A majority of the live members counts as a quorum.
    QuorumOfLive,
    /// Replication resumes by offset alone, ignoring the epoch in the handshake.
    IgnoreEpochInHandshake,
    /// Quorums are computed from the `peers` setting instead of the agreed member list.
    QuorumOfSetting,
    /// A membership change takes effect before a majority of the old members has stored it.
    ChangeWithoutMajority,
    /// A member whose data was repaired or reset starts as if it still had every write.
    IncompleteCopyVotes,
    /// An election winner ignores newer data on a member that did not vote for it.
    ElectPastBetter,
    /// An election winner accepts writes although no reachable member is known to have every acknowledged write.
    TakeOverStale,
    /// A writer relies on an in-sync set before a majority has stored it.
    UnstoredInSyncSet,
    /// An election winner does not fetch the keys of a prefix that was removed from `scopes`.
    SkipMerge,
    /// Members vote for each other although their `scopes` settings assign different keys to the scope.
    IgnoreShapes,
}

impl Mutation {
    /// Whether this injected bug is `other`. Always false without the feature `mutations`.
    pub fn is(self, other: Self) -> bool {
        cfg!(feature = "mutations") && self == other
    }
}

/// The election state that a member finds on disk at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// The stored epoch and vote.
    Ballot(Ballot),
    /// There is no file, or it cannot be read.
    Lost,
}
