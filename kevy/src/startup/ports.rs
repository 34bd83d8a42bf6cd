//! Binds every socket before any shard starts, so that a taken port is one clear message.
//!
//! Shards that accept on the main port each have a socket of their own there (`SO_REUSEPORT`): any of them may
//! accept a connection. The option is set only *after* the first socket is bound, since sockets that all have it would silently
//! share the port with another server of the same user. A shard's cluster port is bound by the shard itself, also when
//! it does not accept on the main port.

use super::StartError;
use crate::glommio_host::listener::{ListenAddress, Listener, set_tcp_options};
use kevy_config::{ReplicationRole, Settings};
use kevy_node::host::ConnectionKind;
use kevy_proto::ids::ShardId;
use rustix::fd::OwnedFd;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// The listening sockets of each shard.
pub(crate) type ListenersByShard = Vec<Vec<Listener>>;

/// Binds all sockets that `settings` ask for.
///
/// # Errors
/// If any socket cannot be bound.
pub(crate) fn bind(settings: &Settings) -> Result<ListenersByShard, StartError> {
    let mut by_shard: ListenersByShard = (0..settings.server.threads).map(|_| Vec::new()).collect();
    let accepting = usize::from(settings.accepting_shards());
    let has_port = settings.server.port != 0;
    for &ip in settings.server.bind.iter().filter(|_| has_port) {
        let address = SocketAddr::new(ip, settings.server.port);
        bind_shared(settings, address, &mut by_shard[..accepting])?;
    }
    if settings.cluster.enabled {
        bind_cluster(settings, &mut by_shard)?;
    }
    if settings.replicates() {
        bind_replication(settings, &mut by_shard)?;
    }
    if let Some(port) = settings.election_port() {
        bind_own(
            settings,
            port,
            ConnectionKind::Election,
            &mut by_shard[0],
            election_fault,
        )?;
    }
    if settings.cluster.sentinel_port != 0 {
        let port = settings.cluster.sentinel_port;
        bind_own(
            settings,
            port,
            ConnectionKind::Main,
            &mut by_shard[0],
            sentinel_fault,
        )?;
    }
    if let Some(path) = &settings.server.unixsocket {
        by_shard[0].push(bind_unix(settings, Path::new(path))?);
    }
    Ok(by_shard)
}

/// Like [`bind`], and returns the role to run with. A replica uses its replication ports only after a promotion, and can do without them
/// even then. So if the default ones are unavailable, it runs like a standalone server after `REPLICAOF`.
///
/// # Errors
/// If a required socket cannot be bound.
pub(crate) fn bind_for_role(
    mut settings: Settings,
) -> Result<(ListenersByShard, ReplicationRole), StartError> {
    let listeners = match bind(&settings) {
        Err(error) if settings.has_optional_replication_ports() => {
            settings.replication.role = ReplicationRole::Standalone;
            let listeners = bind(&settings)?;
            tracing::warn!(
                "After a promotion, this replica serves replicas only at the port of its clients: {error}"
            );
            listeners
        }
        result => result?,
    };
    Ok((listeners, settings.replication.role))
}

/// Returns the settings without the `optional` bind addresses that are unavailable on this machine, unless no address would remain.
pub(crate) fn without_missing(settings: &Settings, optional: &[IpAddr]) -> Settings {
    let is_missing = |ip: &IpAddr| {
        let bound = tcp_socket(settings, *ip)
            .and_then(|socket| socket.bind(&SocketAddr::new(*ip, 0).into()));
        bound
            .inspect_err(|error| tracing::warn!("Not listening on {ip}: {error}"))
            .is_err()
    };
    let mut available = settings.clone();
    available
        .server
        .bind
        .retain(|ip| !(optional.contains(ip) && is_missing(ip)));
    if available.server.bind.is_empty() {
        return settings.clone();
    }
    available
}

/// Binds one socket at `address` for each of `shards`, with `SO_REUSEPORT` if there are several.
fn bind_shared(
    settings: &Settings,
    address: SocketAddr,
    shards: &mut [Vec<Listener>],
) -> Result<(), StartError> {
    let fault = |error| listen_fault(address, error);
    let is_shared = shards.len() > 1;
    let mut sockets = Vec::with_capacity(shards.len());
    for index in 0..shards.len() {
        let socket = tcp_socket(settings, address.ip()).map_err(fault)?;
        let is_first = index == 0;
        if is_shared && !is_first {
            socket.set_reuse_port(true).map_err(fault)?;
        }
        socket.bind(&address.into()).map_err(fault)?;
        if is_shared && is_first {
            socket.set_reuse_port(true).map_err(fault)?;
        }
        sockets.push(socket);
    }
    for (socket, listeners) in sockets.into_iter().zip(shards) {
        listeners.push(listen(settings, socket, ConnectionKind::Main, address).map_err(fault)?);
    }
    Ok(())
}

