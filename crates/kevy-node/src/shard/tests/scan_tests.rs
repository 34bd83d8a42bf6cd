//! Tests of `SCAN` over several shards. As in redis-server, one call covers a small keyspace, and `COUNT` limits each call.

use super::*;
use crate::store::Access;
use kevy_proto::ids::TransactionId;
use std::collections::BTreeSet;

/// The cursor and the names of a reply.
fn page(reply: &str) -> (String, Vec<String>) {
    let lines: Vec<&str> = reply.split("\r\n").collect();
    assert_eq!(lines[0], "*2", "{reply}");
    let names: Vec<String> = lines[4..]
        .iter()
        .skip(1)
        .step_by(2)
        .map(|name| (*name).to_owned())
        .collect();
    assert_eq!(lines[3], format!("*{}", names.len()), "{reply}");
    (lines[2].to_owned(), names)
}

/// Creates `count` keys on each shard.
fn fill(process: &mut Process, client: Client, count: u16) -> BTreeSet<String> {
    let shards = process.shards.len() as u16;
    let keys: BTreeSet<String> = (0..count * shards)
        .map(|n| key_on(&format!("key{n}:"), n % shards, shards))
        .collect();
    for key in &keys {
        process.ask(client, &format!("SET {key} v"));
    }
    keys
}

#[test]
fn one_scan_call_covers_a_small_keyspace() {
    for shards in 1..5 {
        let mut process = Process::new(shards, 5);
        for home in 0..shards {
            let client = process.connect(home, u32::from(home), ConnectionKind::Main);
            assert_eq!(process.ask(client, "SCAN 0"), "*2\r\n$1\r\n0\r\n*0\r\n");
            let keys = fill(&mut process, client, 2);
            let (cursor, names) = page(&process.ask(client, "SCAN 0"));
            assert_eq!((cursor.as_str(), names.len()), ("0", keys.len()));
            assert_eq!(names.into_iter().collect::<BTreeSet<_>>(), keys);
            let reply = process.ask(client, "SCAN 0 MATCH none* COUNT 50\r\nPING");
            assert_eq!(reply, "*2\r\n$1\r\n0\r\n*0\r\n+PONG\r\n");
            assert_eq!(process.ask(client, "FLUSHALL"), "+OK\r\n");
        }
        process.assert_nothing_is_left();
    }
}

#[test]
fn scan_returns_about_count_keys_per_call_and_misses_none() {
    let mut process = Process::new(3, 6);
    let client = process.connect(1, 0, ConnectionKind::Main);
    let keys = fill(&mut process, client, 40);
    for count in [1, 7, 39, 60, 1000] {
        let (mut met, mut cursor) = (BTreeSet::new(), "0".to_owned());
        for _ in 0..500 {
            let (next, names) = page(&process.ask(client, &format!("SCAN {cursor} COUNT {count}")));
            assert!(names.len() < count + 16, "{} of {count}", names.len());
            met.extend(names);
            cursor = next;
            if cursor == "0" {
                break;
            }
        }
        assert_eq!((cursor.as_str(), &met), ("0", &keys), "{count}");
    }
}

#[test]
fn scan_reports_errors_and_obeys_client_reply() {
    let mut process = Process::new(3, 7);
    let client = process.connect(2, 0, ConnectionKind::Main);
    fill(&mut process, client, 1);
    for (request, reply) in [
        ("SCAN 0 COUNT 0", "-ERR syntax error\r\n"),
        ("SCAN x", "-ERR invalid cursor\r\n"),
        ("SCAN 0 COUNT", "-ERR syntax error\r\n"),
        ("CLIENT REPLY SKIP\r\nSCAN 0\r\nPING", "+PONG\r\n"),
    ] {
        assert_eq!(process.ask(client, request), reply, "{request}");
    }
    process.assert_nothing_is_left();
}

#[test]
fn scan_waits_while_a_shard_is_locked_exclusively() {
    let mut process = Process::new(3, 8);
    let client = process.connect(0, 0, ConnectionKind::Main);
    let keys = fill(&mut process, client, 2);
    let transaction = TransactionId {
        coordinator: ShardId(2),
        sequence: 77,
    };
    process.shards[1].deliver(ShardId(2), Message::Claim(transaction, Access::Exclusive));
    process.send(client, b"SCAN 0\r\n");
    process.settle();
    assert_eq!(process.received.remove(&client), None, "it waits");
    process.shards[1].deliver(ShardId(2), Message::Release(transaction));
    process.settle();
    let reply = process.received.remove(&client).expect("it has run");
    let (cursor, more) = page(std::str::from_utf8(&reply).expect("text"));
    let mut met: BTreeSet<String> = more.into_iter().collect();
    if cursor != "0" {
        met.extend(page(&process.ask(client, &format!("SCAN {cursor}"))).1);
    }
    assert_eq!(met, keys);
}
