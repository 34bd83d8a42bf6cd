//! Tests of a store as a primary: the stream that a `ReplicaClient` receives, replica stores, and shutdown.

#[path = "writer/derived_effects.rs"]
mod derived_effects;

use kevy_embedded::{Config, KevyError, Reply, Store, WriterReplica};
use kevy_proto::log::Entry;
use kevy_proto::replication::Handshake;
use kevy_replicate::{
    ConnectOptions, DecodedFrame, Position, ReplicaClient, ReplicaError, ReplicaEvent,
};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The timeout for events that are expected to happen.
const LIMIT: Duration = Duration::from_mins(1);

fn writer(config: Config) -> (Store, SocketAddr) {
    let store = Store::open(config.with_embed_writer("127.0.0.1:0")).expect("a free port");
    let address = store.embed_writer_addr().expect("a writer");
    (store, address)
}

fn replica(address: SocketAddr) -> Store {
    let config = Config::default()
        .with_replica_upstream(&address.to_string())
        .with_replica_reconnect(Duration::from_millis(5), Duration::from_millis(50));
    Store::open(config).expect("an address")
}

fn await_that(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < LIMIT, "waited for {what}");
        thread::sleep(Duration::from_millis(2));
    }
}

fn digest(store: &Store) -> Vec<u8> {
    match store.command(&["DEBUG", "DIGEST"]) {
        Ok(Reply::Simple(digest)) => digest.to_vec(),
        other => panic!("no digest: {other:?}"),
    }
}

fn await_same(one: &Store, other: &Store) {
    await_that("the first sync", || {
        one.dbsize().and(other.dbsize()).is_ok()
    });
    await_that("equal keys", || digest(one) == digest(other));
}

/// Returns the state of the store's only replica, or an empty string if none has connected yet.
fn state(store: &Store) -> String {
    let info = store.info().writer.expect("a writer");
    assert!(info.replicas.len() < 2, "{info:?}");
    let only: Option<&WriterReplica> = info.replicas.first();
    only.map_or(String::new(), |replica| replica.state.clone())
}

/// Returns the commands of a replication entry as sorted lines of text.
fn requests(frame: &DecodedFrame) -> Vec<String> {
    let Ok(Entry::Effects(requests)) = frame.entry() else {
        panic!("{frame:?}");
    };
    let mut all = Vec::new();
    requests.for_each(|args| {
        let words: Vec<_> = args.iter().map(String::from_utf8_lossy).collect();
        all.push(words.join(" "));
    });
    all.sort();
    all
}

/// Waits for the next replication entry, and returns its commands.
fn next(client: &mut ReplicaClient) -> Vec<String> {
    requests(&client.next().expect("a stream").expect("an entry"))
}

#[test]
fn a_replica_client_receives_each_write_command_or_committed_transaction_as_one_entry() {
    let (store, address) = writer(Config::default().with_shards(8));
    let mut client = ReplicaClient::connect(address, "c", 0).unwrap();
    assert_eq!(client.shards(), Some(1), "one stream over all shards");
    store.set(b"a", b"1").unwrap();
    store
        .mset(&[(b"a", b"2"), (b"b", b"2"), (b"foo", b"2")])
        .unwrap();
    let aborted = store.atomic(|tx| -> Result<(), _> {
        tx.set(b"a", b"never")?;
        Err(KevyError::Aborted("no".to_owned()))
    });
    assert!(aborted.is_err());
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        store.atomic(|tx| -> Result<(), _> {
            tx.set(b"b", b"never")?;
            panic!("user code")
        })
    }));
    assert!(panicked.is_err());
    store
        .atomic(|tx| {
            tx.incr(b"b")?;
            tx.rpush(b"list", &[b"x"])?;
            tx.del(&[b"a"])
        })
        .unwrap();
    store.rename(b"b", b"c").unwrap();
    assert_eq!(store.get(b"foo").unwrap(), Some(b"2".to_vec()));
    store.flushall().unwrap();
    assert_eq!(next(&mut client), ["SET a 1"]);
    assert_eq!(next(&mut client), ["SET a 2", "SET b 2", "SET foo 2"]);
    let transaction = next(&mut client);
    assert_eq!(transaction.len(), 3, "{transaction:?}");
    assert!(transaction.contains(&"RPUSH list x".to_owned()));
    let renamed = next(&mut client);
    assert!(renamed.contains(&"DEL b".to_owned()), "{renamed:?}");
    assert_eq!(next(&mut client), ["FLUSHALL"], "said once for all shards");
    assert_eq!(client.position().offset, 5, "reads write nothing");
}

