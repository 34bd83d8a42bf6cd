//! Runs the elections, and publishes their results to the host and the other members.

use super::Member;
use crate::Action;
use crate::group::context::Context;
use crate::group::scope::Scope;
use kevy_elect::Event;
use kevy_elect::group::{Domain, Duty};
use kevy_elect::mark;
use kevy_elect::scope::{Event as ScopeEvent, ScopeIndex, ScopeRole, View};
use kevy_proto::domain::{Contents, RoleName};
use kevy_proto::scope::Term;

/// Converts an election term, which counts from 1, to the number shown in logs and `SCOPE LIST`, which counts from 0.
pub(super) fn shown(term: u64) -> Term {
    Term(term.saturating_sub(1))
}

impl Member {
    /// Sets whether the disk is full, failing or hung. An unhealthy member lets standbys take its scopes over, and takes over none.
    pub fn set_unhealthy(&mut self, is_unhealthy: bool) {
        self.cx
            .group
            .set_unhealthy(is_unhealthy || self.cx.identity.is_unhealthy(self.cx.now));
    }

    /// Sets whether this member has `replica-priority 0`, so that it becomes the primary only at an operator's command.
    pub fn set_priority_zero(&mut self, is_zero: bool) {
        self.discovery.own_mut().has_priority_zero = is_zero;
        self.cx.has_news |= std::mem::replace(&mut self.cx.has_priority_zero, is_zero) != is_zero;
    }

    /// Sets whether the other members are told that this one is ready for clients.
    pub fn set_ready(&mut self, is_ready: bool) {
        self.is_ready = is_ready;
        if std::mem::replace(&mut self.discovery.own_mut().is_unready, !is_ready) == is_ready {
            self.cx.group.notify_all();
        }
    }

    pub(super) fn report_copies(&mut self) {
        for scope in &mut self.scopes {
            let domain = self.cx.domain(scope.index);
            scope.has_had_winner |= domain.leads() || domain.leader(self.cx.peers()).is_some();
            self.cx
                .group
                .domain_mut(scope.index.index())
                .0
                .local_mut()
                .lease_in_use = scope.source().map(|source| source.start().term);
            scope.intent.report(
                &mut self.cx,
                scope.index,
                scope.handover.as_ref().map(|handover| handover.to().id),
            );
        }
    }

    pub(super) fn drive_elections(&mut self) {
        self.drive_members();
        self.report_copies();
        let cx = &mut self.cx;
        cx.group.set_quorum(cx.identity.quorum());
        cx.group.advance(cx.rng.next_u64(), cx.now);
        for scope in self.scopes.iter().map(|scope| scope.index) {
            while let Some(event) = cx.group.domain_mut(scope.index()).0.poll_event() {
                take_event(cx, scope, event);
            }
            // An election winner that will not be able to write resigns at once.
            let domain = cx.domain(scope);
            if domain.leads()
                && domain.duty() != Duty::Write
                && (cx.is_leaving || cx.peers().is_unhealthy(cx.peers().own()))
            {
                cx.domain_mut(scope).resign();
            }
        }
        let mut domains = cx.group.domains().iter();
        self.directory.is_adopting &= domains.any(|domain| !domain.ballot().is_trusted);
        self.hand_back();
    }

    /// Persists the election state, tells the shards who writes each scope, and sends heartbeats.
    pub(super) fn announce(&mut self) {
        self.report_copies();
        self.save();
        self.save_change_times();
        self.publish_view();
        self.decide_yielding();
        let cx = &mut self.cx;
        while let Some((member, is_down)) = self.heartbeats.poll_change(&cx.group) {
            if is_down {
                tracing::warn!("Member {} is down", cx.peers().id(member));
            } else {
                tracing::info!("Member {} is up", cx.peers().id(member));
            }
        }
        self.heartbeats.drive(&mut cx.links, &mut cx.group, cx.now);
        let refusing = self.heartbeats.refusing();
        cx.has_news |= std::mem::replace(&mut cx.refusing, refusing) != refusing;
        if !self.is_yielding {
            let own = self.discovery.announcement(cx.now);
            self.heartbeats.send(
                &mut cx.links,
                (&mut cx.group, &mut cx.identity),
                || own.clone(),
                cx.now,
            );
        }
        self.elections_at = self.heartbeats.deadline(&cx.group);
    }

