//! Tests the progress messages of a long conversion. It is a separate binary, because a process has one global `tracing` subscriber.

use kevy_engine::keyspace::Expiry;
use kevy_engine::{Effects, Keyspace};
use kevy_log::memory_disk::MemoryDisk;
use kevy_log::{DirectoryWriter, Opener, at_once, open_directory};
use kevy_proto::time::Now;
use std::fmt::Debug;
use std::sync::mpsc::{Sender, channel};
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

struct Lines(Sender<String>);

impl Subscriber for Lines {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, text: &dyn Debug| _ = self.0.send(format!("{text:?}")));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[test]
fn a_conversion_logs_its_progress_every_250_000_keys() {
    let (mut disk, now) = (MemoryDisk::default(), Now::default());
    let (mut writer, mut keys) = (DirectoryWriter::new(2, 1), Keyspace::new(1));
    let mut rng = kevy_proto::rng::Rng::from_seed(1);
    // All keys belong to the first log. Random values keep its compressed file longer than one read.
    for key in (0..300_000).map(|number| format!("{{b}}{number}").into_bytes()) {
        let value = rng.next_u64().to_le_bytes();
        keys.set_string(&key, &value, Expiry::Never, now, &mut Effects::off());
        at_once(writer.put(&mut disk, &keys.take(&key).unwrap())).unwrap();
    }
    at_once(writer.finish(&mut disk)).unwrap();
    let (sender, lines) = channel();
    tracing::subscriber::set_global_default(Lines(sender)).unwrap();
    let opener = Opener {
        run: 2,
        seed: 7,
        now,
    };
    at_once(open_directory(&mut disk, &opener)).unwrap();

    let lines: Vec<_> = lines
        .try_iter()
        .filter(|line| line.starts_with("Convert"))
        .collect();
    let expected = [
        "Converting the data directory from 2 logs to one log",
        "Converting: reading log 1 of 2",
        "Converting: reading log 1 of 2",
        "Converting: reading log 2 of 2, 0 of its keys so far",
        "Converting: wrote 250000 of 300000 keys (83%)",
        "Converted 300000 keys to one log",
    ];
    assert_eq!(lines.len(), expected.len(), "{lines:?}");
    for (line, start) in lines.iter().zip(expected) {
        assert!(line.starts_with(start), "{lines:?}");
    }
}
