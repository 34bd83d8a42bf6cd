//! Tests of persistence: each write survives whole or not at all, however the store ended.

use kevy_embedded::{AppendFsync, Config, KevyError, KevyResult, Reply, Store};
use kevy_engine::keyspace::Expiry;
use kevy_engine::{Effects, Keyspace};
use kevy_log::fs::FileDisk;
use kevy_log::{DirectoryWriter, at_once};
use kevy_proto::time::Now;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

fn directory() -> TempDir {
    tempfile::tempdir().expect("there is a place for temporary files")
}

fn open(directory: &Path, shards: usize) -> Store {
    let config = Config::default()
        .with_persist(directory)
        .with_shards(shards);
    Store::open(config).expect("the directory opens")
}

fn digest(store: &Store) -> Reply {
    store.command(&["DEBUG", "DIGEST"]).expect("it is there")
}

/// The sorted names of the files that end with `suffix`.
fn files(directory: &Path, suffix: &str) -> Vec<String> {
    let all = fs::read_dir(directory).expect("it exists").flatten();
    let names = all.map(|file| file.file_name().to_string_lossy().into_owned());
    let mut names: Vec<_> = names.filter(|name| name.ends_with(suffix)).collect();
    names.sort();
    names
}

/// Writes values of every type to many keys.
fn fill(s: &Store) -> KevyResult<()> {
    for n in 0..200_u32 {
        s.set(format!("s{n}").as_bytes(), &n.to_be_bytes())?;
    }
    s.hset(b"h", &[(b"a", b"1"), (b"b", b"2")])?;
    s.hpexpire(b"h", Duration::from_secs(1000), &[b"a"])?;
    s.rpush(b"l", &[b"a", b"b", b"c"])?;
    s.lpop(b"l")?;
    s.sadd(b"set", &[b"x", b"y", b"z"])?;
    s.spop(b"set")?;
    s.zadd(b"z", &[(1.5, b"a"), (2.5, b"b")])?;
    s.zincr_by(b"z", 0.1, b"a")?;
    s.xadd(b"st", &[(b"k", b"v")])?;
    s.xadd(b"st", &[(b"k", b"w")])?;
    s.xgroup_create(b"st", "g", "0")?;
    s.xreadgroup("g", "c", &[(b"st", ">")], Some(1))?;
    for stream in [b"st1", b"st2", b"st3"] {
        s.xgroup_create(stream, "many", "0")?;
        s.xadd(stream, &[(b"k", b"v")])?;
    }
    s.xreadgroup(
        "many",
        "c",
        &[(b"st1", ">"), (b"st2", ">"), (b"st3", ">")],
        None,
    )?;
    s.set_with_ttl(b"ttl", b"v", Duration::from_secs(1000))?;
    s.mset(&[(b"m1", b"1"), (b"m2", b"2"), (b"m3", b"3")])?;
    s.rename(b"m1", b"renamed")?;
    s.del(&[b"s1", b"s2", b"s3"])?;
    s.sunionstore(b"union", &[b"set", b"other"])?;
    s.pfadd(b"hll", &[b"a", b"b", b"c"])?;
    Ok(())
}

#[test]
fn all_data_survives_a_reopen() {
    for (shards, fsync) in [
        (1, AppendFsync::EverySecond),
        (4, AppendFsync::EverySecond),
        (4, AppendFsync::Always),
        (2, AppendFsync::Never),
    ] {
        let directory = directory();
        let config = Config::default()
            .with_persist(&directory)
            .with_shards(shards);
        let s = Store::open(config.with_appendfsync(fsync)).unwrap();
        fill(&s).unwrap();
        let before = digest(&s);
        drop(s);
        let s = Store::open(Config::default().with_persist(&directory)).unwrap();
        assert_eq!(digest(&s), before, "{shards} shards, {fsync:?}");
        assert_eq!(s.open_report().keys, s.info().keys);
        assert!(s.ttl_ms(b"ttl").unwrap() > 900_000);
    }
}