#[test]
fn a_client_gets_existing_keys_as_a_snapshot_and_resumes_from_its_position() {
    let (store, address) = writer(Config::default().with_embed_writer_backlog(1 << 10));
    for number in 0..500 {
        store
            .set(format!("k{number}").as_bytes(), &[7; 100])
            .unwrap();
    }
    let frames_only = ReplicaClient::connect(address, "frames", 0).unwrap().next();
    assert!(matches!(
        frames_only,
        Some(Err(ReplicaError::SnapshotNeeded))
    ));
    let mut client = ReplicaClient::connect(address, "all", 0).unwrap();
    let mut bytes = 0;
    let position = loop {
        match client.next_event().unwrap().unwrap() {
            ReplicaEvent::SnapshotChunk(chunk) => bytes += chunk.len(),
            ReplicaEvent::SnapshotEnd { offset, .. } => {
                assert_eq!(offset, 500);
                break client.position().clone();
            }
            ReplicaEvent::SnapshotBegin { .. } | ReplicaEvent::Ping { .. } => {}
            ReplicaEvent::Frame(frame) => panic!("{frame:?}"),
        }
    };
    assert!(bytes > 500 * 100, "{bytes} bytes");
    drop(client);
    store.set(b"later", b"1").unwrap();
    let resume = |position: &Position| ConnectOptions::resume("all", position.clone());
    let mut client = ReplicaClient::connect_with(address, &resume(&position)).unwrap();
    assert_eq!(next(&mut client), ["SET later 1"]);
    // Another store has a different replication history, so it answers this position with a snapshot.
    let (_other, address) = writer(Config::default());
    let other = ReplicaClient::connect_with(address, &resume(&position));
    let event = other.unwrap().next_event().unwrap().unwrap();
    assert_eq!(event, ReplicaEvent::SnapshotBegin { offset: 0 });
}

#[test]
fn replica_stores_converge_under_load_while_one_is_replaced() {
    for backlog in [256 << 20, 64 << 10] {
        let config = Config::default().with_shards(5);
        let (store, address) = writer(config.with_embed_writer_backlog(backlog));
        for number in 0..3000 {
            let key = format!("before:{number}");
            store
                .hset(key.as_bytes(), &[(b"field", key.as_bytes())])
                .unwrap();
        }
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            for seed in 0..3 {
                let (store, is_over) = (&store, &is_over);
                scope.spawn(move || {
                    let mut rng = fastrand::Rng::with_seed(seed);
                    while !is_over.load(Ordering::Relaxed) {
                        let key = format!("k{}", rng.u8(..));
                        let other = format!("k{}", rng.u8(..));
                        store.set(key.as_bytes(), &[rng.u8(..); 50]).unwrap();
                        store
                            .atomic_keys(&[key.as_bytes(), b"sum"], |tx| {
                                tx.incr(b"sum")?;
                                tx.append(key.as_bytes(), b"+")
                            })
                            .unwrap();
                        let _ = store.rename(key.as_bytes(), other.as_bytes());
                        // Pace the writes, or the replica would never catch up within the short backlog.
                        thread::sleep(Duration::from_millis(1));
                    }
                });
            }
            let followers = [replica(address), replica(address)];
            for follower in &followers {
                await_that("the first synchronization", || {
                    follower.info().replica.unwrap().is_synced
                });
                assert!(matches!(follower.set(b"k", b"v"), Err(KevyError::ReadOnly)));
            }
            // One replica is replaced by a new one, and the other stays.
            let [stays, goes] = followers;
            drop(goes);
            let comes = replica(address);
            await_that("what is written now", || {
                comes.info().replica.unwrap().is_synced && comes.get(b"sum").unwrap().is_some()
            });
            is_over.store(true, Ordering::Relaxed);
            await_same(&store, &comes);
            await_same(&store, &stays);
            store.flushall().unwrap();
            store.set(b"after", b"1").unwrap();
            await_same(&store, &stays);
            await_that("an acknowledgement", || {
                let info = store.info().writer.unwrap();
                let mut online = info.replicas.iter().filter(|r| r.state == "online");
                online.all(|replica| replica.offset == info.last_offset)
            });
        });
    }
}

#[test]
fn expired_keys_are_removed_on_the_replica_too() {
    let (store, address) = writer(Config::default().with_reaper_interval(Duration::from_millis(1)));
    let follower = replica(address);
    assert!(follower.wait_for_sync(LIMIT));
    store
        .set_with_ttl(b"k", b"v", Duration::from_millis(50))
        .unwrap();
    store.set(b"stays", b"v").unwrap();
    await_that("the key that stays", || {
        follower.get(b"stays").unwrap().is_some()
    });
    await_that("its removal", || follower.info().keys == 1);
    assert_eq!(store.info().expired_keys, 1);
}

