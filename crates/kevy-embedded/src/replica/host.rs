//! The replica's thread. It connects to the primary, and does the I/O for the protocol state machine (the sink).

use super::Replica;
use super::follower::Follower;
use super::probes::Probes;
use crate::core::{Core, lock};
use crate::socket::{self, CLOSE_TIMEOUT, EVENTS, Socket};
use crate::{KevyError, KevyResult};
use kevy_proto::replication::Address;
use kevy_proto::time::{Instant, Now};
use kevy_replicate::{Finder, LinkId, Sink};
use mio::net::TcpStream;
use mio::{Events, Poll, Token};
use std::io::{self, ErrorKind};
use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

const STREAM: Token = Token(0);
pub(super) const WAKER: Token = Token(usize::MAX - 1);
/// The maximum number of bytes read from the primary in one iteration of the event loop.
const READ_BYTES: usize = 16 * 1024;

struct Host<'a> {
    replica: &'a Replica,
    core: &'a Core,
    poll: Poll,
    events: Events,
    link: Option<Link>,
    buffer: Vec<u8>,
    finder: Finder,
    probes: Probes,
}

struct Link {
    id: LinkId,
    socket: Socket,
    /// The primary's addresses to try if this attempt fails, or `None` once connected.
    untried: Option<Vec<SocketAddr>>,
}

/// Replicates from the primary until the store shuts down.
pub(super) fn run(replica: &Replica, core: &Core, poll: Poll) {
    let mut host = Host {
        replica,
        core,
        poll,
        events: Events::with_capacity(EVENTS),
        link: None,
        buffer: vec![0; READ_BYTES],
        finder: Finder::new(Address {
            host: replica.host.clone(),
            port: replica.port,
        }),
        probes: Probes::default(),
    };
    host.finder
        .suggest(replica.members.clone(), core.clock.monotonic());
    match host.follow() {
        Ok(()) | Err(KevyError::Closed) => {}
        Err(error) => replica.note_error(format!(
            "Replication stopped: {error}. Open the store again to resume"
        )),
    }
    host.close();
    let mut state = lock(&replica.state);
    (state.has_caught_up, state.info.connected) = (false, 0);
}

