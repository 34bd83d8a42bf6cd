//! Finds the entry after a cursor in the segments, and goes on from there.

use super::batch::{Event, Verdict};
use super::{Batch, Horizon, Obstacle, Pending, Reader};
use crate::clients::KnownClients;
use crate::counting::Counting;
use crate::history::reader::FrameReader;
use crate::history::{Changes, Head, Name};
use crate::pieces::Joiner;
use crate::{Disk, LoadReason};
use kevy_proto::changes::{Cursor, LogCursor};
use kevy_proto::log::units::Units;
use kevy_proto::log::{Entry, EntryFault};
use kevy_proto::replication::HistoryId;
use std::collections::VecDeque;

/// A place in the segments.
pub(super) struct LogFiles {
    segment: u64,
    frames: FrameReader,
    joiner: Joiner,
    counting: Counting,
    /// The entries of the last frame that the reader has not got whole.
    pending: VecDeque<Logged>,
    /// The offset in the first known position that was read.
    first_offset: Option<u64>,
    has_entries: bool,
}

struct Logged {
    branch: HistoryId,
    offset: u64,
    time: u64,
    entry: Pending,
}

impl LogFiles {
    async fn open(disk: &mut impl Disk, head: Head, segment: u64) -> Result<Self, Obstacle> {
        let mut frames = FrameReader::open(disk, Name::segment(head.generation, segment)).await?;
        frames.end_at(head.position);
        Ok(Self {
            segment,
            frames,
            joiner: Joiner::default(),
            counting: Counting::default(),
            pending: VecDeque::new(),
            first_offset: None,
            has_entries: false,
        })
    }

    /// Opens the newest segment that begins before the entry at `wanted`. With `changes yes`, a position precedes the first entry of each.
    async fn find(
        disk: &mut impl Disk,
        head: Head,
        wanted: u64,
        clients: &mut KnownClients,
    ) -> Result<Self, Obstacle> {
        for segment in (1..=head.segment).rev() {
            let mut files = Self::open(disk, head, segment).await?;
            while files.first_offset.is_none() && files.read_frame(disk, wanted, clients).await? {}
            match files.first_offset {
                Some(offset) if offset < wanted => return Ok(files),
                None if files.has_entries => break,
                Some(_) | None => {}
            }
        }
        Err(Obstacle::Gone)
    }

    /// Decodes the segment's next frame, and keeps its entries from `wanted` on. Returns false if there is none.
    async fn read_frame(
        &mut self,
        disk: &mut impl Disk,
        wanted: u64,
        clients: &mut KnownClients,
    ) -> Result<bool, Obstacle> {
        let Some(frame) = self.frames.next(disk).await? else {
            return Ok(false);
        };
        let time = frame.time();
        let read = self.joiner.read(frame.entries, |entry| {
            if let Entry::Position(position) = entry {
                self.counting.restart(position);
                let offset = (!position.history.is_unknown()).then_some(position.offset);
                self.first_offset = self.first_offset.or(offset);
            } else if let Entry::Effects(requests) = entry {
                self.has_entries = true;
                self.counting.count(true, false, false);
                Units::find(requests).inspect(|label| clients.note(label));
                // An entry without a known position is skipped. If the reader needs it, the next one has the wrong offset.
                if let Some(position) = self.counting.position().filter(|it| it.offset >= wanted)
                    && let Some(branch) = position.history.branch_of_entry(position.offset)
                {
                    self.pending.push_back(Logged {
                        branch: branch.id,
                        offset: position.offset,
                        time,
                        entry: Pending::of(requests),
                    });
                }
            }
            Ok::<_, EntryFault>(())
        });
        read.map_err(|fault| self.frames.fault(LoadReason::Entry(fault)))?;
        Ok(true)
    }

