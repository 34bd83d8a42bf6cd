//! Tests that a follower dumps to a file the writes that its writer lost in a power failure.

use super::cluster::{A, B, C, started};
use super::world::{Options, World};

fn written(scopes: &'static str) -> World {
    let mut world = started(Options {
        scopes,
        embedded: 0,
        ..Options::default()
    });
    let writer = world.writers(world.scope())[0];
    assert!(world.put(writer));
    world
}

/// Crashes a member, and returns the key that it loses.
fn lose_power(world: &mut World, member: usize) -> Vec<u8> {
    world.crash(member);
    let snapshot = &mut world.sites[member].snapshot;
    snapshot.pop_last().expect("it has written")
}

fn has_saved(world: &World, member: usize, key: &[u8]) -> bool {
    let saved = &world.sites[member].saved;
    saved.windows(key.len()).any(|bytes| bytes == key)
}

#[test]
fn a_follower_saves_writes_that_its_writer_lost_in_a_crash_even_if_the_writer_restarts_again() {
    let mut world = written("p:=a|b");
    let key = lose_power(&mut world, A);
    world.start(A);
    world.shut_down(A);
    world.start(A);
    world.pass(10_000);
    assert_eq!(world.writers(world.scope()), [A]);
    assert!(has_saved(&world, B, &key));
}

/// Only after a crash does the enclosing prefix `p:` start a new range of generation numbers, which marks that writes may be lost.
#[test]
fn a_follower_dumps_writes_lost_in_a_writer_crash_even_if_their_prefix_is_then_removed_from_scopes()
{
    for has_crashed in [true, false] {
        let mut world = written("p:=a|b, p:1=c|b");
        let key = has_crashed.then(|| lose_power(&mut world, C));
        world.push_table("p:=a|b");
        world
            .running()
            .into_iter()
            .for_each(|of| world.shut_down(of));
        [A, B, C].into_iter().for_each(|of| world.start(of));
        world.pass(20_000);
        let generation = world.ownership(A).generation(world.scope());
        assert_eq!(
            generation.map(|of| of.number >> 32),
            Some(has_crashed.into())
        );
        assert!(key.is_none_or(|key| has_saved(&world, B, &key)));
    }
}
