//! Tests of failover to a scope's fallback when its writer crashes or is partitioned, and of the writer's return.

use super::cluster::{A, B, C, misdirected, quiesced, settled, world};
use super::world::id;
use kevy_scope::{Answer, Handback, Mutation, ScopeRole};

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn a_fallback_takes_over_and_other_members_redirect_to_it() {
    let mut world = settled(Handback::Manual);
    world.crash(A);
    world.pass(3_000);
    assert_eq!(world.answer(B), misdirected(A));
    world.pass(4_000);
    assert_eq!(world.posture(B), ScopeRole::FirstWrite);
    assert_eq!(world.answer(B), quiesced(B));
    assert_eq!(world.answer(C), misdirected(B));
    assert!(world.put(B));
    world.is_clean();
}

#[test]
fn a_writer_that_is_cut_off_stops_writing_before_its_fallback_starts() {
    let mut world = settled(Handback::Manual);
    assert!(world.put(A));
    world.isolate(A);
    world.pass_until(|world| world.posture(B) == ScopeRole::FirstWrite);
    assert_eq!(world.answer(A), Answer::Fenced);
    assert!(!world.put(A) && world.put(B));
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn a_fallback_does_not_take_over_while_the_majority_still_reaches_the_writer() {
    let mut world = settled(Handback::Manual);
    world.cut.extend([(A, B), (B, A)]);
    world.pass(60_000);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!(world.answer(C), misdirected(A));
    assert_ne!(world.answer(B), Answer::Here);
    assert!(!world.put(B));
    world.cut.clear();
    world.pass(2_000);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!(world.answer(B), misdirected(A));
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn a_fallback_that_wrote_nothing_cannot_move_the_scope() {
    let mut world = settled(Handback::Manual);
    assert!(world.put(A));
    let scope = world.scope();
    world.isolate(A);
    world.pass(8_000);
    assert_eq!(world.posture(B), ScopeRole::FirstWrite);
    // The fallback must refuse the move, or it would pass its own copy off as the whole scope.
    world.move_scope(scope, C);
    world.pass(2_000);
    assert_eq!(world.posture(B), ScopeRole::FirstWrite);
    world.cut.clear();
    world.pass(2_000);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!(world.copy_of(A), 1);
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn a_fallback_can_move_the_scope_only_after_its_first_write() {
    let mut world = settled(Handback::Manual);
    let scope = world.scope();
    world.crash(A);
    world.pass(8_000);
    assert_eq!(world.posture(B), ScopeRole::FirstWrite);
    world.disk[B] = 1_000;
    let now = world.clock(B);
    world.process(B).member.handle_first_write(scope, now);
    world.move_scope(scope, C);
    assert!(!world.observer.counts.contains_key("move begun"));
    world.pass(2_000);
    assert!(world.put(B));
    world.move_scope(scope, C);
    assert_eq!(world.observer.counts["move begun"], 1);
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn a_fallback_that_wrote_nothing_returns_the_scope_when_the_writer_restarts() {
    let mut world = settled(Handback::Manual);
    assert!(world.put(A));
    world.crash(A);
    world.pass(8_000);
    world.start(A);
    world.pass(1_000);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!(world.answer(B), misdirected(A));
    assert_eq!(world.answer(C), misdirected(A));
    assert_eq!(world.copy_of(A), 1);
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn a_returning_writer_resumes_only_once_it_has_the_writes_of_its_fallback() {
    let mut world = settled(Handback::Manual);
    assert!(world.put(A));
    world.crash(A);
    world.pass(8_000);
    assert!(world.put(B));
    world.start(A);
    world.pass(30_000);
    assert_eq!(world.answer(A), misdirected(B));
    assert_eq!(world.answer(C), misdirected(B));
    assert!(world.put(B));
    assert_eq!(world.observer.counts["handback needed"], 1);
    // The writer misses a write, and then the fallback fails: the old keys are never served.
    world.crash(A);
    assert!(world.put(B));
    world.pass(6_000);
    world.crash(B);
    world.start(A);
    world.pass(30_000);
    assert_ne!(world.answer(A), Answer::Here);
    world.start(B);
    world.pass(2_000);
    assert!(world.put(B));
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn a_returned_writer_takes_over_when_its_fallback_crashes() {
    let mut world = settled(Handback::Manual);
    world.crash(A);
    world.pass(8_000);
    assert!(world.put(B));
    world.start(A);
    world.pass(8_000);
    assert!(world.put(B));
    world.crash(B);
    world.pass(8_000);
    assert_eq!((world.answer(A), world.copy_of(A)), (Answer::Here, 2));
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn a_fallback_persists_its_takeover_before_it_accepts_the_first_write() {
    let mut world = settled(Handback::Manual);
    world.crash(A);
    world.pass(8_000);
    assert!(world.put(B));
    world.crash(B);
    world.start(B);
    world.start(A);
    world.pass(20_000);
    assert_eq!(world.answer(A), misdirected(B));
    assert!(world.put(B));
    assert_eq!(world.copy_of(B), 2);
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn with_auto_handback_the_fallback_returns_the_scope_to_the_writer() {
    let mut world = settled(Handback::Auto);
    assert!(world.put(A));
    world.crash(A);
    world.pass(8_000);
    assert!(world.put(B) && world.put(B));
    world.start(A);
    world.pass(5_000);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!(world.answer(B), misdirected(A));
    assert_eq!((world.copy_of(A), world.copy_of(B)), (3, 3));
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn with_auto_handback_a_scope_that_was_moved_to_the_fallback_stays_there() {
    let mut world = settled(Handback::Auto);
    assert!(world.put(A));
    let scope = world.scope();
    world.move_scope(scope, B);
    world.pass(2_000);
    assert!(world.put(B));
    world.pass(30_000);
    assert_eq!(world.answer(B), Answer::Here);
    assert_eq!((world.copy_of(A), world.copy_of(B)), (2, 2));
    // The scope also stays with the fallback after the configured writer restarts.
    world.crash(A);
    world.pass(8_000);
    world.start(A);
    world.pass(30_000);
    assert_eq!(world.answer(A), misdirected(B));
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn with_auto_handback_a_writer_that_lost_its_disk_gets_the_scope_back() {
    let mut world = settled(Handback::Auto);
    world.crash(A);
    world.pass(8_000);
    assert!(world.put(B));
    world.start_blank(A);
    world.pass(20_000);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!((world.copy_of(A), world.copy_of(B)), (1, 1));
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn a_writer_with_damaged_files_gets_its_scope_back_if_the_fallback_wrote_nothing() {
    let mut world = settled(Handback::Manual);
    assert!(world.put(A));
    world.resign(A, false);
    world.pass(1_000);
    world.crash(A);
    assert_eq!(world.ownership(B).record(world.scope()).holder, id(B));
    let site = &mut world.sites[A];
    site.snapshot.clear();
    site.file.as_mut().expect("a file").mark_incomplete();
    world.start(A);
    world.pass(10_000);
    assert_eq!((world.answer(A), world.copy_of(A)), (Answer::Here, 1));
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn copying_the_fallbacks_directory_to_the_writer_returns_the_scope_without_losing_writes() {
    let mut world = settled(Handback::Manual);
    world.crash(A);
    world.pass(8_000);
    assert!(world.put(B));
    let scope = world.scope();
    world.copy_back(scope);
    // The fallback accepts this write after its directory was copied.
    assert!(world.put(B));
    world.start(A);
    world.pass(20_000);
    assert_eq!(world.observer.counts["memory copied"], 1);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!(world.copy_of(A), 2);
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn copying_the_fallbacks_directory_returns_the_scope_even_while_the_fallback_is_down() {
    let mut world = settled(Handback::Manual);
    world.crash(A);
    world.pass(8_000);
    assert!(world.put(B));
    world.crash(B);
    let scope = world.scope();
    world.copy_back(scope);
    world.start(A);
    world.pass(20_000);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!(world.copy_of(A), 1);
    world.start(B);
    world.pass(10_000);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!(world.answer(B), misdirected(A));
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn a_fallback_does_not_take_over_without_a_majority() {
    // `c` stays down, so the group effectively has only two members.
    let mut world = settled(Handback::Manual);
    world.crash(C);
    world.pass(1_000);
    world.crash(A);
    world.pass(60_000);
    assert!(!world.put(B));
    world.is_clean();
}

#[test]
fn a_member_remembers_after_a_crash_which_writer_it_granted_the_lease_to() {
    for (mutation, broken) in [(Mutation::None, false), (Mutation::ForgetGrant, true)] {
        let mut world = world(3, Handback::Manual, mutation);
        world.isolate(A);
        world.pass_until(|world| world.posture(B) == ScopeRole::FirstWrite);
        // `c` has granted `b` the lease. It restarts and hears only `a`, which knows nothing of that.
        world.crash(C);
        world.isolate(B);
        world.start(C);
        for pair in [(A, C), (C, A)] {
            world.cut.remove(&pair);
        }
        world.pass(1_000);
        assert_eq!(world.observer.violation.is_some(), broken);
    }
}

/// `MOVE-SCOPE` hands a key prefix from `a` to the target `c`, and the fallback `b` is configured to take over if the writer fails.
#[test]
fn a_move_target_that_lost_the_election_to_the_fallback_does_not_take_over_with_stale_keys() {
    for hears_the_fallback in [false, true] {
        let mut world = settled(Handback::Manual);
        assert!(world.put(A));
        world.disk[A] = 100;
        world.move_scope(world.scope(), C);
        world.pass_until(|world| world.sites[A].records().any(|record| record.leftover));
        // The move is committed. The target's bid for the next term reaches nobody, and the fallback wins that term.
        world.cut.extend([(C, A), (C, B)]);
        world.pass(1_000);
        world.isolate(C);
        world.pass(12_000);
        assert!(world.put(B));
        if hears_the_fallback {
            world.cut.remove(&(B, C));
            world.pass(1_000);
        }
        world.crash(B);
        world.cut.clear();
        world.pass(20_000);
        assert_ne!(world.answer(C), Answer::Here);
        world.start(B);
        world.pass(8_000);
        let writer = if hears_the_fallback { A } else { B };
        assert_eq!(
            (world.answer(writer), world.copy_of(writer)),
            (Answer::Here, 2)
        );
        assert_eq!(world.answer(C), misdirected(writer));
        world.is_clean();
    }
}

#[test]
fn a_writer_that_resigns_is_replaced_before_its_lease_would_end() {
    let mut world = settled(Handback::Manual);
    assert!(world.put(A));
    world.resign(A, false);
    assert!(!world.put(A));
    world.pass(100);
    assert_eq!(world.posture(B), ScopeRole::FirstWrite);
    world.crash(A);
    world.start(A);
    world.pass(1_000);
    assert!(world.put(A), "nothing was written meanwhile");
    assert_eq!(world.observer.violation, None);
}

#[test]
fn a_writer_does_not_hand_over_its_key_prefix_while_its_standby_lacks_a_write() {
    let mut world = settled(Handback::Manual);
    world.isolate(B);
    assert!(world.put(A));
    world.resign(A, false);
    assert_eq!(world.answer(A), Answer::Here);
}

#[test]
fn a_fallback_delays_its_shutdown_until_it_can_hand_over_to_the_restarting_writer() {
    let mut world = settled(Handback::Manual);
    world.resign(A, false);
    world.pass(100);
    world.crash(A);
    assert!(world.put(B));
    world.start(A);
    world.resign(B, false);
    assert_eq!(world.answer(B), Answer::Here);
    assert!(world.process(B).member.awaits_successor());
    world.pass(900);
    world.resign(B, false);
    world.pass(100);
    assert!(!world.process(B).member.awaits_successor());
    assert!(world.put(A));
    assert_eq!(world.copy_of(A), 2);
    world.is_clean();
}

#[test]
fn a_writer_does_not_hand_over_its_key_prefix_before_its_standby_has_fsynced_all_writes() {
    let mut world = settled(Handback::Manual);
    world.disk[B] = 500;
    assert!(world.put(A));
    // The write is applied and acknowledged after one flush, and durable after the next, which is slow.
    assert!((0..500).any(|_| {
        world.pass(1);
        world.copy_of(B) == world.copy_of(A)
    }));
    world.disk[B] = 20_000;
    world.pass(600);
    world.resign(A, false);
    assert_eq!(world.answer(A), Answer::Here);
    world.pass(21_000);
    world.resign(A, false);
    assert_ne!(world.answer(A), Answer::Here);
    world.is_clean();
}
