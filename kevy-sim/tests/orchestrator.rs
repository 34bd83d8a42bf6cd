//! The seeds in which an orchestrator trusts the members' readiness, and the mutants that they show.

use crate::seeds;
use crate::tiers::{Tier, in_both_tiers};
use kevy_elect::scope::Mutation;
use kevy_sim::marks::Operation;
use kevy_sim::members::{FIRST_OPERATOR_SEED, has_orchestrator};
use kevy_sim::mutant::Mutant;
use kevy_sim::simulation::{Run, simulate};
use kevy_sim::swarm::Options;

/// The default sweep, which has to catch every mutant.
const SEEDS: u64 = 96;

/// The seeds with an orchestrator, in order, each without and with scopes.
fn orchestrated(number: u64) -> Options {
    let all = (FIRST_OPERATOR_SEED..).map(|seed| Options::from_seed(seed, None).with_cluster());
    let options = all.filter(has_orchestrator).nth(number as usize / 2);
    let options = options.expect("the seeds do not end");
    if number % 2 == 1 {
        Options::from_seed(options.seed, None).with_scopes()
    } else {
        options
    }
}

fn an_orchestrator_that_trusts_readiness_loses_nothing(tier: Tier) {
    if let Some(marks) = seeds::hold(tier, orchestrated, SEEDS, &[]) {
        for operation in [
            Operation::NewDisk,
            Operation::ScopesEdit,
            Operation::PeersChange,
        ] {
            assert!(
                marks.performed(operation) > 0,
                "never performed: {operation:?}"
            );
        }
    }
}
in_both_tiers!(an_orchestrator_that_trusts_readiness_loses_nothing);

#[test]
fn a_failed_disk_after_an_edit_shows_a_copy_that_was_deleted_too_early() {
    let run = Run {
        scope_mutation: Mutation::DeleteFormerCopy,
        ..Run::default()
    };
    let with_scopes = (0..SEEDS * 4).map(|number| orchestrated(number * 2 + 1));
    let mut violations = with_scopes
        .filter(|options| options.cluster.is_some_and(|cluster| cluster.members == 3))
        .filter_map(|options| simulate(options, &run).violation);
    assert!(violations.any(|of| of.check == "no_lost_ack"));
}

#[test]
fn each_check_of_readiness_finds_its_mutant() {
    // The number says where in the sweep the search begins.
    let mutants = [
        (Mutant::ReadyWithoutCopy, "no_lost_ack", 0),
        (Mutant::ReadyBeforeCatchUp, "ready_has_earlier_writes", 95),
        (Mutant::StalenessByArrival, "staleness_is_bounded", 0),
    ];
    for (mutant, check, first) in mutants {
        let run = |number| simulate(orchestrated(number), &Run::with_mutant(mutant));
        let numbers = (first..SEEDS).chain(0..first);
        let mut violations = numbers.filter_map(|number| run(number).violation);
        assert!(
            violations.any(|of| of.check == check),
            "{mutant:?} survives"
        );
    }
}
