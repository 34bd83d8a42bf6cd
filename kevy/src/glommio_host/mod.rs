//! The host in production: one glommio executor per shard, on Linux, or one plain thread ([`runtime`]).
//!
//! * [`network`]: connections; [`listener`]: where they come from; [`connecting`]: those that a shard asks for;
//! * [`mesh`]: messages between shards; [`park`]: how none is missed by a shard that sleeps;
//! * [`spin`]: how long to poll before sleeping; [`contention`]: when not to; [`moderation`]: when to pause instead;
//!   [`executor`], [`wakeups`]: getting along with glommio;
//! * [`disk`], [`syncer`], [`clock`], [`entropy`]: the rest of the machine; [`probe`]: what it must be able to do.
//!
//! [`GlommioHost`] joins them for one shard, and decides how to wait.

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
mod keep_alive;
pub(crate) mod listener;
pub(crate) mod mesh;
pub(crate) mod moderation;
pub(crate) mod network;
pub(crate) mod park;
pub(crate) mod probe;
mod read_ahead;
pub(crate) mod runtime;
pub(crate) mod segment;
mod socket;
pub(crate) mod spin;
mod syncer;
mod uncached;
mod wakeups;

use balance::Balancer;
use clock::HostClock;
use connecting::Connecting;
use contention::Contention;
use disk::GlommioDisk;
use disk_thread::DiskThread;
use executor::Outstanding;
use futures_lite::future::or;
use kevy_node::host::{
    Clock, Event, FitClients, Mesh, Patience, ProxySync, Received, Sent, Slot, Storage, Transport,
};
use kevy_node::log::DiskOperation;
use kevy_node::message::Message;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Now;
use listener::Listener;
use mesh::MeshPort;
use mio::Poll;
use moderation::Moderation;
use network::{Arrival, ConnectionCount, Network};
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

/// Longest sleep. Doorbells make it needless; it bounds what a fault in them could cost.
pub(crate) const LONGEST_PARK: Duration = Duration::from_millis(100);
/// How often a busy shard drives glommio's rings at most: each time costs system calls.
const DISK_INTERVAL: Duration = Duration::from_micros(200);
/// Which part of a long turn's time a shard then waits for an operation on a file.
const DISK_SHARE: u32 = 16;
/// How long it waits for that at most.
const LONGEST_DISK_WAIT: Duration = Duration::from_millis(5);
/// How often the mesh is looked at for each look at the poller, which is a system call.
const MESH_LOOKS_PER_SPIN: u32 = 8;

/// What a shard's host is made of before it is on its executor. It can go to another thread; the host cannot.
pub(crate) struct HostParts {
    /// What the shard runs on.
    pub(crate) runtime: Runtime,
    /// The poller that the shard's doorbell rings.
    pub(crate) poll: Poll,
    /// The sockets this shard accepts from.
    pub(crate) listeners: Vec<Listener>,
    /// The connections of the process's clients.
    pub(crate) count: ConnectionCount,
    /// Set if it is one of several shards that accept.
    pub(crate) balancer: Option<Balancer<Arrival>>,
    /// After how much silence a connection that the shard asks for is probed, in seconds; 0: never.
    pub(crate) tcp_keepalive: u32,
    /// The shard's end of the mesh.
    pub(crate) mesh: MeshPort<Message>,
    /// The process's clock.
    pub(crate) clock: HostClock,
    /// Whether there are enough cores to poll at all.
    pub(crate) may_spin: bool,
    /// The data directory, if there is one.
    pub(crate) directory: Option<PathBuf>,
    /// The end of this shard's log.
    pub(crate) segment: Arc<OpenSegment>,
    /// Those of all shards.
    pub(crate) segments: Arc<[Arc<OpenSegment>]>,
}

