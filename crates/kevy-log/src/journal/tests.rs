//! Tests of the order of the journal's file operations.

use super::*;
use crate::writer::RETRY_AFTER;
use kevy_proto::ids::ShardId;
use std::io;
use std::time::Duration;

const BEGIN: Instant = Instant::from_nanos(1_000_000_000);

fn journal() -> Journal {
    let config = JournalConfig {
        files: Files { generation: 1 },
        manifest: Manifest {
            shard: ShardId(0),
            shards: 1,
            snapshot: None,
            segments: (1, 1),
        },
        run: 7,
    };
    let policy = SyncPolicy::Always;
    Journal::starting_at(config, policy, 0, 0, BEGIN)
}

/// Completes the journal's operations until one matches `stop`, and returns that operation without completing it.
fn run(
    journal: &mut Journal,
    now: Instant,
    mut stop: impl FnMut(&DiskOperation) -> bool,
) -> Option<DiskOperation> {
    while let Some(operation) = journal.poll_operation(now) {
        if stop(&operation) {
            return Some(operation);
        }
        journal.handle_done(operation.task, Ok(Bytes::new()), now);
    }
    None
}

/// Whether the operation writes a manifest that lists snapshot 3.
fn names_it(operation: &DiskOperation) -> bool {
    matches!(&operation.action, DiskAction::Replace(text)
        if String::from_utf8_lossy(text).contains("snapshot 3 "))
}

fn removes(operation: &DiskOperation, file: &str) -> bool {
    matches!(operation.action, DiskAction::Remove) && &*operation.file == file
}

#[test]
fn an_idle_log_confirms_its_last_frame_once() {
    let mut journal = journal();
    assert_eq!(run(&mut journal, BEGIN, |_| false), None);
    journal.append(BEGIN, 5, kevy_proto::log::push_earlier_runs_settled);
    assert_eq!(run(&mut journal, BEGIN, |_| false), None);
    let (end, mut frames) = (journal.end(), Vec::new());
    for tenth in 0..30 {
        let now = BEGIN + Duration::from_millis(100 * tenth);
        journal.confirm_if_idle(now);
        run(&mut journal, now, |operation| {
            if let DiskAction::Write { bytes, .. } = &operation.action {
                let frame = kevy_proto::log::decode_frame(bytes, end).expect("a frame");
                frames.push((tenth, frame.synced, frame.time()));
            }
            false
        });
    }
    assert_eq!(frames, [(5, end, 5)]);
}

/// Even if the keys are replaced while the new manifest is written, the snapshot must stay, or the node could not restart.
#[test]
fn a_snapshot_cannot_be_abandoned_while_it_is_being_added_to_the_manifest() {
    let file = Files { generation: 1 }.snapshot(ShardId(0), 3);
    for fails in [false, true] {
        let mut journal = journal();
        assert_eq!(run(&mut journal, BEGIN, |_| false), None);
        journal.begin_snapshot(None);
        journal.complete_snapshot(0);
        journal.settle_snapshot(3);
        let mut now = BEGIN;
        let naming = run(&mut journal, now, names_it);
        let mut naming = naming.expect("it is adopted");
        assert!(!journal.abandon_snapshot(), "it is too late");
        if fails {
            let fault = DiskFault::from(io::Error::other("simulated"));
            journal.handle_done(naming.task, Err(fault), now);
            assert!(!journal.abandon_snapshot(), "it may be named all the same");
            now = now + RETRY_AFTER;
            naming = run(&mut journal, now, names_it).expect("again");
        }
        let news = journal.handle_done(naming.task, Ok(Bytes::new()), now);
        assert_eq!(news, JournalEvent::SnapshotAdopted);
        assert_eq!(
            run(&mut journal, now, |operation| removes(operation, &file)),
            None
        );
    }
}

