//! The event loop that connects a [`Shard`] to its [`Host`]. It is the only async code of a running node.
//!
//! Each iteration (a *turn*) waits for events and passes them to the shard, which makes all decisions. The loop then
//! drains the shard's output: first messages, so that other shards start early, then disk writes, then replies.

mod sending;
mod while_busy;

use super::Shard;
use super::host::{Event, Received, WaitLimit};
use super::memory::RELEASE_INTERVAL;
use super::shutdown::SHUTDOWN_GRACE;
use crate::base::Slot;
use crate::exec::{BATCH_KEYS, Shared};
use crate::shard::host::Host;
use kevy_log::{DiskOperation, DiskTask};
use kevy_proto::time::Instant;
use sending::{send, send_replies};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// Size of the buffer that bytes are read into, one per shard. A request that arrives whole is executed from there.
pub(crate) const READ_BUFFER_BYTES: usize = 256 * 1024;
/// How many buffers are read from one connection before the others get their turn.
pub(crate) const READS_PER_TURN: usize = 2;
/// How many messages are handled before connections get their turn again.
pub(crate) const MESSAGES_PER_TURN: usize = 1024;
/// After a read of this many bytes the shard lets the host rebalance connections, since a turn of deep pipelines can take long.
const LONG_READ_BYTES: usize = 4096;
/// The most log writes before replies are sent: one for this shard's commits, and one for those that other shards made meanwhile.
const WRITES_PER_TURN: usize = 2;

/// Runs `shard` on `host` until it has shut down. Calls `on_open` once it serves clients.
///
/// # Errors
/// If [`Transport::wait`](crate::host::Transport::wait) fails, or the shard cannot load or write its data. A request to
/// restart the shards is returned as a [`Restart`](crate::Restart) error.
#[expect(
    clippy::await_holding_refcell_ref,
    reason = "while the host waits nothing else asks it for anything"
)]
pub async fn drive<H: Host + 'static>(
    mut shard: Shard,
    host: H,
    on_open: impl FnOnce(),
) -> io::Result<()> {
    let mut driver = Driver::new();
    let host = Rc::new(RefCell::new(host));
    while_busy::serve_while_busy(&mut shard, &host, &driver.pending);
    shard.exec.allow_attachments();
    shard.jobs.enable(host.borrow().has_workers());
    shard.set_shares_cores(host.borrow().shares_cores());
    shard.env.set_clock(host.clone());
    shard.watch_hang_ups(Rc::clone(&host));
    shard.env.set_client_fitter(host.borrow().client_fitter());
    shard
        .durability
        .limit_files(host.borrow().largest_file_bytes());
    shard.env.inject(host.borrow_mut().injection());
    driver.balance(&mut shard, &host);
    let mut on_open = Some(on_open);
    let mut tcp_keepalive = shard.env.settings().server.tcp_keepalive;
    let _ending = (shard.id().index() == 0).then(|| Ending(Arc::clone(&shard.shared)));
    while !shard.has_finished() {
        let wait_limit = WaitLimit {
            none: driver.has_work_left,
            deadline: shard.deadline(),
            expects_messages: shard.expects_messages() || shard.durability.awaits_log_writes(),
        };
        host.borrow_mut()
            .wait(wait_limit, &mut driver.events)
            .await?;
        driver.turn(&mut shard, &host);
        driver.balance(&mut shard, &host);
        driver.release_buffer_if_due(&shard);
        if let Some(operation) = shard.durability.poll_scrub() {
            driver.operations += 1;
            host.borrow_mut().start_uncached(operation);
        }
        if let Some(failure) = shard.failure() {
            return Err(io::Error::other(failure.to_owned()));
        }
        if !shard.is_loading()
            && let Some(on_open) = on_open.take()
        {
            on_open();
        }
        if std::mem::take(&mut shard.lifecycle.stop_flags.is_aborted) {
            host.borrow_mut().shutdown_aborted();
        }
        if let seconds = shard.env.settings().server.tcp_keepalive
            && std::mem::replace(&mut tcp_keepalive, seconds) != seconds
        {
            host.borrow_mut().set_tcp_keepalive(seconds);
        }
        if std::mem::take(&mut shard.lifecycle.has_ended_log) {
            host.borrow_mut().close_log_files();
        }
        if shard.is_shutting_down() {
            host.borrow_mut().stop_accepting();
            shard.env.keep_alives().stop();
        }
    }
    let Some(restart) = shard.shared.restart.get() else {
        return Ok(());
    };
    driver.await_operations(&mut *host.borrow_mut()).await?;
    Err(io::Error::other(restart.clone()))
}

