//! Tests of lazy freeing, eviction, and the logging of large values.

use super::reload_tests::Durable;
use super::*;
use crate::host::{Garbage, Reclaimer};
use kevy_config::AppendFsync;
use kevy_log::memory_disk::MemoryDisk;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// A mock host that records calls, and frees values only when the test drops them.
#[derive(Debug, Default)]
pub(super) struct Recorded {
    garbage: RefCell<Vec<Garbage>>,
    purges: Cell<u32>,
    pub(super) resident_bytes: Cell<u64>,
    is_suspended: Cell<bool>,
    pub(super) asked_pages: Cell<u64>,
}

impl Reclaimer for Rc<Recorded> {
    fn free(&self, garbage: Garbage) {
        self.garbage.borrow_mut().push(garbage);
    }

    fn collect(&self) {}

    fn purge(&self) {
        self.purges.set(self.purges.get() + 1);
    }

    fn resident_bytes(&self) -> u64 {
        self.resident_bytes.get()
    }

    fn is_on_sparse_page(&self, _: &[u8]) -> bool {
        self.asked_pages.set(self.asked_pages.get() + 1);
        true
    }

    fn suspend_huge_pages(&self) {
        self.is_suspended.set(true);
    }
}

pub(super) fn record(process: &mut Process) -> Rc<Recorded> {
    let host = Rc::new(Recorded::default());
    for shard in &mut process.shards {
        shard.set_reclaimer(Box::new(Rc::clone(&host)));
    }
    host
}

/// Makes a set of 1,000 members.
fn large_set(key: &str) -> String {
    (0..1000).fold(format!("SADD {key}"), |line, n| {
        format!("{line} a-long-member{n}")
    })
}

pub(super) fn field(process: &mut Process, client: Client, name: &str) -> u64 {
    let info = process.ask(client, "INFO");
    let value = info.lines().find_map(|line| line.strip_prefix(name));
    value.expect("a field")[1..].parse().expect("a number")
}

#[test]
fn info_reports_lazy_freed_values_as_pending_until_they_are_dropped() {
    for shards in [1, 3] {
        let mut process = Process::new(shards, 2);
        let (host, client) = (
            record(&mut process),
            process.connect(0, 0, ConnectionKind::Main),
        );
        let counts = |process: &mut Process| {
            ["lazyfree_pending_objects", "lazyfreed_objects"]
                .map(|name| field(process, client, name))
        };
        for key in ["a", "b", "{b}2"] {
            process.ask(client, &large_set(key));
        }
        assert_eq!(
            process.ask(client, "SET s v\r\nUNLINK a s"),
            "+OK\r\n:2\r\n"
        );
        assert_eq!(counts(&mut process), [1, 0]);
        process.ask(client, "FLUSHALL ASYNC");
        assert_eq!(counts(&mut process), [3, 0]);
        host.garbage.take();
        assert_eq!(counts(&mut process), [0, 3]);
        process.ask(client, "CONFIG RESETSTAT\r\nMEMORY PURGE");
        assert_eq!((counts(&mut process), host.purges.get()), ([0, 0], 1));
    }
}

#[test]
fn tracked_keys_count_towards_maxmemory() {
    let mut process = Process::new(2, 2);
    let [client, reader] = [0, 1].map(|slot| process.connect(0, slot, ConnectionKind::Main));
    process.ask(
        client,
        "CONFIG SET maxmemory 500000 maxmemory-policy allkeys-lru\r\nDEBUG POPULATE 400 key 1000",
    );
    process.ask(reader, "HELLO 3\r\nCLIENT TRACKING ON");
    (0..4000).for_each(|number| _ = process.ask(reader, &format!("GET missing:{number}")));
    process.ask(client, "SET last v");
    let [dataset, tracking] =
        ["used_memory_dataset", "mem_tracking_table"].map(|name| field(&mut process, client, name));
    assert!(
        tracking > 150_000 && dataset + tracking < 480_000,
        "{dataset} {tracking}"
    );
}

