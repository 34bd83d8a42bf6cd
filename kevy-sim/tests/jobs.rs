//! Commands that run as jobs, in every kind of simulation.

use crate::seeds;
use crate::tiers::{Tier, in_both_tiers};
use kevy_sim::jobs::{FIRST_SEED, is_chosen};
use kevy_sim::mutant::Mutant;
use kevy_sim::simulation::{Run, simulate};
use kevy_sim::swarm::Options;
use kevy_sim::workloads::Workload;

const SEEDS: u64 = 120;

/// The options of the `number`-th seed of a kind in which commands are jobs.
fn nth(number: u64, kind: impl Fn(u64) -> Options) -> Options {
    let mut all = (FIRST_SEED..).map(kind).filter(is_chosen);
    all.nth(number as usize).expect("seeds do not run out")
}

fn serializable(number: u64) -> Options {
    nth(number, |seed| {
        Options::from_seed(seed, Some(Workload::Serializable))
    })
}

fn on_disk(number: u64) -> Options {
    nth(number, |seed| Options::from_seed(seed, None).with_disk())
}

fn registers(number: u64) -> Options {
    nth(number, |seed| {
        Options::from_seed(seed, Some(Workload::Registers)).with_disk()
    })
}

fn replication(number: u64) -> Options {
    nth(number, |seed| {
        Options::from_seed(seed, None).with_replication()
    })
}

fn cluster(number: u64) -> Options {
    nth(number, |seed| Options::from_seed(seed, None).with_cluster())
}

fn scopes(number: u64) -> Options {
    nth(number, |seed| Options::from_seed(seed, None).with_scopes())
}

fn no_client_can_tell_a_job_from_another_command(tier: Tier) {
    for kind in [serializable, on_disk] {
        seeds::sweep(kind, (tier.share(SEEDS), SEEDS), &[]);
    }
    for kind in [replication, cluster, scopes] {
        seeds::sweep(kind, (tier.share(20), 20), &[]);
    }
}
in_both_tiers!(no_client_can_tell_a_job_from_another_command);

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(serializable);
}

#[test]
fn jobs_meet_writes_snapshots_and_replicas() {
    let cases: [(seeds::Kind, &str); 5] = [
        (serializable, "job_commits"),
        (serializable, "job_waits_for_its_time"),
        (serializable, "job_meets_a_write"),
        (replication, "job_meets_a_snapshot"),
        (replication, "replica_uses_a_job"),
    ];
    for (kind, mark) in cases {
        let reaches = |number| seeds::run(&kind(number)).marks.reached().contains(&mark);
        assert!((0..SEEDS).any(reaches), "{mark}");
    }
}

#[test]
fn each_mistake_in_a_job_is_caught() {
    let cases: [(Mutant, seeds::Kind); 5] = [
        (Mutant::UnadmittedJob, scopes),
        (Mutant::LateJob, serializable),
        (Mutant::UnvalidatedJob, serializable),
        (Mutant::OutdatedJob, serializable),
        (Mutant::UnsettledJob, registers),
    ];
    for (mutant, kind) in cases {
        let run = |number| simulate(kind(number), &Run::with_mutant(mutant));
        let is_caught = |number| run(number).violation.is_some() && seeds::passes(&kind(number));
        assert!((0..SEEDS).any(is_caught), "{mutant:?}");
    }
}
