//! The model checker's scenarios: their initial states and exploration bounds.

use super::explore::{Bounds, Found, explore};
use super::site::{Disk, Input, TICK};
use super::world::{Violation, World};
use crate::id;
use kevy_elect::group::Config;
use kevy_elect::{Mutation, Timing};

/// Clocks differ by a tick at most, so a span may be measured two ticks too long or too short.
const TIMING: Timing = Timing {
    heartbeat: TICK,
    down_after: TICK.saturating_mul(4),
    election_timeout: TICK.saturating_mul(2),
    lease: TICK.saturating_mul(2),
    catch_up: TICK.saturating_mul(8),
};
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

pub(super) struct Scene {
    pub(super) name: &'static str,
    members: usize,
    /// The election is for a scope with the writer `a` and the fallback `b`. The other members only replicate it.
    is_scope: bool,
    has_slow_disks: bool,
    prepare: fn(&mut World),
    links: &'static str,
    bounds: Bounds,
    /// The exact set of members that must become the writer in some reachable state.
    pub(super) writers: &'static str,
}

const fn within(ticks: u8, arrivals: u8) -> Bounds {
    Bounds {
        ticks,
        has_skew: false,
        arrivals,
        delays: 0,
        restarts: 0,
        writes: 0,
        proposals: 0,
        handovers: 0,
    }
}

const GROUP: Scene = Scene {
    name: "",
    members: 3,
    is_scope: false,
    has_slow_disks: false,
    prepare: a_writes,
    links: "abc",
    bounds: within(1, 7),
    writers: "",
};
const SCOPE: Scene = Scene {
    is_scope: true,
    ..GROUP
};

#[rustfmt::skip]
pub(super) const SCENES: &[Scene] = &[
    Scene { name: "votes", prepare: all_are_free, bounds: within(2, 5), writers: "abc", ..GROUP },
    Scene { name: "late votes", prepare: all_are_free, links: "ab", bounds: Bounds { delays: 1, ..within(3, 5) }, writers: "a", ..GROUP },
    Scene { name: "crashes", prepare: a_stands, has_slow_disks: true, bounds: Bounds { restarts: 1, ..within(4, 2) }, ..GROUP },
    Scene { name: "lease", prepare: a_promise_is_late, links: "bc", bounds: Bounds { has_skew: true, ..within(3, 6) }, writers: "ab", ..GROUP },
    Scene { name: "late writer", prepare: a_claim_is_late, links: "bc", bounds: within(2, 7), writers: "b", ..GROUP },
    Scene { name: "loyalty", prepare: only_c_hears_a, links: "bc", bounds: Bounds { has_skew: true, ..within(3, 6) }, writers: "a", ..GROUP },
    Scene { name: "restarts", prepare: only_c_hears_a, links: "bc", bounds: Bounds { restarts: 2, ..within(2, 9) }, writers: "a", ..GROUP },
    Scene { name: "data", prepare: c_is_ahead, has_slow_disks: true, links: "bc", bounds: within(2, 7), writers: "c", ..GROUP },
    Scene { name: "lost disk", prepare: b_loses_its_disk, bounds: within(1, 6), writers: "a", ..GROUP },
    Scene { name: "repair", prepare: b_is_repaired, bounds: within(1, 6), writers: "a", ..GROUP },
    Scene { name: "cold start", prepare: a_starts_late, bounds: within(0, 9), writers: "b", ..GROUP },
    Scene { name: "old disk", prepare: a_is_restored, bounds: within(1, 6), writers: "ab", ..GROUP },
    Scene { name: "hand-over", bounds: Bounds { handovers: 1, writes: 1, ..within(0, 7) }, writers: "abc", ..GROUP },
    Scene { name: "five", members: 5, prepare: c_and_d_are_ahead, links: "bc cd ce", bounds: within(0, 16), writers: "c", ..GROUP },
    Scene { name: "in-sync set", has_slow_disks: true, bounds: Bounds { proposals: 2, writes: 1, restarts: 1, ..within(0, 3) }, writers: "a", ..SCOPE },
    Scene { name: "lonely writer", prepare: a_tries_to_drop_b, bounds: within(0, 9), writers: "ab", ..SCOPE },
    Scene { name: "stale fallback", prepare: a_has_dropped_b, links: "bc", bounds: within(2, 8), ..SCOPE },
    Scene { name: "reader", prepare: c_is_ahead, links: "bc", bounds: Bounds { restarts: 1, ..within(2, 8) }, writers: "b", ..SCOPE },
    Scene { name: "move", bounds: Bounds { handovers: 1, ..within(0, 8) }, writers: "abc", ..SCOPE },
    Scene { name: "interrupted move", links: "ac", bounds: Bounds { handovers: 1, writes: 1, restarts: 1, ..within(1, 8) }, writers: "ac", ..SCOPE },
    Scene { name: "fallback's lost disk", prepare: b_loses_its_disk, bounds: within(1, 6), writers: "a", ..SCOPE },
    Scene { name: "fallback's repair", prepare: b_is_repaired, bounds: within(0, 10), writers: "ab", ..SCOPE },
    Scene { name: "scope's cold start", prepare: a_starts_late, bounds: within(0, 9), writers: "ab", ..SCOPE },
    Scene { name: "writer's old disk", prepare: a_is_restored, bounds: within(0, 11), writers: "a", ..SCOPE },
    Scene { name: "five with readers", members: 5, prepare: c_and_d_are_ahead, links: "bc bd be", bounds: within(0, 16), writers: "b", ..SCOPE },
];

