//! Whole simulations: every workload over many seeds, and the same seed twice.
//!
//! `KEVY_SIM_SEEDS` says how many seeds each workload gets (200 for atomicity, a part of that for the others).

use crate::tiers::{Tier, in_both_tiers};
use crate::{mutants, seeds};
use kevy_config::AppendFsync;
use kevy_sim::marks::Mark;
use kevy_sim::mutant::Mutant;
use kevy_sim::simulation::{Report, Run, simulate};
use kevy_sim::swarm::Options;
use kevy_sim::workloads::Workload;
use std::time::Duration;

const SEEDS: u64 = 200;
/// A node with a disk gets so many times as many.
const DISK_FACTOR: u64 = 5;

fn on_disk(seed: u64) -> Options {
    Options::from_seed(seed, None).with_disk()
}

/// Runs a sweep of a workload that has `SEEDS / divisor` seeds.
fn swarm(workload: Workload, divisor: u64, expected: &[Mark]) {
    let seeds = (Tier::Long.seeds(SEEDS) / divisor).max(1);
    let options = |seed| Options::from_seed(seed, Some(workload));
    seeds::sweep(options, (seeds, SEEDS / divisor), expected);
}

/// Runs the tier's part of a sweep that has `SEEDS * factor` seeds.
fn swarm_of(tier: Tier, factor: u64, expected: &[Mark], options: impl Fn(u64) -> Options + Sync) {
    seeds::sweep(
        options,
        (tier.seeds(SEEDS) * factor, SEEDS * factor),
        expected,
    );
}

#[test]
fn groups_of_keys_change_as_one() {
    // Together these are all marks there are.
    swarm(Workload::Pairs, 1, Mark::IN_MEMORY);
}

/// Nothing that was acknowledged is lost, no transaction is there in part, and no crash keeps a node from starting.
fn crashes_lose_nothing_that_was_acknowledged(tier: Tier) {
    swarm_of(tier, DISK_FACTOR, Mark::ON_DISK, on_disk);
}
in_both_tiers!(crashes_lose_nothing_that_was_acknowledged);

/// The log fails, and the node crashes before the retry.
fn a_copy_does_not_survive_a_crash_without_its_source(tier: Tier) {
    swarm_of(tier, 2, &[Mark::DiskFailed, Mark::Crashed], |seed| {
        let mut options = Options::from_seed(seed, Some(Workload::Moves)).with_disk();
        (options.shards, options.accept_shards, options.clients) = (2, 2, 12);
        options.chunk_bytes = 1 << 16;
        let disk = options.disk.as_mut().expect("a disk");
        disk.appendfsync = AppendFsync::Always;
        disk.faults.error_permille = 30;
        disk.faults.latency_max = Duration::from_millis(30);
        (disk.crashes, disk.crash_after_max) = (20, Duration::from_millis(400));
        options
    });
}
in_both_tiers!(a_copy_does_not_survive_a_crash_without_its_source);

/// Many crashes amid many clients, whose batches wait long for their parts.
pub(crate) fn crashing_often(seed: u64) -> Options {
    let workload = [Workload::Transfers, Workload::Moves][seed as usize % 2];
    let mut options = Options::from_seed(seed, Some(workload)).with_disk();
    (options.shards, options.accept_shards, options.clients) = (4, 2, 8);
    (options.chunk_bytes, options.mesh_delay_max) = (1 << 16, Duration::from_millis(9));
    let disk = options.disk.as_mut().expect("a disk");
    (disk.crashes, disk.crash_after_max) = (20, Duration::from_millis(300));
    options
}

fn every_crash_leaves_a_prefix_of_the_history(tier: Tier) {
    swarm_of(tier, 1, &[Mark::Crashed, Mark::TornTail], crashing_often);
}
in_both_tiers!(every_crash_leaves_a_prefix_of_the_history);

#[test]
fn the_checks_find_commits_in_the_wrong_commit_group() {
    let mutants = ["early-epoch", "split-unit", "ungrouped-pipeline"];
    mutants::catch(crashing_often, SEEDS, &mutants.map(mutants::named));
}

#[test]
fn transfers_keep_their_sum() {
    swarm(Workload::Transfers, 4, &[Mark::LockContended]);
}

#[test]
fn moved_values_are_neither_lost_nor_doubled() {
    swarm(Workload::Moves, 4, &[Mark::TransactionOrdered]);
}

