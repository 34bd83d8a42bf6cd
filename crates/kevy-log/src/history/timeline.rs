//! Scans all segments to find the time ranges that can be restored, and the log position of a requested restore point.
//!
//! The position of a command, transaction or script is that of its frame, plus the number of those before it in that frame. A restore
//! takes an entry whole or not at all, so it stops before the entry that has the requested position.

use super::changes::Positions;
use super::reader::FrameReader;
use super::{Form, Listing, Name};
use crate::pieces::Joiner;
use crate::{DirectoryFault, Disk, LoadReason};
use kevy_proto::domain::{Note, Position, Shape};
use kevy_proto::log::{Entries, Entry, Frame, FrameFault, Item, LOAD_LABELS, Requests, is_label};

/// Backward clock steps of up to this many milliseconds are ignored, because threads read the clock at slightly different times.
const CLOCK_SLACK_MS: u64 = 1000;

/// The target of a point-in-time restore: a time or a log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// After everything that was logged up to this Unix millisecond.
    Until(u64),
    /// Before the entry at this position.
    Before(u64),
    /// Before the entry that has this position in a scope's replication stream.
    BeforeRecord(Shape, Position),
}

/// The positions of a log entry in the replication streams of the scopes that it changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Records {
    /// There are none for a change of functions or indexes, and for the steps of a full sync.
    pub positions: Vec<(Shape, Position)>,
    /// The server made the entry itself, and did not receive it.
    pub is_own: bool,
}

/// A restore point: the files to replay, and where to stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Consecutive files. Replaying may begin at the first, or at any snapshot.
    pub(super) files: Vec<Name>,
    /// Entries from this position on are left out.
    pub before: u64,
    /// All that was logged up to this time is included.
    pub time: u64,
    /// When the server last logged a write or began a snapshot before this point.
    pub active_at: u64,
    /// The server restarted or resynced right after this point, so another server may have had later writes.
    pub may_be_stale: bool,
    /// The time of the log's last frame, if this point is later. The server may have been down or cut off since.
    pub log_end: Option<u64>,
    /// The scope positions of the entry at `before`, if the server had scopes.
    pub next: Option<Records>,
    /// For each scope and term, the first write that the server made after this point.
    pub later_writes: Vec<(Shape, Position)>,
}

/// A callback that receives each entry's time, position and write commands, and returns whether to continue.
pub type Visit<'a> = dyn FnMut(u64, u64, &Requests<'_>) -> bool + 'a;

/// The restorable time ranges and the restore points that a scan found.
#[derive(Debug, Default)]
pub struct Timeline {
    /// The first and last time of each continuous range. If the log is still open, its range ends at `u64::MAX`.
    pub ranges: Vec<(u64, u64)>,
    /// The restore points that match the requested time or position. There can be several if the clock was set back.
    pub cuts: Vec<Cut>,
    /// The faults found. Each ends a restorable time range, and the next range begins at the next snapshot.
    pub faults: Vec<DirectoryFault>,
    /// How many of `faults` precede the newest restorable time range. Any further fault means that the newest writes cannot be
    /// restored.
    pub earlier_faults: usize,
    /// The time of the last frame or snapshot that can be restored, or 0.
    pub last_time: u64,
    /// The log ends with a frame that cannot be read, as a crash may leave it.
    pub torn_tail: Option<DirectoryFault>,
}

#[derive(Default)]
struct Scan {
    timeline: Timeline,
    moment: Option<Moment>,
    /// The files of the restorable time range being scanned. Segments without an earlier snapshot belong to no range.
    part: Option<Vec<Name>>,
    /// The number of the next segment, and the position of the next frame.
    next: (u64, u64),
    /// The latest timestamp in the restorable time range being scanned.
    clock: Option<u64>,
    active_at: u64,
    joiner: Joiner,
    /// The scope positions of the next entry.
    records: Option<Records>,
    is_stopped: bool,
    /// Whether the log so far ends with a clean shutdown or a torn frame. If so, it is not assumed to be complete up to the
    /// present.
    has_ended: bool,
    /// The keys are only a part of a Redis's snapshot, so they cannot be restored.
    is_loading: bool,
}

impl Timeline {
    /// The `ranges`, of which an open one ends with its last frame.
    pub fn certain_ranges(&self) -> Vec<(u64, u64)> {
        let close = |&(first, last)| {
            (
                first,
                if last == u64::MAX {
                    self.last_time
                } else {
                    last
                },
            )
        };
        self.ranges.iter().map(close).collect()
    }

