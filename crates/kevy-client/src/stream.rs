//! The I/O of the blocking clients: their sockets, and a `block_on` that runs the shared async drivers without a runtime.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::link::Socket;
use crate::{KevyError, KevyResult, Options, tcp};

/// A connected socket.
#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Socket for Stream {
    const KEEPS_PUSHES: bool = true;

    /// Tries each address of `host` until one answers.
    async fn tcp(host: &str, port: u16, options: &Options) -> KevyResult<Self> {
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        for address in (host, port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, options.connect_timeout) {
                Ok(stream) => {
                    tcp::configure(&stream, options)?;
                    stream.set_write_timeout(options.timeout)?;
                    return Ok(Self::Tcp(stream));
                }
                Err(error) => last = error,
            }
        }
        Err(KevyError::from(last))
    }

    fn unix(path: &Path, options: &Options) -> KevyResult<Self> {
        let stream = UnixStream::connect(path)?;
        stream.set_write_timeout(options.timeout)?;
        Ok(Self::Unix(stream))
    }

    fn set_read_timeout(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        match self {
            Self::Tcp(stream) => stream.set_read_timeout(timeout),
            Self::Unix(stream) => stream.set_read_timeout(timeout),
        }
    }

    fn has_ended(&self) -> bool {
        match self {
            Self::Tcp(stream) => tcp::has_ended(stream),
            Self::Unix(stream) => tcp::has_ended(stream),
        }
    }

    async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        retrying(|| match self {
            Self::Tcp(stream) => stream.read(buffer),
            Self::Unix(stream) => stream.read(buffer),
        })
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        retrying(|| match self {
            Self::Tcp(stream) => stream.write(bytes),
            Self::Unix(stream) => stream.write(bytes),
        })
    }

    async fn sleep(pause: Duration) {
        std::thread::sleep(pause);
    }
}

/// Retries a system call that a signal has interrupted.
fn retrying(mut call: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => return outcome,
        }
    }
}

/// Runs a future that awaits nothing but a [`Stream`].
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => unreachable!("a blocking socket never yields"),
    }
}

/// The blocking versions of the macros that [`crate::methods`] uses.
pub(crate) mod prelude {
    macro_rules! wait {
        ($future:expr) => {
            $crate::stream::block_on($future)
        };
    }

    macro_rules! await_text {
        () => {
            ""
        };
    }

    pub(crate) use crate::methods::prelude::*;
    pub(crate) use crate::verbs::blocking_verbs as verbs;
    pub(crate) use {await_text, wait};
}
