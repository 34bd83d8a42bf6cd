//! Tests repairs that cut off the log entry in which an earlier crash recovery recorded a rollback.

use super::sample::{FILES, RUN, SHARDS, UNIX_MS, entries_of, header, sample, segment};
use super::{inspect, load, repair};
use crate::manifest::Manifest;
use crate::memory_disk::MemoryDisk;
use crate::repair::{Remedy, remedy};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{
    FileKind, SEGMENT_HEADER_BYTES, SegmentHeader, push_dropped, push_earlier_runs_settled,
};

/// The number of the segment written by the server run that logged the rollback.
const DECIDED: u64 = 5;
/// The offset of the entries in that segment's first frame.
const FIRST_ENTRY: usize = SEGMENT_HEADER_BYTES + 32;

/// The sample directory, plus a later server run that logged on both shards that the sample's transaction is rolled back.
fn decided() -> MemoryDisk {
    let mut disk = sample().disk;
    for shard in 0..SHARDS {
        let last = &disk.files[&FILES.segment(ShardId(shard), 4)];
        let before = SegmentHeader::decode(last).expect("a header");
        let position = before.position + (last.len() - SEGMENT_HEADER_BYTES) as u64;
        let id = TransactionId {
            coordinator: ShardId(0),
            sequence: 4,
        };
        let mut decision = bytes::BytesMut::new();
        push_dropped(&mut decision, RUN, &[id]);
        let mut settled = bytes::BytesMut::new();
        push_earlier_runs_settled(&mut settled);
        let later = entries_of(&[format!("{shard}:later")]);
        let head = SegmentHeader {
            run: RUN + 1,
            ..header(FileKind::Log, shard, DECIDED, position)
        };
        let (file, _) = segment(&head, &[decision, settled, later]);
        disk.files
            .insert(FILES.segment(ShardId(shard), DECIDED), file);
        let name = FILES.manifest(ShardId(shard));
        let text = std::str::from_utf8(&disk.files[&name]).expect("a text");
        let manifest: Manifest = text.parse().expect("a manifest");
        let (first, _) = manifest.segments;
        let manifest = Manifest {
            segments: (first, DECIDED),
            ..manifest
        };
        disk.files.insert(name, manifest.to_string().into_bytes());
    }
    disk
}

fn flip(disk: &mut MemoryDisk, shard: u16, number: u64, at: usize) {
    let file = disk.files.get_mut(&FILES.segment(ShardId(shard), number));
    file.expect("the segment")[at] ^= 1;
}

#[test]
fn rolled_back_transactions_stay_rolled_back_after_a_repair() {
    let whole = load(&decided()).expect("it is whole");
    assert!(whole.contains("0:later") && whole.contains("1:later"));
    assert!(!whole.contains("0:part") && !whole.contains("1:part"));
    // Damage the first frame of the run that rolled back, then its segment header, then the previous segment.
    for (number, at) in [(DECIDED, FIRST_ENTRY), (DECIDED, 3), (4, FIRST_ENTRY)] {
        let mut disk = decided();
        flip(&mut disk, 0, number, at);
        assert!(load(&disk).is_err(), "segment {number}, byte {at}");
        repair(&mut disk).expect("the disk works");
        assert!(inspect(&disk).is_whole(), "segment {number}, byte {at}");
        let left = load(&disk).expect("it is whole");
        assert!(!left.contains("0:later") && left.contains("1:later"));
        let parts = left.contains("0:part") || left.contains("1:part");
        assert!(!parts, "segment {number}, byte {at}: {left:?}");
        let again = disk.clone();
        repair(&mut disk).expect("the disk works");
        assert_eq!(disk, again, "a repair changes nothing that is whole");
    }
}

/// Recovery logs which incomplete transactions it rolled back; if every copy of that record is damaged, repair advises a backup.
#[test]
fn repair_refuses_to_truncate_the_only_record_of_a_rollback() {
    let mut disk = decided();
    flip(&mut disk, 0, DECIDED, FIRST_ENTRY);
    flip(&mut disk, 1, DECIDED, FIRST_ENTRY);
    let inspection = inspect(&disk);
    for shard in &inspection.shards {
        let found = remedy(shard, &inspection.shards, UNIX_MS);
        let Remedy::Beyond(reason) = found else {
            panic!("{found:?}");
        };
        assert!(reason.contains("backup"), "{reason}");
    }
}

/// After a crash between any two steps, running the repair again completes it.
#[test]
fn an_interrupted_repair_is_finished_by_the_next_repair() {
    for steps in 0..20 {
        let mut disk = decided();
        flip(&mut disk, 0, 4, FIRST_ENTRY + 40);
        disk.changes_left = Some(steps);
        let ended = repair(&mut disk).is_ok();
        disk.changes_left = None;
        repair(&mut disk).expect("the disk works");
        assert!(inspect(&disk).is_whole(), "{steps} steps");
        let left = load(&disk).expect("it is whole");
        assert!(!left.contains("0:part") && !left.contains("1:part"));
        if ended {
            return;
        }
    }
    panic!("a repair takes fewer steps");
}