#[test]
fn under_an_lrm_policy_only_writes_reset_the_idle_time_of_a_key() {
    for (request, key, is_change) in [
        ("GET a", "a", false),
        ("MGET a b", "a", false),
        ("TOUCH a", "a", false),
        ("SET a other NX", "a", false),
        ("SADD b member", "b", false),
        ("SUNIONSTORE a b", "b", false),
        ("SUNIONSTORE a b", "a", true),
        ("SADD b other", "b", true),
        ("APPEND a more", "a", true),
        ("MSET a 1 b 2", "b", true),
        ("EXPIRE a 1000", "a", true),
        ("RENAME a c", "c", true),
        ("MOVE a 1\r\nSELECT 1", "a", true),
        ("EVAL \"return redis.call('SET', 'a', 1)\" 1 a", "a", true),
    ] {
        let mut process = Process::new(2, 2);
        let client = process.connect(0, 0, ConnectionKind::Main);
        process.ask(
            client,
            "CONFIG SET maxmemory-policy allkeys-lrm\r\nSET a v\r\nSADD b member",
        );
        let mut now = process.shards[0].env.now();
        now.unix.0 += 60_000;
        process
            .shards
            .iter_mut()
            .for_each(|shard| shard.handle_time(now));
        process.ask(client, request);
        let idle = process.ask(client, &format!("OBJECT IDLETIME {key}"));
        assert_eq!(
            idle,
            if is_change { ":0\r\n" } else { ":60\r\n" },
            "{request}"
        );
    }
}

#[test]
fn eviction_keeps_used_memory_at_the_limit() {
    let mut process = Process::new(2, 2);
    let client = process.connect(0, 0, ConnectionKind::Main);
    process.ask(client, "DEBUG POPULATE 1000 key 1000");
    process.ask(
        client,
        "CONFIG SET maxmemory 500000 maxmemory-policy allkeys-lru",
    );
    process.ask(client, "SET last v\r\nGET last");
    let [used, uncounted, dataset] = [
        "used_memory",
        "mem_not_counted_for_evict",
        "used_memory_dataset",
    ]
    .map(|name| field(&mut process, client, name));
    assert!((495_000..=500_000).contains(&(used - uncounted)), "{used}");
    assert!((470_000..=476_000).contains(&dataset), "{dataset}");
}

#[test]
fn large_writes_wait_until_enough_small_keys_are_evicted() {
    let mut process = Process::new(1, 2);
    let [writer, reader] = [0, 1].map(|slot| process.connect(0, slot, ConnectionKind::Main));
    process.ask(
        writer,
        "DEBUG POPULATE 200000\r\nCONFIG SET maxmemory 8mb maxmemory-policy allkeys-lru",
    );
    let mut now = Now::default();
    let mut turn = |process: &mut Process| {
        now.monotonic = now.monotonic + std::time::Duration::from_millis(2);
        process.shards[0].handle_time(now);
        process.settle();
    };
    // Writes do not wait for the evictions that a lower limit causes.
    assert_eq!(process.ask(writer, "SET small v"), "+OK\r\n");
    (0..300).for_each(|_| turn(&mut process));
    for n in 0..20 {
        process.ask(writer, &format!("SETRANGE large:{n} 300000 v"));
    }
    let mut most_bytes = 0;
    for _ in 0..300 {
        most_bytes = most_bytes.max(process.shards[0].stores.own_bytes());
        turn(&mut process);
    }
    assert!(most_bytes < 9 << 20, "{most_bytes}");
    assert_eq!(process.ask(reader, "STRLEN large:19"), ":300001\r\n");
}

#[test]
fn a_pipeline_yields_once_eviction_has_used_up_its_time_slice() {
    thread_local!(static NANOS: Cell<u64> = const { Cell::new(0) });
    // Each reading takes a fifth of a time slice.
    let clock = || Instant::from_nanos(NANOS.replace(NANOS.get() + 100_000));
    let (settings, disk) = (Settings::default(), MemoryDisk::default());
    let mut durable = Durable::with_fine_clock(settings, 1, AppendFsync::No, disk, 2, Some(clock));
    durable.run();
    let client = durable.process.connect(0, 0, ConnectionKind::Main);
    durable.ask(client, "DEBUG POPULATE 50000");
    let process = &mut durable.process;
    process.ask(
        client,
        "CONFIG SET maxmemory 100kb maxmemory-policy allkeys-lru",
    );
    let before = process.shards[0].stores.own_bytes();
    let requests = "GET missing\r\n".repeat(32);
    process.send(client, requests.as_bytes());
    let after = process.shards[0].stores.own_bytes();
    assert!(
        (before * 3 / 4..before).contains(&after),
        "{before} {after}"
    );
}

