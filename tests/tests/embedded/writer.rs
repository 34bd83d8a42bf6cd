//! Servers that follow a store of this process, and one of another number of shards.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use kevy_embedded::{Config, Store};
use kevy_tests::contents;
use kevy_tests::process::{self};
use kevy_tests::replicas::{Node, await_same};
use kevy_tests::reply::Reply;

const SINGLE: &str = "single_source = true\n";

/// So short that a replica which comes later needs a snapshot, and long enough for what is written while it gets one.
const SHORT_BYTES: usize = 128 << 10;

fn writer(config: Config) -> (Store, u16) {
    let store = Store::open(config.with_embed_writer("127.0.0.1:0")).expect("it is open");
    let port = store.embed_writer_addr().expect("a writer").port();
    (store, port)
}

fn digest(store: &Store) -> String {
    match store.command(&["DEBUG", "DIGEST"]) {
        Ok(kevy_embedded::Reply::Simple(digest)) => String::from_utf8_lossy(&digest).into_owned(),
        other => panic!("no digest: {other:?}"),
    }
}

/// Waits until the server holds what the store holds, which nobody writes to any more.
fn await_equal(store: &Store, server: &mut Node) {
    let mut connection = server.connect();
    let ours = digest(store);
    let same = process::poll(|| {
        let theirs = connection.run("DEBUG DIGEST");
        (matches!(&theirs, Reply::Simple(_)) && theirs.text() == ours).then_some(())
    });
    let info = connection.run("INFO replication").text();
    let writer = store.info().writer;
    assert!(same.is_some(), "{info}\n{writer:?}\n{}", server.log());
}

/// A key of each type.
fn fill(store: &Store, prefix: &str, count: usize) {
    for number in 0..count {
        let key = |kind: &str| format!("{prefix}{number}:{kind}");
        let run = |words: &[&str]| store.command(words).expect(words[0]);
        run(&["SET", &key("string"), "v", "PX", "4000000"]);
        run(&["RPUSH", &key("list"), "a", "b", "c"]);
        run(&["HSET", &key("hash"), "f1", "1", "f2", "2"]);
        run(&["HPEXPIRE", &key("hash"), "4000000", "FIELDS", "1", "f1"]);
        run(&["SADD", &key("set"), "a", "b"]);
        run(&["ZADD", &key("zset"), "1.5", "a", "2", "b"]);
        run(&["XADD", &key("stream"), "1-1", "f", "v"]);
        run(&["XGROUP", "CREATE", &key("stream"), "g", "0"]);
        run(&[
            "XREADGROUP",
            "GROUP",
            "g",
            "alice",
            "STREAMS",
            &key("stream"),
            ">",
        ]);
    }
}

