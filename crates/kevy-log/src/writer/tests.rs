//! Tests of the writes and syncs that the log asks for.

use super::*;
use crate::pieces::Joiner;
use kevy_proto::log::{Entries, Entry, FRAME_HEADER_BYTES, FrameFault, decode_frame, push_effects};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::rng::Rng;

const BEGIN: u64 = 1000;
const POLICIES: [SyncPolicy; 3] = [
    SyncPolicy::Always,
    SyncPolicy::EverySecond,
    SyncPolicy::Never,
];

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

fn writer(policy: SyncPolicy) -> LogWriter {
    LogWriter::new(policy, 7, BEGIN, at(0))
}

/// Appends one entry that carries `number`. Returns the log position after it.
fn append(log: &mut LogWriter, number: u64) -> u64 {
    let request = RequestBuffer::from_slices([&b"SET"[..], &number.to_le_bytes()]);
    log.append(at(0), 1, |out| {
        push_effects(out, [request.args()].into_iter());
    });
    log.end()
}

#[test]
fn a_prebuilt_frame_is_written_in_order_without_being_copied() {
    for frame_bytes in [FRAME_BYTES, 10] {
        let mut log = writer(SyncPolicy::Never);
        log.frame_bytes = frame_bytes;
        append(&mut log, 1);
        let request = RequestBuffer::from_slices([&b"SET"[..], &2_u64.to_le_bytes()]);
        let mut frame = BytesMut::zeroed(FRAME_HEADER_BYTES);
        push_effects(&mut frame, [request.args()].into_iter());
        let place = frame[FRAME_HEADER_BYTES..].as_ptr();
        log.append_frame(1, frame);
        let is_kept = |frame: &Bytes| frame.as_ptr_range().contains(&place);
        assert!(log.frames.iter().any(is_kept));
        append(&mut log, 3);
        let mut file = Vec::new();
        let mut write_all = |log: &mut LogWriter| {
            while let Some(Operation::Write { bytes, .. }) = log.poll_write(at(0)) {
                file.extend_from_slice(&bytes);
                log.handle_written(true, at(0));
            }
            read_back(&file)
        };
        let unsummed: Vec<_> = std::iter::from_fn(|| log.take_long_frame()).collect();
        assert_eq!(unsummed.is_empty(), frame_bytes == FRAME_BYTES);
        // Several shards may compute checksums, and finish in any order.
        for mut frame in unsummed.into_iter().rev() {
            assert_eq!(write_all(&mut log), [1]);
            frame.sum();
            log.return_long_frame(frame);
        }
        assert_eq!(write_all(&mut log), [1, 2, 3]);
    }
}

#[test]
fn no_sync_ends_within_a_long_frame() {
    let mut log = writer(SyncPolicy::Always);
    log.append_frame(1, BytesMut::zeroed(2 * JOINED_BYTES as usize));
    let mut frame = log.take_long_frame().unwrap();
    frame.sum();
    log.return_long_frame(frame);
    for _ in ["head", "body"] {
        assert!(log.poll_write(at(0)).is_some());
        assert_eq!((log.written(), log.poll_sync(at(0))), (BEGIN, None));
        log.handle_written(true, at(0));
    }
    assert!(log.poll_sync(at(0)).is_some());
    log.handle_synced(true, at(0));
    assert_eq!(log.synced(), log.end());
}

/// Decodes the numbers in the intact frames of `file`, which is a segment without its header.
fn read_back(file: &[u8]) -> Vec<u64> {
    let mut numbers = Vec::new();
    let mut joiner = Joiner::default();
    let mut at = 0;
    let mut note = |entry: &Entry<'_>| {
        let Entry::Effects(requests) = entry else {
            panic!("{entry:?}");
        };
        requests.for_each(|args| {
            let number = args.at(1).try_into().expect("eight bytes");
            numbers.push(u64::from_le_bytes(number));
        });
    };
    loop {
        match decode_frame(&file[at..], BEGIN + at as u64) {
            Ok(frame) => {
                for entry in Entries::of(frame.entries).map(Result::unwrap) {
                    if let Entry::Piece(piece) = &entry {
                        let whole = joiner.join(piece).unwrap_or_default();
                        Entries::of(&whole).flatten().for_each(|entry| note(&entry));
                    } else {
                        note(&entry);
                    }
                }
                at += frame.len_bytes();
            }
            Err(FrameFault::Short | FrameFault::Misplaced | FrameFault::Checksum) => {
                return numbers;
            }
        }
    }
}

