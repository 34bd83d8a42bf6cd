//! One core's data plane: its components, and the order in which they run.
//!
//! A shard is a state machine without I/O. The host passes events to `handle_*`, and then drains `poll_*`: messages for other shards, then
//! client output, then connections to close. [`Shard::deadline`] says when [`Shard::handle_time`] must next be called.
//!
//! A component calls only components of lower layers. It reaches the others by emitting an event, which the shard
//! handles in the same turn. No component waits for a latch, because a shard that waits for a slow script needs all of
//! its state to answer clients meanwhile. So the shard latches a store before it calls a component that uses it.

mod answer;
mod broadcast;
mod changes;
mod claims;
mod compaction;
mod compressing;
mod connections;
mod cron;
mod departures;
mod directory_jobs;
mod discovery;
mod disk;
mod dispatch;
mod draining;
pub(crate) mod drive;
mod events;
mod following;
pub mod healing;
pub mod host;
mod loading;
mod memory;
mod moving;
mod pending_shutdown;
mod preparing;
pub mod reporting;
mod roles;
mod shutdown;
mod snapshots;
pub mod switching;
mod waiting;

pub use preparing::Prepared;

use crate::base::Env;
use crate::base::GroupMemory;
use crate::clients::Clients;
use crate::durability::Durability;
use crate::election::ElectionState;
use crate::exec::{CommandTable, Exec, Message, Outbox, Shared};
use crate::group::Status;
use crate::jobs::Jobs;
use crate::metrics::Metrics;
use crate::peers::{KeepAliveLinks, Peers};
use crate::replication::Replication;
use crate::scopes::{Forwarding, Scoping};
use crate::scripting::Scripts;
use crate::store::Stores;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::time::{Instant, Now};
use pending_shutdown::{PendingShutdown, StopFlags};
use shutdown::Shutdown;
use std::collections::VecDeque;
use std::sync::Arc;

/// How many bytes a session that waits for other shards buffers before it is no longer read.
pub(crate) const BLOCKED_INPUT_BYTES: usize = 64 * 1024;

/// One core's data plane.
#[derive(Debug)]
pub struct Shard {
    pub(crate) env: Env,
    pub(crate) metrics: Metrics,
    pub(crate) stores: Stores,
    pub(crate) scripts: Scripts,
    pub(crate) clients: Clients,
    pub(crate) jobs: Jobs,
    pub(crate) durability: Durability,
    /// Set on shard 0 once the log is open, unless the node is standalone.
    pub(crate) replication: Option<Box<Replication>>,
    pub(crate) peers: Peers,
    /// Set if this node takes part in elections.
    pub(crate) election: Option<Box<ElectionState>>,
    /// Set if scopes are configured, so that each key prefix has its own writer.
    pub(crate) scopes: Option<Box<Scoping>>,
    pub(crate) exec: Exec,
    pub(crate) commands: CommandTable,
    pub(crate) outbox: Outbox,
    /// The state that all shards share. It is a placeholder until shard 0's `Join` message arrives.
    pub(crate) shared: Arc<Shared>,
    lifecycle: Lifecycle,
}

