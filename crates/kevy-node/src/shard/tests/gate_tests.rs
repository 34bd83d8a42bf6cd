//! Replies that wait for the log.

use super::reload_tests::Durable;
use super::*;
use kevy_config::AppendFsync;
use kevy_log::memory_disk::MemoryDisk;

#[test]
fn a_read_does_not_show_a_write_before_it_is_logged() {
    // `GET` takes the single-key fast path, and `EXISTS` the general one.
    for (read, reply) in [("GET a", "$1\r\n1\r\n"), ("EXISTS a b", ":1\r\n")] {
        for (shards, fsync) in [(1, AppendFsync::Always), (2, AppendFsync::Everysec)] {
            let mut durable = Durable::start(shards, fsync, MemoryDisk::default(), 2);
            let [writer, reader] =
                [0, 1].map(|slot| durable.process.connect(0, slot, ConnectionKind::Main));
            // The fast path needs RESP arrays, since inline commands are not decoded in advance.
            let words = read.split(' ');
            let array = words
                .clone()
                .fold(format!("*{}", words.count()), |text, word| {
                    format!("{text}\r\n${}\r\n{word}", word.len())
                });
            assert_eq!(durable.process.ask(writer, "SET a 1"), "");
            assert_eq!(durable.process.ask(reader, &array), "", "{read}");
            durable.run();
            assert_eq!(durable.received(reader), reply);
        }
    }
}

#[test]
fn every_shard_sleeps_once_its_writes_are_durable() {
    for fsync in [AppendFsync::Always, AppendFsync::Everysec, AppendFsync::No] {
        let mut durable = Durable::start(3, fsync, MemoryDisk::default(), 2);
        let client = durable.process.connect(2, 0, ConnectionKind::Main);
        // The first write is synced at once, and the second a second later.
        for _ in 0..2 {
            durable.process.ask(client, "SET a 1");
            durable.turn();
        }
        durable.run();
        for shard in &durable.process.shards {
            assert!(shard.deadline() > shard.env.now().monotonic, "{fsync:?}");
        }
    }
}
