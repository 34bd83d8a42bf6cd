//! Collects entries into frames, requests their writes and syncs, and tracks how much of the log is durable.
//!
//! At most one write and one sync are in flight. Entries that arrive meanwhile share the next frame, so under load one
//! sync covers many requests, without a timer. Unsynced frames stay in memory: after a failed sync it is
//! unknown which bytes reached the disk, so they are written again.

pub(crate) mod long_frames;
pub(crate) mod preallocation;
mod scheduling;
mod switching;
#[cfg(test)]
mod tests;

use super::frame_buffer::FrameBuffer;
use super::journal::SEGMENT_BYTES;
use super::pieces::{FRAME_BYTES, framed, in_frames};
use bytes::{Bytes, BytesMut};
use kevy_proto::log::SEGMENT_HEADER_BYTES;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// The delay before a failed disk operation is retried.
pub const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How many bytes of several frames are joined for one write.
const JOINED_BYTES: u64 = 1024 * 1024;
/// How often `everysec` syncs.
pub(crate) const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The number of unsynced bytes that triggers a sync under any policy, since they stay in memory until they are durable.
const EARLY_SYNC_BYTES: u64 = 2 * 1024 * 1024;
/// Under `appendfsync always`, the next sync is delayed by the last one's duration divided by this. The clients that were just answered
/// can then get their next writes into it. Otherwise clients split into two groups that alternate, and every write waits for two syncs.
const REGROUP_PART: u32 = 8;
/// Under `appendfsync always`, the longest time for which an fsync is delayed so that more writes can share it.
const REGROUP_DELAY: Duration = Duration::from_micros(500);

/// When the log is synced to disk (`appendfsync`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncPolicy {
    /// At once: replies wait for it.
    Always,
    /// Every second.
    EverySecond,
    /// Every 20 ms, because readers of the change feed get only what is durable.
    Frequently,
    /// When the operating system decides to, or once 2 MiB are unsynced, since unsynced data stays in memory in case a sync fails.
    Never,
}

/// A write or a sync of a segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Write `bytes` at `offset`, and report the result to [`LogWriter::handle_written`].
    Write {
        /// The number of the segment.
        segment: u64,
        /// The byte offset in the segment file.
        offset: u64,
        /// The bytes to write.
        bytes: Bytes,
    },
    /// Sync the file, and report the result to [`LogWriter::handle_synced`].
    Sync {
        /// The number of the segment.
        segment: u64,
    },
    /// Truncate the file and sync it, and report the result to [`LogWriter::handle_synced`].
    Truncate {
        /// The number of the segment.
        segment: u64,
        /// The new length of the file.
        length: u64,
    },
}

/// Appends entries to one shard's log.
#[derive(Debug)]
pub(crate) struct LogWriter {
    policy: SyncPolicy,
    /// How many bytes of entries a frame has at most.
    frame_bytes: usize,
    segment: u64,
    /// Where in the log the segment begins.
    segment_start: u64,
    /// Set from when the log goes on in a new segment until that segment's header is durable.
    switch: Option<switching::Switch>,
    long_frames: long_frames::LongFrames,
    preallocation: preallocation::Preallocation,
    next_frame: FrameBuffer,
    /// The timestamp to record in the header of the open frame.
    timestamp: u64,
    /// When the first entry of the open frame was appended.
    collecting_since: Option<Instant>,
    /// The position at which the next segment will begin. Nothing beyond it is written until that segment exists.
    roll_at: Option<u64>,
    /// The completed frames from `synced` on, kept until they are durable. One buffer may hold several frames.
    frames: VecDeque<Bytes>,
    /// The position up to which the log is written. Invariant: `synced <= written <= sealed`.
    written: u64,
    /// The position up to which the log is durable.
    synced: u64,
    /// The position at which `frames` ends.
    sealed: u64,
    /// Where the write under way begins and ends. The range of a segment's header is empty.
    writing: Option<(u64, u64)>,
    /// The position up to which the sync in flight will make the log durable.
    syncing: Option<u64>,
    last_sync: Instant,
    /// How many syncs have ended.
    syncs: u64,
    /// Under `always`, no sync begins before this time.
    sync_after: Instant,
    /// Under `always`, nothing is written before this time, because the caller expects more entries for the next sync.
    gathers_until: Option<Instant>,
    /// The log must be synced up to here, whatever the policy.
    sync_up_to: u64,
    /// When to retry after a failed operation.
    retry_at: Option<Instant>,
    /// Whether the last fsync failed. Only a successful fsync clears this, since a write may just have reached the page cache.
    has_failed_sync: bool,
}

