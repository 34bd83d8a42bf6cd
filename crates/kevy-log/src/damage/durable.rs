//! Tests that any corruption of durable data is detected: by the background checksum scan (scrub) at runtime, and at startup after a clean
//! shutdown.

use super::sample::{FILES, SHARDS, opener, set};
use super::{inspect, load};
use crate::directory::open_old_directory;
use crate::memory_disk::MemoryDisk;
use crate::{Disk, Journal, Loader, Opener, Scrub, ScrubEvent, SyncPolicy, at_once, run_pass};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{SEGMENT_HEADER_BYTES, push_effects};
use kevy_proto::time::Instant;

pub(super) const NOW: Instant = Instant::from_nanos(0);
/// The padding after a file header's checksum, which is not verified.
const IGNORED: std::ops::Range<usize> = 48..SEGMENT_HEADER_BYTES;

pub(super) fn drain(journal: &mut Journal, disk: &mut MemoryDisk) {
    while let Some(operation) = journal.poll_operation(NOW) {
        let result = at_once(disk.perform(&operation.file, operation.action));
        journal.handle_done(operation.task, result, NOW);
    }
}

/// Shard 0 with a snapshot, and three frames in segment 3.
pub(super) fn running() -> (Journal, MemoryDisk) {
    let mut disk = MemoryDisk::default();
    let config = at_once(open_old_directory(&mut disk, &opener(), SHARDS))
        .unwrap()
        .remove(0);
    let mut journal = Journal::starting_at(config, SyncPolicy::Always, 0, 0, NOW);
    drain(&mut journal, &mut disk);
    snapshot(&mut journal, &mut disk);
    for key in ["a", "b", "c"] {
        journal.append(NOW, 1, |out| {
            push_effects(out, [set(key).args()].into_iter());
        });
        drain(&mut journal, &mut disk);
    }
    (journal, disk)
}

fn snapshot(journal: &mut Journal, disk: &mut MemoryDisk) {
    journal.begin_snapshot(None);
    journal.complete_snapshot(0);
    journal.settle_snapshot(journal.snapshot_number().unwrap());
    drain(journal, disk);
}

pub(super) fn close(journal: &mut Journal, disk: &mut MemoryDisk) {
    while !journal.close(NOW, 1) {
        drain(journal, disk);
    }
}

/// Calls `check` with every damaged variant of the layout and shard 0's files: removed, truncated at any byte, or any byte changed.
pub(super) fn for_each_damage(disk: &MemoryDisk, mut check: impl FnMut(MemoryDisk, &str)) {
    for (name, bytes) in disk
        .files
        .iter()
        .filter(|(name, _)| !name.contains("shard-1"))
    {
        let mut missing = disk.clone();
        missing.files.remove(name);
        check(missing, &format!("{name} removed"));
        for at in 0..bytes.len() {
            let (mut changed, mut cut) = (disk.clone(), disk.clone());
            cut.files.get_mut(name).unwrap().truncate(at);
            check(cut, &format!("{name} cut at {at}"));
            if !(bytes.starts_with(b"KEVY") && IGNORED.contains(&at)) {
                changed.files.get_mut(name).unwrap()[at] ^= 1;
                check(changed, &format!("{name} changed at {at}"));
            }
        }
    }
}

fn scrub_once(scrub: &mut Scrub, journal: &Journal, disk: &mut MemoryDisk) -> ScrubEvent {
    scrub.grant(1 << 20);
    loop {
        let operation = scrub.poll(journal).expect("the pass goes on");
        let result = at_once(disk.perform(&operation.file, operation.action));
        let news = scrub.handle(Some(journal), &result);
        if news != ScrubEvent::Nothing {
            return news;
        }
    }
}

#[test]
fn damage_after_a_clean_shutdown_is_never_mistaken_for_a_torn_tail() {
    let (mut journal, mut disk) = running();
    close(&mut journal, &mut disk);
    assert_eq!(load(&disk).unwrap().len(), 3);
    assert!(inspect(&disk).is_whole());
    for_each_damage(&disk, |mut damaged, what| {
        assert!(load(&damaged).is_err(), "{what}");
        assert!(at_once(crate::is_damaged(&mut damaged)), "{what}");
    });
}

#[test]
fn the_scrub_finds_any_damage_to_open_and_closed_files() {
    let (mut journal, mut disk) = running();
    for _ in 0..2 {
        let news = scrub_once(&mut Scrub::default(), &journal, &mut disk);
        assert_eq!(news, ScrubEvent::Passed);
        for_each_damage(&disk, |mut damaged, what| {
            let news = scrub_once(&mut Scrub::default(), &journal, &mut damaged);
            assert!(matches!(news, ScrubEvent::Damaged(_)), "{what}");
        });
        close(&mut journal, &mut disk);
    }
}

#[test]
fn the_scrub_obeys_its_rate_limit_and_pauses_after_damage_until_the_next_snapshot() {
    let ((mut journal, mut disk), mut scrub) = (running(), Scrub::default());
    assert_eq!(scrub.poll(&journal), None);
    disk.files.get_mut(&FILES.segment(ShardId(0), 3)).unwrap()[100] ^= 1;
    let damage = "1.shard-0.3.log is damaged at byte 64: the checksum of a frame is wrong";
    let news = scrub_once(&mut scrub, &journal, &mut disk);
    assert_eq!(news, ScrubEvent::Damaged(damage.into()));
    assert!(scrub.needs_snapshot(&journal) && scrub.poll(&journal).is_none());
    snapshot(&mut journal, &mut disk);
    assert_eq!(
        scrub_once(&mut scrub, &journal, &mut disk),
        ScrubEvent::Passed
    );
    scrub.pause(100);
    scrub.grant(100);
    assert_eq!(scrub.poll(&journal), None);
}

#[test]
fn startup_detects_whether_the_last_shutdown_was_clean() {
    let recover = |disk: &mut MemoryDisk, run| {
        let config = at_once(open_old_directory(
            disk,
            &Opener { run, ..opener() },
            SHARDS,
        ))
        .unwrap()
        .remove(0);
        let mut loader = Loader::new(config.files, config.manifest);
        at_once(run_pass(disk, &mut loader, u64::MAX, None, |_, _| {})).unwrap();
        (
            loader.is_closed(),
            Journal::resume(config, SyncPolicy::Always, &loader, NOW),
        )
    };
    let (mut journal, mut disk) = running();
    assert!(!recover(&mut disk, 1).0);
    close(&mut journal, &mut disk);
    let (was_closed, mut journal) = recover(&mut disk, 1);
    assert!(was_closed);
    drain(&mut journal, &mut disk);
    assert!(!recover(&mut disk, 2).0);
    journal.settle_earlier_runs(NOW, 1);
    drain(&mut journal, &mut disk);
    assert!(!recover(&mut disk, 2).0);
}
