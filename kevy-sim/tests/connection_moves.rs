//! Connections that move between shards, in every kind of simulation.

use crate::seeds;
use crate::tiers::{Tier, in_both_tiers};
use kevy_sim::moving::{has_administrator, is_chosen};
use kevy_sim::mutant::Mutant;
use kevy_sim::simulation::{Run, simulate};
use kevy_sim::swarm::Options;
use kevy_sim::workloads::Workload;

const SEEDS: u64 = 120;

/// The options of the `number`-th seed of a kind in which connections can move.
fn nth(number: u64, kind: impl Fn(u64) -> Option<Options>) -> Options {
    let moves = |options: &Options| is_chosen(options) && options.accept_shards > 1;
    let mut all = (0..).filter_map(kind).filter(moves);
    all.nth(number as usize).expect("seeds do not run out")
}

fn alone(number: u64, workload: Workload) -> Options {
    nth(number, |seed| {
        Some(Options::from_seed(seed, Some(workload)))
    })
}

fn serializable(number: u64) -> Options {
    alone(number, Workload::Serializable)
}

fn strings(number: u64) -> Options {
    alone(number, Workload::Strings)
}

fn administered(number: u64) -> Options {
    nth(number, |seed| {
        Some(Options::from_seed(seed, None)).filter(has_administrator)
    })
}

fn on_disk(number: u64) -> Options {
    nth(number, |seed| {
        Some(Options::from_seed(seed, None).with_disk())
    })
}

fn hold(tier: Tier, kind: impl Fn(u64) -> Options + Sync, full: u64) {
    let seeds = tier.share(full);
    assert!(seeds::sweep(kind, (seeds, full), &[]).moves() > seeds);
}

fn no_client_of_one_node_can_tell_that_it_moves(tier: Tier) {
    for kind in [serializable, strings, administered, on_disk] {
        hold(tier, kind, SEEDS);
    }
    hold(tier, |number| alone(number, Workload::Queues), SEEDS);
}
in_both_tiers!(no_client_of_one_node_can_tell_that_it_moves);

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(administered);
}

fn groups_keep_their_promises_while_connections_move(tier: Tier) {
    for with in [
        Options::with_replication,
        Options::with_cluster,
        Options::with_scopes,
    ] {
        hold(
            tier,
            |number| nth(number, |seed| Some(with(Options::from_seed(seed, None)))),
            20,
        );
    }
}
in_both_tiers!(groups_keep_their_promises_while_connections_move);

#[test]
fn each_mistake_in_a_move_is_caught() {
    let cases: [(Mutant, seeds::Kind, &str); 5] = [
        (Mutant::LostInMove, strings, "liveness"),
        (Mutant::ReorderedInMove, serializable, "serializability"),
        (Mutant::UngatedInMove, on_disk, "linearizability"),
        (Mutant::StaleAddress, administered, "moved_state_is_kept"),
        (
            Mutant::MoveDuringQuestion,
            administered,
            "clients_are_seen_once",
        ),
    ];
    for (mutant, kind, check) in cases {
        let run = |number| simulate(kind(number), &Run::with_mutant(mutant));
        let mut violations = (0..SEEDS).filter_map(|number| run(number).violation);
        assert!(violations.any(|of| of.check == check), "{mutant:?}");
    }
}