#[test]
fn a_snapshot_replaces_the_log() {
    let directory = directory();
    let s = open(directory.path(), 3);
    fill(&s).unwrap();
    s.save_snapshot().unwrap();
    let log = s.info().log.unwrap();
    assert!(log.snapshot_bytes > 1000 && log.log_bytes < 2000, "{log:?}");
    s.set(b"after", b"1").unwrap();
    s.mset(&[(b"after2", b"1"), (b"after3", b"1"), (b"after4", b"1")])
        .unwrap();
    let before = digest(&s);
    drop(s);
    let s = open(directory.path(), 3);
    assert_eq!(digest(&s), before);
    s.flushall().unwrap();
    s.save_snapshot().unwrap();
    drop(s);
    assert_eq!(open(directory.path(), 3).dbsize().unwrap(), 0);
}

#[test]
fn a_snapshot_is_consistent_despite_concurrent_writes() {
    let directory = directory();
    let s = open(directory.path(), 4);
    for n in 0..2000 {
        s.set(format!("k{n}").as_bytes(), b"0").unwrap();
    }
    let writers: Vec<_> = (0..2)
        .map(|w| {
            let s = s.clone();
            thread::spawn(move || -> KevyResult<()> {
                for n in 0..3000 {
                    let (a, b) = (format!("k{}", n % 2000), format!("k{}", (n * 7 + w) % 2000));
                    s.atomic_keys(&[a.as_bytes(), b.as_bytes()], |tx| {
                        tx.incr(a.as_bytes())?;
                        tx.incr(b.as_bytes()).map(drop)
                    })?;
                }
                Ok(())
            })
        })
        .collect();
    for _ in 0..5 {
        s.save_snapshot().unwrap();
    }
    writers.into_iter().for_each(|w| w.join().unwrap().unwrap());
    let before = digest(&s);
    drop(s);
    let s = open(directory.path(), 4);
    assert_eq!(digest(&s), before);
    let sum: i64 = (0..2000)
        .map(|n| s.incr_by(format!("k{n}").as_bytes(), 0).unwrap())
        .sum();
    assert_eq!(sum, 12_000);
}

#[test]
fn a_failed_snapshot_is_not_counted() {
    let directory = directory();
    let s = open(directory.path(), 2);
    s.set(b"a", b"1").unwrap();
    s.save_snapshot().unwrap();
    // A directory takes the name of the next snapshot.
    fs::create_dir(directory.path().join("1.shard-0.4.snapshot")).unwrap();
    s.set(b"b", b"2").unwrap();
    assert!(s.save_snapshot().is_err());
    assert_eq!(s.info().log.unwrap().snapshots, 1);
}

#[test]
fn the_log_is_compacted_automatically() {
    let directory = directory();
    let config = Config::default().with_persist(&directory).with_shards(2);
    let s = Store::open(config.with_auto_aof_rewrite(100, 20_000)).unwrap();
    while s.info().log.unwrap().snapshots < 4 {
        s.set(b"a", &[b'x'; 100]).unwrap();
        s.set(b"b", &[b'x'; 100]).unwrap();
    }
    drop(s);
    assert_eq!(open(directory.path(), 2).dbsize().unwrap(), 2);
}

#[test]
fn a_directory_reopens_with_another_shard_count_without_rewriting_its_files() {
    let directory = directory();
    let s = open(directory.path(), 2);
    fill(&s).unwrap();
    // This is enough data for several loader threads. The last value is so large that the opening thread applies it directly.
    for (n, bytes) in [1000; 2000].into_iter().chain([300_000]).enumerate() {
        s.rpush(format!("l{}", n % 50).as_bytes(), &[&vec![n as u8; bytes]])
            .unwrap();
    }
    let mut before = digest(&s);
    drop(s);
    for shards in [4, 1, 3] {
        let s = open(directory.path(), shards);
        assert_eq!(digest(&s), before, "{shards} shards");
        s.mset(&[(b"m1", b"x"), (b"m2", b"x"), (b"m4", b"x")])
            .unwrap();
        s.incr(b"counter").unwrap();
        before = digest(&s);
    }
    assert!(files(directory.path(), ".snapshot").is_empty());
    let logs = files(directory.path(), ".log");
    assert!(
        logs.iter().all(|name| name.starts_with("1.shard-0.")),
        "{logs:?}"
    );
}

