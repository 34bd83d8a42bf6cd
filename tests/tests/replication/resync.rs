//! A replica's copy outlives a change of shard counts, and a crash while it is replaced.

use kevy_proto::rng::Rng;
use kevy_tests::binary::repository;
use kevy_tests::contents::{fill, run, state};
use kevy_tests::process::{Signal, poll};
use kevy_tests::proxy::Proxy;
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;
use kevy_tests::server::{Spec, run_kevy};
use std::fs;
use std::path::Path;
use tempfile::TempDir;

const READY: &str = "Ready to accept connections";
/// What a release with a log for each shard left when it crashed between the snapshots of two shards.
const SAMPLE: &str = "tests/data/checkpoint-1";

fn threads(node: &Node) -> String {
    node.connect().run("CONFIG GET threads").items()[1].text()
}

#[test]
fn either_side_restarts_with_another_shard_count_without_a_full_sync() {
    let mut primary = Node::primary(2, "");
    let mut replica = Node::replica(4, primary.port_base(), "");
    await_same(&primary, &replica);
    for (of_replica, of_primary) in [(1, 4), (3, 1), (2, 3)] {
        replica.stop();
        fill(&mut primary.connect(), &format!("missed{of_replica}:"), 40);
        replica.set_threads(of_replica);
        replica.start_again();
        await_same(&primary, &replica);
        assert_eq!(primary.count("sync_full"), 0);

        primary.stop();
        primary.set_threads(of_primary);
        primary.start_again();
        fill(&mut primary.connect(), &format!("later{of_primary}:"), 40);
        await_same(&primary, &replica);
        assert_eq!(primary.count("sync_full"), 0);
        for node in [&mut primary, &mut replica] {
            assert_eq!(threads(node), node.threads().to_string());
            assert_eq!(node.log().matches(READY).count(), 1);
        }
    }
}

#[test]
fn replicaof_keeps_the_shard_count_and_the_settings() {
    let (primary, mut other) = (Node::primary(2, ""), Node::primary(3, ""));
    fill(&mut primary.connect(), "", 40);
    run(&mut other.connect(), "SET own 1");
    run(&mut other.connect(), "CONFIG SET hz 17");
    run(
        &mut other.connect(),
        &format!("REPLICAOF 127.0.0.1 {}", primary.port()),
    );
    await_same(&primary, &other);
    assert_eq!(other.connect().run("CONFIG GET hz").items()[1].text(), "17");
    assert_eq!(threads(&other), "3");
    assert_eq!(other.log().matches(READY).count(), 1);
}

fn copy_data(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory").flatten() {
        let name = entry.file_name().into_string().expect("a plain name");
        if name.contains(".shard-") || name == "kevy.layout" || name == "kevy.checkpoint" {
            fs::copy(entry.path(), to.join(name)).expect("it can be copied");
        }
    }
}

#[test]
fn a_crash_before_the_new_copy_is_written_leaves_the_old_copy() {
    let (mut old, new) = (Node::primary(2, ""), Node::primary(2, ""));
    run(&mut old.connect(), "MSET a old b old");
    run(&mut new.connect(), "MSET a new b new c new");
    let mut replica = Node::replica_of(&old, "");
    await_same(&old, &replica);
    let before = state(&mut replica.connect());
    old.kill();

    // Directories in their place keep the replica from writing snapshots.
    let directory = replica.server().directory().to_owned();
    let obstacles =
        || (3..200).map(|number| directory.join(format!("1.shard-0.{number}.snapshot")));
    obstacles().for_each(|path| fs::create_dir(path).expect("an obstacle"));
    run(
        &mut replica.connect(),
        &format!("REPLICAOF 127.0.0.1 {}", new.port()),
    );
    replica.await_log("The primary's snapshot is loaded", 1);
    assert!(
        replica
            .connect()
            .run("GET a")
            .error()
            .starts_with("LOADING")
    );
    replica.kill();
    obstacles().for_each(|path| fs::remove_dir(path).expect("an obstacle"));

    replica.start_again();
    assert_eq!(state(&mut replica.connect()), before);
    old.start_again();
    await_same(&old, &replica);
    assert_eq!(old.count("sync_full"), 0, "its position is valid");
}

const UNLOADED: &str = "the old one stays only on disk";

/// A server with so many keys of 4 KB that do not compress.
fn filled(tag: &str, keys: u64, maxmemory: &str) -> Node {
    let node = Node::standalone(2, "");
    let (mut client, mut rng) = (node.connect(), Rng::from_seed(keys));
    for number in 0..keys {
        let value: Vec<_> = (0..4000).map(|_| rng.next_u64() as u8).collect();
        client.ask(&[b"SET", format!("{tag}{number}").as_bytes(), &value]);
    }
    run(&mut client, &format!("CONFIG SET maxmemory {maxmemory}"));
    node
}

