//! Members on a network that loses, doubles, delays and reorders, one way or both, with clocks that are off and run at different
//! rates, slow disks, pauses, crashes with and without what was being written, and lost disks: what must never happen does not,
//! and when the network holds, there is a primary soon.

mod world;

use kevy_elect::Mutation;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use std::collections::BTreeMap;
use world::{Plan, World, plans};

/// `down_after`, three election timeouts, and what clocks that are a tenth too slow make of them; and the wait of members that start.
const PROGRESS_SECONDS: u64 = 20;

fn run(plan: &Plan, mutation: Mutation) -> World {
    let mut world = World::new(plan, mutation);
    for step in &plan.steps {
        world.take(step);
        if world.cluster.violation.is_some() {
            break;
        }
    }
    world
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]
    #[test]
    fn nothing_happens_that_must_not_and_there_is_a_primary_soon(plan in plans()) {
        let mut world = run(&plan, Mutation::None);
        prop_assert_eq!(world.cluster.violation, None);
        world.heal();
        let healed = world.seconds();
        // A handover may be under way still.
        world.pass(2_500);
        if world.lost_copies() > plan.members - (plan.members / 2 + 1) {
            // More copies are lost than a majority can do without: this waits for an operator.
            return Ok(());
        }
        while world.settled().is_none() && world.seconds() < healed + PROGRESS_SECONDS {
            world.pass(100);
            prop_assert_eq!(world.cluster.violation, None);
        }
        prop_assert!(world.settled().is_some(), "{}", world.picture());
        // It stays, and is the one that all know.
        let primary = world.settled();
        world.pass(5_000);
        prop_assert_eq!(world.cluster.violation, None);
        prop_assert_eq!(world.settled(), primary);
        prop_assert!(world.all_follow(), "{}", world.picture());
    }
}

fn sampled(count: usize) -> impl Iterator<Item = Plan> {
    let mut runner = TestRunner::deterministic();
    (0..count).map(move |_| plans().new_tree(&mut runner).expect("a plan").current())
}

/// What the steps are for does happen.
#[test]
fn the_steps_reach_what_they_are_for() {
    let mut marks: BTreeMap<&'static str, u64> = BTreeMap::new();
    let mut acknowledged = 0;
    for plan in sampled(300) {
        let mut world = run(&plan, Mutation::None);
        world.heal();
        world.pass(15_000);
        acknowledged += world.cluster.acknowledged.len();
        for site in &world.cluster.sites {
            for (mark, times) in &site.marks.0 {
                *marks.entry(mark).or_default() += times;
            }
        }
    }
    println!("{acknowledged} writes acknowledged, {marks:?}");
    let needed = [
        "stood",
        "won",
        "won with something missing",
        "opened",
        "fenced",
        "unfenced",
        "stepped down",
        "handed over",
        "ballot learned",
        "copy whole",
        "refused as stale",
        "refused as behind",
        "refused as voted",
        "refused as bound",
        "refused as starting",
        "candidacy failed",
        "gave up",
    ];
    let missing: Vec<_> = needed
        .iter()
        .filter(|mark| !marks.contains_key(*mark))
        .collect();
    assert!(missing.is_empty(), "never seen: {missing:?}");
    assert!(acknowledged > 1_000);
}

/// How many plans a mutant has to be found by.
const MUTANT_PLANS: usize = 700;

/// Whatever a machine is made to do wrong is seen. (`PersistAfterAnswer` and `RestartDoesNotWait` need so many coincidences to do harm
/// that chance seldom shows it: the model finds them.)
#[test]
fn every_mutant_is_caught() {
    let mutants = [
        // These very plans find nothing wrong with the machine as it is.
        Mutation::None,
        Mutation::CountOldVotes,
        Mutation::SkipLease,
        Mutation::LeaseFromArrival,
        Mutation::ForgetDownAfter,
        Mutation::OpenBeforeCatchUp,
        Mutation::TrustLowerEpochs,
        Mutation::VoteForBehind,
        Mutation::BlankVotes,
        Mutation::QuorumOfLive,
    ];
    let mut survivors = Vec::new();
    println!("| mutant | caught by | after plans |\n| --- | --- | --- |");
    for mutant in mutants {
        let caught = sampled(MUTANT_PLANS).enumerate().find_map(|(at, plan)| {
            let violation = run(&plan, mutant).cluster.violation?;
            Some((violation, at + 1))
        });
        match caught {
            Some((violation, plans)) => println!("| {mutant:?} | {violation} | {plans} |"),
            None => survivors.push(mutant),
        }
    }
    assert_eq!(survivors, [Mutation::None]);
}
