//! Values that are compressed in memory, in every kind of simulation.

use crate::seeds;
use crate::tiers::{Tier, in_both_tiers};
use kevy_sim::compression::{FIRST_SEED, is_chosen};
use kevy_sim::swarm::Options;

const SEEDS: u64 = 120;

/// The options of the `number`-th seed in which values are compressed.
fn nth(number: u64) -> Options {
    let all = (FIRST_SEED..).map(|seed| Options::from_seed(seed, None));
    let found = all.filter(is_chosen).nth(number as usize);
    found.expect("seeds do not run out")
}

fn on_disk(number: u64) -> Options {
    nth(number).with_disk()
}

fn replication(number: u64) -> Options {
    nth(number).with_replication()
}

fn cluster(number: u64) -> Options {
    nth(number).with_cluster()
}

fn scopes(number: u64) -> Options {
    nth(number).with_scopes()
}

fn no_client_can_tell_that_values_are_compressed(tier: Tier) {
    for kind in [nth, on_disk] {
        seeds::sweep(kind, (tier.share(SEEDS), SEEDS), &[]);
    }
    for kind in [replication, cluster, scopes] {
        seeds::sweep(kind, (tier.share(20), 20), &[]);
    }
}
in_both_tiers!(no_client_can_tell_that_values_are_compressed);

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(on_disk);
}

#[test]
fn values_are_compressed_and_expanded() {
    for kind in [nth, replication, scopes] {
        let marks = |number| seeds::run(&kind(number)).marks.reached();
        assert!((0..SEEDS).any(|number| marks(number).contains(&"value_is_expanded")));
    }
}
