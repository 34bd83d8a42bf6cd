//! Seeds that no other test runs: `KEVY_SIM_SEEDS` of each kind of run, from `KEVY_SIM_START` on. They require no marks.
//!
//! The seed also chooses the operator, mishaps, caches, forwarding and connections that move.

use crate::seeds;
use crate::swarm::crashing_often;
use crate::tiers::{Tier, variable};
use kevy_sim::migration::{simulate, simulate_way_back};
use kevy_sim::simulation::Run;
use kevy_sim::swarm::Options;
use std::ops::Range;

const SEEDS: u64 = 100;
const START: u64 = 1_000_000;

fn fresh_seeds() -> Range<u64> {
    let start = variable("KEVY_SIM_START").unwrap_or(START);
    start..start + Tier::Long.seeds(SEEDS)
}

fn hold(kind: impl Fn(Options) -> Options + Sync) {
    seeds::on_all_cores(fresh_seeds(), |seed| {
        seeds::run(&kind(Options::from_seed(seed, None)));
    });
}

#[test]
#[ignore = "long; .ci/full simulations runs it"]
fn one_node_passes_every_check() {
    hold(|in_memory| in_memory);
    hold(Options::with_disk);
    hold(|options| crashing_often(options.seed));
}

#[test]
#[ignore = "long; .ci/full simulations runs it"]
fn a_primary_with_replicas_passes_every_check() {
    hold(Options::with_replication);
}

#[test]
#[ignore = "long; .ci/full simulations runs it"]
fn a_cluster_passes_every_check() {
    hold(Options::with_cluster);
}

#[test]
#[ignore = "long; .ci/full simulations runs it"]
fn members_with_scopes_pass_every_check() {
    hold(Options::with_scopes);
}

#[test]
#[ignore = "long; .ci/full simulations runs it"]
fn migrations_from_and_to_a_redis_pass_every_check() {
    seeds::on_all_cores(fresh_seeds(), |seed| {
        let options = || Options::from_seed(seed, None).with_replication();
        let violation = simulate(options(), &Run::default()).violation;
        assert_eq!(violation, None, "from a Redis, seed {seed}");
        let violation = simulate_way_back(options(), &Run::default()).violation;
        assert_eq!(violation, None, "to a Redis, seed {seed}");
    });
}