#[test]
fn a_directory_with_a_log_for_each_shard_is_converted() {
    let directory = directory();
    let mut disk = FileDisk::new(directory.path());
    let (mut writer, mut keys) = (DirectoryWriter::new(3, 1), Keyspace::new(1));
    for key in (0..100_u32).map(u32::to_be_bytes) {
        keys.set_string(
            &key,
            &key,
            Expiry::Never,
            Now::default(),
            &mut Effects::off(),
        );
        at_once(writer.put(&mut disk, &keys.take(&key).unwrap())).unwrap();
    }
    at_once(writer.finish(&mut disk)).unwrap();
    for shards in [3, 2] {
        let s = open(directory.path(), shards);
        for key in (0..100_u32).map(u32::to_be_bytes) {
            assert_eq!(s.get(&key).unwrap(), Some(key.to_vec()));
        }
        let logs = files(directory.path(), ".log");
        assert!(
            logs.iter().all(|name| name.starts_with("2.shard-0.")),
            "{logs:?}"
        );
    }
}

#[test]
fn snapshots_complete_under_constant_writes() {
    for fsync in [AppendFsync::Always, AppendFsync::EverySecond] {
        let directory = directory();
        let config = Config::default().with_persist(&directory).with_shards(4);
        let s = Store::open(config.with_appendfsync(fsync)).unwrap();
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            for key in [b"a", b"b", b"c", b"d"] {
                scope.spawn(|| {
                    for round in (0..u64::MAX).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                        s.incr(key).unwrap();
                        // `FLUSHALL` restarts a running snapshot, so stop flushing eventually to let the snapshots finish.
                        if round < 500 && round % 50 == 0 {
                            s.flushall().unwrap();
                        }
                    }
                });
            }
            let saved = (0..10).try_for_each(|_| s.save_snapshot());
            is_over.store(true, Ordering::Relaxed);
            saved.unwrap();
        });
        let before = digest(&s);
        drop(s);
        assert_eq!(digest(&open(directory.path(), 3)), before);
    }
}

#[test]
fn an_aborted_transaction_is_not_persisted() {
    let directory = directory();
    let s = open(directory.path(), 4);
    s.mset(&[(b"a", b"1"), (b"b", b"1"), (b"c", b"1")]).unwrap();
    let before = digest(&s);
    let given_up: KevyResult<()> = s.atomic(|tx| {
        tx.mset(&[(b"a", b"2"), (b"b", b"2"), (b"d", b"2")])?;
        tx.del(&[b"c"])?;
        Err(KevyError::Aborted(String::new()))
    });
    given_up.unwrap_err();
    drop(s);
    assert_eq!(digest(&open(directory.path(), 4)), before);
}

#[test]
fn opening_a_data_directory_that_is_already_open_fails_with_the_pid_of_its_owner() {
    let directory = directory();
    let s = open(directory.path(), 1);
    let second = Store::open(Config::default().with_persist(&directory));
    let pid = std::process::id().to_string();
    assert!(matches!(second, Err(KevyError::Locked { pid: owner, .. }) if owner == pid));
    drop(s);
    open(directory.path(), 1);
}

const CRASH_DIRECTORY: &str = "KEVY_EMBEDDED_CRASH_DIRECTORY";
const CRASH_KEYS: usize = 8;

/// The child process of the crash test. It repeatedly sets all keys to the next number, and prints each number after the write returns.
#[test]
#[ignore = "is run, and killed, by the test below"]
fn writes_until_it_is_killed() {
    let Some(directory) = std::env::var_os(CRASH_DIRECTORY) else {
        return;
    };
    let config = Config::default().with_persist(directory).with_shards(4);
    let s = Store::open(config.with_appendfsync(AppendFsync::Always)).unwrap();
    let count = s.get(b"key0").unwrap().unwrap_or_else(|| b"0".to_vec());
    let mut count: u64 = String::from_utf8(count).unwrap().parse().unwrap();
    let keys: Vec<String> = (0..CRASH_KEYS).map(|n| format!("key{n}")).collect();
    loop {
        count += 1;
        let value = count.to_string();
        let pairs = keys.iter().map(|key| (key.as_bytes(), value.as_bytes()));
        s.mset(&pairs.collect::<Vec<_>>()).unwrap();
        println!("set {count}");
    }
}