    pub(super) fn publish_view(&mut self) {
        let (cx, old) = (&mut self.cx, self.view.as_ref());
        let before = |scope: &Scope| old.map(|view| view.scope_role(scope.index));
        let view = View::new(
            cx.own(),
            self.scopes
                .iter()
                .map(|scope| scope.scope_view(cx, before(scope)))
                .collect(),
        );
        if Some(&view) == old {
            return;
        }
        let is_open = |scope_role| matches!(scope_role, ScopeRole::Open | ScopeRole::FirstWrite);
        for (before, scope) in self.scopes.iter().map(|scope| (before(scope), scope.index)) {
            let term = shown(cx.domain(scope).term());
            match (before.is_some_and(is_open), is_open(view.scope_role(scope))) {
                (false, true) => {
                    tracing::info!(
                        "Now the writer of scope '{}', in term {term}",
                        cx.prefix(scope)
                    );
                    cx.report(ScopeEvent::Opened { scope, term });
                }
                (true, false) => {
                    tracing::info!("No longer the writer of scope '{}'", cx.prefix(scope));
                    cx.report(ScopeEvent::Closed { scope });
                }
                _ => {}
            }
        }
        if let Some((shared, _)) = &self.keep_alives {
            let leases = cx
                .group
                .domains()
                .iter()
                .enumerate()
                .map(|(index, domain)| ((index, domain.term()), domain.lease()));
            let leases = leases.filter(|(_, lease)| lease.end().is_some());
            shared.hold(
                leases.clone(),
                cx.peers().quorum(),
                leases.filter_map(|(_, lease)| lease.end()).max(),
            );
        }
        for scope in &mut self.scopes {
            let is_opening = view.scope_role(scope.index) == ScopeRole::Moving(cx.own());
            cx.has_news |=
                std::mem::replace(&mut scope.intent.is_opening, is_opening) != is_opening;
        }
        cx.actions.push_back(Action::Publish(view.clone()));
        self.view = Some(view);
    }

    /// Stops the heartbeats of an unhealthy writer if healthy members can take over. If it recovers within its lease, it keeps its role.
    fn decide_yielding(&mut self) {
        let (cx, peers) = (&self.cx, self.cx.peers());
        let healthy = || peers.others().filter(|index| peers.is_healthy(*index));
        // Go silent only from the second call that finds this member unhealthy. One more round of heartbeats then reports the fault, so
        // that the others test their own disks.
        let is_unhealthy = peers.is_unhealthy(peers.own());
        let was_unhealthy = std::mem::replace(&mut self.was_unhealthy, is_unhealthy);
        let is_yielding = was_unhealthy
            && is_unhealthy
            && peers.quorum().is_met_by(healthy())
            && self
                .scopes
                .iter()
                .any(|scope| can_be_taken_over(cx, scope.index));
        mark!(unhealthy_writer_awaits_stored_in_sync_set if was_unhealthy && is_unhealthy && !is_yielding
            && peers.quorum().is_met_by(healthy())
            && self.scopes.iter().any(|scope| healthy().any(|index| cx.is_candidate(scope.index, index))
                && healthy().any(|index| cx.domain(scope.index).awaits(&peers.id(index)))));
        if is_yielding != self.is_yielding {
            self.keep_alives
                .iter()
                .for_each(|(shared, _)| shared.set_yielding(is_yielding));
        }
        if is_yielding && !self.is_yielding {
            tracing::error!(
                "The disk is full, failing or hung, or a command is stuck: unless that ends, standbys take this member's scopes over"
            );
        }
        self.is_yielding = is_yielding;
    }

    /// Advances the addition or removal of a member. This member is ready for it once it has stored the election state of a majority, and
    /// the member being removed writes no scope.
    fn drive_members(&mut self) {
        let (cx, peers) = (&self.cx, self.cx.peers());
        if !cx.identity.is_due(cx.now) {
            return;
        }
        let has_caught_up = |domain: &Domain, since| {
            let is_recent = |index: &usize| {
                domain.heard_after(*index) >= Some(since)
                    && domain
                        .status_of(peers, *index)
                        .is_some_and(|status| status.role != RoleName::Recovering)
            };
            let stays = |id| {
                cx.router.membership().configured().contains(id) || peers.index_of(id).is_none()
            };
            domain.durable() == Some(domain.ballot())
                && domain.in_sync().is_none_or(|set| stays(&set.writer))
                && peers.quorum().is_met(peers.others().filter(is_recent))
        };
        let is_ready = cx.identity.members().catch_up_since().is_some_and(|since| {
            cx.group
                .domains()
                .iter()
                .all(|domain| has_caught_up(domain, since))
        });
        let now = cx.now;
        self.cx.identity.drive(is_ready, now);
        if self
            .serving_primary(now)
            .is_some_and(|(id, _)| self.cx.identity.members().is_leaving(&id, now))
        {
            self.request_failover(now);
        }
    }
}

