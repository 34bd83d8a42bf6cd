//! Tests of when compaction runs, and of the writes that it slows down.

use super::memory_tests::{field, has_run, record, stall_snapshot};
use super::reload_tests::Durable;
use super::*;
use kevy_config::AppendFsync;
use kevy_log::memory_disk::MemoryDisk;

#[test]
fn a_fragmented_heap_is_compacted_unless_activedefrag_is_off() {
    let mut process = Process::new(1, 2);
    let (host, client) = (
        record(&mut process),
        process.connect(0, 0, ConnectionKind::Main),
    );
    process.ask(client, "DEBUG POPULATE 5000");
    let (mut now, before) = (Now::default(), process.ask(client, "DEBUG DIGEST"));
    let mut turn = |process: &mut Process| {
        now.monotonic = now.monotonic + std::time::Duration::from_secs(1);
        process.shards[0].handle_time(now);
        field(process, client, "active_defrag_running") == 1
    };
    host.resident_bytes.set(8 << 20);
    assert!(!(0..5).any(|_| turn(&mut process)));
    process.ask(client, "CONFIG SET activedefrag no");
    host.resident_bytes.set(9 << 20);
    assert!(!(0..5).any(|_| turn(&mut process)));
    process.ask(client, "CONFIG SET activedefrag yes");
    assert!(turn(&mut process), "one turn is not enough");
    assert!((0..5).any(|_| !turn(&mut process)));
    let moved = field(&mut process, client, "active_defrag_hits");
    assert!(moved > 5000 && moved == host.asked_pages.get(), "{moved}");
    assert_eq!(process.ask(client, "DEBUG DIGEST"), before);
}

#[test]
fn far_above_maxmemory_all_shards_begin_compaction_before_their_next_cron() {
    let mut process = Process::new(3, 2);
    let (host, client) = (
        record(&mut process),
        process.connect(0, 0, ConnectionKind::Main),
    );
    process.ask(client, "CONFIG SET maxmemory 64mb\r\nDEBUG POPULATE 30000");
    let mut now = Now::default();
    now.monotonic = now.monotonic + std::time::Duration::from_secs(1);
    let has_compacted = |process: &mut Process, index: usize| {
        let before = host.asked_pages.get();
        process.shards[index].handle_time(now);
        host.asked_pages.get() > before
    };
    assert!(!(0..3).any(|index| has_compacted(&mut process, index)));
    host.resident_bytes.set(100 << 20);
    assert!(has_compacted(&mut process, 0));
    assert!((1..3).all(|to| process.shards[0].next_message(ShardId(to)).is_some()));
    // The others join although they have not seen that size.
    host.resident_bytes.set(65 << 20);
    assert!((1..3).all(|index| has_compacted(&mut process, index)));
    assert_eq!(process.shards[1].stores.urgent_passes(), 1);
}

#[test]
fn while_gaps_outgrow_compaction_only_the_clients_that_write_much_wait() {
    let mut process = Process::new(1, 2);
    let host = record(&mut process);
    let [writer, other] = [0, 1].map(|slot| process.connect(0, slot, ConnectionKind::Main));
    process.ask(writer, "CONFIG SET maxmemory 64mb\r\nDEBUG POPULATE 30000");
    let turn = |process: &mut Process, millis: u64, resident_mib: u64| {
        host.resident_bytes.set(resident_mib << 20);
        let mut now = Now::default();
        now.monotonic = now.monotonic + std::time::Duration::from_millis(millis);
        process.shards[0].handle_time(now);
        process.settle();
    };
    let large = format!("SET large {}", "v".repeat(50_000));
    turn(&mut process, 1000, 100);
    assert_eq!(process.ask(writer, "SET a 1"), "+OK\r\n");
    turn(&mut process, 1005, 110);
    assert_eq!(process.ask(writer, &large), "");
    turn(&mut process, 1105, 110);
    assert_eq!(
        process.ask(other, "SET a 2\r\nGET a\r\nEXISTS large"),
        "+OK\r\n$1\r\n2\r\n:0\r\n"
    );
    turn(&mut process, 1210, 110);
    assert_eq!(process.ask(other, "EXISTS large"), ":1\r\n");
    // The limit ends as soon as the process has shrunk.
    turn(&mut process, 1215, 70);
    assert!(process.ask(writer, &large).ends_with("+OK\r\n"));
    assert_eq!(process.ask(writer, &large), "+OK\r\n");
}

