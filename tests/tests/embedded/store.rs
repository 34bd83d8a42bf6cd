//! Stores of `kevy-embedded` beside servers: on the same files, one after the other, and following a server.

use std::time::Duration;

use kevy_embedded::{Config, KevyError, Reply, Store};
use kevy_tests::connection::Connection;
use kevy_tests::contents;
use kevy_tests::load::Load;
use kevy_tests::process::{self, Signal};
use kevy_tests::replicas::Node;
use kevy_tests::reply;
use kevy_tests::server::Spec;
use tempfile::TempDir;

fn digest(store: &Store) -> String {
    match store.command(&["DEBUG", "DIGEST"]) {
        Ok(Reply::Simple(digest)) => String::from_utf8_lossy(&digest).into_owned(),
        other => panic!("no digest: {other:?}"),
    }
}

fn digest_of(connection: &mut Connection) -> String {
    connection.run("DEBUG DIGEST").text()
}

/// Runs commands that a server logs in place of their large results. Their keys lie on several shards.
fn derive_values(connection: &mut Connection) {
    let fill = "for i = 1, 500 do redis.call('ZADD', '{a}z', i, i) end";
    connection.ask(&["EVAL", fill, "0"]);
    for line in [
        "COPY {a}z {b}z",
        "ZUNIONSTORE {c}z 2 {a}z {b}z",
        "RENAME {b}z {d}z",
    ] {
        contents::run(connection, line);
    }
}

#[test]
fn a_directory_is_opened_by_server_and_store_in_turn() {
    for threads in [1, 3] {
        let server = Spec::threads(threads).durable().start();
        let mut connection = server.connect();
        contents::fill(&mut connection, "server:", 200);
        contents::run(&mut connection, "MSET a 1 b 2 c 3 d 4 e 5");
        contents::run(&mut connection, "RENAME a renamed");
        derive_values(&mut connection);
        let before = digest_of(&mut connection);
        let (_, directory) = server.stop(Signal::TERM);

        let store = Store::open(Config::default().with_persist(&directory).with_shards(4)).unwrap();
        assert_eq!(digest(&store), before);
        store
            .mset(&[(b"b", b"x"), (b"c", b"x"), (b"f", b"x")])
            .unwrap();
        store.xadd(b"stream", &[(b"k", b"v")]).unwrap();
        store.save_snapshot().unwrap();
        store.del(&[b"d", b"e"]).unwrap();
        store.hset(b"hash", &[(b"f", b"v")]).unwrap();
        store
            .set_with_ttl(b"ttl", b"v", Duration::from_secs(1000))
            .unwrap();
        let before = digest(&store);
        drop(store);

        let server = Spec::threads(threads).durable().start_in(directory);
        assert_eq!(digest_of(&mut server.connect()), before, "{threads} shards");
        contents::run(&mut server.connect(), "MSET b y c y d y");
        contents::run(&mut server.connect(), "BGSAVE");
        let before = digest_of(&mut server.connect());
        let (_, directory) = server.stop(Signal::KILL);
        // What was written a moment before the kill may be lost, in whole commands.
        let store = Store::open(Config::default().with_persist(&directory)).unwrap();
        let of = |key: &[u8]| store.get(key).unwrap();
        assert!(digest(&store) == before || (of(b"b"), of(b"d")) == (Some(b"x".to_vec()), None));
    }
}

const LIBRARY: &str = "#!lua name=lib\n\
    redis.register_function{function_name='one', callback=function() return 1 end, flags={'no-writes'}}";

/// A directory with a library of functions that a server of two threads has left, and no keys.
fn directory_with_library() -> TempDir {
    let server = Spec::threads(2).durable().start();
    server.connect().ask(&["FUNCTION", "LOAD", LIBRARY]);
    server.stop(Signal::TERM).1
}

#[test]
fn libraries_of_functions_survive_a_store_and_its_snapshot() {
    for shards in [2, 3] {
        let directory = directory_with_library();
        let config = Config::default()
            .with_persist(&directory)
            .with_shards(shards);
        let store = Store::open(config).unwrap();
        store.set(b"k", b"v").unwrap();
        store.save_snapshot().unwrap();
        drop(store);
        let server = Spec::threads(2).durable().start_in(directory);
        assert_eq!(
            server.connect().run("FCALL one 0").integer(),
            1,
            "{shards} shards"
        );
    }
}

#[test]
fn libraries_of_functions_reach_a_server_that_follows_a_store() {
    let directory = directory_with_library();
    let config = Config::default()
        .with_persist(&directory)
        .with_embed_writer("127.0.0.1:0");
    let store = Store::open(config).unwrap();
    store.set(b"k", b"v").unwrap();
    let port = store.embed_writer_addr().unwrap().port();
    let replica = Node::replica(3, port, "single_source = true\n");
    let mut connection = replica.connect();
    let came = process::poll(|| {
        let exists = connection.run("EXISTS k");
        (exists == reply::Reply::Integer(1)).then_some(())
    });
    assert!(came.is_some(), "{:?}", store.info().writer);
    assert_eq!(connection.run("FCALL_RO one 0").integer(), 1);
}

