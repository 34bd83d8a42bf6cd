//! `MOVE-SCOPE`, `FAILOVER` and a shutdown all hand a scope over in the same way.
//!
//! The target replicates until it has nearly caught up. Then writes stop, the target makes the last ones durable, and the writer resigns
//! in its favour. A hand-over is not persisted: after any failure, an ordinary election finds the newest data.

use super::context::Context;
use super::placement::writer;
use super::scope::{Changes, Term};
use super::source::Subscriber;
use crate::{Action, Notice};
use kevy_elect::scope::moving::{MoveFault, MovePhase, Outcome};
use kevy_elect::scope::{Event, MoveReport, ScopeIndex};
use kevy_proto::domain::{RoleName, Successor};
use kevy_proto::mutant;
use kevy_proto::time::Instant;
use std::time::Duration;

/// A hand-over pauses client writes once its target lags by no more than this, or the lag no longer shrinks.
const CAUGHT_UP_WITHIN: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Handover {
    scope: ScopeIndex,
    term: u64,
    to: Successor,
    /// The target's index among the members.
    target: usize,
    /// A client is waiting for the result.
    pub(super) is_requested: bool,
    /// When the hand-over is aborted, unless the writer has resigned by then.
    pub(super) deadline: Option<Instant>,
    stage: Stage,
    quiesced_at: Option<Instant>,
    /// The number of keys and bytes sent to the target in its full sync.
    copied: (u64, u64),
}

#[derive(Debug)]
enum Stage {
    Copying(Copying),
    /// New writes are refused, and those already admitted are finishing.
    Quiescing,
    /// The target receives and syncs the last writes.
    Sealing,
    /// The writer has resigned, and the target is being elected.
    Electing,
}

#[derive(Debug)]
struct Copying {
    /// The target's last seen replication progress. The hand-over is aborted if it does not change for `quiesce_limit` after
    /// `progress_at`.
    progress: Option<(u64, Option<u64>)>,
    progress_at: Instant,
    /// The current catch-up round: the offset that the target must reach, and when the round began.
    round: Option<(u64, Instant)>,
    /// How long the previous catch-up round took.
    last_round: Duration,
}

impl Handover {
    pub(super) fn begin(
        cx: &mut Context,
        scope: ScopeIndex,
        term: &mut Term,
        target: usize,
        is_permanent: bool,
    ) -> Self {
        assert_ne!(
            target,
            cx.peers().own(),
            "a scope is handed to another member"
        );
        assert_eq!(
            (cx.domain(scope).role(), cx.domain(scope).term()),
            (RoleName::Writer, term.source.start().term),
            "only the writer hands a scope over"
        );
        let id = cx.peers().id(target);
        if is_permanent {
            tracing::info!("Moving scope '{}' to {id}", cx.prefix(scope));
            cx.notice(Notice::MoveBegan(scope, id));
        } else {
            tracing::info!("Leaving scope '{}' to a standby, {id}", cx.prefix(scope));
        }
        term.source.take_refusal(target);
        cx.has_news = true;
        Self {
            scope,
            term: term.source.start().term,
            to: Successor { id, is_permanent },
            target,
            is_requested: false,
            deadline: None,
            stage: Stage::Copying(Copying {
                progress: None,
                progress_at: cx.now,
                round: None,
                last_round: Duration::MAX,
            }),
            quiesced_at: None,
            copied: (0, 0),
        }
    }

    pub(super) fn to(&self) -> Successor {
        self.to
    }

    pub(super) fn has_stopped_writes(&self) -> bool {
        self.quiesced_at.is_some()
    }

    pub(super) fn has_resigned(&self) -> bool {
        matches!(self.stage, Stage::Electing)
    }

    /// Reports the progress of the running move. It has no outcome yet, so callers must ignore or replace the `outcome` field.
    pub(super) fn status(&self, now: Instant) -> MoveReport {
        MoveReport {
            scope: self.scope,
            to: self.to.id,
            outcome: Outcome::Committed,
            phase: match self.stage {
                Stage::Copying(_) => MovePhase::Sending,
                Stage::Quiescing => MovePhase::Quiescing,
                Stage::Sealing => MovePhase::Sealing,
                Stage::Electing => MovePhase::Committing,
            },
            quiesced: self.quiesced(now),
            items: self.copied.0,
            bytes: self.copied.1,
        }
    }

    fn quiesced(&self, now: Instant) -> Duration {
        now.saturating_since(self.quiesced_at.unwrap_or(now))
    }

    /// Advances the hand-over. Returns its outcome once it has ended.
    pub(super) fn drive(&mut self, cx: &mut Context, term: Option<&mut Term>) -> Option<Outcome> {
        if self.has_resigned() {
            return self.outcome_of_election(cx);
        }
        let is_writer = cx.domain(self.scope).term() == self.term
            && cx.domain(self.scope).may_acknowledge(cx.now);
        let term = term.filter(|_| is_writer).ok_or(MoveFault::NotWriter);
        term.and_then(|term| self.advance(cx, term))
            .err()
            .map(Outcome::Aborted)
    }

