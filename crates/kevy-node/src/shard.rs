//! One core's data plane: its sessions, and the log, replication and expiry of its store.
//!
//! A pure machine. `handle_*` takes what happened; afterwards the host drains `poll_*`: messages for other shards, then
//! output of sessions, then sessions to close. [`Shard::deadline`] says when [`Shard::handle_time`] is due at the latest.
//!
//! The other files of this crate add to it: `exec` (requests of a session), `commands` (what a session or the control plane answers).

mod config;
pub(crate) mod control;
mod cron;
mod departure;
mod dispatch;
mod outbox;
mod sessions;
mod shutdown;
mod time;

use crate::command_table::CommandTable;
use crate::durability::Gate;
use crate::durability::{Durability, Loading};
use crate::election::{Links, Part};
use crate::exec::Exec;
pub use crate::exec::{Injection, Mutation};
use crate::histogram::Histograms;
use crate::host::{FitClients, Slot};
use crate::latency::Latencies;
use crate::message::Message;
use crate::monitor::Monitors;
use crate::pause::Pausing;
pub use crate::process::Process;
use crate::replication::Replication;
#[doc(hidden)]
pub use crate::retired::SPARE_BATCHES;
use crate::scopes::Scoping;
use crate::scripting::Scripting;
use crate::session::{Session, State};
use crate::settings::Settings;
use crate::shared::{Shared, initial_admission};
use crate::stats::Stats;
use crate::stopwatch::Stopwatch;
use crate::store::Latches;
use crate::subscriptions::Subscriptions;
use crate::tracking::Asker;
pub use config::ShardConfig;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use kevy_engine::Effects;
use kevy_proto::ids::{ConnectionId, ShardId, TransactionId};
use kevy_proto::rng::Rng;
use kevy_proto::slot::SlotMap;
use kevy_proto::time::{Instant, Now};
use outbox::Outbox;
pub use shutdown::SHUTDOWN_GRACE;
use shutdown::Shutdown;
use std::collections::VecDeque;
use std::sync::Arc;
use time::Time;

/// How many expired keys are removed in one turn, for each step of `active-expire-effort`.
pub const EXPIRED_PER_TURN: usize = 200;
/// How many messages may wait for one full queue before clients are no longer read.
pub const OUTBOX_MESSAGES: usize = 1024;
/// How many bytes a session that waits for other shards buffers before it is no longer read.
pub const BLOCKED_INPUT_BYTES: usize = 64 * 1024;

