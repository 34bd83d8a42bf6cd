//! Checks the invariants and counts events.

use super::site::Key;
use super::{World, id};
use kevy_member::Notice;
use kevy_proto::scope::{MoveId, Term};
use kevy_scope::moving::Outcome;
use kevy_scope::{Effect, Report, ScopeIndex, ScopeRole};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

#[derive(Default)]
pub(crate) struct Observer {
    pub(crate) violation: Option<String>,
    /// The keys that must exist in the end.
    pub(crate) acknowledged: BTreeSet<Key>,
    /// All accepted keys, including those that a standby may lack.
    pub(crate) accepted: BTreeSet<Key>,
    moves: BTreeMap<MoveId, Move>,
    /// A running fallback's directory was copied to the writer, so the fallback's later writes are allowed to be lost.
    pub(super) copy_is_old: bool,
    pub(crate) counts: BTreeMap<&'static str, u64>,
}

struct Move {
    /// The source's term and keys at the time it stopped writes for the move.
    term: Term,
    keys: BTreeSet<Key>,
    /// The commit is durable at the source.
    is_committed: bool,
    target: Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Receiving,
    Sealed,
    Applied,
    /// The target discarded the received keys, although no other member had taken the scope over.
    Dropped,
}

impl Observer {
    pub(crate) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn fail(&mut self, text: String) {
        self.violation.get_or_insert(text);
    }

    /// Updates a move and checks `commit_needs_target`: the target has stored all keys before the commit, and never drops them after it.
    fn update_move(&mut self, id: MoveId, update: impl FnOnce(&mut Move)) {
        let moved = self.moves.get_mut(&id).expect("a move that was quiesced");
        update(moved);
        if let (true, target @ (Target::Receiving | Target::Dropped)) =
            (moved.is_committed, moved.target)
        {
            self.fail(format!(
                "commit_needs_target: {id} is committed, and {target:?}"
            ));
        }
    }
}

impl World {
    pub(crate) fn scopes(&self) -> impl Iterator<Item = ScopeIndex> {
        self.table.iter().map(|(scope, _)| scope)
    }

    /// The keys of a scope in a member's memory.
    pub(crate) fn keys(&self, member: usize, scope: ScopeIndex) -> BTreeSet<Key> {
        let process = self.sites[member].process.as_ref().expect("it is up");
        let keys = process
            .store
            .keyspace
            .iter()
            .map(|entry| entry.key().to_vec());
        keys.filter(|key| process.table.lookup(key) == Some(scope))
            .collect()
    }

    /// The members that may acknowledge a write to `key`.
    fn lease_holders(&self, key: &[u8]) -> impl Iterator<Item = usize> {
        (0..self.sites.len()).filter(move |member| {
            let process = self.sites[*member].process.as_ref();
            process.is_some_and(|of| {
                let scope = of.table.lookup(key).expect("a scope");
                of.view.may_acknowledge(scope, self.clock(*member))
            })
        })
    }

    /// The members that accept writes to a scope, at once or when the client retries.
    pub(crate) fn writers(&self, scope: ScopeIndex) -> Vec<usize> {
        let key = self.table.scope(scope).prefix.as_bytes();
        let is_open = |member: &usize| {
            let scope = self.table_of(*member).lookup(key).expect("a scope");
            let view = self.ownership(*member).view(self.clock(*member));
            matches!(
                view.scope_role(scope),
                ScopeRole::Open | ScopeRole::FirstWrite
            )
        };
        self.lease_holders(key).filter(is_open).collect()
    }

    /// `one_writer_per_prefix`: two members may never acknowledge writes to one scope at the same time.
    pub(super) fn check_leases(&mut self) {
        let mut prefixes = self.prefixes.iter();
        let shared = prefixes.find(|prefix| self.lease_holders(prefix.as_bytes()).count() > 1);
        if let Some(prefix) = shared {
            let holders: Vec<_> = self.lease_holders(prefix.as_bytes()).map(id).collect();
            self.fail(&format!(
                "one_writer_per_prefix: {holders:?} hold {prefix:?}"
            ));
        }
    }

