//! Moves to this member: what comes is staged, and counts when its source says so.

use super::Ownership;
use crate::effect::Ticket;
use crate::moving::{MoveTarget, TargetRefusal, TargetStep};
use crate::{Effect, Mutation, ScopeIndex};
use alloc::string::String;
use alloc::vec::Vec;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{Generation, IngestFrame, Items, MoveId, Staged, Term, decode_ingest};
use kevy_proto::time::Instant;

/// What the owner has to do with a frame of `MOVE-SCOPE-INGEST`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ingest<'a> {
    /// Nothing: the reply is among the effects, or will be.
    Replied,
    /// Stage these items, where no client sees them; then call `handle_staged`. Refuse what cannot be taken: a payload that is no
    /// value, a key that exists here with another type, what does not fit into memory.
    Stage {
        /// The move.
        id: MoveId,
        /// The scope.
        scope: ScopeIndex,
        /// The items. Those whose keys are not the scope's are to be refused, too.
        items: Items<'a>,
    },
    /// Make durable what is staged, so that it survives a crash; then call `handle_sealed`.
    Seal {
        /// The move.
        id: MoveId,
        /// The scope.
        scope: ScopeIndex,
    },
}

impl Ownership {
    /// `MOVE-SCOPE-INGEST <prefix> <frame>`, a request that is answered by [`Effect::IngestReply`] with its ticket.
    pub fn handle_ingest<'a>(
        &mut self,
        prefix: &[u8],
        frame: &'a [u8],
        ticket: Ticket,
        now: Instant,
    ) -> Ingest<'a> {
        match self.take_frame(prefix, frame, ticket, now) {
            Ok(Some(ingest)) => return ingest,
            Ok(None) => self.reply(ticket, Ok(())),
            Err(refusal) => {
                let ours = match decode_ingest(frame) {
                    Ok((id, _)) => self.is_receiving(id),
                    Err(_) => false,
                };
                self.reply(ticket, Err(refusal));
                if ours {
                    self.drop_target();
                }
            }
        }
        self.finish(now);
        Ingest::Replied
    }

    fn take_frame<'a>(
        &mut self,
        prefix: &[u8],
        frame: &'a [u8],
        ticket: Ticket,
        now: Instant,
    ) -> Result<Option<Ingest<'a>>, TargetRefusal> {
        let scope = self.config.table.find(prefix);
        let scope = scope.ok_or_else(|| TargetRefusal::UnknownScope(prefix.to_vec()))?;
        let (id, frame) = decode_ingest(frame).map_err(TargetRefusal::Frame)?;
        if let IngestFrame::Begin { term, from, to } = frame {
            self.check_begin(scope, term, from, to)?;
            // A second +OK could be taken for that of another frame.
            if self.is_receiving(id) {
                return Err(TargetRefusal::Busy);
            }
            self.drop_target();
            self.target = Some(MoveTarget::new(Staged { id, from, term }, scope, now));
            return Ok(None);
        }
        let target = self.target.as_mut();
        let target = target.filter(|target| target.staged().id == id && target.scope() == scope);
        let target = target.ok_or(TargetRefusal::UnknownMove)?;
        let step = match frame {
            IngestFrame::Begin { .. } => TargetStep::Done,
            IngestFrame::Items { number, items } => {
                target.handle_items(number, items, ticket, now)?
            }
            IngestFrame::Seal {
                frames,
                items,
                bytes,
            } => target.handle_seal(frames, items, bytes, ticket, now)?,
            IngestFrame::Abort => {
                if !target.is_saving() {
                    self.drop_target();
                }
                TargetStep::Done
            }
        };
        Ok(match step {
            TargetStep::Done => None,
            TargetStep::Stage(items) => Some(Ingest::Stage { id, scope, items }),
            TargetStep::Seal => Some(Ingest::Seal { id, scope }),
        })
    }

    fn check_begin(
        &self,
        scope: ScopeIndex,
        term: Term,
        from: NodeId,
        to: NodeId,
    ) -> Result<(), TargetRefusal> {
        let own = self.config.own;
        let record = &self.state(scope).record;
        if to != own {
            return Err(TargetRefusal::NotTarget(to));
        }
        if from == own || self.member(&from).is_none() {
            return Err(TargetRefusal::NotMember(from));
        }
        if self.state(scope).blank {
            return Err(TargetRefusal::Blank);
        }
        if record.term > term || record.holder == own {
            return Err(TargetRefusal::NewerTerm(record.holder));
        }
        if record.leftover {
            return Err(TargetRefusal::Leftover);
        }
        // One move at a time; of one that has begun and is not sealed, its source may have given up, and begins anew.
        let target = self.target.as_ref();
        let other = target.is_some_and(|target| {
            target.staged().from != from || target.scope() != scope || target.waiting().is_some()
        });
        let unfinished = self
            .scopes
            .iter()
            .any(|state| state.record.staged.is_some() || state.durable.staged.is_some());
        if other || unfinished {
            return Err(TargetRefusal::Busy);
        }
        Ok(())
    }

    fn is_receiving(&self, id: MoveId) -> bool {
        let target = self.target.as_ref();
        target.is_some_and(|target| target.staged().id == id && !target.is_saving())
    }

    /// Items are staged; or one was refused, with its key and the reason (`WRONGTYPE ...`): then the move is off.
    pub fn handle_staged(
        &mut self,
        id: MoveId,
        result: Result<(), (Vec<u8>, String)>,
        now: Instant,
    ) {
        let target = self
            .target
            .as_mut()
            .filter(|target| target.staged().id == id);
        if let Some(ticket) = target.and_then(MoveTarget::take_staging) {
            let refused = result.is_err();
            let result = result.map_err(|(key, reason)| TargetRefusal::Item { key, reason });
            self.reply(ticket, result);
            if refused {
                self.drop_target();
            }
        }
        self.finish(now);
    }

    /// What is staged is durable; or cannot be.
    pub fn handle_sealed(&mut self, id: MoveId, result: Result<(), String>, now: Instant) {
        let target = self
            .target
            .as_mut()
            .filter(|target| target.staged().id == id);
        let Some(target) = target.filter(|target| !target.is_saving()) else {
            return;
        };
        let waiting = target.waiting();
        match (result, waiting) {
            (Ok(()), _) if target.handle_sealed() => {
                let (scope, staged) = (target.scope(), target.staged());
                self.state_mut(scope).record.staged = Some(staged);
                self.save(Mutation::None, now);
            }
            (Err(reason), Some(ticket)) => {
                self.reply(ticket, Err(TargetRefusal::Storage(reason)));
                self.drop_target();
            }
            (Ok(()) | Err(_), _) => {}
        }
        self.finish(now);
    }

    /// It is remembered that everything is here.
    pub(super) fn conclude_target(&mut self) {
        let Some(target) = self.target.as_ref().filter(|target| target.is_saving()) else {
            return;
        };
        let (waiting, staged) = (target.waiting(), Some(target.staged()));
        if self.state(target.scope()).durable.staged != staged {
            return;
        }
        self.target = None;
        if let Some(ticket) = waiting {
            self.reply(ticket, Ok(()));
        }
    }

    fn reply(&mut self, ticket: Ticket, result: Result<(), TargetRefusal>) {
        let result = result.map_err(|refusal| alloc::format!("{refusal}"));
        self.effects
            .push_back(Effect::IngestReply { ticket, result });
    }

    /// Forgets a move that is not sealed. A request that waits for it is refused.
    pub(super) fn drop_target(&mut self) {
        let Some(target) = self.target.take() else {
            return;
        };
        if let Some(ticket) = target.waiting() {
            self.reply(ticket, Err(TargetRefusal::UnknownMove));
        }
        let (id, scope) = (target.staged().id, target.scope());
        self.effects.push_back(Effect::DropStage { id, scope });
    }

    /// A move that is not sealed is off if its source says, after it was begun, that it is not in it.
    pub(super) fn check_target(&mut self) {
        let target = self.target.as_ref().filter(|target| !target.is_saving());
        let Some(target) = target else {
            return;
        };
        let (staged, begun) = (target.staged(), target.begun());
        let heard = self.heard(target.scope(), &staged.from);
        let fresh = heard.filter(|heard| heard.after.is_some_and(|after| after >= begun));
        if fresh.is_some_and(|heard| heard.word.moving != Some(staged.id)) {
            self.drop_target();
        }
    }

    /// What is staged is this member's if its source says that it has committed; and nobody's if the source says, after it was
    /// staged, that it is not in this move any more.
    pub(super) fn tend_staged(&mut self, scope: ScopeIndex, now: Instant) {
        let state = self.state(scope);
        let Some(staged) = state.record.staged.filter(|_| !state.busy) else {
            return;
        };
        if state.durable.staged != Some(staged) {
            return;
        }
        let (id, own) = (staged.id, self.config.own);
        let heard = self.heard(scope, &staged.from);
        let given = heard.and_then(|heard| heard.word.given);
        let mine = given.is_some_and(|given| given.to == own && given.by_move == Some(id));
        if mine || self.mutated(Mutation::ApplyWhenSealed) {
            self.state_mut(scope).busy = true;
            self.effects.push_back(Effect::ApplyStage { id, scope });
            return;
        }
        let old = self.mutated(Mutation::TrustOldWords);
        let fresh = heard
            .filter(|heard| old || heard.after.is_some_and(|after| after >= state.staged_from));
        let is_called_off = fresh.is_some_and(|heard| heard.word.moving != Some(id));
        if is_called_off && !self.has_source_lost_state(scope, staged) {
            self.state_mut(scope).record.staged = None;
            self.save(Mutation::None, now);
        } else if self.is_served_after(scope, staged.term) {
            self.abandon_staged(scope, staged, now);
        }
    }

    /// Whether the source of a sealed move has neither the keys of its term nor a commit. It has lost its disk, and cannot
    /// tell what it had decided.
    pub(super) fn has_source_lost_state(&self, scope: ScopeIndex, staged: Staged) -> bool {
        self.heard(scope, &staged.from).is_some_and(|heard| {
            let word = &heard.word;
            (word.term, word.holder) == (staged.term, staged.from)
                && word.data.is_none()
                && word.given.is_none_or(|given| given.by_move.is_none())
        })
    }

    /// Whether this member, or the one that it upholds, writes the scope in a later term.
    fn is_served_after(&self, scope: ScopeIndex, term: Term) -> bool {
        let is_served = self.is_serving(scope) || self.is_served_elsewhere(scope);
        is_served && self.state(scope).record.term > term
    }

    /// The scope was taken over, so it no longer matters what the source has decided.
    fn abandon_staged(&mut self, scope: ScopeIndex, staged: Staged, now: Instant) {
        let state = self.state_mut(scope);
        state.record.staged = None;
        // A source that has committed relies on this member to save the writes that the new writer lacks.
        state.record.data = state.record.data.max(Some(staged.term));
        state.copy.state.is_received = false;
        self.save(Mutation::None, now);
        self.say_soon();
    }

    /// What was staged is in its place.
    pub fn handle_applied(&mut self, id: MoveId, now: Instant) {
        let found = self.scopes.iter_mut().find(|state| {
            let staged = state.record.staged;
            state.busy && staged.is_some_and(|staged| staged.id == id)
        });
        let Some(state) = found else {
            return;
        };
        state.busy = false;
        let term = state.record.staged.take().map(|staged| staged.term);
        if let Some(term) = term {
            // Everything that the source ever acknowledged is here, and perhaps nowhere else. This member may have taken
            // the scope over meanwhile.
            let (copy, number) = (&mut state.copy.state, u64::MAX);
            copy.complete = copy.complete.max(Some(Generation { term, number }));
            copy.is_received = false;
            state.record.data = state.record.data.max(Some(term));
        }
        self.save(Mutation::None, now);
        self.finish(now);
    }
}
