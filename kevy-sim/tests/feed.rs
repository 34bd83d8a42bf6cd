//! Clusters whose change feed is read through all faults.

use crate::tiers::{Tier, in_both_tiers};
use crate::{mutants, seeds};
use kevy_sim::cluster::FIRST_FEED_SEED;
use kevy_sim::swarm::Options;

const SEEDS: u64 = 48;

fn with_feed(number: u64) -> Options {
    let all = (FIRST_FEED_SEED..).map(|seed| Options::from_seed(seed, None).with_cluster());
    let mut chosen = all.filter(|options| options.cluster.is_some_and(|it| it.has_feed));
    (chosen.nth(number as usize)).expect("the seeds do not end")
}

fn readers_of_changes_see_each_surviving_effect_once(tier: Tier) {
    seeds::hold(tier, with_feed, SEEDS, &[]);
}
in_both_tiers!(readers_of_changes_see_each_surviving_effect_once);

#[test]
fn a_reader_of_all_keys_begins_again_if_a_full_disk_has_taken_the_log_after_its_snapshot() {
    seeds::run(&Options::from_seed(2_300_014_025, None).with_cluster());
}

#[test]
fn a_feed_that_may_show_undone_writes_is_found() {
    let names = ["unsynced-commit", "inherited-commit", "uncommitted-changes"];
    mutants::catch(with_feed, SEEDS, &names.map(mutants::named));
}