/// One core's data plane.
#[derive(Debug)]
pub struct Shard {
    pub(crate) id: ShardId,
    pub(crate) map: SlotMap,
    pub(crate) config: ShardConfig,
    /// The settings in force here: those of the start, changed by `CONFIG SET`.
    pub(crate) settings: Settings,
    /// The moment of this turn.
    pub(crate) now: Now,
    time: Time,
    pub(crate) fit_clients: Option<FitClients>,
    /// What all shards share. Empty until this one has joined.
    pub(crate) shared: Arc<Shared>,
    has_joined: bool,
    /// Messages that are not handled yet. They wait here before the shard has joined, and beside a slow script.
    deferred: VecDeque<(ShardId, Message)>,
    pub(crate) latches: Latches,
    pub(crate) exec: Exec,
    pub(crate) gate: Gate,
    pub(crate) outbox: Outbox,
    /// Effects of the command at work.
    pub(crate) effects: Effects,
    pub(crate) commands: CommandTable,
    pub(crate) stats: Stats,
    pub(crate) stopwatch: Stopwatch,
    pub(crate) histograms: Histograms,
    pub(crate) latencies: Latencies,
    pub(crate) rng: Rng,
    pub(crate) sessions: Vec<Option<Box<Session>>>,
    /// Where the sessions are.
    pub(crate) connections: HashMap<ConnectionId, Slot, FixedState>,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) monitors: Monitors,
    pub(crate) pausing: Pausing,
    /// On whose behalf the command at work runs.
    pub(crate) asker: Asker,
    next_connection: u64,
    pub(crate) next_transaction: u64,
    /// The log, once it is open.
    pub(crate) durability: Option<Box<Durability>>,
    /// Other shards whose logs this turn has given work.
    pub(crate) due_logs: Vec<ShardId>,
    /// Its part in replication, once it is open, if it has one.
    pub(crate) replication: Option<Box<Replication>>,
    /// Its part in elections, if this node takes part in any.
    pub(crate) part: Option<Box<Part>>,
    /// Its part in scopes, if several members write.
    pub(crate) scoping: Option<Box<Scoping>>,
    /// On shard 0 of a member: its connections with others.
    pub(crate) member_links: Option<Box<Links>>,
    /// Something was logged for the stream in this turn.
    pub(crate) has_marked: bool,
    /// The epoch of the last commit group in the log.
    pub(crate) epoch: u64,
    /// The epoch at the start of the process.
    pub(crate) epoch_base: u64,
    /// Set until the files of all shards are loaded.
    pub(crate) loading: Option<Box<Loading>>,
    /// Why the shard cannot go on.
    pub(crate) failure: Option<String>,
    /// Scripts and functions.
    pub(crate) scripting: Scripting,

    pub(crate) with_output: VecDeque<Slot>,
    pub(crate) to_close: VecDeque<Slot>,
    pub(crate) readable: VecDeque<Slot>,
    next_cron: Instant,
    /// Set while expired keys are left: how many keys had a deadline after the last step.
    expiry_backlog: Option<usize>,
    shutdown: Shutdown,
    departure: Option<departure::Departure>,
    pub(crate) stop_flags: departure::StopFlags,
}

impl Shard {
    /// A shard without keys and sessions.
    pub fn new(config: ShardConfig) -> Self {
        let settings = (*config.settings).clone();
        let map = SlotMap::new(settings.server.threads);
        let shards = map.shards();
        let is_first = config.id == ShardId(0);
        let common = Arc::new(Shared::new(&config, if is_first { shards } else { 0 }));
        let mut shard = Self {
            time: Time::default(),
            fit_clients: None,
            latches: Latches::new(Arc::clone(&common.stores)),
            shared: common,
            has_joined: is_first,
            deferred: VecDeque::new(),
            exec: Exec::new(initial_admission(&config)),
            gate: Gate::default(),
            outbox: Outbox::new(config.id, shards),
            id: config.id,
            map,
            now: config.now,
            scripting: Scripting::default(),
            effects: Effects::off(),
            commands: CommandTable::new(),
            stats: Stats::new(config.now),
            stopwatch: Stopwatch::default(),
            histograms: Histograms::default(),
            latencies: Latencies::default(),
            rng: Rng::from_seed(config.seed ^ 0x6b65_7679),
            sessions: Vec::new(),
            connections: HashMap::default(),
            subscriptions: Subscriptions::default(),
            monitors: Monitors::default(),
            pausing: Pausing::default(),
            asker: Asker::default(),
            next_connection: 0,
            next_transaction: 0,
            durability: None,
            due_logs: Vec::new(),
            replication: None,
            part: config.election.map(|config| Box::new(Part::new(config))),
            scoping: Self::scoping_of(&config),
            member_links: None,
            has_marked: false,
            epoch: 0,
            epoch_base: 0,
            loading: Loading::begin(&config, shards),
            failure: None,
            with_output: VecDeque::new(),
            to_close: VecDeque::new(),
            readable: VecDeque::new(),
            next_cron: config.now.monotonic,
            expiry_backlog: None,
            shutdown: Shutdown::No,
            departure: None,
            stop_flags: departure::StopFlags::default(),
            settings,
            config,
        };
        for other in shard.other_shards().filter(|_| is_first) {
            shard.send(other, Message::Join(Arc::clone(&shard.shared)));
        }
        shard
    }

    /// Takes what all shards share.
    fn join(&mut self, shared: Arc<Shared>) {
        self.latches = Latches::new(Arc::clone(&shared.stores));
        self.shared = shared;
        self.set_time(self.now);
        self.has_joined = true;
        self.resume_parked();
    }

