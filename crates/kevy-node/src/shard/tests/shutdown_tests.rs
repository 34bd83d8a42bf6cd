//! A shutdown on a disk that fails.

use super::reload_tests::Durable;
use super::*;
use kevy_config::AppendFsync;
use kevy_log::memory_disk::MemoryDisk;

/// Begins a shutdown with a write that is not in the log, and fails the disk for `turns` of 5 ms or until the shutdown gives up.
/// Returns how many turns have passed.
fn shut_down_on_a_broken_disk(turns: u32) -> (Durable, u32) {
    let mut durable = Durable::start(1, AppendFsync::Everysec, MemoryDisk::default(), 1);
    let client = durable.process.connect(0, 0, ConnectionKind::Main);
    durable.process.ask(client, "SET key value");
    durable.process.shards[0].handle_shutdown();
    let gave_up_in = (0..turns).find(|_| {
        durable.turn_disks_after(5, false);
        durable.process.settle();
        durable.process.shards[0].failure().is_some()
    });
    (durable, gave_up_in.unwrap_or(turns))
}

#[test]
fn a_shutdown_retries_the_log_after_a_slow_command() {
    let (durable, turns) = shut_down_on_a_broken_disk(20_000);
    assert!(durable.process.shards[0].failure().is_some());

    // A slow command begins just before the shutdown would give up, and the disk recovers meanwhile.
    let (mut durable, _) = shut_down_on_a_broken_disk(turns - 10);
    durable.turn_disks_after(3000, true);
    durable.run();
    assert!(durable.process.shards[0].has_finished());
    let mut durable = Durable::start(1, AppendFsync::Everysec, durable.disk, 2);
    let client = durable.process.connect(0, 0, ConnectionKind::Main);
    assert_eq!(durable.ask(client, "GET key"), "$5\r\nvalue\r\n");
}
