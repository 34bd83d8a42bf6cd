//! Tests of the change to a prepared segment, with a crash after each of its steps.

use super::*;
use crate::memory_disk::MemoryDisk;
use crate::{
    Disk, DiskFault, DiskOperation, DiskTask, Opener, RETRY_AFTER, SyncPolicy, at_once,
    load_directory, open_directory,
};
use kevy_proto::log::push_effects;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::Now;

const OLD: &str = "1.shard-0.2.log";
const NEW: &str = "1.shard-0.3.log";

fn opener() -> Opener {
    Opener {
        run: 1,
        seed: 1,
        now: Now::default(),
    }
}

/// A journal on a disk that knows what is durable.
struct Server {
    journal: Journal,
    disk: MemoryDisk,
    durable: MemoryDisk,
    /// The end of each entry, which sets one new key.
    ends: Vec<u64>,
    now: Instant,
}

impl Server {
    /// Starts a server whose segment is long and has a spare, and whose last entry is not synced.
    fn with_spare() -> Self {
        let (mut disk, now) = (MemoryDisk::default(), Instant::default());
        let config = at_once(open_directory(&mut disk, &opener())).unwrap();
        let mut server = Self {
            journal: Journal::starting_at(config, SyncPolicy::Never, 0, 0, now),
            durable: disk.clone(),
            disk,
            ends: Vec::new(),
            now,
        };
        server.journal.reserve_segment(true);
        server.run();
        assert!(server.journal.has_prepared_segment());
        server.append();
        server.run();
        server
    }

    /// As [`Server::with_spare`], but under `always`, and with zeros after the last frame.
    fn with_zeros() -> Self {
        let mut server = Self::with_spare();
        server.journal.set_policy(SyncPolicy::Always);
        while !server.disk.files[OLD].ends_with(&[0; 4000]) {
            server.append();
            server.run();
        }
        server
    }

    fn append(&mut self) {
        let key = self.ends.len().to_string();
        let request = RequestBuffer::from_slices([b"SET", key.as_bytes(), b"1"]);
        let push = |out: &mut _| push_effects(out, [request.args()].into_iter());
        self.journal.append(self.now, 1, push);
        self.ends.push(self.journal.end());
    }

    fn perform(&mut self, DiskOperation { task, file, action }: DiskOperation) {
        let is_durable = matches!(
            action,
            DiskAction::Sync | DiskAction::Replace(_) | DiskAction::Cut { .. }
        );
        let result = at_once(self.disk.perform(&file, action));
        if is_durable {
            let content = self.disk.files[&*file].clone();
            self.durable.files.insert(file.to_string(), content);
        }
        self.journal.handle_done(task, result, self.now);
    }

    fn step(&mut self) -> bool {
        let operation = self.journal.poll_operation(self.now);
        operation.map(|next| self.perform(next)).is_some()
    }

    fn run(&mut self) {
        while self.step() {}
    }

    fn roll(&mut self) {
        self.journal.reserve_segment(false);
        self.journal.roll();
    }

    fn entries_before(&self, position: u64) -> usize {
        self.ends.iter().filter(|end| **end <= position).count()
    }

    /// Checks what a kill leaves, and a power loss that takes the unsynced part of either segment or of both.
    fn check_crashes(&self) {
        assert!(recover(self.disk.clone()) >= self.entries_before(self.journal.written()));
        for lost in [&[OLD][..], &[NEW], &[OLD, NEW]] {
            let mut disk = self.disk.clone();
            for name in lost {
                let content = self.durable.files[*name].clone();
                disk.files.insert((*name).into(), content);
            }
            assert!(recover(disk) >= self.entries_before(self.journal.synced()));
        }
    }
}

/// Opens and loads `disk`, checks that its keys are a prefix of those written, and returns their number.
fn recover(mut disk: MemoryDisk) -> usize {
    at_once(open_directory(&mut disk, &opener())).unwrap();
    let keys = at_once(load_directory(&mut disk, &opener())).unwrap();
    let count = keys[0].len();
    let number = |key: &[u8]| str::from_utf8(key).unwrap().parse::<usize>().unwrap();
    assert!(keys[0].iter().all(|entry| number(entry.key()) < count));
    count
}

#[test]
fn writes_go_on_in_a_prepared_segment_while_a_sync_is_running() {
    let mut server = Server::with_spare();
    server.roll();
    let mut syncs = Vec::new();
    for _ in 0..3 {
        server.append();
        while let Some(operation) = server.journal.poll_operation(server.now) {
            if operation.task == DiskTask::LogSync {
                syncs.push(operation);
            } else {
                server.perform(operation);
            }
        }
        assert_eq!(server.journal.written(), server.journal.end());
    }
    assert_eq!(syncs.len(), 1);
    assert_eq!(&*syncs[0].file, OLD);
    assert_eq!(recover(server.disk.clone()), 4);
    server.perform(syncs.remove(0));
    server.run();
    assert_eq!(server.journal.synced(), server.journal.end());
    let manifest = &server.durable.files["1.shard-0.manifest"];
    assert!(manifest.starts_with(b"kevy shard 1\nshard 0 of 1\nsegments 1 to 3\ncrc"));
}