fn bind_cluster(settings: &Settings, by_shard: &mut [Vec<Listener>]) -> Result<(), StartError> {
    let first = u32::from(settings.port_base()) + 1;
    let last = u32::from(settings.port_base()) + by_shard.len() as u32;
    if last > u32::from(u16::MAX) {
        return Err(StartError::ClusterPorts { first, last });
    }
    for ((shard, port), listeners) in (0..).zip(first..).zip(by_shard) {
        let door = ConnectionKind::Shard(ShardId(shard));
        bind_own(settings, port as u16, door, listeners, listen_fault)?;
    }
    Ok(())
}

/// Binds one replication port per shard. Shard 0 accepts on all of them, and replicas use the first.
fn bind_replication(settings: &Settings, by_shard: &mut [Vec<Listener>]) -> Result<(), StartError> {
    let first = settings.replication_ports_from();
    let last = first + by_shard.len() as u32 - 1;
    if last > u32::from(u16::MAX) {
        return Err(StartError::ReplicationPorts { first, last });
    }
    for port in first..=last {
        let door = ConnectionKind::Replication;
        bind_own(
            settings,
            port as u16,
            door,
            &mut by_shard[0],
            replication_fault,
        )?;
    }
    Ok(())
}

/// Binds `port` on every `bind` address, for a single shard.
fn bind_own(
    settings: &Settings,
    port: u16,
    door: ConnectionKind,
    listeners: &mut Vec<Listener>,
    fault: fn(SocketAddr, io::Error) -> StartError,
) -> Result<(), StartError> {
    for &ip in &settings.server.bind {
        let address = SocketAddr::new(ip, port);
        let fault = |error| fault(address, error);
        let socket = tcp_socket(settings, ip).map_err(fault)?;
        socket.bind(&address.into()).map_err(fault)?;
        listeners.push(listen(settings, socket, door, address).map_err(fault)?);
    }
    Ok(())
}

/// Creates a socket to listen on. Accepted connections inherit its TCP options.
fn tcp_socket(settings: &Settings, ip: IpAddr) -> io::Result<Socket> {
    let domain = if ip.is_ipv6() {
        Domain::IPV6
    } else {
        Domain::IPV4
    };
    let kind = Type::STREAM.nonblocking().cloexec();
    let socket = Socket::new(domain, kind, Some(Protocol::TCP))?;
    if ip.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // `SO_REUSEADDR` only permits lingering connections of an earlier server. A second listener is still refused.
    socket.set_reuse_address(true)?;
    set_tcp_options(&socket, settings.server.tcp_keepalive)?;
    Ok(socket)
}

fn listen(
    settings: &Settings,
    socket: Socket,
    door: ConnectionKind,
    address: SocketAddr,
) -> io::Result<Listener> {
    socket.listen(backlog(settings))?;
    let bound = socket.local_addr()?.as_socket().unwrap_or(address);
    Ok(Listener::new(
        OwnedFd::from(socket),
        door,
        ListenAddress::Tcp(bound),
    ))
}

fn backlog(settings: &Settings) -> i32 {
    i32::try_from(settings.server.tcp_backlog).unwrap_or(i32::MAX)
}

fn listen_fault(address: SocketAddr, error: io::Error) -> StartError {
    let kind = error.kind();
    let advice = if kind == io::ErrorKind::AddrInUse {
        "stop the server that uses it or choose another with --port"
    } else if kind == io::ErrorKind::PermissionDenied {
        "ports below 1024 need a privilege; choose another with --port"
    } else if kind == io::ErrorKind::AddrNotAvailable {
        "this machine has no such address; choose another with --bind"
    } else {
        "see `bind` and `port` in docs/CONFIGURATION.md"
    };
    StartError::Listen {
        address: address.to_string(),
        error,
        advice,
    }
}

fn replication_fault(address: SocketAddr, error: io::Error) -> StartError {
    StartError::Listen {
        address: format!("{address} for replicas"),
        error,
        advice: "choose another [replication] listen_port_base",
    }
}

fn sentinel_fault(address: SocketAddr, error: io::Error) -> StartError {
    StartError::Listen {
        address: format!("{address} for Sentinel clients"),
        error,
        advice: "choose another [cluster] sentinel_port, or free the port",
    }
}

