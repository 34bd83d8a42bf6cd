//! Gives all keys from a snapshot file. Its effects hold the state at a known offset, from which the log goes on.

use super::batch::{Event, Verdict};
use super::{Batch, Horizon, Obstacle, Pending, Reader};
use crate::history::reader::FrameReader;
use crate::history::{Changes, Name};
use crate::pieces::Joiner;
use crate::{Disk, LoadReason};
use kevy_proto::changes::{Cursor, LogCursor, SnapshotCursor};
use kevy_proto::log::{Entry, EntryFault};
use kevy_proto::replication::Position;
use std::collections::VecDeque;

/// A place in a snapshot.
pub(super) struct SnapshotFile {
    frames: FrameReader,
    joiner: Joiner,
    /// The replication position of the keys, and when they had it.
    state: Position,
    time: u64,
    /// The entries from the cursor's frame that the reader has not got whole, and how many effects came before them there.
    pending: VecDeque<Pending>,
    passed: u64,
    has_ended: bool,
}

impl SnapshotFile {
    /// Opens a snapshot, and reads its first frame, which has no keys.
    async fn open(disk: &mut impl Disk, name: Name) -> Result<Self, Obstacle> {
        let mut file = Self {
            frames: FrameReader::open(disk, name).await?,
            joiner: Joiner::default(),
            state: Position::doubtful(),
            time: 0,
            pending: VecDeque::new(),
            passed: 0,
            has_ended: false,
        };
        file.read_frame(disk).await?;
        // An import or an earlier release may have written the file without a stamp.
        let stamp = file.joiner.stamp.filter(|_| file.pending.is_empty());
        file.time = stamp.ok_or(Obstacle::Gone)?.time;
        Ok(file)
    }

    /// Decodes the next frame, and those that hold the rest of its last entry.
    async fn read_frame(&mut self, disk: &mut impl Disk) -> Result<(), Obstacle> {
        loop {
            let frame = self.frames.next(disk).await?.ok_or(Obstacle::Gone)?;
            let read = self.joiner.read(frame.entries, |entry| {
                if let Entry::Effects(requests) = entry {
                    self.pending.push_back(Pending::of(requests));
                } else if let Entry::Position(position) = entry {
                    self.state = position.clone();
                }
                self.has_ended |= matches!(entry, Entry::SnapshotEnd { .. });
                Ok::<_, EntryFault>(())
            });
            read.map_err(|fault| self.frames.fault(LoadReason::Entry(fault)))?;
            if !self.joiner.is_joining() {
                return Ok(());
            }
        }
    }

    /// The place in the log that follows the keys, if they are part of the server's committed history.
    fn end(&self, horizon: &Horizon) -> Result<LogCursor, Obstacle> {
        let Position { history, offset } = &self.state;
        let is_ancestor =
            !history.is_unknown() && horizon.history.contains(horizon.last, history, *offset);
        let end = LogCursor::after(&horizon.history, *offset).filter(|_| is_ancestor);
        match end {
            Some(_) if *offset > horizon.committed => Err(Obstacle::Uncommitted(*offset)),
            end => end.ok_or(Obstacle::Gone),
        }
    }
}

impl Reader {
    /// Adds the events of a snapshot to `batch`. A reader that cannot go on in its snapshot begins again with the newest.
    pub(super) async fn read_snapshot(
        &mut self,
        disk: &mut impl Disk,
        horizon: &Horizon,
        batch: &mut Batch,
    ) -> Result<(), Obstacle> {
        let newest = horizon.head.snapshot;
        loop {
            let is_new = self.cursor == Cursor::Start;
            if is_new && newest < horizon.oldest_snapshot {
                return Err(Obstacle::NeedsSnapshot(horizon.oldest_snapshot));
            }
            let obstacle = match self.read_keys(disk, horizon, batch).await {
                Err(obstacle) if obstacle.is_lasting() => obstacle,
                read => return read,
            };
            let is_newest = matches!(self.cursor, Cursor::Snapshot(at) if at.number == newest);
            self.cursor = Cursor::Start;
            if is_new || (is_newest && matches!(obstacle, Obstacle::Fault(_))) {
                return Err(Obstacle::NeedsSnapshot(newest + 1));
            }
        }
    }

    async fn read_keys(
        &mut self,
        disk: &mut impl Disk,
        horizon: &Horizon,
        batch: &mut Batch,
    ) -> Result<(), Obstacle> {
        let (mut file, mut at) = self.open_snapshot(disk, horizon).await?;
        let end = file.end(horizon)?;
        self.reached = Some((end.offset, file.time));
        if self.cursor == Cursor::Start {
            batch.push_reset(file.time);
        }
        self.cursor = Cursor::Snapshot(at);
        while !batch.is_full() {
            if let Some(entry) = file.pending.front() {
                let count = take_entry(entry, (file.passed, file.time), &mut at, batch);
                if let Some(count) = count {
                    file.passed += count;
                    file.pending.pop_front();
                }
            } else if file.has_ended {
                self.cursor = Cursor::Log(end);
                return Ok(());
            } else {
                if file.passed > 0 {
                    (at.position, at.effects, file.passed) = (file.frames.position, 0, 0);
                }
                file.read_frame(disk).await?;
            }
            self.cursor = Cursor::Snapshot(at);
        }
        self.snapshot = Some(file);
        Ok(())
    }

    /// The file at the cursor, or the beginning of the newest one.
    async fn open_snapshot(
        &mut self,
        disk: &mut impl Disk,
        horizon: &Horizon,
    ) -> Result<(SnapshotFile, SnapshotCursor), Obstacle> {
        let name = |number| Name::snapshot(horizon.head.generation, number);
        match (self.cursor, self.snapshot.take()) {
            (Cursor::Snapshot(at), Some(file)) => Ok((file, at)),
            (Cursor::Snapshot(at), None) => {
                let mut file = SnapshotFile::open(disk, name(at.number)).await?;
                if file.frames.header.run != at.run || at.position < file.frames.position {
                    return Err(Obstacle::Gone);
                }
                file.frames.seek(at.position);
                Ok((file, at))
            }
            (Cursor::Now | Cursor::Start | Cursor::Log(_), _) => {
                let file = SnapshotFile::open(disk, name(horizon.head.snapshot)).await?;
                let at = SnapshotCursor {
                    run: file.frames.header.run,
                    number: horizon.head.snapshot,
                    position: file.frames.position,
                    effects: 0,
                };
                Ok((file, at))
            }
        }
    }
}

/// Adds the events of an entry that follows `passed` effects of the cursor's frame, and moves the cursor. Returns how many effects the
/// entry has, unless the batch has filled up first.
fn take_entry(
    entry: &Pending,
    (passed, time): (u64, u64),
    at: &mut SnapshotCursor,
    batch: &mut Batch,
) -> Option<u64> {
    let (changes, mut count) = (Changes::of(&entry.requests()), 0);
    for (effect, ..) in changes.iter() {
        count += 1;
        if passed + count <= at.effects {
            continue;
        }
        if batch.is_full() {
            return None;
        }
        // A snapshot has no transactions, so a batch may end after any effect.
        batch.begin_entry(effect.iter().map(<[u8]>::len).sum());
        if let Verdict::Show(effect) = batch.selection().judge(effect) {
            let event = Event {
                id: None,
                time,
                cause: "snapshot",
                sent: None,
                effect,
            };
            batch.push(Cursor::Snapshot(*at), &event);
        }
        at.effects += 1;
    }
    Some(count)
}
