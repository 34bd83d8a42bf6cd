//! A mutant counts as caught only if the default sweep would fail on it.

use kevy_sim::simulation::{Run, simulate};
use kevy_sim::swarm::Options;

/// Asserts that each mutant fails one of the first `seeds` seeds that kevy itself passes.
pub(crate) fn catch(kind: fn(u64) -> Options, seeds: u64, mutants: &[(&str, Run)]) {
    let mut survivors = Vec::new();
    for (name, run) in mutants {
        let mut failures =
            (0..seeds).filter_map(|seed| Some((seed, simulate(kind(seed), run).violation?)));
        match failures.find(|(seed, _)| simulate(kind(*seed), &Run::default()).violation.is_none())
        {
            Some((seed, violation)) => println!("{name}: seed {seed}, {}", violation.check),
            None => survivors.push(name),
        }
    }
    assert!(survivors.is_empty(), "not caught: {survivors:?}");
}