impl Host<'_> {
    fn follow(&mut self) -> KevyResult<()> {
        let mut follower = Follower::new(self.replica, self.core);
        while !lock(&self.replica.state).is_stopping {
            let now = self.core.clock.now();
            let received = self.receive(&mut follower.sink, now.monotonic);
            self.close_if_failed(&mut follower, received);
            follower.sink.handle_timeout(now.monotonic);
            follower.advance(now)?;
            self.find_primary(&mut follower, now)?;
            let sent = self.send(&mut follower);
            let is_due = self.close_if_failed(&mut follower, sent)
                || (self.is_readable() && follower.sink.wants_bytes())
                || self.probes.is_readable();
            let deadline = Instant::earliest(&[
                is_due.then_some(now.monotonic),
                follower.sink.deadline(),
                self.finder.deadline(),
            ]);
            let now = self.core.clock.monotonic();
            self.wait(deadline.map(|at| at.saturating_since(now)))?;
        }
        Ok(())
    }

    /// Asks the cluster's members for the current primary when needed, and switches to it after a failover.
    fn find_primary(&mut self, follower: &mut Follower<'_>, now: Now) -> KevyResult<()> {
        let finder = &mut self.finder;
        self.probes.exchange(finder, &self.poll, now.monotonic);
        finder.advance(&mut follower.sink, now.monotonic);
        if finder.take_changed_members().is_some() {
            lock(&self.replica.state).info.group_id = finder
                .group()
                .map(|addressee| addressee.group().to_string());
        }
        if !self.probes.take_effects(finder, &self.poll) {
            return Ok(());
        }
        tracing::info!("The cluster's primary is at {}", finder.upstream());
        follower.retarget(now)?;
        lock(&self.replica.state).found = Some(finder.upstream().clone());
        Ok(())
    }

    fn is_readable(&self) -> bool {
        self.link
            .as_ref()
            .is_some_and(|link| link.socket.is_readable)
    }

    /// Closes the connection to the primary if `result` is an error. Returns whether it did.
    fn close_if_failed(&mut self, follower: &mut Follower<'_>, result: io::Result<()>) -> bool {
        let (Err(error), Some(id)) = (result, follower.link) else {
            return false;
        };
        let text = format!("The connection to the primary failed: {error}; reconnecting");
        self.replica.note_error(text);
        follower.sink.handle_closed(id, self.core.clock.monotonic());
        self.link = None;
        true
    }

    fn receive(&mut self, sink: &mut Sink, now: Instant) -> io::Result<()> {
        let Some(link) = &mut self.link else {
            return Ok(());
        };
        if let Some(untried) = link.untried.take() {
            if let Some(error) = link.socket.stream.take_error()? {
                let id = link.id;
                return self.connect(id, untried, error);
            }
            if !link.socket.is_writable {
                link.untried = Some(untried);
                return Ok(());
            }
            sink.set_addressee(self.finder.addressee());
            sink.handle_connected(link.id, now);
        }
        if sink.wants_bytes() {
            sink.handle_bytes(link.id, link.socket.read(&mut self.buffer)?, now);
        }
        Ok(())
    }

    fn send(&mut self, follower: &mut Follower<'_>) -> io::Result<()> {
        self.link.take_if(|link| Some(link.id) != follower.link);
        match (&mut self.link, follower.link) {
            (Some(link), _) => link.socket.send(|| follower.sink.poll_transmit()).map(drop),
            (None, None) => Ok(()),
            (None, Some(id)) => {
                let upstream = self.finder.upstream();
                let mut addresses = kevy_replicate::names::resolve(&upstream.host, upstream.port)?;
                // Each attempt starts with a different address, in case one of them never answers.
                let first = (id.0 as usize - 1).checked_rem(addresses.len());
                addresses.rotate_left(first.unwrap_or(0));
                self.connect(id, addresses, ErrorKind::AddrNotAvailable.into())
            }
        }
    }

    /// Starts a non-blocking connect to the first address that does not fail immediately. Returns `error` if `addresses` is empty.
    fn connect(
        &mut self,

        id: LinkId,
        mut addresses: Vec<SocketAddr>,
        mut error: io::Error,
    ) -> io::Result<()> {
        while !addresses.is_empty() {
            let stream = TcpStream::connect(addresses.remove(0));
            match stream.and_then(|stream| Socket::register(stream, &self.poll, STREAM)) {
                Ok(socket) => {
                    let untried = Some(addresses);
                    self.link = Some(Link {
                        id,
                        socket,
                        untried,
                    });
                    return Ok(());
                }
                Err(failure) => error = failure,
            }
        }
        Err(error)
    }

    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        socket::wait(&mut self.poll, &mut self.events, timeout)?;
        for event in &self.events {
            self.probes.note(event);
            if let (STREAM, Some(link)) = (event.token(), &mut self.link) {
                link.socket.note(event);
            }
        }
        Ok(())
    }

    /// Half-closes the connection and reads it to its end, so that the primary sees no reset.
    fn close(&mut self) {
        let until = self.core.clock.monotonic() + CLOSE_TIMEOUT;
        self.link.take_if(|link| {
            link.untried.is_some() || link.socket.stream.shutdown(Shutdown::Write).is_err()
        });
        while self.link.is_some() {
            let left = until.saturating_since(self.core.clock.monotonic());
            let timeout = if self.is_readable() {
                Duration::ZERO
            } else {
                left
            };
            if left.is_zero() || self.wait(Some(timeout)).is_err() {
                return;
            }
            self.link
                .take_if(|link| link.socket.read(&mut self.buffer).is_err());
        }
    }
}
