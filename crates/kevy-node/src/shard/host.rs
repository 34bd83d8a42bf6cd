//! What the node needs of an operating system, as traits. Two hosts implement them: glommio in
//! production (`kevy`), turmoil in simulation (`kevy-sim`). Nothing else of the node touches
//! sockets, files, clocks or entropy.
//!
//! One host value belongs to one shard. [`drive`](crate::drive::drive) owns both and is the only place that awaits.

pub use crate::base::{Clock, ConnectionKind, Peer, Slot};
#[doc(hidden)]
pub use crate::base::{Load, Spread};
pub use crate::compat::names::Door;
pub use crate::compat::names::Patience;
pub use crate::compat::{FitClients, Host, Mesh};
pub use crate::durability::ProxySync;
pub use crate::store::{Garbage, Reclaimer};
pub use kevy_log::Disk;
use kevy_log::{DiskOperation, DiskResult, DiskTask};
pub use kevy_member::KeepAlive;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use std::io::{self, IoSlice};
use std::time::Duration;

/// Gives random numbers: seeds for hashers and generators. The simulator's come from its seed.
pub trait Entropy {
    /// Any 64 bits.
    fn next_u64(&mut self) -> u64;
}

/// Something that happened to a shard's connections and files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A connection was accepted, or made ([`ConnectionKind::Upstream`]), at `slot`.
    Connected {
        /// The connection's index until it is closed.
        slot: Slot,
        /// The connection's addresses and kind.
        peer: Peer,
    },
    /// A connection that the shard asked for was not made.
    NotConnected {
        /// The number it was asked with.
        number: u64,
        /// The reason, for the log.
        reason: String,
    },
    /// There may be bytes to read, or the end of the stream. Edge-triggered: read until [`Received::Nothing`] or a short read.
    Readable(Slot),
    /// Bytes can be sent again after [`Transport::send_bytes`] took less than all.
    Writable(Slot),
    /// The process was asked to stop (SIGTERM, SIGINT).
    ShutdownRequested,
    /// An operation on a file has ended.
    Disk {
        /// What the operation was for.
        task: DiskTask,
        /// How it ended.
        result: DiskResult,
    },
}

/// What [`Transport::receive_bytes`] found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// That many bytes (at least 1) are in the buffer.
    Bytes(usize),
    /// None now; a [`Event::Readable`] will come.
    Nothing,
    /// The peer is gone or has closed its side.
    Closed,
}

/// How far [`Transport::send_bytes`] came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// That many bytes were taken, perhaps 0. If not all: a [`Event::Writable`] will come.
    Bytes(usize),
    /// The peer is gone.
    Closed,
}

/// How long a host tries to make a connection ([`Transport::connect`]), the lookup of its name included.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many connections a host makes at once for one shard; it refuses further ones.
pub const MAX_CONNECTS: usize = 16;

/// How long a shard is willing to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WaitLimit {
    /// Do not wait: there is work left, only collect what has happened.
    pub none: bool,
    /// The latest time to return.
    pub deadline: Instant,
    /// Answers of other shards are outstanding: it pays to poll a little longer before parking.
    pub expects_messages: bool,
}

/// The connections of one shard, non-blocking.
pub trait Transport {
    /// Waits until an event happened, a message arrived in the mesh, or the patience is over, and appends the events.
    ///
    /// # Errors
    /// Only what makes it pointless to go on (the poller is broken). Faults of one connection show when it is read.
    fn wait(
        &mut self,
        wait_limit: WaitLimit,
        events: &mut Vec<Event>,
    ) -> impl Future<Output = io::Result<()>>;

    /// Appends the events that have happened, without waiting: for a shard in the middle of a slow script. A host that cannot
    /// tell leaves them for [`Transport::wait`].
    fn poll_events(&mut self, _events: &mut Vec<Event>) {}

    /// Reads what has arrived on `slot` into `buffer`.
    fn receive_bytes(&mut self, slot: Slot, buffer: &mut [u8]) -> Received;

    /// The first bytes that [`Transport::receive_bytes`] will give, if the host has them already. Only a hint.
    fn peek_bytes(&self, _slot: Slot) -> &[u8] {
        &[]
    }

    /// Sends as much of `bytes` as goes without waiting.
    fn send_bytes(&mut self, slot: Slot, bytes: &[u8]) -> Sent;