#[test]
fn a_crash_after_any_step_of_the_change_leaves_a_prefix_with_all_that_was_promised() {
    for appends in [0, 1, 3, 9] {
        let mut server = Server::with_spare();
        server.check_crashes();
        server.roll();
        for step in 0.. {
            if step < appends {
                server.append();
            }
            if !server.step() {
                break;
            }
            server.check_crashes();
        }
        assert_eq!(server.journal.config().manifest.segments, (1, 3));
    }
}

#[test]
fn a_segment_loses_its_zeros_before_the_next_one_is_written() {
    for (has_spare, appends) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let mut server = Server::with_zeros();
        server.check_crashes();
        if !has_spare {
            server.journal.spare = Spare::Failed;
        }
        (0..appends).for_each(|_| server.append());
        server.roll();
        let length = 64 + server.journal.end() as usize;
        server.append();
        while server.step() {
            let is_truncated = server.durable.files[OLD].len() == length;
            assert!(is_truncated || server.disk.files[NEW].is_empty());
            server.check_crashes();
        }
        assert_eq!(server.journal.config().manifest.segments, (1, 3));
        assert_eq!(recover(server.durable), server.ends.len());
    }
}

#[test]
fn a_failed_truncation_is_repeated() {
    let mut server = Server::with_zeros();
    server.roll();
    server.append();
    let cut = server.journal.poll_operation(server.now).unwrap();
    assert!(matches!(cut.action, DiskAction::Cut { .. }));
    assert_eq!(
        (
            server.journal.poll_operation(server.now),
            server.journal.deadline()
        ),
        (None, None)
    );
    let fault = DiskFault::from(std::io::Error::other("simulated"));
    (server.journal).handle_done(cut.task, Err(fault), server.now);
    server.now = server.now + RETRY_AFTER;
    assert_eq!(server.journal.poll_operation(server.now), Some(cut.clone()));
    server.perform(cut);
    server.run();
    assert_eq!(
        (server.journal.fault(), recover(server.durable)),
        (None, server.ends.len())
    );
}

#[test]
fn a_failed_sync_of_either_segment_is_followed_by_writing_it_again() {
    for failing in [OLD, NEW] {
        let mut server = Server::with_spare();
        server.roll();
        server.append();
        while let Some(operation) = server.journal.poll_operation(server.now) {
            if (operation.task, &*operation.file) == (DiskTask::LogSync, failing) {
                let fault = DiskFault::from(std::io::Error::other("simulated"));
                (server.journal).handle_done(operation.task, Err(fault), server.now);
                let content = server.durable.files[failing].clone();
                server.disk.files.insert(failing.into(), content);
            } else {
                server.perform(operation);
            }
        }
        assert!(server.journal.fault().is_some());
        server.now = server.now + RETRY_AFTER;
        server.run();
        assert_eq!((server.journal.fault(), recover(server.durable)), (None, 2));
    }
}

/// A server that has synced the old segment, and then written a frame to the new one, which is not listed.
fn before_listing() -> Server {
    let mut server = Server::with_spare();
    server.roll();
    while server.journal.synced() < server.journal.end() {
        server.step();
    }
    server.append();
    while server.journal.written() < server.journal.end() {
        server.step();
    }
    server
}

#[test]
fn a_gap_that_the_announced_segment_records_as_durable_is_damage() {
    for (name, at) in [(OLD, 100), (OLD, 20)] {
        let mut disk = before_listing().disk;
        disk.files.get_mut(name).unwrap()[at] ^= 1;
        at_once(open_directory(&mut disk, &opener())).unwrap();
        let fault = at_once(load_directory(&mut disk, &opener())).unwrap_err();
        assert!(fault.is_damage() && disk.files.contains_key(NEW), "{fault}");
    }
}

#[test]
fn an_announced_segment_after_a_torn_tail_is_saved() {
    let mut server = Server::with_spare();
    server.roll();
    server.append();
    while server.journal.written() < server.journal.end() {
        server.step();
    }
    let mut disk = server.disk;
    disk.files.get_mut(OLD).unwrap().truncate(80);
    let content = disk.files[NEW].clone();
    at_once(open_directory(&mut disk, &opener())).unwrap();
    assert_eq!(disk.files[&format!("{NEW}.torn-0")], content);
    assert_eq!(recover(disk), 0);
}

#[test]
fn a_log_whose_spare_cannot_be_prepared_rolls_without_one() {
    let mut server = Server::with_spare();
    server.roll();
    server.run();
    server.journal.reserve_segment(true);
    let create = server.journal.poll_operation(server.now).unwrap();
    let fault = DiskFault::from(std::io::Error::other("simulated"));
    (server.journal).handle_done(create.task, Err(fault), server.now);
    assert!(server.journal.has_prepared_segment() && server.journal.fault().is_none());
    server.roll();
    server.append();
    server.run();
    assert_eq!(server.journal.config().manifest.segments, (1, 4));
    assert_eq!(recover(server.disk), 2);
}
