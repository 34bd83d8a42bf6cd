//! Before a primary shuts down: writes pause, replicas catch up, and an elected primary or a scope's writer hands over.
//!
//! Shard 0 polls all shards in rounds. The first round pauses writes. Only later rounds show whether replicas have
//! caught up, because until every shard has paused, any of them may write to any store.

use super::Shard;
use crate::base::{Caller, NodeEvent};
use crate::election::{Elector, Succession};
use crate::exec::{Answer, ControlMessage, DirectoryRequest};
use crate::replication::Replication;
use kevy_config::ShutdownOptions;
use kevy_elect::scope::UNSCOPED;
use kevy_member::health::Unreplicated;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::time::Duration;

const ROUND_INTERVAL: Duration = Duration::from_millis(10);
/// How long a handover waits for all replicas. After that one follower is enough, so a slow one does not hold up writes.
const STRAGGLER_WAIT: Duration = Duration::from_millis(200);

/// How long a stopping member stays up, so that it can vote for the members that take over its scopes (key
/// prefixes). The wait is short, since they may be shutting down too.
const SUCCESSOR_WAIT: Duration = Duration::from_secs(1);

/// While no other server has everything and one is catching up, the wait lasts up to this multiple of `shutdown-timeout`.
const LAST_COPY_FACTOR: u32 = 6;

/// A shutdown that waits for replicas, on shard 0.
#[derive(Debug)]
pub(super) struct PendingShutdown {
    /// Distinguishes the reports for this shutdown from those for an aborted one.
    id: TransactionId,
    began: Instant,
    until: Instant,
    /// The last value of [`Shard::transferred`].
    transferred: Option<u64>,
    next_round: Instant,
    rounds: u64,
    /// Shards that have not reported in this round.
    awaited: u16,
    /// Whether a shard has reported a lagging replica in this round.
    is_replica_behind: bool,
    /// When a follower was last seen catching up, or this member last resigned from a scope.
    progress_at: Instant,
    /// Clients that wait in `SHUTDOWN`; `maxclients` bounds them.
    callers: Vec<Caller>,
}

/// Shutdown flags that the shard and its event loop exchange.
#[derive(Debug, Default)]
pub(super) struct StopFlags {
    /// A signal has killed a slow script. The shutdown must not wait for replicas, since a full sync would send them its partial writes.
    pub(super) must_not_wait: bool,
    /// The host is still to be told of a `SHUTDOWN ABORT`.
    pub(super) is_aborted: bool,
}

impl Shard {
    fn options_of_signal(&self, is_interrupt: bool) -> ShutdownOptions {
        let server = &self.env.settings().server;
        if is_interrupt {
            server.shutdown_on_sigint
        } else {
            server.shutdown_on_sigterm
        }
    }

    /// Whether SIGTERM, or with `is_interrupt` SIGINT, saves the RDB file.
    pub(super) fn saves_on_signal(&self, is_interrupt: bool) -> bool {
        match self.options_of_signal(is_interrupt).save {
            Some(saves) => saves && self.durability.saves_dumps(),
            None => self.durability.has_save_points(&self.env),
        }
    }

    /// Handles SIGTERM, or with `is_interrupt` SIGINT. Called on every shard.
    pub(super) fn request_shutdown(&mut self, is_interrupt: bool) {
        let ShutdownOptions {
            is_now, is_forced, ..
        } = self.options_of_signal(is_interrupt);
        if self.saves_on_signal(is_interrupt) && !self.lifecycle.stop_flags.must_not_wait {
            if self.env.id() == ShardId(0) {
                self.request_job(DirectoryRequest::Shutdown { is_forced }, None);
                self.handle_local();
            }
        } else if !self.may_have_replicas() || self.lifecycle.stop_flags.must_not_wait {
            self.handle_shutdown();
            // A first replica may have connected since the check above. The other shards then wait for shard 0, so tell them to shut
            // down.
            if self.env.id() == ShardId(0) && self.replication.is_none() && self.may_have_replicas()
            {
                self.shut_all_down();
                self.handle_local();
            }
        } else if self.env.id() == ShardId(0) {
            if is_now {
                self.shut_all_down();
            } else {
                self.begin_shutdown(None);
            }
            self.handle_local();
        }
    }