#[test]
fn a_directory_belongs_to_a_server_or_to_a_store() {
    let server = Spec::threads(1).durable().start();
    let store = Store::open(Config::default().with_persist(server.directory()));
    assert!(matches!(store, Err(KevyError::Locked { .. })));
    let (_, directory) = server.stop(Signal::TERM);
    let _store = Store::open(Config::default().with_persist(&directory)).unwrap();
    let ended = Spec::threads(1).durable().end_in(directory.path());
    let words = ended.stdout + &ended.stderr;
    assert!(words.contains("is used by another kevy"), "{words}");
}

/// Waits until the store holds what the primary holds, which nobody writes to any more.
fn await_same(primary: &Node, store: &Store) {
    assert!(process::poll(|| store.dbsize().ok()).is_some());
    let mut connection = primary.connect();
    let same = process::poll(|| (digest_of(&mut connection) == digest(store)).then_some(()));
    assert!(same.is_some(), "{:?}", store.info().replica);
}

#[test]
fn followers_with_other_shards_get_large_values_and_their_renames() {
    let primary = Node::primary(1, "replication_buffer_size = \"64kb\"\n");
    let mut client = primary.connect();
    let fill =
        "for i = 1, 5000 do redis.call('HSET', '{a}1', i, i) redis.call('RPUSH', 'b', i) end";
    client.ask(&["EVAL", fill, "0"]);
    let upstream = format!("127.0.0.1:{}", primary.port_base());
    let config = Config::default().with_shards(4);
    let store = Store::open(config.with_replica_upstream(&upstream)).unwrap();
    let replica = Node::replica(3, primary.port_base(), "single_source = true\n");
    let await_both = || {
        await_same(&primary, &store);
        let (ours, mut theirs) = (digest_of(&mut primary.connect()), replica.connect());
        let same = process::poll(|| (digest_of(&mut theirs) == ours).then_some(()));
        assert!(same.is_some());
    };
    await_both();
    let full_syncs = primary.count("sync_full");
    let before = primary.count("aof_current_size");
    contents::run(&mut client, "RENAME {a}1 {a}2");
    assert!(primary.count("aof_current_size") - before < 125);
    contents::run(&mut client, "RENAME b c");
    await_both();
    assert_eq!(primary.count("sync_full"), full_syncs);
}

#[test]
fn a_store_follows_a_server_under_load_and_after_its_crash() {
    for threads in [1, 3] {
        let mut primary = Node::primary(threads, "");
        contents::fill(&mut primary.connect(), "before:", 200);
        let upstream = format!("127.0.0.1:{}", primary.port_base());
        let config = Config::default()
            .with_replica_upstream(&upstream)
            .with_replica_id("embedded-1")
            .with_replica_reconnect(Duration::from_millis(20), Duration::from_millis(200));
        let store = Store::open(config).unwrap();
        assert!(store.is_replica() && store.wait_for_sync(Duration::from_secs(30)));
        let writing = Load::start(&primary, 2);
        contents::fill(&mut primary.connect(), "load:", 200);
        contents::run(&mut primary.connect(), "MSET a 1 b 2 c 3 d 4 e 5");
        derive_values(&mut primary.connect());
        writing.await_more(500);
        writing.end();
        await_same(&primary, &store);
        let info = store.info().replica.unwrap();
        assert_eq!(info.streams, 1);
        assert!(info.is_synced, "{info:?}");
        assert_eq!(info.last_error, None, "no entry was refused");
        assert_eq!(primary.count("connected_slaves"), 1);

        assert!(matches!(store.set(b"k", b"v"), Err(KevyError::ReadOnly)));
        assert!(matches!(
            store.blpop(&[b"l"], None),
            Err(KevyError::ReadOnly)
        ));
        let written = store.atomic(|tx| tx.incr(b"n"));
        assert!(matches!(written, Err(KevyError::ReadOnly)));
        assert_eq!(store.publish(b"local", b"m"), 0);

        primary.kill();
        assert_eq!(store.get(b"a").unwrap(), Some(b"1".to_vec()));
        primary.start_again();
        contents::fill(&mut primary.connect(), "after:", 200);
        await_same(&primary, &store);
        contents::run(&mut primary.connect(), "FLUSHALL");
        contents::run(&mut primary.connect(), "SET k v PX 100000");
        await_same(&primary, &store);
        drop(store);
        primary.await_info("connected_slaves", "0");
    }
}

