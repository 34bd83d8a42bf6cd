//! A move from this member. The target first follows the scope until it has caught up, while writes go on. Only then does
//! ownership quiesce the scope and pass it on, behind the last records.

use crate::compat::context::Context;
use crate::compat::source::{Source, Subscriber};
use crate::{Action, LinkId, Notice};
use kevy_proto::election::NodeId;
use kevy_proto::scope::MoveId;
use kevy_proto::time::Instant;
use kevy_scope::moving::{MoveFault, MovePhase, Outcome};
use kevy_scope::{Effect, MoveRefusal, MoveReport, MoveStatus, ScopeIndex};
use std::time::Duration;

/// Writes are quiesced once the target lags by no more than this, or does not gain on them any more.
const CAUGHT_UP_WITHIN: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Move {
    id: MoveId,
    scope: ScopeIndex,
    to: NodeId,
    /// The target's place among the members.
    target: usize,
    /// Somebody waits for its end.
    is_requested: bool,
    /// When it is given up, unless it is committed by then.
    deadline: Option<Instant>,
    stage: Stage,
    /// Keys and bytes that the target's full sync has sent.
    copied: (u64, u64),
}

#[derive(Debug)]
enum Stage {
    Copying(Copying),
    /// Ownership carries the move out, over this connection. Since then writes wait.
    Switching(LinkId, Instant, Quiesce),
    /// It is committed, and writes still wait until the target has opened the scope.
    Opening(MoveReport, Instant),
}

#[derive(Debug)]
struct Copying {
    /// The target's progress, and when that last changed.
    progress: Option<(u64, Option<u64>)>,
    progress_at: Instant,
    /// The offset that the target is to reach next, and since when.
    round: Option<(u64, Instant)>,
    /// How long the round before took.
    last_round: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quiesce {
    /// Commands that were accepted before may still run until this barrier has passed.
    Barrier(u64),
    /// Expiry and eviction are being stopped.
    Freezing,
    /// The feed has its last record.
    Frozen,
    /// The seal waits until that is sent.
    Draining,
}

impl Move {
    pub(crate) fn begin(
        cx: &mut Context,
        scope: ScopeIndex,
        to: NodeId,
        source: &mut Source,
        is_requested: bool,
    ) -> Option<Self> {
        let target = cx.router.membership().index_of(&to)?;
        tracing::info!("Moving scope '{}' to {to}", cx.prefix(scope));
        source.take_refusal(target);
        cx.ownership.invite(scope, Some(to));
        cx.notice(Notice::MoveBegan(scope, to));
        Some(Self {
            id: MoveId(cx.rng.next_u64()),
            scope,
            to,
            target,
            is_requested,
            deadline: None,
            stage: Stage::Copying(Copying {
                progress: None,
                progress_at: cx.now,
                round: None,
                last_round: Duration::MAX,
            }),
            copied: (0, 0),
        })
    }

    pub(crate) fn scope(&self) -> ScopeIndex {
        self.scope
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    pub(crate) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = Some(deadline);
    }

    /// Whether the scope's keys must not change, not even by expiry.
    pub(crate) fn is_frozen(&self) -> bool {
        match self.stage {
            Stage::Copying(_) | Stage::Switching(_, _, Quiesce::Barrier(_)) => false,
            Stage::Switching(..) | Stage::Opening(..) => true,
        }
    }

    pub(crate) fn status(&self, cx: &Context) -> MoveStatus {
        let (phase, since) = match &self.stage {
            Stage::Copying(_) => (MovePhase::Sending { last: false }, cx.now),
            Stage::Switching(_, since, _) => {
                let status = cx.ownership.move_status(cx.now);
                (
                    status.map_or(MovePhase::Committing, |status| status.phase),
                    *since,
                )
            }
            Stage::Opening(_, since) => (MovePhase::Committing, *since),
        };
        MoveStatus {
            id: self.id,
            scope: self.scope,
            to: self.to,
            phase,
            quiesced: cx.now.saturating_since(since),
            items: self.copied.0,
            bytes: self.copied.1,
        }
    }

