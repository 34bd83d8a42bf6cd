//! Single seeds that reach the situation of a former bug. Each requires the `mark!` statement in the branch that it guards.
//!
//! A change of scheduling can lead a seed past its situation. The test then tries the seed's faults under other schedules, and fails if
//! none reaches the mark. A run of `kevy-sim --seeds` ends with a list of the seeds that have reached each mark: pin one of those.

use crate::seeds;
use kevy_sim::swarm::Options;
use kevy_sim::workloads::Workload;
use std::time::Duration;

/// How many schedules a seed with several nodes tries. They differ in the longest pause of the clients.
const SCHEDULES: u64 = 24;

/// Asserts that a run of the seed reaches `mark`, and that it and all runs before it pass every check.
#[track_caller]
fn pinned(options: &Options, mark: &str) {
    let mut options = options.clone();
    for _ in 0..SCHEDULES {
        if seeds::run(&options).marks.reached().contains(&mark) {
            return;
        }
        let pause_max = match (&mut options.cluster, &mut options.replication) {
            (Some(cluster), _) => &mut cluster.pause_max,
            (None, Some(replication)) => &mut replication.pause_max,
            (None, None) => break,
        };
        *pause_max += Duration::from_millis(1);
    }
    panic!("seed {} no longer reaches {mark}", options.seed);
}

fn serializable(seed: u64) -> Options {
    Options::from_seed(seed, Some(Workload::Serializable))
}

fn replication(seed: u64) -> Options {
    Options::from_seed(seed, None).with_replication()
}

fn cluster(seed: u64) -> Options {
    Options::from_seed(seed, None).with_cluster()
}

fn scopes(seed: u64) -> Options {
    Options::from_seed(seed, None).with_scopes()
}

#[test]
fn a_slow_command_on_the_shard_that_awaits_a_sync_is_not_taken_for_a_hung_disk() {
    pinned(&cluster(2_270_110_183), "slow_command_delays_a_disk_result");
}

#[test]
fn a_message_precedes_the_reply_of_a_later_timeout() {
    pinned(&serializable(497), "subscriber_times_out_while_mail_waits");
}

#[test]
fn a_full_sync_ends_only_once_the_log_has_its_writes() {
    pinned(&replication(9_135_602), "full_sync_awaits_the_log");
}

#[test]
fn a_primary_that_is_killed_during_a_full_sync_leaves_no_unlogged_write_on_its_replica() {
    pinned(
        &replication(12_005_786),
        "primary_is_killed_while_a_full_sync_awaits_the_log",
    );
}

#[test]
fn a_member_that_is_finishing_a_full_sync_votes_with_its_new_position() {
    pinned(&cluster(7_801_070), "vote_awaits_end_of_full_sync");
}

#[test]
fn an_empty_winner_fetches_the_only_copy_from_a_member_that_lost_its_ballot() {
    pinned(&cluster(8_200_629), "empty_winner_fetches_untrusted_copy");
}

#[test]
fn every_scope_gets_a_writer_after_a_split_vote() {
    pinned(&scopes(257), "vote_on_a_scope_is_split");
}

#[test]
fn steady_writes_do_not_starve_a_full_sync_with_a_small_backlog() {
    pinned(
        &scopes(7_400_852),
        "full_sync_sends_writes_beyond_the_scan_window",
    );
}

#[test]
fn a_half_loaded_copy_saves_the_writes_that_a_forced_takeover_lacks() {
    pinned(&scopes(7_701_276), "partial_copy_saves_its_keys");
}

#[test]
fn a_stuck_writer_keeps_sending_heartbeats_until_a_standby_knows_of_a_current_copy() {
    pinned(
        &scopes(9_504_196),
        "unhealthy_writer_awaits_stored_in_sync_set",
    );
}

#[test]
fn a_rollout_goes_on_when_an_edit_leaves_a_winner_without_its_majority() {
    pinned(&scopes(2_270_112_500), "outvoted_winner_is_not_awaited");
}

#[test]
fn the_target_of_a_move_keeps_the_only_copy_when_the_source_returns_empty() {
    pinned(&scopes(1_870_109_348), "unwanted_copy_outlasts_its_writer");
}

#[test]
fn a_replica_of_a_member_whose_scope_is_still_loading_is_not_up_to_date() {
    pinned(
        &cluster(2_070_109_126),
        "replica_awaits_a_scope_that_was_never_current",
    );
}

#[test]
fn an_old_disk_image_does_not_replace_the_keys_of_the_last_scopes() {
    pinned(
        &cluster(2_170_109_283),
        "gathered_keys_outrank_an_old_image",
    );
}