    pub(super) fn observe(&mut self, member: usize, notice: &Notice) {
        match notice {
            Notice::Effect(effect) => self.observe_effect(member, effect),
            Notice::MoveBegan(..) => self.observer.count("move begun"),
            Notice::Subscribed(_, true) => self.observer.count("full sync"),
            Notice::Subscribed(_, false) => self.observer.count("partial sync"),
            Notice::Diverged(scope) => self.fail(&format!("no_divergence: {scope:?}")),
            Notice::Wrote(..) | Notice::Applied(..) => {}
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no invariant concerns the others"
    )]
    fn observe_effect(&mut self, member: usize, effect: &Effect) {
        let what = match effect {
            Effect::Quiesce { id, scope } => {
                let moved = Move {
                    term: self.ownership(member).record(*scope).term,
                    keys: self.keys(member, *scope),
                    is_committed: false,
                    target: Target::Receiving,
                };
                self.observer.moves.insert(*id, moved);
                "scope quiesced"
            }
            Effect::ApplyStage { id, scope } => {
                self.check_apply(member, *id, *scope);
                "stage applied"
            }
            Effect::DropStage { id, scope } => {
                // A member may learn a newer term from the scope's data version (generation) before it hears from that term's writer.
                let ownership = self.ownership(member);
                let term = (ownership.record(*scope).term).max(ownership.copy(*scope).newest.term);
                self.observer.update_move(*id, |moved| {
                    if moved.target != Target::Applied && term <= moved.term {
                        moved.target = Target::Dropped;
                    }
                });
                "stage dropped"
            }
            Effect::DropSlice { .. } => "slice dropped",
            Effect::MoveEnded { report } if report.outcome == Outcome::Committed => {
                "move committed"
            }
            Effect::MoveEnded { .. } => "move aborted",
            Effect::Report(report) => match report {
                Report::MemoryLost => "memory lost",
                Report::MemoryLearned => "memory learned",
                Report::MemoryCopied { .. } => "memory copied",
                Report::TakingOver { .. } => "taking over",
                Report::GaveBack { .. } => "gave back",
                Report::Superseded { .. } => "superseded",
                Report::HandbackNeeded { .. } => "handback needed",
                Report::Ignored { .. } => "ignored",
            },
            _ => return,
        };
        self.observer.count(what);
    }

    /// Updates the state of moves after a member has written its `scopes.meta`.
    pub(super) fn observe_file(&mut self, member: usize) {
        for record in self.sites[member].records() {
            if let Some(staged) = record.staged {
                self.observer.update_move(staged.id, |moved| {
                    if moved.target == Target::Receiving {
                        moved.target = Target::Sealed;
                    }
                });
            }
            if let Some(id) = record.given.and_then(|given| given.by_move) {
                self.observer
                    .update_move(id, |moved| moved.is_committed = true);
            }
        }
    }

    /// `ingest_all_or_nothing` and `move_keeps_values`: a target takes a scope only after the commit, and with the source's keys.
    fn check_apply(&mut self, member: usize, id: MoveId, scope: ScopeIndex) {
        let (keys, moved) = (self.keys(member, scope), &self.observer.moves[&id]);
        if !moved.is_committed {
            self.fail(&format!(
                "ingest_all_or_nothing: {id} is applied, and not committed"
            ));
        } else if keys != moved.keys {
            self.fail(&format!(
                "move_keeps_values: {id} brought {} of {} keys",
                keys.len(),
                moved.keys.len()
            ));
        }
        self.observer
            .update_move(id, |moved| moved.target = Target::Applied);
    }

    /// Checks, well after the last fault, that each scope has a writer (`progress`) with every acknowledged write (`no_lost_ack`).
    pub(crate) fn check_healed(&mut self) {
        for scope in self.scopes().collect::<Vec<_>>() {
            let [writer] = self.writers(scope)[..] else {
                return self.fail(&format!("progress: nobody writes {scope:?}"));
            };
            let keys = self.keys(writer, scope);
            let missing = self.observer.acknowledged.difference(&keys);
            let lost = missing
                .filter(|key| self.table.lookup(key) == Some(scope))
                .count();
            if lost > 0 {
                return self.fail(&format!(
                    "no_lost_ack: {} lacks {lost} of {scope:?}",
                    id(writer)
                ));
            }
        }
    }

    fn fail(&mut self, text: &str) {
        self.observer.fail(format!("{text}\n{}", self.picture()));
    }

    pub(crate) fn picture(&self) -> String {
        let mut picture = String::new();
        for member in self.running() {
            _ = writeln!(
                picture,
                "{} {:?}",
                id(member),
                self.ownership(member).regions()
            );
            for (scope, _) in self.table_of(member).iter() {
                let ownership = self.ownership(member);
                let posture = ownership.view(self.clock(member)).scope_role(scope);
                let (record, copy) = (ownership.record(scope), ownership.copy(scope));
                _ = writeln!(picture, "{} {posture:?} {record:?} {copy:?}", id(member));
            }
        }
        picture
    }
}
