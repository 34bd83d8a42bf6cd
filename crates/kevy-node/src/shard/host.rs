//! The traits through which the node uses the operating system. Two hosts implement them: glommio in production (`kevy`), and turmoil in
//! simulation (`kevy-sim`). No other code of the node touches sockets, files, clocks or entropy.
//!
//! One host value belongs to one shard. [`drive`](crate::drive) owns both and is the only place that awaits.

use crate::base::Injection;
pub use crate::base::{ClientFitter, Clock, ConnectionKind, HangUpProbe, Peer, Slot};
pub use crate::base::{Load, Spread};
use crate::exec::Message;
use crate::jobs::Task;
pub use crate::store::{Garbage, Reclaimer};
pub use kevy_log::Disk;
use kevy_log::{DiskOperation, DiskResult, DiskTask};
pub use kevy_member::KeepAlive;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use std::io::{self, IoSlice};
use std::time::Duration;

/// Everything one shard's driver needs.
pub trait Host: Transport + Mesh + Clock + Storage {
    /// The function that raises the host's connection limit, if the host has a limit. Called once.
    fn client_fitter(&self) -> Option<ClientFitter>;

    /// A probe that notices when the client at `slot` closes its side of the connection.
    fn hang_up_probe(&self, _slot: Slot) -> Option<HangUpProbe> {
        None
    }

    /// Whether the host implements [`Host::start_task`]. Otherwise all commands run on the shards. Called once.
    fn has_workers(&self) -> bool {
        false
    }

    /// Runs `task` on a worker thread, and then wakes this shard. Up to [`worker_count`](crate::jobs::worker_count) tasks of the process
    /// must be able to run at once, and beside them one that [is a replay](Task::is_replay).
    fn start_task(&mut self, _task: Task) {}
}

/// Messages between the shards of one process: bounded queues, first in first out per ordered pair of shards, never lost.
pub trait Mesh {
    /// Queues `message` for `to` and wakes that shard if it sleeps.
    ///
    /// # Errors
    /// Gives the message back if the queue is full; the caller keeps it and stops reading from its clients meanwhile.
    fn send_message(&mut self, to: ShardId, message: Message) -> Result<(), Message>;

    /// The next message for this shard, if there is one.
    fn receive_message(&mut self) -> Option<(ShardId, Message)>;

    /// Whether there are fewer cores than shards. Called once.
    fn shares_cores(&self) -> bool {
        false
    }

    /// Keeps only the `shards` that may have unread input. Does not wake any shard.
    fn retain_busy(&self, _shards: &mut Vec<ShardId>) {}

    /// The simulator's hooks for this shard. Called once.
    fn injection(&mut self) -> Injection {
        Injection::default()
    }
}

/// A source of random seeds for hashers and generators. The simulator derives them from its own seed.
pub trait Entropy {
    /// Returns 64 random bits.
    fn next_u64(&mut self) -> u64;
}

/// An I/O event that the host reports to a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A connection was accepted, or made ([`ConnectionKind::Upstream`]), at `slot`.
    Connected {
        /// The connection's index until it is closed.
        slot: Slot,
        /// The connection's addresses and kind.
        peer: Peer,
    },
    /// An outgoing connection could not be opened.
    NotConnected {
        /// The number that was passed to [`Transport::connect`].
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
    /// A disk operation has completed.
    Disk {
        /// What the operation was for.
        task: DiskTask,
        /// The result of the operation.
        result: DiskResult,
    },
}

/// The result of [`Transport::receive_bytes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// That many bytes (at least 1) are in the buffer.
    Bytes(usize),
    /// No bytes are available now. An [`Event::Readable`] will follow when some arrive.
    Nothing,
    /// The peer is gone or has closed its side.
    Closed,
}

/// The result of [`Transport::send_bytes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// This many bytes were accepted, possibly 0. After a partial send, an [`Event::Writable`] will follow.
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
    /// The shard has work left, so the host must collect events without blocking.
    pub none: bool,
    /// The latest time to return.
    pub deadline: Instant,
    /// Replies from other shards are outstanding, so it is worth polling a little longer before sleeping.
    pub expects_messages: bool,
}

/// The connections of one shard, non-blocking.
pub trait Transport {
    /// Waits for an event, a message from another shard, or the deadline in `wait_limit`, and appends the events.
    ///
    /// # Errors
    /// Only for fatal faults, such as a broken poller. The fault of a single connection is reported when it is read.
    fn wait(
        &mut self,
        wait_limit: WaitLimit,
        events: &mut Vec<Event>,
    ) -> impl Future<Output = io::Result<()>>;

    /// Appends the pending events without waiting. It is used during a slow script. A host may instead leave the events
    /// for [`Transport::wait`].
    fn poll_events(&mut self, _events: &mut Vec<Event>) {}

