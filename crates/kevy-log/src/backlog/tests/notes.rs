//! Tests the log entries (`Note`) in which a member records its position in each scope.

use super::{NOW, Node, entry, position};
use crate::memory_disk::MemoryDisk;
use crate::{BacklogReader, Disk, at_once};
use kevy_proto::domain::{Contents, Copies, History, Note, Position, Regions, Shape};

const SHAPE: Shape = Shape(7);

fn record(offset: u64) -> (Shape, Position) {
    (
        SHAPE,
        Position {
            term: 1,
            offset,
            branch: 9,
        },
    )
}

impl Node {
    fn member() -> Self {
        let mut node = Self::start(MemoryDisk::default());
        node.journal.append_position(NOW, 1, &position(1, 0));
        let contents = Contents::Whole(History::new(record(0).1, Vec::new()));
        node.note(&Note::All(Copies(vec![(
            SHAPE,
            Regions::uniform(&"a:".into(), contents),
        )])));
        node
    }

    /// Logs the scope metadata `note` in a frame of its own, as happens when a long entry follows it.
    fn note(&mut self, note: &Note) {
        self.journal.append_note(NOW, 1, note);
        self.drain();
    }

    fn write_record(&mut self, offset: u64) {
        self.note(&Note::Records(vec![record(offset)]));
        self.write(1);
    }

    fn last_record(&self) -> Option<u64> {
        Some(
            self.journal.copies()?.0[0]
                .1
                .only()?
                .history()?
                .position()
                .offset,
        )
    }

    fn records_from(&mut self, from: u64) -> Vec<Vec<(Shape, Position)>> {
        let (mut reader, mut all) = (BacklogReader::default(), Vec::new());
        while let Some(read) = reader.poll(&self.journal, from + all.len() as u64, 70) {
            let result = at_once(self.disk.perform(&read.file, read.action));
            let handled = reader.handle_noted(result, |offset, records, payload| {
                assert_eq!(payload, entry(offset));
                all.extend((offset >= from).then(|| records.to_vec()));
            });
            handled.unwrap();
        }
        all
    }
}

/// A scope position is the replication offset of one key prefix, which a member logs along with its writes.
#[test]
fn scope_positions_survive_snapshots_and_restarts_without_writes() {
    let mut node = Node::member();
    for offset in 1..=3 {
        node.write_record(offset);
        node = node.restarted();
        node.snapshot();
        assert_eq!(node.restarted().last_record(), Some(offset));
    }
    let partial = Regions::uniform(&"a:".into(), Contents::Partial);
    node.note(&Note::One(SHAPE, partial.clone()));
    assert_eq!(
        node.restarted().journal.copies(),
        Some(&Copies(vec![(SHAPE, partial)]))
    );
}

/// A scope position is the replication offset of one key prefix, which a member logs along with its writes.
#[test]
fn the_scope_position_of_a_lost_write_is_not_attached_to_a_write_after_the_restart() {
    let mut node = Node::member();
    node.write_record(1);
    node.note(&Note::Records(vec![record(2)]));
    node = node.restarted();
    assert_eq!(node.last_record(), Some(1));
    node.write(1);
    assert_eq!(node.records_from(1), [vec![record(1)], vec![]]);
    assert_eq!(node.restarted().journal.copies(), None);
    node.snapshot();
    assert_eq!(node.restarted().journal.copies(), None);
}

/// A scope position is the replication offset of one key prefix, which a member logs along with its writes.
#[test]
fn scope_positions_cleared_in_memory_stay_on_disk_until_the_next_snapshot() {
    let mut node = Node::member();
    node.write_record(1);
    node.journal.forget_copies();
    assert_eq!(node.restarted().last_record(), Some(1));
    node.snapshot();
    assert_eq!(node.restarted().journal.copies(), None);
}

/// A scope position is the replication offset of one key prefix, which a member logs along with its writes.
#[test]
fn backlog_entries_come_with_their_scope_positions_wherever_the_read_starts() {
    let mut node = Node::member();
    for offset in 1..=60 {
        node.write_record(offset);
        if offset == 20 {
            node.snapshot();
        }
    }
    for mut node in [node.restarted(), node] {
        for from in 1..=60 {
            let expected: Vec<_> = (from..=60).map(|offset| vec![record(offset)]).collect();
            assert_eq!(node.records_from(from), expected);
        }
    }
}
