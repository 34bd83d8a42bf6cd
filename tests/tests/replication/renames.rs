//! A large value is renamed to another shard while a replica follows.

use kevy_tests::connection::request;
use kevy_tests::process::Signal;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::slots::key_on_each_shard;
use std::time::Duration;

const LENGTH: Reply = Reply::Integer(20_000_003);

/// The string is five times a shard's backlog. It has the first of the keys, which belong to two shards.
fn primary_with_large_string() -> (Node, Vec<String>) {
    let primary = Node::primary(2, "replication_buffer_size = \"8mb\"\n");
    let keys = key_on_each_shard("k", 2);
    let set = ["SETRANGE", &keys[0], "20000000", "end"];
    assert_eq!(primary.connect().ask(&set), LENGTH);
    (primary, keys)
}

#[test]
fn a_value_larger_than_the_backlog_does_not_cost_a_slow_replica_a_full_sync() {
    let (primary, keys) = primary_with_large_string();
    let mut client = primary.connect();
    let mut replica = Node::replica_of(&primary, "");
    await_same(&primary, &replica);
    let full_syncs = primary.count("sync_full");

    replica.signal(Signal::STOP);
    client
        .send(&request(&["RENAME", &keys[0], &keys[1]]))
        .unwrap();
    std::thread::sleep(Duration::from_millis(500));
    let other = primary.connect().ask(&["SETRANGE", &keys[0], "0", "begin"]);
    replica.signal(Signal::CONT);

    assert_eq!(other, LENGTH, "the rename waits, and other clients do not");
    assert_eq!(client.read().unwrap(), Reply::ok());
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), full_syncs);
}

#[test]
fn a_replica_that_hangs_is_left_behind_and_the_other_is_not() {
    let (primary, keys) = primary_with_large_string();
    let [mut hung, mut other] = [(); 2].map(|()| Node::replica_of(&primary, ""));
    await_same(&primary, &hung);
    await_same(&primary, &other);
    let full_syncs = |replica: &mut Node| replica.log().matches("Full sync").count();
    let before = full_syncs(&mut other);

    hung.signal(Signal::STOP);
    let renamed = primary.connect().ask(&["RENAME", &keys[0], &keys[1]]);
    assert_eq!(renamed, Reply::ok());
    await_same(&primary, &other);
    assert_eq!(full_syncs(&mut other), before);
    hung.signal(Signal::CONT);
    await_same(&primary, &hung);
}
