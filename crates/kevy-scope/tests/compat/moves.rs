//! Tests of `MOVE-SCOPE`, including crashes at every step.

use super::cluster::{A, B, C, misdirected, quiesced, settled, world};
use super::world::{MILLISECOND, World};
use kevy_scope::{Answer, Handback, Mutation};

fn filled(mut world: World) -> World {
    for _ in 0..12 {
        assert!(world.put(A));
    }
    world
}

/// Starts moving the scope from `a` to `c`, and runs until `a` answers writes with `-QUIESCED`.
fn quiesce(world: &mut World) {
    world.move_scope(world.scope(), C);
    world.pass_until(|world| world.answer(A) == quiesced(C));
}

fn has_no_move(world: &World, member: usize) -> bool {
    let ownership = world.ownership(member);
    ownership.receiving().is_none() && !ownership.is_move_target(world.scope())
}

#[test]
fn move_scope_transfers_all_keys_of_a_prefix_and_the_source_then_redirects_to_the_target() {
    let mut world = filled(settled(Handback::Manual));
    quiesce(&mut world);
    assert!(!world.put(A));
    world.pass(2_000);
    assert_eq!(world.answer(A), misdirected(C));
    assert_eq!(world.answer(C), Answer::Here);
    assert_eq!((world.copy_of(A), world.copy_of(C)), (0, 12));
    let record = world.sites[C].recorded("p:").expect("it is remembered");
    assert_eq!((record.term.0, record.data), (1, Some(record.term)));
    world.is_clean();
}

