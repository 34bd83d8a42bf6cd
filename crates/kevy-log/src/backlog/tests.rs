//! Tests the replication backlog on an in-memory disk, across snapshots, restarts and disk errors.

mod ages;
mod notes;

use crate::memory_disk::MemoryDisk;
use crate::{
    BacklogReader, Checkpoint, Disk, DiskFault, FRAME_BYTES, Journal, Loader, Opener, RETRY_AFTER,
    SyncPolicy, at_once, cut_log, inspect_directory, open_directory, plan_repair, run_pass,
};
use bytes::{Bytes, BytesMut};
use kevy_proto::log::push_effects;
use kevy_proto::replication::{Epoch, History, HistoryId, Position};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::{Instant, Now};
use std::io;

const NOW: Instant = Instant::from_nanos(1_000_000_000);
const LIMIT_BYTES: u64 = 100_000;

struct Node {
    disk: MemoryDisk,
    journal: Journal,
}

fn position(branch: u128, offset: u64) -> Position {
    let history = History::begin(HistoryId(branch), Epoch(0), 0);
    Position { history, offset }
}

fn set(value: &[u8]) -> Bytes {
    let request = RequestBuffer::from_slices([b"SET", &b"k"[..], value]);
    let mut entry = BytesMut::new();
    push_effects(&mut entry, [request.args()].into_iter());
    entry.freeze()
}

fn entry(offset: u64) -> Bytes {
    set(format!("{offset:090}").as_bytes())
}

impl Node {
    fn start(mut disk: MemoryDisk) -> Self {
        let opener = Opener {
            run: 1,
            seed: 1,
            now: Now::default(),
        };
        disk.changes_left = None;
        let config = at_once(open_directory(&mut disk, &opener)).unwrap();
        let mut loader = Loader::new(config.files, config.manifest);
        let read = loader.backlog_read(config.files);
        let file = read.and_then(|read| at_once(disk.perform(&read.file, read.action)).ok());
        loader.index_backlog(LIMIT_BYTES, &file.unwrap_or_default());
        at_once(run_pass(&mut disk, &mut loader, u64::MAX, None, |_, _| {})).unwrap();
        let mut journal = Journal::resume(config, SyncPolicy::Always, &loader, NOW);
        journal.trim_backlog(LIMIT_BYTES, None);
        let mut node = Self { disk, journal };
        node.drain();
        node
    }

    /// A node whose entries 1 to 20 are in segment 2, which a snapshot has replaced. Entries 21 to 40 are in segment 3.
    fn with_superseded_segment() -> Self {
        let mut node = Self::start(MemoryDisk::default());
        node.journal.append_position(NOW, 1, &position(1, 0));
        node.write(20);
        node.snapshot();
        node.write(20);
        node
    }

    fn restarted(&self) -> Self {
        Self::start(self.disk.clone())
    }

    fn drain(&mut self) {
        while let Some(operation) = self.journal.poll_operation(NOW) {
            let result = at_once(self.disk.perform(&operation.file, operation.action));
            self.journal.handle_done(operation.task, result, NOW);
        }
    }

    fn append(&mut self, entry: &[u8]) {
        self.journal.count_entry();
        self.journal
            .append(NOW, 1, |out| out.extend_from_slice(entry));
    }

    fn write(&mut self, count: u64) {
        let last = self
            .journal
            .stream_position()
            .map_or(0, |position| position.offset);
        (last + 1..=last + count).for_each(|offset| self.append(&entry(offset)));
        self.drain();
    }

    fn snapshot(&mut self) {
        self.journal.begin_snapshot(None);
        self.journal.complete_snapshot(0);
        self.journal
            .settle_snapshot(self.journal.snapshot_number().unwrap());
        self.drain();
    }

    fn read(&mut self, from: u64, most_bytes: usize) -> Result<Vec<Bytes>, String> {
        let (mut reader, mut entries) = (BacklogReader::default(), Vec::new());
        while let Some(read) = reader.poll(&self.journal, from + entries.len() as u64, most_bytes) {
            let result = at_once(self.disk.perform(&read.file, read.action));
            reader.handle(result, |offset, payload| {
                entries.extend((offset >= from).then_some(payload));
            })?;
        }
        Ok(entries)
    }

