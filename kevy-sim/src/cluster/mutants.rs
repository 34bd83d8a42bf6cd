//! The ways in which an election can be made to do wrong, by name.

use kevy_elect::Mutation;

/// Those that the seeds without an operator show.
pub const MUTATIONS: [(Mutation, &str); 12] = [
    (Mutation::PersistAfterAnswer, "persist-after-answer"),
    (Mutation::CountOldVotes, "count-old-votes"),
    (Mutation::SkipLease, "skip-lease"),
    (Mutation::LeaseFromArrival, "lease-from-arrival"),
    (Mutation::ForgetDownAfter, "forget-down-after"),
    (Mutation::OpenBeforeCatchUp, "open-before-catch-up"),
    (Mutation::TrustLowerEpochs, "trust-lower-epochs"),
    (Mutation::VoteForBehind, "vote-for-behind"),
    (Mutation::RestartDoesNotWait, "restart-does-not-wait"),
    (Mutation::BlankVotes, "blank-votes"),
    (Mutation::QuorumOfLive, "quorum-of-live"),
    (
        Mutation::IgnoreEpochInHandshake,
        "ignore-epoch-in-handshake",
    ),
];

/// Those that only an operator shows.
pub const OPERATOR_MUTATIONS: [(Mutation, &str); 2] = [
    (Mutation::IncompleteCopyVotes, "incomplete-copy-votes"),
    (Mutation::QuorumOfSetting, "quorum-of-setting"),
];

/// The mutation of this name.
pub fn mutation_named(name: &str) -> Option<Mutation> {
    let mut all = MUTATIONS
        .iter()
        .chain(&OPERATOR_MUTATIONS)
        .chain(crate::mishaps::MUTATIONS);
    all.find(|(_, known)| *known == name)
        .map(|(mutation, _)| *mutation)
}

/// The name of a mutation.
pub fn name_of_mutation(mutation: Mutation) -> &'static str {
    let mut all = MUTATIONS
        .iter()
        .chain(&OPERATOR_MUTATIONS)
        .chain(crate::mishaps::MUTATIONS);
    all.find(|(known, _)| *known == mutation)
        .map_or("none", |(_, name)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lead_back() {
        for (mutation, name) in MUTATIONS {
            assert_eq!(mutation_named(name), Some(mutation));
            assert_eq!(name_of_mutation(mutation), name);
        }
        assert_eq!(mutation_named("none"), None);
    }
}
