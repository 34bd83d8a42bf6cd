//! What this member is to each scope.

use super::Ownership;
use crate::answer::ScopeView;
use crate::{Answer, Effect, ScopeIndex, ScopeRole, View};
use kevy_proto::election::NodeId;
use kevy_proto::scope::Generation;
use kevy_proto::time::Instant;

impl Ownership {
    /// What a write to a scope is told at `now`.
    pub fn answer(&self, scope: ScopeIndex, now: Instant) -> Answer {
        self.view(now).answer(scope, now)
    }

    /// All scopes as they are at `now`.
    pub fn view(&self, now: Instant) -> View {
        let scopes = (0..self.scopes.len()).map(|at| ScopeIndex(at as u16));
        let scope_view = |scope| {
            let (state, readiness) = (self.state(scope), self.rules.readiness(self, scope));
            ScopeView {
                scope_role: self.posture(scope, now),
                holder: self.present_holder(scope),
                until: state.lease.end(),
                has_keys: readiness.is_readable,
                is_vacant: readiness.is_vacant,
                copies: 0,
                is_holder_refusing: false,
            }
        };
        View {
            own: self.config.own,
            scope_views: scopes.map(scope_view).collect(),
        }
    }

    /// Whether no other view was published after this one.
    pub fn is_latest(&self, view: &View) -> bool {
        self.published.as_ref() == Some(view)
    }

    pub(super) fn publish(&mut self, now: Instant) {
        let view = self.view(now);
        if self.is_latest(&view) {
            return;
        }
        for (at, scope_view) in view.scope_views.iter().enumerate() {
            let before = self
                .published
                .as_ref()
                .map(|view| view.scope_views[at].scope_role);
            let (scope, term) = (ScopeIndex(at as u16), self.scopes[at].record.term);
            match (before.is_some_and(is_open), is_open(scope_view.scope_role)) {
                (false, true) => self.effects.push_back(Effect::Opened { scope, term }),
                (true, false) => self.effects.push_back(Effect::Closed { scope }),
                (true, true) | (false, false) => {}
            }
        }
        self.published = Some(view.clone());
        self.effects.push_back(Effect::Publish(view));
    }

    pub(super) fn posture(&self, scope: ScopeIndex, now: Instant) -> ScopeRole {
        let (own, state) = (self.config.own, self.state(scope));
        if let Some(source) = self.source.as_ref().filter(|s| s.scope() == scope) {
            return ScopeRole::Moving(source.to());
        }
        if let Some(writer) = self.writer_in_other_table(scope) {
            return ScopeRole::Elsewhere(writer);
        }
        let readiness = self.rules.readiness(self, scope);
        if readiness.is_vacant {
            return ScopeRole::Fenced;
        }
        if state.blank || state.record.holder != own {
            return self.redirect(scope, readiness.is_next);
        }
        if let Some(given) = state.record.given {
            let over = given.by_move.is_some() && state.durable.given == Some(given);
            return if over {
                ScopeRole::Elsewhere(given.to)
            } else {
                ScopeRole::Moving(given.to)
            };
        }
        let leased = state.lease.is_valid(now);
        match (leased, state.durable.data) {
            (true, Some(_)) if readiness.is_writable => match state.copy.in_transit {
                Some((to, until)) if now < until => ScopeRole::Moving(to),
                Some(_) | None => ScopeRole::Open,
            },
            (true, Some(_)) if state.record.over.is_none() => ScopeRole::Moving(own),
            (true, _) => ScopeRole::FirstWrite,
            // It asks to be upheld: soon it will be, or learn of somebody else.
            (false, _) if !state.won && now < state.claim_from => ScopeRole::Moving(own),
            (false, _) => ScopeRole::Fenced,
        }
    }

    /// The member that this one upholds, or the one to which that has given the scope.
    fn present_holder(&self, scope: ScopeIndex) -> NodeId {
        let record = &self.state(scope).record;
        let given = if record.holder == self.config.own {
            record.given.filter(|_| !self.state(scope).blank)
        } else {
            self.given_by(scope, &record.holder, record.term)
        };
        let successor = given.map(|given| given.to);
        (successor.or_else(|| self.writer_in_other_table(scope))).unwrap_or(record.holder)
    }

