//! A non-blocking connection. Readiness events are edge-triggered, so it remembers them.

use bytes::{Buf, Bytes};
use mio::event::Event;
use mio::net::TcpStream;
use mio::{Interest, Poll, Token};
use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

/// How many readiness events are fetched at a time.
pub(crate) const EVENTS: usize = 128;
/// How long a peer may take to close its side after this side has closed.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How many bytes are sent on one connection before the other connections are served.
const TURN_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) stream: TcpStream,
    pub(crate) is_readable: bool,
    pub(crate) is_writable: bool,
    /// The unsent part of the current chunk of output.
    pub(crate) output: Bytes,
}

impl Socket {
    pub(crate) fn register(mut stream: TcpStream, poll: &Poll, token: Token) -> io::Result<Self> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        poll.registry().register(&mut stream, token, interest)?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream,
            is_readable: false,
            is_writable: false,
            output: Bytes::new(),
        })
    }

    pub(crate) fn note(&mut self, event: &Event) {
        self.is_readable |= event.is_readable() || event.is_error();
        self.is_writable |= event.is_writable();
    }

    /// Reads what has arrived, which may be nothing. The end of the stream is an error.
    pub(crate) fn read<'a>(&mut self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        while self.is_readable {
            match self.stream.read(buffer) {
                Ok(0) => return Err(io::Error::other("closed by the peer")),
                Ok(length) => return Ok(&buffer[..length]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(&[])
    }

    /// Sends the chunks that `next` yields, until the socket would block or `TURN_BYTES` are sent. Returns whether all output was sent.
    pub(crate) fn send(&mut self, mut next: impl FnMut() -> Option<Bytes>) -> io::Result<bool> {
        let mut room = TURN_BYTES;
        while room > 0 && self.is_writable {
            if self.output.is_empty() {
                let Some(next) = next() else { return Ok(true) };
                self.output = next;
            }
            match self.stream.write(&self.output) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(length) => {
                    self.output.advance(length);
                    room = room.saturating_sub(length);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_writable = false,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(false)
    }
}

/// Waits for events; a signal ends the wait early.
pub(crate) fn wait(
    poll: &mut Poll,
    events: &mut mio::Events,
    timeout: Option<Duration>,
) -> io::Result<()> {
    match poll.poll(events, timeout) {
        Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
        result => result,
    }
}