const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// Writes the same number to all names at once, again and again.
fn write_together(store: &Store, is_over: &AtomicBool) {
    let mut number = 0;
    while !is_over.load(Ordering::Relaxed) {
        number += 1;
        let value = number.to_string();
        if number % 100 == 0 {
            store.command(&["FLUSHALL"]).expect("it is open");
        }
        let done = store.atomic(|tx| {
            for name in NAMES {
                tx.set(name.as_bytes(), value.as_bytes())?;
            }
            Ok(())
        });
        done.expect("it is open");
        thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_server_follows_a_store_under_load_and_shows_transactions_whole() {
    for (threads, backlog) in [
        (1, 256 << 20),
        (2, SHORT_BYTES),
        (4, 256 << 20),
        (4, SHORT_BYTES),
    ] {
        let config = Config::default().with_shards(5);
        let (store, port) = writer(config.with_embed_writer_backlog(backlog));
        fill(&store, "before:", 400);
        let is_over = AtomicBool::new(false);
        let mut server = thread::scope(|scope| {
            scope.spawn(|| write_together(&store, &is_over));
            let server = Node::replica(threads, port, SINGLE);
            let mut reader = server.connect();
            let mut seen = 0;
            let enough = process::poll(|| {
                // Many at once: what is between two moments is what is looked for.
                for _ in 0..100 {
                    let values = reader.run(&format!("MGET {}", NAMES.join(" ")));
                    if let Reply::Array(values) = values {
                        assert!(values.iter().all(|value| value == &values[0]), "{values:?}");
                        seen += 1;
                    }
                }
                (seen > 1000).then_some(())
            });
            is_over.store(true, Ordering::Relaxed);
            assert!(enough.is_some(), "{seen} reads");
            server
        });
        fill(&store, "after:", 20);
        store.command(&["RENAME", "a", "renamed"]).unwrap();
        store
            .command(&["SUNIONSTORE", "union", "after:1:set", "after:2:set"])
            .unwrap();
        await_equal(&store, &mut server);
        let refused = server.connect().run("SET k v");
        assert!(refused.error().starts_with("READONLY"), "{refused:?}");
        server.await_info("master_link_status", "up");
        let has_snapshots = server.log().contains("sends a snapshot");
        assert_eq!(has_snapshots, backlog == SHORT_BYTES, "{threads} threads");
        let info = store.info().writer.unwrap();
        assert_eq!(info.replicas.len(), 1, "{info:?}");
        let offset = info.last_offset.to_string();
        server.await_info("slave_repl_offset", &offset);
        assert_eq!(server.info("master_port"), port.to_string());
    }
}

#[test]
fn a_server_goes_on_where_it_was_and_keeps_what_it_has_when_the_store_ends() {
    let (store, port) = writer(Config::default().with_shards(3));
    fill(&store, "first:", 50);
    let mut server = Node::replica(2, port, SINGLE);
    await_equal(&store, &mut server);
    // Stopped in an orderly way it knows what it has.
    server.stop();
    fill(&store, "second:", 50);
    server.start_again();
    await_equal(&store, &mut server);
    server.await_log("Partial resync", 1);
    assert!(
        !server.log().contains("sends a snapshot"),
        "{}",
        server.log()
    );
    // Killed it may not.
    server.kill();
    fill(&store, "third:", 50);
    server.start_again();
    await_equal(&store, &mut server);

    let before = digest(&store);
    drop(store);
    // The end of the stream is seen at once, not after a time without heartbeats.
    server.await_log("Lost the connection to the primary", 1);
    server.await_log("Cannot connect to the primary, retrying: ", 1);
    server.await_info("master_link_status", "down");
    assert_eq!(server.connect().run("DEBUG DIGEST").text(), before);
    let address = format!("127.0.0.1:{port}");
    let store = Store::open(Config::default().with_embed_writer(&address)).unwrap();
    fill(&store, "anew:", 10);
    server.await_log("it has started empty", 1);
    assert_eq!(server.connect().run("DEBUG DIGEST").text(), before);
    // It can be made a primary of its own.
    assert_eq!(server.connect().run("REPLICAOF NO ONE").text(), "OK");
    contents::run(&mut server.connect(), "SET k v");
}

#[test]
fn a_server_follows_a_store_that_is_opened_again_on_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let config = Config::default().with_persist(directory.path());
    let (store, port) = writer(config.clone());
    fill(&store, "first:", 10);
    let mut server = Node::replica(2, port, SINGLE);
    await_equal(&store, &mut server);
    drop(store);
    let store = Store::open(config.with_embed_writer(&format!("127.0.0.1:{port}"))).unwrap();
    fill(&store, "second:", 10);
    await_equal(&store, &mut server);
}

#[test]
fn a_server_follows_a_primary_of_one_shard_with_any_number_of_them() {
    let primary = Node::primary(1, "");
    contents::fill(&mut primary.connect(), "before:", 100);
    let replica = Node::replica(3, primary.port_base(), SINGLE);
    await_same(&primary, &replica);
    contents::fill(&mut primary.connect(), "after:", 100);
    contents::run(&mut primary.connect(), "MSET a 1 b 2 c 3 d 4");
    await_same(&primary, &replica);
    contents::run(&mut primary.connect(), "FLUSHALL");
    contents::run(&mut primary.connect(), "SET k v");
    await_same(&primary, &replica);
}

#[test]
fn any_primary_is_followed_whatever_single_source_says() {
    let (store, port) = writer(Config::default());
    fill(&store, "", 10);
    let mut without = Node::replica(2, port, "");
    await_equal(&store, &mut without);
    let primary = Node::primary(2, "");
    contents::fill(&mut primary.connect(), "", 10);
    await_same(&primary, &Node::replica(3, primary.port_base(), SINGLE));
}
