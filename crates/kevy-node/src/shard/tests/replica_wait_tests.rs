//! Tests of clients that wait for replicas, and of replication during startup.

use super::reload_tests::Durable;
use super::*;
use kevy_config::{AppendFsync, ReplicationRole};
use kevy_log::memory_disk::MemoryDisk;

/// A wait must end with its client, since the replicas may never acknowledge.
#[test]
fn a_disconnect_cancels_a_pending_wait_or_waitaof() {
    for shards in [1, 3] {
        let mut settings = Settings::default();
        settings.replication.role = ReplicationRole::Primary;
        let disk = MemoryDisk::default();
        let mut primary = Durable::start_with(settings, shards, AppendFsync::Everysec, disk, 1);
        for (slot, wait) in [(0, "WAIT 1 0"), (1, "WAITAOF 0 1 0")] {
            let client = primary
                .process
                .connect(shards - 1, slot, ConnectionKind::Main);
            assert_eq!(primary.ask(client, "SET key value"), "+OK\r\n");
            assert_eq!(primary.ask(client, wait), "", "there is no replica");
            let waits = |shard: &Shard| shard.open_questions() > 0;
            assert!(primary.process.shards.iter().any(waits));
            primary.process.shards[usize::from(client.0)].handle_disconnected(client.1);
            primary.run();
            primary.process.assert_nothing_is_left();
        }
    }
}

/// A write may be committed but not logged yet when shard 0 is asked for the stream offset.
#[test]
fn wait_covers_the_earlier_writes_of_its_client() {
    let mut settings = Settings::default();
    settings.replication.role = ReplicationRole::Primary;
    let disk = MemoryDisk::default();
    let mut primary = Durable::start_with(settings, 2, AppendFsync::Everysec, disk, 1);
    let client = primary.process.connect(1, 0, ConnectionKind::Main);
    let write = format!("SET {} value\r\nREPL.TOKEN", key_on("k", 0, 2));
    let replies = primary.ask(client, &write);
    assert!(replies.ends_with(":1\r\n"), "{replies}");
}

#[test]
fn a_replica_reports_its_role_as_slave_while_it_is_loading() {
    let mut settings = Settings::default();
    settings.replication.role = ReplicationRole::Replica;
    settings.replication.upstream = Some("127.0.0.1:1".into());
    let disk = MemoryDisk::default();
    let mut process = Durable::loading(settings, 2, AppendFsync::Everysec, disk, 1).process;
    process.settle();
    let client = process.connect(0, 0, ConnectionKind::Main);
    let info = process.ask(client, "INFO");
    for line in ["loading:1", "role:slave", "master_link_status:down"] {
        assert!(info.contains(&format!("\n{line}\r")), "{info}");
    }
    let role = process.ask(client, "ROLE");
    assert!(role.starts_with("*5\r\n$5\r\nslave\r\n"), "{role}");
}

#[test]
fn a_replica_that_connects_just_before_the_primary_finishes_loading_is_kept_waiting_and_then_served()
 {
    let mut settings = Settings::default();
    settings.replication.role = ReplicationRole::Primary;
    let mut primary =
        Durable::loading(settings, 3, AppendFsync::Everysec, MemoryDisk::default(), 1);
    assert!((0..10_000).any(|_| {
        primary.turn_disks();
        primary.process.step();
        primary.process.shards[0].durability.is_about_to_serve()
    }));
    let (_, slot) = primary.process.connect(0, 0, ConnectionKind::Replication);
    assert!(!primary.process.shards[0].wants_bytes(slot));
    primary.process.settle();
    let shard = &mut primary.process.shards[0];
    assert_eq!(
        (shard.poll_close(), shard.poll_readable()),
        (None, Some(slot))
    );
    assert!(shard.wants_bytes(slot));
}
