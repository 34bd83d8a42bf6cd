//! The listener of each shard serves that shard's part of the one stream.

use kevy_replicate::Position;
use kevy_replicate::client::{ConnectOptions, ReplicaClient, ReplicaEvent};
use kevy_tests::contents::run;
use kevy_tests::process::LIMIT;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::slots::key_on_each_shard;
use std::time::Instant;

fn reader(primary: &Node, shard: u16, position: Position) -> ReplicaClient {
    let address = ("127.0.0.1", primary.port_base() + shard);
    ReplicaClient::connect_with(address, &ConnectOptions::resume("reader", position))
        .expect("the listener accepts a reader")
}

/// Reads up to the primary's offset. Returns the bytes of snapshots and those of entries, as text.
fn catch_up(reader: &mut ReplicaClient, primary: &Node) -> [String; 2] {
    let (end, deadline) = (primary.count("master_repl_offset"), Instant::now() + LIMIT);
    let (mut snapshot, mut entries) = (Vec::new(), Vec::new());
    while ReplicaClient::position(reader).offset < end {
        assert!(
            Instant::now() < deadline,
            "{:?} of {end}",
            ReplicaClient::position(reader)
        );
        match reader
            .next_event()
            .expect("an open stream")
            .expect("an event")
        {
            ReplicaEvent::Frame(frame) => entries.extend(frame.payload),
            ReplicaEvent::SnapshotChunk(chunk) => snapshot.extend(chunk),
            ReplicaEvent::SnapshotBegin { .. }
            | ReplicaEvent::SnapshotEnd { .. }
            | ReplicaEvent::Ping { .. } => {}
        }
    }
    [snapshot, entries].map(|bytes| String::from_utf8_lossy(&bytes).into())
}

/// Writes a key on each shard with one command, and returns the keys.
fn write_all(primary: &Node, prefix: &str) -> Vec<String> {
    let keys = key_on_each_shard(prefix, primary.threads());
    run(
        &mut primary.connect(),
        &format!("MSET {} v", keys.join(" v ")),
    );
    keys
}

fn assert_only(text: &str, keys: &[String], shard: u16) {
    let found: Vec<_> = keys.iter().filter(|key| text.contains(*key)).collect();
    assert_eq!(found, [&keys[usize::from(shard)]], "{text:?}");
}

#[test]
fn a_reader_gets_the_effects_of_its_shard_and_resumes() {
    let primary = Node::primary(4, "");
    let early = write_all(&primary, "early:");
    for shard in 0..4 {
        let mut first = reader(&primary, shard, Position::empty());
        assert_eq!(first.shards(), Some(4));
        assert_only(&catch_up(&mut first, &primary)[1], &early, shard);
        let position = first.position().clone();
        drop(first);
        let missed = write_all(&primary, "missed:");
        let [_, entries] = catch_up(&mut reader(&primary, shard, position), &primary);
        assert_only(&entries, &missed, shard);
        assert!(!entries.contains("early:"), "{entries:?}");
    }
    assert_eq!(primary.count("sync_full"), 0);
}

#[test]
fn a_reader_gets_a_snapshot_of_its_shard_after_the_shard_count_has_changed() {
    let mut primary = Node::primary(2, "");
    write_all(&primary, "early:");
    let mut first = reader(&primary, 1, Position::empty());
    catch_up(&mut first, &primary);
    let position = first.position().clone();
    drop(first);
    primary.stop();
    primary.set_threads(4);
    primary.start_again();
    let keys = write_all(&primary, "late:");
    let [snapshot, _] = catch_up(&mut reader(&primary, 1, position), &primary);
    assert_only(&snapshot, &keys, 1);
}

#[test]
fn a_reader_gets_the_contents_of_a_key_that_comes_from_another_shard() {
    let primary = Node::primary(2, "");
    let (replica, mut client) = (Node::replica_of(&primary, ""), primary.connect());
    let mut view = reader(&primary, 1, Position::empty());
    // `{b}` is on shard 0, and `{a}` on shard 1. The value is large enough to be staged.
    run(&mut client, "SETRANGE {b}source 3000000 contents");
    assert!(!catch_up(&mut view, &primary).concat().contains("contents"));
    for line in [
        "COPY {b}source {a}copy",
        "BITOP OR {a}bits {b}source",
        "RENAME {b}source {a}renamed",
    ] {
        run(&mut client, line);
        assert!(
            catch_up(&mut view, &primary)[1].contains("contents"),
            "{line}"
        );
    }
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), 0);
}

#[test]
fn a_reader_that_has_missed_a_derived_effect_gets_a_snapshot_and_then_values() {
    let primary = Node::primary(2, "");
    let mut client = primary.connect();
    run(&mut client, "SETRANGE {b}source 50000 contents");
    run(&mut client, "COPY {b}source {a}first");
    let mut view = reader(&primary, 1, Position::empty());
    assert!(catch_up(&mut view, &primary)[0].contains("contents"));
    run(&mut client, "COPY {b}source {a}second");
    assert!(catch_up(&mut view, &primary)[1].contains("contents"));
    assert_eq!(primary.count("sync_full"), 1);
}