#[test]
fn a_killed_process_loses_no_acknowledged_write_and_leaves_no_partial_one() {
    let directory = directory();
    let mut told = 0;
    for round in 1..4 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "writes_until_it_is_killed",
                "--ignored",
                "--nocapture",
            ])
            .env(CRASH_DIRECTORY, directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let numbers = lines.map_while(Result::ok).filter_map(|line| {
            let (_, number) = line.split_once("set ")?;
            number.parse::<u64>().ok()
        });
        for number in numbers.take(20 * round) {
            told = number;
        }
        child.kill().unwrap();
        child.wait().unwrap();
        let s = open(directory.path(), 4);
        let keys: Vec<String> = (0..CRASH_KEYS).map(|n| format!("key{n}")).collect();
        let names: Vec<&[u8]> = keys.iter().map(String::as_bytes).collect();
        let values = s.mget(&names).unwrap();
        assert!(values.iter().all(|value| value == &values[0]), "{values:?}");
        let value = String::from_utf8(values[0].clone().unwrap()).unwrap();
        assert!(value.parse::<u64>().unwrap() >= told, "{value} < {told}");
    }
}

#[test]
fn opening_a_damaged_directory_fails_with_an_error() {
    let directory = directory();
    let s = open(directory.path(), 1);
    for n in 0..100 {
        s.set(format!("k{n}").as_bytes(), &[b'v'; 100]).unwrap();
        s.fsync_aof().unwrap();
    }
    drop(s);
    let files = fs::read_dir(&directory)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut logs: Vec<_> = files
        .filter(|path| path.extension().is_some_and(|e| e == "log"))
        .collect();
    logs.sort();
    // Damage the second-to-last segment, since the last is the empty one that a clean shutdown leaves.
    let log = &logs[logs.len() - 2];
    let mut bytes = fs::read(log).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(log, bytes).unwrap();
    let damaged = Store::open(Config::default().with_persist(&directory));
    assert!(matches!(damaged, Err(KevyError::Data(text)) if text.contains("is damaged at byte")));
}

#[test]
fn a_panic_does_not_prevent_a_clean_shutdown() {
    let directory = directory();
    let s = open(directory.path(), 2);
    let panicking = s.clone();
    let panicked = thread::spawn(move || {
        panicking.set(b"k", b"v").unwrap();
        let _: KevyResult<()> = panicking.atomic(|tx| {
            tx.set(b"k", b"lost")?;
            panic!("user code");
        });
    });
    assert!(panicked.join().is_err());
    drop(s);
    let s = open(directory.path(), 2);
    assert_eq!(s.get(b"k").unwrap(), Some(b"v".to_vec()));
    assert_eq!(s.open_report().torn, []);
}

#[test]
fn a_truncated_log_recovers_all_writes_before_the_incomplete_one()
-> Result<(), Box<dyn std::error::Error>> {
    let running = directory();
    let config = Config::default().with_persist(&running).with_shards(2);
    let store = Store::open(config.with_appendfsync(AppendFsync::Never))?;
    let segment = files(running.path(), ".log").pop().expect("a segment");
    let state = |store: &Store| store.mget(&[b"a", b"b"]);
    // Shard 0 has `b`, and shard 1 `a`.
    for write in ["SET a 1", "SET b 1", "MSET a 2 b 2", "SET b 3"] {
        let before = state(&store)?;
        store.command(&write.split(' ').collect::<Vec<_>>())?;
        for (lost_bytes, expected) in [(1, before), (0, state(&store)?)] {
            let image = directory();
            for name in files(running.path(), "") {
                let mut bytes = fs::read(running.path().join(&name))?;
                if name == segment {
                    bytes.truncate(bytes.len() - lost_bytes);
                }
                fs::write(image.path().join(name), bytes)?;
            }
            for _ in 0..2 {
                assert_eq!(state(&open(image.path(), 2))?, expected, "{write}");
            }
        }
    }
    Ok(())
}
