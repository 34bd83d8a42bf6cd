//! The sessions of a shard, and everything that adds to their output besides their own requests: published messages, invalidations,
//! lines for monitors, replies of blocking commands.

mod applications;
mod blocking;
mod changes;
pub(crate) mod filter;
mod forwarded;
mod limits;
mod mail;
mod mailboxes;
mod memory;
mod monitor;
mod moving;
mod mutants;
mod notifications;
mod output;
pub(crate) mod pause;
mod queue;
mod read_mostly;
mod relay;
pub(crate) mod reply_order;
pub(crate) mod session;
pub(crate) mod subscriptions;
mod tickets;
pub(crate) mod tracking;

use crate::base::{ConnectionKind, Env, Peer, Slot};
use crate::metrics::Metrics;

use applications::Applications;
use blocking::Blocking;
pub(crate) use blocking::UNBLOCKED;
use crossbeam_utils::CachePadded;
use foldhash::fast::FixedState;
pub(crate) use forwarded::{Hop, WrittenAt};
use hashbrown::HashMap;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::{Limits, RespVersion};
use kevy_proto::time::Instant;
pub(crate) use mail::Mail;
use mail::Post;
use mailboxes::Mailboxes;
use memory::{Memory, SharedMemory};
use monitor::Monitors;
pub(crate) use moving::Attempt;
use moving::Moving;
pub(crate) use notifications::notifies;
pub(crate) use pause::PauseMode;
use pause::Pausing;
pub(crate) use queue::{Queue, Queued};
use relay::Relay;
pub(crate) use reply_order::ReplyOrder;
pub(crate) use session::{
    AskingRequest, RedisVersion, ReplyMode, Selection, Session, State, WaitingRequest,
};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use subscriptions::Subscriptions;
use subscriptions::directory::Directory;
pub(crate) use subscriptions::{Publication, Topic};
pub(crate) use tickets::Ticket;
use tickets::Tickets;
pub(crate) use tracking::Asker;
use tracking::broadcast::Broadcasts;
pub(crate) use tracking::client::{Mode, PREFIXES_PER_CONNECTION, Tracking};
use tracking::redirects::Redirects;

/// A slot that no session has.
pub(crate) const NO_SLOT: Slot = Slot(u32::MAX);

/// An event that other shards must be notified of.
#[derive(Debug)]
pub(crate) enum ClientEvent {
    /// A `MONITOR` session of this shard has ended.
    MonitorLeft,
}

/// State of a closed session that still has to be removed from a store.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Leftover {
    Watches(ConnectionId),
    Waiter(ConnectionId),
    Listener(ConnectionId),
}

/// The client state that all shards share.
#[derive(Debug)]
pub(crate) struct SharedClients {
    mailboxes: Mailboxes,
    tickets: Tickets,
    memory: SharedMemory,
    directory: CachePadded<Directory>,
    redirects: CachePadded<Redirects>,
    /// How many sessions track keys.
    tracking: AtomicUsize,
    /// Whether published messages must be relayed to replicas.
    is_relaying: CachePadded<AtomicBool>,
    applications: parking_lot::Mutex<Applications>,
    /// How many clients have got a number for the log.
    logged_clients: AtomicU64,
}

impl SharedClients {
    pub(crate) fn new(shards: u16) -> Self {
        Self {
            mailboxes: Mailboxes::new(shards),
            tickets: Tickets::default(),
            memory: SharedMemory::new(shards),
            directory: Directory::new(shards).into(),
            redirects: Redirects::new(shards).into(),
            tracking: AtomicUsize::new(0),
            is_relaying: CachePadded::default(),
            applications: parking_lot::Mutex::default(),
            logged_clients: AtomicU64::new(0),
        }
    }
}

/// The clients of one shard.
#[derive(Debug)]
pub(crate) struct Clients {
    shard: ShardId,
    shared: Arc<SharedClients>,
    /// One entry for each slot. A session is out of the table while it is worked on.
    sessions: Vec<Option<Box<Session>>>,
    connections: HashMap<ConnectionId, Slot, FixedState>,
    next_connection: u64,
    subscriptions: Subscriptions,
    monitors: Monitors,
    memory: Memory,
    /// How many sessions track keys.
    tracking: usize,
    pausing: Pausing,
    blocking: Blocking,
    broadcasts: Broadcasts,
    post: Post,
    moving: Moving,
    /// When the load of the sessions was last added to that of their applications.
    load_counted_at: Instant,
    relay: Relay,
    /// Sessions that waited and may have more requests.
    resumed: VecDeque<Slot>,
    /// State that closed sessions have left in the stores, such as watches. A session may close while the stores cannot be locked, so
    /// this state is removed before the next command.
    leftovers: Vec<(ShardId, Leftover)>,
    events: Vec<ClientEvent>,
}