    /// Checks that the backlog can be read from each of its offsets. Returns its first and last offset.
    fn verified_range(&mut self) -> Option<(u64, u64)> {
        let range = self
            .journal
            .backlog()
            .filter(|range| range.first <= range.last)?;
        assert_eq!(self.read(range.first - 1, 300), Ok(Vec::new()));
        for from in range.first..=range.last {
            assert_eq!(
                self.read(from, 300),
                Ok((from..=range.last).map(entry).collect())
            );
        }
        Some((range.first, range.last))
    }

    fn has(&self, file: &str) -> bool {
        self.disk.files.contains_key(&format!("1.shard-0.{file}"))
    }
}

#[test]
fn the_backlog_stays_readable_across_snapshots_restarts_and_new_replication_ids() {
    let mut node = Node::with_superseded_segment();
    for round in 0..3 {
        assert_eq!(node.verified_range(), Some((1, 40 + 5 * round)));
        node = node.restarted();
        let mut forked = node.journal.stream_position().unwrap().clone();
        forked.history.fork(
            HistoryId(u128::from(round) + 2),
            Epoch(round),
            forked.offset,
        );
        node.journal.append_position(NOW, 1, &forked);
        node.write(5);
        node.snapshot();
    }
    assert_eq!(node.restarted().verified_range(), Some((1, 55)));
    let inspection = at_once(inspect_directory(&mut node.disk, &mut |_| {})).unwrap();
    assert!(inspection.is_whole());
    assert_eq!(inspection.leftovers, []);
}

#[test]
fn an_entry_is_not_read_before_it_is_written() {
    let mut node = Node::with_superseded_segment();
    node.append(&entry(41));
    assert_eq!(node.read(40, 300), Ok(vec![entry(40)]));
    node.drain();
    assert_eq!(node.read(41, 300), Ok(vec![entry(41)]));
}

#[test]
fn an_entry_of_several_frames_is_read_whole() {
    let (mut node, long) = (Node::with_superseded_segment(), set(&vec![7; FRAME_BYTES]));
    node.append(&long);
    node.write(1);
    assert!(node.read(40, 1 << 20) == Ok(vec![entry(40), long, entry(42)]));
    assert_eq!(node.restarted().verified_range(), Some((42, 42)));
}

#[test]
fn a_jump_in_the_replication_id_or_offset_drops_all_earlier_backlog_entries() {
    let jumps = [
        vec![position(2, 40)],
        vec![position(1, 50)],
        vec![position(1, 30)],
        vec![Position::doubtful(), position(1, 40)],
        vec![Position::empty(), position(1, 40)],
    ];
    for positions in jumps {
        let mut node = Node::with_superseded_segment();
        for position in &positions {
            node.journal.append_position(NOW, 1, position);
        }
        node.write(3);
        let range = positions
            .last()
            .map(|position| (position.offset + 1, position.offset + 3));
        assert_eq!(node.verified_range(), range);
        assert_eq!(node.restarted().verified_range(), range);
        node.snapshot();
        assert_eq!(node.restarted().verified_range(), range);
        assert!(!node.has("2.log"));
    }
}

#[test]
fn a_log_without_a_replication_position_keeps_no_old_segments_for_replicas() {
    let mut node = Node::start(MemoryDisk::default());
    node.write(20);
    node.snapshot();
    assert_eq!(node.journal.backlog(), None);
    assert!(!node.has("1.log") && !node.has("2.log") && !node.has("3.backlog"));
}

#[test]
fn a_superseded_segment_is_removed_once_the_trimmed_backlog_no_longer_needs_it() {
    for (limit_bytes, reserve, is_kept) in [
        (3500, None, true),
        (1500, None, false),
        (1500, Some((15, 2000)), true),
        (1500, Some((15, 100)), false),
        (1500, Some((25, 2000)), false),
    ] {
        let mut node = Node::with_superseded_segment();
        node.journal.trim_backlog(limit_bytes, reserve);
        node.drain();
        let (first, _) = node.verified_range().unwrap();
        let most_bytes = limit_bytes + reserve.map_or(0, |(_, bytes)| bytes);
        assert!(node.journal.backlog().unwrap().bytes <= most_bytes);
        assert_eq!(
            [first <= 15, node.has("2.log"), node.has("3.backlog")],
            [is_kept; 3],
            "{limit_bytes}, {reserve:?}"
        );
    }
}

