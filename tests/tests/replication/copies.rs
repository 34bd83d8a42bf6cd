//! A replica outside a group keeps what may be the only copy: after its promotion, and when its primary has lost the data.

use kevy_tests::contents::run;
use kevy_tests::process::{Signal, poll};
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Server, Spec};
use std::fs;
use std::path::{Path, PathBuf};

const WAITS: &str = "This replica keeps its copy";

fn pair() -> (Node, Node) {
    let primary = Node::primary(2, "");
    run(&mut primary.connect(), "MSET a 1 b 2");
    let replica = Node::replica_of(&primary, "");
    await_same(&primary, &replica);
    (primary, replica)
}

fn follow(replica: &Node, primary: &Node) {
    let command = format!("REPLICAOF 127.0.0.1 {}", primary.port());
    run(&mut replica.connect(), &command);
}

fn data_files(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = directory.read_dir().expect("it is there").flatten();
    let files = entries
        .map(|entry| entry.path())
        .filter(|path| path.is_file());
    files.filter(|path| {
        !path
            .file_name()
            .expect("a name")
            .to_string_lossy()
            .starts_with("server")
    })
}

fn exchange_files(one: &Path, other: &Path) {
    let between = tempfile::tempdir().expect("a directory");
    for (from, to) in [(one, between.path()), (other, one), (between.path(), other)] {
        for path in data_files(from) {
            fs::rename(&path, to.join(path.file_name().expect("a name"))).expect("it is ours");
        }
    }
}

/// Restarts `node` on the files of `other`, and leaves its own there.
fn swap_files(node: &mut Node, other: &Path) {
    let directory = node.server().directory().to_owned();
    node.stop();
    exchange_files(&directory, other);
    node.start_again();
}

fn assert_waits(replica: &mut Node, why: &str, keys: i64) {
    replica.await_log(why, 1);
    assert!(replica.info("master_link_error").starts_with(WAITS));
    assert_eq!(replica.connect().run("DBSIZE"), Reply::Integer(keys));
}

#[test]
fn a_promotion_survives_restarts_and_snapshots_until_replicaof() {
    let (primary, mut replica) = pair();
    run(&mut replica.connect(), "REPLICAOF NO ONE");
    for (round, command) in (1..).zip(["PING", "SAVE", "PING"]) {
        assert_eq!(replica.connect().run("INCR own"), Reply::Integer(round));
        run(&mut replica.connect(), command);
        replica.kill();
        replica.start_again();
        assert_eq!(replica.info("role"), "master");
    }
    follow(&replica, &primary);
    // Until its full sync, the replica has all writes of the primary, and its own too.
    replica.await_info("master_link_status", "up");
    await_same(&primary, &replica);
    replica.stop();
    replica.start_again();
    replica.await_info("master_link_status", "up");
}

#[test]
fn a_promoted_server_follows_its_configured_primary_once_that_has_taken_the_role_back() {
    let first = Spec::threads(2).durable().start();
    let primary = format!("127.0.0.1 {}", first.port());
    let spec = || Spec::threads(2).durable().arg("--replicaof").arg(&primary);
    let second = spec().start();
    run(&mut first.connect(), "SET k first");
    let shows = |server: &Server, value: &str| {
        // A primary that finds its successor disconnects its clients.
        let read = || server.connect().try_ask(&["GET", "k"]).ok();
        poll(|| read().filter(|reply| *reply == Reply::bulk(value))).expect(value);
    };
    shows(&second, "first");
    run(&mut second.connect(), "REPLICAOF NO ONE");
    run(&mut second.connect(), "SET k second");
    let follow_second = format!("REPLICAOF 127.0.0.1 {}", second.port());
    run(&mut first.connect(), &follow_second);
    shows(&first, "second");

    let (_, directory) = second.stop(Signal::KILL);
    run(&mut first.connect(), "REPLICAOF NO ONE");
    run(&mut first.connect(), "SET k third");
    let second = spec().start_in(directory);
    shows(&second, "third");
    assert!(matches!(second.connect().run("SET k x"), Reply::Error(_)));
}

#[test]
fn the_roles_after_each_failover_survive_a_restart_of_both_servers() {
    let (mut old, mut new) = pair();
    for round in 1..=3 {
        run(&mut old.connect(), "FAILOVER");
        old.await_info("master_link_status", "up");
        if round == 2 {
            run(&mut old.connect(), "SAVE");
        }
        for restarts_both in [false, true] {
            if restarts_both {
                // A server of these tests has another port at each start.
                new.stop();
                new.start_again();
                follow(&old, &new);
            }
            old.stop();
            old.start_again();
            assert_eq!(old.info("role"), "slave");
            run(&mut new.connect(), "INCR writes");
            await_same(&new, &old);
        }
        assert!(matches!(old.connect().run("INCR writes"), Reply::Error(_)));
        new.await_info("connected_slaves", "1");
        std::mem::swap(&mut old, &mut new);
    }
    run(&mut new.connect(), "REPLICAOF NO ONE");
    new.stop();
    new.start_again();
    assert_eq!(new.connect().run("INCR writes"), Reply::Integer(7));
}

