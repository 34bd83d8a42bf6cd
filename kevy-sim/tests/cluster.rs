//! Clusters that elect their primary over many seeds, the same seed twice, and mutants.
//!
//! `KEVY_SIM_SEEDS` says how many seeds there are.

use crate::mutants;
use crate::seeds;
use crate::tiers::{Tier, in_both_tiers};
use kevy_sim::cluster::{Aim, MUTATIONS, mutation_named};
use kevy_sim::marks::{Mark, Marks};
use kevy_sim::simulation::{Run, simulate};
use kevy_sim::swarm::Options;

/// The default sweep, which has to catch every mutant.
const SEEDS: u64 = 800;

fn cluster(seed: u64) -> Options {
    Options::from_seed(seed, None).with_cluster()
}

fn one_primary_at_a_time_and_nothing_that_was_acknowledged_is_lost(tier: Tier) {
    seeds::hold(tier, cluster, SEEDS, Mark::ELECTED);
}
in_both_tiers!(one_primary_at_a_time_and_nothing_that_was_acknowledged_is_lost);

/// Only a partially synced voter can be ahead of its candidate, which is too rare for a sweep. So the stalest member wins here.
#[test]
#[ignore = "long; .ci/full simulations runs it"]
fn a_winner_that_is_behind_its_voters_catches_up_and_loses_nothing() {
    let run = Run {
        mutation: mutation_named("vote-for-behind").expect("a mutant"),
        deaf: true,
        ..Run::default()
    };
    let scatters = |options: &Options| {
        options
            .cluster
            .is_some_and(|of| matches!(of.aim, Aim::Scattered | Aim::MidCatchUp))
    };
    let met = Marks::default();
    for options in (0..SEEDS / 2).map(cluster).filter(scatters) {
        let report = simulate(options.clone(), &run);
        assert!(
            report.violation.is_none(),
            "{options}: {:?}",
            report.violation
        );
        met.add(&report.marks);
    }
    assert!(met.count(Mark::CaughtUp) > 0 && met.count(Mark::CrashedInCatchUp) > 0);
}

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(cluster);
}

fn elections_that_do_wrong_are_found(tier: Tier) {
    let mutants = MUTATIONS.map(|(mutation, name)| {
        let run = Run {
            mutation,
            ..Run::default()
        };
        (name, run)
    });
    mutants::catch_in(tier, cluster, SEEDS, &mutants);
}
in_both_tiers!(elections_that_do_wrong_are_found);

fn members_that_mishandle_their_data_are_found(tier: Tier) {
    let mutants = [
        "admitted-stranger",
        "ignored-sickness",
        "read-awaits-store",
        "read-awaits-nothing",
        "split-ballot",
        "no-keep-alives",
        "forgotten-address",
        "no-checkpoint",
        "shown-abandoned",
        "unleased-read",
        "fixed-upstream",
        "counted-outsider",
        "forgotten-members",
        "early-publication",
        "repeated-publication",
        "lost-publication",
    ]
    .map(mutants::named);
    mutants::catch_in(tier, cluster, SEEDS, &mutants);
}
in_both_tiers!(members_that_mishandle_their_data_are_found);

#[test]
fn a_member_that_names_a_former_primary_is_found() {
    mutants::catch(cluster, SEEDS, &[mutants::named("stale-discovery")]);
}