fn election_fault(address: SocketAddr, error: io::Error) -> StartError {
    StartError::Listen {
        address: format!("{address} for elections"),
        error,
        advice: "choose another elect_port for this member in [cluster] peers, on all members, or free the port",
    }
}

/// Binds the Unix socket. A stale socket file is replaced, but one that still accepts connections is an error.
fn bind_unix(settings: &Settings, path: &Path) -> Result<Listener, StartError> {
    let fault = |error| StartError::UnixSocket {
        path: path.to_owned(),
        error,
    };
    let is_left = fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_left {
        if UnixStream::connect(path).is_ok() {
            return Err(StartError::UnixSocketInUse(path.to_owned()));
        }
        fs::remove_file(path).map_err(fault)?;
    }
    let socket =
        Socket::new(Domain::UNIX, Type::STREAM.nonblocking().cloexec(), None).map_err(fault)?;
    let address = SockAddr::unix(path).map_err(fault)?;
    socket.bind(&address).map_err(fault)?;
    if settings.server.unixsocketperm != 0 {
        let permissions = fs::Permissions::from_mode(settings.server.unixsocketperm);
        fs::set_permissions(path, permissions).map_err(fault)?;
    }
    socket.listen(backlog(settings)).map_err(fault)?;
    let address = ListenAddress::Unix(path.to_owned());
    Ok(Listener::new(
        OwnedFd::from(socket),
        ConnectionKind::Unix,
        address,
    ))
}

