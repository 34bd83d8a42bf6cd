//! [`Ownership::new`], which only other programs use.

use super::cluster::{A, B, C, misdirected, quiesced};
use super::world::id;
use kevy_proto::scope::{Item, MoveId, ScopeMemory, put_item};
use kevy_proto::time::Instant;
use kevy_scope::{
    Answer, Config, Effect, Handback, Ingest, Memory, Mutation, Ownership, ScopeIndex, ScopeTable,
    Timing,
};
use std::time::Duration;

const MOVE: MoveId = MoveId(7);
const ITEM: Item<'static> = Item {
    key: b"p:1",
    deadline: None,
    payload: b"v",
};

/// Three members whose disks and network take no time. Moves go from `b` to `a`.
struct Group {
    machines: [Ownership; 3],
    scope: ScopeIndex,
    now: Instant,
    staged_keys: Vec<Vec<u8>>,
}

impl Group {
    /// `b` has taken over from `a`, which is cut off.
    fn after_takeover() -> Self {
        let (members, now) = ([A, B, C].map(id), Instant::default());
        let table = ScopeTable::parse("p:=a|b", &members)
            .expect("a table")
            .expect("scopes");
        let machines = members.map(|own| {
            let config = Config {
                own,
                members: members.to_vec(),
                members_checksum: 1,
                table: table.clone(),
                timing: Timing::default(),
                handback: Handback::Auto,
                mutation: Mutation::None,
            };
            Ownership::new(config, Memory::Known(ScopeMemory::empty(own)), 1, now)
        });
        let scope = table.find(b"p:").expect("a scope");
        let mut group = Self {
            machines,
            scope,
            now,
            staged_keys: Vec::new(),
        };
        group.assert_writer_returns();
        assert_eq!(
            group.run(&[B, C]),
            [Answer::Fenced, quiesced(B), misdirected(B)]
        );
        group
    }

    fn assert_writer_returns(&mut self) {
        assert_eq!(
            self.run(&[A, B, C]),
            [Answer::Here, misdirected(A), misdirected(A)]
        );
    }

    /// Runs the members that are `up` for ten seconds. Returns what all members then answer to a write.
    fn run(&mut self, up: &[usize]) -> [Answer; 3] {
        for machine in &mut self.machines[B..] {
            if up.contains(&A) {
                machine.handle_up(&id(A), self.now);
            } else {
                machine.handle_down(&id(A), self.now);
            }
        }
        for _ in 0..100 {
            self.now = self.now + Duration::from_millis(100);
            for &at in up {
                self.machines[at].handle_timeout(MOVE.0, self.now);
                while let Some(effect) = self.machines[at].poll_effect() {
                    self.perform(at, effect);
                }
                while let Some(beat) = self.machines[at].poll_message() {
                    if let Some(to) = up.iter().find(|to| id(**to) == beat.to) {
                        self.machines[*to].handle_beat(&beat, self.now);
                    }
                }
            }
        }
        [A, B, C].map(|at| self.machines[at].answer(self.scope, self.now))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others need no answer")]
    fn perform(&mut self, at: usize, effect: Effect) {
        let (machine, now) = (&mut self.machines[at], self.now);
        match effect {
            Effect::Persist { version, .. } => machine.handle_persisted(version, now),
            Effect::Quiesce { id, .. } => machine.handle_quiesced(id, now),
            Effect::ReadSlice { id, .. } => {
                let mut encoded = Vec::new();
                put_item(&mut encoded, &ITEM);
                machine.handle_slice(id, (1, ITEM.len_bytes()), &encoded, true, now);
            }
            Effect::Transmit { frame, .. } => {
                match self.machines[A].handle_ingest(b"p:", &frame, 0, now) {
                    Ingest::Stage { id, items, .. } => {
                        self.staged_keys
                            .extend(items.iter().map(|item| item.key.to_vec()));
                        self.machines[A].handle_staged(id, Ok(()), now);
                    }
                    Ingest::Seal { id, .. } => self.machines[A].handle_sealed(id, Ok(()), now),
                    Ingest::Replied => {}
                }
            }
            Effect::IngestReply { result, .. } => {
                self.machines[B].handle_ingest_reply(MOVE, result, now);
            }
            Effect::ApplyStage { id, .. } => machine.handle_applied(id, now),
            Effect::DropSlice { scope } => machine.handle_dropped(scope, now),
            _ => {}
        }
    }
}

#[test]
fn a_fallback_without_writes_gives_its_term_back() {
    let mut group = Group::after_takeover();
    group.assert_writer_returns();
    assert!(group.staged_keys.is_empty());
}

#[test]
fn a_fallback_with_writes_moves_its_keys_back() {
    let mut group = Group::after_takeover();
    group.machines[B].handle_first_write(group.scope, group.now);
    assert_eq!(group.run(&[B, C])[B], Answer::Here);
    group.assert_writer_returns();
    assert_eq!(group.staged_keys, [ITEM.key]);
}
