//! Tests of members that have keys but no scope state: in a new group, and after `scopes.meta` was lost.

use super::cluster::{A, B, C};
use super::world::{Options, World};
use kevy_proto::election::Rank;
use kevy_proto::replication::Epoch;
use kevy_proto::scope::CopyState;
use kevy_scope::Answer;

fn options(scopes: &'static str, seed: u64) -> Options {
    Options {
        scopes,
        seed,
        embedded: 0,
        ..Options::default()
    }
}

/// A new group of stopped members, in which member `i` has `counts[i]` keys of each scope on disk.
fn with_keys(counts: [u64; 3], seed: u64) -> World {
    let mut world = World::new(options("p:=a|b, q:=b", seed));
    for (member, count) in counts.into_iter().enumerate() {
        world.crash(member);
        let keys =
            (0..count).flat_map(|n| ["p:", "q:", "*"].map(|of| format!("{of}{n}").into_bytes()));
        world.sites[member].snapshot = keys.collect();
        world
            .observer
            .accepted
            .extend(world.sites[member].snapshot.clone());
    }
    world
}

/// Starts all members, and checks that a scope accepts writes only when its writer has all `count` keys.
fn opens_with(world: &mut World, count: usize) {
    world.heal();
    for _ in 0..1_500 {
        world.pass(10);
        for scope in world.scopes() {
            for member in world.running() {
                let view = world.ownership(member).view(world.clock(member));
                let is_open = view.answer(scope, world.clock(member)) == Answer::Here;
                assert!(
                    !is_open || world.keys(member, scope).len() == count,
                    "{}",
                    world.picture()
                );
            }
        }
    }
    world.check_settled("after the first start");
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn the_writer_of_a_new_scope_collects_existing_keys_from_other_members_before_it_serves() {
    for (seed, counts) in (0..).zip([[0, 0, 300], [300, 0, 0], [300; 3], [100, 300, 200]]) {
        let mut world = with_keys(counts, seed);
        opens_with(&mut world, 300);
        assert!(world.sites.iter().all(|site| site.saved.is_empty()));
    }
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn enabling_scopes_starts_each_from_the_member_with_the_newest_data() {
    // `b` is a deposed primary: it has the most keys, but the group has discarded its extra writes.
    for best in [A, C] {
        let mut counts = [200, 400, 200];
        counts[best] = 300;
        let mut world = with_keys(counts, 1);
        world.observer.accepted = world.sites[best].snapshot.clone();
        for (site, offsets) in world.sites.iter_mut().zip(counts) {
            let epoch = Epoch(if offsets == 400 { 4 } else { 5 });
            let offsets = offsets.into();
            site.elected_copy = Some(Rank { epoch, offsets });
        }
        opens_with(&mut world, 300);
        assert_eq!(
            [A, B, C].map(|member| world.sites[member].saved.is_empty()),
            [true, false, true]
        );
    }
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn re_enabling_scopes_keeps_the_newest_data_even_if_an_empty_member_has_an_old_scopes_meta_file() {
    let mut earlier = World::new(options("p:=a|b, q:=b", 1));
    earlier.pass(8_000);
    // Build the `scopes.meta` of an empty member that got `scopes` before the others. It has heard the version of each scope's data,
    // but has no record of any election.
    let mut heard = earlier.sites[B].file.clone().expect("it has joined");
    heard.memory.forgotten = true;
    heard.memory.scopes.clear();
    for (_, copy) in &mut heard.copies {
        assert!(copy.newest.number > 0);
        *copy = CopyState {
            newest: copy.newest,
            ..CopyState::default()
        };
    }
    let mut world = with_keys([300, 0, 200], 1);
    world.sites[B].file = Some(heard);
    for (member, offsets) in [(A, 300), (C, 200)] {
        let epoch = Epoch(5);
        world.sites[member].elected_copy = Some(Rank { epoch, offsets });
    }
    opens_with(&mut world, 300);
}

/// A scope is a key prefix, listed in the `scopes` setting, that only one member (its writer) may write at a time.
#[test]
fn a_scope_whose_only_copy_is_lost_refuses_writes_until_a_forced_takeover() {
    let mut world = World::new(options("p:=a, q:=b, r:=c", 1));
    world.pass(8_000);
    assert!(world.put(A));
    world.start_blank(A);
    world.pass(30_000);
    assert_eq!(world.writers(world.scope()), []);
    let now = world.clock(A);
    assert_eq!(world.process(A).member.force_takeover(b"p:", now), Ok(()));
    world.pass(5_000);
    assert_eq!(world.answer(A), Answer::Here);
}

#[test]
fn a_forced_takeover_by_an_empty_member_is_refused_while_a_member_without_scopes_meta_has_the_keys()
{
    let mut world = World::new(Options {
        min_replicas: 1,
        ..options("p:=a, q:=b", 1)
    });
    world.pass(8_000);
    assert!(world.put(A));
    world.pass(2_000);
    world.crash(A);
    world.crash(C);
    world.sites[C].file = None;
    world.crash(B);
    world.sites[B].snapshot.clear();
    world.sites[B]
        .file
        .iter_mut()
        .flat_map(|of| &mut of.copies)
        .for_each(|(_, copy)| copy.complete = None);
    world.start_blank(A);
    world.heal();
    world.pass(30_000);
    assert_eq!(world.writers(world.scope()), []);
    let now = world.clock(A);
    let refusal = world.process(A).member.force_takeover(b"p:", now);
    assert!(refusal.is_err_and(|text| text.contains("'c' has keys of it")));
    let now = world.clock(C);
    assert_eq!(world.process(C).member.force_takeover(b"p:", now), Ok(()));
    world.pass(15_000);
    assert_eq!(
        (world.writers(world.scope()), world.copy_of(A)),
        (vec![A], 1)
    );
}

#[test]
fn a_follower_dumps_writes_that_its_writer_lost_to_a_file_before_dropping_them() {
    let mut world = World::new(Options {
        min_replicas: 1,
        ..options("p:=a, q:=b", 1)
    });
    world.pass(8_000);
    assert!(world.put(A));
    world.pass(2_000);
    world.crash(A);
    world.crash(C);
    let lost = world.sites[A].snapshot.pop_first().expect("a key");
    world.heal();
    world.pass(8_000);
    assert_eq!([A, C].map(|member| world.copy_of(member)), [0, 0]);
    assert!(
        world.sites[C]
            .saved
            .windows(lost.len())
            .any(|of| of == lost)
    );
}
