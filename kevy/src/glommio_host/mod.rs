//! The production I/O layer (*host*) on Linux. Each shard runs on a glommio executor or on a plain thread ([`runtime`]).
//!
//! * [`network`]: open connections; [`listener`]: incoming ones; [`connecting`]: outgoing ones;
//! * [`adaptation`]: the number of active shards; [`balance`]: distributing connections among them; [`pinning`]: CPU affinity;
//! * [`mesh`]: messages between shards; [`park`]: sleeping without losing a wake-up;
//! * [`spin`]: busy-polling before a sleep; [`contention`]: detecting a shared core; [`moderation`]: pausing to batch requests;
//!   [`executor`], [`wakeups`]: cooperating with glommio;
//! * [`workers`]: the threads that run jobs; [`priority`]: their scheduling class;
//! * [`disk`], [`syncer`], [`clock`], [`entropy`]: files, fsync, time and randomness; [`probe`]: startup checks of the system.
//!
//! [`GlommioHost`] combines these for one shard. [`waiting`] has its wait loop, and [`spreading`] applies changes of the active shards.

pub(crate) mod adaptation;
pub(crate) mod balance;
pub(crate) mod clock;
pub(crate) mod connecting;
pub(crate) mod contention;
mod count;
pub(crate) mod descriptors;
pub(crate) mod disk;
mod disk_thread;
pub(crate) mod entropy;
pub(crate) mod executor;
pub(crate) mod idleness;
mod keep_alive;
pub(crate) mod listener;
pub(crate) mod mesh;
pub(crate) mod moderation;
pub(crate) mod network;
pub(crate) mod page_cache;
pub(crate) mod park;
mod pinning;
pub(crate) mod priority;
pub(crate) mod probe;
mod read_ahead;
pub(crate) mod runtime;
pub(crate) mod segment;
mod socket;
pub(crate) mod spin;
mod spreading;
mod syncer;
mod uncached;
mod waiting;
mod wakeups;
pub(crate) mod workers;

/// The synchronization types of `park`. `tests/park_model.rs` replaces them with loom's.
mod sync {
    pub(super) use std::sync::atomic::{AtomicBool, AtomicU64, fence};
}

use adaptation::Gauge;
use balance::Balancer;
use clock::HostClock;
use connecting::Connecting;
use contention::Contention;
use disk::GlommioDisk;
use disk_thread::DiskThreads;
use executor::Outstanding;
use kevy_log::{DiskAction, DiskOperation, DiskTask};
use kevy_node::host::{
    ClientFitter, Clock, Event, HangUpProbe, Host, Load, Mesh, Peer, Received, Sent, Slot, Spread,
    Storage, Transport, WaitLimit,
};
use kevy_node::{Message, Task};
use kevy_proto::ids::ShardId;
use kevy_proto::time::Now;
use listener::Listener;
use mesh::MeshPort;
use mio::Poll;
use moderation::Moderation;
use network::{Arrival, ConnectionCount, Incoming, Network};
use pinning::Pinning;
use runtime::Runtime;
use rustix::process::{Resource, getrlimit};
use segment::OpenSegment;
use spin::Spin;
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use syncer::Syncer;
use wakeups::Wakeups;
use workers::Workers;

/// The longest time for which an idle shard sleeps. New work normally wakes it, so this only bounds the delay if a wake-up is
/// lost.
pub(crate) const LONGEST_PARK: Duration = Duration::from_millis(100);

