//! Connections that a shard asks for ([`Transport::connect`](kevy_node::host::Transport::connect)), until they are made.
//!
//! The system's lookup of names blocks, so each has a thread of its own for as long as it lasts. Addresses are tried one
//! after the other, without blocking; the shard's poller says when one has an end.

use super::listener::set_tcp_options;
use super::mesh::Bell;
use kevy_node::host::{CONNECT_TIMEOUT, MAX_CONNECTS, Slot};
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::fd::AsRawFd;
use rustix::io::Errno;
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

/// Threads that look up names for one shard, those included that nobody waits for any more.
const MAX_LOOKUPS: usize = MAX_CONNECTS;

/// A connection that is being made.
#[derive(Debug)]
struct Attempt {
    number: u64,
    /// Where it will be, should it be made.
    slot: Slot,
    until: Instant,
    /// What is tried at the moment; none: the name is being looked up.
    trying: Option<(SocketAddr, Socket)>,
    /// Addresses that are still to be tried, the next one last.
    untried: Vec<SocketAddr>,
    /// How the last one that was tried ended, or what it is that takes so long.
    reason: String,
}

/// A connection that was made. Its socket is registered with the poller as its slot.
#[derive(Debug)]
pub(crate) struct Made {
    /// The number it was asked with.
    pub(crate) number: u64,
    /// Does not block, and has the options of client connections.
    pub(crate) socket: Socket,
    /// The other side.
    pub(crate) peer: SocketAddr,
    /// Our side.
    pub(crate) local: SocketAddr,
}

/// A connection that was not made.
#[derive(Debug)]
pub(crate) struct Failed {
    /// The number it was asked with.
    pub(crate) number: u64,
    /// The slot that is free again; none if it was refused one.
    pub(crate) slot: Option<Slot>,
    /// Why.
    pub(crate) reason: String,
}

/// The addresses of a name, for the attempt at a slot with a number.
type Found = (Slot, u64, io::Result<Vec<SocketAddr>>);

/// All connections that one shard is making.
pub(crate) struct Connecting {
    attempts: Vec<Attempt>,
    failed: Vec<Failed>,
    found: (Sender<Found>, Receiver<Found>),
    bell: Bell,
    keepalive_seconds: u32,
    /// Held by each lookup, too, so that they are counted.
    lookups: Arc<()>,
}

impl Connecting {
    /// Nothing under way. Lookups ring `bell` when they end.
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

    /// Whether there is nothing to wait for and nothing to tell.
    pub(crate) fn is_idle(&self) -> bool {
        self.attempts.is_empty() && self.failed.is_empty()
    }

    /// Whether another connection may be asked for.
    pub(crate) fn has_room(&self) -> bool {
        self.attempts.len() < MAX_CONNECTS
    }

    /// When [`Connecting::advance`] is due at the latest.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.attempts.iter().map(|attempt| attempt.until).min()
    }

    /// Notes that the connection `number` is not even tried.
    pub(crate) fn refuse(&mut self, number: u64, reason: &str) {
        self.failed.push(Failed {
            number,
            slot: None,
            reason: reason.to_owned(),
        });
    }

    /// Begins to connect to `address`, to be at `slot`.
    pub(crate) fn begin(&mut self, number: u64, address: &str, slot: Slot, registry: &Registry) {
        let mut attempt = Attempt {
            number,
            slot,
            until: Instant::now() + CONNECT_TIMEOUT,
            trying: None,
            untried: Vec::new(),
            reason: format!("{address}: the DNS lookup timed out"),
        };
        if let Ok(address) = address.parse() {
            attempt.untried.push(address);
            return self.try_next(attempt, registry);
        }
        match self.look_up(address, slot, number) {
            Ok(()) => self.attempts.push(attempt),
            Err(reason) => {
                attempt.reason = format!("{address}: {reason}");
                self.give_up(attempt);
            }
        }
    }

    /// Looks after lookups that have ended and attempts that take too long; gives what has failed since the last time.
    pub(crate) fn advance(&mut self, registry: &Registry) -> impl Iterator<Item = Failed> + '_ {
        while let Ok((slot, number, found)) = self.found.1.try_recv() {
            let is_it = |attempt: &Attempt| attempt.slot == slot && attempt.number == number;
            if let Some(attempt) = self.take(is_it) {
                self.take_addresses(attempt, found, registry);
            }
        }
        let now = Instant::now();
        while let Some(attempt) = self.take(|attempt| attempt.until <= now) {
            self.give_up(attempt);
        }
        self.failed.drain(..)
    }

    /// The poller reports something of `slot`; the connection, if it is made now.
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
            Ok(mut addresses) => {
                addresses.reverse();
                attempt.untried = addresses;
                "the name has no address".clone_into(&mut attempt.reason);
                self.try_next(attempt, registry);
            }
            Err(error) => {
                attempt.reason = error.to_string();
                self.give_up(attempt);
            }
        }
    }

    /// Tries the next address; without any it has failed.
    fn try_next(&mut self, mut attempt: Attempt, registry: &Registry) {
        while let Some(address) = attempt.untried.pop() {
            attempt.reason = format!("{address}: connection timed out");
            match open(address, attempt.slot, registry, self.keepalive_seconds) {
                Ok(socket) => {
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
            let addresses = (host.as_str(), port)
                .to_socket_addrs()
                .map(Iterator::collect);
            let addresses = addresses.map_err(|error| io::Error::other(format!("{host}: {error}")));
            drop(counted);
            // Nobody listens if the shard is gone, and then nobody wants to know.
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

/// A socket that connects to `address`, registered as `slot`.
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

/// The other side and ours of a connection that is made; none: not yet.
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
    // A port that the system gives to outgoing connections and that nobody listens on can meet itself.
    if ends.is_some_and(|(peer, local)| peer == local) {
        return Err(io::Error::from(io::ErrorKind::ConnectionRefused));
    }
    ends.map(Some)
        .ok_or_else(|| io::Error::other("a TCP socket without an IP address"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_host_and_a_port() {
        assert_eq!(split("kevy.example:16004"), Some(("kevy.example", 16004)));
        assert_eq!(split("localhost:0"), Some(("localhost", 0)));
        for text in ["", ":1", "host", "host:", "host:65536", "::1:5", "[::1:5"] {
            assert_eq!(split(text), None, "{text}");
        }
    }
}