impl Session {
    /// Ends the session's watches. Returns the stores that have to remove them.
    pub(crate) fn take_watched_stores(&mut self, env: &Env) -> BTreeSet<ShardId> {
        (self.has_failed_watch, self.forwarded.watch) = (false, None);
        self.watched_bytes = 0;
        let watched = std::mem::take(&mut self.watched);
        watched
            .iter()
            .map(|key| env.map().owner_of_key(&key.key))
            .collect()
    }

    /// Creates a session without a connection. Its commands cannot block.
    pub(crate) fn anonymous(env: &Env, version: RespVersion) -> Self {
        let peer = Peer {
            door: ConnectionKind::Main,
            address: String::new(),
            local_address: String::new(),
            local_ip: None,
            connected_total: 0,
        };
        let limits = Limits::default();
        let mut session = Self::new(ConnectionId(0), NO_SLOT, peer, limits, env.now());
        session.client.version = version;
        session.state = State::Blocked;
        session
    }
}

/// Whether a client came through the Sentinel port, which the host reports as a main port.
fn is_at_sentinel_port(env: &Env, peer: &Peer) -> bool {
    let port = env.settings().cluster.sentinel_port;
    let local = peer.local_address.rsplit_once(':');
    port != 0
        && peer.door == ConnectionKind::Main
        && local.is_some_and(|(_, local_port)| local_port.parse() == Ok(port))
}

impl Clients {
    pub(crate) fn new(shard: ShardId) -> Self {
        Self {
            shard,
            shared: Arc::new(SharedClients::new(0)),
            sessions: Vec::new(),
            connections: HashMap::default(),
            next_connection: 0,
            subscriptions: Subscriptions::default(),
            monitors: Monitors::default(),
            memory: Memory::default(),
            tracking: 0,
            pausing: Pausing::default(),
            blocking: Blocking::default(),
            broadcasts: Broadcasts::default(),
            post: Post::default(),
            moving: Moving::default(),
            load_counted_at: Instant::default(),
            relay: Relay::default(),
            resumed: VecDeque::new(),
            leftovers: Vec::new(),
            events: Vec::new(),
        }
    }

    pub(crate) fn join(&mut self, shared: Arc<SharedClients>) {
        self.shared = shared;
    }

    pub(crate) fn directory(&self) -> &Directory {
        &self.shared.directory
    }

    pub(crate) fn redirects(&self) -> &Redirects {
        &self.shared.redirects
    }

    #[cfg(test)]
    pub(crate) fn subscriptions(&self) -> &Subscriptions {
        &self.subscriptions
    }

    /// Creates the session of a new connection, and rejects it if `maxclients` is exceeded.
    pub(crate) fn add_session(
        &mut self,
        env: &mut Env,
        metrics: &mut Metrics,
        slot: Slot,
        peer: Peer,
    ) {
        let id = ConnectionId::new(self.next_connection, env.id(), env.shards());
        self.next_connection += 1;
        metrics.stats().connections_received += 1;
        let limits = Session::request_limits(env);
        let rejected = peer.connected_total > env.settings().server.maxclients as usize;
        // The clock is read again, because the time decides whether a promotion closes the session.
        let now = env.read_clocks().unwrap_or(env.now());
        let mut session = Box::new(Session::new(id, slot, peer, limits, now));
        session.is_sentinel = is_at_sentinel_port(env, &session.peer);
        if rejected {
            metrics.stats().rejected_connections += 1;
            session
                .replies
                .push_out_of_band(b"-ERR max number of clients reached\r\n");
            session.drain();
        }
        self.insert_session(session);
        if rejected {
            self.announce_output(env, slot);
        }
    }

    fn insert_session(&mut self, session: Box<Session>) {
        let slot = session.slot;
        if self.sessions.len() <= slot.index() {
            self.sessions.resize_with(slot.index() + 1, || None);
        }
        self.connections.insert(session.id, slot);
        self.put_session(session);
    }

    /// Removes a session that has ended.
    pub(crate) fn remove_session(
        &mut self,
        env: &Env,
        metrics: &mut Metrics,
        session: &mut Session,
    ) {
        self.count_load_of(env, session);
        self.unsubscribe_all(env, session);
        self.unwatch_all(env, session);
        self.stop_tracking(env, metrics, session);
        self.remove_monitor(session);
        self.connections.remove(&session.id);
        self.forget_home(env, session.id);
        self.replace_count(env, session.slot, session.counted, (0, false));
        self.abandon_waiting(session);
    }

    pub(crate) fn session(&self, slot: Slot) -> Option<&Session> {
        self.sessions.get(slot.index())?.as_deref()
    }

