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
    /// A deliberate bug, with which a test shows that the bug would be found.
    #[doc(hidden)]
    pub mutation: Mutation,
}

impl Config {
    /// Creates a configuration without a mutation.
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
    /// Messages leave before the ballot that they depend on is durable.
    PersistAfterAnswer,
    /// Votes of an earlier candidacy count in a later one.
    CountOldVotes,
    /// A primary acknowledges without a lease.
    SkipLease,
    /// The lease counts from the arrival of answers.
    LeaseFromArrival,
    /// A voter votes although it heard from a primary within `down_after`.
    ForgetDownAfter,
    /// Writes open before the elected member has what its quorum had.
    OpenBeforeCatchUp,
    /// Messages of lower epochs count.
    TrustLowerEpochs,
    /// A vote goes to a candidate that is behind.
    VoteForBehind,
    /// A member that has just started votes and stands at once.
    RestartDoesNotWait,
    /// A member without a ballot takes itself for a new one.
    BlankVotes,
    /// A majority of the live members counts as a quorum.
    QuorumOfLive,
    /// The owner continues streams by their offset, whatever epoch a handshake names.
    IgnoreEpochInHandshake,
    /// A majority of the `peers` setting counts, whatever the group has agreed on.
    QuorumOfSetting,
    /// A change of members takes effect before a majority of the old ones has stored it.
    ChangeWithoutMajority,
    /// A member whose data was repaired or set aside starts as if it had all of it.
    IncompleteCopyVotes,
    /// A winner ignores the better copy of a member that has not voted for it.
    ElectPastBetter,
    /// A winner writes although no reachable copy is known to have every acknowledged write.
    TakeOverStale,
    /// A writer relies on an in-sync set before a majority has stored it.
    UnstoredInSyncSet,
    /// A winner does not fetch the keys of a removed prefix.
    SkipMerge,
    /// Members vote for each other although their tables give a scope different keys.
    IgnoreShapes,
}

impl Mutation {
    /// Whether this mutation is `other`. Always false without the feature `mutations`.
    pub fn is(self, other: Self) -> bool {
        cfg!(feature = "mutations") && self == other
    }
}

/// What a member remembers when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// The ballot in its file.
    Ballot(Ballot),
    /// There is no file, or it cannot be read.
    Lost,
}