#[test]
fn an_incomplete_snapshot_can_be_abandoned() {
    let file = Files { generation: 1 }.snapshot(ShardId(0), 3);
    let mut journal = journal();
    assert_eq!(run(&mut journal, BEGIN, |_| false), None);
    journal.begin_snapshot(None);
    assert_eq!(run(&mut journal, BEGIN, |_| false), None);
    assert!(journal.abandon_snapshot());
    assert!(run(&mut journal, BEGIN, |operation| removes(operation, &file)).is_some());
    assert!(journal.may_begin_snapshot());
}

fn full_disk() -> DiskFault {
    io::Error::from(io::ErrorKind::StorageFull).into()
}

#[test]
fn a_log_segment_header_is_written_again_after_its_fsync_failed() {
    let mut journal = journal();
    let header = journal.poll_operation(BEGIN).unwrap();
    journal.handle_done(header.task, Ok(Bytes::new()), BEGIN);
    let sync = journal.poll_operation(BEGIN).unwrap();
    assert_eq!(sync.action, DiskAction::Sync);
    journal.handle_done(sync.task, Err(full_disk()), BEGIN);
    let now = BEGIN + RETRY_AFTER;
    for expected in [header, sync] {
        assert_eq!(journal.fault(), Some(&full_disk()));
        assert_eq!(journal.poll_operation(now), Some(expected));
        journal.handle_done(DiskTask::Files, Ok(Bytes::new()), now);
    }
    assert_eq!(run(&mut journal, now, |_| false), None);
    assert_eq!(journal.fault(), None);
}

#[test]
fn many_segments_call_for_a_snapshot_only_if_they_are_short() {
    for (entry_bytes, is_due) in [(1, true), (CAUTIOUS_SEGMENT_BYTES as usize, false)] {
        let mut journal = journal();
        journal.limit_files(0);
        for _ in 0..40 {
            run(&mut journal, BEGIN, |_| false);
            journal.append(BEGIN, 1, |out| out.resize(out.len() + entry_bytes, 1));
            journal.roll();
        }
        assert_eq!(journal.needs_rewrite(100, u64::MAX), is_due);
    }
}

#[test]
fn the_delay_after_failed_snapshots_doubles_until_one_succeeds() {
    let mut journal = journal();
    run(&mut journal, BEGIN, |_| false);
    for seconds in [5, 10, 20, 40, 80, 160, 320, 600, 600] {
        journal.begin_snapshot(None);
        run(&mut journal, BEGIN, |next| next.task == DiskTask::Snapshot).unwrap();
        journal.handle_done(DiskTask::Snapshot, Err(full_disk()), BEGIN);
        run(&mut journal, BEGIN, |_| false);
        assert!(!journal.allows_full_sync_snapshot(BEGIN));
        assert!(!journal.allows_automatic_snapshot(BEGIN + Duration::from_secs(seconds - 1)));
        assert!(journal.allows_automatic_snapshot(BEGIN + Duration::from_secs(seconds)));
    }
    journal.begin_snapshot(None);
    journal.complete_snapshot(0);
    journal.settle_snapshot(journal.snapshot_number().unwrap());
    run(&mut journal, BEGIN, |_| false);
    assert!(journal.allows_automatic_snapshot(BEGIN));
}

#[test]
fn writes_are_refused_for_a_full_disk_only_after_an_expendable_file_has_given_way() {
    let mut journal = journal();
    assert_eq!(run(&mut journal, BEGIN, |_| false), None);
    journal.append(BEGIN, 5, kevy_proto::log::push_earlier_runs_settled);
    let fail_writes = |journal: &mut Journal, now| {
        while let Some(write) = run(journal, now, |it| it.task == DiskTask::LogWrite) {
            journal.handle_done(write.task, Err(full_disk()), now);
        }
    };
    assert!(!journal.note_expendable_file(BEGIN));
    fail_writes(&mut journal, BEGIN);
    assert_eq!(journal.fault(), None);
    assert!(journal.note_expendable_file(BEGIN));
    for retry in 1..=2 {
        fail_writes(&mut journal, BEGIN + RETRY_AFTER * retry);
    }
    assert_eq!(journal.fault(), Some(&full_disk()));
}