#[test]
fn a_replica_of_a_promoted_server_restarts_as_a_replica_and_does_not_go_back_to_the_old_data() {
    let (old, promoted) = pair();
    let mut other = Node::replica_of(&old, "");
    await_same(&old, &other);
    run(&mut promoted.connect(), "REPLICAOF NO ONE");
    run(&mut promoted.connect(), "SET c 3");
    follow(&other, &promoted);
    await_same(&promoted, &other);
    other.stop();
    other.start_again();
    assert_waits(&mut other, "it lacks the latest writes", 3);
    assert_eq!(other.info("role"), "slave");
}

#[test]
fn a_promoted_server_with_damaged_files_does_not_resync_from_its_former_primary() {
    let primary = Node::standalone(1, "");
    let upstream = format!("127.0.0.1 {}", primary.port());
    let spec = Spec::threads(1).durable().arg("--replicaof").arg(upstream);
    let server = spec.clone().start();
    let mut client = server.connect();
    let is_up = || {
        client
            .run("INFO replication")
            .text()
            .contains("link_status:up")
            .then_some(())
    };
    poll(is_up).expect("it syncs");
    for command in [
        "REPLICAOF NO ONE",
        "SET own precious",
        "SET later 1",
        "SET last 1",
    ] {
        run(&mut server.connect(), command);
    }
    let (_, data) = server.stop(Signal::TERM);
    for path in data_files(data.path()) {
        let mut bytes = fs::read(&path).expect("it is ours");
        if let Some(at) = bytes.windows(8).position(|word| word == b"precious") {
            bytes[at] ^= 1;
            fs::write(path, bytes).expect("it is ours");
        }
    }
    let ended = spec.end_in(data.path());
    assert_eq!(ended.code, Some(1));
    assert!(
        ended.stderr.contains("this server was promoted"),
        "{}",
        ended.stderr
    );
}

#[test]
fn a_replica_waits_while_its_primary_is_empty_and_resumes_when_that_has_its_data_again() {
    let (mut primary, mut replica) = pair();
    let volume = tempfile::tempdir().expect("a directory");
    swap_files(&mut primary, volume.path());
    run(&mut primary.connect(), "MSET x 1 y 1 z 1");
    assert_waits(&mut replica, "it has started empty", 2);
    run(&mut replica.connect(), "SAVE");
    replica.kill();
    replica.start_again();
    assert_waits(&mut replica, "it has started empty", 2);
    swap_files(&mut primary, volume.path());
    run(&mut primary.connect(), "SET c 3");
    await_same(&primary, &replica);
}

#[test]
fn a_replica_follows_a_primary_on_an_older_directory_only_after_replicaof() {
    let (mut primary, mut replica) = pair();
    let older = tempfile::tempdir().expect("a directory");
    let directory = primary.server().directory().to_owned();
    primary.stop();
    for path in data_files(&directory) {
        fs::copy(&path, older.path().join(path.file_name().expect("a name"))).expect("a copy");
    }
    primary.start_again();
    run(&mut primary.connect(), "SET c 3");
    await_same(&primary, &replica);
    swap_files(&mut primary, older.path());
    assert_waits(&mut replica, "it lacks the latest writes", 3);
    follow(&replica, &primary);
    replica.await_info("master_link_status", "up");
    await_same(&primary, &replica);
}

#[test]
fn an_empty_replica_follows_a_primary_of_another_history() {
    let (mut primary, replica) = pair();
    run(&mut primary.connect(), "FLUSHALL");
    await_same(&primary, &replica);
    swap_files(
        &mut primary,
        tempfile::tempdir().expect("a directory").path(),
    );
    run(&mut primary.connect(), "SET x 1");
    await_same(&primary, &replica);
}

#[test]
fn a_replica_syncs_by_itself_after_its_primary_has_run_alone_beyond_the_backlog() {
    let (mut primary, mut replica) = pair();
    let directory = primary.server().directory().to_owned();
    primary.stop();
    let mut data = tempfile::tempdir().expect("a directory");
    exchange_files(&directory, data.path());
    let alone = Spec::threads(2)
        .durable()
        .arg("--repl-backlog-size")
        .arg("1kb");
    for _ in 0..2 {
        let server = alone.clone().start_in(data);
        for _ in 0..3 {
            server.connect().ask(&["APPEND", "long", &"x".repeat(4096)]);
            run(&mut server.connect(), "SAVE");
        }
        data = server.stop(Signal::TERM).1;
    }
    exchange_files(&directory, data.path());
    primary.start_again();
    await_same(&primary, &replica);
    assert!(!replica.log().contains(WAITS));
}

#[test]
fn a_replica_without_its_link_refuses_reads_if_it_must_not_serve_stale_data() {
    let (mut primary, replica) = pair();
    let mut client = replica.connect();
    run(&mut client, "CONFIG SET replica-serve-stale-data no");
    assert_eq!(client.run("GET a"), Reply::bulk("1"));
    primary.kill();
    replica.await_info("master_link_status", "down");
    for read in ["GET a", "MGET a b", "DBSIZE"] {
        assert!(client.run(read).error().starts_with("MASTERDOWN"), "{read}");
    }
    primary.start_again();
    replica.await_info("master_link_status", "up");
    assert_eq!(client.run("GET a"), Reply::bulk("1"));
}