    /// Reads on until an entry from `wanted` on is pending.
    async fn fill(
        &mut self,
        disk: &mut impl Disk,
        head: Head,
        wanted: u64,
        clients: &mut KnownClients,
    ) -> Result<(), Obstacle> {
        while self.pending.is_empty() {
            if self.read_frame(disk, wanted, clients).await? {
                continue;
            }
            if self.segment >= head.segment {
                return Err(Obstacle::Gone);
            }
            let next = Self::open(disk, head, self.segment + 1).await?;
            if next.frames.position != self.frames.position {
                return Err(Obstacle::Gone);
            }
            (self.segment, self.frames) = (next.segment, next.frames);
        }
        Ok(())
    }
}

impl Reader {
    /// Adds the events of committed entries to `batch`. After a failure, the next call looks for the cursor anew.
    pub(super) async fn read_log(
        &mut self,
        disk: &mut impl Disk,
        horizon: &Horizon,
        batch: &mut Batch,
    ) -> Result<(), Obstacle> {
        let (head, mut open) = (horizon.head, self.log.take());
        if let Some(files) = &mut open {
            files.frames.end_at(head.position);
        }
        while let Cursor::Log(at) = self.cursor
            && let wanted = at.next_offset()
            && wanted <= horizon.committed
            && !batch.is_full()
        {
            let files = match &mut open {
                Some(files) => files,
                None => open.insert(LogFiles::find(disk, head, wanted, &mut self.clients).await?),
            };
            files.fill(disk, head, wanted, &mut self.clients).await?;
            // The files may have entries that a failover has undone, and then a full sync in place of the right ones.
            let (logged, branch) = (&files.pending[0], horizon.history.branch_of_entry(wanted));
            if (logged.offset, Some(logged.branch)) != (wanted, branch.map(|it| it.id)) {
                return Err(Obstacle::Gone);
            }
            if !self.take_entry(logged, files.segment, at, batch)? {
                break;
            }
            files.pending.pop_front();
        }
        self.log = open;
        Ok(())
    }

    /// Adds the events of the entry after `at`, which lies in `segment`. Returns false if some are left for the next batch.
    fn take_entry(
        &mut self,
        logged: &Logged,
        segment: u64,
        at: LogCursor,
        batch: &mut Batch,
    ) -> Result<bool, Obstacle> {
        let changes = Changes::of(&logged.entry.requests());
        let mut selected = Vec::new();
        let skipped = usize::try_from(at.effects.unwrap_or(0)).unwrap_or(usize::MAX);
        for (index, (effect, cause, unit)) in (0..).zip(changes.iter()).skip(skipped) {
            match batch.selection().judge(effect) {
                Verdict::Show(effect) => selected.push((index, effect, cause, unit.run)),
                Verdict::Skip => {}
                Verdict::Dependent => return Err(Obstacle::Dependent(segment)),
                Verdict::Reset if !batch.is_empty() => return Ok(false),
                Verdict::Reset => {
                    self.cursor = Cursor::Start;
                    return Err(Obstacle::NeedsSnapshot(segment + 1));
                }
            }
        }
        let within = |effects| {
            Cursor::Log(LogCursor {
                branch: logged.branch,
                offset: logged.offset,
                effects,
            })
        };
        let server = changes.label().map_or(0, |label| label.server());
        batch.begin_entry(logged.entry.bytes.len());
        for (index, effect, cause, run) in selected {
            if !batch.is_entry_empty() {
                self.cursor = within(Some(index));
            }
            if !batch.has_room_in_entry() {
                return Ok(false);
            }
            let is_sent = run.client > 0 && cause.is_requested();
            let client = (server, run.client);
            batch.push(
                self.cursor,
                &Event {
                    id: Some((logged.offset, index)),
                    time: logged.time,
                    cause: cause.name().unwrap_or("command"),
                    sent: is_sent.then_some((run.command, client, &self.clients)),
                    effect,
                },
            );
        }
        (self.cursor, self.reached) = (within(None), Some((logged.offset, logged.time)));
        Ok(true)
    }
}
