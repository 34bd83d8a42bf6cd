//! Tests that recovery and repair of per-shard logs keep a prefix of the writes, without gaps.

use super::sample::{FILES, RUN, UNIX_MS, entries_of, header, set};
use super::{inspect, load, repair};
use crate::memory_disk::MemoryDisk;
use crate::old::prerequisites::Ends;
use crate::pieces::framed;
use crate::{
    DiskAction, LAYOUT_FILE, Layout, Loader, Manifest, SnapshotFile, at_once, plan_repair, run_pass,
};
use bytes::BytesMut;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{self, FileKind, SEGMENT_HEADER_BYTES, SegmentHeader, TransactionPart};

/// Three logs, written frame by frame.
#[derive(Clone, Default)]
struct Logs {
    disk: MemoryDisk,
    run: u64,
    groups: u64,
    epochs: [u64; 3],
}

impl Logs {
    fn new() -> Self {
        let mut logs = Self {
            run: RUN,
            epochs: [1; 3],
            ..Self::default()
        };
        let layout = Layout {
            generation: 1,
            shards: 3,
        };
        logs.disk
            .files
            .insert(LAYOUT_FILE.into(), layout.to_string().into());
        for shard in (0..3).map(ShardId) {
            logs.begin(
                Manifest {
                    shard,
                    shards: 3,
                    snapshot: None,
                    segments: (1, 1),
                },
                0,
            );
        }
        logs
    }

    fn header(&self, kind: FileKind, shard: u16, number: u64, position: u64) -> Vec<u8> {
        SegmentHeader {
            shards: 3,
            run: self.run,
            ..header(kind, shard, number, position)
        }
        .encode()
        .into()
    }

    fn begin(&mut self, manifest: Manifest, position: u64) {
        let (shard, number) = (manifest.shard, manifest.segments.1);
        let header = self.header(FileKind::Log, shard.0, number, position);
        self.disk.files.insert(FILES.segment(shard, number), header);
        self.disk
            .files
            .insert(FILES.manifest(shard), manifest.to_string().into());
    }

    fn manifest(&self, shard: u16) -> Manifest {
        String::from_utf8_lossy(&self.disk.files[&FILES.manifest(ShardId(shard))])
            .parse()
            .unwrap()
    }

    fn file(&mut self, shard: u16) -> &mut Vec<u8> {
        let name = FILES.segment(ShardId(shard), self.manifest(shard).segments.1);
        self.disk.files.get_mut(&name).unwrap()
    }

    fn end(&mut self, shard: u16) -> u64 {
        let file = self.file(shard);
        SegmentHeader::decode(file).unwrap().position + (file.len() - SEGMENT_HEADER_BYTES) as u64
    }

    fn frame(&mut self, shard: u16, push: impl FnOnce(&mut BytesMut)) {
        let (mut entries, end) = (BytesMut::new(), self.end(shard));
        push(&mut entries);
        let frame = framed(end, end, self.epochs[usize::from(shard)], &entries);
        self.file(shard).extend(frame);
    }

    /// Logs a write of `key` that depends on everything in the other shards' logs so far.
    fn write(&mut self, shard: u16, key: &str) {
        let others = (0..3).filter(|other| *other != shard);
        let needs: Vec<_> = others
            .map(|other| (ShardId(other), self.end(other)))
            .collect();
        self.frame(shard, |out| {
            log::push_reached(out, &needs);
            out.extend(entries_of(&[key.into()]));
        });
    }

    /// Logs a write on `shard` and a dependent write on the next shard. The first write never reaches the disk.
    fn write_after_lost(&mut self, shard: u16) {
        let length = self.file(shard).len();
        self.write(shard, &"lost".repeat(100));
        self.write(shard + 1, "orphan");
        self.file(shard).truncate(length);
    }

    fn group(&mut self, shards: [u16; 2], key: &str, is_isolated: bool) {
        self.groups += 1;
        let part = TransactionPart {
            id: TransactionId {
                coordinator: ShardId(0),
                sequence: self.groups,
            },
            settled_below: self.groups,
            participants: shards.map(ShardId).into(),
            epoch: 1 + self.groups,
            is_isolated,
        };
        for shard in shards {
            self.epochs[usize::from(shard)] = part.epoch;
            self.frame(shard, |out| {
                log::push_part(
                    out,
                    &part,
                    [set(&format!("{key}{shard}")).args()].into_iter(),
                );
            });
        }
    }

    /// Corrupts the last frame, and appends another frame that records it as synced.
    fn damage(&mut self, shard: u16) {
        *self.file(shard).last_mut().unwrap() ^= 1;
        self.frame(shard, log::push_earlier_runs_settled);
    }