/// The inputs of [`GlommioHost::new`]. Unlike the I/O layer that they build, they can be sent to the shard's thread.
pub(crate) struct HostParts {
    /// Whether the shard runs on glommio or on a plain thread.
    pub(crate) runtime: Runtime,
    /// The shard's epoll instance, through which other threads also wake it.
    pub(crate) poll: Poll,
    pub(crate) idleness: idleness::Idleness,
    /// The sockets this shard accepts from.
    pub(crate) listeners: Vec<Listener>,
    /// The process-wide count of client connections.
    pub(crate) count: ConnectionCount,
    /// Distributes new connections. Set only on shards that accept.
    pub(crate) balancer: Option<Balancer<Incoming>>,
    /// Passes replica connections to the shard that serves them.
    pub(crate) links: Balancer<Arrival>,
    /// Where the shard publishes its load.
    pub(crate) gauge: Gauge,
    /// The core to pin the shard to, as long as no other thread competes for it.
    pub(crate) core: Option<usize>,
    /// How many cores the process may use.
    pub(crate) cores: usize,
    /// The TCP keep-alive time of the shard's outgoing connections, in seconds. 0 disables keep-alive.
    pub(crate) tcp_keepalive: u32,
    /// The shard's message queues to and from the other shards.
    pub(crate) mesh: MeshPort<Message>,
    /// The process's clock.
    pub(crate) clock: HostClock,
    /// Whether there are enough cores to busy-poll before sleeping.
    pub(crate) may_spin: bool,
    /// Whether request routing should assume that there are fewer cores than shards.
    pub(crate) shares_cores: bool,
    /// The data directory, if there is one.
    pub(crate) directory: Option<PathBuf>,
    /// The open log segment, which all shards append to.
    pub(crate) segment: Arc<OpenSegment>,
    pub(crate) workers: Arc<Workers>,
}

/// One shard's access to sockets, files, clocks and the other shards.
pub(crate) struct GlommioHost {
    network: Network,
    mesh: MeshPort<Message>,
    clock: HostClock,
    outstanding: Outstanding,
    wakeups: Wakeups,
    /// File I/O through `io_uring`, if the shard runs on glommio. `disk_threads` do the rest.
    disk: Option<GlommioDisk>,
    disk_threads: Option<DiskThreads>,
    syncer: Option<Syncer>,
    segment: Arc<OpenSegment>,
    workers: Arc<Workers>,
    /// How long to busy-poll for client requests before sleeping.
    client_spin: Spin,
    /// How long to busy-poll for other shards' answers before sleeping.
    answer_spin: Spin,
    /// How long to busy-poll while a sync of the log runs. Such waits are long for a lone writer, and must not shorten `client_spin`.
    sync_spin: Spin,
    contention: Contention,
    pinning: Pinning,
    cores: usize,
    gauge: Gauge,
    /// The number of active shards and this thread's CPU affinity, as last reported to the shard.
    spread: Option<Spread>,
    /// Decides when to pause briefly to batch requests. It is off with fewer cores than shards, where pausing shards would delay each
    /// other.
    moderation: Option<Moderation>,
    /// As `moderation`, while a sync of the log runs. Few requests arrive then if all clients wait for that sync.
    sync_moderation: Option<Moderation>,
    has_reported_stop: bool,
    shares_cores: bool,
    /// The last wait for events found no work ready, so the shard went idle.
    has_slept: bool,
    turn_began: kevy_proto::time::Instant,
    disk_driven: Instant,
}

