//! Tests of cluster startup, and of which members accept or redirect writes.

use super::world::{Options, World, id};
use kevy_scope::{Answer, Handback, Mutation, ScopeIndex, ScopeRole};

/// A key in the scope `p:`, whose writer is `a` and whose fallback is `b`.
pub(crate) const P: &[u8] = b"p:1";
pub(crate) const A: usize = 0;
pub(crate) const B: usize = 1;
pub(crate) const C: usize = 2;

/// A running cluster of three members that has finished starting up.
pub(crate) fn settled(handback: Handback) -> World {
    world(3, handback, Mutation::None)
}

pub(crate) fn world(members: usize, handback: Handback, mutation: Mutation) -> World {
    started(Options {
        members,
        mutation,
        handback,
        ..Options::default()
    })
}

pub(crate) fn started(options: Options) -> World {
    let mut world = World::new(options);
    world.pass(7_000);
    world
}

impl World {
    pub(crate) fn scope(&self) -> ScopeIndex {
        self.table.lookup(P).expect("a scope")
    }

    pub(crate) fn answer(&self, member: usize) -> Answer {
        self.ownership(member)
            .answer(self.scope(), self.clock(member))
    }

    pub(crate) fn posture(&self, member: usize) -> ScopeRole {
        let view = self.ownership(member).view(self.clock(member));
        view.scope_role(self.scope())
    }

    /// Writes a key, retrying as a client would until the answer is final. Returns whether it was accepted.
    pub(crate) fn put(&mut self, member: usize) -> bool {
        let (scope, now) = (self.scope(), self.clock(member));
        self.process(member).member.handle_first_write(scope, now);
        self.drive(member);
        self.pass(50);
        let accepted = self.write(member, scope);
        if accepted {
            self.drive(member);
            self.pass(100);
        }
        accepted
    }

    pub(crate) fn copy_of(&self, member: usize) -> usize {
        self.keys(member, self.scope()).len()
    }

    #[track_caller]
    pub(crate) fn is_clean(&self) {
        assert_eq!(self.observer.violation, None);
    }
}

pub(crate) fn misdirected(member: usize) -> Answer {
    Answer::Misdirected(id(member))
}

pub(crate) fn quiesced(member: usize) -> Answer {
    Answer::Quiesced(id(member))
}

#[test]
fn without_faults_writers_accept_writes_and_other_members_redirect_to_them() {
    let mut world = settled(Handback::Manual);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!(world.answer(B), misdirected(A));
    assert_eq!(world.answer(C), misdirected(A));
    let files = |world: &World| [A, B, C].map(|member| world.sites[member].file.clone());
    let before = files(&world);
    assert!(world.put(A) && !world.put(B) && !world.put(C));
    // Ordinary writes do not change `scopes.meta`.
    assert_eq!(files(&world), before);
    assert_eq!([A, B, C].map(|member| world.copy_of(member)), [1, 1, 0]);
    world.is_clean();
}

#[test]
fn a_restarted_writer_accepts_writes_only_after_reaching_a_majority() {
    let mut world = settled(Handback::Manual);
    world.crash(A);
    world.start(A);
    assert_eq!(world.answer(A), Answer::Fenced);
    world.pass(500);
    assert_eq!(world.answer(A), Answer::Here);
}

#[test]
fn members_without_state_files_refuse_writes_until_all_members_are_up() {
    let mut world = settled(Handback::Manual);
    for member in [A, B, C] {
        world.crash(member);
    }
    for member in [A, B] {
        world.start_blank(member);
    }
    world.pass(10_000);
    assert_eq!(world.answer(A), Answer::Fenced);
    world.start_blank(C);
    world.pass(10_000);
    assert_eq!(world.answer(A), Answer::Here);
    assert_eq!(world.answer(C), misdirected(A));
    world.is_clean();
}

#[test]
fn a_writer_accepts_writes_only_once_its_recovered_state_is_durable() {
    let mut world = settled(Handback::Manual);
    for member in [A, B, C] {
        world.crash(member);
    }
    // The disk is slow. A writer that did not wait for it could crash after its first write and forget that it holds the scope.
    world.disk[A] = 2_000;
    for member in [A, B, C] {
        world.start_blank(member);
    }
    world.pass_until(|world| world.answer(A) == Answer::Here);
    assert!(
        world.sites[A]
            .file
            .as_ref()
            .is_some_and(|file| !file.memory.forgotten)
    );
    world.is_clean();
}

#[test]
fn a_writer_refuses_writes_without_a_majority_of_all_configured_members() {
    let mut world = world(5, Handback::Manual, Mutation::None);
    for member in [C, 3, 4] {
        world.crash(member);
    }
    world.pass(4_000);
    assert_eq!(world.answer(A), Answer::Fenced);
    world.pass(20_000);
    assert_eq!(world.answer(A), Answer::Fenced);
    world.start(C);
    world.pass(1_000);
    assert_eq!(world.answer(A), Answer::Here);
    world.is_clean();
}
