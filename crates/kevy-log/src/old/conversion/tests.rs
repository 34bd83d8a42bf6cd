//! Conversions of a directory with two logs. The key `b` belongs to the first, and `a` to the second.

use crate::memory_disk::MemoryDisk;
use crate::{
    Checkpoint, Disk, DiskAction, DiskFault, DiskResult, Journal, Loader, Opener, SyncPolicy,
    at_once, load_with_libraries, open_directory, run_pass,
};
use kevy_engine::Effects;
use kevy_proto::log::{push_effects, push_position};
use kevy_proto::replication::{Epoch, History, HistoryId, Position};
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::time::{Instant, Now, UnixMillis};
use std::io;

const NOW: Instant = Instant::from_nanos(0);
const STAGING: &str = "{b}=kevy:renaming:0123456789abcdef0123456789abcdef";

fn opener(run: u64) -> Opener {
    let now = Now {
        monotonic: NOW,
        unix: UnixMillis(9_000_000),
    };
    Opener { run, seed: 7, now }
}

fn drain(journal: &mut Journal, disk: &mut MemoryDisk) {
    while let Some(operation) = journal.poll_operation(NOW) {
        let result = at_once(disk.perform(&operation.file, operation.action));
        journal.handle_done(operation.task, result, NOW);
    }
}

fn log(journal: &mut Journal, disk: &mut MemoryDisk, line: &str) {
    let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
    journal.append(NOW, 1, |out| {
        push_effects(out, [request.args()].into_iter());
    });
    drain(journal, disk);
}

fn running() -> (Vec<Journal>, MemoryDisk) {
    let staging = format!("SET {STAGING} piece PXAT 1");
    let lines: [&[&str]; 2] = [
        &[
            "FUNCTION LOAD code",
            "SET b 1",
            "ACCESS b freq 77",
            &staging,
        ],
        &[
            "FUNCTION LOAD code",
            "@3 XADD a 1-1 f v",
            "@3 XGROUP CREATE a g 0",
            "@3 XGROUP CREATECONSUMER a g c",
            "@3 CONSUMER a g c 1234 1200",
        ],
    ];
    let (mut disk, mut journals) = (MemoryDisk::default(), Vec::new());
    let configs = at_once(crate::directory::open_old_directory(
        &mut disk,
        &opener(1),
        2,
    ))
    .unwrap();
    for (config, lines) in configs.into_iter().zip(lines) {
        let mut journal = Journal::starting_at(config, SyncPolicy::Always, 0, 0, NOW);
        let history = History::begin(HistoryId(9), Epoch(3), 0);
        journal.append(NOW, 1, |out| {
            push_position(out, &Position { history, offset: 0 });
        });
        for line in lines {
            log(&mut journal, &mut disk, line);
        }
        journals.push(journal);
    }
    (journals, disk)
}

fn close(journal: &mut Journal, disk: &mut MemoryDisk) {
    while !journal.close(NOW, 1) {
        drain(journal, disk);
    }
}

/// Loads the directory, and returns the sorted commands that would rebuild its keys and function libraries.
fn contents(disk: &mut MemoryDisk) -> Vec<String> {
    let opener = opener(2);
    let (keyspaces, libraries) = at_once(load_with_libraries(disk, &opener)).unwrap();
    let mut effects = Effects::on();
    for mut keyspace in keyspaces {
        for (database, key) in keyspace.keys_where(|_, _| true) {
            keyspace.select(database);
            let entry = keyspace.take_with_access(&key, opener.now.unix).unwrap();
            entry.emit_effects(&mut effects);
            entry.emit_access(&mut effects);
        }
    }
    let words = |args: Args<'_>| {
        args.iter()
            .map(String::from_utf8_lossy)
            .collect::<Vec<_>>()
            .join(" ")
    };
    let all = effects
        .iter()
        .chain(libraries.iter().map(RequestBuffer::args));
    let mut lines: Vec<_> = all.map(words).collect();
    lines.sort();
    lines
}

/// Opens the directory with one log, and loads it.
fn start(disk: &mut MemoryDisk, run: u64) -> (Loader, Journal) {
    let config = at_once(open_directory(disk, &opener(run))).unwrap();
    let mut loader = Loader::new(config.files, config.manifest);
    at_once(run_pass(disk, &mut loader, u64::MAX, None, |_, _| {})).unwrap();
    let journal = Journal::resume(config, SyncPolicy::Always, &loader, NOW);
    (loader, journal)
}