impl GlommioHost {
    /// Builds a shard's I/O layer. Call it on that shard's thread.
    ///
    /// # Errors
    /// As `epoll_ctl(2)` and `pthread_create(3)`.
    pub(crate) fn new(parts: HostParts) -> io::Result<Self> {
        let outstanding = Outstanding::default();
        let directory = parts.directory.as_deref();
        let connecting = Connecting::new(parts.mesh.bell(), parts.tcp_keepalive);
        let mut network = Network::new(
            parts.poll,
            parts.listeners,
            (parts.count, parts.balancer),
            parts.links,
            connecting,
            parts.mesh.shards(),
        )?;
        network.idleness = parts.idleness;
        Ok(Self {
            disk_threads: directory
                .map(|path| DiskThreads::new(path, Arc::clone(&parts.segment), parts.mesh.bell())),
            disk: directory
                .filter(|_| parts.runtime == Runtime::Glommio)
                .map(|directory| {
                    GlommioDisk::new(directory, Arc::clone(&parts.segment), outstanding.clone())
                }),
            syncer: directory
                .map(|_| Syncer::start(parts.mesh.bell(), &parts.segment.sync_thread))
                .transpose()?,
            segment: parts.segment,
            workers: parts.workers,
            network,
            mesh: parts.mesh,
            clock: parts.clock,
            outstanding,
            wakeups: Wakeups::default(),
            client_spin: Spin::new(parts.may_spin),
            answer_spin: Spin::new(parts.may_spin),
            sync_spin: Spin::new(parts.may_spin),
            contention: Contention::of_this_thread(),
            // Pin this thread to its core only now, so that the helper threads started above do not inherit this thread's affinity.
            pinning: Pinning::new(parts.core),
            gauge: parts.gauge,
            cores: parts.cores,
            spread: None,
            moderation: parts.may_spin.then(Moderation::new),
            sync_moderation: parts.may_spin.then(Moderation::new),
            has_reported_stop: false,
            shares_cores: parts.shares_cores,
            has_slept: false,
            turn_began: parts.clock.monotonic(),
            disk_driven: Instant::now(),
        })
    }

    /// The count of running file operations, which can outlive the host.
    pub(crate) fn outstanding(&self) -> Outstanding {
        self.outstanding.clone()
    }
}

impl Transport for GlommioHost {
    fn poll_events(&mut self, events: &mut Vec<Event>) {
        // Ignore an `epoll_wait` error here. The next call of `wait` gets the same error, and can return it.
        let _ = self.collect(Duration::ZERO, events);
    }

    async fn wait(&mut self, wait_limit: WaitLimit, events: &mut Vec<Event>) -> io::Result<()> {
        self.network.begin_turn();
        if self.outstanding.any() {
            self.drive_disk().await;
        }
        let has_work = wait_limit.none
            || wait_limit.expects_messages
            || wait_limit.deadline <= self.turn_began;
        self.network.idleness.begin_wait(has_work);
        let waited = self.wait_for_events(wait_limit, events).await;
        self.network.idleness.end_wait(!events.is_empty());
        waited
    }

    fn receive_bytes(&mut self, slot: Slot, buffer: &mut [u8]) -> Received {
        self.network.receive(slot, buffer)
    }

    fn peek_bytes(&self, slot: Slot) -> &[u8] {
        self.network.peek(slot)
    }

    fn send_bytes(&mut self, slot: Slot, bytes: &[u8]) -> Sent {
        self.network.send(slot, bytes)
    }

    fn send_slices(&mut self, slot: Slot, slices: &[IoSlice<'_>]) -> Sent {
        self.network.send_slices(slot, slices)
    }

    fn close(&mut self, slot: Slot) {
        self.network.close(slot);
    }

    fn end_output(&mut self, slot: Slot) {
        if let Some(socket) = self.network.socket(slot) {
            // An error means that the peer is gone, which the next read shows.
            let _ = rustix::net::shutdown(socket, rustix::net::Shutdown::Write);
        }
    }

    fn keep_alive(&mut self, slot: Slot, link: kevy_node::host::KeepAlive) {
        if let Some((socket, unread)) = self.network.detach(slot) {
            keep_alive::spawn(socket, link, unread);
        }
    }

    fn pass_on(&mut self, slot: Slot, to: ShardId, peer: Peer) {
        self.network.pass_on(slot, to, peer);
    }

    fn close_at_exit(&mut self, slot: Slot) {
        self.network.close_at_exit(slot);
    }

    fn connect(&mut self, number: u64, address: &str) {
        self.network.connect(number, address);
    }

    fn balance(&mut self, load: Load, leaving: &mut Vec<Slot>) -> Option<Spread> {
        self.follow_controller(load, leaving)
    }

    fn move_connection(&mut self, slot: Slot) -> Option<(ShardId, Slot)> {
        self.network.move_connection(slot)
    }

    fn is_shutdown_forced(&self) -> bool {
        self.has_reported_stop
    }

    fn is_interrupted(&self) -> bool {
        crate::startup::signals::is_interrupted()
    }

    fn shutdown_aborted(&mut self) {
        self.mesh.doorbell().forget_signal();
    }

    fn set_tcp_keepalive(&mut self, seconds: u32) {
        self.network.set_tcp_keepalive(seconds);
    }

    fn stop_accepting(&mut self) {
        self.network.stop_accepting();
    }
}

impl Host for GlommioHost {
    fn client_fitter(&self) -> Option<ClientFitter> {
        Some(ClientFitter::new(|settings| {
            let server = &settings.server;
            probe::fit_clients(server.maxclients, server.threads, settings.replicates())
                .unwrap_or(0)
        }))
    }