#[test]
fn policy_always_syncs_at_once_and_batches_writes_during_the_sync() {
    let mut log = writer(SyncPolicy::Always);
    let first = append(&mut log, 1);
    let Some(Operation::Write {
        segment: 7,
        offset: 64,
        bytes,
    }) = log.poll_operation(at(0))
    else {
        panic!("nothing is written");
    };
    assert_eq!(bytes.len() as u64, first - BEGIN);
    assert_eq!(
        log.poll_operation(at(0)),
        None,
        "one write at a time, and nothing to sync"
    );
    log.handle_written(true, at(1));
    assert_eq!(
        log.poll_operation(at(1)),
        Some(Operation::Sync { segment: 7 })
    );
    append(&mut log, 2);
    let third = append(&mut log, 3);
    assert_eq!((log.poll_operation(at(1)), log.deadline()), (None, None));
    log.handle_synced(true, at(2));
    assert_eq!(log.synced(), first);
    let Some(Operation::Write { bytes, .. }) = log.poll_operation(at(2)) else {
        panic!("the entries are not written");
    };
    assert_eq!(bytes.len() as u64, third - first, "both by one write");
    log.handle_written(true, at(2));
    assert_eq!(log.poll_operation(at(2)), None, "who was answered may join");
    let due = at(2) + Duration::from_millis(1) / REGROUP_PART;
    assert_eq!(log.deadline(), Some(due));
    assert_eq!(
        log.poll_operation(due),
        Some(Operation::Sync { segment: 7 })
    );
    log.handle_synced(true, at(3));
    assert_eq!(
        (log.synced(), log.held_bytes()),
        (third, 0),
        "both by one sync"
    );
    assert_eq!(log.deadline(), None);
    assert_eq!(log.poll_operation(at(3)), None);
}

#[test]
fn few_small_writes_under_always_extend_the_file() {
    for (policy, entry_bytes, expected) in [
        (SyncPolicy::Always, 100, 0..60),
        (SyncPolicy::Always, 70_000, 2000..2001),
        (SyncPolicy::EverySecond, 100, 2000..2001),
    ] {
        let (mut log, mut length, mut extensions) = (writer(policy), 0, 0);
        for _ in 0..2000 {
            log.append(at(0), 1, |out| out.resize(out.len() + entry_bytes, 1));
            log.request_sync();
            let Some(Operation::Write { offset, bytes, .. }) = log.poll_operation(at(0)) else {
                panic!("nothing is written");
            };
            extensions += usize::from(offset + bytes.len() as u64 > length);
            length = length.max(offset + bytes.len() as u64);
            assert!(length <= 64 + 2 * (log.end() - BEGIN));
            log.handle_written(true, at(0));
            assert!(log.poll_operation(at(0)).is_some());
            log.handle_synced(true, at(0));
        }
        assert!(expected.contains(&extensions), "{policy:?}: {extensions}");
    }
}

#[test]
fn policy_everysec_syncs_early_when_much_data_is_unsynced() {
    let mut log = writer(SyncPolicy::EverySecond);
    let write = |log: &mut LogWriter| {
        log.append(at(1), 1, |out| out.resize(EARLY_SYNC_BYTES as usize / 2, 0));
        assert!(log.poll_operation(at(1)).is_some());
        log.handle_written(true, at(1));
    };
    write(&mut log);
    assert_eq!(log.poll_operation(at(1)), None);
    write(&mut log);
    assert_eq!(log.deadline(), Some(at(0)));
    let sync = Operation::Sync { segment: 7 };
    assert_eq!(log.poll_operation(at(1)), Some(sync));
    log.handle_synced(true, at(2));
    assert_eq!(log.held_bytes(), 0);
}

