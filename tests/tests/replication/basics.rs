//! What was there before, what is written afterwards, and what passes by itself: all of it is on the replica.

use kevy_tests::connection::Connection;
use kevy_tests::contents::{self, fill, run};
use kevy_tests::process::{Process, poll};
use kevy_tests::replicas::{Node, await_same, await_same_size};
use kevy_tests::reply::Reply;
use kevy_tests::server::bare_kevy;
use std::net::TcpListener;

const SHARDS: [u16; 3] = [1, 2, 4];

/// Keeps so little that a replica which comes later needs a snapshot.
const SHORT: &str = "replication_buffer_size = \"16kb\"\n";

#[test]
fn a_replica_gets_what_was_there_and_what_comes() {
    for (shards, config) in SHARDS.into_iter().flat_map(|n| [(n, ""), (n, SHORT)]) {
        let primary = Node::primary(shards, config);
        let mut client = primary.connect();
        fill(&mut client, "before:", 300);
        for line in [
            "HSET fields a 1 b 2 c 3",
            "HPEXPIREAT fields 4000000000000 FIELDS 1 b",
            "SET passing v PX 4000000",
        ] {
            run(&mut client, line);
        }
        let replica = Node::replica_of(&primary, "");
        await_same(&primary, &replica);
        let has_snapshots = primary.count("sync_full") > 0;
        assert_eq!(has_snapshots, config == SHORT, "{shards} shards");
        assert_eq!(
            replica.count("rdb_last_load_keys_loaded") > 0,
            has_snapshots
        );
        fill(&mut client, "after:", 40);
        for line in [
            "XACK before:300:stream g 2-1",
            "XCLAIM before:300:stream g bob 0 2-2 3-1",
            "HPEXPIREAT before:3:hash 4000000000000 FIELDS 1 f1",
            "PERSIST before:3:list",
        ] {
            run(&mut client, line);
        }
        await_same_size(&primary, &replica);
        // The digest tells that they are the same; this, that it tells something.
        let (ours, theirs) = (
            contents::state(&mut client),
            contents::state(&mut replica.connect()),
        );
        contents::assert_same(&theirs, &ours);
        assert!(ours.len() > 40, "{} keys", ours.len());
    }
}

#[test]
fn commands_over_several_shards_are_seen_at_once() {
    for shards in [2, 4] {
        let primary = Node::primary(shards, "");
        let replica = Node::replica_of(&primary, "");
        await_same(&primary, &replica);
        let mut client = primary.connect();
        let names = "a b c d e f g h";
        let writer = std::thread::spawn(move || {
            for number in 1..=300 {
                let pairs: Vec<String> = names
                    .split(' ')
                    .map(|key| format!("{key} {number}"))
                    .collect();
                if number % 2 == 0 {
                    run(&mut client, &format!("MSET {}", pairs.join(" ")));
                    continue;
                }
                run(&mut client, "MULTI");
                for pair in &pairs {
                    run(&mut client, &format!("SET {pair}"));
                }
                run(&mut client, "EXEC");
            }
        });
        let mut reader = replica.connect();
        let mut seen = 0;
        while !writer.is_finished() {
            let values = reader.run(&format!("MGET {names}"));
            let values = values.items();
            assert!(
                values.iter().all(|value| *value == values[0]),
                "half of it: {values:?}"
            );
            seen += 1;
        }
        writer.join().expect("the writer");
        assert!(seen > 0);
        await_same(&primary, &replica);
        assert_eq!(reader.run("GET h").text(), "300");
    }
}

#[test]
fn what_is_flushed_is_flushed_there_too() {
    for shards in SHARDS {
        let primary = Node::primary(shards, "");
        let replica = Node::replica_of(&primary, "");
        let mut client = primary.connect();
        for round in 0..3 {
            fill(&mut client, &format!("{round}:"), 30);
            await_same(&primary, &replica);
            run(
                &mut client,
                ["FLUSHALL", "FLUSHDB", "FLUSHALL ASYNC"][round],
            );
            run(&mut client, &format!("SET left {round}"));
            await_same_size(&primary, &replica);
            assert_eq!(replica.connect().run("DBSIZE"), Reply::Integer(1));
        }
    }
}

#[test]
fn keys_pass_on_the_replica_when_the_primary_says_so_and_are_hidden_before() {
    for shards in SHARDS {
        let primary = Node::primary(shards, "");
        let replica = Node::replica_of(&primary, "");
        let mut client = primary.connect();
        for number in 0..20 {
            run(
                &mut client,
                &format!("SET k{number} v PX {}", 1 + number * 20),
            );
            run(&mut client, &format!("HSET h{number} f v"));
            run(
                &mut client,
                &format!("HPEXPIRE h{number} {} FIELDS 1 f", 1 + number * 20),
            );
        }
        let gone = poll(|| (client.run("DBSIZE") == Reply::Integer(0)).then_some(()));
        assert!(gone.is_some(), "{:?}", client.run("DBSIZE"));
        await_same_size(&primary, &replica);
        assert_eq!(
            replica.count("expired_keys"),
            0,
            "a replica deletes nothing itself"
        );
        assert!(primary.count("expired_keys") > 0);
    }
}

