//! The connections of one shard: a readiness loop of our own, because glommio's streams cost two to three times as many
//! system calls (decision record 0002).
//!
//! Sockets are edge-triggered and registered once, so a request costs one `recv`, one `send` and its share of an `epoll_wait`. This module
//! remembers readiness that epoll will not report again: an EOF that arrived together with the last data, and listeners whose backlog was
//! not drained.

mod accepting;
mod moving;

use super::balance::{Assigned, Balancer, Slots};
use super::connecting::{Connecting, Made};
pub(crate) use super::count::ConnectionCount;
use super::count::Counted;
use super::descriptors::Reserve;
use super::idleness::{self, Idleness};
use super::listener::Listener;
use super::read_ahead::{AHEAD_BYTES, Ahead, FEWEST_CONNECTIONS, ReadAhead};
use super::socket::{end_stream, retry};
use kevy_node::host::{ConnectionKind, Event, Peer, Received, Sent, Slot};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
pub(crate) use moving::Incoming;
use moving::{Destination, Traffic};
use rustix::fd::{AsFd, AsRawFd, OwnedFd};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, recv, send, sendmsg};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The poller token of the eventfd that wakes the shard.
pub(crate) const DOORBELL: Token = Token(usize::MAX);
/// Tokens from this value up identify listeners. Lower ones identify connections.
const FIRST_LISTENER: usize = 1 << 32;
/// The maximum number of events per `epoll_wait`.
const EVENTS_PER_LOOK: usize = 1024;

/// A connection that was accepted, and is in no poller yet.
pub(crate) struct Arrival {
    socket: OwnedFd,
    peer: Peer,
    counted: Option<Counted>,
}

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
#[derive(Debug)]
struct Connection {
    /// Other shards may look at the socket of a blocked client, to see whether it has gone.
    socket: Arc<OwnedFd>,
    is_unix: bool,
    /// A send was partial, so the shard must be told when the socket is writable again.
    is_blocked: bool,
    /// The poller has reported EOF or an error, so one more read must follow even a short read.
    has_ended: bool,
    /// The connection's last read was short, so its next request may be read early, in a batch with those of other connections.
    is_brief: bool,
    ahead: Option<Ahead>,
    /// Counts the connection towards `maxclients`. `None` if it is not a client's.
    _counted: Option<Counted>,
    /// Counts the connection among this shard's clients. `None` if it cannot migrate to another shard.
    assigned: Option<Assigned>,
    traffic: Traffic,
    destination: Option<Destination>,
}

impl Connection {
    fn new(
        socket: OwnedFd,
        is_unix: bool,
        counted: Option<Counted>,
        assigned: Option<Assigned>,
    ) -> Self {
        Self {
            socket: Arc::new(socket),
            is_unix,
            is_blocked: false,
            has_ended: false,
            is_brief: false,
            ahead: None,
            _counted: counted,
            assigned,
            traffic: Traffic::default(),
            destination: None,
        }
    }

    /// The readiness to register for. TCP sockets report writability only after a partial send, so it is always
    /// requested. Unix sockets report it whenever the peer reads, so it is requested only when needed.
    fn interest(&self) -> Interest {
        if self.is_blocked || !self.is_unix {
            Interest::READABLE | Interest::WRITABLE
        } else {
            Interest::READABLE
        }
    }
}

/// The sockets of one shard and their poller.
pub(crate) struct Network {
    poll: Poll,
    ready: Events,
    listeners: Vec<Listener>,
    /// For each listener, whether it is registered with the poller.
    is_watched: Vec<bool>,
    /// Listeners that may still have pending connections, for which epoll will send no new event.
    unfinished_listeners: Vec<usize>,
    accept_again_at: Option<Instant>,
    /// An accept error was already logged, so repeats are suppressed.
    has_accept_fault: bool,
    connections: Vec<Option<Connection>>,
    free: Slots,
    /// The table indexes of connections closed in this loop iteration. Pending events may name them, so reuse waits for the next.
    closed: Vec<Slot>,
    /// The connections whose EOF has arrived but was not consumed by their last read. epoll will not report it again.
    unread_ends: Vec<Slot>,
    count: ConnectionCount,
    /// Passes replica connections to the shard that serves them, even if that shard accepts no clients.
    links: Balancer<Arrival>,
    balancer: Option<Balancer<Incoming>>,
    /// Events that arose outside [`Network::collect`], which its next call reports.
    unreported: Vec<Event>,
    /// Connections chosen to migrate to another shard, which `take_leaving` has not yet returned to the event loop.
    leaving: Vec<Slot>,
    /// The number of the current period for measuring each connection's traffic.
    period: u32,
    connecting: Connecting,
    reserve: Reserve,
    read_ahead: ReadAhead,
    pub(super) idleness: Idleness,
}