/// One shard's host.
pub(crate) struct GlommioHost {
    network: Network,
    mesh: MeshPort<Message>,
    clock: HostClock,
    outstanding: Outstanding,
    wakeups: Wakeups,
    /// At most one of these two.
    disk: Option<GlommioDisk>,
    disk_thread: Option<DiskThread>,
    syncer: Option<Syncer>,
    segment: Arc<OpenSegment>,
    segments: Arc<[Arc<OpenSegment>]>,
    /// What was learned of waiting for clients.
    client_spin: Spin,
    /// What was learned of waiting for other shards' answers.
    answer_spin: Spin,
    contention: Contention,
    /// None with fewer cores than shards: they would wait for each other.
    moderation: Option<Moderation>,
    has_reported_stop: bool,
    turn_began: Instant,
    disk_driven: Instant,
}

impl GlommioHost {
    /// Builds the host on its executor.
    ///
    /// # Errors
    /// As `epoll_ctl(2)` and `pthread_create(3)`.
    pub(crate) fn new(parts: HostParts) -> io::Result<Self> {
        let outstanding = Outstanding::default();
        let directory = parts.directory.as_deref();
        let connecting = Connecting::new(parts.mesh.bell(), parts.tcp_keepalive);
        Ok(Self {
            disk_thread: directory
                .filter(|_| parts.runtime == Runtime::Threads)
                .map(|path| DiskThread::start(path, Arc::clone(&parts.segment), parts.mesh.bell()))
                .transpose()?,
            disk: directory
                .filter(|_| parts.runtime == Runtime::Glommio)
                .map(|directory| {
                    GlommioDisk::new(directory, Arc::clone(&parts.segment), outstanding.clone())
                }),
            syncer: directory
                .map(|_| Syncer::start(parts.mesh.bell(), &parts.segment))
                .transpose()?,
            segment: parts.segment,
            segments: parts.segments,
            network: Network::new(
                parts.poll,
                parts.listeners,
                (parts.count, parts.balancer),
                connecting,
                parts.mesh.shards(),
            )?,
            mesh: parts.mesh,
            clock: parts.clock,
            outstanding,
            wakeups: Wakeups::default(),
            client_spin: Spin::new(parts.may_spin),
            answer_spin: Spin::new(parts.may_spin),
            contention: Contention::of_this_thread(),
            moderation: parts.may_spin.then(Moderation::new),
            has_reported_stop: false,
            turn_began: Instant::now(),
            disk_driven: Instant::now(),
        })
    }

    /// Collects what there is, waiting for the poller at most `timeout`; whether there is something to do.
    fn collect(&mut self, timeout: Duration, events: &mut Vec<Event>) -> io::Result<bool> {
        self.network.collect(timeout, events)?;
        self.poll_ended(events);
        if !self.has_reported_stop && self.mesh.doorbell().stop_requested() {
            self.has_reported_stop = true;
            events.push(Event::ShutdownRequested);
        }
        if self.mesh.doorbell().take_signal() {
            events.push(Event::ShutdownRequested);
        }
        Ok(!events.is_empty() || self.mesh.has_messages())
    }

    /// Advances operations on files, which a shard that never sleeps would starve.
    async fn drive_disk(&mut self) {
        let begin = Instant::now();
        if begin - self.disk_driven < DISK_INTERVAL {
            return;
        }
        self.wakeups.arm();
        executor::give_way().await;
        // An operation is several round trips through the ring. After a long turn they get a share of the time, not a turn each.
        let share = ((begin - self.turn_began) / DISK_SHARE).min(LONGEST_DISK_WAIT);
        if share >= DISK_INTERVAL
            && self.outstanding.any()
            && let Some(disk) = &self.disk
        {
            or(disk.next_end(), glommio::timer::sleep(share)).await;
        }
        self.disk_driven = Instant::now();
    }

