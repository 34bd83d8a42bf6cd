//! Three members, every possible order of everything, within bounds: breadth first over all states that can be reached when the
//! network loses, doubles and reorders messages, clocks run apart by up to a tick, disks take their time, and members crash with
//! and without what they were writing.
//!
//! Each scene begins where something interesting can happen. A bound (how far clocks go, how many messages arrive, how many are
//! under way at once, how many crashes) is part of the state, so that nothing within it is left out.

mod explore;
mod scenes;

use explore::{Found, explore};
use kevy_elect::Mutation;
use scenes::{SCENES, Scene};

/// No scene may have more states: a bound on the test, not on the scenes, all of which are smaller.
const MAX_STATES: usize = 200_000;

#[test]
fn no_reachable_state_breaks_an_invariant() {
    println!("| scene | states | steps | longest |\n| --- | --- | --- | --- |");
    let mut all = 0;
    for scene in SCENES {
        let found = explore(&scene.begin(Mutation::None), MAX_STATES);
        assert!(found.violation.is_none(), "{}", found.story());
        assert!(found.exhausted, "{} is larger than allowed", scene.name);
        let Found {
            states,
            steps,
            depth,
            ..
        } = found;
        println!("| {} | {states} | {steps} | {depth} |", scene.name);
        all += states;
        scene.reaches(&found);
    }
    println!("{all} states in all");
}

/// A mutant and the scene that must find it.
const MUTANTS: &[(Mutation, &str)] = &[
    (Mutation::PersistAfterAnswer, "crashes"),
    (Mutation::CountOldVotes, "votes"),
    (Mutation::SkipLease, "lease"),
    (Mutation::ForgetDownAfter, "loyalty"),
    (Mutation::LeaseFromArrival, "lease"),
    (Mutation::OpenBeforeCatchUp, "data"),
    (Mutation::TrustLowerEpochs, "votes"),
    (Mutation::VoteForBehind, "behind"),
    (Mutation::RestartDoesNotWait, "restarts"),
];

#[test]
fn every_mutant_is_caught_in_its_scene() {
    println!(
        "| mutant | scene | caught by | states | steps to it |\n| --- | --- | --- | --- | --- |"
    );
    let mut survivors = Vec::new();
    for (mutant, name) in MUTANTS {
        let scene: &Scene = SCENES
            .iter()
            .find(|scene| scene.name == *name)
            .expect("a scene");
        let found = explore(&scene.begin(*mutant), MAX_STATES);
        match found.violation {
            Some(violation) => println!(
                "| {mutant:?} | {name} | {violation} | {} | {} |",
                found.states, found.depth
            ),
            None => survivors.push((mutant, found.states, found.exhausted)),
        }
    }
    assert!(survivors.is_empty(), "not caught: {survivors:?}");
}
