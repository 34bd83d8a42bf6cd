//! The thread of a cluster member. It does the network and file I/O for the `kevy-member` state machine, and locks the shards for it.

use super::Member;
use super::stores::Lent;
use crate::core::{Core, lock};
use crate::held::Held;
use crate::listener::Listener;
use crate::socket::{self, EVENTS, Socket};
use bytes::Bytes;
use kevy_log::fs::FileDisk;
use kevy_log::history::ERASURE_PERIOD;
use kevy_member::group::Member as Machine;
use kevy_member::{Action, Durability, LinkId};
use kevy_proto::time::Instant;
use mio::net::TcpStream;
use mio::{Events, Poll, Token};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The poller token of the waker. Connections use their link numbers as tokens.
pub(super) const WAKER: Token = Token(usize::MAX - 1);
const LISTENER: Token = Token(usize::MAX - 2);
/// The maximum number of bytes read from each connection in one iteration of the event loop.
const READ_BYTES: usize = 256 * 1024;
/// How long shutdown waits for followers to catch up, and then again for other members to take over the key prefixes (scopes) that this
/// store writes.
const END_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to check the log's progress while replication waits for an fsync.
const SYNC_POLL: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct Host {
    poll: Poll,
    listener: Listener,
    disk: Option<FileDisk>,
    links: BTreeMap<LinkId, Link>,
    /// The flush requests that wait for a log sync, as `(kind, request number, log position)`. There is at most one of each kind.
    flushes: Vec<(Durability, u64, u64)>,
    buffer: Vec<u8>,
}

#[derive(Debug)]
struct Link {
    socket: Socket,
    is_connecting: bool,
}

impl Host {
    pub(super) fn new(
        poll: Poll,
        mut listener: Listener,
        directory: Option<&Path>,
    ) -> io::Result<Self> {
        listener.register(&poll, LISTENER)?;
        Ok(Self {
            poll,
            listener,
            disk: directory.map(FileDisk::new),
            links: BTreeMap::new(),
            flushes: Vec::new(),
            buffer: vec![0; READ_BYTES],
        })
    }

    /// Runs the member's event loop until the store shuts down.
    pub(super) fn run(mut self, member: &Member, core: &Core) {
        let mut events = Events::with_capacity(EVENTS);
        let (mut ending_since, mut resigns_since) = (None, None);
        loop {
            let mut machine = lock(&member.machine);
            let mut wait = self.turn(&mut machine, member, core);
            let now = core.clock.monotonic();
            if member.is_stopping.load(Ordering::SeqCst) {
                let began = *ending_since.get_or_insert(now);
                let is_behind = machine.is_follower_behind() && now < began + END_TIMEOUT;
                if !is_behind {
                    machine.resign(now);
                    if !machine.awaits_successor()
                        || *resigns_since.get_or_insert(now) + END_TIMEOUT <= now
                    {
                        break;
                    }
                }
                wait = wait.min(SYNC_POLL);
            }
            drop(machine);
            if let Err(error) = socket::wait(&mut self.poll, &mut events, Some(wait)) {
                tracing::error!(
                    "Stopped taking part in the cluster: {error}. Open the store again to resume"
                );
                break;
            }
            for event in &events {
                if let Some(link) = self.links.get_mut(&LinkId(event.token().0 as u64)) {
                    link.socket.note(event);
                }
            }
        }
        member.notify();
    }

    /// Runs one iteration of the event loop. Returns how long the thread may sleep.
    fn turn(&mut self, machine: &mut Machine, member: &Member, core: &Core) -> Duration {
        let now = || core.clock.monotonic();
        self.accept(machine, now());
        self.for_each_link(machine, |machine, id, link, buffer| {
            if link.is_connecting && !link.finish_connecting(machine, id)? {
                return Ok(());
            }
            let bytes = link.socket.read(buffer)?;
            if !bytes.is_empty() {
                machine.handle_bytes(id, bytes, now());
            }
            Ok(())
        });
        let first_writes = std::mem::take(&mut lock(&member.requests).first_writes);
        first_writes
            .into_iter()
            .for_each(|scope| machine.handle_first_write(scope, now()));
        let may_write = core.log.as_ref().is_none_or(|log| log.takes_more());
        machine.set_unhealthy(core.log.as_ref().is_some_and(|log| log.poll_unhealthy()));
        let can_work = !machine.has_work(may_write) || work(machine, core, may_write);
        let is_durable = |awaited: u64| core.log.as_ref().is_none_or(|log| log.synced() >= awaited);
        for (kind, number, _) in self
            .flushes
            .extract_if(.., |(.., awaited)| is_durable(*awaited))
        {
            machine.handle_flushed(kind, number);
        }
        machine.expire_backlogs(ERASURE_PERIOD, core.clock.now().unix);
        machine.drive(member.policy, now());
        let mut is_due = false;
        while let Some(action) = machine.poll_action() {
            is_due |= self.carry_out(machine, member, core, action);
        }
        is_due |= self.for_each_link(machine, |machine, id, link, _| link.send(machine, id));
        while let Some(operation) = machine.poll_disk(now(), None) {
            let disk = self.disk.as_mut();
            let result = disk.map_or(Ok(Bytes::new()), |disk| {
                disk.act(&operation.file, operation.action)
            });
            machine.handle_disk(&result, now());
            is_due = true;
        }
        let is_readable = self.links.values().any(|link| link.socket.is_readable);
        if is_due || is_readable || (can_work && machine.has_work(may_write)) {
            return Duration::ZERO;
        }
        let is_awaited = self
            .flushes
            .iter()
            .any(|(kind, ..)| *kind != Durability::Synced);
        let wait = machine.deadline().saturating_since(now());
        if is_awaited {
            wait.min(SYNC_POLL)
        } else {
            wait
        }
    }

