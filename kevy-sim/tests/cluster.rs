//! Clusters that elect their primary over many seeds, the same seed twice, seeds that found something, and mutants.
//!
//! `KEVY_SIM_SEEDS` says how many seeds there are.

mod seeds;

use kevy_elect::Mutation;
use kevy_sim::cluster::name_of_mutation;
use kevy_sim::marks::Mark;
use kevy_sim::simulation::{Run, simulate};
use kevy_sim::swarm::Options;

fn cluster(seed: u64) -> Options {
    Options::from_seed(seed, None).with_cluster()
}

#[test]
fn one_primary_at_a_time_and_nothing_that_was_acknowledged_is_lost() {
    seeds::hold(cluster, 60, Mark::ELECTED);
}

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(cluster);
}

/// By mutation: the first seed at which it is found (docs/SIMULATION.md).
const FOUND: [(Mutation, u64); 12] = [
    (Mutation::PersistAfterAnswer, 0),
    (Mutation::CountOldVotes, 92),
    (Mutation::SkipLease, 23),
    (Mutation::LeaseFromArrival, 143),
    (Mutation::ForgetDownAfter, 8),
    (Mutation::OpenBeforeCatchUp, 10),
    (Mutation::TrustLowerEpochs, 23),
    (Mutation::VoteForBehind, 43),
    (Mutation::RestartDoesNotWait, 8),
    (Mutation::BlankVotes, 7),
    (Mutation::QuorumOfLive, 2),
    (Mutation::IgnoreEpochInHandshake, 13),
];
/// What changes when things happen moves a mutation to another seed, which is not far away.
const SEEDS_A_MUTATION: u64 = 300;

#[test]
fn elections_that_do_wrong_are_found() {
    for (mutation, first) in FOUND {
        let run = Run {
            mutation,
            ..Run::default()
        };
        let found = (first..first + SEEDS_A_MUTATION)
            .find_map(|seed| Some((seed, simulate(cluster(seed), &run).violation?)));
        let name = name_of_mutation(mutation);
        let (seed, violation) = found.expect(name);
        println!("{name}: seed {seed}, {violation}");
    }
}