    /// Where writes go that are not for this member. Those who have no part in the scope follow their table as long as that leads
    /// anywhere, also after a move: they are told of it with the next table.
    fn redirect(&self, scope: ScopeIndex, is_next: bool) -> ScopeRole {
        let own = self.config.own;
        let scope_row = self.config.table.scope(scope);
        let writer = scope_row.writer;
        let fallback = scope_row.fallback.filter(|id| self.member(id).is_some());
        let record = &self.state(scope).record;
        let owner = self.present_holder(scope);
        if owner == own {
            return if self.state(scope).blank {
                ScopeRole::Fenced
            } else {
                ScopeRole::Moving(own)
            };
        }
        // The source of a move may have committed before this member has heard of it.
        if record.staged.is_some() || (is_next && self.is_down(&owner)) {
            return ScopeRole::Moving(own);
        }
        if self.is_unscoped(scope) {
            return ScopeRole::Elsewhere(owner);
        }
        let has_part = writer == own || fallback == Some(own);
        let by_table = owner == writer || fallback == Some(owner);
        ScopeRole::Elsewhere(match fallback {
            Some(fallback) if owner == writer && self.is_down(&writer) => fallback,
            Some(_) | None if has_part || by_table || self.is_gone(&writer) => owner,
            Some(_) | None => writer,
        })
    }

    /// See [`Readiness::is_vacant`](super::rules::Readiness::is_vacant).
    pub(super) fn is_vacant(&self, scope: ScopeIndex) -> bool {
        let (own, state) = (self.config.own, self.state(scope));
        let record = &state.record;
        if record.staged.is_some() || self.is_serving(scope) {
            return false;
        }
        let is_next = self.is_candidate(scope) && !self.is_unscoped(scope);
        let is_due = state.holds(&own) || (is_next && self.is_down(&record.holder));
        let lacks_source = self
            .missing(scope)
            .any(|of| self.source_of(scope, of).is_none());
        self.member(&record.holder).is_none()
            || (is_due && !state.blank && (!self.is_eligible(scope) || lacks_source))
    }

    /// Whether reads of a scope are answered here.
    pub(super) fn is_readable(&self, scope: ScopeIndex) -> bool {
        let (own, state) = (self.config.own, self.state(scope));
        let copy = &state.copy.state;
        if copy.is_loading {
            return false;
        }
        if state.holds(&own) {
            return self.is_serving(scope) || self.has_all_keys(scope);
        }
        if self.has_removed_prefixes(scope) {
            return false;
        }
        if self.is_known_empty(scope) {
            return true;
        }
        // A former writer's keys may have writes that the scope has lost.
        let is_copy = copy.is_received || copy.newest == Generation::default();
        copy.complete.is_some() && is_copy && self.wants_copy(scope) && !state.copy.is_stale
    }

    /// Whether this member has a lease on a scope at `now`.
    pub fn is_leased(&self, scope: ScopeIndex, now: Instant) -> bool {
        self.state(scope).lease.is_valid(now)
    }

    /// Who writes a scope, as far as this member knows: for `SCOPE LIST`.
    pub fn owner(&self, scope: ScopeIndex, now: Instant) -> NodeId {
        match self.posture(scope, now) {
            ScopeRole::Open | ScopeRole::FirstWrite | ScopeRole::Fenced => self.config.own,
            ScopeRole::Elsewhere(node) | ScopeRole::Moving(node) => node,
        }
    }

    /// Whether the scope is with a member that the table names neither as its writer nor as its fallback: `SCOPE LIST` warns.
    pub fn disagrees_with_table(&self, scope: ScopeIndex) -> bool {
        let row = self.config.table.scope(scope);
        let holder = self.state(scope).record.holder;
        !self.is_unscoped(scope) && holder != row.writer && Some(holder) != row.fallback
    }
}

fn is_open(posture: ScopeRole) -> bool {
    matches!(posture, ScopeRole::Open | ScopeRole::FirstWrite)
}