impl Network {
    /// Registers `listeners` with `poll`.
    ///
    /// # Errors
    /// As `epoll_ctl(2)`.
    pub(crate) fn new(
        poll: Poll,
        listeners: Vec<Listener>,
        (count, balancer): (ConnectionCount, Option<Balancer<Incoming>>),
        links: Balancer<Arrival>,
        connecting: Connecting,
        shards: usize,
    ) -> io::Result<Self> {
        let has_peers = listeners
            .iter()
            .any(|listener| !listener.door().is_for_clients());
        let mut network = Self {
            poll,
            ready: Events::with_capacity(EVENTS_PER_LOOK),
            is_watched: vec![false; listeners.len()],
            unfinished_listeners: Vec::with_capacity(listeners.len()),
            listeners,
            accept_again_at: None,
            has_accept_fault: false,
            connections: Vec::new(),
            free: (balancer.as_ref()).map_or_else(Slots::default, |balancer| {
                balancer.slots(balancer.own()).clone()
            }),
            closed: Vec::new(),
            unread_ends: Vec::new(),
            count,
            links,
            balancer,
            unreported: Vec::new(),
            leaving: Vec::new(),
            period: 0,
            connecting,
            reserve: Reserve::new(shards, has_peers),
            read_ahead: ReadAhead::default(),
            idleness: Idleness::default(),
        };
        network.watch_listeners()?;
        Ok(network)
    }

    /// Starts a loop iteration, and frees the slots of the connections closed in the previous one.
    pub(crate) fn begin_turn(&mut self) {
        if !self.closed.is_empty() {
            self.free.give_back(self.closed.drain(..));
        }
    }

