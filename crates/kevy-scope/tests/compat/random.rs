//! Randomized tests of moves, take-overs and hand-backs under network, clock and disk faults and crashes. A failure prints its seed.

use super::cluster::started;
use super::editing::TABLES;
use super::world::{MILLISECOND, Options, World};
use kevy_scope::{Handback, Mutation};
use std::collections::BTreeMap;

/// The number of seeds to test.
const RUNS: u64 = 200;
/// The number of random faults and operator actions per seed.
const STEPS: u64 = 60;

fn options(seed: u64, mutation: Mutation) -> Options {
    Options {
        members: if seed.is_multiple_of(4) { 5 } else { 3 },
        seed,
        mutation,
        handback: if seed.is_multiple_of(2) {
            Handback::Auto
        } else {
            Handback::Manual
        },
        drift: !seed.is_multiple_of(3),
        embedded: if seed % 7 < 3 { 0 } else { 2 },
        min_replicas: usize::from(seed % 5 < 2),
        ..Options::default()
    }
}

/// One run: injects faults, heals the cluster, and checks the final invariants.
fn run(seed: u64, mutation: Mutation) -> World {
    run_with(seed, mutation, step)
}

fn run_with(seed: u64, mutation: Mutation, step: fn(&mut World)) -> World {
    let mut world = World::new(options(seed, mutation));
    (world.writes, world.has_move_faults) = (270, true);
    world.pass(7_000);
    for _ in 0..STEPS {
        step(&mut world);
        if world.observer.violation.is_some() {
            return world;
        }
    }
    // The operator finishes the rolling restart.
    for member in world.running() {
        if *world.table_of(member) != world.table {
            world.crash(member);
        }
    }
    world.heal();
    world.pass(60_000);
    world.check_healed();
    world
}

fn step(world: &mut World) {
    let members = world.options.members as u64;
    let member = world.rng.below(members) as usize;
    let other = world.rng.below(members) as usize;
    let scope = world.random_scope();
    match world.rng.below(34) {
        0..8 => {
            let millis = 20 + world.rng.below(2_000);
            world.pass(millis);
        }
        8..11 => {
            let millis = 3_000 + world.rng.below(7_000);
            world.pass(millis);
        }
        11 => {
            world.cut.insert((member, other));
        }
        12 | 13 => world.isolate(member),
        14 | 15 => world.cut.clear(),
        16..18 => world.crash(member),
        18..21 => world.start(member),
        21 => {
            let millis = 100 + world.rng.below(9_000);
            world.paused_until[member] = world.now + millis * MILLISECOND;
        }
        22 => world.loss = [0, 0, 50, 300][member % 4],
        23 => world.latency = [1, 20, 400, 2_000][other % 4],
        24 => world.disk[member] = [1, 1, 100, 1_500][other % 4],
        25..29 => {
            world.move_scope(scope, other);
            let millis = world.rng.below(300);
            world.pass(millis);
        }
        29 => world.abort(scope),
        30 => world.copy_back(scope),
        31 | 32 => {
            world.crash(member);
            world.start(member);
        }
        _ => lose_memory(world),
    }
}

/// Wipes the disk of one of five members, once. It picks a member that never had keys.
fn lose_memory(world: &mut World) {
    let member = world.options.members - 1;
    let held = world.sites[member]
        .records()
        .any(|record| record.data.is_some() || record.staged.is_some());
    let lost = world.observer.counts.contains_key("disk lost");
    if world.options.members == 5 && !lost && !held {
        world.observer.count("disk lost");
        world.start_blank(member);
    }
}

/// Sometimes begins a shutdown, which ends in an exit, a restart or an abort.
fn step_with_shutdown(world: &mut World) {
    if world.rng.below(4) > 0 {
        return step(world);
    }
    let member = world.rng.below(world.options.members as u64) as usize;
    world.resign(member, false);
    let millis = [0, 3, 30, 1_000][world.rng.below(4) as usize];
    world.pass(millis);
    match world.rng.below(4) {
        0 => world.resign(member, true),
        1 => world.crash(member),
        _ => {
            world.crash(member);
            world.start(member);
        }
    }
}

