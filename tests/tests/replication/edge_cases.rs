//! Races and bad input in replication that only real processes can show. The other edge cases are tested beside the state machines
//! (`crates/kevy-replicate/tests/conversations`).

use kevy_tests::connection::Connection;
use kevy_tests::contents::{fill, run};
use kevy_tests::load::Load;
use kevy_tests::process::poll;
use kevy_tests::replicas::{Node, await_same, await_same_size};
use kevy_tests::reply::Reply;
use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};
use std::thread::{self, sleep};
use std::time::Duration;

const SHORT: &str = "replication_buffer_size = \"64kb\"\n";

/// Fills a primary so that a replica needs a snapshot of `keys` keys, and says the last one's name.
fn large_primary(shards: u16, keys: usize) -> Node {
    let primary = Node::primary(shards, SHORT);
    let mut client = primary.connect();
    for start in (0..keys).step_by(500) {
        let pairs: Vec<String> = (start..start + 500)
            .map(|n| format!("key:{n} value-{n}"))
            .collect();
        run(&mut client, &format!("MSET {}", pairs.join(" ")));
    }
    primary
}

#[test]
fn a_replica_serves_no_partly_loaded_snapshot() {
    let keys = 20_000;
    for shards in [1, 4] {
        let primary = large_primary(shards, keys);
        let replica = Node::replica_of(&primary, "");
        let mut reader = replica.connect();
        // Nothing, then refusals, then all: in this order.
        let mut seen = Vec::new();
        let all = poll(|| {
            let reply = reader.run("DBSIZE");
            if seen.last() != Some(&reply) {
                seen.push(reply);
            }
            (seen.last()?.as_integer() == Some(keys as i64)).then_some(())
        });
        assert!(all.is_some(), "{seen:?}");
        let loading = Reply::Error("LOADING Redis is loading the dataset in memory".into());
        let allowed = [Reply::Integer(0), loading, Reply::Integer(keys as i64)];
        let mut left = allowed.iter();
        assert!(
            seen.iter().all(|reply| left.any(|next| next == reply)),
            "{seen:?}"
        );
        await_same(&primary, &replica);
    }
}

#[test]
fn a_replica_converges_despite_flushes_under_load() {
    for (shards, config) in [(1, ""), (4, ""), (2, SHORT)] {
        let primary = Node::primary(shards, config);
        fill(&mut primary.connect(), "first:", 400);
        let replica = Node::replica_of(&primary, "");
        let load = Load::start(&primary, 2);
        let mut client = primary.connect();
        for _ in 0..10 {
            load.await_more(40);
            run(&mut client, "FLUSHALL");
        }
        load.await_more(100);
        load.end();
        await_same_size(&primary, &replica);
    }
}

#[test]
fn pops_of_blocked_clients_reach_the_replica() {
    for shards in [1, 4] {
        let primary = Node::primary(shards, "");
        let replica = Node::replica_of(&primary, "");
        let mut pushing = primary.connect();
        run(&mut pushing, "XGROUP CREATE stream g $ MKSTREAM");
        let lines = [
            "BLPOP list 0",
            "BRPOP other list2 0",
            "BLMOVE from to LEFT RIGHT 0",
            "BRPOPLPUSH from2 to2 0",
            "BLMPOP 0 2 none list3 LEFT COUNT 2",
            "BZPOPMIN zset 0",
            "BZPOPMAX zset2 0",
            "BZMPOP 0 1 zset3 MAX",
            "XREADGROUP GROUP g me BLOCK 0 STREAMS stream >",
        ];
        let waiting: Vec<_> = lines
            .map(|line| {
                let mut client = primary.connect();
                thread::spawn(move || client.run(line))
            })
            .into();
        primary.await_info("blocked_clients", "9");
        for line in [
            "RPUSH list a b",
            "RPUSH list2 a b",
            "RPUSH from a b",
            "RPUSH from2 a b",
            "RPUSH list3 a b c",
            "ZADD zset 1 a 2 b",
            "ZADD zset2 1 a 2 b",
            "ZADD zset3 1 a 2 b",
            "XADD stream 1-1 f v",
        ] {
            run(&mut pushing, line);
        }
        for client in waiting {
            client.join().expect("a client that is served");
        }
        await_same_size(&primary, &replica);
        assert_eq!(
            replica.connect().run("LRANGE to 0 -1").items(),
            [Reply::bulk("a")]
        );
    }
}