    pub(crate) fn find_session(&self, connection: ConnectionId) -> Option<&Session> {
        self.session(*self.connections.get(&connection)?)
    }

    pub(crate) fn session_mut(&mut self, slot: Slot) -> Option<&mut Session> {
        self.sessions.get_mut(slot.index())?.as_deref_mut()
    }

    /// Takes a session out of the table while it is worked on, so that the rest of the shard stays free to use.
    pub(crate) fn take_session(&mut self, slot: Slot) -> Option<Box<Session>> {
        self.sessions.get_mut(slot.index())?.take()
    }

    #[inline]
    pub(crate) fn put_session(&mut self, session: Box<Session>) {
        let index = session.slot.index();
        self.sessions[index] = Some(session);
    }

    /// All sessions that are not being worked on, lowest slot first.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.iter().flatten().map(|session| &**session)
    }

    /// Slots of all sessions, lowest first.
    pub(crate) fn slots(&self) -> Vec<Slot> {
        self.sessions
            .iter()
            .flatten()
            .map(|session| session.slot)
            .collect()
    }

    pub(crate) fn connected(&self) -> usize {
        self.connections.len()
    }

    pub(crate) fn has_connection(&self, connection: ConnectionId) -> bool {
        self.connections.contains_key(&connection)
    }

    pub(crate) fn announce_output(&mut self, env: &mut Env, slot: Slot) {
        if let Some(session) = self.session_mut(slot)
            && !session.in_output_list
        {
            session.in_output_list = true;
            env.sockets().announce(slot);
        }
    }

    /// Ends all watches of the session.
    pub(crate) fn unwatch_all(&mut self, env: &Env, session: &mut Session) {
        for id in session.take_watched_stores(env) {
            self.leftovers.push((id, Leftover::Watches(session.id)));
        }
    }

    pub(crate) fn tracking_sessions(&self) -> usize {
        self.tracking
    }

    pub(crate) fn count_tracking_session(&mut self) {
        self.tracking += 1;
        self.shared.tracking.fetch_add(1, Ordering::SeqCst);
    }

    /// Whether some client receives invalidations or keyspace events. Pipelines that run on several shards in parallel must then deliver
    /// those messages in command order.
    #[inline]
    pub(crate) fn observes_order(&self, env: &Env) -> bool {
        self.shared.tracking.load(Ordering::SeqCst) > 0
            || (notifications::notifies_of_commands(env) && !self.directory().is_empty())
    }

    /// Turns tracking off for the session. Stores forget its reads lazily, when the keys change.
    pub(crate) fn stop_tracking(
        &mut self,
        env: &Env,
        metrics: &mut Metrics,
        session: &mut Session,
    ) {
        let Some(tracking) = session.tracking.take() else {
            return;
        };
        self.tracking -= 1;
        self.shared.tracking.fetch_sub(1, Ordering::SeqCst);
        self.shared.redirects.set(session.id, None);
        metrics.stats().mark_stale();
        if tracking.mode == Mode::Broadcast {
            self.stop_listening(env, session.id);
        }
    }

    /// Removes the `BCAST` prefixes of a connection.
    fn stop_listening(&mut self, env: &Env, connection: ConnectionId) {
        let stores = (0..env.shards()).map(ShardId);
        self.leftovers
            .extend(stores.map(|id| (id, Leftover::Listener(connection))));
    }

    #[inline]
    pub(crate) fn has_leftovers(&self) -> bool {
        !self.leftovers.is_empty()
    }

    pub(crate) fn poll_leftover(&mut self) -> Option<(ShardId, Leftover)> {
        self.leftovers.pop()
    }

    /// The next session whose wait is over.
    pub(crate) fn poll_resumed(&mut self) -> Option<Slot> {
        self.resumed.pop_front()
    }

    #[inline]
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(crate) fn take_events(&mut self) -> Vec<ClientEvent> {
        std::mem::take(&mut self.events)
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self) {
        assert_eq!(
            self.sessions().count(),
            self.connections.len(),
            "every session is back in the table"
        );
        for (connection, slot) in &self.connections {
            assert!(
                self.session(*slot)
                    .is_some_and(|session| (session.id, session.slot) == (*connection, *slot))
            );
        }
        assert_eq!(
            self.sessions()
                .filter(|session| session.is_blocked() || session.awaits_replicas.is_some())
                .count(),
            self.blocked_sessions()
        );
        assert_eq!(
            self.subscriptions.is_empty(),
            !self.sessions().any(|session| session.subscribed.any())
        );
        assert_eq!(
            self.sessions()
                .filter(|session| session.tracking.is_some())
                .count(),
            self.tracking
        );
        self.check_memory();
        self.post.check();
    }
}