/// Sometimes cuts a writer off until it is replaced. Then all but its successor restart, and hear only the old writer and each other.
fn step_with_restarted_voters(world: &mut World) {
    let scope = world.random_scope();
    let old = world.writers(scope).first().copied();
    let Some(old) = old.filter(|_| world.rng.below(4) == 0) else {
        return step(world);
    };
    world.isolate(old);
    world.pass(7_000);
    if let Some(&new) = world.writers(scope).first() {
        world.cut.clear();
        world.isolate(new);
        for voter in (0..world.options.members).filter(|member| ![old, new].contains(member)) {
            world.crash(voter);
            world.start(voter);
        }
        world.pass(3_000);
    }
}

/// Sometimes edits `scopes`, also before the last edit has reached every member.
fn step_with_edits(world: &mut World) {
    let member = world.rng.below(world.options.members as u64) as usize;
    match world.rng.below(16) {
        0 => {
            let table = TABLES[world.rng.below(TABLES.len() as u64) as usize];
            world.push_table(table);
        }
        1..5 => {
            world.crash(member);
            world.start(member);
        }
        _ => step_with_shutdown(world),
    }
}

/// Repartitions the network whenever a member stands for election, votes or gives up its term, so that few others learn of it.
fn step_with_split_votes(world: &mut World) {
    let scope = world.table.unscoped().expect("a scope");
    let members = world.options.members;
    if let Some(&writer) = world.writers(scope).first() {
        world.cut.clear();
        world.isolate(writer);
        if world.rng.below(2) == 0 {
            world.crash(writer);
            world.start(writer);
        }
    }
    let votes = |world: &World| -> Vec<_> {
        let records = (0..members).map(|member| world.ownership(member).record(scope));
        records.map(|of| (of.term, of.holder, of.given)).collect()
    };
    let (before, end) = (votes(world), world.now + 8_000 * MILLISECOND);
    while votes(world) == before && world.next_until(end).is_some() {}
    let after = votes(world);
    let changed = (0..members).find(|member| before[*member] != after[*member]);
    if changed.is_none() || world.rng.below(2) == 0 {
        world.cut.clear();
    }
    let speaker = changed.unwrap_or_else(|| world.rng.below(members as u64) as usize);
    let deaf_of_4 = world.rng.below(5);
    for other in 0..members {
        if world.rng.below(4) < deaf_of_4 {
            world.cut.insert((speaker, other));
        }
    }
    if world.rng.below(8) == 0 {
        world.pass(20);
        world.crash(speaker);
        world.start(speaker);
    }
}

fn seed_count(default: u64) -> u64 {
    std::env::var("KEVY_SCOPE_SEEDS").map_or(default, |of| of.parse().expect("a number"))
}

#[test]
fn split_votes_end_when_the_network_heals() {
    for seed in 0..seed_count(RUNS) {
        let mut world = started(Options {
            members: 3 + seed as usize % 3,
            scopes: "p:=a",
            embedded: 0,
            ..options(seed, Mutation::None)
        });
        (world.writes, world.latency) = (270, [1, 20, 400, 20][seed as usize / 3 % 4]);
        (0..2 + seed % 17).for_each(|_| step_with_split_votes(&mut world));
        world.heal();
        for _ in 0..12 {
            world.pass(5_000);
            if world.scopes().all(|scope| !world.writers(scope).is_empty()) {
                break;
            }
        }
        world.check_healed();
        assert_eq!(world.observer.violation, None, "seed {seed}");
    }
}