    async fn wait_for_events(
        &mut self,
        patience: Patience,
        events: &mut Vec<Event>,
    ) -> io::Result<()> {
        if self.collect(Duration::ZERO, events)? || patience.none || self.pause(patience, events)? {
            return Ok(());
        }
        let begin = Instant::now();
        let (found, spun) = self.spin(patience, events)?;
        if found {
            return Ok(());
        }
        loop {
            let left = patience.deadline - self.clock.monotonic();
            if left.is_zero() || self.park(left, events).await? {
                break;
            }
        }
        let waited = begin.elapsed();
        self.spin_for(patience).slept(spun, waited);
        Ok(())
    }

    fn awaits_disk(&self) -> bool {
        self.outstanding.any()
            || self.disk_thread.as_ref().is_some_and(DiskThread::is_busy)
            || self.syncer.as_ref().is_some_and(Syncer::is_busy)
    }

    fn spin_for(&mut self, patience: Patience) -> &mut Spin {
        if patience.expects_messages {
            &mut self.answer_spin
        } else {
            &mut self.client_spin
        }
    }

    /// Polls for as long as that has been paying lately; whether there is something to do now, and how long it took.
    fn spin(
        &mut self,
        patience: Patience,
        events: &mut Vec<Event>,
    ) -> io::Result<(bool, Duration)> {
        let begin = self.clock.monotonic();
        let budget = self.spin_for(patience).begin();
        // glommio's operations end only by giving way to it, and a sync may need this core.
        if self.awaits_disk() {
            return Ok((false, Duration::ZERO));
        }
        if budget.is_zero() || self.contention.is_contended(begin.nanos) {
            return Ok((false, Duration::ZERO));
        }
        let mut now = begin;
        while now - begin < budget {
            if self.mesh_speaks() || self.collect(Duration::ZERO, events)? {
                self.spin_for(patience).found();
                return Ok((true, now - begin));
            }
            now = self.clock.monotonic();
        }
        Ok((false, now - begin))
    }

    /// Lets requests gather if that has been paying lately; whether there is something to do now.
    fn pause(&mut self, patience: Patience, events: &mut Vec<Event>) -> io::Result<bool> {
        let is_awaited = patience.expects_messages || self.awaits_disk();
        let Some(moderation) = &mut self.moderation else {
            return Ok(false);
        };
        let now = self.clock.monotonic();
        let is_awaited = is_awaited || patience.deadline <= now;
        if is_awaited || !self.contention.is_contended(now.nanos) || !moderation.begin() {
            return Ok(false);
        }
        std::thread::sleep(moderation::PAUSE);
        self.network.collect(Duration::ZERO, events)?;
        moderation.gathered(events.len());
        Ok(!events.is_empty())
    }

    fn mesh_speaks(&self) -> bool {
        (0..MESH_LOOKS_PER_SPIN).any(|_| {
            std::hint::spin_loop();
            self.mesh.has_messages()
        })
    }

    /// Sleeps once, until something happens or `timeout` is over; whether there is something to do.
    async fn park(&mut self, timeout: Duration, events: &mut Vec<Event>) -> io::Result<bool> {
        let timeout = timeout.min(LONGEST_PARK);
        self.mesh.doorbell().flag().announce();
        let woken = if self.mesh.has_messages() {
            Ok(true)
        } else if self.outstanding.any() {
            self.park_in_glommio(timeout, events).await
        } else {
            self.collect(timeout, events)
        };
        self.mesh.doorbell().flag().withdraw();
        woken
    }

    async fn park_in_glommio(
        &mut self,
        timeout: Duration,
        events: &mut Vec<Event>,
    ) -> io::Result<bool> {
        self.wakeups.arm();
        let readiness = self.network.readiness();
        let sleep = async {
            match readiness {
                Ok(readiness) => executor::sleep_until_readable(readiness, timeout).await,
                // No descriptor is left to await the poller with, so it is polled.
                Err(_) => glommio::timer::sleep(timeout.min(DISK_INTERVAL)).await,
            }
        };
        match &self.disk {
            Some(disk) => or(disk.ended(), sleep).await,
            None => sleep.await,
        }
        self.collect(Duration::ZERO, events)
    }
}

