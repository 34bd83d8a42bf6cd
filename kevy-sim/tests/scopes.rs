//! Members that share out who writes what over many seeds, the same seed twice, and mutants.
//!
//! `KEVY_SIM_SEEDS` says how many seeds there are.

mod seeds;

use kevy_scope::Mutation;
use kevy_sim::marks::Mark;
use kevy_sim::scopes::name_of_mutation;
use kevy_sim::simulation::{Run, simulate};
use kevy_sim::swarm::Options;

fn scopes(seed: u64) -> Options {
    Options::from_seed(seed, None).with_scopes()
}

#[test]
fn one_writer_at_a_time_and_moves_lose_nothing() {
    seeds::hold(scopes, 60, Mark::SCOPED);
}

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(scopes);
}

/// By mutation: the first seed at which it is found (docs/SIMULATION.md).
const FOUND: [(Mutation, u64); 10] = [
    (Mutation::SkipLease, 10),
    (Mutation::LeaseFromArrival, 10),
    (Mutation::ForgetDownAfter, 22),
    (Mutation::ForgetGrant, 0),
    (Mutation::ForgetFirstWrite, 4),
    (Mutation::ForgetCommit, 0),
    (Mutation::CommitBeforeOk, 0),
    (Mutation::GiveAfterWrites, 83),
    (Mutation::ApplyWhenSealed, 0),
    (Mutation::TrustOldWords, 0),
];
/// What changes when things happen moves a mutation to another seed, which is not far away.
const SEEDS_A_MUTATION: u64 = 100;

#[test]
fn scopes_that_do_wrong_are_found() {
    for (scope_mutation, first) in FOUND {
        let run = Run {
            scope_mutation,
            ..Run::default()
        };
        let found = (first..first + SEEDS_A_MUTATION)
            .find_map(|seed| Some((seed, simulate(scopes(seed), &run).violation?)));
        let name = name_of_mutation(scope_mutation);
        let (seed, violation) = found.expect(name);
        println!("{name}: seed {seed}, {violation}");
    }
}