    fn advance(&mut self, cx: &mut Context, term: &mut Term) -> Result<(), MoveFault> {
        let (scope, end) = (self.scope, cx.copy(self.scope).end());
        if let Some(reason) = term.source.take_refusal(self.target) {
            return Err(MoveFault::Target(reason));
        } else if cx.status(scope, self.target).is_none() {
            return Err(MoveFault::TargetDown);
        } else if self.deadline.is_some_and(|at| at <= cx.now) {
            return Err(MoveFault::Target(
                "the target did not catch up within the timeout".into(),
            ));
        } else if self.quiesced(cx.now) >= cx.timing().quiesce_limit {
            return Err(MoveFault::TooLong);
        }
        if let Stage::Copying(copying) = &mut self.stage {
            let subscriber = term.source.subscriber(self.target);
            self.copied = subscriber.map_or(self.copied, Subscriber::copied);
            // A target that is still recovering its lost term and vote cannot stand for election.
            let may_stand = cx.status(scope, self.target).is_some_and(|status| {
                status.role == RoleName::Follower && status.preferences.follows
            });
            if copying.has_caught_up(cx, subscriber, end)?
                && may_stand
                && cx.domain_mut(scope).begin_handover(self.to)
            {
                (self.stage, self.quiesced_at) = (Stage::Quiescing, Some(cx.now));
            }
            return Ok(());
        }
        assert_eq!(
            cx.domain(scope).handover(),
            Some(self.to),
            "writes stay stopped until the hand-over ends"
        );
        let subscriber = term
            .source
            .subscriber_mut(self.target)
            .filter(|subscriber| subscriber.ack().is_some());
        let subscriber = subscriber
            .ok_or_else(|| MoveFault::Target("the connection to the target was lost".into()))?;
        if term.changes == Changes::Stopped {
            self.stage = Stage::Sealing;
            // Resign only when no client reply still waits for other followers, because only the current writer may send those replies.
            let may_resign = subscriber.sync_to(cx, end) && term.source.is_acknowledged(cx);
            mutant!(cx.config, CommitBeforeOk, may_resign = true);
            if may_resign {
                cx.domain_mut(scope).finish_handover();
                (self.stage, self.deadline) = (Stage::Electing, None);
            }
        }
        Ok(())
    }

    fn outcome_of_election(&self, cx: &Context) -> Option<Outcome> {
        let domain = cx.domain(self.scope);
        let is_elected = domain.leader(cx.peers()) == Some(self.target);
        let has_opened = domain
            .in_sync()
            .is_some_and(|set| set.start.term > self.term && set.writer == self.to.id);
        // A temporary fallback starts its term only when a client first writes. So the hand-over is complete as soon as it is elected.
        let is_standing_in =
            is_elected && !self.to.is_permanent && cx.row(self.scope).fallback == Some(self.to.id);
        let has_other_winner =
            domain.leads() || (domain.leader(cx.peers()).is_some() && !is_elected);
        let is_given_up =
            cx.peers().is_down(self.target) || self.quiesced(cx.now) >= cx.timing().quiesce_limit;
        let is_opening = |index| {
            cx.status(self.scope, index)
                .is_some_and(|status| status.preferences.is_opening)
        };
        let is_open = writer(cx, self.scope).is_some_and(|index| !is_opening(index));
        let is_over = is_standing_in || is_open || has_other_winner || is_given_up;
        is_over.then(|| {
            if has_opened || is_standing_in {
                Outcome::Committed
            } else {
                Outcome::Aborted(MoveFault::Target(
                    "the target was not seen to take over; SCOPE LIST names the writer".into(),
                ))
            }
        })
    }

    /// Logs the outcome, and tells the client that asked for the move. Returns the report of a
    /// move.
    pub(super) fn end(self, cx: &mut Context, outcome: Outcome) -> Option<MoveReport> {
        cx.domain_mut(self.scope).abort_handover();
        let report = self.to.is_permanent.then(|| MoveReport {
            outcome,
            ..self.status(cx.now)
        })?;
        let (prefix, to) = (cx.prefix(self.scope), self.to.id);
        let result = match &report.outcome {
            Outcome::Committed => {
                let (keys, bytes, waited) =
                    (report.items, report.bytes, report.quiesced.as_millis());
                tracing::info!(
                    "Moved scope '{prefix}' to {to}: {keys} keys and {bytes} bytes copied, writes waited {waited} ms"
                );
                Ok(())
            }
            Outcome::Aborted(fault) => {
                tracing::warn!(
                    "Moving scope '{prefix}' to {to} failed while it was {}: {fault}",
                    report.phase
                );
                Err(format!("ERR '{prefix}' was not moved to {to}: {fault}"))
            }
        };
        if self.is_requested {
            cx.move_result = Some(Action::MoveEnded(result));
        }
        cx.report(Event::MoveEnded {
            report: report.clone(),
        });
        Some(report)
    }
}

impl Copying {
    fn has_caught_up(
        &mut self,
        cx: &Context,
        subscriber: Option<&Subscriber>,
        end: u64,
    ) -> Result<bool, MoveFault> {
        let (progress, limit) = (
            subscriber.map(Subscriber::progress),
            cx.timing().quiesce_limit,
        );
        if progress.is_some() && std::mem::replace(&mut self.progress, progress) != progress {
            self.progress_at = cx.now;
        }
        if self.progress_at + limit <= cx.now {
            return Err(MoveFault::Target(format!(
                "it made no progress for {} s",
                limit.as_secs()
            )));
        }
        let Some((applied, _)) = subscriber.and_then(Subscriber::ack) else {
            return Ok(false);
        };
        if let Some((_, since)) = self.round.take_if(|(offset, _)| *offset <= applied) {
            let took = cx.now.saturating_since(since);
            // If the target's catch-up rounds stop getting shorter, waiting longer would not shorten the pause in writes.
            if took <= CAUGHT_UP_WITHIN || took >= std::mem::replace(&mut self.last_round, took) {
                return Ok(true);
            }
        }
        self.round.get_or_insert((end, cx.now));
        Ok(applied >= end)
    }
}