    fn hang_up_probe(&self, slot: Slot) -> Option<HangUpProbe> {
        // A weak reference does not keep the connection open.
        let socket = Arc::downgrade(self.network.socket(slot)?);
        Some(HangUpProbe::new(move || {
            (socket.upgrade()).is_none_or(|socket| socket::has_hung_up(&socket))
        }))
    }

    fn has_workers(&self) -> bool {
        true
    }

    fn start_task(&mut self, task: Task) {
        self.workers.start(task, self.mesh.bell());
    }
}

impl Mesh for GlommioHost {
    fn shares_cores(&self) -> bool {
        self.shares_cores
    }

    fn retain_busy(&self, shards: &mut Vec<ShardId>) {
        self.network.idleness.retain_busy(shards);
    }

    fn send_message(&mut self, to: ShardId, message: Message) -> Result<(), Message> {
        self.mesh.send(to, message)
    }

    fn receive_message(&mut self) -> Option<(ShardId, Message)> {
        self.mesh.receive()
    }
}

impl Storage for GlommioHost {
    fn largest_file_bytes(&self) -> u64 {
        getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX)
    }

    fn close_log_files(&mut self) {
        if let Some(disk) = &self.disk {
            disk.close_all();
        }
        if let Some(threads) = &mut self.disk_threads {
            threads.close_all();
        }
    }

    fn poll_ended(&mut self, events: &mut Vec<Event>) {
        if let Some(disk) = &self.disk {
            disk.collect(events);
        }
        if let Some(threads) = &mut self.disk_threads {
            threads.collect(events);
        }
        if let Some(event) = self.syncer.as_mut().and_then(Syncer::poll) {
            // Replies on all shards wait for this fsync result, so handle it first, before a possibly slow request.
            events.insert(0, event);
        }
    }

    fn start_uncached(&mut self, operation: DiskOperation) {
        if let Some(disk) = &self.disk {
            disk.start_uncached(operation);
        } else if let Some(threads) = &mut self.disk_threads {
            threads.begin_uncached(operation);
        }
    }

    fn start(&mut self, operation: DiskOperation) {
        if let Some(syncer) = &mut self.syncer
            && let Some(file) = self.segment.to_sync(&operation)
        {
            let length = if let DiskAction::Cut { length } = operation.action {
                Some(length)
            } else {
                None
            };
            return syncer.sync(file, length);
        }
        let Some(threads) = &mut self.disk_threads else {
            return debug_assert!(false, "a shard without files asks for {operation:?}");
        };
        let Some(operation) = threads.write_short(operation) else {
            return;
        };
        let is_bulk = operation.task == DiskTask::LogWrite || disk_thread::is_bulk(&operation);
        match &self.disk {
            Some(disk) if !is_bulk => disk.start(operation),
            Some(_) | None => threads.begin(operation),
        }
    }
}

impl Clock for GlommioHost {
    fn now(&self) -> Now {
        self.clock.now()
    }

    fn unix_micros(&self) -> i64 {
        self.clock.unix_micros()
    }
}

#[cfg(test)]
mod tests;