    #[inline]
    pub(crate) fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// Which shard this is.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// How many shards the process has.
    pub fn shards(&self) -> u16 {
        self.map.shards()
    }

    // ---- what happened -------------------------------------------------------------------------------------------

    /// Begins a turn at `now`, and does what has become due.
    pub fn handle_time(&mut self, now: Now) {
        self.set_time(now);
        self.end_pause_if_due();
        self.end_overdue_waits();
        self.resume_yielded();
        self.drive_snapshot();
        if now.monotonic >= self.next_cron {
            self.run_cron();
        } else {
            self.continue_expiry();
        }
        self.handle_local();
    }

    /// Ends a turn that began at the time given to [`Shard::handle_time`]: for statistics.
    pub fn end_turn(&mut self) {
        let took = self.clock().saturating_since(self.now.monotonic);
        self.stats.longest_turn = self.stats.longest_turn.max(took);
        if let Some(durability) = &mut self.durability {
            durability.snapshots.last_turn = took;
        }
    }

    /// Bytes came from a client.
    pub fn handle_bytes(&mut self, slot: Slot, bytes: &[u8]) {
        if self.is_link(slot) {
            return self.link_bytes(slot, bytes);
        }

        let Some(mut session) = self.take_session(slot) else {
            return;
        };
        self.stats.input_bytes += bytes.len() as u64;
        session.may_dispatch = true;
        if session.input.is_empty() && session.state == State::Open {
            let consumed = self.execute_input(&mut session, bytes);
            if session.state != State::Draining {
                session.input.extend_from_slice(&bytes[consumed..]);
            }
        } else if session.state != State::Draining {
            session.input.extend_from_slice(bytes);
            self.execute_buffered(&mut session);
        }
        self.check_query_buffer(&mut session);
        self.return_session(session);
        self.handle_local();
    }

    /// `count` bytes of a session's output were sent.
    pub fn handle_sent(&mut self, slot: Slot, count: usize) {
        if self.is_link(slot) {
            return self.link_sent(slot, count);
        }
        self.stats.output_bytes += count as u64;
        let Some(session) = self.session_mut(slot) else {
            return;
        };
        session.replies.consume(count);
        session.awaits_writable = !session.replies.sendable().is_empty();
        if session.is_drained() {
            self.close(slot);
        }
    }

    /// Another shard said something.
    pub fn handle_message(&mut self, from: ShardId, message: Message) {
        // Any message may stand for a wake-up.
        self.gate.look_again();
        if let Message::Join(shared) = message {
            self.join(shared);
        } else {
            self.deferred.push_back((from, message));
        }
        self.handle_local();
    }

    // ---- what is to be done --------------------------------------------------------------------------------------

    /// When [`Shard::handle_time`] is due at the latest.
    pub fn deadline(&self) -> Instant {
        if self.has_yielded()
            || (self.has_joined && !self.deferred.is_empty())
            || self.expiry_backlog.is_some()
            || !self.due_logs.is_empty()
            || !self.outbox.receivers().is_empty()
        {
            return self.now.monotonic;
        }
        let others = [
            self.pausing.until(),
            self.blocking_deadline(),
            self.collection_deadline(),
            self.disk_deadline(),
            self.replication_deadline(),
        ];
        let earliest = Instant::earliest(&others);
        earliest.map_or(self.next_cron, |due| due.min(self.next_cron))
    }

    /// The next message for the shard `to`.
    pub fn poll_message(&mut self, to: ShardId) -> Option<Message> {
        (to != self.id).then(|| self.outbox.pop(to)).flatten()
    }

    /// Keeps a message that the queue to `to` had no room for; it is the first to be polled again.
    pub fn take_back(&mut self, to: ShardId, message: Message) {
        self.outbox.push_front(to, message);
    }