    /// Scans the log for the time ranges that can be restored, and for the restore points at `moment`, a time or a log
    /// position. Passes each entry's effects to `visit`, and stops if that returns false.
    pub async fn scan(
        disk: &mut impl Disk,
        listing: &Listing,
        moment: Option<Moment>,
        mut visit: Option<&mut Visit<'_>>,
    ) -> Self {
        let mut scan = Scan {
            moment,
            part: listing.begins_empty.then(Vec::new),
            next: (1, 0),
            ..Scan::default()
        };
        for name in &listing.names {
            let read = match FrameReader::open(disk, *name).await {
                Ok(mut reader) if name.is_segment => {
                    // A copy of a backup can have any segment as it was while it grew.
                    reader.may_be_torn = name.form == Form::Live
                        && (listing.is_track || listing.names.last() == Some(name));
                    scan.read_segment(disk, *name, reader, visit.as_deref_mut())
                        .await
                }
                Ok(reader) => scan.read_snapshot(disk, *name, reader).await,
                Err(fault) => Err(fault),
            };
            if let Err(fault) = read {
                scan.end_part();
                scan.timeline.faults.push(fault);
            }
            if scan.is_stopped {
                return scan.timeline;
            }
        }
        let (time, position) = listing.complete_until;
        scan.timeline.last_time = scan
            .clock
            .or(scan.timeline.ranges.last().map(|range| range.1))
            .unwrap_or(0);
        let earlier_cuts = scan.timeline.cuts.len();
        if position > scan.next.1 {
            scan.timeline.faults.push(DirectoryFault::Missing(format!(
                "the log from position {} to {position}",
                scan.next.1
            )));
        } else if scan.clock.is_some_and(|last| last < time)
            && !(scan.has_ended && time == u64::MAX)
        {
            scan.pass(time);
            // Only a backup records that nothing was written after its last frame.
            if let Some(cut) = scan.timeline.cuts.get_mut(earlier_cuts) {
                cut.log_end = (time == u64::MAX && cut.time > scan.timeline.last_time)
                    .then_some(scan.timeline.last_time);
            }
        }
        scan.end_part();
        scan.timeline
    }
}

impl Scan {
    async fn read_snapshot(
        &mut self,
        disk: &mut impl Disk,
        name: Name,
        mut reader: FrameReader,
    ) -> Result<(), DirectoryFault> {
        let (stamp, start) = (
            reader.stamp(disk).await?,
            (name.number, reader.header.position),
        );
        if !stamp.continues || self.next != start {
            self.end_part();
        }
        self.next = start;
        self.part.get_or_insert_default().push(name);
        self.pass(stamp.time);
        self.active_at = stamp.time;
        Ok(())
    }

    async fn read_segment(
        &mut self,
        disk: &mut impl Disk,
        name: Name,
        mut reader: FrameReader,
        mut visit: Option<&mut Visit<'_>>,
    ) -> Result<(), DirectoryFault> {
        if self.next != (name.number, reader.position) {
            let missing = self
                .part
                .as_ref()
                .map(|_| DirectoryFault::Missing(format!("the log before {name}")));
            self.timeline.faults.extend(missing);
            self.end_part();
        }
        self.next = (name.number.saturating_add(1), reader.position);
        self.part.iter_mut().for_each(|files| files.push(name));
        while !self.is_stopped
            && let Some(frame) = reader.next(disk).await?
        {
            self.pass_frame(&frame);
            let (mut positions, mut is_loading, mut flushes) =
                (Positions::of(&frame), self.is_loading, false);
            // `is_partial` is set if the requested position lies within the load of a snapshot.
            let (time, mut is_partial) = (frame.time(), false);
            let mut joiner = std::mem::take(&mut self.joiner);
            let read = joiner.read_items(frame.entries, |item| {
                if let Item::Note(note) = item {
                    self.take_note(note);
                } else if let Item::Entry(Entry::Effects(requests) | Entry::Part(_, requests)) =
                    &item
                {
                    let position = self.enter_entry(positions.take(requests));
                    self.pass_records(position, time);
                    self.active_at = time;
                    if let Some(visit) = &mut visit {
                        self.is_stopped = self.is_stopped || !visit(time, position, requests);
                    }
                    is_partial |= is_loading && self.moment == Some(Moment::Before(position));
                    let mut is_first = true;
                    requests.for_each(|effect| {
                        // Each entry of a load has a label. The empty one of a new primary does not end the load.
                        is_loading &= !std::mem::take(&mut is_first);
                        flushes |= effect.at(0) == b"FLUSHALL";
                        if is_label(effect) && LOAD_LABELS.contains(&effect.at(3)) {
                            is_loading = effect.at(3) == LOAD_LABELS[0];
                        }
                    });
                }
                Ok(())
            });
            self.joiner = joiner;
            read.map_err(|fault| reader.fault(LoadReason::Entry(fault)))?;
            if is_partial {
                self.timeline.cuts.clear();
            }
            self.set_loading(is_loading, flushes, time);
        }
        self.has_ended |= reader.tear.is_some();
        // A truncated frame is no fault here, since the server may still be writing it.
        let tear = reader.tear.filter(|fault| *fault != FrameFault::Short);
        self.timeline.torn_tail = tear.map(|fault| reader.fault(LoadReason::Damaged(fault)));
        Ok(())
    }

