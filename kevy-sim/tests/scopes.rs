//! Members that share out who writes what over many seeds, the same seed twice, and mutants.
//!
//! `KEVY_SIM_SEEDS` says how many seeds there are.

use crate::mutants;
use crate::seeds;
use crate::tiers::{Tier, in_both_tiers};
use kevy_sim::marks::Mark;
use kevy_sim::scopes::{EDIT_MUTATIONS, FIRST_READ_PROBE_SEED, mutations};
use kevy_sim::simulation::Run;
use kevy_sim::swarm::Options;

/// The default sweep, which has to catch every mutant.
const SEEDS: u64 = 400;

fn scopes(seed: u64) -> Options {
    Options::from_seed(seed, None).with_scopes()
}

fn one_writer_at_a_time_and_moves_lose_nothing(tier: Tier) {
    seeds::hold(tier, scopes, SEEDS, Mark::SCOPED);
}
in_both_tiers!(one_writer_at_a_time_and_moves_lose_nothing);

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(scopes);
}

fn scopes_that_do_wrong_are_found(tier: Tier) {
    let mutants = mutations().filter(|mutant| {
        !EDIT_MUTATIONS.contains(mutant) && !kevy_sim::mishaps::SCOPE_MUTATIONS.contains(mutant)
    });
    // A stale member starts while its writer is down in the mishaps, whose sweep catches the first. The orchestrator's catches the second.
    let mutants =
        mutants.filter(|(_, name)| !["take-over-stale", "delete-former-copy"].contains(name));
    let mutants = mutants.map(|(scope_mutation, name)| {
        let run = Run {
            scope_mutation,
            ..Run::default()
        };
        (name, run)
    });
    mutants::catch_in(tier, scopes, SEEDS, &mutants.collect::<Vec<_>>());
}
in_both_tiers!(scopes_that_do_wrong_are_found);

#[test]
#[ignore = "long; .ci/full simulations runs it"]
fn members_that_fail_over_too_late_or_too_soon_are_found() {
    let mutants = ["ignored-sickness", "no-keep-alives"].map(mutants::named);
    mutants::catch(scopes, SEEDS, &mutants);
}

#[test]
fn a_replaced_writer_that_answers_reads_is_found() {
    let probed = |number| scopes(FIRST_READ_PROBE_SEED + number);
    mutants::catch(probed, SEEDS, &[mutants::named("unleased-read")]);
}

#[test]
fn forwarding_that_does_wrong_is_found() {
    let mutants = ["refused-unknown", "overtaking-read"].map(mutants::named);
    // Members forward in every eighth seed of the default sweep.
    mutants::catch(|number| scopes(8 * number + 7), SEEDS / 8, &mutants);
}