#[test]
fn while_compaction_is_behind_many_clients_share_one_rate_but_a_light_writer_goes_on() {
    let mut process = Process::new(1, 2);
    let host = record(&mut process);
    let light = process.connect(0, 0, ConnectionKind::Main);
    process.ask(light, "CONFIG SET maxmemory 64mb\r\nDEBUG POPULATE 30000");
    let heavy: Vec<_> = (1..=100)
        .map(|slot| process.connect(0, slot, ConnectionKind::Main))
        .collect();
    for (millis, resident_mib) in [(1000, 100), (1005, 110), (1105, 110)] {
        host.resident_bytes.set(resident_mib << 20);
        let mut now = Now::default();
        now.monotonic = now.monotonic + std::time::Duration::from_millis(millis);
        process.shards[0].handle_time(now);
    }
    let request = format!("SET a {}", "v".repeat(2000));
    let answered = (heavy.iter()).filter(|client| !process.ask(**client, &request).is_empty());
    assert_eq!(answered.count(), 4);
    assert_eq!(process.ask(light, "SET b v"), "+OK\r\n");
}

#[test]
fn the_memory_of_many_shards_slows_no_writes_if_it_comes_on_top_of_maxmemory() {
    for (policy, is_slowed) in [("allkeys-lru", true), ("volatile-lru", false)] {
        let mut process = Process::new(40, 2);
        let host = record(&mut process);
        let client = process.connect(0, 0, ConnectionKind::Main);
        let settings = format!("CONFIG SET maxmemory 64mb maxmemory-policy {policy}");
        process.ask(client, &format!("{settings}\r\nDEBUG POPULATE 30000"));
        for (millis, resident_mib) in [(1000, 80), (1005, 85), (1105, 85)] {
            host.resident_bytes.set(resident_mib << 20);
            let mut now = Now::default();
            now.monotonic = now.monotonic + std::time::Duration::from_millis(millis);
            process.shards[0].handle_time(now);
        }
        let reply = process.ask(client, &format!("SET large {}", "v".repeat(50_000)));
        assert_eq!(reply.is_empty(), is_slowed, "{policy}");
    }
}

#[test]
fn the_source_of_a_cached_script_counts_once_as_held_memory() {
    let mut process = Process::new(3, 2);
    record(&mut process);
    let client = process.connect(0, 0, ConnectionKind::Main);
    let mut now = Now::default();
    let mut held_bytes = |process: &mut Process| {
        now.monotonic = now.monotonic + std::time::Duration::from_secs(1);
        (process.shards.iter_mut()).for_each(|shard| shard.handle_time(now));
        process.shards[0].stores.held_bytes()
    };
    let load = |process: &mut Process, letter: &str| {
        let reply = process.ask(client, &format!("SCRIPT LOAD --{}", letter.repeat(10_000)));
        assert!(reply.starts_with("$40"), "{reply}");
    };
    // The first script also starts Lua and fills the client's buffers.
    load(&mut process, "a");
    let before = held_bytes(&mut process);
    for letter in ["b", "c", "d", "e"] {
        load(&mut process, letter);
    }
    let added = held_bytes(&mut process) - before;
    assert!((40_000..80_000).contains(&added), "{added}");
}

#[test]
fn compaction_takes_no_step_while_writes_wait_for_a_snapshot() {
    let mut durable = Durable::start(1, AppendFsync::Everysec, MemoryDisk::default(), 2);
    let host = record(&mut durable.process);
    let client = durable.process.connect(0, 0, ConnectionKind::Main);
    let fill = "CONFIG SET maxmemory 1gb\r\nDEBUG POPULATE 800 key 10000";
    durable.ask(client, fill);
    stall_snapshot(&mut durable, client);
    assert!(!(0..400).all(|n| has_run(&mut durable, client, &format!("SETRANGE key:{n} 0 v"))));
    host.resident_bytes.set(2 << 30);
    let has_compacted = |durable: &mut Durable| {
        for _ in 0..3 {
            let mut now = durable.process.shards[0].env.now();
            now.monotonic = now.monotonic + std::time::Duration::from_millis(200);
            durable.process.shards[0].handle_time(now);
        }
        host.asked_pages.get() > 0
    };
    assert!(!has_compacted(&mut durable));
    durable.run();
    assert!(has_compacted(&mut durable));
}
