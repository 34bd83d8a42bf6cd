//! How the host names and describes connections, and the queues through which a shard asks it to serve them.

use super::Env;
use core::net::IpAddr;
use kevy_proto::ids::ShardId;
use std::collections::{BTreeSet, VecDeque};

/// The index of a connection in its shard's tables. A slot is reused after its connection has closed, but not within the same event-loop
/// turn. [`ConnectionId`](kevy_proto::ids::ConnectionId) distinguishes the successive connections of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(pub u32);

impl Slot {
    /// The slot as an index.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// The kind of listener that accepted a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionKind {
    /// The main port, which serves all keys and never replies `-MOVED`.
    Main,
    /// The port of one shard in cluster mode. Keys of other shards get `-MOVED`.
    Shard(ShardId),
    /// The Unix socket, which behaves like the main port.
    Unix,
    /// The shard's replication port: a replica asks for the shard's log.
    Replication,
    /// The port for election messages from other members. Shard 0 serves it.
    Election,
    /// An outgoing connection, with the number that the shard passed to [`Transport::connect`](crate::host::Transport::connect).
    Upstream(u64),
}

impl ConnectionKind {
    /// Whether this listener accepts clients, which count towards `maxclients`.
    pub fn is_for_clients(self) -> bool {
        match self {
            Self::Main | Self::Shard(_) | Self::Unix => true,
            Self::Replication | Self::Election | Self::Upstream(_) => false,
        }
    }
}

/// The kind and addresses of a new connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The kind of listener that accepted the connection.
    pub door: ConnectionKind,
    /// The other side's address as `CLIENT LIST` shows it (`127.0.0.1:50312`, or the socket's path).
    pub address: String,
    /// Our address as the other side sees it (`127.0.0.1:6004`).
    pub local_address: String,
    /// The IP the client connected to: what `-MOVED` and `CLUSTER SLOTS` advertise by default. None on a Unix socket.
    pub local_ip: Option<IpAddr>,
    /// The number of client connections in the process, including this one, for the `maxclients` check. It is 0 if this is not a client
    /// connection ([`ConnectionKind::is_for_clients`]), and `usize::MAX` if the host has no capacity for it.
    pub connected_total: usize,
}

/// Queues of connections that the host has to write, close or read. A connection enters a queue at most once per event-loop iteration, so
/// the number of connections bounds the queues.
#[derive(Debug, Default)]
pub(crate) struct Sockets {
    with_output: VecDeque<Slot>,
    /// The connection that has sent `SHUTDOWN`.
    stopper: Option<Slot>,
    to_close: VecDeque<Slot>,
    /// The connections whose sending side must be closed. They precede `to_close`, which may name them too.
    to_end: BTreeSet<u32>,
    /// Client connections that become replication links instead of closing, each with the shard that takes it over.
    passed: Vec<(Slot, ShardId, Peer)>,
    readable: VecDeque<Slot>,
    /// The slots in `readable`, as a set, so that none is queued twice.
    is_readable: BTreeSet<u32>,
}

impl Sockets {
    /// Tells the host that the connection has output to send.
    #[inline]
    pub(crate) fn announce(&mut self, slot: Slot) {
        self.with_output.push_back(slot);
    }

    pub(crate) fn close(&mut self, slot: Slot) {
        self.to_close.push_back(slot);
    }

    pub(crate) fn end_output(&mut self, slot: Slot) {
        self.to_end.insert(slot.0);
    }

    #[inline]
    pub(crate) fn poll_end_of_output(&mut self) -> Option<Slot> {
        (!self.to_end.is_empty()).then(|| self.to_end.pop_first().map(Slot))?
    }

    /// Hands a closing client connection to shard `to`, where it stays open as a replication link.
    pub(crate) fn pass_on(&mut self, slot: Slot, to: ShardId, peer: Peer) {
        let door = ConnectionKind::Replication;
        self.passed.push((slot, to, Peer { door, ..peer }));
    }

    /// The shard that takes over the connection of a closed session, if one does.
    pub(crate) fn take_passed(&mut self, slot: Slot) -> Option<(ShardId, Peer)> {
        let at = self
            .passed
            .iter()
            .position(|(passed, ..)| *passed == slot)?;
        let (_, to, peer) = self.passed.swap_remove(at);
        Some((to, peer))
    }

    pub(crate) fn note_stopper(&mut self, slot: Slot) {
        self.stopper = Some(slot);
    }

    /// Whether the closing connection is the one that sent `SHUTDOWN`.
    pub(crate) fn take_stopper(&mut self, slot: Slot) -> bool {
        self.stopper.take_if(|stopper| *stopper == slot).is_some()
    }

    /// Asks the host to resume reading from a paused connection.
    pub(crate) fn read_again(&mut self, slot: Slot) {
        if self.is_readable.insert(slot.0) {
            self.readable.push_back(slot);
        }
    }

    pub(crate) fn poll_output(&mut self) -> Option<Slot> {
        self.with_output.pop_front()
    }

    pub(crate) fn poll_close(&mut self) -> Option<Slot> {
        self.to_close.pop_front()
    }

    pub(crate) fn poll_readable(&mut self) -> Option<Slot> {
        (self.readable.pop_front()).inspect(|slot| _ = self.is_readable.remove(&slot.0))
    }
}

impl Env {
    pub(crate) fn has_output(&self) -> bool {
        !self.sockets.with_output.is_empty()
    }

    pub(crate) fn has_readable(&self) -> bool {
        !self.sockets.readable.is_empty()
    }
}