/// The state of a shard that belongs to none of its components.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct Lifecycle {
    /// Unhandled messages. They wait here until shard 0's `Join` message has arrived, and during a slow script.
    deferred: VecDeque<(ShardId, Message)>,
    /// Messages that wait until this shard has finished starting up.
    early: Vec<(ShardId, Message)>,
    /// Connections of replicas and members that wait until this shard has finished starting up.
    early_peers: Vec<(host::Slot, host::Peer)>,
    /// On shard 0: clients that wait for the log or for replicas.
    waits: crate::replication::Waits,
    /// On shard 0: the calls of `CHANGES`.
    feed: crate::changes::Feed,
    /// On shard 0 of a group member: sets up the connections to other members whose pings renew leases during a slow command.
    keep_alive_links: Option<Box<KeepAliveLinks>>,
    /// On shard 0: the data that the host is still reading.
    preparation: Option<preparing::Preparation>,
    next_cron: Instant,
    /// On shard 0: when it tries again to latch all stores for a snapshot.
    snapshot_at: Option<Instant>,
    /// On shard 0: all shards were told to let writes wait for a change of primary.
    is_holding: bool,
    drain: Option<draining::Drain>,
    /// A warning was logged that a database has keys that clients cannot select.
    has_hidden_database: bool,
    memory: memory::Memory,
    shutdown: Shutdown,
    /// The shutdown is closing the log. Nothing from a primary may be applied, since it would follow the shutdown marker.
    is_closing_log: bool,
    pending_shutdown: Option<PendingShutdown>,
    /// Runs saves and log switches. Only shard 0 uses it.
    directory_jobs: directory_jobs::DirectoryJobs,
    /// The log was switched off, and the host has not been told to close its files yet.
    has_ended_log: bool,
    stop_flags: StopFlags,
    /// On shard 0: the status from which the shared view of the group was last built.
    group_status: Status,
    /// On shard 0: when this member became the primary, until its clients have been disconnected for that.
    promoted_at: Option<Instant>,
    reporting: Option<reporting::Reporting>,
    /// The times of the last two crons, the earlier one first. All connections were read in between.
    crons: [Instant; 2],
}

impl Shard {
    /// Creates a shard without keys or sessions. `memory` is the group state from the data directory.
    pub fn create(config: crate::base::ShardConfig, memory: &GroupMemory) -> Self {
        let commands = CommandTable::without(&config.settings.server.disabled_commands);
        let env = Env::new(config, memory);
        let (config, is_first) = (env.config(), env.id() == ShardId(0));
        for name in &config.settings.server.disabled_commands {
            // This is no error, since a file for Redis may name commands that kevy lacks.
            if is_first && CommandTable::new().position(name.as_bytes()).is_none() {
                tracing::warn!("There is no command {name} to disable. Check its spelling");
            }
        }
        let mut shard = Self {
            metrics: Metrics::new(env.now(), commands.speeds()),
            stores: Stores::new(config),
            scripts: Scripts::new(config),
            clients: Clients::new(env.id()),
            jobs: Jobs::default(),
            durability: Durability::new(config, env.shards()),
            replication: None,
            peers: Peers::default(),
            election: env.elects().then(Box::default),
            scopes: Scoping::new(&env),
            exec: Exec::default(),
            commands,
            outbox: Outbox::new(env.id(), env.shards()),
            shared: Arc::new(Shared::new(&env, if is_first { env.shards() } else { 0 })),
            lifecycle: Lifecycle::default(),
            env,
        };
        if is_first {
            shard.share_with_parts();
            shard.lifecycle.keep_alive_links =
                (shard.env.membership()).map(|_| Box::new(KeepAliveLinks::new(&shard.env)));
            for other in shard.env.other_shards() {
                shard.send(other, Message::Join(Arc::clone(&shard.shared)));
            }
        }
        shard
    }

    /// Names the commit that the program was built from, for `INFO`.
    pub fn set_commit(&mut self, commit: &'static str) {
        self.env.set_commit(commit);
    }

    /// Adopts the shared state that shard 0 has sent at startup.
    fn join(&mut self, shared: Arc<Shared>) {
        self.shared = shared;
        self.share_with_parts();
        self.set_time(self.env.now());
        self.resume_parked();
    }

    fn share_with_parts(&mut self) {
        let shared = &self.shared;
        self.env
            .join(Arc::clone(&shared.settings), Arc::clone(&shared.group_id));
        self.metrics.join(
            Arc::clone(&shared.slow_log),
            Arc::clone(&shared.latencies),
            Arc::clone(&shared.survey),
        );
        self.stores.join(Arc::clone(&shared.stores));
        self.scripts.join(Arc::clone(&shared.scripts));
        self.clients.join(Arc::clone(&shared.clients));
        self.jobs.join(Arc::clone(&shared.jobs));
        self.durability.join(Arc::clone(&shared.logs));
    }

