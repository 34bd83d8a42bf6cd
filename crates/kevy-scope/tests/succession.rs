//! Replicating machines whose writer dies for good at the last step of a move.
#![allow(clippy::unwrap_used, reason = "a test reports by panicking")]

use core::time::Duration;
use kevy_proto::election::NodeId;
use kevy_proto::scope::MoveId;
use kevy_proto::time::Instant;
use kevy_scope::{
    Config, Duties, Effect, Handback, Ingest, Memory, Mutation, Ownership, ScopeIndex, ScopeTable,
    Timing,
};

const PREFIX: &[u8] = b"bill:";
const MOVE: MoveId = MoveId(7);
const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// Three members. Disks and the network take no time, and a fallback is a standby at once.
struct Cluster {
    ids: Vec<NodeId>,
    machines: Vec<Ownership>,
    scope: ScopeIndex,
    fallback: Option<usize>,
    now: Instant,
    /// Pairs of a sender and a receiver that does not hear it.
    cut: Vec<(usize, usize)>,
    is_source_dead: bool,
}

impl Cluster {
    fn start(scopes: &str) -> Self {
        let ids = ["a", "b", "c"].map(|name| NodeId::new(name).unwrap());
        let table = ScopeTable::parse(scopes, &ids).unwrap().unwrap();
        let (scope, now) = (table.find(PREFIX).unwrap(), Instant::from_nanos(0));
        let machine = |own: &NodeId| {
            let config = Config {
                own: *own,
                members: ids.to_vec(),
                members_checksum: 1,
                table: table.clone(),
                timing: Timing::default(),
                handback: Handback::Manual,
                mutation: Mutation::None,
            };
            Ownership::replicated(config, Duties::default(), Memory::Lost, 1, now)
        };
        let fallback = table.scope(scope).fallback;
        let mut cluster = Self {
            machines: ids.iter().map(machine).collect(),
            fallback: ids.iter().position(|id| Some(*id) == fallback),
            ids: ids.to_vec(),
            scope,
            now,
            cut: Vec::new(),
            is_source_dead: false,
        };
        cluster.run(8);
        assert_eq!(cluster.writers(), [A]);
        cluster
    }

    fn alive(&self) -> core::ops::Range<usize> {
        usize::from(self.is_source_dead)..self.machines.len()
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * 10 {
            self.now = self.now + Duration::from_millis(100);
            for at in self.alive() {
                self.machines[at].handle_timeout(1, self.now);
                self.machines[at].handle_first_write(self.scope, self.now);
            }
            self.settle();
        }
    }

    fn settle(&mut self) {
        for _ in 0..8 {
            for at in self.alive() {
                while let Some(effect) = self.machines[at].poll_effect() {
                    self.perform(at, effect);
                }
                self.serve(at);
                while let Some(heartbeat) = self.machines[at].poll_heartbeat(self.now) {
                    let to = self.ids.binary_search(&heartbeat.envelope.to).unwrap();
                    if self.alive().contains(&to) && !self.cut.contains(&(at, to)) {
                        self.machines[to].handle_heartbeat(&heartbeat, self.now);
                    }
                }
            }
        }
    }

    fn serve(&mut self, at: usize) {
        let (scope, now) = (self.scope, self.now);
        let Some(generation) = self.machines[at].generation(scope) else {
            return;
        };
        if !self.machines[at].is_serving(scope) {
            self.machines[at].set_serving(scope, Some(generation.term), now);
            if let Some(fallback) = self.fallback.filter(|_| at == A) {
                self.machines[fallback].note_complete(scope, generation, now);
            }
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others need no answer")]
    fn perform(&mut self, at: usize, effect: Effect) {
        let (machine, now) = (&mut self.machines[at], self.now);
        match effect {
            Effect::Persist { version, .. } => machine.handle_persisted(version, now),
            Effect::Quiesce { id, .. } => machine.handle_quiesced(id, now),
            Effect::ReadSlice { id, .. } => machine.handle_slice(id, (0, 0), &[], true, now),
            Effect::ApplyStage { id, .. } => machine.handle_applied(id, now),
            Effect::DropSlice { scope } => machine.handle_dropped(scope, now),
            Effect::IngestReply { result, .. } => {
                self.machines[A].handle_ingest_reply(MOVE, result, now);
            }
            Effect::Transmit { to, frame, .. } => {
                let target = &mut self.machines[self.ids.binary_search(&to).unwrap()];
                if let Ingest::Seal { id, .. } = target.handle_ingest(PREFIX, &frame, 0, now) {
                    target.handle_sealed(id, Ok(()), now);
                }
            }
            _ => {}
        }
    }

    /// `a` commits a move and dies. The members in `deaf` have not heard of the commit.
    fn move_and_die(&mut self, to: usize, deaf: &[usize]) {
        let (from, target) = (self.ids[A], self.ids[to]);
        self.cut = deaf.iter().map(|at| (A, *at)).collect();
        self.machines[A]
            .begin_move(PREFIX, &from, &target, MOVE, self.now)
            .unwrap();
        self.settle();
        assert_eq!(self.machines[A].owner(self.scope, self.now), target);
        assert!(self.machines[to].is_move_target(self.scope));
        (self.is_source_dead, self.cut) = (true, Vec::new());
        self.run(5);
        for at in self.alive() {
            self.machines[at].handle_down(&from, self.now);
        }
        self.run(10);
    }

    fn revive_source(&mut self) {
        self.is_source_dead = false;
        for at in [B, C] {
            self.machines[at].handle_up(&self.ids[A], self.now);
        }
        self.run(10);
    }

    fn writers(&self) -> Vec<usize> {
        let is_writer = |at: &usize| self.machines[*at].is_serving(self.scope);
        self.alive().filter(is_writer).collect()
    }
}

#[test]
fn a_standby_that_is_the_target_takes_over_without_the_commit() {
    for deaf in [&[B][..], &[B, C]] {
        let mut cluster = Cluster::start("bill:=a|b");
        cluster.move_and_die(B, deaf);
        assert_eq!(cluster.writers(), [B], "{deaf:?}");
        assert!(!cluster.machines[B].is_move_target(cluster.scope));
        cluster.revive_source();
        assert_eq!(cluster.writers(), [B], "{deaf:?}");
    }
}

#[test]
fn another_standby_takes_over_and_the_target_saves_what_it_lacks() {
    for deaf in [&[C][..], &[B, C]] {
        let mut cluster = Cluster::start("bill:=a|b");
        cluster.move_and_die(C, deaf);
        assert_eq!(cluster.writers(), [B], "{deaf:?}");
        let (target, scope) = (&cluster.machines[C], cluster.scope);
        assert!(target.wants_copy(scope) && target.may_subscribe(scope));
        assert!(!target.copy(scope).is_received, "a resync saves its keys");
        cluster.revive_source();
        assert_eq!(cluster.writers(), [B], "{deaf:?}");
    }
}

#[test]
fn without_a_standby_the_target_waits_for_the_source() {
    let mut cluster = Cluster::start("bill:=a");
    cluster.move_and_die(C, &[C]);
    assert_eq!(cluster.writers(), []);
    cluster.revive_source();
    assert_eq!(cluster.writers(), [C]);
}

#[test]
fn an_operator_can_make_the_target_take_over() {
    for deaf in [&[C][..], &[B, C]] {
        let mut cluster = Cluster::start("bill:=a");
        cluster.move_and_die(C, deaf);
        let (scope, now) = (cluster.scope, cluster.now);
        cluster.machines[C].force_takeover(scope, now).unwrap();
        cluster.run(5);
        assert_eq!(cluster.writers(), [C], "{deaf:?}");
    }
}