#[test]
fn replies_come_in_the_order_of_requests() {
    swarm(Workload::Strings, 4, &[Mark::PartialRead]);
}

#[test]
fn single_keys_are_linearizable() {
    swarm(Workload::Registers, 4, &[Mark::QueueFull]);
}

#[test]
fn keys_expire_at_their_moment_on_all_shards() {
    swarm(Workload::Expiry, 1, &[Mark::TransactionTried]);
}

#[test]
fn scans_miss_nothing() {
    swarm(Workload::Scan, 4, &[Mark::PartialWrite]);
}

#[test]
fn queues_lose_nothing_and_deliver_nothing_twice() {
    swarm(Workload::Queues, 2, &[Mark::LockContended]);
}

#[test]
fn clients_that_vanish_leave_nothing_behind() {
    swarm(
        Workload::Vanish,
        4,
        &[Mark::VanishedMidPipeline, Mark::ClosedMidTransaction],
    );
}

fn run(seed: u64, run: &Run) -> Report {
    simulate(Options::from_seed(seed, None), run)
}

#[test]
fn a_seed_gives_the_same_trace_every_time_and_another_seed_another_one() {
    let mut hashes = Vec::new();
    for seed in 0..16 {
        let first = run(seed, &Run::default());
        let second = run(seed, &Run::default());
        assert_eq!(first.hash, second.hash, "seed {seed}");
        assert_eq!(first.events, second.events, "seed {seed}");
        assert!(!hashes.contains(&first.hash), "seed {seed} is like another");
        hashes.push(first.hash);
    }
}

#[test]
fn keeping_the_text_changes_nothing() {
    let with_text = Run {
        keep_text: true,
        ..Run::default()
    };
    let kept = run(4, &with_text);
    assert_eq!(kept.hash, run(4, &Run::default()).hash);
    let lines = kept.text.unwrap_or_default().lines().count();
    assert_eq!(lines as u64, kept.events);
}

/// Which checks find what the mesh does wrong, over the first seeds of the workload's default sweep.
fn found_under(mutant: Mutant, workload: Workload) -> Vec<&'static str> {
    found_among(mutant, 24, |seed| Options::from_seed(seed, Some(workload)))
}

fn found_among(mutant: Mutant, seeds: u64, options: impl Fn(u64) -> Options) -> Vec<&'static str> {
    let run = Run::with_mutant(mutant);
    let violations = (0..seeds).filter_map(|seed| simulate(options(seed), &run).violation);
    violations.map(|violation| violation.check).collect()
}

#[test]
fn the_checks_find_a_mesh_that_loses_replies() {
    let found = found_under(Mutant::LostReplies, Workload::Strings);
    assert!(found.contains(&"liveness"), "{found:?}");
}

#[test]
fn the_checks_find_a_mesh_that_loses_order() {
    let found = found_under(Mutant::Unordered, Workload::Strings);
    assert!(found.contains(&"reply order"), "{found:?}");
    let found = found_under(Mutant::Unordered, Workload::Registers);
    assert!(found.contains(&"linearizability"), "{found:?}");
}

#[test]
fn the_checks_find_locks_that_nobody_holds() {
    let found = found_under(Mutant::ForgedGrants, Workload::Pairs);
    assert!(found.contains(&"atomicity"), "{found:?}");
    let found = found_under(Mutant::ForgedGrants, Workload::Transfers);
    assert!(found.contains(&"constant sum"), "{found:?}");
}

#[test]
fn the_checks_find_entries_that_are_lost() {
    let found = found_under(Mutant::LostEntries, Workload::Queues);
    assert!(found.contains(&"queues"), "{found:?}");
}

#[test]
fn the_checks_find_replies_that_precede_their_frames() {
    let mutants = ["reply-before-sync", "reply-before-write"].map(mutants::named);
    mutants::catch(on_disk, SEEDS * DISK_FACTOR, &mutants);
}

#[test]
fn a_closed_segment_that_keeps_its_zeros_is_found() {
    let mutants = [mutants::named("untruncated-segment")];
    mutants::catch(on_disk, SEEDS * DISK_FACTOR, &mutants);
}

#[test]
fn an_unexpected_error_reply_fails_a_seed() {
    mutants::catch(
        on_disk,
        SEEDS * DISK_FACTOR,
        &[mutants::named("wrong-refusal")],
    );
}
