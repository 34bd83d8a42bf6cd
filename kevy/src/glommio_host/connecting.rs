//! Establishes a shard's outgoing connections ([`Transport::connect`](kevy_node::host::Transport::connect)) without blocking it.
//!
//! DNS lookups block, so each runs on its own thread. If one fails or is slow, the name's [last good addresses](kevy_replicate::names) are
//! used. Addresses are tried in turn with non-blocking connects, whose results the shard's poller reports. An address that times out is
//! retried after the others, with twice the timeout.

use super::listener::set_tcp_options;
use super::mesh::Bell;
use kevy_node::host::{CONNECT_TIMEOUT, MAX_CONNECTS, Slot};
use kevy_replicate::names;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::fd::AsRawFd;
use rustix::io::Errno;
use socket2::{Domain, Protocol, Socket, Type};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// The maximum number of DNS lookup threads per shard, including those whose result is no longer needed.
const MAX_LOOKUPS: usize = MAX_CONNECTS;

/// The timeout of the first attempt at an address while the host has further addresses to try. It is short, because a group member gives
/// up connecting to a peer after 2 s.
const FIRST_TIMEOUT: Duration = Duration::from_millis(300);

/// A connection that is being made.
#[derive(Debug)]
struct Attempt {
    number: u64,
    /// The index in the connection table that the connection gets if it succeeds.
    slot: Slot,
    until: Instant,
    /// When the current address is abandoned for the next. It is never later than `until`.
    due: Instant,
    /// The timeout for the current address.
    patience: Duration,
    /// The address being tried and its socket, or `None` during the DNS lookup.
    trying: Option<(SocketAddr, Socket)>,
    /// Addresses that are still to be tried, each with its timeout.
    untried: VecDeque<(SocketAddr, Duration)>,
    /// The reason to report on failure: the last address's error, or the step that is slow.
    reason: String,
}

impl Attempt {
    fn new(number: u64, address: &str, slot: Slot) -> Self {
        let until = Instant::now() + CONNECT_TIMEOUT;
        Self {
            number,
            slot,
            until,
            due: until,
            patience: FIRST_TIMEOUT,
            trying: None,
            untried: VecDeque::new(),
            reason: format!("{address}: the DNS lookup timed out"),
        }
    }

    /// Sets the fallback addresses to try if the DNS lookup is slow.
    fn stand_by(&mut self, addresses: Vec<SocketAddr>) {
        self.untried = addresses
            .into_iter()
            .map(|at| (at, FIRST_TIMEOUT))
            .collect();
        self.due = Instant::now() + names::LOOKUP_PATIENCE;
    }
}

/// An established outgoing connection. Its socket is already registered with the poller, with its slot as the token.
#[derive(Debug)]
pub(crate) struct Made {
    /// The number that the shard gave its connect request.
    pub(crate) number: u64,
    /// The non-blocking socket, with the same TCP options as client connections.
    pub(crate) socket: Socket,
    /// The remote address.
    pub(crate) peer: SocketAddr,
    /// The local address.
    pub(crate) local: SocketAddr,
}

/// A failed connection attempt.
#[derive(Debug)]
pub(crate) struct Failed {
    /// The number that the shard gave its connect request.
    pub(crate) number: u64,
    /// The connection-table slot to free, or `None` if the attempt holds none.
    pub(crate) slot: Option<Slot>,
    /// Why the connection failed.
    pub(crate) reason: String,
}

/// The result of a DNS lookup, with the slot and the request number of the attempt that started it.
type Found = (Slot, u64, io::Result<Vec<SocketAddr>>);

/// All connections that one shard is making.
pub(crate) struct Connecting {
    attempts: Vec<Attempt>,
    failed: Vec<Failed>,
    found: (Sender<Found>, Receiver<Found>),
    bell: Bell,
    keepalive_seconds: u32,
    /// Each lookup thread holds a clone, so the reference count tracks the running lookups.
    lookups: Arc<()>,
}

