//! A sync sets aside what its source never had, and nothing else.

use super::{await_value, files};
use kevy_tests::members::{ASYNCHRONOUS, Members};
use kevy_tests::process::{Signal, poll};
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Redis, Spec};
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

fn copies(directory: &Path) -> Vec<PathBuf> {
    let entries = directory.read_dir().expect("a directory").flatten();
    let found = entries
        .map(|entry| entry.path())
        .filter(|path| path.is_dir());
    let mut paths: Vec<_> = found.collect();
    paths.sort();
    paths
}

/// Starts a server on a copy of a directory that was set aside, and asks it.
fn ask_copy(aside: &Path, marker: &str, request: &str) -> Reply {
    assert!(aside.join(marker).exists(), "{marker}");
    let directory = TempDir::new().expect("a temporary directory");
    for entry in aside.read_dir().expect("a directory").flatten() {
        fs::copy(entry.path(), directory.path().join(entry.file_name())).expect("a file");
    }
    let server = Spec::threads(2).durable().start_in(directory);
    server.connect().run(request)
}

fn values(texts: &[&str]) -> Reply {
    Reply::Array(texts.iter().copied().map(Reply::bulk).collect())
}

fn write(node: &Node, line: &str) {
    assert_eq!(node.connect().run(line), Reply::ok(), "{line}");
}

#[test]
fn a_replica_keeps_what_its_primary_never_had() {
    let mut primary = Node::primary(2, "");
    let mut replica = Node::primary(2, "");
    let directory = replica.server().directory().to_owned();
    let follow = format!("REPLICAOF 127.0.0.1 {}", primary.port());
    write(&primary, "MSET a 1 b 1");
    write(&replica, "MSET a own b own");
    write(&replica, &follow);
    await_same(&primary, &replica);
    let first = copies(&directory).remove(0);
    let name = first.file_name().expect("a name").to_string_lossy();
    assert_eq!(replica.info("sync_last_copy_set_aside"), name);
    replica.await_log(&name, 1);
    super::await_status(
        replica.port(),
        &[],
        0,
        &[&format!("which kept it in {name}")],
    );

    for round in 0..4 {
        write(&replica, "REPLICAOF NO ONE");
        write(&replica, &format!("SET a lost{round}"));
        write(&replica, &follow);
        // The replica has all of the primary's writes already, so only its log tells that it has resynced.
        replica.await_log("The replica is consistent", round + 2);
        await_same(&primary, &replica);
    }
    let kept = copies(&directory);
    assert_eq!(kept.len(), 4, "{kept:?}");
    assert_eq!(
        ask_copy(&kept[0], "kevy.unrelated", "MGET a b"),
        values(&["own", "own"])
    );
    for (aside, value) in kept[1..].iter().zip(["lost0", "lost2", "lost3"]) {
        assert_eq!(
            ask_copy(aside, "kevy.diverged", "MGET a b"),
            values(&[value, "1"])
        );
    }

    // A replica that is merely behind the backlog gets a full sync, and keeps no copy.
    replica.signal(Signal::STOP);
    primary.kill();
    primary.start_again();
    write(&primary, "MSET a 2 b 2");
    primary.kill();
    primary.start_again();
    write(&primary, "CONFIG SET repl-backlog-size 1");
    replica.signal(Signal::CONT);
    await_same(&primary, &replica);
    assert_eq!(primary.count("sync_full"), 1);
    assert_eq!(copies(&directory), kept);

    let emptied = primary.server().directory().to_owned();
    primary.stop();
    for entry in emptied.read_dir().expect("a directory").flatten() {
        fs::remove_file(entry.path()).expect("a file");
    }
    primary.start_again();
    write(&primary, "SET a 3");
    replica.await_log("This replica keeps its copy", 1);
    write(&replica, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    await_same(&primary, &replica);
    let last = copies(&directory).pop().expect("a copy");
    assert_eq!(
        ask_copy(&last, "kevy.unrelated", "MGET a b"),
        values(&["2", "2"])
    );

    replica.kill();
    replica.start_again();
    let line = format!("had data set aside in {name},");
    super::await_status(replica.port(), &[], 0, &[&line]);
}

#[test]
fn a_deposed_primary_keeps_its_unreplicated_writes() {
    let mut members = Members::start(3, 2, ASYNCHRONOUS);
    let old = members.primary();
    members.write(old, "MSET a 1 b 1");
    members.await_same();
    let others = [(old + 1) % 3, (old + 2) % 3];
    others.iter().for_each(|index| members.kill(*index));
    assert_eq!(members.connect(old).run("SET a unreplicated"), Reply::ok());
    members.kill(old);
    others.iter().for_each(|index| members.start_again(*index));
    members.write(members.primary_but(old), "SET b 2");
    members.start_again(old);
    await_value(&members, old, "b", "2");
    await_value(&members, old, "a", "1");
    let aside = poll(|| files(&members, old, "kevy.replaced.").pop()).expect("a copy");
    assert_eq!(
        ask_copy(&aside, "kevy.diverged", "MGET a b"),
        values(&["unreplicated", "1"])
    );
}

#[test]
fn a_damaged_replica_resyncs_by_itself() {
    let primary = Node::primary(2, "");
    let mut replica = Node::replica_of(&primary, "");
    let directory = replica.server().directory().to_owned();
    write(&primary, "MSET a 1 b 1");
    await_same(&primary, &replica);
    replica.stop();
    fs::write(directory.join("1.shard-0.manifest"), "rot").expect("it is writable");
    replica.start_again();
    await_same(&primary, &replica);
    assert_eq!(replica.connect().run("MGET a b"), values(&["1", "1"]));
    assert!(copies(&directory)[0].join("kevy.damaged").exists());
}

#[test]
fn following_a_redis_sets_aside_only_what_no_redis_has_sent() {
    let mut node = Node::primary(2, "");
    let directory = node.server().directory().to_owned();
    write(&node, "MSET a own b own");
    for value in ["first", "second"] {
        let redis = Redis::start();
        assert_eq!(
            redis.connect().run("CONFIG SET repl-diskless-sync-delay 0"),
            Reply::ok()
        );
        assert_eq!(redis.connect().ask(&["SET", "a", value]), Reply::ok());
        write(&node, &format!("REPLICAOF 127.0.0.1 {}", redis.port()));
        poll(|| (node.connect().run("GET a") == Reply::bulk(value)).then_some(())).expect(value);
        node.stop();
        node.start_again();
    }
    let [aside] = &copies(&directory)[..] else {
        panic!("{:?}", copies(&directory));
    };
    assert_eq!(
        ask_copy(aside, "kevy.unrelated", "MGET a b"),
        values(&["own", "own"])
    );
}
