//! The seeds with old images, swapped directories and restarts in any order, and the mutants that they show.

use crate::tiers::{Tier, in_both_tiers};
use crate::{mutants, seeds};
use kevy_sim::mishaps::{OPERATIONS, is_chosen};
use kevy_sim::mutant::Mutant;
use kevy_sim::simulation::{Run, simulate};
use kevy_sim::swarm::Options;
use kevy_sim::{cluster, scopes};

/// The default sweep of each kind, which has to catch every mutant.
const SEEDS: u64 = 40;

fn without_scopes(number: u64) -> Options {
    let all = (0..).map(|seed| Options::from_seed(seed, None).with_cluster());
    all.filter(is_chosen)
        .nth(number as usize)
        .expect("the seeds do not end")
}

fn with_scopes(number: u64) -> Options {
    Options::from_seed(without_scopes(number).seed, None).with_scopes()
}

fn the_best_copy_wins_after_every_mishap(tier: Tier) {
    for marks in [without_scopes, with_scopes]
        .into_iter()
        .filter_map(|kind| seeds::hold(tier, kind, SEEDS, &[]))
    {
        for operation in OPERATIONS {
            assert!(
                marks.performed(*operation) > 0,
                "never performed: {operation:?}"
            );
        }
    }
}
in_both_tiers!(the_best_copy_wins_after_every_mishap);

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(with_scopes);
}

#[test]
fn a_group_that_elects_a_worse_copy_is_found() {
    let names = [
        "elect-past-better",
        "ignore-later-scopes",
        "open-before-catch-up",
        "incomplete-copy-votes",
    ];
    let run = |name| Run {
        mutation: cluster::mutation_named(name).expect("a mutation"),
        ..Run::default()
    };
    mutants::catch(without_scopes, SEEDS, &names.map(|name| (name, run(name))));
}

#[test]
fn a_scope_that_loses_its_best_copy_is_found() {
    let names = [
        "commit-before-ok",
        "skip-spool",
        "take-over-stale",
        "ignore-lost-majority",
        "forget-foreign-sets",
    ];
    let run = |name| Run {
        scope_mutation: scopes::mutation_named(name).expect("a mutation"),
        ..Run::default()
    };
    mutants::catch(with_scopes, SEEDS, &names.map(|name| (name, run(name))));
}

#[test]
fn a_restore_that_has_later_writes_is_found() {
    let run = |number| {
        simulate(
            without_scopes(number),
            &Run::with_mutant(Mutant::EarlyFrameTime),
        )
    };
    let mut violations = (0..SEEDS).filter_map(|number| run(number).violation);
    assert!(violations.any(|of| of.check == "restores_the_past"));
}
