//! The backlog is the log: a replica resumes from the primary's segments, across snapshots and restarts.

use kevy_tests::contents::run;
use kevy_tests::load::Stopped;
use kevy_tests::process::poll;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use std::fs;
use std::path::{Path, PathBuf};

const KIB: u64 = 1024;
/// An eighth of it is in memory.
const ONE_MIB: &str = "replication_buffer_size = \"1mb\"\n";

/// Logs so many KiB as appends, so that an entry that is missed or repeated changes the data.
fn write(node: &Node, kib: u64) {
    let mut client = node.connect();
    for number in 0..kib / 16 {
        let (key, value) = (
            format!("list:{}", number % 7),
            format!("{number:016}").repeat(1024),
        );
        assert!(client.ask(&["RPUSH", &key, &value]).integer() > 0);
    }
}

fn save(node: &Node) {
    assert_eq!(node.connect().run("SAVE"), Reply::ok());
}

fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path());
    paths
        .filter(|path| path.extension().is_some_and(|of| of == extension))
        .collect()
}

fn follow(replica: &Node, primary: &Node) {
    run(
        &mut replica.connect(),
        &format!("REPLICAOF 127.0.0.1 {}", primary.port()),
    );
    primary.await_info("connected_slaves", "1");
}

/// A primary, and a replica that is down and lacks entries of a superseded segment.
fn with_absent_replica() -> (Node, Node) {
    let primary = Node::primary(2, ONE_MIB);
    let mut replica = Node::replica(3, primary.port_base(), "");
    write(&primary, 32);
    await_same(&primary, &replica);
    replica.kill();
    write(&primary, 400);
    save(&primary);
    (primary, replica)
}

#[test]
fn a_stalled_replica_catches_up_from_the_segments() {
    let primary = Node::primary(2, "");
    let mut replica = Node::replica_of(&primary, "");
    replica.await_info("master_link_status", "up");
    let stopped = Stopped::now(&mut replica);
    write(&primary, 24 * KIB);
    assert!(primary.count("repl_backlog_memory_bytes") <= 4 * KIB * KIB);
    assert!(primary.count("repl_backlog_disk_bytes") >= 24 * KIB * KIB);
    assert_eq!(primary.count("repl_backlog_disk_first_offset"), 1);
    drop(stopped);
    write(&primary, KIB);
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), 0);
}

#[test]
fn a_replica_resumes_across_snapshots_and_restarts_of_its_primary() {
    let (mut primary, mut replica) = with_absent_replica();
    for end in [Node::kill, Node::stop] {
        write(&primary, 64);
        end(&mut primary);
        primary.start_again();
        save(&primary);
    }
    assert!(primary.count("repl_backlog_superseded_bytes") >= 560 * KIB);
    replica.start_again();
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), 0);
}

#[test]
fn segments_beyond_the_size_of_the_backlog_are_removed() {
    let (mut primary, mut replica) = with_absent_replica();
    let directory = primary.server().directory().to_owned();
    assert_eq!(files(&directory, "backlog").len(), 1);
    write(&primary, 1100);
    let counts = || ["log", "backlog"].map(|extension| files(&directory, extension).len());
    assert!(poll(|| (counts() == [1, 0]).then_some(())).is_some());
    assert!(primary.count("repl_backlog_disk_bytes") <= KIB * KIB);
    replica.start_again();
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), 1);
}

#[test]
fn a_lost_or_damaged_file_of_the_backlog_costs_a_full_sync() {
    for (extension, is_lost) in [("log", true), ("log", false), ("backlog", false)] {
        let (mut primary, mut replica) = with_absent_replica();
        let directory = primary.server().directory().to_owned();
        primary.kill();
        let paths = files(&directory, extension).into_iter();
        let path = paths
            .max_by_key(|path| path.metadata().unwrap().len())
            .unwrap();
        if is_lost {
            fs::remove_file(path).unwrap();
        } else {
            let mut bytes = fs::read(&path).unwrap();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            fs::write(path, bytes).unwrap();
        }
        primary.start_again();
        replica.start_again();
        await_same(&primary, &replica);
        assert_eq!(primary.count("sync_full"), 1);
        assert_eq!(primary.count("repl_backlog_superseded_bytes"), 0);
        assert_eq!(
            primary.log().contains("Cannot read the backlog"),
            extension == "log"
        );
    }
}

#[test]
fn a_promoted_replica_serves_its_log_back_to_its_last_full_sync() {
    for (missed_kib, full_syncs) in [(0, 0), (1100, 1)] {
        let (mut primary, mut behind) = with_absent_replica();
        let mut promoted = Node::replica_of(&primary, "");
        await_same(&primary, &promoted);
        promoted.kill();
        write(&primary, missed_kib);
        promoted.start_again();
        write(&primary, 32);
        await_same(&primary, &promoted);
        assert_eq!(primary.count("sync_full"), full_syncs);
        primary.kill();
        run(&mut promoted.connect(), "REPLICAOF NO ONE");
        behind.start_again();
        follow(&behind, &promoted);
        await_same(&promoted, &behind);
        assert_eq!(promoted.count("sync_full"), full_syncs);
    }
}

#[test]
fn a_replica_resumes_after_restarts_of_a_standalone_primary() {
    let (mut primary, mut replica) = (Node::standalone(2, ONE_MIB), Node::standalone(1, ""));
    write(&primary, 32);
    follow(&replica, &primary);
    await_same(&primary, &replica);
    let stopped = Stopped::now(&mut replica);
    for _ in 0..2 {
        primary.kill();
        primary.start_again();
        write(&primary, 160);
        save(&primary);
        write(&primary, 32);
    }
    assert_eq!(primary.count("repl_backlog_active"), 0);
    drop(stopped);
    follow(&replica, &primary);
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), 0);
}

#[test]
fn a_standalone_server_drops_a_backlog_that_no_replica_can_resume_from() {
    let (mut primary, mut replica) = (Node::standalone(2, ONE_MIB), Node::standalone(1, ""));
    follow(&replica, &primary);
    write(&primary, 32);
    replica.kill();
    primary.kill();
    primary.start_again();
    write(&primary, 1100);
    save(&primary);
    let directory = primary.server().directory().to_owned();
    assert!(poll(|| (files(&directory, "log").len() == 1).then_some(())).is_some());
    assert_eq!(
        primary.connect().run("CONFIG SET appendonly no"),
        Reply::ok()
    );
}