#[rustfmt::skip]
pub(super) const LIMITS: &[(Scene, Violation)] = &[
    (Scene { name: "unheard write", prepare: a_is_restored_without_b, links: "ac", ..GROUP }, Violation::LostWrite),
    (Scene { name: "unheard write to a scope", prepare: a_is_restored_without_b, links: "ac", bounds: within(1, 9), ..SCOPE }, Violation::LostWrite),
    (Scene { name: "unheard term", prepare: a_forgets_a_term, links: "ac", ..GROUP }, Violation::TwoWinners),
    (Scene { name: "unheard term of a scope", prepare: a_forgets_a_term, links: "ac", ..SCOPE }, Violation::TwoWinners),
];

impl Scene {
    pub(super) fn explore(&self, mutation: Mutation, heals: bool) -> Found {
        let config = Config {
            members: (0..self.members).map(id).collect(),
            own: 0,
            stems: vec!["".into()],
            stream_port: (!self.is_scope).then_some(1),
            timing: TIMING,
            mutation,
        };
        let priorities = if self.is_scope {
            [Some(1), Some(2), None, None, None]
        } else {
            [Some(0); 5]
        };
        let mut world = World::new(&config, &priorities[..self.members], self.has_slow_disks);
        (self.prepare)(&mut world);
        explore(world, self.bounds, self.links, heals)
    }
}

/// Advances time by `down_after`, stopping before any member learns that the others are free to vote.
fn wait(world: &mut World, links: &str) {
    world.run(3, links);
    world.tick();
}

fn all_are_free(world: &mut World) {
    wait(world, &"abcde"[world.members()]);
}

/// Member a becomes a candidate, and has not stored its vote yet.
fn a_stands(world: &mut World) {
    all_are_free(world);
    world.hear(B, A);
}

/// Makes `a` the writer, with all others following. For a scope, also adds the fallback `b` to the in-sync set.
fn a_writes(world: &mut World) {
    let all = &"abcde"[world.members()];
    world.run(5, all);
    // Some injected bugs elect another member, which then hands over to `a`.
    if let Some(other) = world.writer().filter(|writer| *writer != A) {
        world.give(other, Input::HandOver(A));
    }
    world.run(1, all);
    assert_eq!(world.writer(), Some(A));
    if world.has_sets() {
        world.give(A, Input::Toggle(B));
        world.exchange(all);
    }
}

fn write(world: &mut World, links: &str) {
    world.give(A, Input::Write);
    world.exchange(links);
}

fn a_promise_is_late(world: &mut World) {
    a_writes(world);
    world.delay(B, A);
    world.run(1, "bc");
}

fn a_claim_is_late(world: &mut World) {
    a_writes(world);
    world.delay(A, C);
    wait(world, "bc");
}

fn only_c_hears_a(world: &mut World) {
    a_writes(world);
    wait(world, "ac bc");
    world.exchange("ac");
}

fn a_dies_after_a_write(world: &mut World, reached: &str) {
    a_writes(world);
    write(world, reached);
    world.give(A, Input::Crash);
    all_are_free(world);
}

fn c_is_ahead(world: &mut World) {
    a_dies_after_a_write(world, "ac");
}

fn c_and_d_are_ahead(world: &mut World) {
    a_dies_after_a_write(world, "acd");
}

/// Restarts `b` with a damaged disk after a write that only `a` and `b` have, and cuts `a` off for a while.
fn damage_b(world: &mut World, damage: fn(&mut Disk)) {
    a_writes(world);
    write(world, "ab");
    let mut disk = world.sites[B].disk.clone();
    assert_eq!(world.acknowledged.as_ref(), disk.log.last());
    damage(&mut disk);
    world.give(B, Input::Start(disk));
    wait(world, "bc");
}

fn b_loses_its_disk(world: &mut World) {
    damage_b(world, |disk| *disk = Disk::default());
}

fn b_is_repaired(world: &mut World) {
    damage_b(world, |disk| {
        disk.log.pop();
        disk.ballot.as_mut().expect("it has voted").is_trusted = false;
    });
}

/// All members restart, `a` last. Only `a` has the last write, and the others learn that just before they may vote.
fn a_starts_late(world: &mut World) {
    a_writes(world);
    write(world, "");
    world.give(A, Input::Crash);
    world.restart(B);
    world.restart(C);
    wait(world, "bc");
    world.hear(C, B);
    world.restart(A);
    world.hear(A, B);
    world.hear(A, C);
}

/// `a` has dropped `b` from the in-sync set, but nobody has heard of that or of the next write.
fn a_tries_to_drop_b(world: &mut World) {
    a_writes(world);
    world.give(A, Input::Toggle(B));
    write(world, "");
    wait(world, "bc");
}

/// Only `c`, which never stands for election, knows that `a` dropped `b` from the in-sync set.
fn a_has_dropped_b(world: &mut World) {
    a_writes(world);
    world.give(A, Input::Toggle(B));
    world.exchange("ac");
    write(world, "");
    (0..4).for_each(|_| world.tick());
}

/// Restarts `a` from a disk image that was taken before `meanwhile` ran.
fn restore_a(world: &mut World, meanwhile: fn(&mut World)) {
    a_writes(world);
    let image = world.sites[A].disk.clone();
    meanwhile(world);
    world.forget_votes(A);
    world.give(A, Input::Start(image));
}

/// Restores `a` from an old image, so that only `b` has the last write. With scopes, `a` stands for election again at once.
fn a_is_restored(world: &mut World) {
    restore_a(world, |world| write(world, "ab"));
    if !world.has_sets() {
        all_are_free(world);
    }
}

fn a_is_restored_without_b(world: &mut World) {
    restore_a(world, |world| write(world, "ab"));
    wait(world, "ac");
}

fn a_forgets_a_term(world: &mut World) {
    restore_a(world, |world| {
        world.give(A, Input::HandOver(B));
        world.exchange("ab");
    });
    wait(world, "ac");
}
