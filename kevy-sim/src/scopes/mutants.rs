//! The ways in which members with scopes can be made to do wrong, by name.

use kevy_elect::scope::Mutation;

/// Those of leases and moves.
pub(crate) const MUTATIONS: [(Mutation, &str); 5] = [
    (Mutation::SkipLease, "skip-lease"),
    (Mutation::LeaseFromArrival, "lease-from-arrival"),
    (Mutation::ForgetDownAfter, "forget-down-after"),
    (Mutation::ForgetGrant, "forget-grant"),
    (Mutation::CommitBeforeOk, "commit-before-ok"),
];

/// Those of the replication of scopes.
pub(crate) const COPY_MUTATIONS: [(Mutation, &str); 8] = [
    (Mutation::TakeOverEmpty, "take-over-empty"),
    (Mutation::TakeOverStale, "take-over-stale"),
    (Mutation::SkipStandbys, "skip-standbys"),
    (Mutation::SkipFollowerSync, "skip-follower-sync"),
    (Mutation::DiscardTail, "discard-tail"),
    (Mutation::SkipRecordsInSync, "skip-records-in-sync"),
    (Mutation::SkipLastPiece, "skip-last-piece"),
    (Mutation::KeepStagingsInSync, "keep-stagings-in-sync"),
];

/// Those that only an edit of the table shows.
pub const EDIT_MUTATIONS: [(Mutation, &str); 2] = [
    (Mutation::IgnorePrefixes, "ignore-prefixes"),
    (Mutation::SkipMerge, "skip-merge"),
];

/// All mutations, with their names.
pub fn mutations() -> impl Iterator<Item = (Mutation, &'static str)> {
    MUTATIONS
        .into_iter()
        .chain(COPY_MUTATIONS)
        .chain(EDIT_MUTATIONS)
        .chain(crate::mishaps::SCOPE_MUTATIONS.iter().copied())
        .chain([(Mutation::DeleteFormerCopy, "delete-former-copy")])
}

/// The mutation of this name.
pub fn mutation_named(name: &str) -> Option<Mutation> {
    let mut all = mutations();
    all.find(|(_, known)| *known == name)
        .map(|(mutation, _)| mutation)
}

/// The name of a mutation.
pub fn name_of_mutation(mutation: Mutation) -> &'static str {
    let mut all = mutations();
    all.find(|(known, _)| *known == mutation)
        .map_or("none", |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lead_back() {
        for (mutation, name) in mutations() {
            assert_eq!(mutation_named(name), Some(mutation));
            assert_eq!(name_of_mutation(mutation), name);
        }
        assert_eq!(mutation_named("none"), None);
    }
}
