//! A large value is renamed to another shard while a replica follows.

use kevy_tests::process::Signal;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::slots::key_on_each_shard;

const LENGTH: Reply = Reply::Integer(20_000_003);

/// The string is five times the backlog. It has the first of the keys, which belong to two shards.
fn primary_with_large_string() -> (Node, Vec<String>) {
    let primary = Node::primary(2, "replication_buffer_size = \"4mb\"\n");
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
    let before = primary.count("aof_current_size");
    assert_eq!(client.ask(&["RENAME", &keys[0], &keys[1]]), Reply::ok());
    let bytes = primary.count("aof_current_size") - before;
    assert!(bytes < 200, "{bytes} bytes were logged");
    assert_eq!(client.ask(&["SETRANGE", &keys[1], "0", "begin"]), LENGTH);
    replica.signal(Signal::CONT);

    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), full_syncs);
}

#[test]
fn a_replica_that_hangs_holds_up_neither_the_rename_nor_another_replica() {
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
