//! The connections over which a [`Finder`] asks the members of a cluster for their primary.

use crate::socket::Socket;
use kevy_proto::replication::Address;
use kevy_proto::time::Instant;
use kevy_replicate::{Finder, FinderEffect, LinkId};
use mio::event::Event;
use mio::net::TcpStream;
use mio::{Poll, Token};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;

/// The first poller token for probe connections. It is above the token of the replication connection.
const FIRST_TOKEN: usize = 1 << 20;
/// The maximum number of bytes read from a probe connection in one iteration of the event loop.
const READ_BYTES: usize = 1024;

/// The open connections that ask cluster members for the current primary. The [`Finder`] bounds their number.
#[derive(Default)]
pub(super) struct Probes(BTreeMap<LinkId, Probe>);

struct Probe {
    socket: Socket,
    /// The member's addresses to try if this attempt fails, in reverse order, or `None` once connected.
    untried: Option<Vec<SocketAddr>>,
}

impl Probes {
    pub(super) fn note(&mut self, event: &Event) {
        let link = event.token().0.checked_sub(FIRST_TOKEN);
        if let Some(probe) = link.and_then(|link| self.0.get_mut(&LinkId(link as u64))) {
            probe.socket.note(event);
        }
    }

    /// Whether any probe connection may have unread data.
    pub(super) fn is_readable(&self) -> bool {
        let is_open = |probe: &Probe| probe.untried.is_none() && probe.socket.is_readable;
        self.0.values().any(is_open)
    }

    /// Sends and receives on all probe connections, and drops those that fail.
    pub(super) fn exchange(&mut self, finder: &mut Finder, poll: &Poll, now: Instant) {
        self.0.retain(|link, probe| {
            let outcome = probe.exchange(*link, finder, poll, now);
            outcome.inspect_err(|_| finder.handle_closed(*link)).is_ok()
        });
    }

    /// Opens and closes the connections that the finder asks for. Returns whether it has found a new primary.
    pub(super) fn take_effects(&mut self, finder: &mut Finder, poll: &Poll) -> bool {
        let mut has_found = false;
        while let Some(effect) = finder.poll_effect() {
            match effect {
                FinderEffect::Connect(link, address) => match Probe::open(link, &address, poll) {
                    Ok(probe) => _ = self.0.insert(link, probe),
                    Err(_) => finder.handle_closed(link),
                },
                FinderEffect::Disconnect(link) => _ = self.0.remove(&link),
                FinderEffect::Follow(_) => has_found = true,
            }
        }
        has_found
    }
}

impl Probe {
    fn open(link: LinkId, address: &Address, poll: &Poll) -> io::Result<Self> {
        let mut untried = kevy_replicate::names::resolve(&address.host, address.port)?;
        untried.reverse();
        Self::connect(link, untried, poll)
    }

    fn connect(link: LinkId, mut untried: Vec<SocketAddr>, poll: &Poll) -> io::Result<Self> {
        while let Some(address) = untried.pop() {
            if let Ok(stream) = TcpStream::connect(address) {
                return Ok(Self {
                    socket: Socket::register(stream, poll, Token(FIRST_TOKEN + link.0 as usize))?,
                    untried: Some(untried),
                });
            }
        }
        Err(ErrorKind::AddrNotAvailable.into())
    }

    fn exchange(
        &mut self,
        link: LinkId,
        finder: &mut Finder,
        poll: &Poll,
        now: Instant,
    ) -> io::Result<()> {
        if let Some(untried) = self.untried.take() {
            if self.socket.stream.take_error()?.is_some() {
                return Self::connect(link, untried, poll).map(|next| *self = next);
            }
            if !self.socket.is_writable {
                self.untried = Some(untried);
                return Ok(());
            }
            let request = finder.handle_connected(link, now);
            self.socket.output = request.ok_or(ErrorKind::TimedOut)?;
        }
        self.socket.send(|| None)?;
        finder.handle_bytes(link, self.socket.read(&mut [0; READ_BYTES])?, now);
        Ok(())
    }
}
