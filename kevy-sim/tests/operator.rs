//! The seeds that have an operator, the same seed twice, and mutants that only its operations show.
//!
//! `KEVY_SIM_SEEDS` says how many seeds there are.

use crate::tiers::{Tier, in_both_tiers};
use crate::{mutants, seeds};
use kevy_sim::cluster::OPERATOR_MUTATIONS;
use kevy_sim::marks::Operation;
use kevy_sim::members::{FIRST_OPERATOR_SEED, has_operator};
use kevy_sim::scopes::EDIT_MUTATIONS;
use kevy_sim::simulation::Run;
use kevy_sim::swarm::Options;

/// The default sweep, which has to catch every mutant.
const SEEDS: u64 = 156;

/// The seeds with an operator, in order, each without and with scopes.
fn operated(number: u64) -> Options {
    let all = (FIRST_OPERATOR_SEED..).map(|seed| Options::from_seed(seed, None).with_cluster());
    let options = all.filter(has_operator).nth(number as usize / 2);
    let options = options.expect("the seeds do not end");
    if number % 2 == 1 {
        Options::from_seed(options.seed, None).with_scopes()
    } else {
        options
    }
}

fn no_operation_erases_an_acknowledged_write(tier: Tier) {
    if let Some(marks) = seeds::hold(tier, operated, SEEDS, &[]) {
        let mut never = Operation::ALL.to_vec();
        never.retain(|operation| {
            marks.performed(*operation) == 0 && !kevy_sim::mishaps::OPERATIONS.contains(operation)
        });
        assert!(never.is_empty(), "never performed: {never:?}");
    }
}
in_both_tiers!(no_operation_erases_an_acknowledged_write);

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(operated);
}

fn members_that_trust_the_wrong_copy_are_found(tier: Tier) {
    let mut mutants = vec![
        mutants::named("admitted-stranger"),
        mutants::named("discarded-copy"),
        mutants::named("unconfirmed-frame"),
    ];
    mutants.extend(OPERATOR_MUTATIONS.map(|(mutation, name)| {
        (
            name,
            Run {
                mutation,
                ..Run::default()
            },
        )
    }));
    mutants.extend(EDIT_MUTATIONS.map(|(scope_mutation, name)| {
        (
            name,
            Run {
                scope_mutation,
                ..Run::default()
            },
        )
    }));
    mutants::catch_in(tier, operated, SEEDS, &mutants);
}
in_both_tiers!(members_that_trust_the_wrong_copy_are_found);
