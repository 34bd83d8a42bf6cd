//! The replication thread of a store that acts as a primary. It does the socket I/O for the protocol state machine (`Source`).
//!
//! It sleeps until a socket is ready, a write is committed, or a timer expires. Slow sockets never delay
//! writers: the thread holds the stream's lock only to fetch bytes, and releases it before sending them.

use super::full_sync::FullSync;
use super::{Stream, Writer};
use crate::core::{Core, lock};
use crate::listener::Listener;
use crate::socket::{self, CLOSE_TIMEOUT, EVENTS, Socket};
use kevy_log::history::ERASURE_PERIOD;
use kevy_proto::time::Instant;
use kevy_replicate::{LinkId, SourceEvent};
use mio::{Events, Poll, Token};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::time::Duration;

const LISTENER: Token = Token(0);
/// The poller token with which writes wake the thread.
pub(super) const WAKER: Token = Token(1);
/// The first poller token for connections. Tokens are never reused.
const FIRST_LINK: usize = 2;
/// The number of bytes that are fetched for sending, or read from a socket, at a time.
const ROOM_BYTES: usize = 64 * 1024;
/// How long shutdown waits for replicas to receive the remaining entries and close their connections.
const END_TIMEOUT: Duration = Duration::from_secs(1);
/// How long accepting pauses after a failure, such as a lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How often the age of the backlog is checked while nothing happens.
const AGE_CHECK: Duration = Duration::from_secs(1);

/// The state of the thread that serves replicas.
#[derive(Debug)]
pub(super) struct Host {
    poll: Poll,
    /// The listening socket, or `None` once shutdown has begun.
    listener: Option<Listener>,
    /// When to accept pending connections. After a failed `accept`, it is `ACCEPT_PAUSE` in the future.
    accepts_at: Option<Instant>,
    links: BTreeMap<LinkId, Link>,
    next_link: usize,
    full_sync: FullSync,
    /// The deadline of the shutdown.
    ends_at: Option<Instant>,
}

#[derive(Debug)]
struct Link {
    socket: Socket,
    end: LinkEnd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkEnd {
    Open,
    /// The remaining output is sent, and then the connection is half-closed.
    Closing,
    /// The connection is half-closed. It is dropped when the peer closes too, or at this time.
    Told(Instant),
}

impl Host {
    pub(super) fn new(poll: Poll, mut listener: Listener) -> io::Result<Self> {
        listener.register(&poll, LISTENER)?;
        Ok(Self {
            poll,
            listener: Some(listener),
            accepts_at: None,
            links: BTreeMap::new(),
            next_link: FIRST_LINK,
            full_sync: FullSync::default(),
            ends_at: None,
        })
    }

    /// Serves replicas until the store shuts down.
    pub(super) fn run(mut self, writer: &Writer, core: &Core) {
        let mut events = Events::with_capacity(EVENTS);
        loop {
            let wait = self.wait(writer, core.clock.monotonic());
            if let Err(error) = socket::wait(&mut self.poll, &mut events, wait) {
                return tracing::error!(
                    "Stopped serving replicas: {error}. Open the store again to resume"
                );
            }
            let now = core.clock.monotonic();
            for event in &events {
                match event.token() {
                    LISTENER => self.accepts_at = Some(now),
                    WAKER => {}
                    Token(number) => {
                        if let Some(link) = self.links.get_mut(&LinkId(number as u64)) {
                            link.socket.note(event);
                        }
                    }
                }
            }
            self.turn(writer, core, now);
            if self
                .ends_at
                .is_some_and(|at| at <= now || self.links.is_empty())
            {
                return;
            }
        }
    }

    /// Returns how long the thread may sleep, and marks it as asleep so that new writes wake it.
    fn wait(&self, writer: &Writer, now: Instant) -> Option<Duration> {
        let mut stream = lock(&writer.stream);
        let has_work = self.links.iter().any(|(id, Link { socket, .. })| {
            let has_output = !socket.output.is_empty() || stream.source.has_output(*id);
            socket.is_readable || (socket.is_writable && has_output)
        });
        if has_work || self.ends_at.is_none() && stream.is_stopping {
            return Some(Duration::ZERO);
        }
        stream.is_asleep = true;
        let told = self.links.values().filter_map(|link| match link.end {
            LinkEnd::Told(at) => Some(at),
            LinkEnd::Open | LinkEnd::Closing => None,
        });
        let others = [
            stream.source.deadline(),
            self.full_sync.deadline(&stream.source, now),
            self.ends_at,
            self.accepts_at,
            (stream.source.backlog().held_bytes() > 0).then(|| now + AGE_CHECK),
        ];
        let next = told.chain(others.into_iter().flatten()).min();
        next.map(|at| at.saturating_since(now))
    }