    /// Returns the report once the move is over. `is_own`: expiry and eviction may still change the scope's keys.
    pub(crate) fn drive(
        &mut self,
        cx: &mut Context,
        source: Option<&mut Source>,
        is_own: bool,
    ) -> Option<MoveReport> {
        if self.deadline.take_if(|at| *at <= cx.now).is_some() {
            let fault = MoveFault::Target("the target did not catch up within the timeout".into());
            if matches!(self.stage, Stage::Copying(_)) {
                return Some(self.aborted(cx, fault));
            }
            cx.ownership.fail_move(self.id, fault, cx.now);
            return None;
        }
        let (refusal, subscriber) = source.map_or((None, None), |source| {
            (
                source.take_refusal(self.target),
                source.subscriber(self.target),
            )
        });
        match &mut self.stage {
            Stage::Copying(_) => {
                self.copied = subscriber.map_or(self.copied, Subscriber::copied);
                let refused = refusal.map_or(Ok(()), |text| Err(MoveFault::Target(text)));
                let fault = refused.and_then(|()| self.copy(cx, subscriber)).err()?;
                Some(self.aborted(cx, fault))
            }
            Stage::Switching(link, _, quiesce) => {
                let Some(subscriber) = subscriber.filter(|subscriber| subscriber.link() == *link)
                else {
                    let fault = MoveFault::Target("the connection to the target was lost".into());
                    cx.ownership.fail_move(self.id, fault, cx.now);
                    return None;
                };
                match *quiesce {
                    Quiesce::Barrier(number) if cx.barriers.has_passed(number) => {
                        *quiesce = Quiesce::Freezing;
                    }
                    Quiesce::Freezing if !is_own => {
                        *quiesce = Quiesce::Frozen;
                        cx.ownership.handle_quiesced(self.id, cx.now);
                    }
                    Quiesce::Draining if subscriber.has_sent(cx.feeds.lock(self.scope).end()) => {
                        *quiesce = Quiesce::Frozen;
                        cx.ownership
                            .handle_slice(self.id, (0, 0), &[], true, cx.now);
                    }
                    Quiesce::Barrier(_)
                    | Quiesce::Freezing
                    | Quiesce::Frozen
                    | Quiesce::Draining => {}
                }
                None
            }
            Stage::Opening(report, since) => {
                let quiesced = cx.now.saturating_since(*since);
                let holder = cx.ownership.record(self.scope).holder;
                let serves = |id| {
                    cx.ownership
                        .copy_of(self.scope, id)
                        .is_some_and(|copy| copy.is_serving)
                };
                let is_given_up =
                    cx.ownership.is_down(&self.to) || quiesced >= cx.timing().quiesce_limit;
                (serves(&self.to) || serves(&holder) || is_given_up).then(|| MoveReport {
                    quiesced,
                    ..report.clone()
                })
            }
        }
    }

    /// Watches the target catch up, and then hands the move to ownership.
    fn copy(&mut self, cx: &mut Context, subscriber: Option<&Subscriber>) -> Result<(), MoveFault> {
        let Stage::Copying(copying) = &mut self.stage else {
            return Ok(());
        };
        let prefix = cx.router.table().scope(self.scope).prefix.clone();
        let (own, now) = (cx.own(), cx.now);
        match cx
            .ownership
            .check_move(prefix.as_bytes(), &own, &self.to, now)
        {
            Ok(_) => {}
            Err(MoveRefusal::TargetDown(_)) => return Err(MoveFault::TargetDown),
            Err(_) => return Err(MoveFault::NotWriter),
        }
        let progress = subscriber.map(Subscriber::progress);
        if progress.is_some() && std::mem::replace(&mut copying.progress, progress) != progress {
            copying.progress_at = now;
        }
        let limit = cx.timing().quiesce_limit;
        if copying.progress_at + limit <= now {
            return Err(MoveFault::Target(format!(
                "it made no progress for {} s",
                limit.as_secs()
            )));
        }
        let Some((link, (applied, _))) = subscriber.and_then(|of| Some((of.link(), of.ack()?)))
        else {
            return Ok(());
        };
        if copying.has_caught_up(applied, cx.feeds.lock(self.scope).end(), now) {
            let begun = cx
                .ownership
                .begin_move(prefix.as_bytes(), &own, &self.to, self.id, now);
            begun.map_err(|_| MoveFault::NotWriter)?;
            self.stage = Stage::Switching(link, now, Quiesce::Barrier(cx.barriers.request()));
        }
        Ok(())
    }