    /// Begins an event-loop turn at `now`, and runs the timers and background work that are due.
    fn handle_time(&mut self, now: Now) {
        if let Some(replication) = &mut self.replication {
            replication.begin_turn();
            self.begin_turn_for_member();
        }
        if self.role().streams() {
            let id = self.env.id().index();
            self.env.keep_alives().note_turn(id, now.monotonic);
        }
        self.set_time(now);
        self.env.begin_turn();
        self.clients.make_room_for_mail(&mut self.env, &self.stores);
        self.evict_clients();
        self.end_pause_if_due();
        self.clients
            .end_overdue_waits(&mut self.env, &mut self.metrics);
        self.resume_yielded();
        if self.clients.has_arrivals() {
            self.resume_arrivals();
        }
        self.retry_stalled();
        self.drive_renames();
        self.drive_jobs();
        if self.stores.has_joined() {
            self.drive_snapshots();
        }
        self.drive_dumps();
        if now.monotonic >= self.lifecycle.next_cron {
            self.run_cron();
        } else {
            self.continue_expiry();
        }
        if self.may_log_evictions() {
            self.log_evictions();
        }
        self.continue_compaction();
        self.continue_compression();
        self.continue_indexing();
        self.handle_local();
    }

    /// Advances the log, replication and the replies that wait for them: once per event-loop iteration, after all input is handled.
    fn replicate(&mut self) {
        if !self.stores.has_joined() {
            return;
        }
        self.handle_local();
        self.run_own_parts();
        if self.durability.is_starting() {
            return self.continue_start();
        }
        self.publish_counters();
        if self.durability.has_redis_replicas() {
            self.drive_redis_replicas();
        }
        if !self.durability.has_log() {
            self.stores.begin_collection();
            self.review_waits();
            // Writes from before the log was closed may still have to be sent to Redis replicas.
            return self.take_due_redis_cut();
        }
        self.stores.refresh_admission();
        self.stores.release();
        self.advance_log();
        if self.replication.is_some() {
            self.drive_roles();
        } else {
            self.review_waits();
        }
        self.take_due_redis_cut();
        self.publish_admission();
        self.stores.release();
        if self.stores.owes_collection() || self.replication.is_some() {
            self.advance_log();
        }
        self.collect_messages();
        self.open_gate();
        if self.lifecycle.drain.is_some() {
            self.advance_drain();
            self.handle_local();
        }
        if self.durability.is_closing() {
            self.advance_closing();
        }
    }

    #[inline]
    fn run_own_parts(&mut self) {
        if self.has_own_parts() {
            self.latch_alone(self.env.id());
            self.handle_local();
        }
    }

    fn open_gate(&mut self) {
        let authority = self.authority();
        for slot in
            self.durability
                .open_gate(&mut self.env, &self.stores, &mut self.clients, &authority)
        {
            self.close(slot);
        }
    }

    /// Ends the event-loop iteration that [`Shard::handle_time`] began, and records its duration. Debug builds and the simulator also
    /// check the invariants of all components.
    pub fn end_turn(&mut self) {
        let took = self.env.end_turn();
        let stats = self.metrics.stats();
        stats.longest_turn = stats.longest_turn.max(took);
        stats.busy += took;
        stats.turns += 1;
        self.durability.note_turn(took);
        mutant!(self.env, EarlyEpoch | SplitUnit => self.release_pinned_commit_group());
        if crate::base::CHECKS_INVARIANTS {
            self.check();
        }
    }