#[test]
fn everysec_syncs_once_a_second_and_on_request() {
    let mut log = writer(SyncPolicy::EverySecond);
    append(&mut log, 1);
    assert!(matches!(
        log.poll_operation(at(10)),
        Some(Operation::Write { .. })
    ));
    log.handle_written(true, at(11));
    assert_eq!(log.poll_operation(at(999)), None);
    assert_eq!(log.deadline(), Some(at(1000)));
    assert!(log.poll_operation(at(1000)).is_some());
    log.handle_synced(true, at(1001));
    assert_eq!(log.deadline(), None, "nothing is left to be done");
    append(&mut log, 2);
    log.request_sync();
    assert!(log.poll_operation(at(1002)).is_some());
    log.handle_written(true, at(1003));
    assert_eq!(
        log.poll_operation(at(1003)),
        Some(Operation::Sync { segment: 7 })
    );
}

#[test]
fn a_successful_sync_does_not_clear_a_write_failure() {
    let mut log = writer(SyncPolicy::Always);
    for is_written in [true, false] {
        append(&mut log, 1);
        assert!(log.poll_write(at(0)).is_some());
        log.handle_written(is_written, at(0));
        log.poll_operation(at(0));
    }
    log.handle_synced(true, at(1));
    assert_eq!(log.synced(), log.written());
    assert!(log.is_failing());
}

#[test]
fn appendfsync_no_syncs_only_to_bound_memory_use() {
    let mut log = writer(SyncPolicy::Never);
    let now = at(100_000);
    for _ in 0..2 {
        assert_eq!((log.poll_operation(now), log.deadline()), (None, None));
        log.append(now, 1, |out| out.resize(EARLY_SYNC_BYTES as usize / 2, 0));
        assert!(log.poll_operation(now).is_some());
        log.handle_written(true, now);
    }
    assert_eq!(log.deadline(), Some(at(0)));
    let sync = Operation::Sync { segment: 7 };
    assert_eq!(log.poll_operation(now), Some(sync));
    log.handle_synced(true, now);
    assert_eq!((log.held_bytes(), log.deadline()), (0, None));
}

#[test]
fn frames_written_under_appendfsync_no_are_rewritten_after_a_failed_sync() {
    for policy in POLICIES {
        let mut log = writer(SyncPolicy::Never);
        append(&mut log, 1);
        let write = log.poll_operation(at(0));
        log.handle_written(true, at(0));
        log.set_policy(policy);
        log.request_sync();
        assert!(log.poll_operation(at(0)).is_some());
        log.handle_synced(false, at(0));
        assert_eq!(log.poll_operation(at(0) + RETRY_AFTER), write);
    }
}

#[test]
fn a_failed_log_write_is_retried_after_a_delay() {
    let mut log = writer(SyncPolicy::Always);
    append(&mut log, 1);
    let write = log.poll_operation(at(0)).expect("a write");
    log.handle_written(false, at(5));
    assert!(log.is_failing());
    assert_eq!(
        (log.poll_operation(at(6)), log.deadline()),
        (None, Some(at(1005)))
    );
    assert_eq!(log.poll_operation(at(1005)), Some(write.clone()));
    log.handle_written(true, at(1006));
    assert!(!log.is_failing());
    assert!(log.poll_operation(at(1006)).is_some());
    log.handle_synced(false, at(1007));
    assert!(log.is_failing());
    assert_eq!(
        log.poll_operation(at(3000)),
        Some(write),
        "written again, not only synced again"
    );
    log.handle_written(true, at(3000));
    assert!(log.is_failing() && log.poll_operation(at(3000)).is_some());
    log.handle_synced(true, at(3001));
    assert!(!log.is_failing());
}

