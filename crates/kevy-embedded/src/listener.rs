//! A non-blocking listening socket whose port is free as soon as it is dropped.

use crate::{KevyError, KevyResult};
use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Poll, Token};
use socket2::SockRef;
use std::io;
use std::net::{Shutdown, SocketAddr, ToSocketAddrs};

#[derive(Debug)]
pub(crate) struct Listener {
    socket: TcpListener,
    /// The id of the process that bound the socket.
    pid: u32,
}

impl Listener {
    /// Listens at the first available address that `address` resolves to.
    pub(crate) fn bind(address: &str) -> KevyResult<Self> {
        let mut failure = KevyError::InvalidInput(format!("'{address}' resolves to no address"));
        let resolved = address.to_socket_addrs().map_err(|error| {
            KevyError::InvalidInput(format!(
                "cannot listen on '{address}': {error}; use host:port"
            ))
        })?;
        let pid = std::process::id();
        for address in resolved {
            match TcpListener::bind(address) {
                Ok(socket) => return Ok(Self { socket, pid }),
                Err(error) => failure = error.into(),
            }
        }
        Err(failure)
    }

    pub(crate) fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    pub(crate) fn register(&mut self, poll: &Poll, token: Token) -> io::Result<()> {
        let registry = poll.registry();
        registry.register(&mut self.socket, token, Interest::READABLE)
    }

    pub(crate) fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.socket.accept()
    }
}

impl Drop for Listener {
    /// Shuts the socket down to free the port. Closing is not enough, because a child process shares the socket between
    /// `fork` and `exec`. A forked child skips the shutdown, which would also stop its parent's listener.
    fn drop(&mut self) {
        if self.pid == std::process::id() {
            let _ = SockRef::from(&self.socket).shutdown(Shutdown::Both);
        }
    }
}