#[test]
fn no_safety_invariant_breaks_under_random_edits_of_the_scopes_setting() {
    for seed in 0..seed_count(RUNS / 2) {
        if let Some(violation) = run_with(seed, Mutation::None, step_with_edits)
            .observer
            .violation
        {
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn no_safety_invariant_breaks_when_voters_restart_and_support_another_writer() {
    for seed in 0..RUNS / 4 {
        let observer = run_with(seed, Mutation::None, step_with_restarted_voters).observer;
        assert_eq!(observer.violation, None, "seed {seed}");
    }
}

#[test]
fn no_safety_invariant_breaks_when_writers_hand_over_their_key_prefixes_at_shutdown() {
    let mut resignations = 0;
    for seed in 0..RUNS / 2 {
        let observer = run_with(seed, Mutation::None, step_with_shutdown).observer;
        assert_eq!(observer.violation, None, "seed {seed}");
        resignations += observer.counts.get("resigned").unwrap_or(&0);
    }
    assert!(resignations > 20, "{resignations}");
}

#[test]
fn no_safety_invariant_of_per_prefix_failover_breaks_under_random_faults() {
    let counts = runs(0..RUNS);
    println!("{counts:#?}");
    for what in [
        "write acknowledged",
        "taking over",
        "gave back",
        "superseded",
        "handback needed",
        "move begun",
        "move committed",
        "move aborted",
        "stage applied",
        "stage dropped",
        "slice dropped",
        "directory copied",
        "memory copied",
        "memory lost",
        "disk lost",
        "disk full",
        "full sync",
        "partial sync",
        "unreplicated keys saved",
        "memory learned",
    ] {
        assert!(counts.contains_key(what), "it never happened: {what}");
    }
}

/// Runs many more seeds, for use after changing the state machine.
#[test]
#[ignore = "takes minutes"]
fn invariants_hold_for_many_more_seeds() {
    println!("{:#?}", runs(RUNS..6_000));
}

/// Runs all seeds, checks that none breaks an invariant, and returns the counts of events.
fn runs(seeds: std::ops::Range<u64>) -> BTreeMap<&'static str, u64> {
    let mut counts = BTreeMap::new();
    for seed in seeds {
        let world = run(seed, Mutation::None);
        if let Some(violation) = world.observer.violation {
            panic!("seed {seed}: {violation}");
        }
        for (what, count) in world.observer.counts {
            *counts.entry(what).or_default() += count;
        }
    }
    counts
}

/// Each injected bug, the invariant that must catch it, and the seed to try first.
const MUTANTS: &[(Mutation, &str, u64)] = &[
    (Mutation::SkipLease, "one_writer_per_prefix", 1),
    (Mutation::LeaseFromArrival, "one_writer_per_prefix", 1),
    (Mutation::ForgetDownAfter, "one_writer_per_prefix", 12),
    (Mutation::ForgetGrant, "one_writer_per_prefix", 3),
    (Mutation::ForgetFirstWrite, "progress", 3),
    (Mutation::ForgetCommit, "ingest_all_or_nothing", 1),
    (Mutation::CommitBeforeOk, "commit_needs_target", 1),
    (Mutation::GiveAfterWrites, "no_lost_ack", 13),
    (Mutation::ApplyWhenSealed, "ingest_all_or_nothing", 1),
    (Mutation::TrustOldWords, "commit_needs_target", 0),
    (Mutation::TakeOverEmpty, "no_lost_ack", 0),
    (Mutation::TakeOverStale, "no_lost_ack", 6),
    (Mutation::SkipStandbys, "no_lost_ack", 12),
    (Mutation::IgnorePrefixes, "one_writer_per_prefix", 65),
];

#[test]
fn the_random_fault_test_detects_every_injected_bug() {
    let mut survivors = Vec::new();
    for (mutant, by, first_seed) in MUTANTS {
        let mut seeds = std::iter::once(*first_seed).chain(0..2 * RUNS);
        let faults = if *mutant == Mutation::ForgetGrant {
            step_with_restarted_voters
        } else if *mutant == Mutation::IgnorePrefixes {
            step_with_edits
        } else {
            step
        };
        let caught = seeds.find_map(|seed| {
            let violation = run_with(seed, *mutant, faults).observer.violation?;
            violation.starts_with(by).then_some((seed, violation))
        });
        match caught {
            Some((seed, violation)) => {
                let first = violation.lines().next().unwrap_or_default();
                println!("| {mutant:?} | seed {seed} | {first} |");
            }
            None => survivors.push(mutant),
        }
    }
    assert!(survivors.is_empty(), "not caught: {survivors:?}");
}
