//! Support for the deliberate bugs that `mutant!` statements inject, and for `mark!` statements. Without the feature `mutations` none
//! has any effect.

use crate::group::Peers;
use kevy_proto::domain::{Ballot, Stem};
use kevy_proto::election::Vote;
use kevy_proto::lease::Quorum;

/// A deliberate bug in the election. For tests only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// No bug.
    #[default]
    None,
    /// Messages are sent before the epoch and vote that they report are durable.
    PersistAfterAnswer,
    /// Injected bug: votes of an earlier candidacy count in a later one.
    CountOldVotes,
    /// A primary acknowledges client writes without holding a lease.
    SkipLease,
    /// The lease starts when heartbeat replies arrive, instead of when the heartbeat was sent.
    LeaseFromArrival,
    /// A voter votes although it heard from a primary within `down_after`.
    ForgetDownAfter,
    /// The election winner accepts writes before it has fetched its voters' entries.
    /// Without scopes the stalest member also stands first and wins, since a win of the newest would hide the bug.
    OpenBeforeCatchUp,
    /// Messages from older epochs are not ignored.
    TrustLowerEpochs,
    /// A member votes for a candidate whose data is older than its own.
    /// Without scopes the stalest member also stands first and wins, since a win of the newest would hide the bug.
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
    /// Injected bug: a writer changes the set of followers that writes wait for before a majority has stored the new set.
    UnstoredInSyncSet,
    /// An election winner does not fetch the keys of a prefix that was removed from `scopes`.
    SkipMerge,
    /// Members vote for each other although their `scopes` settings assign different keys to the scope.
    IgnoreShapes,
    /// A scope is served from the remaining copies although a majority has started on empty disks.
    IgnoreLostMajority,
    /// Members without scopes elect although another member reports a later term of a scope.
    IgnoreLaterScopes,
}

impl Mutation {
    /// Whether this injected bug is `other`. Always false without the feature `mutations`.
    pub fn is(self, other: Self) -> bool {
        cfg!(feature = "mutations") && self == other
    }

    pub(crate) fn is_mutant(self, mutation: Self) -> bool {
        self.is(mutation)
    }
}

impl Peers {
    pub(crate) fn is_mutant(&self, mutation: Mutation) -> bool {
        self.config().mutation.is(mutation)
    }

    /// `QuorumOfLive`: a quorum that leaves out the members that are down.
    pub(crate) fn quorum_of_live(&self) -> Quorum {
        let live = (0..self.config().members.len()).filter(|index| !self.is_down(*index));
        Quorum::new(self.own(), live.map(Some))
    }
}

/// `BlankVotes`: the ballot of a member that has lost its disk, but acts as if it had never voted.
pub(crate) fn blank_ballot(stem: &Stem) -> Ballot {
    Ballot {
        vote: Vote::None,
        is_trusted: true,
        ..Ballot::lost(stem)
    }
}

/// Tells the simulator that a run has reached a rare situation. A pinned seed in `kevy-sim/tests/` requires the mark by its name.
///
/// ```text
/// mark!(shutdown_postpones_last_retry);
/// mark!(vote_is_split if has_rival);
/// ```
///
/// Without the calling crate's feature `mutations`, the statement is type-checked but yields no code.
#[macro_export]
macro_rules! mark {
    ($name:ident $(if $guard:expr)?) => {
        if cfg!(feature = "mutations") $(&& $guard)? {
            $crate::marks::reach(stringify!($name));
        }
    };
}

/// Delivers the marks of this crate, the member and the node. These items are internal to kevy, and may change.
pub mod marks {
    #[cfg(feature = "mutations")]
    extern crate std;

    #[cfg(feature = "mutations")]
    static LISTENER: std::sync::OnceLock<fn(&'static str)> = std::sync::OnceLock::new();

    /// Reports every mark of this process to `listener`. Only the first call has an effect.
    #[cfg(feature = "mutations")]
    pub fn listen(listener: fn(&'static str)) {
        LISTENER.get_or_init(|| listener);
    }

    /// Reports a mark to the listener, if there is one.
    #[cfg(feature = "mutations")]
    pub fn reach(name: &'static str) {
        if let Some(listener) = LISTENER.get() {
            listener(name);
        }
    }

    /// Does nothing, since a server has no listener.
    #[cfg(not(feature = "mutations"))]
    pub fn reach(_: &'static str) {}
}