    /// As [`Transport::send_bytes`], for `slices` one behind the other.
    fn send_slices(&mut self, slot: Slot, slices: &[IoSlice<'_>]) -> Sent {
        let mut total = 0;
        for slice in slices {
            let Sent::Bytes(count) = self.send_bytes(slot, slice) else {
                return Sent::Closed;
            };
            total += count;
            if count < slice.len() {
                break;
            }
        }
        Sent::Bytes(total)
    }

    /// Closes the connection: the peer sees the end of the stream after what was sent. The slot is free from the next turn on.
    fn close(&mut self, slot: Slot);

    /// As [`Transport::close`], but the peer sees the end of the stream only when the process has ended.
    fn close_at_exit(&mut self, slot: Slot) {
        self.close(slot);
    }

    /// Takes the connection from the shard, and serves `link` over it even while shards are busy. The slot is free from the next
    /// turn on. On a host that closes it instead, a slow command deposes the primary.
    fn keep_alive(&mut self, slot: Slot, _link: KeepAlive) {
        self.close(slot);
    }

    /// Takes the connection from the shard, and reports it to shard `to` as [`Event::Connected`] with `peer`. Nothing has arrived
    /// on it that was not read. The slot is free from the next turn on. A host that closes it instead serves replicas only at their own ports.
    #[doc(hidden)]
    fn pass_on(&mut self, slot: Slot, _to: ShardId, _peer: Peer) {
        self.close(slot);
    }

    /// Takes the shard's load after each turn and within long ones, and appends the connections that are to move to another shard. Returns the spread if
    /// it has changed.
    #[doc(hidden)]
    fn balance(&mut self, _load: Load, _leaving: &mut Vec<Slot>) -> Option<Spread> {
        None
    }

    /// Gives a connection that [`Transport::balance`] has named to another shard's host. Returns that shard and the slot that the
    /// connection has there at once, without an [`Event::Connected`]; `None` if it stays. Its old slot is free from the next turn on.
    #[doc(hidden)]
    fn move_connection(&mut self, _slot: Slot) -> Option<(ShardId, Slot)> {
        None
    }

    /// Begins to connect to `address`: `host:port`, where the host is a name, an IPv4 address or an IPv6 address in brackets.
    /// It ends as [`Event::Connected`] with [`ConnectionKind::Upstream`] of `number`, or as [`Event::NotConnected`], within
    /// [`CONNECT_TIMEOUT`].
    fn connect(&mut self, number: u64, address: &str);

    /// How to make room for more clients, if the host has a limit. Asked once.
    fn client_fitter(&self) -> Option<FitClients> {
        None
    }

    /// Whether [`Event::ShutdownRequested`] must not wait for replicas, because another shard has ended.
    fn is_shutdown_forced(&self) -> bool {
        false
    }

    /// A client has aborted the shutdown: the next signal counts as the first. Said on shard 0.
    fn shutdown_aborted(&mut self) {}

    /// Stops accepting connections, replicas' too, for a clean shutdown.
    fn stop_accepting(&mut self);
}

/// The files of the data directory while the shard is at work: operations run beside its turns.
pub trait Storage {
    /// Begins `operation`; its end comes as [`Event::Disk`]. Operations on one file may overlap only in that a sync covers
    /// the writes that had ended before it began. Any shard writes and syncs the log, one write and one sync at a time. The end of
    /// such a sync may be reported to any shard, so that one in a slow command does not hold it back.
    fn start(&mut self, operation: DiskOperation);

    /// As [`Storage::start`], for the scrub. A read should bypass the page cache; its offset and length are multiples of 4 KiB.
    /// A bad sector is reported as [`io::ErrorKind::InvalidData`].
    fn start_uncached(&mut self, operation: DiskOperation) {
        self.start(operation);
    }

    /// Appends the ends of operations that are over already, so that replies which wait for them leave in the same turn. A host
    /// may leave them for [`Transport::wait`].
    fn poll_ended(&mut self, _events: &mut Vec<Event>) {}

    /// The shard has nothing to do, and replies wait for the sync of its log. A host may block for a moment until that ends, so that
    /// new requests gather for the next sync instead of waking the shard one by one.
    fn await_sync(&mut self) {}

    /// The log has ended, and no operation on it is under way: files that are kept open can be closed.
    fn close_log_files(&mut self) {}

    /// How large a file may grow, in bytes. Asked once.
    fn largest_file_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Unused: no shard calls this.
    fn sync_for(&mut self, _request: ProxySync) {}

    /// Unused: no shard calls this.
    fn write_for(&mut self, _owner: ShardId, _operation: &DiskOperation) -> bool {
        false
    }
}
