//! Moves, failovers and shutdowns.

use super::Member;
use crate::group::handover::Handover;
use crate::group::placement::returned_writer;
use kevy_elect::scope::moving::{MoveFault, Outcome};
use kevy_elect::scope::{MoveRefusal, ScopeIndex, UNSCOPED};
use kevy_proto::domain::RoleName;
use kevy_proto::election::NodeId;
use kevy_proto::replication::Epoch;
use kevy_proto::scope::Term;
use kevy_proto::time::Instant;
use std::time::Duration;

impl Member {
    /// `MOVE-SCOPE <prefix> <from> <to>`. [`Action::MoveEnded`](crate::Action::MoveEnded) follows.
    ///
    /// # Errors
    /// The error reply, if the move cannot start.
    pub fn begin_move(
        &mut self,
        prefix: &[u8],
        from: &NodeId,
        to: &NodeId,
        now: Instant,
    ) -> Result<(), String> {
        self.set_now(now);
        self.start_move(prefix, from, to)
            .map(|handover| handover.is_requested = true)
    }

    /// `FAILOVER`: as [`Member::begin_move`] for the keys outside any scope, but aborted after `timeout`.
    ///
    /// # Errors
    /// The error reply, if the failover cannot start.
    pub fn begin_failover(
        &mut self,
        to: &NodeId,
        timeout: Duration,
        now: Instant,
    ) -> Result<(), String> {
        self.set_now(now);
        let handover = self.start_move(UNSCOPED.as_bytes(), &self.cx.own(), to)?;
        (handover.is_requested, handover.deadline) = (true, Some(now + timeout));
        Ok(())
    }

    /// Asks the primary to hand over. Returns false if there is no primary, or a request is already pending.
    pub fn request_failover(&mut self, now: Instant) -> bool {
        self.serving_primary(now)
            .is_some_and(|(_, term)| self.discovery.request_failover(Epoch(term.0), now))
    }

    /// Handles another member's request that this member, the primary of `term`, hand over. Errors are ignored, because the requesting
    /// member has already answered its client.
    pub(super) fn take_failover_request(&mut self, term: u64) {
        let own = self.cx.own();
        if self.serving_primary(self.cx.now) == Some((own, Term(term)))
            && let Some(to) = self.standby(self.unscoped().index)
        {
            _ = self.start_move(UNSCOPED.as_bytes(), &own, &to);
        }
    }

    /// The running hand-over of a scope from this member to another, if any.
    pub(super) fn moving(&self) -> Option<&Handover> {
        self.scopes
            .iter()
            .filter_map(|scope| scope.handover.as_ref())
            .find(|handover| handover.to().is_permanent)
    }

    fn start_move(
        &mut self,
        prefix: &[u8],
        from: &NodeId,
        to: &NodeId,
    ) -> Result<&mut Handover, String> {
        let (scope, target) = self
            .check_move(prefix, from, to)
            .map_err(|refusal| refusal.to_string())?;
        if self.cx.peers().is_unhealthy(target) {
            return Err(format!(
                "ERR the disk of '{to}' is full, failing or hung, or a command there is stuck"
            ));
        } else if self.cx.is_unscoped(scope) && self.is_server(to) == Some(false) {
            return Err(format!(
                "ERR '{to}' is an embedded store, and cannot be the primary"
            ));
        } else if self.cx.is_unscoped(scope) && !self.may_succeed(scope, target) {
            return Err(format!("ERR '{to}' is starting or stopping; retry later"));
        }
        let state = &mut self.scopes[scope.index()];
        let term = state.term.as_mut().expect("a writer has a term");
        Ok(state
            .handover
            .insert(Handover::begin(&mut self.cx, scope, term, target, true)))
    }

    /// Whether an operator may make the member at `target` the primary. As in Redis, that overrides `replica-priority 0`.
    fn may_succeed(&self, scope: ScopeIndex, target: usize) -> bool {
        let heard = self.discovery.heard()[target].as_ref();
        self.cx.is_candidate(scope, target)
            || heard.is_some_and(|heard| heard.has_priority_zero && !heard.is_unready)
    }

    fn check_move(
        &self,
        prefix: &[u8],
        from: &NodeId,
        to: &NodeId,
    ) -> Result<(ScopeIndex, usize), MoveRefusal> {
        let (cx, table) = (&self.cx, self.cx.router.table());
        let scope = table
            .find(prefix)
            .ok_or_else(|| match table.overlapping(prefix) {
                Some(other) => {
                    MoveRefusal::Overlaps(prefix.to_vec(), other, cx.prefix(other).into())
                }
                None => MoveRefusal::UnknownScope(prefix.to_vec()),
            })?;
        let index_of = |id| cx.peers().index_of(id).ok_or(MoveRefusal::UnknownNode(*id));
        let (source, target, state) = (index_of(from)?, index_of(to)?, &self.scopes[scope.index()]);
        let refusals = [
            (source == target, MoveRefusal::SameNode),
            (source != cx.peers().own(), MoveRefusal::NotHere(*from)),
            (
                self.moving().is_some() || state.handover.is_some(),
                MoveRefusal::Busy,
            ),
            (
                state.holder(cx) != cx.own(),
                MoveRefusal::NotWriter(state.holder(cx)),
            ),
            (
                state.is_standing_in(cx) && state.term.is_none(),
                MoveRefusal::Unwritten,
            ),
            (
                !cx.domain(scope).may_acknowledge(cx.now),
                MoveRefusal::Fenced,
            ),
            (cx.peers().is_down(target), MoveRefusal::TargetDown(*to)),
        ];
        refusals
            .into_iter()
            .find(|(applies, _)| *applies)
            .map_or(Ok((scope, target)), |(_, refusal)| Err(refusal))
    }

