//! The replication backlog on disk: the newest entries of the log, found by their offsets in the stream.
//!
//! Each log entry with effects advances the replication offset by one, and a position entry sets the offset. The
//! [`Index`] records the offsets of selected frames. It covers one unbroken history up to the end of the log, so a jump
//! in the position empties it. The loader and the journal update it by the same rules.
//!
//! Segments that a snapshot has superseded are kept while the index refers to them. Startup does not read them, but loads their part of
//! the index from a [`file`] beside the snapshot. Recovery needs neither, so losing them costs at most a full sync.

pub(crate) mod file;
mod reader;
#[cfg(test)]
mod tests;

pub use reader::BacklogReader;

use kevy_proto::replication::Position;
use std::collections::VecDeque;

/// The backlog's index has about this many evenly spaced seek points. A read scans at most one interval to find its first entry.
const STRETCHES: u64 = 256;
/// The maximum number of segments to keep for replicas after a snapshot has replaced them. A limit in bytes is not enough: every startup
/// and snapshot begins a segment, so segments can be tiny.
const MOST_SUPERSEDED_SEGMENTS: u64 = 4096;

/// Maps replication offsets to positions in the log's segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Index {
    /// The size limit of the backlog. If it is `None`, as in an embedded store, nothing is indexed.
    pub(crate) limit_bytes: Option<u64>,
    /// The replication position at the end of the log, if its history is known.
    state: Option<Position>,
    /// The frames at which a backlog read can begin, in log order. Invariant: empty while `state` is `None`.
    points: VecDeque<SeekPoint>,
    /// The segments on disk, with consecutive numbers. They include old segments that are kept only for replicas.
    segments: VecDeque<Segment>,
}

/// A frame at which reading can begin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SeekPoint {
    /// Where the frame begins in the log.
    position: u64,
    /// The replication offset of the first entry in or after this frame.
    offset: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Segment {
    number: u64,
    /// Where the segment begins in the log.
    start: u64,
}

/// The range of replication offsets that can be served from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BacklogRange {
    /// The offset of the oldest entry.
    pub first: u64,
    /// The offset of the newest entry.
    pub last: u64,
    /// The total size of the entries in the log.
    pub bytes: u64,
}

impl Index {
    pub(crate) fn state(&self) -> Option<&Position> {
        self.state.as_ref()
    }

    /// Handles a logged replication position. Empties the backlog if that position does not continue the indexed entries.
    pub(crate) fn note_position(&mut self, position: &Position) {
        // Two positions have the same entries before them if they agree on the offset and on the replication id (history branch) under
        // which that offset was written.
        let identity = |position: &Position| {
            Some((
                position.offset,
                position.history.branch_of_entry(position.offset)?.id,
            ))
        };
        let counted = self.state.as_ref().and_then(identity);
        if counted.is_none() || counted != identity(position) {
            self.points.clear();
        }
        let is_indexed = self.limit_bytes.is_some() && !position.history.is_unknown();
        self.state = is_indexed.then(|| position.clone());
    }

    /// Adds `position`, a frame boundary between two entries, to the index if it is far enough from the last seek point. Returns whether
    /// it did.
    #[inline]
    pub(crate) fn note_boundary(&mut self, position: u64) -> bool {
        let Some((state, limit_bytes)) = self.state.as_ref().zip(self.limit_bytes) else {
            return false;
        };
        // `stretch` is the distance between two seek points. A full sync may let the backlog exceed its limit, so the distance
        // grows with the actual size, which bounds the number of seek points.
        let stretch = limit_bytes.max(self.bytes(position)) / STRETCHES;
        let last = self.points.back();
        let is_due = last.is_none_or(|last| position - last.position > stretch);
        if is_due {
            let offset = state.offset.saturating_add(1);
            self.points.push_back(SeekPoint { position, offset });
        }
        is_due
    }

    /// Advances the replication offset by one entry.
    #[inline]
    pub(crate) fn count_entry(&mut self) {
        if let Some(state) = &mut self.state {
            state.offset = state.offset.saturating_add(1);
        }
    }

    /// Records that segment `number` begins at log position `start`.
    pub(crate) fn note_segment(&mut self, number: u64, start: u64) {
        if self.segments.back().is_none_or(|last| last.number < number) {
            self.segments.push_back(Segment { number, start });
        }
    }

    /// Drops the oldest entries until the backlog fits its size limit. `end` is the end of the log. `reserve` is `(offset, bytes)`: to
    /// keep the entries from that offset on, the backlog may exceed its limit by that many bytes.
    pub(crate) fn trim(&mut self, end: u64, reserve: Option<(u64, u64)>) {
        let limit_bytes = self.limit_bytes.unwrap_or(0);
        while self.bytes(end) > limit_bytes {
            let is_reserved = reserve.is_some_and(|(from, bytes)| {
                self.points.get(1).is_none_or(|next| from < next.offset)
                    && self.bytes(end) - limit_bytes <= bytes
            });
            if is_reserved {
                return;
            }
            self.points.pop_front();
        }
    }

    /// Drops the entries before `position` of the log.
    pub(crate) fn forget_before(&mut self, position: u64) {
        let count = self
            .points
            .partition_point(|point| point.position < position);
        self.points.drain(..count);
    }

    /// Drops the entries before segment `number`, if that segment exists.
    pub(crate) fn forget_before_segment(&mut self, number: u64) {
        if let Some(segment) = self
            .segments
            .iter()
            .find(|segment| segment.number == number)
        {
            self.forget_before(segment.start);
        }
    }

    /// Shortens the backlog so that it needs a bounded number of segments before `first_live`, the first segment after the snapshot.
    pub(crate) fn limit_superseded(&mut self, first_live: u64) {
        self.forget_before_segment(first_live.saturating_sub(MOST_SUPERSEDED_SEGMENTS));
    }

    /// Removes the oldest segment before `first_live` from the index and returns its number, unless it still holds backlog entries.
    pub(crate) fn pop_unneeded(&mut self, first_live: u64) -> Option<u64> {
        let end = self.segments.get(1)?.start;
        let is_needed = self
            .points
            .front()
            .is_some_and(|point| point.position < end);
        let is_unneeded = |oldest: &mut Segment| oldest.number < first_live && !is_needed;
        Some(self.segments.pop_front_if(is_unneeded)?.number)
    }

    /// The number of the oldest segment, and where it begins.
    pub(crate) fn first_segment(&self) -> Option<(u64, u64)> {
        self.segments
            .front()
            .map(|segment| (segment.number, segment.start))
    }

    /// The replication offsets that the backlog covers, and its size. `end` is the end position of the log.
    #[inline]
    pub(crate) fn range(&self, end: u64) -> Option<BacklogRange> {
        Some(BacklogRange {
            first: self.points.front()?.offset,
            last: self.state.as_ref()?.offset,
            bytes: self.bytes(end),
        })
    }

    fn bytes(&self, end: u64) -> u64 {
        self.points.front().map_or(0, |first| end - first.position)
    }

    /// The last seek point at or before the replication offset `offset`.
    fn seek(&self, offset: u64) -> Option<SeekPoint> {
        let count = self.points.partition_point(|point| point.offset <= offset);
        Some(self.points[count.checked_sub(1)?])
    }

    /// The segment that holds `position`, and where it ends unless it is the last.
    fn segment_at(&self, position: u64) -> Option<(Segment, Option<u64>)> {
        let count = self
            .segments
            .partition_point(|segment| segment.start <= position);
        let end = self.segments.get(count).map(|next| next.start);
        Some((self.segments[count.checked_sub(1)?], end))
    }
}