impl LogWriter {
    /// Continues at `position` of the log, at which the segment `segment` has just begun.
    pub(crate) fn new(policy: SyncPolicy, segment: u64, position: u64, now: Instant) -> Self {
        Self {
            policy,
            frame_bytes: FRAME_BYTES,
            segment,
            segment_start: position,
            switch: None,
            long_frames: long_frames::LongFrames::default(),
            preallocation: preallocation::Preallocation::new(SEGMENT_BYTES),
            next_frame: FrameBuffer::default(),
            timestamp: 0,
            collecting_since: None,
            roll_at: None,
            frames: VecDeque::new(),
            written: position,
            synced: position,
            sealed: position,
            writing: None,
            syncing: None,
            last_sync: now,
            syncs: 0,
            sync_after: now,
            gathers_until: None,
            sync_up_to: position,
            retry_at: None,
            has_failed_sync: false,
        }
    }

    /// The end position of the log. Everything appended so far is durable once [`LogWriter::synced`] reaches it.
    pub(crate) fn end(&self) -> u64 {
        self.sealed + self.next_frame.len_bytes() as u64
    }

    /// The position up to which the log is durable.
    pub(crate) fn synced(&self) -> u64 {
        self.synced
    }

    /// The position up to which the log has been written to the kernel, and so survives a kill of the process.
    pub(crate) fn written(&self) -> u64 {
        self.long_frames.boundary_before(self.written)
    }

    /// Whether the last disk operation failed. Client writes should then be refused rather than buffered.
    pub(crate) fn is_failing(&self) -> bool {
        self.retry_at.is_some() || self.has_failed_sync
    }

    /// Whether a write or a sync is in flight.
    pub(super) fn awaits_disk(&self) -> bool {
        self.writing.is_some() || self.syncing.is_some()
    }

    pub(super) fn is_rolling(&self) -> bool {
        self.roll_at.is_some()
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// The timestamp of the last entry.
    pub(super) fn timestamp(&self) -> u64 {
        self.timestamp
    }

    /// How many syncs have ended.
    pub(super) fn syncs(&self) -> u64 {
        self.syncs
    }

    /// The number of log bytes kept in memory because they are not written, or not known to be durable.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.end() - self.synced
    }

    /// The entries that are not known to be durable, encoded, frame by frame.
    #[cfg(test)]
    pub(crate) fn undurable(&self) -> impl Iterator<Item = &[u8]> {
        let mut end = self.synced;
        let runs = self
            .frames
            .iter()
            .map(|run| &run[..])
            .chain([self.next_frame.closed_frames()]);
        let frames = runs.flat_map(move |mut run| {
            end += run.len() as u64;
            std::iter::from_fn(move || {
                let frame = kevy_proto::log::decode_frame(run, end - run.len() as u64).ok()?;
                run = &run[frame.len_bytes()..];
                Some(frame.entries)
            })
        });
        frames.chain(std::iter::once(self.next_frame.entries()))
    }