/// A drop guard that tells the other shards that shard 0 has exited. They keep running until then, because shard 0 closes the log.
struct Ending(Arc<Shared>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.has_lost_shard.store(true, SeqCst);
    }
}

/// The state of the event loop.
struct Driver {
    events: Vec<Event>,
    buffer: Box<[u8]>,
    /// When to return the pages of `buffer` that long reads have touched to the operating system.
    release_at: Option<Instant>,
    /// Connections that had more bytes than one event-loop iteration reads.
    unread: VecDeque<Slot>,
    /// Connections that the host wants on another shard. Empty between uses; kept to reuse the allocation.
    leaving: Vec<Slot>,
    has_work_left: bool,
    /// The number of disk operations in flight whose results will come to this shard.
    operations: usize,
    /// The unhandled events. They are shared, so that they can be handled during a slow script too.
    pending: Pending,
}

/// Events that have not been handled.
type Pending = Rc<RefCell<VecDeque<Event>>>;

impl Driver {
    fn new() -> Self {
        let buffer = vec![0; READ_BUFFER_BYTES].into_boxed_slice();
        Self {
            events: Vec::new(),
            buffer,
            release_at: None,
            unread: VecDeque::new(),
            leaving: Vec::new(),
            has_work_left: false,
            operations: 0,
            pending: Pending::default(),
        }
    }

    // `perfgate --instructions` measures this function by name, including its callees.
    #[inline(never)]
    fn turn<H: Host>(&mut self, shard: &mut Shard, host: &RefCell<H>) {
        // Queue the events first: any handler may run into a slow script, during which the rest are served from that queue.
        self.queue_events();
        shard.note_polled();
        let now = host.borrow().now();
        shard.handle_time(now);
        shard.expect_reads(self.pending.borrow().len());
        for _ in 0..self.unread.len() {
            if let Some(slot) = self.unread.pop_front() {
                self.read(shard, host, slot);
            }
        }

        for handled in 0.. {
            if handled % BATCH_KEYS == 0 {
                self.prefetch(shard, host);
            }
            let Some(event) = self.next_event(|_| true) else {
                break;
            };
            self.handle(shard, host, event);
        }
        shard.expect_reads(0);
        shard.submit_batch();
        send_messages(shard, host);
        let messages_left = take_messages(shard, host);
        while let Some(slot) = shard.poll_readable() {
            self.read(shard, host, slot);
        }
        let moves_left = shard.clients.has_leaving()
            && shard.move_sessions(|slot| host.borrow_mut().move_connection(slot));
        shard.note_read(|shards| host.borrow().retain_busy(shards));
        shard.replicate();
        let writes_left = self.write_log(shard, host, |_| true);
        while let Some((number, address)) = shard.poll_connect() {
            host.borrow_mut().connect(number, &address);
        }

        let blocked = send_messages(shard, host);
        send_replies(shard, host);
        // Clients count as waiting only once their replies have reached the gate, so the sync that has waited for them can begin only now.
        let writes_left = writes_left
            | (shard.durability.report_waiters() && self.write_log(shard, host, |_| true));
        while let Some(task) = shard.jobs.poll_task() {
            host.borrow_mut().start_task(task);
        }
        shard.end_turn();
        self.has_work_left = messages_left
            || writes_left
            || blocked
            || moves_left
            || !self.unread.is_empty()
            || !self.pending.borrow().is_empty()
            || shard.has_output()
            || shard.has_readable();
    }

    /// Reports the shard's load to the host, and applies the host's decisions on active shards and connection moves.
    #[inline]
    fn balance<H: Host>(&mut self, shard: &mut Shard, host: &RefCell<H>) {
        if let Some(spread) = host.borrow_mut().balance(shard.load(), &mut self.leaving) {
            shard.env.set_spread(spread);
        }
        while let Some(slot) = self.leaving.pop() {
            shard.clients.ask_to_leave(slot);
            self.has_work_left = true;
        }
    }

