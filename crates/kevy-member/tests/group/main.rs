//! Runs `tests/scripts/*.txt`, which explain how a group with scopes behaves. Start with `writer_serves_and_others_redirect.txt`.
//!
//! The members are real, with real keyspaces and the default timeouts. `p:=a|b` says that `a` writes the keys under `p:`, and that `b` is
//! its fallback. The output shows each change in how a member answers a write to a named scope. Besides the commands in [`transcript`]:
//!
//! | command | effect |
//! | --- | --- |
//! | `new 3 p:=a\|b OPTION...` | creates three stopped members. The options are `handback=auto`, `min-replicas=1`, `defaults` (the minimum is unset and not 0, and replies wait for syncs), `max-staleness=1s`, `sync-time=2s` and `follow=*` |
//! | `group 3 p:=a\|b OPTION...` | the same, but the script begins when the members have started and elected their writers |
//! | `scopes p:=a,q:=b` | sets `scopes` for the members that start from now on. Without an argument it removes the last scope |
//! | `crash a`, `start a`, `restart a` | ends or starts the process, or both. The log keeps all that was written |
//! | `power-off a`, `wipe a` | ends the process. The log keeps what was synced, or the whole disk is erased |
//! | `sync a` | syncs the log, which otherwise happens only when the member asks for it |
//! | `shut-down a` | `a` hands its scopes over and exits, as after `SIGTERM` but without a time limit |
//! | `seed a KEY...`, `seed a at=5:3 KEY...` | gives a stopped member keys from before scopes; with `at`, from a group with elections |
//! | `delete a FILE`, `copy-directory b a` | changes the data directory of the stopped member `a` |
//! | `half-load b` | makes the copies of the stopped member `b` look like the remains of a full sync |
//! | `fill-memory c` | `c` has no room for more keys |
//! | `lag a` | `a` confirms no more barriers, so a term of its own never finishes closing |
//! | `set a KEY...`, `get a KEY` | a client's request. `set` then lets 0.1 s pass |
//! | `move a p: a c`, `abort a p:`, `takeover a p:` | `MOVE-SCOPE p: a c`, `MOVE-SCOPE p: ABORT` or `SCOPE TAKEOVER p:`, sent to `a` |
//! | `probe a` | judges whether `a` is ready, and lets it tell the others |
//! | `keys`, `list a`, `info a FIELD` | shows each member's keys and those that it has saved to files, `SCOPE LIST`, or a field of `INFO` |
//!
//! A script fails if two members accept writes to one key.

mod commands;
mod network;
mod site;
#[path = "../../../kevy-elect/tests/election/scripts/transcript.rs"]
mod transcript;

use kevy_elect::scope::Mutation;
use network::Members;
use std::cell::RefCell;
use std::time::Duration;
use transcript::Scripted;

#[test]
fn every_script_gives_its_expected_output() {
    transcript::check_all(|| Members::new(Mutation::None));
}

/// Each injected bug, and the script that explains the rule which it breaks.
const MUTANTS: &[(Mutation, &str)] = &[
    (
        Mutation::SkipLease,
        "cut_off_writer_stops_before_its_fallback_starts",
    ),
    (
        Mutation::ForgetGrant,
        "writer_opens_only_once_its_term_is_stored",
    ),
    (
        Mutation::CommitBeforeOk,
        "move_waits_for_the_disk_of_its_target",
    ),
    (
        Mutation::TakeOverEmpty,
        "fallback_takes_over_at_the_first_write",
    ),
    (
        Mutation::TakeOverStale,
        "writer_with_stale_keys_does_not_take_over",
    ),
    (Mutation::SkipStandbys, "reply_waits_for_the_standby"),
    (
        Mutation::SkipFollowerSync,
        "default_reply_waits_for_the_sync_of_the_fallback",
    ),
    (
        Mutation::DiscardTail,
        "unreplicated_writes_are_saved_to_a_file",
    ),
    (
        Mutation::IgnorePrefixes,
        "rolling_change_of_scopes_loses_no_write",
    ),
    (
        Mutation::IgnoreLostMajority,
        "takeover_is_refused_while_another_member_has_the_keys",
    ),
    (Mutation::SkipMerge, "changes_of_scopes_lose_no_write"),
    (
        Mutation::DeleteFormerCopy,
        "former_follower_keeps_its_copy_until_another_is_in_sync",
    ),
];

#[test]
fn scripts_detect_the_bugs_injected_into_the_member() {
    let survivors: Vec<_> = MUTANTS
        .iter()
        .filter(|(mutant, script)| transcript::passes(script, Members::new(*mutant)))
        .collect();
    assert!(survivors.is_empty(), "not detected: {survivors:?}");
}

/// The `mark!` statements of situations that the simulator rarely reaches, and the script that must reach each.
const MARKS: &[(&str, &str)] = &[
    (
        "partial_copy_disputes_unknown_keys",
        "half_loaded_copy_is_neither_served_nor_erased_when_the_writer_has_other_data",
    ),
    (
        "majority_is_empty_after_leaving_scope_mode",
        "scopes_that_return_while_the_members_leave_scope_mode_get_writers",
    ),
];

#[test]
fn scripts_of_rare_situations_reach_them() {
    thread_local!(static REACHED: RefCell<Vec<&'static str>> = RefCell::default());
    kevy_elect::marks::listen(|mark| REACHED.with_borrow_mut(|all| all.push(mark)));
    for (mark, script) in MARKS {
        let passes = transcript::passes(script, Members::new(Mutation::None));
        assert!(passes && REACHED.take().contains(mark), "{script}");
    }
}

#[test]
fn a_move_is_atomic_under_a_fault_at_any_step() {
    for fault in [
        ["power-off a", "tick 0.3s", "start a"],
        ["power-off c", "tick 0.3s", "start c"],
        ["power-off a,c", "tick 0.3s", "start a,c"],
        ["cut a b,c", "tick 6s", "heal"],
    ] {
        let writers: Vec<_> = (0..)
            .map_while(|turns| writer_after_fault(turns, fault))
            .collect();
        assert!(
            writers.contains(&0) && writers.contains(&2),
            "{fault:?}: {writers:?}"
        );
    }
}

/// Interrupts a move from `a` to `c` after `turns` turns in which a member did something. Checks that one member then writes the scope and
/// has its keys, and returns that member. Returns `None` if the move was over before the fault.
fn writer_after_fault(turns: usize, fault: [&str; 3]) -> Option<usize> {
    let mut group = Members::new(Mutation::None);
    // Heartbeats take most of the time of the several hundred runs.
    group.settings.timing.beat = Duration::from_secs(1);
    for command in ["group 3 p:=a", "set a p:1 p:2", "sync a", "move a p: a c"] {
        group.run(command);
    }
    let mut next = (0..3).cycle();
    for _ in 0..turns {
        next.by_ref().take(3).find(|member| group.turn(*member))?;
    }
    for command in fault.into_iter().chain(["tick 8s"]) {
        group.run(command);
    }
    let [writer] = group.writers_of("p:1")[..] else {
        panic!("no writer after {fault:?} at turn {turns}");
    };
    for member in 0..3 {
        let keys = if member == writer { "p:1 p:2" } else { "none" };
        assert_eq!(group.keys(member), keys, "{fault:?} at turn {turns}");
    }
    Some(writer)
}