#[test]
fn a_store_keeps_its_primarys_other_databases_and_shows_database_0() {
    let primary = Node::primary(3, "replication_buffer_size = \"16kb\"\n");
    let mut client = primary.connect();
    for database in [0, 4] {
        contents::run(&mut client, &format!("SELECT {database}"));
        contents::fill(&mut client, "", 200);
        contents::run(&mut client, &format!("SET which {database}"));
    }
    let upstream = format!("127.0.0.1:{}", primary.port_base());
    let store = Store::open(Config::default().with_replica_upstream(&upstream)).unwrap();
    for (line, which) in [
        ("SET other v", "0"),
        ("MOVE other 0", "0"),
        ("SWAPDB 0 4", "4"),
        ("FLUSHDB", "4"),
    ] {
        contents::run(&mut client, line);
        await_same(&primary, &store);
        assert_eq!(store.get(b"which").unwrap(), Some(which.into()), "{line}");
    }
    assert_eq!(store.info().replica.unwrap().last_error, None);
}

/// Moves 1 from `a` to `b`, which are on different shards, in one of three atomic ways. `a` is the negative of `b` throughout.
fn transfer(connection: &mut Connection, round: i64) {
    match round % 3 {
        0 => drop(connection.run(&format!("MSET a -{round} b {round}"))),
        1 => {
            for command in ["MULTI", "DECR a", "INCR b", "EXEC"] {
                connection.run(command);
            }
        }
        _ => {
            let script = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])";
            connection.ask(&["EVAL", script, "2", "a", "b"]);
        }
    }
}

#[test]
fn a_store_shows_transactions_whole_across_full_syncs_and_crashes() {
    for config in ["", "replication_buffer_size = \"16kb\"\n"] {
        let mut primary = Node::primary(3, config);
        contents::fill(&mut primary.connect(), "before:", 200);
        let config = Config::default()
            .with_replica_upstream(&format!("127.0.0.1:{}", primary.port_base()))
            .with_replica_reconnect(Duration::from_millis(20), Duration::from_millis(200));
        let store = Store::open(config).unwrap();
        assert!(store.wait_for_sync(process::LIMIT));
        std::thread::scope(|scope| {
            let writing = scope.spawn(|| {
                for life in 0..4 {
                    if life > 0 {
                        primary.kill();
                        primary.start_again();
                    }
                    let mut connection = primary.connect();
                    (1..=3000).for_each(|round| transfer(&mut connection, round));
                }
                await_same(&primary, &store);
            });
            while !writing.is_finished() {
                let values = store.mget(&[b"a", b"b"]).unwrap();
                let negated = values[1].as_ref().map(|b| [b"-", &b[..]].concat());
                assert_eq!(values[0], negated);
                std::thread::yield_now();
            }
        });
        assert_eq!(store.get(b"b").unwrap(), Some(b"3000".to_vec()));
    }
}

#[test]
fn a_store_shows_what_it_has_acknowledged() {
    let primary = Node::primary(3, "");
    // The name may resolve to an IPv6 address first, where nobody listens.
    let store = Store::open_replica(&format!("localhost:{}", primary.port_base())).unwrap();
    let mut connection = primary.connect();
    for round in 1..=100 {
        transfer(&mut connection, round);
        assert_eq!(connection.run("WAIT 1 30000").integer(), 1);
        let expected = round.to_string().into_bytes();
        assert_eq!(store.get(b"b").unwrap(), Some(expected));
    }
    assert_eq!(store.info().replica.unwrap().last_error, None);
}

#[test]
fn a_store_hides_what_has_expired_on_its_primary() {
    let primary = Node::primary(2, "");
    let store = Store::open_replica(&format!("127.0.0.1:{}", primary.port_base())).unwrap();
    assert!(store.wait_for_sync(process::LIMIT));
    contents::run(&mut primary.connect(), "DEBUG SET-ACTIVE-EXPIRE 0");
    contents::run(&mut primary.connect(), "SET k v PX 1");
    contents::run(&mut primary.connect(), "SET after v");
    let came = process::poll(|| store.get(b"after").unwrap());
    assert!(came.is_some(), "{:?}", store.info());
    let gone = process::poll(|| store.get(b"k").unwrap().is_none().then_some(()));
    assert!(gone.is_some());
}

#[test]
fn what_cannot_be_followed_is_told() {
    assert!(matches!(
        Store::open_replica("nowhere"),
        Err(KevyError::InvalidInput(_))
    ));
    let both = Config::default()
        .with_replica_upstream("127.0.0.1:1")
        .with_persist("x");
    assert!(matches!(Store::open(both), Err(KevyError::Unsupported(_))));
    let store = Store::open_replica("127.0.0.1:1").unwrap();
    assert!(!store.wait_for_sync(Duration::ZERO));
    let told = process::poll(|| store.info().replica?.last_error);
    assert!(told.is_some_and(|text| text.contains("refused")));
    for read in [
        store.get(b"k").map(drop),
        store.mget(&[b"k"]).map(drop),
        store.atomic(|tx| tx.get(b"k")).map(drop),
    ] {
        assert!(matches!(read, Err(KevyError::Unavailable(_))), "{read:?}");
    }
}
