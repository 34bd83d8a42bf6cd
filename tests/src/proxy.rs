//! A link that fails: a TCP proxy between a replica and its primary, with a port for each shard.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddrV4, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::ports::{self, PortRange};

const BUFFER_BYTES: usize = 64 * 1024;

/// A proxy. Dropping it closes every connection and ends its threads.
#[derive(Debug)]
pub struct Proxy {
    /// Where it listens.
    addresses: Vec<SocketAddrV4>,
    /// Holds its ports, if they are its own.
    ports: Option<PortRange>,
    shared: Arc<Shared>,
    acceptors: Vec<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    /// Nothing gets to the replica. A connection that lost something once never gets anything through again.
    mutes_primary: AtomicBool,
    /// It is 0 if there is no limit.
    most_of_primary: AtomicU64,
    /// What the primary says is carried at about 50 KB/s.
    is_slow: AtomicBool,
    /// Nothing gets to the primary.
    mutes_replica: AtomicBool,
    /// The primary is not told when a replica's end is closed.
    is_half_open: AtomicBool,
    ends: AtomicBool,
    accepted: AtomicU64,
    /// Both ends of each connection: the replica's, the primary's.
    pairs: Mutex<Vec<(TcpStream, TcpStream)>>,
}

impl Proxy {
    /// A proxy before the replication ports of a primary.
    pub fn before(port_base: u16, shards: u16) -> Self {
        let ports = ports::free_ports(shards);
        let address = |shard| SocketAddrV4::new(Ipv4Addr::LOCALHOST, ports.at(shard));
        let ways = (0..shards).map(|shard| (address(shard), port_base + shard));
        let mut proxy = Self::over(ways);
        proxy.ports = Some(ports);
        proxy
    }

    /// A proxy at `host`, another loopback address, before a port of 127.0.0.1 of the same number.
    pub fn at(host: Ipv4Addr, port: u16) -> Self {
        Self::over([(SocketAddrV4::new(host, port), port)])
    }

    /// From where it listens to ports of 127.0.0.1.
    fn over(ways: impl IntoIterator<Item = (SocketAddrV4, u16)>) -> Self {
        let shared = Arc::new(Shared::default());
        let (mut addresses, mut acceptors) = (Vec::new(), Vec::new());
        for (address, port) in ways {
            let listener = TcpListener::bind(address).expect("a port that was free a moment ago");
            let shared = Arc::clone(&shared);
            addresses.push(address);
            acceptors.push(thread::spawn(move || accept(&listener, port, &shared)));
        }
        Self {
            addresses,
            ports: None,
            shared,
            acceptors,
        }
    }

    /// Where the replica's shard 0 connects.
    pub fn port_base(&self) -> u16 {
        self.addresses[0].port()
    }

    /// How many connections were made.
    pub fn accepted(&self) -> u64 {
        self.shared.accepted.load(Ordering::SeqCst)
    }

    /// Closes every connection.
    pub fn cut(&self) {
        for (replica, primary) in self.shared.pairs().drain(..) {
            // Closed already: as well.
            let _ = replica.shutdown(Shutdown::Both);
            let _ = primary.shutdown(Shutdown::Both);
        }
    }

    /// Closes the replicas' ends; the primary is not told.
    pub fn half_open(&self) {
        self.shared.is_half_open.store(true, Ordering::SeqCst);
        for (replica, _) in self.shared.pairs().iter() {
            let _ = replica.shutdown(Shutdown::Both);
        }
    }

    /// Loses what the primary says on each connection once that is more than `bytes`.
    pub fn mute_primary_after(&self, bytes: u64) {
        self.shared.most_of_primary.store(bytes, Ordering::SeqCst);
    }

    /// Begins or ends carrying what the primary says at about 50 KB/s.
    pub fn set_slow(&self, is_slow: bool) {
        self.shared.is_slow.store(is_slow, Ordering::SeqCst);
    }

    /// From now on what the primary says is lost, or what the replica says, or both; connections stay open.
    pub fn mute(&self, primary: bool, replica: bool) {
        self.shared.mutes_primary.store(primary, Ordering::SeqCst);
        self.shared.mutes_replica.store(replica, Ordering::SeqCst);
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.ends.store(true, Ordering::SeqCst);
        self.cut();
        for (address, acceptor) in self.addresses.iter().zip(self.acceptors.drain(..)) {
            // Wakes it up.
            let _ = TcpStream::connect(address);
            let _ = acceptor.join();
        }
        self.cut();
    }
}

impl Shared {
    fn pairs(&self) -> std::sync::MutexGuard<'_, Vec<(TcpStream, TcpStream)>> {
        self.pairs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn accept(listener: &TcpListener, port: u16, shared: &Arc<Shared>) {
    for replica in listener.incoming() {
        if shared.ends.load(Ordering::SeqCst) {
            return ports::stop_listening(listener);
        }
        let Ok(replica) = replica else {
            continue;
        };
        shared.accepted.fetch_add(1, Ordering::SeqCst);
        // If the primary is down, the replica is told by the end of its connection.
        let Ok(primary) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)) else {
            continue;
        };
        for stream in [&replica, &primary] {
            // Fails only if the connection is gone.
            let _ = stream.set_nodelay(true);
        }
        let clone = |stream: &TcpStream| stream.try_clone().expect("a descriptor");
        shared.pairs().push((clone(&replica), clone(&primary)));
        for (from, to, is_primary) in [
            (clone(&primary), clone(&replica), true),
            (replica, primary, false),
        ] {
            let shared = Arc::clone(shared);
            thread::spawn(move || carry(from, to, is_primary, &shared));
        }
    }
}

/// Carries bytes one way until either end is closed.
fn carry(mut from: TcpStream, mut to: TcpStream, is_primary: bool, shared: &Shared) {
    let mutes = if is_primary {
        &shared.mutes_primary
    } else {
        &shared.mutes_replica
    };
    let (mut is_mute, mut carried) = (false, 0);
    let mut buffer = vec![0; BUFFER_BYTES];
    let room = || {
        if is_primary && shared.is_slow.load(Ordering::SeqCst) {
            thread::sleep(Duration::from_millis(20));
            return 1024;
        }
        BUFFER_BYTES
    };
    while let Ok(count @ 1..) = from.read(&mut buffer[..room()]) {
        let is_spent = (1..carried).contains(&shared.most_of_primary.load(Ordering::SeqCst));
        is_mute |= mutes.load(Ordering::SeqCst) || (is_primary && is_spent);
        carried += count as u64;
        if !is_mute && to.write_all(&buffer[..count]).is_err() {
            return;
        }
    }
    if is_primary || !shared.is_half_open.load(Ordering::SeqCst) {
        let _ = to.shutdown(Shutdown::Both);
    }
}