    /// The next session with output to send.
    pub fn poll_output(&mut self) -> Option<Slot> {
        while let Some(slot) = self.with_output.pop_front() {
            if self.is_link(slot) {
                if self.link_is_due(slot) {
                    return Some(slot);
                }
                continue;
            }
            self.gate_output(slot);
            let Some(session) = self.session_mut(slot) else {
                continue;
            };
            session.in_output_list = false;
            if !session.awaits_writable && !session.replies.sendable().is_empty() {
                return Some(slot);
            }
            if session.is_drained() {
                self.close(slot);
            }
        }
        None
    }

    /// Whether [`Shard::poll_output`] may return something.
    pub fn has_output(&self) -> bool {
        !self.with_output.is_empty() || self.has_link_output()
    }

    /// Bytes to send to the client at `slot`.
    pub fn output(&self, slot: Slot) -> &[u8] {
        match self.session(slot) {
            Some(session) => session.replies.sendable(),
            None => self.link_output(slot).unwrap_or_default(),
        }
    }

    /// The next connection to close.
    pub fn poll_close(&mut self) -> Option<Slot> {
        self.to_close.pop_front()
    }

    /// The next session that was not read for a while and wants to be read again.
    pub fn poll_readable(&mut self) -> Option<Slot> {
        // Whoever is not read because of that would only come back.
        if self.is_congested() {
            return None;
        }
        self.readable.pop_front()
    }

    /// Whether [`Shard::poll_readable`] has somebody.
    pub fn has_readable(&self) -> bool {
        !self.readable.is_empty() && !self.is_congested()
    }

    /// Whether bytes of the client at `slot` are welcome now. If not, the session comes up in [`Shard::poll_readable`].
    pub fn wants_bytes(&mut self, slot: Slot) -> bool {
        if self.is_link(slot) {
            return self.link_wants_bytes(slot);
        }
        if self.is_congested() {
            if !self.readable.contains(&slot) {
                self.readable.push_back(slot);
            }
            return false;
        }
        let Some(session) = self
            .session_mut(slot)
            .filter(|session| !session.is_input_closed)
        else {
            return false;
        };
        match session.state {
            // Also of who waits for long the end must be noticed; `client_query_buffer_limit` bounds what comes before it.
            State::Blocked if session.is_blocked() => true,
            State::Blocked | State::Paused | State::Parked => {
                session.is_throttled |= session.input_bytes() >= BLOCKED_INPUT_BYTES;
                !session.is_throttled
            }
            // Of a draining session the end of the stream must still be noticed.
            State::Open | State::Draining => true,
        }
    }

    // ---- for the other files of this crate -----------------------------------------------------------------------

    /// Whether a log or another shard is so far behind that clients must wait. Not beside a slow script: it may be the cause, and
    /// only a client can end it.
    fn is_congested(&self) -> bool {
        let is_behind = self.is_log_congested()
            || self.admission_elsewhere().is_congested
            || self.shared.backpressure.is_on()
            || self.outbox.is_congested();
        is_behind && !self.config.process.scripts.is_busy()
    }

    /// Sends `message` to `to`, which may be this shard.
    pub(crate) fn send(&mut self, to: ShardId, message: Message) {
        self.outbox.push(to, message);
    }

    /// Makes another shard take a turn.
    pub(crate) fn wake(&mut self, shard: ShardId) {
        self.outbox.wake(shard);
    }

    /// A name that no other question or claim of the process has or will have.
    pub(crate) fn new_transaction_id(&mut self) -> TransactionId {
        self.next_transaction += 1;
        TransactionId {
            coordinator: self.id,
            sequence: self.next_transaction,
        }
    }

    /// Ends a handler: does what it has left to do, in a loop and without recursion, and leaves no latch held.
    pub(crate) fn handle_local(&mut self) {
        while self.has_joined() {
            self.flush_mail();
            self.latches.release();
            if self.advance_execution() {
                continue;
            }
            let own = self.outbox.pop(self.id).map(|message| (self.id, message));
            let Some((from, message)) = own.or_else(|| self.deferred.pop_front()) else {
                return;
            };
            self.dispatch_message(from, message);
        }
    }

    pub(crate) fn other_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let own = self.id.0;
        (0..self.shards())
            .filter(move |index| *index != own)
            .map(ShardId)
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