    /// Handles a message from another shard.
    fn deliver(&mut self, from: ShardId, message: Message) {
        self.stores.count(crate::base::Sharing::Messages);
        // No separate wake-up is sent while another message is queued, so every message also acts as a wake-up.
        self.durability.look_again();
        if let Message::Join(shared) = message {
            self.join(shared);
        } else {
            self.lifecycle.deferred.push_back((from, message));
        }
        self.handle_local();
    }

    /// When [`Shard::handle_time`] is due at the latest.
    fn deadline(&self) -> Instant {
        if self.has_yielded()
            || self.has_due_batches()
            || self.has_own_parts()
            || self.has_due_barrier()
            || self.forwarding().is_some_and(Forwarding::has_replies)
            || (self.stores.has_joined()
                && (!self.lifecycle.deferred.is_empty()
                    || self.clients.has_outgoing_mail()
                    || self.clients.has_mail(&self.env)))
            || self.has_expiry_backlog()
            || self.is_indexing()
            || self.may_log_evictions()
            || self.env.has_wakes()
            || self.clients.has_events()
            || self.clients.has_arrivals()
            || self.clients.holds_up_senders(&self.stores)
            || !self.outbox.receivers().is_empty()
            || (self.stores.owes_collection() && !self.durability.is_starting())
        {
            return self.env.now().monotonic;
        }
        let others = [
            self.clients.pause_deadline(),
            self.clients.blocking_deadline(),
            self.durability.log_deadline(),
            self.durability.walk_deadline(),
            self.lifecycle.snapshot_at.or_else(|| self.start_deadline()),
            self.lifecycle.drain.as_ref().map(draining::Drain::deadline),
            self.roles_deadline(),
            self.lifecycle.waits.deadline(),
            self.lifecycle.feed.deadline(self.env.now().monotonic),
            self.renames_deadline(),
            self.stalled_deadline(),
            self.jobs_deadline(),
            self.durability.backups_deadline(&self.clients),
            self.durability
                .redis_replicas_deadline(&self.env, &self.stores, &self.clients),
            self.stores.redis_cut_deadline(),
            self.lifecycle.directory_jobs.deadline(),
            self.lifecycle.memory.deadline(),
        ];
        let cron = self.lifecycle.next_cron;
        Instant::earliest(&others).map_or(cron, |due| due.min(cron))
    }

    /// The fatal error for which the process has to stop, if any.
    fn failure(&self) -> Option<&str> {
        self.env.failure()
    }

    /// The next message for the shard `to`.
    fn next_message(&mut self, to: ShardId) -> Option<Message> {
        self.collect_messages();
        (to != self.env.id()).then(|| self.outbox.pop(to)).flatten()
    }

    /// Runs the follow-up work that a handler has queued, in a loop instead of by recursion. No latch is held afterwards.
    fn handle_local(&mut self) {
        while self.stores.has_joined() {
            self.flush_mail();
            self.collect_messages();
            self.stores.release();
            if self.advance_execution() {
                continue;
            }
            if !self.outbox.has_own() && self.lifecycle.deferred.is_empty() {
                return;
            }
            let own = self
                .outbox
                .pop(self.env.id())
                .map(|message| (self.env.id(), message));
            if let Some((from, message)) = own.or_else(|| self.lifecycle.deferred.pop_front()) {
                self.dispatch_message(from, message);
            }
        }
    }

    /// Panics if an invariant of a component is broken. Called between turns.
    fn check(&self) {
        self.env.check();
        self.metrics.check();
        self.stores.check();
        self.scripts.check();
        self.clients.check();
        self.jobs.check();
        self.durability.check(&self.env);
        self.peers.check();
        self.exec.check();
        self.lifecycle.feed.check();
        self.check_admission();
        if let Some(replication) = &self.replication {
            replication.check(&self.env);
        }
        if let Some(election) = &self.election {
            election.check(&self.env);
        }
        if let Some(scoping) = &self.scopes {
            scoping.check(&self.env);
        }
    }
}

#[cfg(test)]
mod announcement_tests;
#[cfg(test)]
mod pubsub_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tracking_tests;
