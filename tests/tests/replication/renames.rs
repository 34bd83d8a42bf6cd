//! A large value is renamed to another shard while a replica follows.

use kevy_tests::connection::request;
use kevy_tests::process::Signal;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::slots::key_on_each_shard;
use std::time::Duration;

#[test]
fn a_value_larger_than_the_backlog_does_not_cost_a_slow_replica_a_full_sync() {
    let primary = Node::primary(2, "replication_buffer_size = \"8mb\"\n");
    let (mut client, keys) = (primary.connect(), key_on_each_shard("k", 2));
    let set = client.ask(&["SETRANGE", &keys[0], "20000000", "end"]);
    assert_eq!(set, Reply::Integer(20_000_003));
    let mut replica = Node::replica_of(&primary, "");
    await_same(&primary, &replica);
    let full_syncs = primary.count("sync_full");

    replica.signal(Signal::STOP);
    client
        .send(&request(&["RENAME", &keys[0], &keys[1]]))
        .unwrap();
    std::thread::sleep(Duration::from_secs(1));
    let other = primary.connect().ask(&["SETRANGE", &keys[0], "0", "begin"]);
    replica.signal(Signal::CONT);

    assert_eq!(other, set, "the rename waits, and other clients do not");
    assert_eq!(client.read().unwrap(), Reply::ok());
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), full_syncs);
}