    /// Makes room for entries of the given number of bytes, so that they are copied only once.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.next_frame.reserve(bytes);
    }

    /// Appends an entry with `timestamp`, encoded by `push`. All entries of a frame share one timestamp. An entry that is too
    /// long for a frame is split over several, and is valid only once the last is written.
    pub(crate) fn append(
        &mut self,
        now: Instant,
        timestamp: u64,
        push: impl FnOnce(&mut BytesMut),
    ) {
        if timestamp != self.timestamp {
            self.close_frame();
            if self.next_frame.len_bytes() as u64 >= JOINED_BYTES {
                self.seal();
            }
            self.timestamp = timestamp;
        }
        let start = self.next_frame.entries().len();
        self.next_frame.append(push);
        if self.next_frame.entries().len() >= self.frame_bytes {
            // This entry is too long for one frame. Frame the earlier entries separately, so that the log positions already reported for
            // them stay valid.
            let all = std::mem::take(&mut self.next_frame);
            let (earlier, last) = all.entries().split_at(start);
            self.collecting_since = None;
            if let frames @ [_, ..] = all.closed_frames() {
                self.sealed += frames.len() as u64;
                self.frames.push_back(Bytes::copy_from_slice(frames));
            }
            self.copy_to_frames(earlier);
            self.copy_to_frames(last);
        } else {
            self.collecting_since.get_or_insert(now);
        }
    }

    /// Closes the open frame, so that the next entry starts a new one.
    pub(crate) fn close_frame(&mut self) {
        self.next_frame
            .close(self.sealed, self.synced, self.timestamp);
    }

    /// The log position at which the current segment begins.
    pub(crate) fn segment_start(&self) -> u64 {
        self.segment_start
    }

    /// The position at which the segment of the next entry begins.
    pub(crate) fn open_segment_start(&self) -> u64 {
        self.roll_at.unwrap_or(self.segment_start)
    }

    /// Ends the segment after all appended entries. Returns where the next one begins.
    pub(crate) fn roll(&mut self) -> u64 {
        self.seal();
        self.roll_at = Some(self.sealed);
        self.request_sync();
        self.sealed
    }

    /// Whether the segment is durable to its end, so that the next can begin.
    pub(crate) fn has_drained(&self) -> bool {
        self.roll_at == Some(self.synced) && !self.awaits_disk() && !self.awaits_truncation()
    }

    /// Switches to the new `segment`, at the position that [`LogWriter::roll`] returned.
    pub(crate) fn begin_segment(&mut self, segment: u64) {
        if let Some(position) = self.roll_at.take() {
            self.segment = segment;
            self.segment_start = position;
        }
    }

    /// Changes the policy from now on.
    pub(crate) fn set_policy(&mut self, policy: SyncPolicy) {
        self.policy = policy;
    }

    /// Requests a sync of everything appended so far, regardless of the policy.
    pub(crate) fn request_sync(&mut self) {
        self.sync_up_to = self.end();
    }

    /// Returns the next write or sync that is due, if any.
    pub(crate) fn poll_operation(&mut self, now: Instant) -> Option<Operation> {
        self.gathers_until.take_if(|until| *until <= now);
        if self.awaits_next_sync() {
            return None;
        }
        self.poll_write(now).or_else(|| self.poll_sync(now))
    }

    pub(super) fn poll_write(&mut self, now: Instant) -> Option<Operation> {
        let is_segment_written = self.roll_at == Some(self.written) || self.awaits_truncation();
        if self.is_backing_off(now) || self.writing.is_some() || is_segment_written {
            return None;
        }
        if self.roll_at.is_none() {
            self.seal();
        }
        if let Some(header) = self.poll_header() {
            return Some(header);
        }
        let (bytes, (segment, start)) = (self.unwritten()?, self.segment_at(self.written));
        self.writing = Some((self.written, self.written + bytes.len() as u64));
        Some(Operation::Write {
            segment,
            offset: SEGMENT_HEADER_BYTES as u64 + (self.written - start),
            bytes: self.preallocate(bytes),
        })
    }

    /// Completes the open frame, and queues it for writing.
    fn seal(&mut self) {
        if self.next_frame.len_bytes() == 0 {
            return;
        }
        self.collecting_since = None;
        let frame = self
            .next_frame
            .seal(self.sealed, self.synced, self.timestamp);
        self.sealed += frame.len() as u64;
        self.frames.push_back(frame);
    }

    /// Copies `entries` into as many frames as they need, and queues those for writing.
    fn copy_to_frames(&mut self, entries: &[u8]) {
        if entries.is_empty() {
            return;
        }
        in_frames(entries, self.frame_bytes, |entries| {
            let frame = framed(self.sealed, self.synced, self.timestamp, entries);
            self.sealed += frame.len() as u64;
            self.frames.push_back(frame);
        });
    }

    /// The unwritten frames of the current segment, as many as fit in one write.
    fn unwritten(&self) -> Option<Bytes> {
        // `frames` also keeps written frames until they are synced, so search back for the first unwritten one.
        let (mut first, mut start) = (self.frames.len(), self.sealed);
        while start > self.written {
            first = first.checked_sub(1)?;
            start -= self.frames[first].len() as u64;
        }
        debug_assert_eq!(start, self.written, "writes end at buffer boundaries");
        let cut = Some(self.segment_start).filter(|cut| start < *cut);
        let stops = [self.roll_at, cut, self.long_frames.first_unsummed()];
        let stop = stops.into_iter().flatten().min().unwrap_or(u64::MAX);
        if stop == start {
            return None;
        }
        let limit = stop.min(start + JOINED_BYTES);
        let fitting = self.frames.range(first..).take_while(|frame| {
            start += frame.len() as u64;
            start <= limit
        });
        let frames: Vec<&[u8]> = fitting.map(|frame| &frame[..]).collect();
        // Small frames are joined into one write. A single frame is written without a copy, whatever its size.
        if frames.len() > 1 {
            Some(frames.concat().into())
        } else {
            self.frames.get(first).cloned()
        }
    }

    fn poll_sync(&mut self, now: Instant) -> Option<Operation> {
        if self.is_backing_off(now) || self.syncing.is_some() {
            return None;
        }
        if self.awaits_truncation() {
            (self.syncing, self.last_sync) = (Some(self.written), now);
            return Some(self.truncate());
        }
        let end = if self.switch.is_some() {
            self.end_of_switching_sync()?
        } else {
            Some(self.written()).filter(|end| *end > self.synced && self.sync_is_due(now))?
        };
        (self.syncing, self.last_sync) = (Some(end), now);
        let (segment, _) = self.segment_at(self.synced);
        Some(Operation::Sync { segment })
    }

    /// Handles the completion of the pending write.
    pub(crate) fn handle_written(&mut self, succeeded: bool, now: Instant) {
        let Some((start, end)) = self.writing.take() else {
            return;
        };
        if !succeeded {
            return self.fail(now);
        }
        // If an fsync has failed while this write was in flight, the write does not count, and is repeated along with the earlier data.
        if start == self.written {
            self.written = end;
            self.retry_at = None;
            if let Some(switch) = self.switch.as_mut().filter(|_| start == end) {
                switch.has_header = true;
            }
        }
    }

    /// Handles the completion of the pending sync.
    pub(crate) fn handle_synced(&mut self, succeeded: bool, now: Instant) {
        let Some(end) = self.syncing.take() else {
            return;
        };
        (self.has_failed_sync, self.syncs) = (!succeeded, self.syncs + 1);
        let was_truncation = self.preallocation.handle_synced(succeeded);
        if !succeeded {
            self.sync_up_to = self.sync_up_to.max(end);
            // The kernel may have dropped the pages it could not write, so rewrite everything since the last successful sync.
            self.written = self.synced;
            self.writing = self.writing.map(|_| (u64::MAX, u64::MAX));
            if let Some(switch) = &mut self.switch {
                switch.has_header = false;
            }
            return self.fail(now);
        }
        // A switch ends with the first sync of the new segment. A truncation belongs to the previous one, even if that was durable.
        (self.switch).take_if(|_| self.synced >= self.segment_start && !was_truncation);
        self.advance_synced(end);
        // Cancel the retry only if no frame is left to write. Otherwise a write may have failed after this fsync began.
        if self.written == self.roll_at.unwrap_or(self.sealed) {
            self.retry_at = None;
        }
        // Delay the next sync a little, so that more writes can share it. Do so only if other clients wrote during this one, so that a
        // lone client never waits.
        let took = now.saturating_since(self.last_sync);
        let others_wait = self.end() > end;
        let delay = (took / REGROUP_PART).min(REGROUP_DELAY);
        self.sync_after = now + if others_wait { delay } else { Duration::ZERO };
    }

    fn is_backing_off(&self, now: Instant) -> bool {
        self.retry_at.is_some_and(|retry_at| now < retry_at)
    }

    fn fail(&mut self, now: Instant) {
        self.retry_at = Some(now + RETRY_AFTER);
    }

    fn advance_synced(&mut self, position: u64) {
        while self.synced < position
            && let Some(frame) = self.frames.pop_front()
        {
            self.synced += frame.len() as u64;
        }
        debug_assert_eq!(self.synced, position, "syncs end at buffer boundaries");
        self.long_frames.forget_before(position);
    }
}
