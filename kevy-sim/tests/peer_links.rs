//! The simulated host's connections between nodes: asked for by one shard, accepted by another, refused, or not possible.

use kevy_node::host::{Clock, ConnectionKind, Event, Received, Sent, Slot, Transport, WaitLimit};
use kevy_proto::ids::ShardId;
use kevy_sim::swarm::Options;
use kevy_sim::trace::Trace;
use kevy_sim::turmoil_host::{
    MakeShard, Node, Running, Seat, ShardHost, Upstream, replication_port,
};
use kevy_sim::world::{World, WorldConfig, sleep};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// What a replica's shard was told, in words.
type Told = Rc<RefCell<BTreeSet<String>>>;

fn node(trace: &Rc<Trace>, make_shard: MakeShard) -> Node {
    let mut options = Options::from_seed(3, None);
    options.shards = 2;
    options.accept_shards = 1;
    Node {
        options: Rc::new(options),
        trace: Rc::clone(trace),
        marks: Rc::default(),
        mutant: None,
        stop: Rc::default(),
        disk: None,
        upstream: Upstream::default(),
        hooks: kevy_sim::turmoil_host::Hooks::default(),
        starts: Rc::default(),
        make_shard,
    }
}

/// What has arrived at a slot, and whether that was all there will be.
fn read(host: &mut ShardHost, slot: Slot) -> (Vec<u8>, bool) {
    let (mut bytes, mut buffer) = (Vec::new(), [0; 8]);
    loop {
        match host.receive_bytes(slot, &mut buffer) {
            Received::Bytes(count) => {
                bytes.extend_from_slice(&buffer[..count]);
                if count < buffer.len() {
                    return (bytes, false);
                }
            }
            Received::Nothing => return (bytes, false),
            Received::Closed => return (bytes, true),
        }
    }
}

fn send(host: &mut ShardHost, slot: Slot, mut bytes: &[u8]) {
    // The network may take it in pieces, but never nothing: these few bytes always have room.
    while let (Sent::Bytes(count @ 1..), false) = (host.send_bytes(slot, bytes), bytes.is_empty()) {
        bytes = &bytes[count..];
    }
    assert_eq!(bytes, b"");
}

async fn next_events(host: &mut ShardHost) -> Vec<Event> {
    let mut events = Vec::new();
    let patience = WaitLimit {
        none: false,
        deadline: host.now().monotonic + Duration::from_secs(1),
        expects_messages: false,
    };
    let waited = host.wait(patience, &mut events).await;
    waited.expect("the simulated network works");
    events
}

/// Sends back what replicas say, until asked to stop.
fn echo(mut seat: Seat) -> Running {
    Box::pin(async move {
        loop {
            for event in next_events(&mut seat.host).await {
                if let Event::Connected { peer, .. } = &event {
                    assert_eq!(
                        (peer.door, peer.connected_total),
                        (ConnectionKind::Replication, 0)
                    );
                    assert_eq!(seat.shard, ShardId(0), "it serves the ports of all shards");
                } else if let Event::Readable(slot) = event {
                    let (bytes, ended) = read(&mut seat.host, slot);
                    send(&mut seat.host, slot, &bytes);
                    if ended {
                        seat.host.close(slot);
                        return Ok(());
                    }
                }
            }
            if seat.shard != ShardId(0) {
                return Ok(());
            }
        }
    })
}

/// Asks for connections, and says `hello` on the one that is made.
fn ask(mut seat: Seat, told: Told) -> Running {
    Box::pin(async move {
        if seat.shard != ShardId(0) {
            return Ok(());
        }
        let there = format!("primary:{}", replication_port(ShardId(1)));
        let asked = [there.as_str(), "primary:9", "nobody:1", "primary", "gone:1"];
        // The primary's doors open in its first moment, which may be after ours.
        sleep(Duration::from_millis(5)).await;
        for (number, address) in (0..).zip(asked) {
            seat.host.connect(number, address);
        }
        let mut heard = Vec::new();
        while told.borrow().len() < asked.len() {
            for event in next_events(&mut seat.host).await {
                if let Event::Connected { slot, peer } = event {
                    assert_eq!(
                        (peer.door, peer.connected_total),
                        (ConnectionKind::Upstream(0), 0)
                    );
                    send(&mut seat.host, slot, b"hello, primary");
                } else if let Event::NotConnected { number, reason } = event {
                    let new = told.borrow_mut().insert(format!("{number} {reason}"));
                    assert!(new, "told twice");
                } else if let Event::Readable(slot) = event {
                    heard.extend(read(&mut seat.host, slot).0);
                    if heard == b"hello, primary" {
                        told.borrow_mut().insert("0 echoed".to_owned());
                        seat.host.close(slot);
                    }
                }
            }
        }
        Ok(())
    })
}

/// Plays it once: what the replica was told, and the hash of everything.
fn play() -> (BTreeSet<String>, u64) {
    let (trace, told) = (Rc::new(Trace::new(false)), Told::default());
    let config = WorldConfig {
        tick: Duration::from_millis(1),
        duration_max: Duration::from_secs(30),
        window_segments: 64,
    };
    let mut sim = World::new(&Options::from_seed(3, None), config);
    let primary = node(&trace, Rc::new(echo));
    let at_replica = Rc::clone(&told);
    let replica = node(
        &trace,
        Rc::new(move |seat| ask(seat, Rc::clone(&at_replica))),
    );
    sim.client("primary", async move {
        primary.run().await.expect("the primary runs");
    });
    sim.client("replica", async move {
        replica.run().await.expect("the replica runs");
    });
    // A host that answers nobody: what is sent to it does not arrive.
    sim.client("gone", async {});
    sim.network().hold("gone", "replica");
    sim.run().expect("everybody ends");
    (told.take(), trace.hash())
}

#[test]
fn a_connection_is_made_refused_impossible_or_takes_too_long() {
    let (told, hash) = play();
    let told: Vec<&str> = told.iter().map(String::as_str).collect();
    // As on a real host, a name that was resolved is told by its address. Every name resolves, unless DNS is down.
    let starts = [
        "0 echoed",
        "1 192.168.0.1:9: connection refused",
        "2 192.168.0.4:1: connection refused",
        "3 primary: invalid input",
        "4 192.168.0.3:1: timed out",
    ];
    assert_eq!(told.len(), starts.len(), "{told:?}");
    for (line, start) in told.iter().zip(starts) {
        assert!(line.starts_with(start), "{told:?}");
    }
    assert_eq!(play().1, hash, "a seed gives the same every time");
}
