//! Moves from this member: how a scope's keys go to another one, and with them the right to write them.

use super::{MoveRefusal, Ownership};
use crate::effect::MoveReport;
use crate::moving::{MoveFault, MovePhase, MoveSource, Outcome, SourceStep};
use crate::{Effect, Handback, Mutation, Report, ScopeIndex};
use alloc::string::String;
use core::time::Duration;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{Given, IngestFrame, MoveId};
use kevy_proto::time::Instant;

/// How far a move from this member is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveStatus {
    /// The move.
    pub id: MoveId,
    /// The scope.
    pub scope: ScopeIndex,
    /// Where to.
    pub to: NodeId,
    /// How far.
    pub phase: MovePhase,
    /// For how long writes have waited.
    pub quiesced: Duration,
    /// How many keys were sent.
    pub items: u64,
    /// How many bytes of keys and values.
    pub bytes: u64,
}

impl Ownership {
    /// `MOVE-SCOPE <prefix> <from> <to>`. `id`: random bits.
    ///
    /// # Errors
    /// Why not. Nothing has changed then.
    pub fn begin_move(
        &mut self,
        prefix: &[u8],
        from: &NodeId,
        to: &NodeId,
        id: MoveId,
        now: Instant,
    ) -> Result<(), MoveRefusal> {
        let scope = self.check_move(prefix, from, to, now)?;
        self.start_move(scope, *to, id, now);
        self.finish(now);
        Ok(())
    }

    /// The scope, if [`Ownership::begin_move`] would succeed now.
    ///
    /// # Errors
    /// Why it would not.
    pub fn check_move(
        &self,
        prefix: &[u8],
        from: &NodeId,
        to: &NodeId,
        now: Instant,
    ) -> Result<ScopeIndex, MoveRefusal> {
        let table = &self.config.table;
        let Some(scope) = table.find(prefix) else {
            let prefix = prefix.to_vec();
            return Err(match table.overlapping(&prefix) {
                None => MoveRefusal::UnknownScope(prefix),
                Some(other) => {
                    let text = table.scope(other).prefix.as_str().into();
                    MoveRefusal::Overlaps(prefix, other, text)
                }
            });
        };
        let unknown = [from, to].into_iter().find(|id| self.member(id).is_none());
        if let Some(id) = unknown {
            return Err(MoveRefusal::UnknownNode(*id));
        }
        if from == to {
            return Err(MoveRefusal::SameNode);
        }
        if *from != self.config.own {
            return Err(MoveRefusal::NotHere(*from));
        }
        self.check_source_of_move(scope, *to, now)?;
        Ok(scope)
    }

    pub(super) fn check_source_of_move(
        &self,
        scope: ScopeIndex,
        to: NodeId,
        now: Instant,
    ) -> Result<(), MoveRefusal> {
        let own = self.config.own;
        if self.source.is_some() {
            return Err(MoveRefusal::Busy);
        }
        let state = self.state(scope);
        if state.blank || !state.holds(&own) {
            return Err(MoveRefusal::NotWriter(self.owner(scope, now)));
        }
        if !state.lease.is_valid(now) {
            return Err(MoveRefusal::Fenced);
        }
        if state.record.leftover || state.record.staged.is_some() || self.is_gathering(scope) {
            return Err(MoveRefusal::Busy);
        }
        // The first write waits until it is remembered that there is one: until then nobody has written.
        if state.record.data.and(state.durable.data).is_none() {
            return Err(MoveRefusal::Unwritten);
        }
        if self.is_down(&to) {
            return Err(MoveRefusal::TargetDown(to));
        }
        Ok(())
    }

    pub(super) fn start_move(&mut self, scope: ScopeIndex, to: NodeId, id: MoveId, now: Instant) {
        let (own, term) = (self.config.own, self.state(scope).record.term);
        debug_assert!(self.source.is_none(), "one move at a time");
        debug_assert!(self.is_leased(scope, now), "only the writer moves a scope");
        self.source = Some(MoveSource::new(id, scope, term, own, to, now));
        // All shards learn of it before the owner is asked whether they have.
        self.publish(now);
        self.effects.push_back(Effect::Quiesce { id, scope });
    }

    /// No write that was accepted before [`Effect::Quiesce`] is under way any more.
    pub fn handle_quiesced(&mut self, id: MoveId, now: Instant) {
        self.step_source(id, now, MoveSource::handle_quiesced);
    }

    /// Keys were read: `items` of them, in `encoded` as [`kevy_proto::scope::put_item`] writes them, of `bytes` bytes of keys and
    /// values. `last`: there are no more.
    pub fn handle_slice(
        &mut self,
        id: MoveId,
        (items, bytes): (u32, u64),
        encoded: &[u8],
        last: bool,
        now: Instant,
    ) {
        self.step_source(id, now, |source| {
            source.handle_slice(items, encoded, bytes, last)
        });
    }