impl Connecting {
    /// Creates the state with no attempts. Name lookups wake the shard through `bell` when they end.
    pub(crate) fn new(bell: Bell, keepalive_seconds: u32) -> Self {
        Self {
            attempts: Vec::new(),
            failed: Vec::new(),
            found: channel(),
            bell,
            keepalive_seconds,
            lookups: Arc::default(),
        }
    }

    /// Whether there are no pending attempts and no unreported failures.
    pub(crate) fn is_idle(&self) -> bool {
        self.attempts.is_empty() && self.failed.is_empty()
    }

    pub(crate) fn set_keepalive(&mut self, seconds: u32) {
        self.keepalive_seconds = seconds;
    }

    /// Whether another connection attempt may start.
    pub(crate) fn has_room(&self) -> bool {
        self.attempts.len() < MAX_CONNECTS
    }

    /// The earliest timeout of any connection attempt. [`Connecting::advance`] must be called by then.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.attempts.iter().map(|attempt| attempt.due).min()
    }

    /// Fails the connect request `number` immediately.
    pub(crate) fn refuse(&mut self, number: u64, reason: &str) {
        self.failed.push(Failed {
            number,
            slot: None,
            reason: reason.to_owned(),
        });
    }

    /// Starts connecting to `address`. On success the connection will occupy `slot`.
    pub(crate) fn begin(&mut self, number: u64, address: &str, slot: Slot, registry: &Registry) {
        let mut attempt = Attempt::new(number, address, slot);
        if let Ok(address) = address.parse() {
            attempt.untried.push_back((address, FIRST_TIMEOUT));
            return self.try_next(attempt, registry);
        }
        if let Some(known) = split(address).and_then(|(host, port)| names::last_good(host, port))
            && !kevy_node::replication::needs_fresh_address(number)
        {
            attempt.stand_by(known);
        }
        match self.look_up(address, slot, number) {
            Ok(()) => self.attempts.push(attempt),
            Err(reason) => {
                attempt.reason = format!("{address}: {reason}");
                self.try_next(attempt, registry);
            }
        }
    }

    /// Handles finished DNS lookups and expired timeouts. Returns the attempts that have failed since the last call.
    pub(crate) fn advance(&mut self, registry: &Registry) -> impl Iterator<Item = Failed> + '_ {
        while let Ok((slot, number, found)) = self.found.1.try_recv() {
            let is_it = |attempt: &Attempt| attempt.slot == slot && attempt.number == number;
            if let Some(attempt) = self.take(is_it) {
                self.take_addresses(attempt, found, registry);
            }
        }
        let now = Instant::now();
        while let Some(mut attempt) = self.take(|attempt| attempt.due <= now) {
            match attempt.trying.take() {
                Some((address, socket)) if now < attempt.until => {
                    drop(socket);
                    attempt.untried.push_back((address, attempt.patience * 2));
                    self.try_next(attempt, registry);
                }
                None if now < attempt.until => self.try_next(attempt, registry),
                Some(_) | None => self.give_up(attempt),
            }
        }
        self.failed.drain(..)
    }

    /// Handles readiness of `slot`. Returns the connection if it is established now.
    pub(crate) fn handle_ready(&mut self, slot: Slot, registry: &Registry) -> Option<Made> {
        let mut attempt = self.take(|attempt| attempt.slot == slot && attempt.trying.is_some())?;
        let (address, socket) = attempt.trying.take()?;
        match ends(&socket) {
            Ok(Some((peer, local))) => {
                return Some(Made {
                    number: attempt.number,
                    socket,
                    peer,
                    local,
                });
            }
            Ok(None) => {
                attempt.trying = Some((address, socket));
                self.attempts.push(attempt);
            }
            Err(error) => {
                attempt.reason = format!("{address}: {error}");
                drop(socket);
                self.try_next(attempt, registry);
            }
        }
        None
    }

    fn take(&mut self, is_it: impl Fn(&Attempt) -> bool) -> Option<Attempt> {
        let position = self.attempts.iter().position(is_it)?;
        Some(self.attempts.swap_remove(position))
    }

    fn take_addresses(
        &mut self,
        mut attempt: Attempt,
        found: io::Result<Vec<SocketAddr>>,
        registry: &Registry,
    ) {
        match found {
            Ok(addresses)
                if attempt
                    .trying
                    .as_ref()
                    .is_some_and(|(at, _)| addresses.contains(at)) =>
            {
                self.attempts.push(attempt);
            }
            Ok(addresses) => {
                attempt.trying = None;
                let addresses = addresses.into_iter();
                attempt.untried = addresses.map(|at| (at, FIRST_TIMEOUT)).collect();
                "the name has no address".clone_into(&mut attempt.reason);
                self.try_next(attempt, registry);
            }
            Err(error) => {
                attempt.reason = error.to_string();
                self.give_up(attempt);
            }
        }
    }

    /// Starts connecting to the next address, or fails the attempt if none is left.
    fn try_next(&mut self, mut attempt: Attempt, registry: &Registry) {
        while let Some((address, patience)) = attempt.untried.pop_front() {
            attempt.reason = format!("{address}: connection timed out");
            match open(address, attempt.slot, registry, self.keepalive_seconds) {
                Ok(socket) => {
                    attempt.patience = patience;
                    attempt.due = attempt.until;
                    if !attempt.untried.is_empty() {
                        attempt.due = attempt.until.min(Instant::now() + patience);
                    }
                    attempt.trying = Some((address, socket));
                    return self.attempts.push(attempt);
                }
                Err(error) => attempt.reason = format!("{address}: {error}"),
            }
        }
        self.give_up(attempt);
    }

    fn give_up(&mut self, attempt: Attempt) {
        self.failed.push(Failed {
            number: attempt.number,
            slot: Some(attempt.slot),
            reason: attempt.reason,
        });
    }

    /// Starts a thread that looks up the host of `address`.
    fn look_up(&self, address: &str, slot: Slot, number: u64) -> Result<(), String> {
        let (host, port) = split(address).ok_or("not host:port")?;
        if Arc::strong_count(&self.lookups) > MAX_LOOKUPS {
            return Err("too many DNS lookups are in progress".to_owned());
        }
        let (host, counted) = (host.to_owned(), Arc::clone(&self.lookups));
        let (found, bell) = (self.found.0.clone(), self.bell.clone());
        let look_up = move || {
            let addresses = names::look_up(&host, port);
            let addresses = addresses.map_err(|error| io::Error::other(format!("{host}: {error}")));
            drop(counted);
            // The send fails only if the shard has exited, and then the result is not needed.
            let _ = found.send((slot, number, addresses));
            bell.ring();
        };
        let thread = std::thread::Builder::new().name("name lookup".into());
        let started = thread.spawn(look_up);
        started.map(drop).map_err(|error| error.to_string())
    }
}

