//! Runs `tests/scripts/*.txt`, which explain the election of a group without scopes. Start with `new_group_elects_one_primary.txt`.
//!
//! The timeouts are the default ones: a heartbeat every 0.2 s, a lease of 4 s, a promise and a failure timeout of 5 s, and a candidacy of
//! 3 s. A log position is shown as `term:offset`. A write is acknowledged once a majority has it. Besides the commands in [`transcript`]:
//!
//! | command | effect |
//! | --- | --- |
//! | `new 3` | starts three members on empty disks |
//! | `group 3` | the same, but the script begins when `a` is the primary of term 1 |
//! | `crash a`, `start a`, `wipe a` | ends or starts the process, or erases its disk |
//! | `write a` | a client writes to `a` |
//! | `late-entry b` | `b` applies one more entry that the primary has sent |
//! | `hand-over a c`, `abort a`, `resign a` | `a` begins a hand-over to `c`, aborts it, or completes it |
//! | `half-sync a`, `finish-sync a` | a full sync has replaced some keys of `a`, or all |
//! | `delay a > b`, `deliver a > b` | holds the heartbeats on that way back, or lets the held ones arrive |
//! | `forge z b 9` | `b` gets a heartbeat in which `z` stands in term 9 |
//! | `trace a,b`, `trace off` | shows the heartbeats of these members whenever their content changes |
//! | `status`, `status a`, `peers a` | shows the state of members, or what `a` knows of the others |
//!
//! A script fails if two members hold a lease, or one that holds it lacks an acknowledged write.

mod group;
mod site;
mod transcript;

use group::Members;
use kevy_elect::Mutation;
use std::cell::RefCell;

#[test]
fn every_script_gives_its_expected_output() {
    transcript::check_all(|| Members::new(Mutation::None));
}

/// The simulator rarely reaches this situation.
#[test]
fn the_script_about_the_end_of_a_later_term_reaches_its_mark() {
    thread_local!(static REACHED: RefCell<Vec<&'static str>> = RefCell::default());
    kevy_elect::marks::listen(|mark| REACHED.with_borrow_mut(|all| all.push(mark)));
    let script = "end_of_a_later_term_deposes_the_primary";
    assert!(transcript::passes(script, Members::new(Mutation::None)));
    let reached = REACHED.take();
    assert!(reached.contains(&"leader_hears_that_a_later_term_has_ended"));
}

/// Each injected bug, and the script that explains the rule which it breaks.
const MUTANTS: &[(Mutation, &str)] = &[
    (
        Mutation::PersistAfterAnswer,
        "vote_is_stored_before_it_is_sent",
    ),
    (
        Mutation::CountOldVotes,
        "vote_of_an_earlier_term_does_not_count",
    ),
    (
        Mutation::SkipLease,
        "cut_off_primary_stops_before_another_starts",
    ),
    (
        Mutation::LeaseFromArrival,
        "lease_counts_from_the_heartbeat",
    ),
    (
        Mutation::ForgetDownAfter,
        "cut_off_primary_stops_before_another_starts",
    ),
    (Mutation::OpenBeforeCatchUp, "winner_fetches_newer_writes"),
    (
        Mutation::TrustLowerEpochs,
        "heartbeat_of_an_old_term_is_ignored",
    ),
    (
        Mutation::VoteForBehind,
        "candidate_that_is_behind_gets_no_vote",
    ),
    (
        Mutation::RestartDoesNotWait,
        "restarted_member_keeps_a_forgotten_promise",
    ),
    (Mutation::BlankVotes, "wiped_member_relearns_the_term"),
    (Mutation::QuorumOfLive, "minority_elects_nobody"),
    (
        Mutation::IncompleteCopyVotes,
        "wiped_member_votes_only_after_its_resync",
    ),
    (Mutation::ElectPastBetter, "winner_fetches_newer_writes"),
];

#[test]
fn scripts_detect_the_bugs_injected_into_the_election() {
    let survivors: Vec<_> = MUTANTS
        .iter()
        .filter(|(mutant, script)| transcript::passes(script, Members::new(*mutant)))
        .collect();
    assert!(survivors.is_empty(), "not detected: {survivors:?}");
}
