//! Support for the deliberate bugs that `mutant!` statements inject. Without the feature `mutations` none has any effect.

use crate::config::MemberConfig;
use kevy_elect::Mutation as Bug;
pub(crate) use kevy_elect::scope::Mutation;

impl MemberConfig {
    pub(crate) fn is_mutant(&self, mutation: Mutation) -> bool {
        self.mutation == mutation
    }

    /// The part of the injected bug that lies in the election.
    pub(crate) fn election_mutation(&self) -> Bug {
        let bugs = [
            (Mutation::SkipLease, Bug::SkipLease),
            (Mutation::LeaseFromArrival, Bug::LeaseFromArrival),
            (Mutation::ForgetDownAfter, Bug::ForgetDownAfter),
            (Mutation::ForgetGrant, Bug::UnstoredInSyncSet),
            (Mutation::CommitBeforeOk, Bug::OpenBeforeCatchUp),
            (Mutation::TakeOverEmpty, Bug::OpenBeforeCatchUp),
            (Mutation::TakeOverStale, Bug::TakeOverStale),
            (Mutation::IgnorePrefixes, Bug::IgnoreShapes),
            (Mutation::SkipMerge, Bug::SkipMerge),
            (Mutation::IgnoreLostMajority, Bug::IgnoreLostMajority),
        ];
        bugs.into_iter()
            .find(|(name, _)| *name == self.mutation)
            .map_or(Bug::None, |(_, bug)| bug)
    }
}