#[test]
fn saving_snapshots_and_full_syncs_work_concurrently() {
    let directory = tempfile::tempdir().unwrap();
    let config = Config::default().with_persist(&directory).with_shards(3);
    let (store, address) = writer(config.clone().with_embed_writer_backlog(1 << 10));
    for number in 0..5000 {
        store
            .set(format!("k{number}").as_bytes(), &[1; 64])
            .unwrap();
    }
    thread::scope(|scope| {
        let saver = scope.spawn(|| {
            for _ in 0..3 {
                store.save_snapshot().unwrap();
            }
        });
        for _ in 0..3 {
            let follower = replica(address);
            await_same(&store, &follower);
        }
        saver.join().unwrap();
    });
    let before = digest(&store);
    drop(store);
    let (store, address) = writer(config);
    assert_eq!(digest(&store), before);
    assert_eq!(store.info().log.unwrap().fault, None);
    // The reopened store has a new replication history, so the replica gets the existing keys as a snapshot.
    let follower = replica(address);
    store.set(b"new", b"v").unwrap();
    await_same(&store, &follower);
}

/// A raw socket that has sent a replica's handshake for all data.
fn raw(address: SocketAddr) -> TcpStream {
    let mut socket = TcpStream::connect(address).expect("it listens");
    let mut handshake = bytes::BytesMut::new();
    Handshake::new("raw", 0).encode(&mut handshake);
    socket.write_all(&handshake).expect("connected");
    socket
}

/// Even if the last handle is dropped during a panic, replicas receive every committed write, followed by EOF and not a reset.
#[test]
fn dropping_the_last_handle_closes_replica_connections_cleanly_even_during_a_panic() {
    for panics in [false, true] {
        let (store, address) = writer(Config::default());
        let mut socket = raw(address);
        let mut client = ReplicaClient::connect(address, "client", 0).unwrap();
        store.set(b"k", b"first").unwrap();
        assert_eq!(next(&mut client), ["SET k first"]);
        let ended = catch_unwind(AssertUnwindSafe(move || {
            for number in 0..1000 {
                store
                    .set(b"k", format!("last {number}").as_bytes())
                    .unwrap();
            }
            let done: Result<(), KevyError> = store.atomic(|tx| {
                tx.set(b"k", b"never")?;
                assert!(!panics, "user code");
                Err(KevyError::Aborted("no".to_owned()))
            });
            assert!(done.is_err());
        }));
        assert_eq!(ended.is_err(), panics);
        let mut last = Vec::new();
        while let Some(Ok(frame)) = client.next() {
            last = requests(&frame);
        }
        assert_eq!(last, ["SET k last 999"]);
        let mut stream = Vec::new();
        socket
            .read_to_end(&mut stream)
            .expect("an end, not a reset");
        let stream = String::from_utf8_lossy(&stream).into_owned();
        assert!(stream.contains("last 999") && !stream.contains("never"));
        assert!(TcpStream::connect(address).is_err(), "nobody listens");
    }
}

#[test]
fn a_replica_that_does_not_read_blocks_nobody_and_uses_bounded_memory() {
    let limit = 1 << 20;
    let (store, address) = writer(Config::default().with_embed_writer_backlog(limit));
    let socket = raw(address);
    await_that("the replica", || state(&store) == "online");
    let value = vec![7; 1 << 16];
    for _ in 0..1000 {
        store.set(b"k", &value).unwrap();
    }
    let info = store.info().writer.unwrap();
    assert!(info.backlog_bytes <= limit, "{info:?}");
    assert!(info.first_kept_offset > 900);
    await_that("its fall out of the backlog", || state(&store) != "online");
    drop(socket);
    await_that("its end", || state(&store) == "offline");
}

#[test]
fn a_malformed_handshake_and_a_wrong_shard_count_are_refused() {
    let (store, address) = writer(Config::default());
    let mut socket = TcpStream::connect(address).unwrap();
    socket.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    assert!(answer.is_empty() || answer.starts_with("-ERR"), "{answer}");
    let options = ConnectOptions {
        shard: Some((kevy_proto::ids::ShardId(0), 4)),
        ..ConnectOptions::new("four", 0)
    };
    let refused = ReplicaClient::connect_with(address, &options);
    let Err(ReplicaError::HandshakeRejected(text)) = refused else {
        panic!("{refused:?}");
    };
    assert!(text.contains("shard count mismatch"), "{text}");
    store.set(b"k", b"v").unwrap();
}

#[test]
fn open_fails_with_an_invalid_taken_or_conflicting_writer_address() {
    let open = |config: Config| Store::open(config).map(drop);
    let nowhere = open(Config::default().with_embed_writer("nowhere"));
    assert!(
        matches!(nowhere, Err(KevyError::InvalidInput(_))),
        "{nowhere:?}"
    );
    let (_store, address) = writer(Config::default());
    let taken = open(Config::default().with_embed_writer(&address.to_string()));
    assert!(matches!(taken, Err(KevyError::Io(_))), "{taken:?}");
    let both = Config::default()
        .with_embed_writer("127.0.0.1:0")
        .with_replica_upstream("127.0.0.1:1");
    assert!(matches!(open(both), Err(KevyError::Unsupported(_))));
    let plain = Store::open(Config::default()).unwrap();
    assert!(plain.embed_writer_addr().is_none() && plain.info().writer.is_none());
}