    /// Accepts pending connections. After a failure, such as a lack of descriptors, the next turn tries again.
    fn accept(&mut self, machine: &mut Machine, now: Instant) {
        while let Ok((stream, peer)) = self.listener.accept() {
            let id = machine.links_mut().accept(&peer.to_string(), now);
            self.add(machine, id, Ok(stream), false);
        }
    }

    fn add(
        &mut self,
        machine: &mut Machine,
        id: LinkId,
        stream: io::Result<TcpStream>,
        is_connecting: bool,
    ) {
        match stream.and_then(|stream| Socket::register(stream, &self.poll, Token(id.0 as usize))) {
            Ok(socket) => {
                _ = self.links.insert(
                    id,
                    Link {
                        socket,
                        is_connecting,
                    },
                );
            }
            Err(error) => machine.links_mut().fail(id, error.to_string()),
        }
    }

    /// Runs `step` on each connection, and closes those for which it fails. Returns whether any was closed.
    fn for_each_link(
        &mut self,
        machine: &mut Machine,
        step: impl Fn(&mut Machine, LinkId, &mut Link, &mut [u8]) -> io::Result<()>,
    ) -> bool {
        let before = self.links.len();
        self.links.retain(|id, link| {
            let result = step(machine, *id, link, &mut self.buffer);
            result
                .inspect_err(|error| machine.links_mut().fail(*id, error.to_string()))
                .is_ok()
        });
        self.links.len() < before
    }

    /// Performs an action of the state machine. Returns whether it completed at once, so that the state machine must run again.
    fn carry_out(
        &mut self,
        machine: &mut Machine,
        member: &Member,
        core: &Core,
        action: Action,
    ) -> bool {
        match action {
            Action::Connect(id, address) => self.add(machine, id, connect(&address), true),
            Action::Close(id) => _ = self.links.remove(&id),
            Action::Publish(view) => {
                member.publish(view, core.clock.monotonic());
                member.notify();
                core.waiters.wake();
            }
            Action::Barrier(number) => {
                // Wait for the commands that were accepted under the previous ownership of key prefixes. Locking each shard once is
                // enough, since a command holds its locks from its ownership check until it has run.
                (0..core.shards.len()).for_each(|index| drop(core.lock_shard(index)));
                machine.handle_barrier(number);
                return true;
            }
            Action::Flush(kind, number) => {
                let awaited = core.log.as_ref().map_or(0, |log| match kind {
                    Durability::Acknowledged if log.is_written() && !log.is_always => 0,
                    Durability::Synced => log.end(),
                    Durability::Acknowledged | Durability::Forced => log.request_sync(),
                });
                let is_done = awaited == 0;
                self.flushes.push((kind, number, awaited));
                return is_done;
            }
            Action::Acknowledged => member.notify(),
            Action::MoveEnded(result) => {
                lock(&member.requests).move_result = Some(result);
                member.notify();
            }
            // `Send` needs no action, since every iteration of the event loop sends all pending output.
            Action::Send(_) | Action::Notice(_) => {}
        }
        false
    }
}

/// Locks all shards, and lets the cluster state machine read or change their keys for one step. Returns `false` if a panic may have
/// corrupted a shard.
fn work(machine: &mut Machine, core: &Core, may_write: bool) -> bool {
    let Ok(held) = Held::lock_even_if_closed(core, 0, 1..core.shards.len()) else {
        return false;
    };
    let (now, mut lent) = (held.now, Lent { core, held });
    machine.work(&mut lent, may_write, now);
    if let Some(log) = &core.log {
        log.write_appended(core.writer.as_deref());
    }
    let has_changed = lent.held.has_changed();
    drop(lent);
    if has_changed {
        core.waiters.wake();
    }
    true
}

/// Starts connecting to `host:port`. Each attempt picks one of the host's addresses at random, in case one of them never answers.
fn connect(address: &str) -> io::Result<TcpStream> {
    let parts = address
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = parts.ok_or(ErrorKind::InvalidInput)?;
    let addresses = kevy_replicate::names::resolve(host, port)?;
    let at = crate::core::random().checked_rem(addresses.len() as u64);
    TcpStream::connect(addresses[at.ok_or(ErrorKind::AddrNotAvailable)? as usize])
}

impl Link {
    /// Checks a non-blocking connect, and returns whether the connection is established.
    fn finish_connecting(&mut self, machine: &mut Machine, id: LinkId) -> io::Result<bool> {
        if let Some(error) = self.socket.stream.take_error()? {
            return Err(error);
        }
        self.is_connecting = !self.socket.is_writable;
        if !self.is_connecting && !machine.links_mut().handle_connected(id) {
            return Err(ErrorKind::TimedOut.into());
        }
        Ok(!self.is_connecting)
    }

    fn send(&mut self, machine: &mut Machine, id: LinkId) -> io::Result<()> {
        while !self.is_connecting
            && self.socket.is_writable
            && !machine.links().output(id).is_empty()
        {
            match self.socket.stream.write(machine.links().output(id)) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                // `handle_sent` returns whether to run the state machine again. That is ignored, since the next heartbeat runs it soon
                // enough.
                Ok(count) => _ = machine.handle_sent(id, count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.socket.is_writable = false;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