#[test]
fn a_kill_at_any_step_of_a_conversion_loses_neither_data_nor_the_replication_position() {
    let (mut journals, mut old) = running();
    for journal in &mut journals {
        close(journal, &mut old);
    }
    let expected = contents(&mut old);
    for part in [
        "FUNCTION LOAD code",
        "freq 77",
        "piece PXAT 1",
        "@3 CONSUMER a g c 1234 1200",
    ] {
        assert!(
            expected.iter().any(|line| line.contains(part)),
            "{part}: {expected:?}"
        );
    }
    for changes in 0.. {
        let mut disk = old.clone();
        disk.changes_left = Some(changes);
        let is_done = at_once(open_directory(&mut disk, &opener(2))).is_ok();
        disk.changes_left = None;
        let (loader, _) = start(&mut disk, 3);
        // `found` may have extra lines: if any key has an LFU counter, the other keys get the initial count.
        let found = contents(&mut disk);
        assert!(
            expected.iter().all(|line| found.contains(line)),
            "{changes}: {found:?}"
        );
        assert!(loader.is_closed());
        let position = loader.replicated().unwrap();
        assert_eq!(
            (position.offset, position.history.tip().unwrap().epoch),
            (9, Epoch(3))
        );
        for (name, bytes) in old.files.iter().filter(|(name, _)| name.starts_with("1.")) {
            assert_eq!(&disk.files[&format!("{name}.premigration.9000000")], bytes);
        }
        if is_done {
            break;
        }
    }
}

#[test]
fn converting_a_data_directory_keeps_each_old_file_unchanged_with_a_premigration_suffix() {
    let (_, old) = running();
    let mut disk = old.clone();
    start(&mut disk, 2);
    for (name, bytes) in &old.files {
        assert_eq!(&disk.files[&format!("{name}.premigration.9000000")], bytes);
    }
}

#[test]
fn a_crash_before_or_after_the_conversion_is_not_mistaken_for_a_clean_shutdown() {
    let (mut journals, mut disk) = running();
    close(&mut journals[0], &mut disk);
    assert!(!start(&mut disk.clone(), 2).0.is_closed());
    close(&mut journals[1], &mut disk);
    let (_, mut journal) = start(&mut disk, 2);
    journal.settle_earlier_runs(NOW, 1);
    drain(&mut journal, &mut disk);
    assert!(!start(&mut disk, 3).0.is_closed());
}

#[test]
fn conversion_after_an_interrupted_resync_keeps_the_data_from_before_the_resync() {
    let (mut journals, mut disk) = running();
    let checkpoint = Checkpoint(journals.iter_mut().map(Journal::pin).collect());
    journals[0].write_checkpoint(&checkpoint);
    log(&mut journals[0], &mut disk, "SET b later");
    assert_eq!(start(&mut disk, 2).0.replicated().unwrap().offset, 9);
    assert!(contents(&mut disk).contains(&"SET b 1".to_owned()));
}

/// A disk that is full after this many writes.
struct FillingDisk(MemoryDisk, usize);

impl Disk for FillingDisk {
    async fn perform(&mut self, file: &str, action: DiskAction) -> DiskResult {
        if matches!(action, DiskAction::Write { .. } | DiskAction::Replace(_)) {
            self.1 = self
                .1
                .checked_sub(1)
                .ok_or(io::Error::from(io::ErrorKind::StorageFull))?;
        }
        self.0.perform(file, action).await
    }

    async fn list(&mut self) -> Result<Vec<String>, DiskFault> {
        self.0.list().await
    }
}

#[test]
fn a_conversion_that_fills_the_disk_leaves_the_directory_as_it_was() {
    let (_, old) = running();
    for writes in 0.. {
        let mut disk = FillingDisk(old.clone(), writes);
        let Err(fault) = at_once(open_directory(&mut disk, &opener(2))) else {
            return assert!(writes > 3);
        };
        assert!(
            fault.to_string().ends_with("make room and start again"),
            "{fault}"
        );
        assert_eq!(disk.0, old);
    }
}
