//! A primary with replicas over many seeds, and the same seed twice.
//!
//! `KEVY_SIM_SEEDS` says how many seeds there are.

use crate::mutants;
use crate::seeds;
use crate::tiers::{Tier, in_both_tiers};
use kevy_sim::marks::{Mark, Marks};
use kevy_sim::migration;
use kevy_sim::mutant::Mutant;
use kevy_sim::simulation::Run;
use kevy_sim::swarm::Options;

/// The default sweep, which has to catch every mutant.
const SEEDS: u64 = 200;

fn replication(seed: u64) -> Options {
    Options::from_seed(seed, None).with_replication()
}

fn replicas_are_what_their_primary_was_and_come_to_be_what_it_is(tier: Tier) {
    if let Some(met) = seeds::hold(tier, replication, SEEDS, Mark::REPLICATED) {
        let (reads, failed) = met.backlog_reads();
        assert!(reads > failed, "no replica got entries from a segment");
    }
}
in_both_tiers!(replicas_are_what_their_primary_was_and_come_to_be_what_it_is);

fn replicas_follow_a_standalone_server_over_the_port_of_its_clients(tier: Tier) {
    seeds::hold(
        tier,
        |number| replication(1004 + 7 * number),
        SEEDS / 5,
        &[],
    );
}
in_both_tiers!(replicas_follow_a_standalone_server_over_the_port_of_its_clients);

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(replication);
}

#[test]
fn a_sync_that_comes_too_late_is_found() {
    mutants::catch(replication, SEEDS, &[mutants::named("late-sync")]);
}

#[test]
fn a_rename_that_loses_changes_is_found() {
    // Values are large in every fifth seed of the default sweep.
    mutants::catch(
        |number| replication(5 * number + 1),
        SEEDS / 5,
        &[mutants::named("unstaged-changes")],
    );
}

#[test]
fn a_replica_that_skips_a_swap_of_databases_is_found() {
    // Such seeds have several databases.
    mutants::catch(
        |number| replication(11 * number + 5),
        SEEDS / 11,
        &[mutants::named("skipped-swap")],
    );
}

#[test]
fn a_backup_that_is_of_several_moments_is_found() {
    mutants::catch(
        |number| replication(5 * number + 1),
        SEEDS / 5,
        &[mutants::named("staggered-dump")],
    );
}

#[test]
fn a_replica_that_skips_what_exceeds_its_budget_is_found() {
    // The budget is small in the seeds with large values.
    mutants::catch(
        |number| replication(5 * number + 1),
        SEEDS / 5,
        &[mutants::named("overdrawn-budget")],
    );
}

#[test]
fn a_full_sync_that_overtakes_its_spool_is_found() {
    mutants::catch(replication, SEEDS, &[mutants::named("overtaken-spool")]);
}

#[test]
fn a_replica_that_gives_up_writes_that_its_primary_has_lost_is_found() {
    mutants::catch(replication, SEEDS, &[mutants::named("abandoned-copy")]);
}

/// The default sweep of a node that follows a Redis.
const MIGRATIONS: u64 = 16;

#[test]
fn a_follower_of_a_redis_shows_only_whole_copies_and_cuts_over() {
    let met = Marks::default();
    for seed in 0..Tier::Long.seeds(MIGRATIONS).max(MIGRATIONS) {
        let report = migration::simulate(replication(seed), &Run::default());
        assert!(
            report.violation.is_none(),
            "seed {seed}: {:?}",
            report.violation
        );
        println!("seed {seed}: {:?}", report.simulated);
        met.add(&report.marks);
    }
    assert_eq!(met.missing(&[Mark::RolledBack, Mark::DiskFailed]), []);
}

#[test]
fn a_follower_of_a_redis_that_loses_its_copy_or_tears_transactions_is_found() {
    for mutant in [Mutant::NoCheckpoint, Mutant::UngroupedUpstream] {
        let run = Run::with_mutant(mutant);
        let fails = |seed| {
            migration::simulate(replication(seed), &run)
                .violation
                .is_some()
        };
        // One seed in thirty crashes while a snapshot is half loaded.
        assert!((0..8 * MIGRATIONS).any(fails), "{mutant:?} is not caught");
    }
}

#[test]
fn a_redis_that_follows_gets_whole_transactions_and_the_last_write() {
    for seed in 0..Tier::Long.seeds(MIGRATIONS).max(MIGRATIONS) {
        let report = migration::simulate_way_back(replication(seed), &Run::default());
        assert!(
            report.violation.is_none(),
            "seed {seed}: {:?}",
            report.violation
        );
    }
}

#[test]
fn a_stream_or_a_dump_for_a_redis_that_tears_transactions_is_found() {
    for mutant in [Mutant::UnevenCut, Mutant::StaggeredDump] {
        let run = Run::with_mutant(mutant);
        let violation = |seed| migration::simulate_way_back(replication(seed), &run).violation;
        let mut violations = (0..4 * MIGRATIONS).filter_map(violation);
        assert!(
            violations.any(|of| of.check == "transactions_are_whole"),
            "{mutant:?}"
        );
    }
}

#[test]
#[ignore = "long; .ci/full simulations runs it"]
fn a_replica_that_applies_one_shard_ahead_is_found() {
    mutants::catch(replication, SEEDS, &[mutants::named("shard-ahead")]);
}

#[test]
fn a_replica_that_serves_what_a_failed_full_sync_has_left_is_found() {
    mutants::catch(replication, SEEDS, &[mutants::named("shown-unloaded")]);
}