/// Speaks to the replication port of a shard as nobody should.
fn misbehave(port: u16, words: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).expect("a listener");
    // It may be closed at once.
    let _ = stream.write_all(words);
    stream
}

#[test]
fn huge_lengths_on_the_replication_port_allocate_no_memory() {
    let mut primary = Node::primary(2, "");
    let replica = Node::replica_of(&primary, "");
    fill(&mut primary.connect(), "", 40);
    await_same(&primary, &replica);
    let before = primary.resident_bytes();
    let long = [b"REPLICATE FROM ".as_slice(), &vec![b'9'; 1 << 20]].concat();
    let many = b"*1000000000\r\n$1000000000\r\n".as_slice();
    let words: [&[u8]; 7] = [
        b"*9999999999\r\n",
        many,
        b"$9999999999\r\n",
        b"REPLICATE FROM 99999999999999999999999 ID x\r\n",
        b"REPLICATE FROM 5 ID x SHARDS 2 SHARD 0\r\nREPLCONF ACK 18446744073709551615\r\n",
        b"\0\xff\r\n\r\n\r\n",
        &long,
    ];
    let mut streams = Vec::new();
    for _ in 0..3 {
        for shard in 0..2 {
            streams.extend(words.map(|words| misbehave(primary.port_base() + shard, words)));
        }
    }
    run(&mut primary.connect(), "MSET a 1 b 2 c 3");
    await_same(&primary, &replica);
    let grown = primary.resident_bytes().saturating_sub(before) >> 20;
    assert!(grown < 32, "{grown} MiB more");
    drop(streams);
    await_same(&primary, &replica);
}

#[test]
fn a_write_at_the_moment_of_a_promotion_reaches_a_fresh_replica() {
    for shards in [1, 2] {
        let mut primary = Node::primary(shards, "");
        let promoted = Node::replica_of(&primary, "");
        fill(&mut primary.connect(), "old:", 20);
        await_same(&primary, &promoted);
        primary.kill();
        let mut client = promoted.connect();
        // A client that tries from before the promotion on.
        let mut writer = promoted.connect();
        let first = thread::spawn(move || {
            poll(|| (writer.run("MSET a 1 b 2 c 3 d 4") == Reply::ok()).then_some(()))
        });
        assert_eq!(client.run("REPLICAOF NO ONE"), Reply::ok());
        first
            .join()
            .expect("the writer")
            .expect("a primary takes writes");
        let fresh = Node::replica_of(&promoted, "");
        await_same_size(&promoted, &fresh);
        assert_eq!(fresh.connect().run("GET d"), Reply::bulk("4"));
    }
}

#[test]
fn a_replica_that_switches_primaries_quickly_equals_the_last_one() {
    let shards = 2;
    let (one, two) = (Node::primary(shards, ""), Node::primary(shards, ""));
    fill(&mut one.connect(), "one:", 20);
    fill(&mut two.connect(), "two:", 30);
    let replica = Node::replica_of(&one, "");
    let mut client = replica.connect();
    let follow = |client: &mut Connection, primary: &Node| {
        let line = format!("REPLICAOF 127.0.0.1 {}", primary.port());
        // Refused while the change before it is under way.
        let taken = poll(|| (client.run(&line) == Reply::ok()).then_some(()));
        assert!(taken.is_some(), "{:?}", client.run(&line));
    };
    for round in 0..12 {
        follow(&mut client, if round % 2 == 0 { &two } else { &one });
        sleep(Duration::from_millis(round * 7 % 40));
    }
    await_same(&one, &replica);
    follow(&mut client, &two);
    await_same(&two, &replica);
}
