//! The seeds that have an operator, the same seed twice, and mutants that only its operations show.
//!
//! `KEVY_SIM_SEEDS` says how many seeds there are.

use crate::{mutants, seeds};
use kevy_sim::cluster::OPERATOR_MUTATIONS;
use kevy_sim::marks::Operation;
use kevy_sim::members::{FIRST_OPERATOR_SEED, has_operator};
use kevy_sim::scopes::EDIT_MUTATIONS;
use kevy_sim::simulation::Run;
use kevy_sim::swarm::Options;

/// The default sweep, which has to catch every mutant.
const SEEDS: u64 = 108;

/// The seeds with an operator, in order, each without and with scopes.
fn operated(number: u64) -> Options {
    let all = (FIRST_OPERATOR_SEED..).map(|seed| Options::from_seed(seed, None).with_cluster());
    let options = all.filter(has_operator).nth(number as usize / 2);
    let options = options.expect("the seeds do not end");
    if number % 2 == 1 {
        Options::from_seed(options.seed, None).with_scopes()
    } else {
        options
    }
}

#[test]
fn no_operation_erases_an_acknowledged_write() {
    if let Some(marks) = seeds::hold(operated, SEEDS, &[]) {
        let mut never = Operation::ALL.to_vec();
        never.retain(|operation| {
            marks.performed(*operation) == 0 && !kevy_sim::mishaps::OPERATIONS.contains(operation)
        });
        assert!(never.is_empty(), "never performed: {never:?}");
    }
}

#[test]
fn a_first_scope_that_only_some_members_have_learned_is_taken_back() {
    let seeds = [47_000_485, 47_000_575];
    seeds::sweep(
        |at| Options::from_seed(seeds[at as usize], None).with_cluster(),
        2,
        &[],
    );
}

#[test]
fn scopes_that_return_while_the_members_leave_scope_mode_get_writers() {
    seeds::sweep(
        |_| Options::from_seed(8_810_177, None).with_scopes(),
        1,
        &[],
    );
}

#[test]
fn an_empty_winner_fetches_the_only_copy_from_a_member_that_lost_its_ballot() {
    seeds::sweep(
        |_| Options::from_seed(8_200_629, None).with_cluster(),
        1,
        &[],
    );
}

#[test]
fn steady_writes_do_not_starve_a_full_sync_with_a_small_backlog() {
    seeds::sweep(
        |_| Options::from_seed(7_400_852, None).with_scopes(),
        1,
        &[],
    );
}

#[test]
fn the_end_of_a_later_term_is_not_reported_as_a_second_primary() {
    seeds::sweep(
        |_| Options::from_seed(7_504_654, None).with_cluster(),
        1,
        &[],
    );
}

#[test]
fn a_half_loaded_copy_is_neither_served_nor_erased_when_the_writer_returns_with_other_data() {
    seeds::sweep(
        |_| Options::from_seed(7_502_148, None).with_scopes(),
        1,
        &[],
    );
}

#[test]
fn a_half_loaded_copy_saves_the_writes_that_a_forced_takeover_lacks() {
    seeds::sweep(
        |_| Options::from_seed(7_701_276, None).with_scopes(),
        1,
        &[],
    );
}

#[test]
fn a_seed_gives_the_same_trace_every_time() {
    seeds::repeat(operated);
}

#[test]
fn members_that_trust_the_wrong_copy_are_found() {
    let mut mutants = vec![
        ("admitted-stranger", Run::default()),
        ("discarded-copy", Run::default()),
    ];
    mutants.extend(OPERATOR_MUTATIONS.map(|(mutation, name)| {
        (
            name,
            Run {
                mutation,
                ..Run::default()
            },
        )
    }));
    mutants.extend(EDIT_MUTATIONS.map(|(scope_mutation, name)| {
        (
            name,
            Run {
                scope_mutation,
                ..Run::default()
            },
        )
    }));
    mutants::catch(operated, SEEDS, &mutants);
}

#[test]
fn a_shutdown_retries_the_log_after_a_slow_command() {
    seeds::sweep(
        |_| Options::from_seed(9_003_332, None).with_scopes(),
        1,
        &[],
    );
}

#[test]
fn a_stuck_writer_keeps_sending_heartbeats_until_a_standby_knows_of_a_current_copy() {
    seeds::sweep(
        |_| Options::from_seed(9_504_196, None).with_scopes(),
        1,
        &[],
    );
}

#[test]
fn a_slow_command_on_the_shard_that_awaits_a_sync_is_not_taken_for_a_hung_disk() {
    seeds::sweep(
        |_| Options::from_seed(9_726_859, None).with_cluster(),
        1,
        &[],
    );
}