/// Removes the socket file at shutdown.
pub(crate) fn remove_unix_socket(settings: &Settings) {
    if let Some(path) = &settings.server.unixsocket
        && let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!("Removing the Unix socket {path}: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    #[test]
    fn port_0_leaves_only_the_unix_socket() {
        let (directory, mut settings) = (tempfile::tempdir().unwrap(), settings(2));
        let path = directory.path().join("socket");
        settings.server.port = 0;
        settings.server.unixsocket = Some(path.to_str().unwrap().into());
        let listeners = bind(&settings).unwrap();
        assert_eq!(listeners.iter().map(Vec::len).collect::<Vec<_>>(), [1, 0]);
        UnixStream::connect(path).unwrap();
    }

    /// Settings for a port that was free a moment ago.
    fn settings(threads: u16) -> Settings {
        let mut settings = Settings::default();
        let free = TcpListener::bind("127.0.0.1:0").unwrap();
        settings.server.port = free.local_addr().unwrap().port();
        settings.server.threads = threads;
        settings
    }

    /// Binds at a random port; if that or one of the others that the settings need is taken, at another one.
    fn bound(threads: u16, change: impl Fn(&mut Settings)) -> (Settings, ListenersByShard) {
        let mut attempts = (0..20).map(|_| {
            let mut settings = settings(threads);
            // The ports that follow one in the ephemeral range are often taken by closed connections.
            settings.server.port = 7_000 + settings.server.port % 2_000;
            change(&mut settings);
            let listeners = bind(&settings)?;
            Ok::<_, StartError>((settings, listeners))
        });
        attempts.find_map(Result::ok).expect("a free port")
    }

    fn accept_all(listeners: &ListenersByShard) -> Vec<usize> {
        listeners
            .iter()
            .map(|listeners| std::iter::from_fn(|| listeners.first()?.accept().ok()).count())
            .collect()
    }

    #[test]
    fn only_accepting_shards_share_the_main_port() {
        let (settings, listeners) = bound(3, |settings| settings.server.accept_shards = Some(2));
        assert_eq!(
            listeners.iter().map(Vec::len).collect::<Vec<_>>(),
            [1, 1, 0]
        );
        let clients: Vec<_> = (0..200)
            .map(|_| TcpStream::connect(("127.0.0.1", settings.server.port)).unwrap())
            .collect();
        let accepted = accept_all(&listeners);
        assert_eq!(accepted.iter().sum::<usize>(), clients.len());
        assert!(accepted[0] > 0 && accepted[1] > 0, "{accepted:?}");
    }

    #[test]
    fn a_port_is_never_shared_with_another_server() {
        for (first, second) in [(1, 1), (1, 2), (2, 1), (2, 2)] {
            let (mut settings, _running) = bound(first, |_| {});
            settings.server.threads = second;
            let refused = bind(&settings).unwrap_err().to_string();
            assert!(refused.contains("ddress already in use"), "{refused}");
            assert!(refused.contains("--port"), "{refused}");
        }
    }

    #[test]
    fn default_replication_ports_that_are_in_use_fail_the_startup_of_a_primary_but_not_of_a_replica()
     {
        let (mut settings, listeners) = bound(2, |settings| {
            settings.replication.role = ReplicationRole::Primary;
        });
        let all = listeners.into_iter().flatten();
        let _taken: Vec<_> = all
            .filter(|listener| listener.door() == ConnectionKind::Replication)
            .collect();
        assert!(bind_for_role(settings.clone()).is_err());
        settings.replication.role = ReplicationRole::Replica;
        let mut chosen = settings.clone();
        chosen.replication.listen_port_base = settings.replication_port_base();
        assert!(bind_for_role(chosen).is_err());
        let (listeners, role) = bind_for_role(settings).unwrap();
        assert_eq!(role, ReplicationRole::Standalone);
        assert!(
            listeners
                .iter()
                .flatten()
                .all(|listener| listener.door() == ConnectionKind::Main)
        );
    }

    #[test]
    fn every_shard_has_its_cluster_port() {
        let (mut settings, listeners) = bound(2, |settings| {
            settings.server.accept_shards = Some(1);
            settings.cluster.enabled = true;
        });
        let doors: Vec<Vec<_>> = listeners
            .iter()
            .map(|listeners| listeners.iter().map(Listener::door).collect())
            .collect();
        let own = |shard| ConnectionKind::Shard(ShardId(shard));
        assert_eq!(doors, [vec![ConnectionKind::Main, own(0)], vec![own(1)]]);
        settings.cluster.port_base = Some(65535);
        assert!(matches!(
            bind_cluster(&settings, &mut [vec![]]),
            Err(StartError::ClusterPorts { .. })
        ));
    }

    #[test]
    fn every_shard_has_its_replication_port_unless_the_server_stands_alone() {
        let (settings, listeners) = bound(2, |settings| {
            settings.server.accept_shards = Some(1);
            settings.replication.role = ReplicationRole::Primary;
            // Keep the replication ports below the ephemeral range that the client port may have come from.
            settings.replication.listen_port_base = settings.server.port / 3 + 10_000;
        });
        let doors: Vec<Vec<_>> = listeners
            .iter()
            .map(|listeners| listeners.iter().map(Listener::door).collect())
            .collect();
        assert_eq!(
            doors,
            [
                vec![
                    ConnectionKind::Main,
                    ConnectionKind::Replication,
                    ConnectionKind::Replication
                ],
                vec![]
            ]
        );
        for (shard, listener) in (0..).zip(&listeners[0][1..]) {
            let port = settings.replication.listen_port_base + shard;
            let _replica = TcpStream::connect(("127.0.0.1", port)).unwrap();
            assert!(listener.accept().is_ok());
        }
        let refused = bind_replication(&settings, &mut [vec![]]).unwrap_err();
        let (refused, port) = (refused.to_string(), settings.replication.listen_port_base);
        assert!(refused.contains(&format!(":{port}")), "{refused}");
        assert!(
            refused.contains("[replication] listen_port_base"),
            "{refused}"
        );
        let mut settings = settings;
        settings.replication.listen_port_base = 65535;
        assert!(matches!(
            bind_replication(&settings, &mut [vec![], vec![]]),
            Err(StartError::ReplicationPorts { .. })
        ));
    }

    #[test]
    fn accepted_connections_inherit_the_tcp_options_of_the_listener() {
        let (settings, listeners) = bound(1, |_| {});
        let _client = TcpStream::connect(("127.0.0.1", settings.server.port)).unwrap();
        let accepted = listeners[0][0].accept().unwrap();
        let socket = socket2::SockRef::from(&accepted.socket);
        assert!(socket.tcp_nodelay().unwrap() && socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_mins(5));
        assert_eq!(accepted.local_ip.unwrap().to_string(), "127.0.0.1");
        assert!(
            accepted
                .local_address
                .ends_with(&format!(":{}", settings.server.port))
        );
    }

    #[test]
    fn a_unix_socket_left_behind_is_replaced_and_one_in_use_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("kevy.sock");
        let mut settings = settings(1);
        settings.server.unixsocket = Some(path.display().to_string());
        settings.server.unixsocketperm = 0o600;
        let first = bind_unix(&settings, &path).unwrap();
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(matches!(
            bind_unix(&settings, &path),
            Err(StartError::UnixSocketInUse(_))
        ));
        drop(first);
        bind_unix(&settings, &path).unwrap();
        remove_unix_socket(&settings);
        assert!(!path.exists());
        fs::write(&path, "a file of somebody's").unwrap();
        assert!(bind_unix(&settings, &path).is_err());
        assert!(path.exists());
    }
}
