//! Many shards behave as one server. `KEVY_SIM_SEEDS` says how many seeds each test gets.

use crate::seeds;
use crate::tiers::{Tier, in_both_tiers};
use kevy_sim::marks::Mark;
use kevy_sim::mutant::Mutant;
use kevy_sim::simulation::{Run, simulate};
use kevy_sim::swarm::Options;
use kevy_sim::workloads::Workload;

fn one_shard(seed: u64) -> Options {
    Options {
        shards: 1,
        accept_shards: 1,
        ..drawn(seed)
    }
}

fn drawn(seed: u64) -> Options {
    Options::from_seed(seed, Some(Workload::Serializable))
}

/// A failure here means that the checker's model and a single shard disagree. Replay it with this test: the seed draws more shards.
fn one_shard_is_strictly_serializable(tier: Tier) {
    seeds::hold(tier, one_shard, 50, &[Mark::VanishedMidPipeline]);
}
in_both_tiers!(one_shard_is_strictly_serializable);

fn any_number_of_shards_is_strictly_serializable(tier: Tier) {
    seeds::hold(tier, drawn, 200, &[Mark::VanishedMidPipeline]);
}
in_both_tiers!(any_number_of_shards_is_strictly_serializable);

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(drawn);
}

#[test]
fn many_seeds_have_compute_only_shards() {
    let options = (0..200).map(drawn);
    assert!(options.filter(|o| o.accept_shards < o.shards).count() >= 80);
}

fn is_caught(mutant: Mutant) -> bool {
    let run = Run::with_mutant(mutant);
    let mut violations = (0..24).filter_map(|seed| simulate(drawn(seed), &run).violation);
    violations.any(|violation| violation.check == "serializability")
}

#[test]
fn a_reordered_pipeline_is_caught() {
    assert!(is_caught(Mutant::ReorderedPipeline));
}

#[test]
fn a_short_path_that_ignores_watchers_and_waiters_is_caught() {
    assert!(is_caught(Mutant::UnobservedWrite));
}

#[test]
fn a_half_visible_batch_is_caught() {
    assert!(is_caught(Mutant::HalfVisibleBatch));
}

#[test]
fn two_batches_in_opposite_orders_are_caught() {
    assert!(is_caught(Mutant::OppositeOrders));
}

#[test]
fn a_half_run_script_is_caught() {
    assert!(is_caught(Mutant::HalfRunScript));
}

#[test]
fn keyspace_events_of_batches_that_are_out_of_order_are_caught() {
    for mutant in [
        Mutant::UnsortedMail,
        Mutant::OvertakingMail,
        Mutant::UnfencedReply,
    ] {
        // Only even seeds have rounds with events.
        let run = |number: u64| simulate(drawn(2 * number), &Run::with_mutant(mutant));
        let mut violations = (0..100).filter_map(|number| run(number).violation);
        assert!(
            violations.any(|of| of.check == "serializability"),
            "{mutant:?}"
        );
    }
}