    /// Shuts the process down once its replicas have caught up. `caller` is answered then, or when the shutdown is aborted.
    pub(super) fn begin_shutdown(&mut self, caller: Option<Caller>) {
        let (id, now) = (self.env.new_transaction_id(), self.env.now().monotonic);
        let timeout = Duration::from_secs(self.env.settings().server.shutdown_timeout);
        let (is_new, transferred) = (
            self.lifecycle.pending_shutdown.is_none(),
            self.transferred(),
        );
        let pending_shutdown = self
            .lifecycle
            .pending_shutdown
            .get_or_insert(PendingShutdown {
                id,
                began: now,
                until: now + timeout,
                transferred,
                next_round: now,
                rounds: 0,
                awaited: 0,
                is_replica_behind: false,
                progress_at: now,
                callers: Vec::new(),
            });
        pending_shutdown.callers.extend(caller);
        if !is_new {
            return;
        }
        let leads = !self.is_replica() || self.elector().is_some_and(Elector::leads);
        if leads && self.may_have_replicas() && !timeout.is_zero() && !self.is_shutting_down() {
            tracing::info!(
                "Waiting for replicas before shutting down, for at most {} s, or {} s while the only other copy is catching up",
                timeout.as_secs(),
                timeout.as_secs().saturating_mul(LAST_COPY_FACTOR.into())
            );
            self.drive_pending_shutdown();
        } else {
            self.end_pending_shutdown();
        }
    }

    /// Polls the shards again, or stops waiting after `shutdown-timeout`. Called by the cron.
    pub(super) fn drive_pending_shutdown(&mut self) {
        self.extend_pending_shutdown();
        let (shards, now, is_overtaken) = (
            self.shards(),
            self.env.now().monotonic,
            self.is_shutting_down(),
        );
        let Some(pending_shutdown) = &mut self.lifecycle.pending_shutdown else {
            return;
        };
        if is_overtaken {
            return self.end_pending_shutdown();
        }
        if now >= pending_shutdown.until {
            tracing::warn!("shutdown-timeout is over before replicas caught up or took over");
            return self.end_pending_shutdown();
        }
        self.lifecycle.next_cron = self.lifecycle.next_cron.min(now + ROUND_INTERVAL);
        if pending_shutdown.awaited == 0 && now >= pending_shutdown.next_round {
            pending_shutdown.next_round = now + ROUND_INTERVAL;
            pending_shutdown.rounds += 1;
            (pending_shutdown.awaited, pending_shutdown.is_replica_behind) = (shards, false);
            let message = ControlMessage::PrepareShutdown(pending_shutdown.id);
            self.broadcast_control(message);
        }
    }

    /// Lets `shutdown-timeout` count from a replica's last progress, as long as this server has the only whole copy.
    fn extend_pending_shutdown(&mut self) {
        if self.lifecycle.pending_shutdown.is_none() {
            return;
        }
        let (transferred, now) = (self.transferred(), self.env.now().monotonic);
        let timeout = Duration::from_secs(self.env.settings().server.shutdown_timeout);
        if let Some(pending) = &mut self.lifecycle.pending_shutdown
            && std::mem::replace(&mut pending.transferred, transferred) != transferred
            && transferred.is_some()
        {
            let limit = pending.began + timeout.saturating_mul(LAST_COPY_FACTOR);
            pending.until = limit.min(now + timeout);
            self.env.emit(NodeEvent::ShutdownExtended);
        }
    }

    /// A number that changes whenever a replica or a follower receives more of what only this server has. `None` if there is no such
    /// transfer.
    fn transferred(&self) -> Option<u64> {
        if let Some(control) = self.control() {
            return control.state().transferred();
        }
        let replication = self.replication.as_deref()?;
        (!self.unreplicated().is_empty()).then(|| replication.transferred())
    }

    /// The keys of which no other member or connected replica has everything, by scope.
    fn unreplicated(&self) -> Vec<(&str, Unreplicated)> {
        if let Some(control) = self.control() {
            return control.state().unreplicated().collect();
        }
        let unreplicated = self.replication.as_deref().and_then(|replication| {
            if let Some(elector) = self.elector() {
                return elector.unreplicated(&self.env, replication);
            }
            replication.connected_replicas(&self.env).next()?;
            Unreplicated::after(
                replication.best_acknowledged(&self.env, true),
                replication.last_offset(),
            )
        });
        unreplicated
            .map(|part| (UNSCOPED, part))
            .into_iter()
            .collect()
    }

    fn warn_of_last_copy(&self) {
        for (prefix, part) in self.unreplicated() {
            let keys = match prefix {
                UNSCOPED => "the keys".into(),
                _ => format!("scope '{prefix}'"),
            };
            let lack = match part {
                Unreplicated::Everything => format!("No other server has a whole copy of {keys}"),
                Unreplicated::Entries(count) => {
                    format!(
                        "The best other copy of {keys} lacks the last {count} entries of the log"
                    )
                }
            };
            tracing::warn!(
                "{lack}. The missing writes exist only in this server's data directory: keep that, and start this server again before the others take writes"
            );
        }
    }