fn split(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host_is_plausible = !host.is_empty() && !host.contains([':', '[', ']']);
    host_is_plausible.then_some((host, port.parse().ok()?))
}

/// Starts a non-blocking connect to `address`, and registers the socket with `slot` as its token.
fn open(
    address: SocketAddr,
    slot: Slot,
    registry: &Registry,
    keepalive_seconds: u32,
) -> io::Result<Socket> {
    let kind = Type::STREAM.nonblocking().cloexec();
    let socket = Socket::new(Domain::for_address(address), kind, Some(Protocol::TCP))?;
    set_tcp_options(&socket, keepalive_seconds)?;
    match socket.connect(&address.into()) {
        Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let interest = Interest::READABLE | Interest::WRITABLE;
    registry.register(
        &mut SourceFd(&socket.as_raw_fd()),
        Token(slot.index()),
        interest,
    )?;
    Ok(socket)
}

/// The peer's address and the local one, or `None` while the socket is still connecting.
fn ends(socket: &Socket) -> io::Result<Option<(SocketAddr, SocketAddr)>> {
    if let Some(error) = socket.take_error()? {
        return Err(error);
    }
    let peer = match socket.peer_addr() {
        Ok(peer) => peer.as_socket(),
        Err(error) if error.kind() == io::ErrorKind::NotConnected => return Ok(None),
        Err(error) => return Err(error),
    };
    let local = socket.local_addr()?.as_socket();
    let ends = peer.zip(local);
    // A socket can connect to itself if nobody listens on the target port and the kernel picks that port as the source. Report
    // that as a refused connection.
    if ends.is_some_and(|(peer, local)| peer == local) {
        return Err(io::Error::from(io::ErrorKind::ConnectionRefused));
    }
    ends.map(Some)
        .ok_or_else(|| io::Error::other("a TCP socket without an IP address"))
}

#[cfg(test)]
mod tests {
    use super::super::mesh::{Doorbell, mesh};
    use super::super::network::DOORBELL;
    use super::*;
    use mio::{Events, Poll, Waker};
    use std::net::{TcpListener, TcpStream};

    fn refusing() -> (SocketAddr, Socket) {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        socket.bind(&any.into()).unwrap();
        (socket.local_addr().unwrap().as_socket().unwrap(), socket)
    }

    /// Returns an address at which connects hang, because its listen backlog is full.
    fn silent() -> (SocketAddr, (Socket, TcpStream)) {
        let (address, socket) = refusing();
        socket.listen(0).unwrap();
        (address, (socket, TcpStream::connect(address).unwrap()))
    }

    /// Connects as if a name had resolved to `addresses`. Returns the peer's address or the error text.
    fn connect(addresses: Vec<SocketAddr>) -> Result<SocketAddr, String> {
        connect_after(|connecting, attempt, registry| {
            connecting.take_addresses(attempt, Ok(addresses), registry);
        })
    }

    fn connect_after(
        begin: impl FnOnce(&mut Connecting, Attempt, &Registry),
    ) -> Result<SocketAddr, String> {
        let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(4));
        let waker = Waker::new(poll.registry(), DOORBELL).unwrap();
        let doorbells: Arc<[Doorbell]> = Arc::new([Doorbell::new(waker)]);
        let mut connecting = Connecting::new(mesh::<()>(&doorbells)[0].bell(), 0);
        let attempt = Attempt::new(1, "name:1", Slot(0));
        begin(&mut connecting, attempt, poll.registry());
        for _ in 0..100 {
            if let Some(failed) = connecting.advance(poll.registry()).next() {
                return Err(failed.reason);
            }
            let due = connecting.deadline().unwrap();
            let wait = due.saturating_duration_since(Instant::now());
            poll.poll(&mut events, Some(wait)).unwrap();
            if let Some(made) = connecting.handle_ready(Slot(0), poll.registry()) {
                return Ok(made.peer);
            }
        }
        panic!("the attempt has no end");
    }

    #[test]
    fn the_next_address_is_tried_when_a_connect_hangs() {
        let (silent, _kept) = silent();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let answering = listener.local_addr().unwrap();
        assert_eq!(connect(vec![silent, silent, answering]), Ok(answering));
    }

    #[test]
    fn a_silent_address_is_tried_again_when_the_others_refuse() {
        let ((silent, _kept), (refusing, _bound)) = (silent(), refusing());
        let reason = format!("{silent}: connection timed out");
        assert_eq!(connect(vec![silent, refusing]), Err(reason));
    }

    #[test]
    fn the_last_good_address_is_used_while_a_lookup_hangs() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let known = listener.local_addr().unwrap();
        let peer = connect_after(|connecting, mut attempt, _| {
            attempt.stand_by(vec![known]);
            connecting.attempts.push(attempt);
        });
        assert_eq!(peer, Ok(known));
    }

    #[test]
    fn an_address_is_a_host_and_a_port() {
        assert_eq!(split("kevy.example:16004"), Some(("kevy.example", 16004)));
        assert_eq!(split("localhost:0"), Some(("localhost", 0)));
        for text in ["", ":1", "host", "host:", "host:65536", "::1:5", "[::1:5"] {
            assert_eq!(split(text), None, "{text}");
        }
    }
}