    /// Moves a restore point among the `positions` of the next entry to the first of them, and returns that.
    fn enter_entry(&mut self, positions: std::ops::Range<u64>) -> u64 {
        if let Some(Moment::Before(wanted)) = &mut self.moment
            && positions.contains(wanted)
        {
            *wanted = positions.start;
            for cut in &mut self.timeline.cuts {
                cut.before = positions.start;
            }
        }
        positions.start
    }

    fn take_note(&mut self, note: Note) {
        self.records = match note {
            Note::Records(positions) => Some(Records {
                positions,
                is_own: false,
            }),
            Note::Written(positions) => Some(Records {
                positions,
                is_own: true,
            }),
            Note::All(_) | Note::One(..) => None,
        };
    }

    /// Adds the scope positions of the entry at `position` to the restore points before it.
    fn pass_records(&mut self, position: u64, time: u64) {
        let Some(records) = self.records.take() else {
            return;
        };
        if let Some(Moment::BeforeRecord(shape, at)) = self.moment
            && records.positions.contains(&(shape, at))
        {
            self.cut(position, time.saturating_sub(1));
        }
        for cut in self
            .timeline
            .cuts
            .iter_mut()
            .filter(|cut| cut.before <= position)
        {
            if cut.before == position {
                cut.next = Some(records.clone());
            }
            for &(shape, at) in records.positions.iter().filter(|_| records.is_own) {
                if !cut
                    .later_writes
                    .iter()
                    .any(|first| (first.0, first.1.branch) == (shape, at.branch))
                {
                    cut.later_writes.push((shape, at));
                }
            }
        }
    }

    /// Leaves a gap in the restorable times while a Redis's snapshot is loaded. A load begins with a frame that `flushes` all keys.
    fn set_loading(&mut self, is_loading: bool, flushes: bool, time: u64) {
        if std::mem::replace(&mut self.is_loading, is_loading) == is_loading {
            return;
        }
        if !is_loading {
            return self.pass(time);
        }
        let Some((first, last)) = self.clock.take().and_then(|_| self.timeline.ranges.pop()) else {
            return;
        };
        if flushes && first < last {
            self.timeline.ranges.push((first, last - 1));
        } else {
            // The range began with a snapshot of kevy's own that was taken during the load.
            self.timeline
                .cuts
                .retain(|cut| !(first..=last).contains(&cut.time));
        }
    }

    fn pass_frame(&mut self, frame: &Frame<'_>) {
        let earlier_cuts = self.timeline.cuts.len();
        self.pass(frame.time());
        // Count the `EarlierRunsSettled` markers at the start of the frame: a startup logs one, and a clean shutdown logs two.
        let entries = || Entries::of(frame.entries).map_while(Result::ok);
        let settled = entries()
            .take_while(|entry| matches!(entry, Entry::EarlierRunsSettled))
            .count();
        self.has_ended = settled == 2;
        // A crash may have lost the entry that the last note describes.
        self.records.take_if(|_| settled > 0);
        if let Some(cut) = self.timeline.cuts.get_mut(earlier_cuts) {
            cut.may_be_stale = settled == 1 || matches!(entries().next(), Some(Entry::Position(_)));
        }
        self.next.1 += frame.len_bytes() as u64;
        if let Some(Moment::Before(position)) = self.moment
            && (frame.position..self.next.1).contains(&position)
        {
            self.cut(position, frame.time().saturating_sub(1));
        }
    }

    /// Extends the current restorable time range to `time`, up to which the data has not changed.
    fn pass(&mut self, time: u64) {
        if time == 0 || self.part.is_none() || self.is_loading {
            return;
        }
        let (Some(last), Some(range)) = (self.clock, self.timeline.ranges.last_mut()) else {
            self.clock = Some(time);
            self.timeline.earlier_faults = self.timeline.faults.len();
            return self.timeline.ranges.push((time, time));
        };
        // A small step back is jitter between threads. A larger one means that the clock was set back.
        let time = if last.saturating_sub(time) <= CLOCK_SLACK_MS {
            time.max(last)
        } else {
            time
        };
        (*range, self.clock) = ((range.0.min(time), range.1.max(time)), Some(time));
        if let Some(Moment::Until(wanted)) = self.moment
            && (last..time).contains(&wanted)
        {
            self.cut(self.next.1, wanted);
        }
    }

    fn cut(&mut self, before: u64, time: u64) {
        self.timeline
            .cuts
            .extend(self.part.clone().map(|files| Cut {
                files,
                before,
                time,
                may_be_stale: false,
                log_end: None,
                active_at: self.active_at,
                next: None,
                later_writes: Vec::new(),
            }));
    }

    /// Ends the current restorable time range at its last frame.
    fn end_part(&mut self) {
        if let Some(last) = self.clock.take()
            && self.moment == Some(Moment::Until(last))
        {
            self.cut(self.next.1, last);
        }
        (self.part, self.joiner, self.is_loading) = (None, Joiner::default(), false);
    }
}