    #[inline]
    fn release_buffer_if_due(&mut self, shard: &Shard) {
        if (self
            .release_at
            .take_if(|at| *at <= shard.env.now().monotonic))
        .is_some()
            && let Some(reclaimer) = shard.stores.reclaimer()
        {
            reclaimer.discard(&mut self.buffer[LONG_READ_BYTES..]);
        }
    }

    /// Prefetches the keys that the next connections ask for.
    #[inline]
    fn prefetch<H: Host>(&self, shard: &mut Shard, host: &RefCell<H>) {
        let pending = self.pending.borrow();
        if pending.len() > 1 {
            let host = host.borrow();
            shard.prefetch_inputs(pending.iter().take(BATCH_KEYS).filter_map(|event| {
                let &Event::Readable(slot) = event else {
                    return None;
                };
                Some((slot, host.peek_bytes(slot)))
            }));
        }
    }

    /// Starts the due disk operations, after waking the other shards so that they work meanwhile. Handles the pending
    /// events that `is_due` selects. Returns whether more operations may be due.
    ///
    /// No other shard can write the log until a write's completion is handled, so that must not wait for the next loop iteration.
    fn write_log<H: Host>(
        &mut self,
        shard: &mut Shard,
        host: &RefCell<H>,
        is_due: fn(&Event) -> bool,
    ) -> bool {
        for round in 0..WRITES_PER_TURN {
            send_messages(shard, host);
            if !self.start_operations(shard, host) && round > 0 {
                return false;
            }
            host.borrow_mut().poll_ended(&mut self.events);
            let has_ended = !self.events.is_empty();
            self.queue_events();
            while let Some(event) = self.next_event(is_due) {
                self.handle(shard, host, event);
            }
            if !has_ended {
                return false;
            }
            shard.replicate();
        }
        true
    }

    #[inline]
    fn queue_events(&mut self) {
        if self.events.is_empty() {
            return;
        }
        // A single event is the usual case, and is cheaper to move with `pop` than with `drain`.
        if self.events.len() > 1 {
            self.pending.borrow_mut().extend(self.events.drain(..));
        } else if let Some(event) = self.events.pop() {
            self.pending.borrow_mut().push_back(event);
        }
    }

    /// Writes the log between two socket reads, so that large commits are copied while in the CPU cache, and no buffer grows.
    fn write_log_early<H: Host>(&mut self, shard: &mut Shard, host: &RefCell<H>) {
        shard.replicate();
        self.write_log(shard, host, |event| matches!(event, Event::Disk { .. }));
    }

    /// Starts the disk operations that are due. Returns whether there were any.
    fn start_operations<H: Host>(&mut self, shard: &mut Shard, host: &RefCell<H>) -> bool {
        let mut has_started = false;
        while let Some(operation) = shard.poll_disk() {
            self.operations += usize::from(ends_here(operation.task));
            start_operation(shard, host, operation);
            has_started = true;
        }
        has_started
    }

    /// Waits for all disk operations before a restart, so that none reaches the directory after it is reopened.
    async fn await_operations(&mut self, host: &mut impl Host) -> io::Result<()> {
        self.events.extend(self.pending.take());
        loop {
            self.operations -= self
                .events
                .drain(..)
                .filter(|event| matches!(event, Event::Disk { task, .. } if ends_here(*task)))
                .count();
            if self.operations == 0 {
                return Ok(());
            }
            while host.receive_message().is_some() {}
            let wait_limit = WaitLimit {
                none: false,
                deadline: host.now().monotonic + SHUTDOWN_GRACE,
                expects_messages: false,
            };
            host.wait(wait_limit, &mut self.events).await?;
        }
    }

    #[inline]
    fn next_event(&self, is_due: fn(&Event) -> bool) -> Option<Event> {
        let mut pending = self.pending.borrow_mut();
        match pending.iter().position(is_due)? {
            0 => pending.pop_front(),
            at => pending.remove(at),
        }
    }