    /// `MOVE-SCOPE <prefix> ABORT`. Returns whether there was a move that could still be called off.
    pub fn abort_move(&mut self, prefix: &[u8], now: Instant) -> bool {
        self.set_now(now);
        self.cx
            .router
            .table()
            .find(prefix)
            .is_some_and(|scope| self.abort_handover(scope.index(), true))
    }

    fn abort_handover(&mut self, index: usize, is_permanent: bool) -> bool {
        let handover = self.scopes[index].handover.as_ref();
        let is_abortable = handover.is_some_and(|handover| {
            handover.to().is_permanent == is_permanent && !handover.has_resigned()
        });
        if is_abortable {
            self.end_handover(index, Outcome::Aborted(MoveFault::Called));
        }
        is_abortable
    }

    pub(super) fn drive_handover(&mut self, index: usize) {
        let scope = &mut self.scopes[index];
        if let Some(outcome) = scope
            .handover
            .as_mut()
            .and_then(|handover| handover.drive(&mut self.cx, scope.term.as_mut()))
        {
            self.end_handover(index, outcome);
        }
    }

    fn end_handover(&mut self, index: usize, outcome: Outcome) {
        if outcome != Outcome::Committed {
            self.handback_from = self.cx.now + self.cx.timing().claim_retry;
        }
        let report = self.scopes[index]
            .handover
            .take()
            .and_then(|handover| handover.end(&mut self.cx, outcome));
        self.last_move = report.or(self.last_move.take());
    }

    /// Moves scopes back to their configured writers, or logs a hint if that needs an operator.
    pub(super) fn hand_back(&mut self) {
        for index in 0..self.scopes.len() {
            let (cx, scope) = (&self.cx, self.scopes[index].index);
            let set = cx
                .domain(scope)
                .in_sync()
                .filter(|_| cx.domain(scope).role() == RoleName::Writer && !cx.is_leaving);
            match set.and_then(|set| returned_writer(cx, scope, set)) {
                // A move that cannot start now is retried on the next call.
                Some((to, true)) if self.handback_from <= cx.now => {
                    _ = self.start_move(cx.row(scope).prefix.clone().as_bytes(), &cx.own(), &to);
                }
                Some((_, false)) if self.suggested[index] != cx.domain(scope).term() => {
                    self.suggested[index] = cx.domain(scope).term();
                    tracing::warn!(
                        "The writer of scope '{}' is back, and this fallback has accepted writes. Return the scope with MOVE-SCOPE, or set handback = \"auto\"",
                        cx.prefix(scope)
                    );
                }
                Some(_) | None => {}
            }
        }
    }

    /// Before a shutdown: hands each scope to a standby. The caller must have paused writes. Returns whether any hand-over has begun.
    pub fn resign(&mut self, now: Instant) -> bool {
        self.set_now(now);
        let (cx, mut has_begun) = (&mut self.cx, false);
        (cx.is_leaving, cx.has_news) = (true, true);
        for scope in self
            .scopes
            .iter_mut()
            .filter(|scope| scope.handover.is_none())
        {
            if let Some(term) = scope
                .term
                .as_mut()
                .filter(|_| cx.domain(scope.index).may_acknowledge(now))
                && let Some(standby) = term.source.standby(cx)
            {
                (scope.handover, has_begun) = (
                    Some(Handover::begin(cx, scope.index, term, standby, false)),
                    true,
                );
            }
        }
        has_begun
    }

    /// Whether a shutdown should wait: for a hand-over, for a change of an in-sync set, or for a standby that has just started.
    pub fn awaits_successor(&self) -> bool {
        let cx = &self.cx;
        self.scopes.iter().any(|scope| {
            let (row, domain) = (cx.row(scope.index), cx.domain(scope.index));
            let has_candidate = (row.fallback.is_some() || row.writer != cx.own())
                && cx.peers().others().next().is_some();
            scope.handover.is_some() || (domain.leads() && (has_candidate || !domain.may_propose()))
        })
    }

    /// Lets this member stand for election again, because the shutdown was aborted.
    pub fn withdraw_resignations(&mut self, now: Instant) {
        self.set_now(now);
        (self.cx.is_leaving, self.cx.has_news) = (false, true);
        (0..self.scopes.len()).for_each(|index| _ = self.abort_handover(index, false));
    }
}