    /// Reads what has arrived on `slot` into `buffer`.
    fn receive_bytes(&mut self, slot: Slot, buffer: &mut [u8]) -> Received;

    /// The first bytes that [`Transport::receive_bytes`] will give, if the host has them already. Only a hint.
    fn peek_bytes(&self, _slot: Slot) -> &[u8] {
        &[]
    }

    /// Sends as much of `bytes` as possible without blocking.
    fn send_bytes(&mut self, slot: Slot, bytes: &[u8]) -> Sent;

    /// The vectored form of [`Transport::send_bytes`].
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

    /// Closes the connection: the peer sees the end of the stream after what was sent. The slot is free from the next event-loop
    /// iteration on.
    fn close(&mut self, slot: Slot);

    /// Closes only the sending side of a connection that has nothing left to send. This may be repeated.
    fn end_output(&mut self, slot: Slot);

    /// As [`Transport::close`], but the peer sees the end of the stream only when the process has ended.
    fn close_at_exit(&mut self, slot: Slot) {
        self.close(slot);
    }

    /// Takes over a connection to another member, and exchanges pings on it through `link` even while the shards are busy. The slot is
    /// free from the next event-loop iteration on. The default closes the connection, in which case a slow command can cause a failover.
    fn keep_alive(&mut self, slot: Slot, _link: KeepAlive) {
        self.close(slot);
    }

    /// Moves the connection to shard `to`, which gets an [`Event::Connected`] with `peer`. The connection has no unread input. The slot
    /// is free from the next event-loop iteration on. The default closes the connection, so that replicas must use a replication port.
    fn pass_on(&mut self, slot: Slot, _to: ShardId, _peer: Peer) {
        self.close(slot);
    }

    /// Receives the shard's load after each event-loop iteration and during long ones, and appends the connections that should move to
    /// another shard. Returns the set of active shards if it has changed.
    fn balance(&mut self, _load: Load, _leaving: &mut Vec<Slot>) -> Option<Spread> {
        None
    }

    /// Moves a connection that [`Transport::balance`] has selected to another shard. Returns that shard and the connection's new slot, or
    /// `None` if it stays. No [`Event::Connected`] is reported. The old slot is free from the next event-loop iteration on.
    fn move_connection(&mut self, _slot: Slot) -> Option<(ShardId, Slot)> {
        None
    }

    /// Begins to connect to `address`: `host:port`, where the host is a name, an IPv4 address or an IPv6 address in brackets.
    /// It ends as [`Event::Connected`] with [`ConnectionKind::Upstream`] of `number`, or as [`Event::NotConnected`], within
    /// [`CONNECT_TIMEOUT`].
    fn connect(&mut self, number: u64, address: &str);

    /// Whether [`Event::ShutdownRequested`] must not wait for replicas, because another shard has ended.
    fn is_shutdown_forced(&self) -> bool {
        false
    }

    /// Whether the signal behind [`Event::ShutdownRequested`] was SIGINT rather than SIGTERM.
    fn is_interrupted(&self) -> bool {
        false
    }

    /// Called on shard 0 when a shutdown was aborted. The host must treat the next signal as the first again.
    fn shutdown_aborted(&mut self) {}

    /// Sets `tcp-keepalive` for new connections.
    fn set_tcp_keepalive(&mut self, _seconds: u32) {}

    /// Stops accepting connections, replicas' too, for a clean shutdown.
    fn stop_accepting(&mut self);
}

/// Asynchronous access to the files of the data directory while the shard is running.
pub trait Storage {
    /// Starts `operation`, whose result arrives as [`Event::Disk`]. Operations on one file do not overlap, except that a sync may run
    /// alongside writes; it covers the writes that completed before it began. Any shard may write and sync the log, with one write and one
    /// sync at a time. A log sync's result may be reported to any shard, so that a slow command does not delay it.
    fn start(&mut self, operation: DiskOperation);

    /// As [`Storage::start`], for the background check of the data files. A read should bypass the page cache; its offset
    /// and length are multiples of 4 KiB. A bad sector is reported as [`io::ErrorKind::InvalidData`].
    fn start_uncached(&mut self, operation: DiskOperation) {
        self.start(operation);
    }

    /// Appends the results of operations that have already completed, so that the replies that wait for them are sent in the same
    /// event-loop iteration. A host may leave them for [`Transport::wait`].
    fn poll_ended(&mut self, _events: &mut Vec<Event>) {}

    /// Tells the host that the log is closed and has no operation in flight, so that it can close cached files.
    fn close_log_files(&mut self) {}

    /// The maximum size of a file, in bytes. Called once.
    fn largest_file_bytes(&self) -> u64 {
        u64::MAX
    }
}