    /// Replaces a shard's log with a snapshot of one key. Like a replica's snapshot, it ends with a `Reached` entry of replication
    /// offsets. In a log, that kind of entry would list dependencies on other logs instead.
    fn snapshot(&mut self, shard: u16, key: &str) {
        let (position, mut entries) = (self.end(shard), BytesMut::new());
        log::push_snapshot_begin(&mut entries, &self.surveyed(shard).survey().surveyed_runs());
        entries.extend(entries_of(&[key.into()]));
        log::push_reached(&mut entries, &[(ShardId(0), 1 << 40)]);
        log::push_snapshot_end(&mut entries, 1);
        let mut file = self.header(FileKind::Snapshot, shard, 9, position);
        file.extend(framed(position, 0, 0, &entries));
        self.disk
            .files
            .insert(FILES.snapshot(ShardId(shard), 9), file);
        let snapshot = Some(SnapshotFile {
            number: 9,
            position,
        });
        self.begin(
            Manifest {
                snapshot,
                segments: (9, 9),
                ..self.manifest(shard)
            },
            position,
        );
    }

    fn surveyed(&mut self, shard: u16) -> Loader {
        let mut loader = Loader::surveying(FILES, self.manifest(shard));
        at_once(run_pass(
            &mut self.disk,
            &mut loader,
            u64::MAX,
            None,
            |_, _| {},
        ))
        .unwrap();
        loader
    }

    /// Simulates a recovery that is interrupted after the first `count` shards have recorded the end positions of all logs.
    fn restart(&mut self, count: u16) {
        let surveys = [0, 1, 2].map(|shard| self.surveyed(shard).survey().clone());
        let ends: Option<Ends> = crate::old::survey::short_ends(&surveys);
        self.run += 1;
        for shard in 0..count {
            let (mut manifest, end) = (self.manifest(shard), self.end(shard));
            manifest.segments.1 += 1;
            self.begin(manifest, end);
            if let Some(ends) = &ends {
                self.frame(shard, |out| ends.encode(out));
            }
            if count == 3 {
                self.frame(shard, log::push_earlier_runs_settled);
            }
        }
    }

    #[track_caller]
    fn expect(&self, keys: &str, rolled_back: u64) {
        assert_eq!(Vec::from_iter(load(&self.disk).unwrap()).join(" "), keys);
        assert_eq!(inspect(&self.disk).skipped_entries, rolled_back);
    }

    /// Checks that, wherever a repair is interrupted, a second repair leaves exactly `keys`.
    #[track_caller]
    fn expect_repair(&mut self, keys: &str, later_snapshots: &[ShardId]) {
        let inspection = inspect(&self.disk);
        let plan = at_once(plan_repair(&mut self.disk, &inspection, UNIX_MS)).unwrap();
        assert_eq!(plan.later_snapshots, later_snapshots);
        let damaged = self.disk.clone();
        for changes in 0..100 {
            self.disk = MemoryDisk {
                changes_left: Some(changes),
                ..damaged.clone()
            };
            let is_done = repair(&mut self.disk).is_ok();
            self.disk.changes_left = None;
            repair(&mut self.disk).unwrap();
            self.expect(keys, 0);
            if is_done {
                return;
            }
        }
        panic!("the repair does not end");
    }
}

#[test]
fn only_writes_that_depend_on_a_lost_write_are_rolled_back() {
    let mut logs = Logs::new();
    logs.write(0, "a");
    logs.write(1, "b");
    logs.expect("a b", 0);
    logs.write_after_lost(0);
    logs.expect("a b", 1);
}

#[test]
fn a_transaction_is_rolled_back_whole_if_one_part_depends_on_a_lost_write() {
    let mut logs = Logs::new();
    logs.write_after_lost(0);
    logs.group([1, 2], "g", false);
    logs.expect("", 3);
}

#[test]
fn writes_rolled_back_by_an_interrupted_recovery_stay_rolled_back_and_later_writes_are_kept() {
    let mut logs = Logs::new();
    logs.frame(0, log::push_earlier_runs_settled);
    logs.write(1, "orphan");
    logs.file(0).truncate(SEGMENT_HEADER_BYTES);
    logs.restart(1);
    logs.expect("", 1);
    logs.restart(3);
    logs.write(0, "a");
    logs.write(1, "b");
    logs.expect("a b", 0);
    logs.write_after_lost(0);
    logs.expect("a b", 1);
}