#[test]
fn huge_pages_are_off_during_a_snapshot_until_it_ends_or_the_dataset_grows() {
    let mut durable = Durable::start(1, AppendFsync::Everysec, MemoryDisk::default(), 2);
    let host = record(&mut durable.process);
    let client = durable.process.connect(0, 0, ConnectionKind::Main);
    let is_suspended = |durable: &mut Durable| {
        host.is_suspended.set(false);
        (0..2).for_each(|_| durable.turn());
        host.is_suspended.get()
    };
    durable.ask(client, "DEBUG POPULATE 2000 key 10000");
    for (write, stays_suspended) in [("SET a v", true), ("SETRANGE b 3000000 v", false)] {
        durable.process.ask(client, "BGSAVE");
        (0..3).for_each(|_| durable.turn());
        assert!(is_suspended(&mut durable), "{write}");
        durable.process.ask(client, write);
        let stays = is_suspended(&mut durable);
        let running = field(&mut durable.process, client, "rdb_bgsave_in_progress");
        assert_eq!((running, stays), (1, stays_suspended), "{write}");
        durable.run();
        assert!(!is_suspended(&mut durable), "{write}");
    }
}

/// Begins a snapshot that cannot go on until the test runs the disk.
pub(super) fn stall_snapshot(durable: &mut Durable, client: Client) {
    durable.process.ask(client, "BGSAVE");
    // Without a prepared segment the snapshot pauses until the disk has begun one, which it does not do here.
    let shard = &mut durable.process.shards[0];
    let prepare = shard.poll_disk().expect("a segment is prepared");
    shard.handle_disk(prepare.task, Err(std::io::Error::other("simulated").into()));
}

/// Sends a request while the disk is stalled, and returns whether it has run.
pub(super) fn has_run(durable: &mut Durable, client: Client, request: &str) -> bool {
    durable.process.ask(client, request);
    let now = durable.process.shards[0].env.now();
    (0..3).for_each(|_| durable.process.shards[0].handle_time(now));
    durable.process.settle();
    let session = durable.process.shards[0].clients.session(Slot(0));
    session.is_some_and(|session| session.input.is_empty())
}

#[test]
fn writes_wait_once_they_have_taken_the_room_of_removed_values_that_a_snapshot_keeps() {
    let keys = (0..30).fold("DEL".to_owned(), |line, n| format!("{line} key:{n}"));
    for removal in [&keys, "FLUSHDB"] {
        let mut durable = Durable::start(1, AppendFsync::Everysec, MemoryDisk::default(), 2);
        let client = durable.process.connect(0, 0, ConnectionKind::Main);
        durable.ask(
            client,
            "CONFIG SET maxmemory 16mb\r\nSET other v\r\nSELECT 1\r\nDEBUG POPULATE 30 key 320000",
        );
        stall_snapshot(&mut durable, client);
        assert!(has_run(&mut durable, client, "PING") && has_run(&mut durable, client, removal));
        let value = "v".repeat(60_000);
        let written = (0..200)
            .take_while(|n| has_run(&mut durable, client, &format!("SET new:{n} {value}")))
            .count();
        // The snapshot keeps about 10 of the 16 MB.
        assert!((70..120).contains(&written), "{written}");
        durable.run();
        durable.received(client);
        assert_eq!(
            durable.ask(client, "DEBUG LOADAOF\r\nDBSIZE"),
            format!("+OK\r\n:{}\r\n", written + 1)
        );
    }
}

#[test]
fn eviction_waits_while_a_stalled_snapshot_buffers_too_many_old_values() {
    let mut durable = Durable::start(1, AppendFsync::Everysec, MemoryDisk::default(), 2);
    let client = durable.process.connect(0, 0, ConnectionKind::Main);
    durable.ask(client, "DEBUG POPULATE 20000 key 1000");
    stall_snapshot(&mut durable, client);
    let lower = "CONFIG SET maxmemory 2mb maxmemory-policy allkeys-lru";
    assert!(has_run(&mut durable, client, lower));
    assert!((0..30).all(|_| has_run(&mut durable, client, "GET none")));
    assert!(durable.process.shards[0].stores.own_bytes() > 15 << 20);
    durable.run();
    assert!(durable.process.shards[0].stores.own_bytes() < 2 << 20);
}