    fn handle<H: Host>(&mut self, shard: &mut Shard, host: &RefCell<H>, event: Event) {
        match event {
            Event::Connected { slot, peer } => shard.handle_connected(slot, peer),
            Event::NotConnected { number, reason } => shard.handle_not_connected(number, &reason),
            Event::Readable(slot) => self.read(shard, host, slot),
            Event::Writable(slot) => send(shard, host, slot),
            Event::ShutdownRequested if host.borrow().is_shutdown_forced() => {
                shard.handle_shutdown();
            }
            Event::ShutdownRequested => shard.request_shutdown(host.borrow().is_interrupted()),
            Event::Disk { task, result } => {
                self.operations -= usize::from(ends_here(task));
                shard.handle_disk(task, result);
            }
        }
    }

    /// Reads `slot` until the socket is drained, the session applies backpressure, or `READS_PER_TURN` is reached.
    fn read<H: Host>(&mut self, shard: &mut Shard, host: &RefCell<H>, slot: Slot) {
        for _ in 0..READS_PER_TURN {
            if !shard.wants_bytes(slot) {
                return;
            }
            let received = host.borrow_mut().receive_bytes(slot, &mut self.buffer);
            match received {
                Received::Bytes(count) => {
                    shard.handle_bytes(slot, &self.buffer[..count]);
                    if shard.has_own_parts() || shard.awaits_parts() {
                        exchange_parts(shard, host);
                    }
                    if shard.stores.take_large_commits() {
                        self.write_log_early(shard, host);
                    }
                    if shard.has_large_output(slot) {
                        send(shard, host, slot);
                    }
                    if count >= LONG_READ_BYTES {
                        self.release_at
                            .get_or_insert(shard.env.now().monotonic + RELEASE_INTERVAL);
                        self.balance(shard, host);
                    }
                    // A short read has drained the socket, so another read would find nothing.
                    if count < self.buffer.len() {
                        return;
                    }
                }
                Received::Nothing => return,
                Received::Closed => return shard.handle_disconnected(slot),
            }
        }
        // Readiness is edge-triggered, so a connection with input left has to be remembered.
        if !self.unread.contains(&slot) {
            self.unread.push_back(slot);
        }
    }
}

/// Whether an operation's result is delivered to the shard that started it. The result of a log sync may go to any shard.
fn ends_here(task: DiskTask) -> bool {
    task != DiskTask::LogSync
}

/// Starts a disk operation. The call may block on a hung disk, so the threads that ping other members are told of it.
#[inline]
fn start_operation<H: Host>(shard: &Shard, host: &RefCell<H>, operation: DiskOperation) {
    let (keep_alives, id) = (shard.env.keep_alives(), shard.id().index());
    keep_alives.note_disk_call(id, true);
    host.borrow_mut().start(operation);
    keep_alives.note_disk_call(id, false);
}

/// Between two reads: wakes the shards that have batched requests queued, and runs those for this shard's store.
#[inline(never)]
fn exchange_parts<H: Host>(shard: &mut Shard, host: &RefCell<H>) {
    send_messages(shard, host);
    if shard.has_own_parts() && shard.try_run_parts(shard.id()) {
        send_messages(shard, host);
        shard.handle_local();
    }
}

/// Delivers incoming messages from other shards. Returns whether more may be queued.
fn take_messages<H: Host>(shard: &mut Shard, host: &RefCell<H>) -> bool {
    for _ in 0..MESSAGES_PER_TURN {
        let received = host.borrow_mut().receive_message();
        let Some((from, message)) = received else {
            return false;
        };
        shard.deliver(from, message);
    }
    true
}

/// Sends the outgoing messages to other shards. Returns whether a full queue has left some unsent.
fn send_messages<H: Host>(shard: &mut Shard, host: &RefCell<H>) -> bool {
    shard.collect_messages();
    if shard.outbox.receivers().is_empty() {
        return false;
    }
    let mut blocked = false;
    for at in (0..shard.outbox.receivers().len()).rev() {
        let to = shard.outbox.receivers()[at];
        while let Some(message) = shard.next_message(to) {
            let sent = host.borrow_mut().send_message(to, message);
            if let Err(message) = sent {
                shard.outbox.push_front(to, message);
                blocked = true;
                break;
            }
        }
    }
    blocked
}