    /// `MOVE-SCOPE ABORT`. Returns the report if the move is over at once; an error if it is too late.
    pub(crate) fn abort(&mut self, cx: &mut Context) -> Result<Option<MoveReport>, ()> {
        match self.stage {
            Stage::Copying(_) => Ok(Some(self.aborted(cx, MoveFault::Called))),
            Stage::Switching(..) if cx.ownership.abort_move(self.scope, cx.now) => Ok(None),
            Stage::Switching(..) | Stage::Opening(..) => Err(()),
        }
    }

    fn aborted(&self, cx: &mut Context, fault: MoveFault) -> MoveReport {
        let status = self.status(cx);
        let report = MoveReport {
            id: self.id,
            scope: self.scope,
            to: self.to,
            outcome: Outcome::Aborted(fault),
            phase: status.phase,
            quiesced: status.quiesced,
            items: status.items,
            bytes: status.bytes,
        };
        let ended = report.clone();
        cx.notice(Notice::Effect(Effect::MoveEnded { report: ended }));
        report
    }

    /// Ownership wants a frame sent to the target.
    pub(crate) fn transmit(&self, cx: &mut Context, source: Option<&mut Source>, frame: Vec<u8>) {
        let subscriber = source.and_then(|source| source.subscriber_mut(self.target));
        let is_same = |of: &&mut Subscriber| matches!(self.stage, Stage::Switching(link, ..) if link == of.link());
        if let Some(subscriber) = subscriber.filter(is_same) {
            subscriber.send_ingest(cx, self.id, frame);
        }
    }

    /// Ownership wants the rest of the keys sent.
    pub(crate) fn drain(&mut self) {
        if let Stage::Switching(_, _, quiesce) = &mut self.stage {
            *quiesce = Quiesce::Draining;
        }
    }

    /// Ownership has ended its part. Returns the report if that ends the move.
    pub(crate) fn note_ended(&mut self, mut report: MoveReport) -> Option<MoveReport> {
        (report.items, report.bytes) = self.copied;
        match (&report.outcome, &self.stage) {
            (Outcome::Committed, Stage::Switching(_, since, _)) => {
                self.stage = Stage::Opening(report, *since);
                None
            }
            _ => Some(report),
        }
    }

    /// Tells the log, and whoever asked for the move, how it went.
    pub(crate) fn end(self, cx: &mut Context, report: &MoveReport) {
        cx.ownership.invite(self.scope, None);
        let (prefix, to) = (cx.prefix(self.scope), self.to);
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
            cx.actions.push_back(Action::MoveEnded(result));
        }
    }
}

impl Copying {
    /// The target has `applied` a stream that reaches to `end`.
    fn has_caught_up(&mut self, applied: u64, end: u64, now: Instant) -> bool {
        if let Some((_, since)) = self.round.take_if(|(offset, _)| *offset <= applied) {
            let took = now.saturating_since(since);
            if took <= CAUGHT_UP_WITHIN || took >= std::mem::replace(&mut self.last_round, took) {
                return true;
            }
        }
        self.round.get_or_insert((end, now));
        applied >= end
    }
}