#[test]
fn writes_wait_while_a_stalled_snapshot_buffers_too_many_old_values() {
    let mut durable = Durable::start(1, AppendFsync::Everysec, MemoryDisk::default(), 2);
    let client = durable.process.connect(0, 0, ConnectionKind::Main);
    durable.ask(
        client,
        "CONFIG SET maxmemory 1gb\r\nDEBUG POPULATE 800 key 10000",
    );
    let digest = durable.ask(client, "DEBUG DIGEST");
    stall_snapshot(&mut durable, client);
    let mut has_run = |request: &str| has_run(&mut durable, client, request);
    assert!(has_run("PING"));
    let touched = (0..400).take_while(|n| has_run(&format!("SETRANGE key:{n} 0 v")));
    // Writes stop after about half a megabyte of writes to keys that the snapshot has not reached.
    let touched = touched.count();
    assert!((52..100).contains(&touched), "{touched}");
    let reader = durable.process.connect(0, 1, ConnectionKind::Main);
    assert_eq!(durable.process.ask(reader, "STRLEN key:799"), ":10000\r\n");
    durable.run();
    assert_eq!(durable.received(client), ":10000\r\n".repeat(touched + 1));
    assert_eq!(
        durable.ask(client, "DEBUG LOADAOF\r\nDEBUG DIGEST"),
        format!("+OK\r\n{digest}")
    );
}

#[test]
fn a_large_value_in_its_own_log_frame_survives_a_reload() {
    let mut durable = Durable::start(2, AppendFsync::Always, MemoryDisk::default(), 2);
    let client = durable.process.connect(0, 0, ConnectionKind::Main);
    let value = "v".repeat(70_000);
    let set = |key| format!("*3\r\n$3\r\nSET\r\n$1\r\n{key}\r\n$70000\r\n{value}\r\n");
    let requests = format!(
        "SET a 1\r\n{}{}APPEND a !\r\nAPPEND b !",
        set("a"),
        set("b")
    );
    assert!(
        durable
            .ask(client, &requests)
            .ends_with(":70001\r\n:70001\r\n")
    );
    let digest = durable.ask(client, "DEBUG DIGEST");
    assert_eq!(
        durable.ask(client, "DEBUG LOADAOF\r\nDEBUG DIGEST"),
        format!("+OK\r\n{digest}")
    );
}

#[test]
fn a_rename_within_a_shard_logs_no_value_and_notifies_for_both_keys() {
    let (settings, disk) = (Settings::default(), MemoryDisk::default());
    let mut durable = Durable::start_with(settings, 2, AppendFsync::Always, disk, 2);
    let [client, watcher, waiter] =
        [0, 1, 2].map(|slot| durable.process.connect(0, slot, ConnectionKind::Main));
    // `b` and `c` belong to the first shard.
    durable.ask(client, &format!("{}\r\nRPUSH {{a}}1 x", large_set("b")));
    durable.ask(watcher, "WATCH c");
    durable.ask(waiter, "BLPOP {a}2 0");
    let before = field(&mut durable.process, client, "aof_current_size");
    durable.ask(client, "RENAME b c");
    let logged = field(&mut durable.process, client, "aof_current_size") - before;
    assert_eq!(
        logged,
        53 + 25 + 35,
        "a frame with DEL c, RENAME b c and their label, and one that confirms it"
    );
    assert_eq!(durable.ask(watcher, "MULTI\r\nEXEC"), "+OK\r\n*-1\r\n");
    durable.ask(client, "RENAME {a}1 {a}2");
    assert_eq!(durable.ask(waiter, ""), "*2\r\n$4\r\n{a}2\r\n$1\r\nx\r\n");
    durable.ask(client, "DEBUG LOADAOF");
    assert_eq!(durable.ask(client, "SCARD c\r\nDBSIZE"), ":1000\r\n:1\r\n");
}
