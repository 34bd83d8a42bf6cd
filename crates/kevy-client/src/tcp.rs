//! Socket operations that both the blocking and the tokio clients need, and that the standard library and tokio lack.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::AsFd;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

use crate::Options;

/// Unanswered keepalive probes that end a connection.
const KEEPALIVE_PROBES: u32 = 3;
/// The longest keepalive idle time that Linux accepts.
const MAX_KEEPALIVE_SECONDS: u64 = 32_767;

/// Sets the options of a TCP connection.
pub(crate) fn configure(socket: &impl AsFd, options: &Options) -> io::Result<()> {
    let socket = SockRef::from(socket);
    socket.set_tcp_nodelay(true)?;
    let Some(idle) = options.keepalive else {
        return Ok(());
    };
    let idle_seconds = idle.as_secs().clamp(1, MAX_KEEPALIVE_SECONDS);
    let interval_seconds = idle_seconds.div_ceil(KEEPALIVE_PROBES.into());
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(idle_seconds))
        .with_interval(Duration::from_secs(interval_seconds))
        .with_retries(KEEPALIVE_PROBES);
    socket.set_tcp_keepalive(&keepalive)
}

/// Whether the connection is closed and has no unread data. Consumes no input, and does not block.
pub(crate) fn has_ended(socket: &impl AsFd) -> bool {
    let flags = libc::MSG_PEEK | libc::MSG_DONTWAIT;
    match SockRef::from(socket).recv_with_flags(&mut [MaybeUninit::uninit()], flags) {
        Ok(count) => count == 0,
        Err(error) => !matches!(
            error.kind(),
            io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::link::Socket;
    use crate::stream::{Stream, block_on};

    /// The idle time and the interval in seconds, and the number of probes, of a blocking client's socket.
    fn keepalive(options: &Options) -> Option<(u64, u64, u32)> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let Ok(Stream::Tcp(stream)) = block_on(Stream::tcp("127.0.0.1", port, options)) else {
            panic!("no connection");
        };
        let socket = SockRef::from(&stream);
        assert!(socket.tcp_nodelay().unwrap());
        socket.keepalive().unwrap().then(|| {
            (
                socket.tcp_keepalive_time().unwrap().as_secs(),
                socket.tcp_keepalive_interval().unwrap().as_secs(),
                socket.tcp_keepalive_retries().unwrap(),
            )
        })
    }

    #[test]
    fn keepalive_is_on_by_default_and_stays_within_what_the_system_accepts() {
        assert_eq!(keepalive(&Options::default()), Some((15, 5, 3)));
        let with = |idle| keepalive(&Options::default().with_keepalive(idle));
        assert_eq!(with(None), None);
        assert_eq!(with(Some(Duration::ZERO)), Some((1, 1, 3)));
        assert_eq!(with(Some(Duration::MAX)), Some((32_767, 10_923, 3)));
    }
}