#[test]
fn after_move_scope_uninvolved_members_redirect_to_the_configured_writer_until_it_goes_down() {
    let mut world = world(5, Handback::Manual, Mutation::None);
    let scope = world.scope();
    world.move_scope(scope, C);
    world.pass(2_000);
    // The fallback `b` redirects to the actual writer. `d` has no role in the scope, and redirects to the configured writer.
    assert_eq!(world.answer(B), misdirected(C));
    assert_eq!(world.answer(3), misdirected(A));
    assert!(world.ownership(3).disagrees_with_table(scope));
    world.crash(A);
    world.pass(8_000);
    assert_eq!(world.answer(3), misdirected(C));
    assert_eq!(world.answer(C), Answer::Here);
    world.is_clean();
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn a_scope_can_move_back_to_its_source_while_the_earlier_target_is_down() {
    let mut world = filled(settled(Handback::Manual));
    world.move_scope(world.scope(), C);
    world
        .pass_until(|world| world.answer(C) != misdirected(A) && world.answer(A) == misdirected(C));
    world.cut.insert((C, A));
    world.pass(500);
    world.crash(A);
    world.pass(3_000);
    world.crash(C);
    assert!(world.sites[A].recorded("p:").expect("a record").leftover);
    world.start(A);
    world.pass(15_000);
    assert!(world.put(B));
    world.move_scope(world.scope(), A);
    world.pass(3_000);
    assert_eq!((world.answer(A), world.copy_of(A)), (Answer::Here, 13));
    world.is_clean();
}

#[test]
fn a_completed_move_scope_survives_a_restart_of_all_members() {
    let mut world = filled(settled(Handback::Manual));
    let scope = world.scope();
    world.move_scope(scope, C);
    world.pass(2_000);
    for member in [A, B, C] {
        world.crash(member);
    }
    for member in [A, B, C] {
        world.start(member);
    }
    world.pass(10_000);
    assert_eq!(world.answer(A), misdirected(C));
    assert_eq!(world.answer(C), Answer::Here);
    world.move_scope(scope, A);
    world.pass(2_000);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!(world.copy_of(A), 12);
    world.is_clean();
}

/// The fallback `b` is the member configured to take over a key prefix (a scope) when the member that writes it fails.
#[test]
fn a_fallback_takes_over_from_whoever_the_scope_was_moved_to() {
    let mut world = filled(settled(Handback::Manual));
    let scope = world.scope();
    world.move_scope(scope, C);
    world.pass(2_000);
    world.crash(C);
    world.pass(8_000);
    assert_eq!(world.answer(B), quiesced(B));
    assert_eq!(world.answer(A), misdirected(B));
    world.start(C);
    world.pass(2_000);
    // The fallback wrote nothing, so the scope returns to `c`, which has the keys, and not to the configured writer `a`.
    assert_eq!(world.answer(C), Answer::Here);
    assert_eq!(world.answer(A), misdirected(C));
    assert_eq!(world.copy_of(C), 12);
    world.is_clean();
}

#[test]
fn an_aborted_move_scope_resumes_writes_on_the_source_and_leaves_no_keys_on_the_target() {
    let mut world = filled(settled(Handback::Manual));
    let scope = world.scope();
    world.move_scope(scope, C);
    world.pass_until(|world| world.ownership(C).receiving().is_some());
    world.abort(scope);
    assert_eq!(world.answer(A), Answer::Here);
    world.pass(2_000);
    assert_eq!((world.copy_of(A), world.copy_of(C)), (12, 0));
    assert!(has_no_move(&world, C));
    assert_eq!(world.answer(C), misdirected(A));
    assert!(world.put(A));
    world.is_clean();
}

#[test]
fn a_stalled_move_scope_times_out_and_the_source_resumes_writes() {
    let mut world = filled(settled(Handback::Manual));
    quiesce(&mut world);
    world.paused_until[C] = world.now + 60_000 * MILLISECOND;
    world.pass(31_000);
    assert_eq!(world.answer(A), Answer::Here);
    world.pass(60_000);
    assert_eq!(world.answer(A), Answer::Here);
    assert!(has_no_move(&world, C));
    world.is_clean();
}

#[test]
fn move_scope_is_aborted_early_when_the_target_stops_sending_heartbeats() {
    let mut world = filled(settled(Handback::Manual));
    quiesce(&mut world);
    world.paused_until[C] = world.now + 60_000 * MILLISECOND;
    world.pass(3_000);
    assert_ne!(world.answer(A), Answer::Here);
    world.pass(3_000);
    assert_eq!(world.answer(A), Answer::Here);
    world.is_clean();
}

/// Starts a move, and after `step` events crashes the members in `crashing`. With `cut`, also isolates the source.
/// Returns whether the move was committed, or `None` if it ended before that step.
fn crash_at(step: usize, crashing: &[usize], cut: bool) -> Option<bool> {
    let mut world = filled(settled(Handback::Manual));
    let scope = world.scope();
    world.move_scope(scope, C);
    let begun = world.now;
    for _ in 0..step {
        world.next_until(begun + 10_000 * MILLISECOND)?;
    }
    if world.now > begun + 1_000 * MILLISECOND {
        return None;
    }
    for member in crashing {
        world.crash(*member);
    }
    if cut {
        world.isolate(A);
    }
    world.pass(300);
    world.cut.clear();
    for member in crashing {
        world.start(*member);
    }
    world.pass(10_000);
    world.check_healed();
    world.is_clean();
    let owners = [A, C].map(|member| world.answer(member));
    let moved = owners[1] == Answer::Here;
    let keys = if moved { [0, 12] } else { [12, 0] };
    assert_eq!([A, C].map(|member| world.copy_of(member)), keys);
    assert!(has_no_move(&world, C));
    assert_eq!(
        owners[usize::from(!moved)],
        misdirected(if moved { C } else { A })
    );
    Some(moved)
}

#[test]
fn move_scope_is_atomic_under_a_crash_at_any_step() {
    for (crashing, cut) in [
        (&[A][..], false),
        (&[C], false),
        (&[A, C], false),
        (&[], true),
        (&[C], true),
    ] {
        let ends: Vec<_> = (0..)
            .map_while(|step| crash_at(step, crashing, cut))
            .collect();
        let (kept, moved): (Vec<bool>, Vec<bool>) = ends.iter().partition(|moved| !**moved);
        assert!(kept.len() > 5 && moved.len() > 5, "{crashing:?} {ends:?}");
    }
}

#[test]
fn move_scope_is_not_committed_if_the_target_cannot_store_the_keys() {
    for (mutation, broken) in [(Mutation::None, false), (Mutation::CommitBeforeOk, true)] {
        let mut lost = 0;
        for attempt in 0..20 {
            let mut world = filled(world(3, Handback::Manual, mutation));
            let scope = world.scope();
            world.has_move_faults = true;
            world.pass(attempt * 13);
            world.move_scope(scope, C);
            world.pass(20_000);
            world.check_healed();
            lost += u64::from(world.observer.violation.is_some());
        }
        assert_eq!(lost > 0, broken, "{mutation:?}");
    }
}
