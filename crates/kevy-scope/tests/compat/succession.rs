//! Tests which member becomes the writer when the source of a move crashes right after committing, or a candidate fails to win.

use super::cluster::{A, B, C, started};
use super::world::{Options, World, id};
use kevy_scope::Answer;

/// `a` commits a move and crashes. The members in `deaf` have not heard of the commit.
fn commit_and_crash(scopes: &'static str, to: usize, deaf: &[usize]) -> World {
    let mut world = started(Options {
        scopes,
        ..Options::default()
    });
    let scope = world.scope();
    assert!(world.put(A));
    // Unless it is the target, the standby misses the second write.
    world.cut.extend((to != B).then_some((A, B)));
    assert!(world.put(A));
    world.cut.clear();
    world.move_scope(scope, to);
    world.pass_until(|world| world.ownership(A).record(scope).given.is_some());
    world.cut.extend(deaf.iter().map(|member| (A, *member)));
    world.pass(50);
    assert_eq!(world.ownership(A).owner(scope, world.clock(A)), id(to));
    assert!(world.ownership(to).is_move_target(scope));
    world.crash(A);
    world.cut.clear();
    world.pass(15_000);
    world
}

/// Returns the writers after `a` has come back.
fn restart_source(world: &mut World) -> Vec<usize> {
    world.start(A);
    world.pass(10_000);
    world.check_healed();
    world.is_clean();
    world.writers(world.scope())
}

/// The source `a` commits a `MOVE-SCOPE` of a key prefix and crashes before the target learns of it; `p:=a|b` makes `b` a standby.
#[test]
fn a_standby_that_is_the_move_target_takes_over_even_if_it_missed_the_commit() {
    for deaf in [&[B][..], &[B, C]] {
        let mut world = commit_and_crash("p:=a|b", B, deaf);
        assert!(world.put(B), "{deaf:?}");
        assert!(!world.ownership(B).is_move_target(world.scope()));
        assert_eq!(restart_source(&mut world), [B], "{deaf:?}");
    }
}

/// The source `a` commits a `MOVE-SCOPE` of a key prefix and crashes before the target learns of it; `p:=a|b` makes `b` a standby.
#[test]
fn if_the_standby_takes_over_the_move_target_dumps_its_extra_writes_to_a_file() {
    for deaf in [&[C][..], &[B, C]] {
        let mut world = commit_and_crash("p:=a|b", C, deaf);
        assert_eq!((world.copy_of(B), world.copy_of(C)), (1, 2));
        assert!(world.put(B), "{deaf:?}");
        world.pass(1_000);
        assert_eq!(world.observer.counts["unreplicated keys saved"], 1);
        assert_eq!(restart_source(&mut world), [B], "{deaf:?}");
    }
}

/// The target of a `MOVE-SCOPE` is cut off, so the fallback `b` takes over the key prefix without its last write.
#[test]
fn a_partitioned_move_target_dumps_the_writes_that_the_new_writer_lacks_when_it_reconnects() {
    let mut world = started(Options {
        scopes: "p:=a|b, q:=c",
        ..Options::default()
    });
    let scope = world.scope();
    assert!(world.put(A));
    world.cut.insert((A, B));
    assert!(world.put(A));
    world.cut.clear();
    world.move_scope(scope, C);
    world.pass_until(|world| world.ownership(A).record(scope).given.is_some());
    world.isolate(C);
    world.pass(15_000);
    let missed = &world.keys(C, scope) - &world.keys(B, scope);
    let missed = missed.first().expect("the second write");
    assert!(world.put(B));
    world.pass(2_000);
    assert!(!world.ownership(A).record(scope).leftover);
    world.cut.clear();
    world.pass(10_000);
    let saved = &world.sites[C].saved;
    assert!(saved.windows(missed.len()).any(|bytes| bytes == missed));
    world.check_healed();
    world.is_clean();
}

/// The source `a` commits a `MOVE-SCOPE` of a key prefix and crashes before the target learns of it; `p:=a|b` makes `b` a standby.
#[test]
fn without_a_standby_a_move_target_that_missed_the_commit_waits_for_the_source() {
    let mut world = commit_and_crash("p:=a", C, &[C]);
    assert_eq!(world.writers(world.scope()), []);
    assert_eq!(restart_source(&mut world), [C]);
}

/// The source `a` commits a `MOVE-SCOPE` of a key prefix and crashes before the target learns of it; `p:=a|b` makes `b` a standby.
#[test]
fn an_operator_can_force_a_move_target_that_missed_the_commit_to_take_over() {
    for deaf in [&[C][..], &[B, C]] {
        let mut world = commit_and_crash("p:=a", C, deaf);
        let now = world.clock(C);
        assert_eq!(world.process(C).member.force_takeover(b"p:", now), Ok(()));
        world.pass(5_000);
        assert_eq!(world.answer(C), Answer::Here, "{deaf:?}");
        world.is_clean();
    }
}

#[test]
fn a_member_that_takes_over_the_term_of_a_failed_candidate_still_respects_the_writers_lease() {
    for is_writer_cut_off in [true, false] {
        let mut world = started(Options {
            embedded: 0,
            ..Options::default()
        });
        let scope = world.table.unscoped().expect("a scope");
        world.move_scope(scope, A);
        world.pass(4_000);
        assert_eq!(world.writers(scope), [A]);
        // The candidacy of `b` reaches nobody. Then `c` renews the lease of `a`, and gets a write that `b` lacks.
        world.isolate(A);
        world.pass_until(|world| world.ownership(B).record(scope).holder == id(B));
        world.cut.clear();
        world.isolate(B);
        world.pass(2_000);
        assert!(world.write(A, scope));
        world.pass(1_000);
        // `b` hears only `c`, and yields its term to `c`.
        world.cut = [(A, B)].into();
        if is_writer_cut_off {
            world.isolate(A);
        }
        world.pass_until(|world| {
            world
                .ownership(B)
                .record(scope)
                .given
                .is_some_and(|given| given.to == id(C))
        });
        world.pass(8_000);
        world.is_clean();
        world.heal();
        world.pass(8_000);
        let writer = if is_writer_cut_off { C } else { A };
        assert_eq!(world.writers(scope), [writer]);
        assert_eq!(world.ownership(B).record(scope).holder, id(writer));
        world.check_healed();
        world.is_clean();
    }
}