    /// The target has replied to the frame under way, or could not be reached: then with a text that says so.
    pub fn handle_ingest_reply(&mut self, id: MoveId, reply: Result<(), String>, now: Instant) {
        self.step_source(id, now, |source| source.handle_reply(reply));
    }

    /// `MOVE-SCOPE <prefix> ABORT`. Gives whether there was a move that could still be called off.
    pub fn abort_move(&mut self, scope: ScopeIndex, now: Instant) -> bool {
        let source = self.source.as_ref();
        let found = source.is_some_and(|source| {
            source.scope() == scope && source.phase() != MovePhase::Committing
        });
        if found {
            self.abort_source(MoveFault::Called, now);
            self.finish(now);
        }
        found
    }

    /// Calls a move off, unless it is being committed.
    pub fn fail_move(&mut self, id: MoveId, fault: MoveFault, now: Instant) {
        let source = self.source.as_ref();
        if source.is_some_and(|of| of.id() == id && of.phase() != MovePhase::Committing) {
            self.abort_source(fault, now);
            self.finish(now);
        }
    }

    /// The move from this member that is under way: for `MOVE-SCOPE <prefix> STATUS`, and `INFO`.
    pub fn move_status(&self, now: Instant) -> Option<MoveStatus> {
        self.source.as_ref().map(|source| MoveStatus {
            id: source.id(),
            scope: source.scope(),
            to: source.to(),
            phase: source.phase(),
            quiesced: source.quiesced(now),
            items: source.items(),
            bytes: source.bytes(),
        })
    }

    /// The move to this member that is under way: its scope, keys and bytes so far.
    pub fn receiving(&self) -> Option<(ScopeIndex, u64, u64)> {
        let target = self.target.as_ref();
        target.map(|target| (target.scope(), target.items(), target.bytes()))
    }

    fn step_source(
        &mut self,
        id: MoveId,
        now: Instant,
        handle: impl FnOnce(&mut MoveSource) -> SourceStep,
    ) {
        let Some(source) = self.source.as_mut().filter(|source| source.id() == id) else {
            return;
        };
        let step = handle(source);
        let (scope, to) = (source.scope(), source.to());
        match step {
            SourceStep::Wait => {}
            SourceStep::Read => self.effects.push_back(Effect::ReadSlice { id, scope }),
            SourceStep::Transmit(frame) => self.effects.push_back(Effect::Transmit {
                id,
                to,
                scope,
                frame,
                awaited: true,
            }),
            SourceStep::Abort(fault) => self.abort_source(fault, now),
            SourceStep::Commit => self.commit(now),
        }
        self.commit_early(now);
        self.finish(now);
    }

    /// Only in tests: commits although the target has not said that it has everything.
    fn commit_early(&mut self, now: Instant) {
        let early = self.mutated(Mutation::CommitBeforeOk);
        if early && self.source.as_mut().is_some_and(MoveSource::commit_early) {
            self.commit(now);
        }
    }

    /// The target has everything, durably. From when this is durable, the scope is the target's.
    fn commit(&mut self, now: Instant) {
        let Some(source) = &self.source else {
            return;
        };
        let (id, scope, to) = (source.id(), source.scope(), source.to());
        let state = self.state_mut(scope);
        if !state.lease.is_valid(now) {
            return self.abort_source(MoveFault::NotWriter, now);
        }
        let record = &mut state.record;
        let by_move = Some(id);
        record.given = Some(Given { to, by_move });
        (record.over, record.data, record.leftover) = (Some(record.term), None, true);
        state.won = false;
        state.lease.revoke();
        state.copy.state.is_received = true;
        self.save(Mutation::ForgetCommit, now);
        self.say_soon();
    }

    /// The commit is durable.
    pub(super) fn conclude_source(&mut self, now: Instant) {
        let committing = |source: &&MoveSource| source.phase() == MovePhase::Committing;
        let Some(source) = self.source.as_ref().filter(committing) else {
            return;
        };
        let (id, scope) = (source.id(), source.scope());
        let given = self.state(scope).durable.given;
        if given.is_some_and(|given| given.by_move == Some(id)) {
            self.state_mut(scope).held_from = now;
            self.end_source(Outcome::Committed, now);
        }
    }

    fn abort_source(&mut self, fault: MoveFault, now: Instant) {
        let Some(source) = &self.source else {
            return;
        };
        let (id, scope, to) = (source.id(), source.scope(), source.to());
        self.effects.push_back(Effect::Transmit {
            id,
            to,
            scope,
            frame: IngestFrame::Abort.encode(id),
            awaited: false,
        });
        self.end_source(Outcome::Aborted(fault), now);
    }

    fn end_source(&mut self, outcome: Outcome, now: Instant) {
        let Some(source) = self.source.take() else {
            return;
        };
        self.source_ended_at = Some(now);
        self.effects.push_back(Effect::MoveEnded {
            report: MoveReport {
                id: source.id(),
                scope: source.scope(),
                to: source.to(),
                outcome,
                phase: source.phase(),
                quiesced: source.quiesced(now),
                items: source.items(),
                bytes: source.bytes(),
            },
        });
        self.say_soon();
    }

