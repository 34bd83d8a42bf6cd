//! Eviction, tracking, functions and consumer groups.

use crate::seeds;
use crate::tiers::{Tier, in_both_tiers};
use kevy_sim::marks::Mark;
use kevy_sim::mutant::Mutant;
use kevy_sim::simulation::{Run, simulate};
use kevy_sim::swarm::Options;

const SEEDS: u64 = 60;

fn cache(number: u64) -> Options {
    let options = Options::from_seed(1020 + 17 * number, None).with_replication();
    assert!(kevy_sim::cache::is_chosen(&options));
    options
}

fn a_full_cache_keeps_its_promises(tier: Tier) {
    seeds::hold(
        tier,
        cache,
        SEEDS,
        &[Mark::PrimaryCrashed, Mark::SnapshotTaken, Mark::PartialSync],
    );
}
in_both_tiers!(a_full_cache_keeps_its_promises);

#[test]
fn each_check_finds_its_mutant() {
    for (mutant, check) in [
        (Mutant::NeverEvicts, "memory_is_bounded"),
        (Mutant::EvictsAnyKey, "lasting_keys_stay"),
        (Mutant::UnloggedEviction, "copies_are_equal"),
        (Mutant::SkippedInvalidation, "cache_is_invalidated"),
        (Mutant::UnfencedReply, "invalidations_precede_replies"),
        (Mutant::StaleLibrary, "newest_function_runs"),
        (Mutant::MissedWakeUp, "jobs_are_done_once"),
    ] {
        let run = |number| simulate(cache(number), &Run::with_mutant(mutant));
        let mut violations = (0..SEEDS).filter_map(|number| run(number).violation);
        assert!(violations.any(|of| of.check == check), "{mutant:?}");
    }
}