#[test]
fn if_one_log_loses_a_write_after_an_interrupted_recovery_later_writes_in_other_logs_are_dropped() {
    let mut logs = Logs::new();
    logs.write(2, "unsynced");
    logs.write(0, "later");
    logs.write_after_lost(0);
    logs.restart(2);
    logs.file(2).truncate(SEGMENT_HEADER_BYTES);
    logs.expect("", 1);
}

/// A snapshot ends with a `Reached` entry of replication offsets, which recovery must not read as dependencies on other shards' logs.
#[test]
fn replication_offsets_in_a_snapshot_cause_no_rollback() {
    let mut logs = Logs::new();
    logs.snapshot(1, "a");
    logs.group([1, 2], "g", false);
    logs.expect("a g1 g2", 0);
}

#[test]
fn recovery_rewrites_only_the_log_frames_that_may_not_have_been_fsynced() {
    let mut logs = Logs::new();
    logs.write(0, "a");
    let start = logs.file(0).len();
    logs.write(0, "b");
    let (offset, bytes) = (start as u64, logs.file(0)[start..].to_vec().into());
    logs.file(0).extend(b"torn");
    let mut loader = logs.surveyed(0);
    loader.recover(&[]);
    at_once(run_pass(
        &mut logs.disk,
        &mut loader,
        u64::MAX,
        None,
        |_, _| {},
    ))
    .unwrap();
    assert_eq!(
        loader.take_rewrite(),
        Some(DiskAction::Write { offset, bytes })
    );
    assert_eq!(loader.take_rewrite(), None);
}

#[test]
fn a_repair_removes_writes_after_the_damage_and_keeps_earlier_rollbacks() {
    let mut logs = Logs::new();
    logs.write_after_lost(0);
    logs.restart(3);
    logs.write(2, "a");
    logs.snapshot(2, "a");
    logs.write(1, "b");
    logs.write(0, "c");
    logs.write(0, "damaged");
    logs.damage(0);
    logs.write(1, "later");
    logs.write(2, "latest");
    logs.expect_repair("a b c", &[]);
}

#[test]
fn a_damaged_log_is_truncated_earlier_if_it_depends_on_a_write_that_another_log_lost() {
    let mut logs = Logs::new();
    logs.write(2, "a");
    logs.write(0, "damaged");
    logs.write(1, "later");
    logs.damage(0);
    logs.write(1, "latest");
    logs.damage(1);
    logs.expect_repair("a", &[]);
}

#[test]
fn a_repair_rolls_back_dependent_transactions_across_logs() {
    for is_isolated in [false, true] {
        let mut logs = Logs::new();
        logs.group([0, 2], "a", is_isolated);
        logs.snapshot(2, "a2");
        logs.group([0, 1], "b", is_isolated);
        logs.group([1, 2], "c", is_isolated);
        logs.group([1, 2], "d", is_isolated);
        logs.restart(3);
        let first = logs.disk.files.get_mut(&FILES.segment(ShardId(0), 1));
        *first.unwrap().last_mut().unwrap() ^= 1;
        logs.expect_repair("a0 a2", &[]);
    }
}

#[test]
fn repairing_one_shards_log_keeps_the_writes_of_the_others_if_one_has_a_snapshot_newer_than_the_damage()
 {
    let mut logs = Logs::new();
    logs.write(0, &"damaged".repeat(100));
    logs.damage(0);
    logs.write(1, "a");
    logs.snapshot(1, "a");
    logs.write(1, "b");
    logs.write(2, "c");
    logs.expect_repair("a b c", &[ShardId(1)]);
    logs.restart(3);
    logs.write_after_lost(1);
    logs.expect("a b c", 1);
    logs.restart(3);
    logs.expect("a b c", 0);
}

#[test]
fn repair_warns_of_but_keeps_a_snapshot_with_writes_of_a_transaction_that_another_shard_lost() {
    let mut logs = Logs::new();
    logs.frame(2, |out| out.extend(entries_of(&["a".into()])));
    logs.group([0, 1], "g", false);
    logs.snapshot(1, "g1");
    logs.damage(0);
    logs.expect_repair("a g1", &[ShardId(1)]);
}

#[test]
fn a_log_that_lacks_parts_of_durable_transactions_is_damaged_until_repaired() {
    for later_groups in 2..5 {
        let mut logs = Logs::new();
        logs.group([0, 1], "a", false);
        let length = logs.file(0).len();
        for _ in 0..later_groups {
            logs.write(1, "b");
            logs.group([0, 1], "lost", false);
        }
        logs.file(0).truncate(length);
        assert!(load(&logs.disk).is_err() && !inspect(&logs.disk).is_whole());
        logs.expect_repair("a0 a1 b", &[]);
    }
}