    /// A move is off if it takes too long, or the scope is not this member's any more.
    pub(super) fn check_source(&mut self, now: Instant) {
        let Some(source) = &self.source else {
            return;
        };
        let limit = self.config.timing.quiesce_limit;
        if source.phase() == MovePhase::Committing {
            return;
        }
        if !self.state(source.scope()).holds(&self.config.own) {
            self.abort_source(MoveFault::NotWriter, now);
        } else if self.is_down(&source.to()) {
            // Its connection may never say so.
            self.abort_source(MoveFault::TargetDown, now);
        } else if source.quiesced(now) >= limit {
            self.abort_source(MoveFault::TooLong, now);
        }
    }

    /// The target has the keys for good: what is left of them here goes.
    pub(super) fn tend_leftover(&mut self, scope: ScopeIndex) {
        let state = self.state(scope);
        let (record, durable) = (&state.record, &state.durable);
        let Some(given) = record.given.filter(|_| record.leftover && durable.leftover) else {
            return;
        };
        let fresh = self.heard(scope, &given.to).filter(|heard| {
            let held_from = state.held_from;
            heard.after.is_some_and(|after| after >= held_from)
        });
        // A target admits no move of an older term than its own, so a newer term is as good as a fresh word.
        let newer = self
            .heard(scope, &given.to)
            .filter(|heard| record.over.is_some_and(|term| heard.word.term > term));
        let received = (fresh.or(newer)).is_some_and(|heard| heard.word.moving != given.by_move);
        // The target may be gone for good, and another member has taken over.
        let is_succeeded = self.others().any(|at| {
            let heard = self.heard(scope, &self.config.members[at]);
            heard.is_some_and(|of| of.copy.is_serving && Some(of.word.term) > record.over)
        });
        if (received || is_succeeded) && !state.busy {
            self.state_mut(scope).busy = true;
            self.effects.push_back(Effect::DropSlice { scope });
        }
    }

    /// What was given away is not here any more.
    pub fn handle_dropped(&mut self, scope: ScopeIndex, now: Instant) {
        let own = self.config.own;
        let state = self.state_mut(scope);
        if !state.busy || !state.record.leftover {
            return;
        }
        state.busy = false;
        let record = &mut state.record;
        record.leftover = false;
        if record.holder != own {
            (record.given, record.over) = (None, None);
        }
        self.save(Mutation::None, now);
        self.finish(now);
    }

    /// Time has passed: moves that stand still are off, and what is to be handed back is.
    pub(super) fn tend_moves(&mut self, id: MoveId, now: Instant) {
        let limit = self.config.timing.quiesce_limit;
        if self
            .target
            .as_ref()
            .is_some_and(|target| target.is_stale(limit, now))
        {
            self.drop_target();
        }
        for at in 0..self.scopes.len() {
            self.hand_back(ScopeIndex(at as u16), id, now);
        }
    }

    fn hand_back(&mut self, scope: ScopeIndex, id: MoveId, now: Instant) {
        if self.returned_writer(scope).is_none() {
            return;
        }
        let term = self.state(scope).record.term;
        if self.is_to_hand_back(scope) {
            self.rules.hand_back(self, scope, id, now);
        } else if self.state_mut(scope).handback_reported.replace(term) != Some(term) {
            self.report(Report::HandbackNeeded { scope });
        }
    }

    /// For an owner that replicates: to whom it should move a scope, without being asked.
    pub fn handback_target(&self, scope: ScopeIndex) -> Option<NodeId> {
        let writer = self.returned_writer(scope);
        // One that has resigned is about to stop.
        let is_willing = |id: &NodeId| {
            self.copy_of(scope, id)
                .is_some_and(|copy| copy.is_candidate || copy.wants_back)
        };
        writer.filter(|id| self.is_to_hand_back(scope) && is_willing(id))
    }

    /// The configured writer, if it is back and this member writes in its place.
    fn returned_writer(&self, scope: ScopeIndex) -> Option<NodeId> {
        let (state, row) = (self.state(scope), self.config.table.scope(scope));
        let heard = self.fresh(scope, &row.writer)?;
        // Not one that somebody moved here on purpose.
        let took_over = state.record.over.is_some() && row.fallback == Some(self.config.own);
        let wrote = state.won && state.record.data.is_some();
        (wrote && (took_over || heard.copy.wants_back)).then_some(row.writer)
    }

    /// Also to a writer that has lost its keys, or was brought this member's data directory.
    fn is_to_hand_back(&self, scope: ScopeIndex) -> bool {
        let state = self.state(scope);
        let heard = self.heard(scope, &self.config.table.scope(scope).writer);
        let asks = heard.is_some_and(|heard| {
            heard.copy.wants_back || heard.word.data == Some(state.record.term)
        });
        asks || self.config.handback == Handback::Auto
            || state.copy.returns_in == Some(state.record.term)
    }
}