#[test]
fn a_full_sync_frees_the_old_keys_only_if_both_copies_do_not_fit_and_still_sets_them_aside() {
    let primary = filled("new", 1500, "0");
    for (maxmemory, is_unloaded) in [("5mb", true), ("64mb", false)] {
        let mut replica = filled("old", 1000, maxmemory);
        // The proxy holds back the end of the snapshot, so that it cannot arrive before the old keys are judged.
        let proxy = Proxy::before(primary.port(), 1);
        proxy.mute_primary_after(if is_unloaded { 4 << 20 } else { 0 });
        run(
            &mut replica.connect(),
            &format!("REPLICAOF 127.0.0.1 {}", proxy.port_base()),
        );
        if is_unloaded {
            replica.await_log(UNLOADED, 1);
            proxy.mute_primary_after(0);
            proxy.cut();
        }
        let aside = || {
            Some(replica.connect().try_ask(&["INFO"]).ok()?.text())
                .filter(|info| info.contains("kevy.replaced."))
        };
        assert!(poll(aside).is_some());
        await_same(&primary, &replica);
        assert_eq!(replica.log().contains(UNLOADED), is_unloaded);
    }
}

#[test]
fn a_replica_that_has_freed_its_old_keys_gets_them_back_if_the_full_sync_fails() {
    let (primary, mut replica) = (filled("new", 1500, "0"), filled("old", 1000, "5mb"));
    let (before, proxy) = (
        state(&mut replica.connect()),
        Proxy::before(primary.port(), 1),
    );
    proxy.mute_primary_after(4 << 20);
    run(
        &mut replica.connect(),
        &format!("REPLICAOF 127.0.0.1 {}", proxy.port_base()),
    );
    replica.await_log(UNLOADED, 1);
    assert!(
        replica
            .connect()
            .run("GET old1")
            .error()
            .starts_with("LOADING")
    );
    drop(proxy);
    replica.await_log(READY, 2);
    assert_eq!(state(&mut replica.connect()), before);
    run(&mut replica.connect(), "REPLICAOF NO ONE");
    replica.kill();
    replica.start_again();
    assert_eq!(state(&mut replica.connect()), before);
}

#[test]
fn a_checkpoint_of_format_1_is_what_server_and_export_read() {
    let [data, scratch, imported] = [(); 3].map(|()| TempDir::new().expect("a directory"));
    copy_data(&repository().join(SAMPLE), data.path());
    let rdb = scratch.path().join("dump.rdb");
    let [from, rdb, to] =
        [data.path(), &rdb, imported.path()].map(|path| path.to_str().expect("text"));
    run_kevy(&["export", "--rdb", rdb, "--dir", from], &[]);
    run_kevy(&["import", rdb, "--dir", to], &[]);
    for directory in [data, imported] {
        let server = Spec::threads(2).durable().start_in(directory);
        assert_eq!(
            server.connect().run("MGET a b c").items(),
            [Reply::bulk("old"), Reply::bulk("old"), Reply::Null]
        );
    }
}

#[test]
fn check_rolls_back_only_with_repair() {
    let data = TempDir::new().expect("a directory");
    copy_data(&repository().join(SAMPLE), data.path());
    let (path, unfinished) = (
        data.path().to_str().expect("text"),
        data.path().join("1.shard-0.3.snapshot"),
    );
    run_kevy(&["check", path], &[]);
    assert!(unfinished.exists());
    run_kevy(&["check", path, "--repair"], &[]);
    assert!(!unfinished.exists());
}

#[test]
fn config_rewrite_saves_the_role() {
    let primary = Node::primary(1, "");
    let mut replica = Node::replica_of(&primary, "");
    let file = replica.server().directory().join("kevy.toml");
    let follow = format!("REPLICAOF 127.0.0.1 {}", primary.port());
    await_same(&primary, &replica);
    for (command, role) in [("REPLICAOF NO ONE", "primary"), (&follow, "replica")] {
        run(&mut replica.connect(), command);
        run(&mut replica.connect(), "CONFIG REWRITE");
        let text = fs::read_to_string(&file).expect("the file");
        assert!(text.contains(&format!("role = \"{role}\"")), "{text}");
        assert_eq!(text.contains("upstream"), role == "replica", "{text}");
    }
}

#[test]
fn a_copy_without_a_position_is_served_and_can_be_promoted() {
    let mut primary = Node::primary(3, "");
    run(&mut primary.connect(), "MSET a 1 b 2 c 3");
    let mut replica = Node::replica_of(&primary, "");
    await_same(&primary, &replica);
    let directory = replica.server().directory().to_owned();
    replica.stop();
    primary.stop();
    // A server that has never replicated has no position.
    let alone = Spec::threads(2).durable().start();
    run(&mut alone.connect(), "MSET a 1 b 2 c 3");
    let (_, copy) = alone.stop(Signal::TERM);
    fs::remove_dir_all(&directory).expect("the replica's files");
    copy_data(copy.path(), &directory);
    replica.start_again();
    assert_eq!(replica.connect().run("EXISTS a b c"), Reply::Integer(3));
    assert_eq!(replica.connect().run("REPLICAOF NO ONE"), Reply::ok());
}
