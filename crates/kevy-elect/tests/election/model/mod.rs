//! A model checker that tries every order of events, within bounds. The network loses, duplicates and reorders heartbeats, clocks differ
//! by up to a tick, disk writes are delayed, and members restart. Each scenario (`Scene`) starts from a risky state.
//!
//! Safety is checked in every state. Recovery is checked from a sample of the states.

mod explore;
mod scenes;
mod site;
mod world;

use crate::id;
use kevy_elect::Mutation;
use scenes::{LIMITS, SCENES};
use world::Violation;

#[test]
fn no_reachable_state_breaks_an_invariant() {
    for scene in SCENES {
        let found = scene.explore(Mutation::None, true);
        println!("{}: {} states", scene.name, found.states);
        let writers: String = found
            .writers
            .iter()
            .map(|writer| id(*writer).to_string())
            .collect();
        assert_eq!(found.violation, None, "{}: {:?}", scene.name, found.story);
        assert_eq!(writers, scene.writers, "{}", scene.name);
    }
}

/// A known limitation: a member cannot tell a restored disk image from a long downtime, and here no reachable member can either.
#[test]
fn restoring_an_old_disk_image_breaks_safety_if_no_reachable_member_has_newer_state() {
    for (scene, harm) in LIMITS {
        assert_eq!(
            scene.explore(Mutation::None, false).violation,
            Some(*harm),
            "{}",
            scene.name
        );
    }
}

/// Each injected bug, the scenario that exposes it, and the expected violation. Bugs that need a change of `scopes` are in `tables`.
const MUTANTS: &[(Mutation, &str, Violation)] = &[
    (Mutation::PersistAfterAnswer, "crashes", Violation::TwoVotes),
    (Mutation::CountOldVotes, "votes", Violation::NoMajority),
    (Mutation::SkipLease, "lease", Violation::TwoLeases),
    (Mutation::LeaseFromArrival, "lease", Violation::TwoLeases),
    (Mutation::QuorumOfLive, "lease", Violation::TwoLeases),
    (
        Mutation::TrustLowerEpochs,
        "late writer",
        Violation::FollowsLoser,
    ),
    (Mutation::ForgetDownAfter, "loyalty", Violation::TwoLeases),
    (Mutation::VoteForBehind, "data", Violation::VoteForBehind),
    (
        Mutation::RestartDoesNotWait,
        "restarts",
        Violation::TwoLeases,
    ),
    (Mutation::BlankVotes, "lost disk", Violation::LostWrite),
    (
        Mutation::IncompleteCopyVotes,
        "repair",
        Violation::LostWrite,
    ),
    (
        Mutation::ElectPastBetter,
        "cold start",
        Violation::PassedBetterCopy,
    ),
    (
        Mutation::OpenBeforeCatchUp,
        "reader",
        Violation::PassedBetterCopy,
    ),
    (
        Mutation::TakeOverStale,
        "stale fallback",
        Violation::LostWrite,
    ),
    (
        Mutation::UnstoredInSyncSet,
        "lonely writer",
        Violation::LostWrite,
    ),
];

#[test]
fn the_model_checker_detects_every_bug_injected_into_the_election() {
    for (mutant, name, violation) in MUTANTS {
        let scene = SCENES
            .iter()
            .find(|scene| scene.name == *name)
            .expect("a scene");
        assert_eq!(
            scene.explore(*mutant, false).violation,
            Some(*violation),
            "{mutant:?}"
        );
    }
}
