//! Old writes call for a snapshot and leave the backlog, whatever restarts lie in between.

use super::{NOW, Node, entry, position};
use crate::at_once;
use crate::history::{Archive, Limits, Space};
use crate::memory_disk::MemoryDisk;
use kevy_proto::time::UnixMillis;
use std::sync::Arc;
use std::time::Duration;

const MINUTE_MS: u64 = 60_000;

impl Node {
    fn write_at(&mut self, minute: u64) {
        self.journal.count_entry();
        let push = |out: &mut bytes::BytesMut| out.extend_from_slice(&entry(minute));
        self.journal.append(NOW, minute * MINUTE_MS, push);
        self.drain();
    }

    fn is_snapshot_due(&mut self, minute: u64) -> bool {
        let now = UnixMillis((minute * MINUTE_MS).cast_signed());
        self.journal
            .has_write_older_than(Duration::from_hours(1), now)
    }

    /// Lets the backlog expire, and returns its first offset.
    fn first_offset_at(&mut self, minute: u64, limits: Limits) -> Option<u64> {
        let archive = Arc::new(Archive::new(|| {}));
        archive.set_limits(Some(limits));
        self.journal.set_archive(Some(Arc::clone(&archive)));
        at_once(archive.trim(&mut self.disk, |_| 1, Space::UNLIMITED, minute * MINUTE_MS)).unwrap();
        self.journal.expire_backlog();
        self.drain();
        self.journal.backlog().map(|range| range.first)
    }
}

#[test]
fn a_snapshot_is_due_one_period_after_the_first_write_that_it_lacks() {
    let mut node = Node::start(MemoryDisk::default());
    assert_eq!(
        [10, 500].map(|minute| node.is_snapshot_due(minute)),
        [false; 2]
    );
    for minute in [600, 650] {
        node.write_at(minute);
        assert!(!node.is_snapshot_due(minute));
    }
    let mut restarted = node.restarted();
    for node in [&mut node, &mut restarted] {
        assert_eq!(
            [659, 660].map(|minute| node.is_snapshot_due(minute)),
            [false, true]
        );
        node.snapshot();
        assert_eq!(
            [661, 9000].map(|minute| node.is_snapshot_due(minute)),
            [false; 2]
        );
        assert!(!node.restarted().is_snapshot_due(9000));
    }
}

#[test]
fn a_superseded_segment_goes_two_periods_after_its_first_write_unless_the_history_is_pinned() {
    let mut node = Node::start(MemoryDisk::default());
    node.journal.append_position(NOW, 1, &position(1, 0));
    for minute in [600, 660] {
        (0..8).for_each(|_| node.write_at(minute));
        node.snapshot();
    }
    let pinned = Limits {
        seconds: 3600,
        bytes: 0,
        is_pinned: true,
    };
    assert_eq!(node.first_offset_at(9000, pinned), Some(1));
    let off = Limits::default();
    assert_eq!(node.restarted().first_offset_at(719, off), Some(1));
    let first = node.first_offset_at(720, off);
    assert!(first.is_some_and(|first| first > 8), "{first:?}");
    assert!(!node.disk.files.contains_key("1.shard-0.2.log"));
    node = node.restarted();
    assert_eq!(node.first_offset_at(779, off), first);
    assert_eq!(node.first_offset_at(780, off), None);
    assert!(!node.disk.files.contains_key("1.shard-0.3.log"));
}