#[test]
fn superseded_segments_are_deleted_before_a_full_disk_refuses_writes() {
    let mut node = Node::with_superseded_segment();
    let full = DiskFault::from(io::Error::from(io::ErrorKind::StorageFull));
    node.append(&entry(41));
    for (now, fault) in [(NOW, None), (NOW + RETRY_AFTER, Some(&full))] {
        let write = node.journal.poll_operation(now).unwrap();
        node.journal.handle_done(write.task, Err(full.clone()), now);
        node.drain();
        assert_eq!(node.journal.fault(), fault);
        assert!(!node.has("2.log"));
    }
    assert_eq!(node.restarted().verified_range(), Some((21, 40)));
}

#[test]
fn damage_in_a_segment_kept_only_for_replicas_fails_backlog_reads_but_not_startup() {
    let (whole, name) = (Node::with_superseded_segment(), "1.shard-0.2.log");
    let bytes = &whole.disk.files[name];
    let mut versions = vec![None];
    for at in (200..bytes.len()).step_by(7) {
        let mut flipped = bytes.clone();
        flipped[at] ^= 0x40;
        versions.extend([Some(flipped), Some(bytes[..at].to_vec())]);
    }
    for version in versions {
        let mut disk = whole.disk.clone();
        disk.files.remove(name);
        disk.files
            .extend(version.map(|bytes| (name.to_owned(), bytes)));
        assert!(
            Node::start(disk)
                .read(1, 300)
                .unwrap_err()
                .starts_with(name)
        );
    }
}

#[test]
fn a_bad_backlog_index_file_loses_only_the_backlog_from_before_the_snapshot() {
    let (whole, name) = (Node::with_superseded_segment(), "1.shard-0.3.backlog");
    let mut other = Node::start(MemoryDisk::default());
    other.journal.append_position(NOW, 1, &position(2, 0));
    other.write(20);
    other.snapshot();
    for bytes in [&[], &whole.disk.files[name][1..], &other.disk.files[name]] {
        let mut disk = whole.disk.clone();
        disk.files.insert(name.into(), bytes.to_vec());
        let mut node = Node::start(disk);
        assert_eq!(node.verified_range(), Some((21, 40)));
        assert!(!node.has("2.log") && !node.has("3.backlog"));
    }
}

#[test]
fn a_kill_at_any_step_of_a_snapshot_keeps_the_backlog() {
    for changes in 0.. {
        let mut node = Node::with_superseded_segment();
        node.disk.changes_left = Some(changes);
        node.snapshot();
        let mut restarted = node.restarted();
        assert_eq!(restarted.verified_range(), Some((1, 40)), "{changes}");
        assert_ne!(restarted.has("3.backlog"), restarted.has("4.backlog"));
        if node.disk.changes_left != Some(0) {
            break;
        }
    }
}

#[test]
fn a_rollback_removes_the_entries_of_an_unfinished_full_sync_from_the_backlog() {
    let mut node = Node::with_superseded_segment();
    let checkpoint = Checkpoint(vec![node.journal.pin()]);
    node.journal.write_checkpoint(&checkpoint);
    node.journal.append_position(NOW, 1, &position(2, 100));
    for _ in 0..2 {
        node.write(10);
        node.snapshot();
    }
    // The full sync may move the segment written before it to `kevy.replaced.*`, so the backlog begins after that segment.
    assert!(node.verified_range().unwrap().0 > 110);
    let mut node = node.restarted();
    assert_eq!(node.verified_range(), Some((21, 40)));
    assert!(!node.has("5.backlog"));
}

#[test]
fn a_repair_keeps_the_backlog_up_to_the_truncation_point() {
    let mut disk = Node::with_superseded_segment().restarted().disk;
    disk.files.get_mut("1.shard-0.3.log").unwrap()[1000] ^= 1;
    let inspection = at_once(inspect_directory(&mut disk, &mut |_| {})).unwrap();
    let plan = at_once(plan_repair(&mut disk, &inspection, 1)).unwrap();
    at_once(cut_log(&mut disk, &inspection, &plan.cuts[0], 9)).unwrap();
    let range = Node::start(disk).verified_range();
    assert!(matches!(range, Some((1, 21..=30))), "{range:?}");
}