#[test]
fn the_next_log_segment_is_written_only_after_the_previous_one_is_fsynced() {
    let mut log = writer(SyncPolicy::EverySecond);
    append(&mut log, 1);
    let end = log.roll();
    append(&mut log, 2);
    assert!(log.poll_operation(at(0)).is_some(), "at once");
    log.handle_written(true, at(0));
    assert!(!log.has_drained());
    assert_eq!(
        log.poll_operation(at(0)),
        Some(Operation::Sync { segment: 7 })
    );
    log.handle_synced(true, at(1));
    assert!(log.has_drained());
    assert_eq!(
        log.poll_operation(at(100)),
        None,
        "it goes into the next segment"
    );
    log.begin_segment(8);
    assert_eq!(log.segment_start(), end);
    let Some(Operation::Write {
        segment: 8,
        offset: 64,
        ..
    }) = log.poll_operation(at(100))
    else {
        panic!("nothing is written");
    };
}

/// Under random appends, disk errors and power losses, every entry reported as durable is read back, in order and without extras.
#[test]
fn entries_reported_as_durable_survive_any_crash() {
    for seed in 0..300 {
        let mut rng = Rng::from_seed(seed);
        let mut log = writer(POLICIES[rng.below(3) as usize]);
        // Vary the frame size, so that some entries fit in one frame and others are split.
        log.frame_bytes = [FRAME_BYTES, 100, 16, 7][rng.below(4) as usize];
        let (mut cache, mut disk) = (Vec::new(), Vec::new());
        let (mut writes, mut syncs) = (VecDeque::new(), VecDeque::new());
        let mut ends = Vec::new();
        for step in 0..200 {
            let now = at(step * 37);
            match rng.below(40) {
                0 => log.set_policy(POLICIES[rng.below(3) as usize]),
                1 => log.request_sync(),
                _ => {}
            }
            if rng.below(2) == 0 {
                ends.push(append(&mut log, ends.len() as u64));
            }
            while let Some(operation) = log.poll_operation(now) {
                match operation {
                    Operation::Write { offset, bytes, .. } => {
                        writes.push_back((offset as usize - 64, bytes));
                    }
                    Operation::Sync { .. } => syncs.push_back(cache.clone()),
                    Operation::Truncate { .. } => panic!("no segment is closed"),
                }
            }
            if rng.below(3) == 0
                && let Some((offset, bytes)) = writes.pop_front()
            {
                let succeeded = rng.below(10) > 0;
                let count = if succeeded {
                    bytes.len()
                } else {
                    rng.below(bytes.len() as u64) as usize
                };
                cache.resize(cache.len().max(offset + count), 0);
                cache[offset..offset + count].copy_from_slice(&bytes[..count]);
                log.handle_written(succeeded, now);
            }
            if rng.below(3) == 0
                && let Some(content) = syncs.pop_front()
            {
                let succeeded = rng.below(10) > 0;
                if succeeded {
                    disk = content;
                } else {
                    // The kernel drops the dirty pages.
                    cache.clone_from(&disk);
                }
                log.handle_synced(succeeded, now);
            }
            let durable = ends.iter().filter(|end| **end <= log.synced()).count();
            let read = read_back(&disk);
            assert!(
                read.len() >= durable,
                "seed {seed}: {} of {durable}",
                read.len()
            );
            let counted: Vec<u64> = (0..read.len() as u64).collect();
            assert_eq!(read, counted, "seed {seed}");
        }
    }
}

#[test]
fn frames_with_different_timestamps_are_written_and_listed_in_order() {
    let now = Instant::default();
    let mut writer = writer(SyncPolicy::EverySecond);
    for timestamp in 1..=5 {
        writer.append(now, timestamp, |out| {
            out.extend_from_slice(&[timestamp as u8]);
        });
        if timestamp == 3 {
            let Some(Operation::Write { bytes, .. }) = writer.poll_write(now) else {
                panic!("a write is due")
            };
            assert_eq!(bytes.len(), 3 * (FRAME_HEADER_BYTES + 1));
        }
    }
    assert!(writer.undurable().eq([[1], [2], [3], [4], [5]]));
}