    /// Pauses this shard's writes for a shutdown, and reports to shard 0. Once another node leads, paused writers get
    /// `-READONLY`.
    pub(super) fn prepare_shutdown(&mut self, id: TransactionId) {
        self.pause_for_shutdown(!self.is_replica());
        self.log_all();
        self.tell_election_position();
        let is_behind = !self.is_replica()
            && self
                .replication
                .iter()
                .flat_map(|replication| replication.connected_replicas(&self.env))
                .any(|replica| replica.state != "online" || replica.lag_entries > 0);
        let of_redis = self.redis_replicas();
        let is_behind = is_behind
            || of_redis
                .iter()
                .any(|replica| replica.state != "online" || replica.lag_bytes > 0)
            || self
                .control()
                .is_some_and(|control| control.state().is_follower_behind());
        self.send_control(ShardId(0), ControlMessage::ShutdownPrepared(id, is_behind));
    }

    /// Counts a shard's report. After the last one of a round, decides whether to wait, hand over or shut down.
    pub(super) fn note_shutdown_prepared(&mut self, id: TransactionId, is_replica_behind: bool) {
        let Some(pending_shutdown) = self
            .lifecycle
            .pending_shutdown
            .as_mut()
            .filter(|pending_shutdown| pending_shutdown.id == id)
        else {
            return;
        };
        pending_shutdown.awaited -= 1;
        pending_shutdown.is_replica_behind |= is_replica_behind;
        // Decide only when all shards have reported, and not in the first round: writes were still
        // being paused then, so a replica that seemed up to date may have fallen behind.
        if pending_shutdown.awaited > 0 || pending_shutdown.rounds < 2 {
            return;
        }
        let (began, is_behind) = (pending_shutdown.began, pending_shutdown.is_replica_behind);
        let is_early = self.env.now().monotonic < began + STRAGGLER_WAIT;
        let awaits_follower = is_behind && (is_early || self.transferred().is_some());
        if let Some(pending_shutdown) = &mut self.lifecycle.pending_shutdown
            && let Some(control) = self
                .scopes
                .as_mut()
                .and_then(|scoping| scoping.control_mut())
        {
            let now = self.env.clock();
            if awaits_follower || control.member().resign(now) {
                pending_shutdown.progress_at = now;
            }
            if control.state().awaits_successor()
                && now < pending_shutdown.progress_at + SUCCESSOR_WAIT
            {
                return;
            }
        }
        let succession = self
            .elector()
            .map_or(Succession::Impossible, Elector::succession);
        match succession {
            Succession::Possible if is_behind && is_early => {}
            Succession::Possible => {
                self.with_elector(|elector, cx| elector.seek_successor(cx, began));
            }
            Succession::Impossible
                if is_behind
                    || self
                        .replication
                        .as_deref()
                        .is_some_and(Replication::is_changing) => {}
            Succession::Impossible | Succession::Complete => self.end_pending_shutdown(),
        }
    }

    fn end_pending_shutdown(&mut self) {
        self.warn_of_last_copy();
        self.shut_all_down();
        for caller in self
            .lifecycle
            .pending_shutdown
            .take()
            .into_iter()
            .flat_map(|pending_shutdown| pending_shutdown.callers)
        {
            self.reply(caller, Answer::Done);
        }
    }

    /// `SHUTDOWN ABORT`. A hand-over that has already begun is not cancelled.
    pub(super) fn abort_pending_shutdown(&mut self) -> Answer {
        let is_too_late = self.is_shutting_down();
        let Some(pending_shutdown) = self.lifecycle.pending_shutdown.take_if(|_| !is_too_late)
        else {
            return Answer::Failed(ErrorReply::text("ERR No shutdown in progress."));
        };
        tracing::warn!("Shutdown manually aborted");
        self.with_control(|control, env| control.member().withdraw_resignations(env.clock()));
        // First tell the shards which scopes (key prefixes) this member still writes, so that none resumes writing one that was handed
        // over.
        self.drive_scopes();
        self.broadcast_control(ControlMessage::ShutdownAborted);
        self.lifecycle.stop_flags.is_aborted = true;
        for caller in pending_shutdown.callers {
            self.refuse_caller(caller, "ERR Errors trying to SHUTDOWN. Check logs.");
        }
        Answer::Done
    }
}