    /// Appends pending events to `events`. If there are none, waits for up to `timeout`.
    ///
    /// # Errors
    /// As `epoll_wait(2)`, except for interruptions.
    pub(crate) fn collect(&mut self, timeout: Duration, events: &mut Vec<Event>) -> io::Result<()> {
        if !self.unreported.is_empty() {
            events.append(&mut self.unreported);
        }
        self.report_unread_ends(events);
        self.resume_accepting(events);
        self.report_failed_connects(events);
        let due = [self.accept_again_at, self.connecting.deadline()];
        let timeout = match due.into_iter().flatten().min() {
            _ if !events.is_empty() => Duration::ZERO,
            Some(at) => timeout.min(at.saturating_duration_since(Instant::now())),
            None => timeout,
        };
        let Some(timeout) = self.idleness.await_events(timeout, !events.is_empty()) else {
            return Ok(());
        };
        let Some(timeout) = idleness::await_briefly(&self.poll, timeout) else {
            return Ok(());
        };
        match self.poll.poll(&mut self.ready, Some(timeout)) {
            Ok(()) => self.report_ready(events),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        self.take_incoming(events);
        Ok(())
    }

    /// Duplicates the epoll descriptor, which is readable while events are pending.
    ///
    /// # Errors
    /// As dup(2).
    pub(crate) fn readiness(&self) -> io::Result<OwnedFd> {
        self.poll.registry().as_fd().try_clone_to_owned()
    }

    /// Reads from a connection. Implements [`Transport::receive_bytes`](kevy_node::host::Transport::receive_bytes).
    pub(crate) fn receive(&mut self, slot: Slot, buffer: &mut [u8]) -> Received {
        self.expect(slot);
        let Some(Some(connection)) = self.connections.get_mut(slot.index()) else {
            return Received::Closed;
        };
        let (room, socket) = (buffer.len(), &connection.socket);
        let received = match self.read_ahead.take(&mut connection.ahead, socket, buffer) {
            0 => retry(|| recv(socket, &mut *buffer, RecvFlags::empty())).map(|(count, _)| count),
            count => Ok(count),
        };
        match received {
            Ok(0) => Received::Closed,
            Ok(count) => {
                connection.traffic.add(self.period, count);
                connection.is_brief = count < AHEAD_BYTES.min(room);
                if count < room && connection.has_ended {
                    self.unread_ends.push(slot);
                }
                Received::Bytes(count)
            }
            Err(Errno::WOULDBLOCK) => Received::Nothing,
            Err(_) => Received::Closed,
        }
    }

    /// Returns the bytes already read ahead, without consuming them. Implements
    /// [`Transport::peek_bytes`](kevy_node::host::Transport::peek_bytes).
    pub(crate) fn peek(&self, slot: Slot) -> &[u8] {
        let ahead =
            connection_at(&self.connections, slot).and_then(|connection| connection.ahead.as_ref());
        ahead.map_or(&[], Ahead::bytes)
    }

    /// Writes to a connection. Implements [`Transport::send_bytes`](kevy_node::host::Transport::send_bytes).
    pub(crate) fn send(&mut self, slot: Slot, bytes: &[u8]) -> Sent {
        self.send_with(slot, bytes.len(), |socket| {
            send(socket, bytes, SendFlags::NOSIGNAL)
        })
    }

    /// Writes several buffers to a connection. Implements [`Transport::send_slices`](kevy_node::host::Transport::send_slices).
    pub(crate) fn send_slices(&mut self, slot: Slot, slices: &[IoSlice<'_>]) -> Sent {
        let length = slices.iter().map(|slice| slice.len()).sum();
        self.send_with(slot, length, |socket| {
            let mut control = SendAncillaryBuffer::default();
            sendmsg(socket, slices, &mut control, SendFlags::NOSIGNAL)
        })
    }

    fn send_with(
        &mut self,
        slot: Slot,
        length: usize,
        send: impl Fn(&OwnedFd) -> Result<usize, Errno>,
    ) -> Sent {
        self.expect(slot);
        let Some(connection) = self
            .connections
            .get_mut(slot.index())
            .and_then(Option::as_mut)
        else {
            return Sent::Closed;
        };
        let count = match retry(|| send(&connection.socket)) {
            Ok(count) => count,
            Err(Errno::WOULDBLOCK) => 0,
            Err(_) => return Sent::Closed,
        };
        connection.traffic.add(self.period, count);
        if count < length && !connection.is_blocked {
            connection.is_blocked = true;
            if connection.is_unix && reregister(&self.poll, slot, connection).is_err() {
                return Sent::Closed;
            }
        }
        Sent::Bytes(count)
    }

    /// Closes a connection. Implements [`Transport::close`](kevy_node::host::Transport::close).
    pub(crate) fn close(&mut self, slot: Slot) {
        self.expect(slot);
        let connection = self
            .connections
            .get_mut(slot.index())
            .and_then(Option::take);
        if let Some(connection) = connection {
            end_stream(&connection.socket);
            self.closed.push(slot);
        }
    }

    pub(crate) fn socket(&self, slot: Slot) -> Option<&Arc<OwnedFd>> {
        Some(&connection_at(&self.connections, slot)?.socket)
    }

    /// Leaks a connection's socket, so that it closes only when the process exits. The slot is not reused.
    pub(crate) fn close_at_exit(&mut self, slot: Slot) {
        let connection = self.connections.get_mut(slot.index());
        std::mem::forget(
            connection
                .and_then(Option::take)
                .map(|connection| connection.socket),
        );
    }

    /// Starts an outgoing connection. Implements [`Transport::connect`](kevy_node::host::Transport::connect).
    pub(crate) fn connect(&mut self, number: u64, address: &str) {
        if !self.connecting.has_room() {
            let reason = "too many connections are being made";
            return self.connecting.refuse(number, reason);
        }
        let slot = self.free.take();
        let registry = self.poll.registry();
        self.connecting.begin(number, address, slot, registry);
    }

    /// As [`Transport::stop_accepting`](kevy_node::host::Transport::stop_accepting): closes the listeners.
    pub(crate) fn stop_accepting(&mut self) {
        self.listeners.clear();
        self.unfinished_listeners.clear();
        self.accept_again_at = None;
    }

    fn report_unread_ends(&mut self, events: &mut Vec<Event>) {
        for slot in self.unread_ends.drain(..) {
            if connection_at(&self.connections, slot).is_some() {
                events.push(Event::Readable(slot));
            }
        }
    }

    fn report_failed_connects(&mut self, events: &mut Vec<Event>) {
        if self.connecting.is_idle() {
            return;
        }
        for failed in self.connecting.advance(self.poll.registry()) {
            self.closed.extend(failed.slot);
            let (number, reason) = (failed.number, failed.reason);
            events.push(Event::NotConnected { number, reason });
        }
    }

    fn report_ready(&mut self, events: &mut Vec<Event>) {
        let ready = std::mem::replace(&mut self.ready, Events::with_capacity(0));
        let reads_ahead = ready.iter().nth(FEWEST_CONNECTIONS - 1).is_some();
        for event in &ready {
            match event.token() {
                DOORBELL => {}
                Token(token) if token >= FIRST_LISTENER => {
                    self.accept_from(token - FIRST_LISTENER, events);
                }
                Token(token) => {
                    self.report_connection(Slot(token as u32), event, reads_ahead, events);
                }
            }
        }
        self.ready = ready;
    }

    fn report_connection(
        &mut self,
        slot: Slot,
        event: &mio::event::Event,
        reads_ahead: bool,
        events: &mut Vec<Event>,
    ) {
        if !self.connecting.is_idle()
            && let Some(made) = self.connecting.handle_ready(slot, self.poll.registry())
        {
            self.admit_made(slot, made, events);
        }
        let Some(connection) = self
            .connections
            .get_mut(slot.index())
            .and_then(Option::as_mut)
        else {
            return;
        };
        connection.has_ended |= event.is_read_closed() || event.is_error();
        if event.is_readable() || connection.has_ended {
            events.push(Event::Readable(slot));
            if let Some(ahead) = &mut connection.ahead {
                ahead.note_edge();
            } else if reads_ahead && connection.is_brief {
                connection.ahead = self.read_ahead.read(&connection.socket);
            }
        }
        if event.is_writable() && connection.is_blocked {
            connection.is_blocked = false;
            if connection.is_unix {
                // A failure is ignored, because the next send reports a broken connection.
                let _ = reregister(&self.poll, slot, connection);
            }
            events.push(Event::Writable(slot));
        }
    }

    /// Registers the connections handed over by other shards if `slot` is empty, because a migrated session may use its connection before
    /// the next poll has registered it.
    #[inline]
    fn expect(&mut self, slot: Slot) {
        if connection_at(&self.connections, slot).is_none() {
            let mut events = std::mem::take(&mut self.unreported);
            self.take_incoming(&mut events);
            self.unreported = events;
        }
    }

    fn register(&mut self, arrival: Arrival, assigned: Option<Assigned>, events: &mut Vec<Event>) {
        let is_unix = arrival.peer.door == ConnectionKind::Unix;
        let connection = Connection::new(arrival.socket, is_unix, arrival.counted, assigned);
        let (slot, peer) = (self.free.take(), arrival.peer);
        if self.insert(slot, connection) {
            events.push(Event::Connected { slot, peer });
        } else {
            self.free.give_back([slot]);
        }
    }

    /// Adds a connection to the poller and the table. False if the poller refuses it, which closes it.
    fn insert(&mut self, slot: Slot, connection: Connection) -> bool {
        let registered = self.poll.registry().register(
            &mut SourceFd(&connection.socket.as_raw_fd()),
            Token(slot.index()),
            connection.interest(),
        );
        if let Err(error) = &registered {
            tracing::warn!("Registering a connection: {error}");
        } else {
            self.put(slot, connection);
        }
        registered.is_ok()
    }

    fn put(&mut self, slot: Slot, connection: Connection) {
        if self.connections.len() <= slot.index() {
            self.connections.resize_with(slot.index() + 1, || None);
        }
        self.connections[slot.index()] = Some(connection);
    }

    /// Adds an established outgoing connection, whose socket is already registered with the poller.
    fn admit_made(&mut self, slot: Slot, made: Made, events: &mut Vec<Event>) {
        // Each client may cause one connection that forwards its requests to another member, so these must not use the file descriptors
        // reserved for the log and for peers.
        if kevy_node::scopes::is_of_forwarding(made.number)
            && made.socket.as_raw_fd() as u64 >= self.reserve.ceiling(ConnectionKind::Main)
        {
            self.free.give_back([slot]);
            return self.connecting.refuse(made.number, "too many open files");
        }
        self.put(slot, Connection::new(made.socket.into(), false, None, None));
        let peer = Peer {
            door: ConnectionKind::Upstream(made.number),
            address: made.peer.to_string(),
            local_address: made.local.to_string(),
            local_ip: Some(made.local.ip()),
            connected_total: 0,
        };
        events.push(Event::Connected { slot, peer });
    }
}

fn connection_at(connections: &[Option<Connection>], slot: Slot) -> Option<&Connection> {
    connections.get(slot.index()).and_then(Option::as_ref)
}

fn reregister(poll: &Poll, slot: Slot, connection: &Connection) -> io::Result<()> {
    poll.registry().reregister(
        &mut SourceFd(&connection.socket.as_raw_fd()),
        Token(slot.index()),
        connection.interest(),
    )
}
