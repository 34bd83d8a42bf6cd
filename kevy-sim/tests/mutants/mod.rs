//! A mutant counts as caught only if the default sweep would fail on it.

use crate::tiers::Tier;
use kevy_sim::simulation::{Run, simulate};
use kevy_sim::swarm::Options;

/// Late seeds that have caught a mutant. They are tried first, which only saves time. `--nocapture` prints the current ones.
const HINTS: &[(&str, u64)] = &[
    ("admitted-stranger", 16),
    ("blank-votes", 29),
    ("counted-outsider", 533),
    ("discard-tail", 44),
    ("discarded-copy", 64),
    ("early-epoch", 37),
    ("early-publication", 49),
    ("elect-past-better", 1),
    ("forget-down-after", 28),
    ("forget-down-after", 82),
    ("forgotten-address", 10),
    ("ignore-epoch-in-handshake", 49),
    ("ignore-prefixes", 59),
    ("ignored-sickness", 61),
    ("ignored-sickness", 116),
    ("keep-stagings-in-sync", 16),
    ("late-sync", 29),
    ("lease-from-arrival", 28),
    ("lease-from-arrival", 181),
    ("no-checkpoint", 215),
    ("no-keep-alives", 79),
    ("quorum-of-setting", 76),
    ("refused-unknown", 11),
    ("reply-before-sync", 35),
    ("reply-before-write", 38),
    ("shard-ahead", 91),
    ("shown-abandoned", 130),
    ("skip-follower-sync", 12),
    ("skip-last-piece", 11),
    ("skip-lease", 11),
    ("skip-lease", 43),
    ("skip-lease", 55),
    ("skip-merge", 155),
    ("skip-records-in-sync", 4),
    ("skip-spool", 8),
    ("stale-discovery", 4),
    ("shown-unloaded", 21),
    ("take-over-stale", 10),
    ("trust-lower-epochs", 31),
    ("ungrouped-pipeline", 29),
    ("unstaged-changes", 9),
];

/// The mutants that few seeds catch. Once a hint is stale, the search for one of them takes as long as a good part of its sweep.
const RARELY_CAUGHT: &[&str] = &[
    "counted-outsider",
    "discarded-copy",
    "ignored-sickness",
    "lease-from-arrival",
    "no-checkpoint",
    "no-keep-alives",
    "quorum-of-setting",
    "shown-abandoned",
];

/// The run with the node's mutant of this name, as [`catch`] takes it.
pub(crate) fn named(name: &str) -> (&str, Run) {
    (name, Run::with_mutant(name.parse().expect("a mutant")))
}

/// As [`catch`], for those of `mutants` that belong to `tier`.
pub(crate) fn catch_in(tier: Tier, kind: fn(u64) -> Options, seeds: u64, mutants: &[(&str, Run)]) {
    let mut mutants = mutants.to_vec();
    mutants.retain(|(name, _)| RARELY_CAUGHT.contains(name) == (tier == Tier::Long));
    catch(kind, seeds, &mutants);
}

/// Asserts that each mutant fails one of the first `seeds` seeds that kevy itself passes.
pub(crate) fn catch(kind: fn(u64) -> Options, seeds: u64, mutants: &[(&str, Run)]) {
    let mut survivors = Vec::new();
    for (name, run) in mutants {
        let mut order: Vec<_> = (0..seeds).collect();
        order.sort_by_key(|seed| !HINTS.contains(&(name, *seed)));
        let mut failures = order
            .into_iter()
            .filter_map(|seed| Some((seed, simulate(kind(seed), run).violation?)));
        match failures.find(|(seed, _)| crate::seeds::passes(&kind(*seed))) {
            Some((seed, violation)) => println!("{name}: seed {seed}, {}", violation.check),
            None => survivors.push(name),
        }
    }
    assert!(survivors.is_empty(), "not caught: {survivors:?}");
}