#[test]
fn both_sides_tell_who_they_are() {
    let primary = Node::primary(2, "");
    let replica = Node::replica_of(&primary, "");
    await_same(&primary, &replica);
    let (mut ours, mut theirs) = (primary.connect(), replica.connect());
    run(&mut ours, "MSET a 1 b 2 c 3");
    await_same(&primary, &replica);
    let role = ours.run("ROLE");
    assert_eq!(role.items()[0].text(), "master");
    let replicas = role.items()[2].items();
    assert_eq!(replicas.len(), 1);
    assert_eq!(replicas[0].items()[0].text(), "127.0.0.1");
    assert_eq!(replicas[0].items()[1].text(), replica.port().to_string());
    let role = theirs.run("ROLE");
    let expected = ["slave".to_owned(), "127.0.0.1".to_owned()];
    assert_eq!(
        role.items()[..2]
            .iter()
            .map(Reply::text)
            .collect::<Vec<_>>(),
        expected
    );
    assert_eq!(role.items()[2], Reply::Integer(i64::from(primary.port())));
    assert_eq!(role.items()[3].text(), "connected");
    assert_eq!(role.items()[4], ours.run("ROLE").items()[1]);
    for (field, value) in [("role", "master"), ("connected_slaves", "1")] {
        assert_eq!(primary.info(field), value, "{field}");
    }
    let line = primary.info("slave0");
    let words = format!("ip=127.0.0.1,port={},state=online,offset=", replica.port());
    assert!(line.starts_with(&words), "{line}");
    for (field, value) in [
        ("role", "slave"),
        ("master_host", "127.0.0.1"),
        ("master_port", &primary.port().to_string()),
        ("master_link_status", "up"),
        ("master_sync_in_progress", "0"),
        ("slave_lag_frames", "0"),
        ("slave_read_only", "1"),
    ] {
        assert_eq!(replica.info(field), value, "{field}");
    }
    assert_eq!(
        replica.info("slave_repl_offset"),
        primary.info("master_repl_offset")
    );
    assert_eq!(replica.info("master_replid"), primary.info("master_replid"));
}

#[test]
fn a_replica_has_every_database() {
    for config in ["", SHORT] {
        let primary = Node::primary(3, config);
        let mut client = primary.connect();
        for database in [0, 2, 7] {
            run(&mut client, &format!("SELECT {database}"));
            fill(&mut client, &format!("{database}:"), 300);
        }
        let replica = Node::replica_of(&primary, "");
        await_same(&primary, &replica);
        for line in [
            "MOVE 7:300:hash 2",
            "COPY 7:300:list copy DB 9",
            "SWAPDB 0 7",
            "FLUSHDB",
            "SET last v",
        ] {
            run(&mut client, line);
            await_same(&primary, &replica);
        }
        let mut reader = replica.connect();
        for (database, key) in [(0, "7:300:list"), (2, "7:300:hash"), (9, "copy")] {
            run(&mut reader, &format!("SELECT {database}"));
            assert_eq!(reader.ask(&["EXISTS", key]), Reply::Integer(1), "{key}");
        }
    }
}

/// The default replication ports lie 10,000 above the port of the clients.
#[test]
fn a_replica_on_a_high_port_follows_without_replication_ports() {
    let primary = Node::primary(1, "");
    primary.connect().run("SET key value");
    let upstream = format!("127.0.0.1 {}", primary.port());
    // These ports lie above the ephemeral ones.
    let mut free = (62_000..63_000).filter(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    for (threads, port) in ["1", "2"].into_iter().zip(&mut free) {
        let directory = tempfile::TempDir::new().unwrap();
        let mut command = bare_kevy();
        command
            .args(["--bind", "127.0.0.1", "--port", &port.to_string()])
            .args(["--threads", threads, "--replicaof", &upstream, "--dir"])
            .arg(directory.path());
        let replica = Process::spawn("replica", command, directory.path());
        let has_key = || {
            let reply = Connection::connect(port).ok()?.try_ask(&["GET", "key"]);
            (reply.ok()? == Reply::bulk("value")).then_some(())
        };
        assert!(poll(has_key).is_some(), "{}", replica.words());
        assert!(replica.words().contains("only at the port of its clients"));
    }
}
