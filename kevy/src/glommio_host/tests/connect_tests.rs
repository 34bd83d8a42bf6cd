//! Tests outgoing connections and incoming replica connections, over real sockets.

use super::*;
use kevy_node::host::Peer;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Returns an address that refuses connections. Its socket reserves the port, but does not listen.
fn refusing() -> (socket2::Socket, SocketAddr) {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    socket.bind(&any.into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    (socket, address)
}

fn listener(door: ConnectionKind) -> (Listener, SocketAddr) {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    let address = socket.local_addr().unwrap();
    let listener = Listener::new(socket.into(), door, ListenAddress::Tcp(address));
    (listener, address)
}

/// Waits for events until `is_done`.
async fn until(host: &mut GlommioHost, mut is_done: impl FnMut(&mut GlommioHost, Event) -> bool) {
    let mut events = Vec::new();
    loop {
        host.wait(wait_limit(host), &mut events).await.unwrap();
        let mut done = false;
        for event in events.drain(..) {
            done |= is_done(host, event);
        }
        if done {
            return;
        }
    }
}

fn connected(event: Event) -> (Slot, Peer) {
    let Event::Connected { slot, peer } = event else {
        panic!("{event:?}");
    };
    (slot, peer)
}

fn not_connected(event: Event) -> (u64, String) {
    let Event::NotConnected { number, reason } = event else {
        panic!("{event:?}");
    };
    (number, reason)
}

/// Everything that has arrived on `slot`.
fn read_all(host: &mut GlommioHost, slot: Slot, into: &mut Vec<u8>) {
    let mut buffer = [0; 64];
    while let Received::Bytes(count) = host.receive_bytes(slot, &mut buffer) {
        into.extend_from_slice(&buffer[..count]);
        if count < buffer.len() {
            return;
        }
    }
}

/// Acts as the primary: sends `welcome`, answers `hello` with `got it`, and returns when the replica disconnects.
async fn serve_one_replica(mut host: GlommioHost) {
    let mut replica = None;
    until(&mut host, |host, event| {
        let Event::Readable(slot) = event else {
            let (slot, peer) = connected(event);
            assert_eq!(
                (peer.door, peer.connected_total),
                (ConnectionKind::Replication, 0)
            );
            assert_eq!(host.send_bytes(slot, b"welcome"), Sent::Bytes(7));
            replica = Some(slot);
            return false;
        };
        assert_eq!(replica, Some(slot));
        let mut buffer = [0; 64];
        match host.receive_bytes(slot, &mut buffer) {
            Received::Bytes(count) => {
                assert_eq!(&buffer[..count], b"hello");
                assert_eq!(host.send_bytes(slot, b", got it"), Sent::Bytes(8));
                false
            }
            Received::Nothing => false,
            Received::Closed => {
                host.close(slot);
                true
            }
        }
    })
    .await;
}

/// Acts as the replica: connects to `address`, sends `hello`, and disconnects after the reply.
async fn follow(mut host: GlommioHost, address: String) {
    host.connect(7, &address);
    let (mut heard, mut slots) = (Vec::new(), Vec::new());
    until(&mut host, |host, event| {
        if let Event::Readable(slot) = event {
            assert_eq!(slots, [slot]);
            read_all(host, slot, &mut heard);
            return heard == b"welcome, got it";
        }
        let (slot, peer) = connected(event);
        assert_eq!(
            (peer.door, peer.connected_total),
            (ConnectionKind::Upstream(7), 0)
        );
        assert!(peer.address.starts_with("127.0.0.1:"), "{peer:?}");
        assert_ne!(peer.address, peer.local_address);
        assert_eq!(host.send_bytes(slot, b"hello"), Sent::Bytes(5));
        slots.push(slot);
        false
    })
    .await;
    host.close(slots[0]);
}

#[test]
fn a_shard_connects_to_a_replication_port_by_ip_address_and_by_host_name() {
    for by_name in [false, true] {
        let (listener, address) = listener(ConnectionKind::Replication);
        let (mut parts, _doorbells, count) = parts(vec![vec![listener], vec![]]);
        let primary = on_executor(parts.remove(0), serve_one_replica);
        let address = if by_name {
            format!("localhost:{}", address.port())
        } else {
            address.to_string()
        };
        let replica = on_executor(parts.remove(0), |host| follow(host, address));
        primary.join().unwrap();
        replica.join().unwrap();
        assert_eq!(count.get(), 0, "no client was there");
    }
}

#[test]
fn an_unreachable_address_is_reported_once_and_frees_its_slot() {
    let (_kept, refuses) = refusing();
    let port = refuses.port();
    let addresses = [
        (refuses.to_string(), "refused"),
        (format!("localhost:{port}"), "refused"),
        ("kevy.invalid:16004".to_owned(), "kevy.invalid"),
        ("kevy".to_owned(), "not host:port"),
        ("[::1".to_owned(), "not host:port"),
    ];
    let reasons = Arc::new(Mutex::new(BTreeMap::new()));
    let (asked, told) = (addresses.clone(), Arc::clone(&reasons));
    let (listener, address) = listener(ConnectionKind::Main);
    let (mut parts, _doorbells, _) = parts(vec![vec![listener]]);
    let shard = on_executor(parts.remove(0), move |mut host| async move {
        for (number, (address, _)) in (0..).zip(&asked) {
            host.connect(number, address);
        }
        let mut left = asked.len();
        until(&mut host, |_, event| {
            let (number, reason) = not_connected(event);
            assert!(told.lock().unwrap().insert(number, reason).is_none());
            left -= 1;
            left == 0
        })
        .await;
        // A new client must reuse a slot of the failed attempts.
        let _client = TcpStream::connect(address).unwrap();
        until(&mut host, |_, event| {
            let (slot, peer) = connected(event);
            assert!(slot.index() < asked.len() && peer.connected_total == 1);
            true
        })
        .await;
    });
    shard.join().unwrap();
    let reasons = reasons.lock().unwrap();
    for (number, (address, expected)) in (0u64..).zip(&addresses) {
        assert!(
            reasons[&number].contains(expected),
            "{address}: {reasons:?}"
        );
    }
}

#[test]
fn concurrent_connect_attempts_are_limited() {
    let (listener, address) = listener(ConnectionKind::Replication);
    let (mut parts, _doorbells, _) = parts(vec![vec![listener]]);
    let shard = on_executor(parts.remove(0), move |mut host| async move {
        let asked = kevy_node::host::MAX_CONNECTS as u64 + 3;
        (0..asked).for_each(|number| host.connect(number, &address.to_string()));
        let (mut made, mut refused, mut accepted) = (0, 0, 0);
        until(&mut host, |_, event| {
            if matches!(event, Event::NotConnected { .. }) {
                let (_, reason) = not_connected(event);
                assert!(reason.contains("too many"), "{reason}");
                refused += 1;
            } else if connected(event).1.door == ConnectionKind::Replication {
                accepted += 1;
            } else {
                made += 1;
            }
            made + refused == asked && accepted == made
        })
        .await;
        assert_eq!(refused, 3);
        host.connect(99, &address.to_string());
        until(&mut host, |_, event| {
            matches!(event, Event::Connected { peer, .. } if peer.door == ConnectionKind::Upstream(99))
        })
        .await;
    });
    shard.join().unwrap();
}