impl Transport for GlommioHost {
    fn poll_events(&mut self, events: &mut Vec<Event>) {
        // A broken poller shows when it is waited for.
        let _ = self.collect(Duration::ZERO, events);
    }

    async fn wait(&mut self, patience: Patience, events: &mut Vec<Event>) -> io::Result<()> {
        self.network.begin_turn();
        if self.outstanding.any() {
            self.drive_disk().await;
        }
        let waited = self.wait_for_events(patience, events).await;
        self.turn_began = Instant::now();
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

    fn keep_alive(&mut self, slot: Slot, link: kevy_node::host::KeepAlive) {
        if let Some((socket, unread)) = self.network.detach(slot) {
            keep_alive::spawn(socket, link, unread);
        }
    }

    fn close_at_exit(&mut self, slot: Slot) {
        self.network.close_at_exit(slot);
    }

    fn connect(&mut self, number: u64, address: &str) {
        self.network.connect(number, address);
    }

    fn client_fitter(&self) -> Option<FitClients> {
        Some(|settings| {
            let server = &settings.server;
            probe::fit_clients(server.maxclients, server.threads, settings.replicates())
                .unwrap_or(0)
        })
    }

    fn is_shutdown_forced(&self) -> bool {
        self.has_reported_stop
    }

    fn shutdown_aborted(&mut self) {
        self.mesh.doorbell().forget_signal();
    }

    fn stop_accepting(&mut self) {
        self.network.stop_accepting();
    }
}

impl Mesh for GlommioHost {
    fn shares_cores(&self) -> bool {
        self.moderation.is_none()
    }

    fn send_message(&mut self, to: ShardId, message: Message) -> Result<(), Message> {
        self.mesh.send(to, message)
    }

    fn receive_message(&mut self) -> Option<(ShardId, Message)> {
        self.mesh.receive()
    }
}

impl Storage for GlommioHost {
    fn sync_for(&mut self, request: ProxySync) {
        self.segments[request.owner().index()].sync_for(request);
    }

    fn largest_file_bytes(&self) -> u64 {
        getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX)
    }

    fn write_for(&mut self, owner: ShardId, operation: &DiskOperation) -> bool {
        let segment = &self.segments[owner.index()];
        let written = match (&self.disk, &self.disk_thread) {
            (Some(disk), _) => disk.write_to(segment, operation),
            (None, thread) => thread
                .as_ref()
                .and_then(|of| of.write_to(segment, operation)),
        };
        matches!(written, Some(Ok(())))
    }

    fn close_log_files(&mut self) {
        if let Some(disk) = &self.disk {
            disk.close_all();
        } else if let Some(thread) = &self.disk_thread {
            thread.close_all();
        }
    }

    fn await_sync(&mut self) {
        if let Some(syncer) = &mut self.syncer {
            syncer.wait();
        }
    }

    fn poll_ended(&mut self, events: &mut Vec<Event>) {
        if let Some(disk) = &self.disk {
            disk.collect(events);
        } else if let Some(thread) = &mut self.disk_thread {
            thread.collect(events);
        }
        if let Some(event) = self.syncer.as_mut().and_then(Syncer::poll) {
            events.push(event);
        }
    }

    fn start_uncached(&mut self, operation: DiskOperation) {
        if let Some(disk) = &self.disk {
            disk.start_uncached(operation);
        } else if let Some(thread) = &mut self.disk_thread {
            thread.begin_uncached(operation);
        }
    }

    fn start(&mut self, operation: DiskOperation) {
        if let Some(syncer) = &mut self.syncer
            && let Some(file) = self.segment.to_sync(&operation)
        {
            return syncer.sync(file);
        }
        match (&self.disk, &mut self.disk_thread) {
            (Some(disk), _) => disk.start(operation),
            (None, Some(thread)) => thread.begin(operation),
            (None, None) => debug_assert!(false, "a shard without files asks for {operation:?}"),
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
