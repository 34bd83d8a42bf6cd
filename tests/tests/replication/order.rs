//! Replicas, promotions and restarts show a prefix of a client's writes.

use kevy_tests::connection::{Connection, request};
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::slots::key_on_each_shard;
use std::io;

const SHARDS: u16 = 4;

/// Increments the keys in turn, `depth` requests at a time, until the server is gone.
fn count_up(mut connection: Connection, keys: &[String], depth: usize) -> io::Result<()> {
    let mut requests = keys.iter().cycle().map(|key| request(&["INCR", key]));
    for _ in 0..1_000_000 {
        connection.send(&requests.by_ref().take(depth).flatten().collect::<Vec<_>>())?;
        for _ in 0..depth {
            connection.read()?.integer();
        }
    }
    Ok(())
}

/// Asserts that no counter is ahead of an earlier one, or two behind the first. Returns the first.
fn assert_prefix(connection: &mut Connection, keys: &[String]) -> u64 {
    let reply = connection.run(&format!("MGET {}", keys.join(" ")));
    let number = |value: &Reply| {
        if matches!(value, Reply::Bulk(_)) {
            value.text().parse().expect("a number")
        } else {
            0
        }
    };
    let counts: Vec<u64> = reply.items().iter().map(number).collect();
    assert!(
        counts.iter().rev().is_sorted() && counts[0] <= counts[keys.len() - 1] + 1,
        "{counts:?}"
    );
    counts[0]
}

#[test]
fn no_write_is_shown_or_kept_without_the_earlier_ones_of_its_connection() {
    let keys = key_on_each_shard("n", SHARDS);
    for depth in [1, 3, 50] {
        let mut primary = Node::primary(SHARDS, "");
        let mut replica = Node::replica_of(&primary, "");
        primary.connect().run("SET first write");
        await_same(&primary, &replica);
        let (connection, written) = (primary.connect(), keys.clone());
        let writer = std::thread::spawn(move || count_up(connection, &written, depth));
        let mut reader = replica.connect();
        assert!((0..1_000_000).any(|reads| assert_prefix(&mut reader, &keys) > 200 && reads > 200));
        replica.kill();
        primary.kill();
        assert!(writer.join().unwrap().is_err());

        replica.start_again();
        assert_eq!(replica.connect().run("REPLICAOF NO ONE"), Reply::ok());
        primary.start_again();
        for node in [&replica, &primary] {
            assert!(assert_prefix(&mut node.connect(), &keys) > 200);
        }
    }
}
