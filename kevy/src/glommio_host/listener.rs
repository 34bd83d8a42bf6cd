//! A listening socket, and the addresses of the connections that it accepts.

use kevy_node::host::ConnectionKind;
use rustix::fd::{AsFd, OwnedFd};
use rustix::io::Errno;
use rustix::net::{SocketAddrAny, SocketFlags, acceptfrom_with, getsockname};
use socket2::{Socket, TcpKeepalive};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A socket that is bound and listens, without blocking.
#[derive(Clone, Debug)]
pub(crate) struct Listener {
    socket: Arc<OwnedFd>,
    door: ConnectionKind,
    address: ListenAddress,
}

/// Where a [`Listener`] listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ListenAddress {
    /// An IP address and port.
    Tcp(SocketAddr),
    /// The path of a Unix socket.
    Unix(PathBuf),
}

impl std::fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "{address}"),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// Shares the other shards' main-port listeners with shard 0, so that an inactive shard can stop polling its own while the kernel still
/// routes connections to it. Shard 0 polls them all the time, because it may be in a long command when a shard is deactivated.
pub(crate) fn share_with_first(by_shard: &mut [Vec<Listener>]) {
    if let Some((first, others)) = by_shard.split_first_mut() {
        let main = others
            .iter()
            .flatten()
            .filter(|listener| listener.door == ConnectionKind::Main);
        first.extend(main.cloned());
    }
}

/// A newly accepted connection.
#[derive(Debug)]
pub(crate) struct Accepted {
    /// The socket: non-blocking, closed on exec. A TCP socket has its listener's options (no delay, keep-alive).
    pub(crate) socket: OwnedFd,
    /// The client's address, as `CLIENT LIST` shows it.
    pub(crate) address: String,
    /// Our address, as `CLIENT LIST` shows it.
    pub(crate) local_address: String,
    /// The IP the client connected to.
    pub(crate) local_ip: Option<std::net::IpAddr>,
}

impl Listener {
    /// Wraps a socket that listens at `address` and does not block.
    pub(crate) fn new(socket: OwnedFd, door: ConnectionKind, address: ListenAddress) -> Self {
        Self {
            socket: Arc::new(socket),
            door,
            address,
        }
    }

    /// The kind of port that this listener serves.
    pub(crate) fn door(&self) -> ConnectionKind {
        self.door
    }

    /// Where it listens.
    pub(crate) fn address(&self) -> &ListenAddress {
        &self.address
    }

    /// The socket, to be polled.
    pub(crate) fn socket(&self) -> &OwnedFd {
        &self.socket
    }

    /// Accepts the next pending connection.
    ///
    /// # Errors
    /// As accept(2); [`Errno::WOULDBLOCK`] if none waits.
    pub(crate) fn accept(&self) -> Result<Accepted, Errno> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let (socket, peer) = acceptfrom_with(&self.socket, flags)?;
        Ok(match &self.address {
            ListenAddress::Unix(path) => unix_connection(socket, &path.display().to_string()),
            ListenAddress::Tcp(listening) => tcp_connection(socket, peer, *listening)?,
        })
    }
}

/// Reports both addresses of a Unix connection as `path:0`, as Redis does.
fn unix_connection(socket: OwnedFd, path: &str) -> Accepted {
    Accepted {
        socket,
        address: format!("{path}:0"),
        local_address: format!("{path}:0"),
        local_ip: None,
    }
}

fn tcp_connection(
    socket: OwnedFd,
    peer: Option<SocketAddrAny>,
    listening: SocketAddr,
) -> Result<Accepted, Errno> {
    let local = if listening.ip().is_unspecified() {
        tcp_address(Some(getsockname(socket.as_fd())?)).unwrap_or(listening)
    } else {
        listening
    };
    Ok(Accepted {
        socket,
        address: tcp_address(peer).map_or_else(|| "?:0".into(), |address| address.to_string()),
        local_address: local.to_string(),
        local_ip: Some(local.ip()),
    })
}

/// Sets `TCP_NODELAY` and TCP keep-alive as Redis does: three probes, starting after `keepalive_seconds` of
/// silence and a third of that time apart. 0 disables keep-alive.
///
/// # Errors
/// As setsockopt(2).
pub(crate) fn set_tcp_options(socket: &Socket, keepalive_seconds: u32) -> std::io::Result<()> {
    const PROBES: u32 = 3;
    const KERNEL_MAX_SECONDS: u32 = 32_767;
    socket.set_tcp_nodelay(true)?;
    if keepalive_seconds == 0 {
        return socket.set_keepalive(false);
    }
    let keepalive_seconds = keepalive_seconds.min(KERNEL_MAX_SECONDS);
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(keepalive_seconds.into()))
        .with_interval(Duration::from_secs(
            (keepalive_seconds / PROBES).max(1).into(),
        ))
        .with_retries(PROBES);
    socket.set_tcp_keepalive(&keepalive)
}

fn tcp_address(address: Option<SocketAddrAny>) -> Option<SocketAddr> {
    let address = SocketAddr::try_from(address?).ok()?;
    // An IPv4-mapped IPv6 address is shown as plain IPv4.
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}