/// Whether healthy members could take over a scope that this member writes, without hearing from it again.
fn can_be_taken_over(cx: &Context, scope: ScopeIndex) -> bool {
    let (domain, peers) = (cx.domain(scope), cx.peers());
    let healthy = || {
        let indexes = peers.others().filter(|index| peers.is_healthy(*index));
        indexes.filter_map(|index| Some((index, cx.status(scope, index)?)))
    };
    // A candidate decides by the in-sync set that it has stored. A newer one would never reach it once the heartbeats stop.
    let mut sets = healthy()
        .filter(|(index, _)| cx.is_candidate(scope, *index))
        .filter_map(|(_, status)| status.ballot.in_sync.outer().as_ref());
    sets.any(|set| {
        healthy().any(|(index, status)| {
            let id = peers.id(index);
            domain.awaits(&id)
                && status.ballot.is_trusted
                && domain.is_in_sync(set, id, *status.copies.outer())
        })
    })
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the state machine emits no other event"
)]
fn take_event(cx: &mut Context, scope: ScopeIndex, event: Event) {
    let prefix = cx.prefix(scope);
    match event {
        Event::Recovered(_) => {
            if cx.is_unscoped(scope) {
                tracing::info!("Learned scope ownership from the other members");
            }
            disown_foreign_copy(cx, scope);
        }
        Event::Trusted(_) | Event::Voted(..) | Event::Refused(..) | Event::Won(_) => {
            tracing::debug!("Scope '{prefix}': {event:?}");
        }
        Event::Stood(term)
            if cx
                .domain(scope)
                .in_sync()
                .is_some_and(|set| set.writer != cx.own()) =>
        {
            tracing::info!("Taking over scope '{prefix}' in term {}", shown(term));
            cx.report(ScopeEvent::TakingOver {
                scope,
                term: shown(term),
            });
        }
        Event::Stood(term) => {
            tracing::info!("Standing for scope '{prefix}' in term {}", shown(term));
        }
        Event::Lost(term, _) => tracing::info!(
            "Lost the election for scope '{prefix}' in term {}",
            shown(term)
        ),
        Event::Skipped(_, id) => tracing::warn!(
            "The copy of scope '{prefix}' at {id} is ahead, and cannot be fetched. Check that member and the network"
        ),
        Event::GaveUp(_) => tracing::warn!(
            "Giving up scope '{prefix}': no current copy can be fetched, or no majority answers"
        ),
        Event::Deposed(term) => tracing::warn!(
            "Term {} of scope '{prefix}' is over, because a later one has begun",
            shown(term)
        ),
        Event::Conflict(_, id) => tracing::error!(
            "{id} knows another winner of this member's term of scope '{prefix}'. Was a member restored from a backup?"
        ),
        _ => {}
    }
}

/// Discards the scope's replication position if it is not from this group's history. A data directory without
/// `scopes.meta` may come from another group, and its data must not outrank this group's in an election.
fn disown_foreign_copy(cx: &mut Context, scope: ScopeIndex) {
    let ballot = cx.domain(scope).ballot();
    let foreign = cx
        .copy(scope)
        .contents()
        .zip(&ballot.in_sync, |contents, set| {
            contents
                .history()
                .zip(set.as_ref().filter(|set| set.start.branch != 0))
                .is_some_and(|(history, set)| {
                    let term = history.position().term;
                    // A group that has run without scopes since then has begun a new history. The set comes from an old disk image.
                    let is_superseded = set.start.term < term
                        && (term <= cx.elected_term
                            || is_majority_after(cx, scope, set.start.term));
                    term >= set.start.term
                        && !is_superseded
                        && history.branches().all(|end| end.branch != set.start.branch)
                })
        });
    if foreign.values().any(|is_foreign| *is_foreign) {
        cx.set_contents(scope, &foreign, &Contents::Unknown);
    }
}

/// Whether this member forms a majority with others that have lost their election state too, and have data from after `term`.
fn is_majority_after(cx: &Context, scope: ScopeIndex, term: u64) -> bool {
    let is_after = |index: &usize| {
        let status = cx
            .status(scope, *index)
            .filter(|status| !status.ballot.is_trusted);
        let position = status.and_then(|status| status.copies.outer().position);
        position.is_some_and(|position| position.term > term)
    };
    cx.peers()
        .quorum()
        .is_met(cx.peers().others().filter(is_after))
}
