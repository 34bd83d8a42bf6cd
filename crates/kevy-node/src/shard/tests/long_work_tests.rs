//! Tests of a pipeline that writes to several stores while a slow command occupies the last of three.

use super::batch_tests::encode;
use super::reload_tests::Durable;
use super::*;
use kevy_config::AppendFsync;
use kevy_log::memory_disk::MemoryDisk;
use std::cell::Cell;

const SLOW: ShardId = ShardId(2);
const WIDE: Client = (0, Slot(0));
const BYSTANDER: Client = (0, Slot(1));

thread_local! {
    /// The other shards, which the mock clock runs in the middle of the slow command. It then moves them to `AFTER`.
    static BEFORE: Cell<Option<Durable>> = const { Cell::new(None) };
    static AFTER: Cell<Option<Durable>> = const { Cell::new(None) };
}

/// A frozen clock. Its first reading while the slow store is latched runs the other shards, which simulates concurrency.
fn interrupting_clock() -> Instant {
    if let Some(mut durable) = BEFORE.take() {
        let stores = &mut durable.process.shards[0].stores;
        if stores.try_latch(SLOW) {
            stores.release();
            BEFORE.set(Some(durable));
        } else {
            assert_only_the_pipeline_waits(&mut durable);
            AFTER.set(Some(durable));
        }
    }
    Instant::default()
}

fn slow_requests() -> [String; 2] {
    [
        format!("EVAL for\ti=1,1e5\tdo\tend 1 {}", key_on("small", 2, 3)),
        format!("LPOS {} missing", key_on("large", 2, 3)),
    ]
}

fn start() -> Durable {
    let (settings, disk) = (Settings::default(), MemoryDisk::default());
    let mut durable = Durable::with_fine_clock(
        settings,
        3,
        AppendFsync::No,
        disk,
        2,
        Some(interrupting_clock),
    );
    durable.run();
    for (shard, slot) in [WIDE, BYSTANDER] {
        durable.process.connect(shard, slot.0, ConnectionKind::Main);
    }
    let push = format!("RPUSH {} {}", key_on("large", 2, 3), "x".repeat(1000));
    durable.ask(WIDE, &vec![push; 300].join("\r\n"));
    durable
}

fn send_pipeline(durable: &mut Durable) {
    let set = |number: u16| format!("SET {} v", key_on("k", 1 + number % 2, 3));
    let lines: Vec<_> = (0..16).map(set).collect();
    durable.process.send(WIDE, &encode(&lines));
}

fn assert_only_the_pipeline_waits(durable: &mut Durable) {
    send_pipeline(durable);
    let key = key_on("k", 0, 3);
    let lines = [format!("SET {key} 1"), format!("GET {key}")];
    durable.process.send(BYSTANDER, &encode(&lines));
    let mut replies = String::new();
    for _ in 0..4 {
        replies += &durable.process.output_of(BYSTANDER);
        durable.turn_disks();
    }
    assert_eq!(replies, "+OK\r\n$1\r\n1\r\n");
}

fn assert_batches_resume(mut durable: Durable) {
    durable.run();
    assert_eq!(durable.received(WIDE), "+OK\r\n".repeat(16));
    let before = durable.process.batches();
    send_pipeline(&mut durable);
    assert_eq!(durable.process.batches(), before + 1);
}

#[test]
fn a_pipeline_that_waits_for_a_running_slow_command_delays_no_other_client() {
    for request in slow_requests() {
        let mut durable = start();
        let (_, slot) = durable.process.connect(2, 0, ConnectionKind::Main);
        let mut owner = durable.process.shards.pop().unwrap();
        BEFORE.set(Some(durable));
        // The `PING` makes the shard read the clock just before the slow request, which is timed separately.
        owner.handle_bytes(slot, &encode(&["PING".into(), request]));
        let mut durable = AFTER.take().expect("the command was interrupted");
        durable.process.shards.push(owner);
        assert_batches_resume(durable);
    }
}

#[test]
fn a_pipeline_that_waits_for_a_queued_slow_command_delays_no_other_client() {
    for request in slow_requests() {
        let mut durable = start();
        let client = durable.process.connect(0, 2, ConnectionKind::Main);
        durable.process.send(client, &encode(&[request]));
        let mut owner = durable.process.shards.pop().unwrap();
        assert!(owner.has_own_parts() && owner.stores.try_latch(SLOW));
        assert_only_the_pipeline_waits(&mut durable);
        owner.stores.release();
        durable.process.shards.push(owner);
        assert_batches_resume(durable);
    }
}
