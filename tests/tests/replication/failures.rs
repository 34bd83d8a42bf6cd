//! Processes that are killed or stand still while clients write. Whatever happens, both sides hold the same in the end, and what
//! is sent anew is no more than what it has to be.

use kevy_tests::load::{Load, Stopped, remove_deadlines, rewrite_large};
use kevy_tests::replicas::{Node, await_same, await_same_size};
use kevy_tests::reply::Reply;
use std::thread::sleep;
use std::time::Duration;

const SHORT: &str = "replication_buffer_size = \"64kb\"\n";
const ALWAYS: &str = "[persistence]\nappendfsync = \"always\"\n";
/// Commands that clients get answered between two events.
const SOME: u64 = 300;

/// How long a process stands still: `KEVY_STOP_SECONDS`, 3 by default.
fn standstill() -> Duration {
    let asked = std::env::var("KEVY_STOP_SECONDS");
    Duration::from_secs(asked.map_or(3, |text| text.parse().expect("a number of seconds")))
}

/// The replica is killed, and started again after more was written.
fn kill_replica(shards: u16, config: &str) -> (Node, Node) {
    let primary = Node::primary(shards, config);
    let mut replica = Node::replica_of(&primary, config);
    let load = Load::start(&primary, 3);
    load.await_more(SOME);
    await_link(&replica);
    for _ in 0..2 {
        load.await_more(SOME);
        replica.kill();
        load.await_more(4 * SOME);
        replica.start_again();
        load.await_more(SOME);
    }
    load.end();
    await_same_size(&primary, &replica);
    (primary, replica)
}

fn await_link(replica: &Node) {
    replica.await_info("master_link_status", "up");
}

#[test]
fn a_killed_replica_goes_on_where_it_was() {
    for shards in [1, 4] {
        let (primary, _replica) = kill_replica(shards, "");
        assert_eq!(primary.count("sync_full"), 0);
        assert_eq!(primary.count("sync_partial_ok"), 3);
        assert_eq!(primary.count("sync_partial_err"), 0);
    }
}

#[test]
fn a_killed_replica_that_missed_too_much_gets_a_snapshot() {
    for shards in [1, 2] {
        let (primary, _replica) = kill_replica(shards, SHORT);
        assert!(primary.count("sync_full") >= 1);
    }
}

#[test]
fn killed_replicas_do_not_disturb_the_clients_of_the_primary() {
    let primary = Node::primary(2, "");
    let load = Load::start(&primary, 2);
    for _ in 0..4 {
        let mut replica = Node::replica_of(&primary, "");
        load.await_more(50);
        replica.kill();
    }
    load.await_more(SOME);
    load.end();
    let replica = Node::replica_of(&primary, "");
    await_same_size(&primary, &replica);
}

#[test]
fn a_replica_that_stood_still_catches_up() {
    for config in ["", SHORT] {
        let primary = Node::primary(2, config);
        let mut replica = Node::replica_of(&primary, "");
        await_same(&primary, &replica);
        let load = Load::start(&primary, 2);
        load.await_more(SOME);
        let stopped = Stopped::now(&mut replica);
        sleep(standstill());
        load.await_more(SOME);
        drop(stopped);
        load.await_more(SOME);
        load.end();
        await_same_size(&primary, &replica);
        if config.is_empty() {
            assert_eq!(primary.count("sync_full"), 0);
        }
    }
}

#[test]
fn a_stopped_replica_costs_bounded_memory_and_blocks_no_write() {
    let mut primary = Node::primary(1, "replication_buffer_size = \"2mb\"\n");
    let mut replica = Node::replica_of(&primary, "");
    await_same(&primary, &replica);
    let mut client = primary.connect();
    // What values, the log and its rewriting need with a replica that takes everything.
    rewrite_large(&mut client, 2500, 32 * 1024);
    await_same(&primary, &replica);
    // That may have taken a full sync, whose reserve lasts until the replica acknowledges.
    assert_eq!(client.run("WAIT 1 0"), Reply::Integer(1));
    let full_syncs = primary.count("sync_full");
    let before = primary.resident_bytes();
    let stopped = Stopped::now(&mut replica);
    for _ in 0..10 {
        rewrite_large(&mut client, 500, 32 * 1024);
        // The log keeps what is not synced. That depends on the disk, not on the replica.
        client.run("WAITAOF 1 0 0");
    }
    let after = primary.resident_bytes();
    drop(stopped);
    let grown = after.saturating_sub(before) >> 20;
    assert!(
        grown < 80,
        "{grown} MiB more after 156 MiB for a replica that takes none"
    );
    await_same_size(&primary, &replica);
    assert!(
        primary.count("sync_full") > full_syncs,
        "it fell out of the backlog"
    );
}

/// The primary is killed, and started again on its files.
fn kill_primary(shards: u16, config: &str) -> (Node, Node) {
    let mut primary = Node::primary(shards, config);
    let replica = Node::replica_of(&primary, config);
    for _ in 0..3 {
        let load = Load::start(&primary, 3);
        load.await_more(SOME);
        primary.kill();
        load.end();
        primary.start_again();
        await_same_size(&primary, &replica);
    }
    (primary, replica)
}

#[test]
fn a_killed_primary_comes_back_and_its_replica_equals_it() {
    for shards in [1, 4] {
        let (primary, replica) = kill_primary(shards, "");
        let load = Load::start(&primary, 1);
        load.await_more(SOME);
        load.end();
        await_same_size(&primary, &replica);
    }
}

#[test]
fn under_appendfsync_always_a_replica_is_never_ahead_of_its_restarted_primary() {
    for shards in [1, 2] {
        let (_primary, mut replica) = kill_primary(shards, ALWAYS);
        assert!(!replica.log().contains("discarded"), "{}", replica.log());
    }
}

#[test]
fn both_are_killed_and_come_back_in_either_order() {
    for (shards, config) in [(2, ""), (2, SHORT), (1, ALWAYS)] {
        let mut primary = Node::primary(shards, config);
        let mut replica = Node::replica_of(&primary, config);
        for round in 0..2 {
            let load = Load::start(&primary, 3);
            load.await_more(SOME);
            if round == 0 {
                primary.kill();
                replica.kill();
                replica.start_again();
                primary.start_again();
            } else {
                replica.kill();
                load.await_more(SOME);
                primary.kill();
                primary.start_again();
                replica.start_again();
            }
            load.end();
            await_same_size(&primary, &replica);
        }
    }
}

#[test]
fn a_replica_restarted_without_its_primary_keeps_the_keys_of_its_full_sync() {
    for shards in [1, 4] {
        let mut primary = Node::primary(shards, SHORT);
        let mut client = primary.connect();
        let load = Load::start(&primary, 2);
        load.await_more(4 * SOME);
        load.end();
        remove_deadlines(&mut client);
        rewrite_large(&mut client, 40, 10_000);
        let mut replica = Node::replica_of(&primary, "");
        await_same_size(&primary, &replica);
        // What is not written yet would be lost with the process.
        client.run("WAITAOF 0 1 0");
        let expected = replica.connect().run("DEBUG DIGEST");
        assert!(primary.count("sync_full") >= 1);
        primary.kill();
        replica.kill();
        replica.start_again();
        assert_eq!(replica.connect().run("DEBUG DIGEST"), expected);
        primary.start_again();
        await_same_size(&primary, &replica);
    }
}