    fn turn(&mut self, writer: &Writer, core: &Core, now: Instant) {
        {
            let mut stream = lock(&writer.stream);
            stream.is_asleep = false;
            stream
                .source
                .expire_backlog(ERASURE_PERIOD, core.clock.now().unix);
            if stream.source.deadline().is_some_and(|at| at <= now) {
                stream.source.handle_timeout(now);
            }
            if stream.is_stopping && self.ends_at.is_none() {
                self.ends_at = Some(now + END_TIMEOUT);
                self.listener = None;
            }
        }
        if self.accepts_at.is_some_and(|at| at <= now) {
            self.accepts_at = None;
            self.accept(writer, now);
        }
        let mut buffer = vec![0; ROOM_BYTES];
        self.for_each_link(writer, now, |link, id| {
            link.read(id, writer, &mut buffer, now)
        });
        // If a new replica cannot recompute results such as that of `SUNIONSTORE` from the command, writers must switch to logging the
        // values before that replica gets its handshake reply or snapshot.
        writer.publish_needs_values();
        if self.ends_at.is_some() {
            self.full_sync.end(core);
            self.close_those_that_have_all(&lock(&writer.stream));
        } else {
            self.full_sync.drive(core, &writer.stream, now);
        }
        self.take_events(&mut lock(&writer.stream));
        self.for_each_link(writer, now, |link, id| link.send(id, writer, now));
    }

    fn accept(&mut self, writer: &Writer, now: Instant) {
        while let Some(listener) = &self.listener {
            let token = Token(self.next_link);
            let register =
                |(stream, peer)| Ok((Socket::register(stream, &self.poll, token)?, peer));
            let (socket, peer) = match listener.accept().and_then(register) {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => {
                    tracing::warn!("Accepting a replica's connection failed: {error}");
                    self.accepts_at = Some(now + ACCEPT_PAUSE);
                    return;
                }
            };
            self.next_link += 1;
            let (id, end) = (LinkId(token.0 as u64), LinkEnd::Open);
            self.links.insert(id, Link { socket, end });
            let mut stream = lock(&writer.stream);
            stream.source.handle_open(id, &peer.to_string(), now);
            self.take_events(&mut stream);
        }
    }

    /// Runs `step` on each connection, and drops those for which it fails.
    fn for_each_link(
        &mut self,
        writer: &Writer,
        now: Instant,
        mut step: impl FnMut(&mut Link, LinkId) -> io::Result<()>,
    ) {
        self.links.retain(|id, link| {
            let is_open = step(link, *id).is_ok();
            if !is_open {
                lock(&writer.stream).source.handle_closed(*id, now);
            }
            is_open
        });
    }

    fn take_events(&mut self, stream: &mut Stream) {
        while let Some(event) = stream.source.poll_event() {
            if event.is_warning() {
                tracing::warn!("{event}");
            } else if event != SourceEvent::Acknowledged {
                tracing::info!("{event}");
            }
            if let SourceEvent::Close { link, .. } = event
                && let Some(link) = self.links.get_mut(&link)
            {
                link.close();
            }
        }
    }

    /// During a shutdown, closes the connections that have been sent all entries.
    fn close_those_that_have_all(&mut self, stream: &Stream) {
        for (id, link) in &mut self.links {
            if stream.undurable.is_empty() && !stream.source.has_output(*id) {
                link.close();
            }
        }
    }
}

impl Link {
    fn close(&mut self) {
        if self.end == LinkEnd::Open {
            self.end = LinkEnd::Closing;
        }
    }

    fn read(
        &mut self,
        id: LinkId,
        writer: &Writer,
        buffer: &mut [u8],
        now: Instant,
    ) -> io::Result<()> {
        if matches!(self.end, LinkEnd::Told(at) if at <= now) {
            return Err(ErrorKind::TimedOut.into());
        }
        // Keep reading a closing connection, because closing a socket with unread data would send the replica a TCP reset.
        let bytes = self.socket.read(buffer)?;
        if !bytes.is_empty() && self.end == LinkEnd::Open {
            lock(&writer.stream).source.handle_bytes(id, bytes, now);
        }
        Ok(())
    }

    fn send(&mut self, id: LinkId, writer: &Writer, now: Instant) -> io::Result<()> {
        let next = || lock(&writer.stream).source.poll_transmit(id, ROOM_BYTES);
        if self.socket.send(next)? && self.end == LinkEnd::Closing {
            self.end = LinkEnd::Told(now + CLOSE_TIMEOUT);
            self.socket.stream.shutdown(Shutdown::Write)?;
        }
        Ok(())
    }
}
