//! The replica's thread: it keeps the connections that the sinks want, and carries their bytes.

use super::Replica;
use super::follower::{Follower, Stream};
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

/// Connections have the index of their stream as their token.
pub(super) const WAKER: Token = Token(usize::MAX - 1);
/// How much of each stream a turn reads. Readers wait while it is applied.
const READ_BYTES: usize = 16 * 1024;

struct Host<'a> {
    replica: &'a Replica,
    core: &'a Core,
    poll: Poll,
    events: Events,
    links: Vec<Option<Link>>,
    buffer: Vec<u8>,
    finder: Finder,
    probes: Probes,
}

struct Link {
    id: LinkId,
    socket: Socket,
    /// While it connects: the primary's other addresses.
    untried: Option<Vec<SocketAddr>>,
}

/// Follows the primary until the store ends.
pub(super) fn run(replica: &Replica, core: &Core, poll: Poll) {
    let mut host = Host {
        replica,
        core,
        poll,
        events: Events::with_capacity(EVENTS),
        links: Vec::new(),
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
            self.for_each_stream(&mut follower, |host, index, stream| {
                host.receive(index, &mut stream.sink, now.monotonic)?;
                stream.sink.handle_timeout(now.monotonic);
                Ok(())
            });
            follower.advance(now)?;
            self.find_primary(&mut follower, now)?;
            let has_failed = self.for_each_stream(&mut follower, Self::send);
            let streams = follower.streams.iter().zip(&self.links);
            let deadlines = streams.filter_map(|(Stream { sink, .. }, link)| {
                let is_readable = link.as_ref().is_some_and(|link| link.socket.is_readable);
                let is_due = has_failed || (is_readable && sink.wants_bytes());
                is_due.then_some(now.monotonic).or(sink.deadline())
            });
            let probes = self.probes.is_readable().then_some(now.monotonic);
            let deadlines = deadlines.chain(probes).chain(self.finder.deadline());
            let (deadline, now) = (deadlines.min(), self.core.clock.monotonic());
            self.wait(deadline.map(|at| at.saturating_since(now)))?;
        }
        Ok(())
    }

    /// Moves all streams to another member of the upstream's cluster, if that is the primary now.
    fn find_primary(&mut self, follower: &mut Follower<'_>, now: Now) -> KevyResult<()> {
        let finder = &mut self.finder;
        self.probes.exchange(finder, &self.poll, now.monotonic);
        finder.advance(&mut follower.streams[0].sink, now.monotonic);
        if finder.take_changed_members().is_some() {
            lock(&self.replica.state).info.group_id =
                finder.group().map(|of| of.group().to_string());
        }
        if !self.probes.take_effects(finder, &self.poll) {
            return Ok(());
        }
        tracing::info!("The cluster's primary is at {}", finder.upstream());
        follower.retarget(now)?;
        lock(&self.replica.state).found = Some(finder.upstream().clone());
        Ok(())
    }

    /// Closes the connections for which `step` fails. Returns whether there were any.
    fn for_each_stream(
        &mut self,
        follower: &mut Follower<'_>,
        step: impl Fn(&mut Self, usize, &mut Stream) -> io::Result<()>,
    ) -> bool {
        self.links.resize_with(follower.streams.len(), || None);
        let mut has_failed = false;
        for (index, stream) in follower.streams.iter_mut().enumerate() {
            if let (Err(error), Some(id)) = (step(self, index, stream), stream.link) {
                let text = format!("The connection to the primary failed: {error}; reconnecting");
                self.replica.note_error(text);
                stream.sink.handle_closed(id, self.core.clock.monotonic());
                (self.links[index], has_failed) = (None, true);
            }
        }
        has_failed
    }

    fn receive(&mut self, index: usize, sink: &mut Sink, now: Instant) -> io::Result<()> {
        let Some(link) = &mut self.links[index] else {
            return Ok(());
        };
        if let Some(untried) = link.untried.take() {
            if let Some(error) = link.socket.stream.take_error()? {
                let id = link.id;
                return self.connect(index, id, untried, error);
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

    fn send(&mut self, index: usize, stream: &mut Stream) -> io::Result<()> {
        self.links[index].take_if(|link| Some(link.id) != stream.link);
        match (&mut self.links[index], stream.link) {
            (Some(link), _) => link.socket.send(|| stream.sink.poll_transmit()).map(drop),
            (None, None) => Ok(()),
            (None, Some(id)) => {
                let upstream = self.finder.upstream();
                let port = upstream.port.saturating_add(index as u16);
                let mut addresses = kevy_replicate::names::resolve(&upstream.host, port)?;
                // Each attempt starts at another address, in case one of them never answers.
                let first = (id.0 as usize - 1).checked_rem(addresses.len());
                addresses.rotate_left(first.unwrap_or(0));
                self.connect(index, id, addresses, ErrorKind::AddrNotAvailable.into())
            }
        }
    }

    /// Starts to connect to the first address that allows it; `error` is the result if there is none.
    fn connect(
        &mut self,
        index: usize,
        id: LinkId,
        mut addresses: Vec<SocketAddr>,
        mut error: io::Error,
    ) -> io::Result<()> {
        while !addresses.is_empty() {
            let stream = TcpStream::connect(addresses.remove(0));
            match stream.and_then(|stream| Socket::register(stream, &self.poll, Token(index))) {
                Ok(socket) => {
                    let untried = Some(addresses);
                    self.links[index] = Some(Link {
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
            if let Some(Some(link)) = self.links.get_mut(event.token().0) {
                link.socket.note(event);
            }
        }
        Ok(())
    }

    /// Half-closes the connections and reads them to their end, so that the primary sees no reset.
    fn close(&mut self) {
        let until = self.core.clock.monotonic() + CLOSE_TIMEOUT;
        for link in &mut self.links {
            link.take_if(|link| {
                link.untried.is_some() || link.socket.stream.shutdown(Shutdown::Write).is_err()
            });
        }
        while self.links.iter().any(Option::is_some) {
            let left = until.saturating_since(self.core.clock.monotonic());
            let is_readable = self.links.iter().flatten().any(|l| l.socket.is_readable);
            let timeout = if is_readable { Duration::ZERO } else { left };
            if left.is_zero() || self.wait(Some(timeout)).is_err() {
                return;
            }
            for link in &mut self.links {
                link.take_if(|link| link.socket.read(&mut self.buffer).is_err());
            }
        }
    }
}
