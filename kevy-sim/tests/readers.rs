//! Clusters whose stream is also read by programs that are no members.

use crate::tiers::{Tier, in_both_tiers};
use crate::{mutants, seeds};
use kevy_sim::cluster::{Aim, FIRST_READER_SEED, has_readers};
use kevy_sim::swarm::Options;

const SEEDS: u64 = 32;

fn with_readers() -> impl Iterator<Item = Options> {
    let all = (FIRST_READER_SEED..).map(|seed| Options::from_seed(seed, None).with_cluster());
    all.filter(has_readers)
}

fn stream_readers_change_no_guarantee(tier: Tier) {
    let nth = |number| (with_readers().nth(number as usize)).expect("the seeds do not end");
    seeds::hold(tier, nth, SEEDS, &[]);
}
in_both_tiers!(stream_readers_change_no_guarantee);

#[test]
fn a_primary_that_counts_a_stream_reader_as_a_member_is_found() {
    // In these seeds the primary keeps its lease and its readers, but reaches no follower.
    let without_followers = |number| {
        let is_aimed = |options: &Options| options.cluster.unwrap().aim == Aim::Abandoned;
        with_readers()
            .filter(is_aimed)
            .nth(number as usize)
            .unwrap()
    };
    mutants::catch(
        without_followers,
        SEEDS,
        &[mutants::named("counted-reader")],
    );
}
