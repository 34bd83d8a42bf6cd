//! Tests that a store shuts down cleanly when user code panics. This file has only one test, because it
//! inspects all threads of the process.

use kevy_embedded::{AppendFsync, Config, Store};
use kevy_replicate::ReplicaClient;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

const THREADS: usize = 4;
/// The round in which each thread panics inside a transaction.
const LAST_ROUND: usize = 50;

/// Returns the names of kevy's background threads in this process.
fn threads_of_stores() -> Vec<String> {
    let tasks = fs::read_dir("/proc/self/task").expect("Linux");
    let names = tasks.filter_map(|task| {
        let name = fs::read_to_string(task.ok()?.path().join("comm"));
        name.ok()
    });
    names.filter(|name| name.starts_with("kevy-")).collect()
}

/// Waits until the given number of store threads exist.
fn await_threads(count: usize) {
    let limit = Instant::now() + Duration::from_mins(1);
    while threads_of_stores().len() != count {
        assert!(Instant::now() < limit, "{:?}", threads_of_stores());
        thread::sleep(Duration::from_millis(1));
    }
}

fn config(directory: &Path, appendfsync: AppendFsync) -> Config {
    Config::default()
        .with_persist(directory)
        .with_shards(3)
        .with_appendfsync(appendfsync)
}

/// Writes for `LAST_ROUND` rounds, and then panics inside a transaction, with all shards locked.
fn write_and_panic(store: &Store, number: usize) {
    let own = format!("count:{number}");
    for round in 1..=LAST_ROUND {
        store.incr(own.as_bytes()).expect("it is open");
        store
            .atomic(|tx| {
                tx.incr(b"sum")?;
                tx.set(b"last", own.as_bytes())?;
                assert!(round < LAST_ROUND, "user code");
                tx.rpush(b"list", &[b"x"])
            })
            .expect("it is open");
    }
}

/// Runs writer threads that all panic, so that the store's last handle is dropped during unwinding. Returns
/// the store's replication address.
fn run(store: Store) -> SocketAddr {
    let address = store.embed_writer_addr().expect("a writer");
    // Expect the log, replication and expiry threads. Each sets its own name, so they appear with a delay.
    await_threads(3);
    let threads: Vec<_> = (0..THREADS)
        .map(|number| {
            let store = store.clone();
            thread::spawn(move || write_and_panic(&store, number))
        })
        .collect();
    drop(store);
    for thread in threads {
        assert!(thread.join().is_err(), "it panics");
    }
    address
}

#[test]
fn panicking_threads_lose_no_committed_write_and_leak_no_thread_or_port() {
    for appendfsync in [
        AppendFsync::Always,
        AppendFsync::EverySecond,
        AppendFsync::Never,
    ] {
        let directory = tempfile::tempdir().unwrap();
        let config = config(directory.path(), appendfsync);
        let store = Store::open(config.clone().with_embed_writer("127.0.0.1:0")).unwrap();
        let address = store.embed_writer_addr().unwrap();
        let client = ReplicaClient::connect(address, "c", 0).unwrap();
        let reading = thread::spawn(move || client.map_while(Result::ok).count());
        assert_eq!(run(store), address);

        // The replica gets one entry for each `INCR` and each transaction, except each thread's last transaction, which is rolled back.
        assert_eq!(reading.join().unwrap(), THREADS * (2 * LAST_ROUND - 1));
        assert!(TcpStream::connect(address).is_err(), "nobody listens");
        // A joined thread may still be listed for a moment.
        await_threads(0);

        let store = Store::open(config).unwrap();
        let report = store.open_report();
        assert_eq!((report.torn, report.dropped_transactions), (vec![], 0));
        for number in 0..THREADS {
            let count = store.get(format!("count:{number}").as_bytes()).unwrap();
            assert_eq!(count, Some(LAST_ROUND.to_string().into_bytes()));
        }
        let whole = THREADS * (LAST_ROUND - 1);
        assert_eq!(
            store.get(b"sum").unwrap(),
            Some(whole.to_string().into_bytes())
        );
        assert_eq!(store.llen(b"list").unwrap(), whole);
    }
}
