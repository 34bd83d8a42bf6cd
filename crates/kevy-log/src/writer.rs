//! Collects entries into frames, requests their writes and syncs, and tracks how much of the log is durable.
//!
//! At most one write and one sync are in flight. Entries that arrive meanwhile share the next frame, so under load one
//! sync covers many requests (group commit), without a timer. Unsynced frames stay in memory: after a failed sync it is
//! unknown which bytes reached the disk, so they are written again.

use super::frame_buffer::FrameBuffer;
use super::pieces::{FRAME_BYTES, framed, in_frames};
use bytes::{Bytes, BytesMut};
use kevy_proto::log::{FRAME_HEADER_BYTES, SEGMENT_HEADER_BYTES, decode_frame, encode_frame};
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// The delay before a failed disk operation is retried.
pub const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Unused, and kept only for API compatibility. Log entries are written without delay.
#[doc(hidden)]
pub const WRITE_DELAY: Duration = Duration::from_millis(10);
/// Unused, and kept only for API compatibility. Log writes have no minimum size.
#[doc(hidden)]
pub const WRITE_BYTES: usize = 64 * 1024;
/// How many bytes of several frames are joined for one write.
const JOINED_BYTES: u64 = 1024 * 1024;
/// How often `everysec` syncs.
pub const SYNC_INTERVAL: Duration = Duration::from_secs(1);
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
    /// When the operating system decides to, or once 2 MiB are unsynced, since unsynced data stays in memory in case a sync fails.
    Never,
}

/// A write or a sync of a segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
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
}

/// Appends entries to one shard's log.
#[derive(Debug)]
pub struct LogWriter {
    policy: SyncPolicy,
    /// How many bytes of entries a frame has at most.
    frame_bytes: usize,
    segment: u64,
    /// Where in the log the segment begins.
    segment_start: u64,
    next_frame: FrameBuffer,
    /// The timestamp to record in the header of the open frame.
    epoch: u64,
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
    /// Where the write under way begins and ends.
    writing: Option<(u64, u64)>,
    /// The position up to which the sync in flight will make the log durable.
    syncing: Option<u64>,
    last_sync: Instant,
    /// Under `always`, no sync begins before this time.
    sync_after: Instant,

    /// The log must be synced up to here, whatever the policy.
    sync_up_to: u64,
    /// When to retry after a failed operation.
    retry_at: Option<Instant>,
    /// Whether the last fsync failed. Only a successful fsync clears this, since a write may just have reached the page cache.
    has_failed_sync: bool,
}

impl LogWriter {
    /// Continues at `position` of the log, at which the segment `segment` has just begun.
    pub fn new(policy: SyncPolicy, segment: u64, position: u64, now: Instant) -> Self {
        Self {
            policy,
            frame_bytes: FRAME_BYTES,
            segment,
            segment_start: position,
            next_frame: FrameBuffer::default(),
            epoch: 0,
            collecting_since: None,
            roll_at: None,
            frames: VecDeque::new(),
            written: position,
            synced: position,
            sealed: position,
            writing: None,
            syncing: None,
            last_sync: now,
            sync_after: now,

            sync_up_to: position,
            retry_at: None,
            has_failed_sync: false,
        }
    }

    /// The end position of the log. Everything appended so far is durable once [`LogWriter::synced`] reaches it.
    pub fn end(&self) -> u64 {
        self.sealed + self.next_frame.len_bytes() as u64
    }

    /// The position up to which the log is durable.
    pub fn synced(&self) -> u64 {
        self.synced
    }

    /// The position up to which the log has been written to the kernel, and so survives a kill of the process.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Whether the last disk operation failed. Client writes should then be refused rather than buffered.
    pub fn is_failing(&self) -> bool {
        self.retry_at.is_some() || self.has_failed_sync
    }

    pub(super) fn is_rolling(&self) -> bool {
        self.roll_at.is_some()
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// The number of log bytes kept in memory because they are not written, or not known to be durable.
    pub fn held_bytes(&self) -> u64 {
        self.end() - self.synced
    }

    /// The entries that are not known to be durable, encoded, frame by frame.
    pub fn undurable(&self) -> impl Iterator<Item = &[u8]> {
        let mut end = self.synced;
        let runs = self
            .frames
            .iter()
            .map(|run| &run[..])
            .chain([self.next_frame.closed_frames()]);
        let frames = runs.flat_map(move |mut run| {
            end += run.len() as u64;
            std::iter::from_fn(move || {
                let frame = decode_frame(run, end - run.len() as u64).ok()?;
                run = &run[frame.len_bytes()..];
                Some(frame.entries)
            })
        });
        frames.chain(std::iter::once(self.next_frame.entries()))
    }

    /// Makes room for entries of the given number of bytes, so that they are copied only once.
    #[doc(hidden)]
    pub fn reserve(&mut self, bytes: usize) {
        self.next_frame.reserve(bytes);
    }

    /// Appends an entry with the timestamp `epoch`, encoded by `push`. All entries of a frame share one timestamp. An entry that is too
    /// long for a frame is split over several, and is valid only once the last is written.
    pub fn append(&mut self, now: Instant, epoch: u64, push: impl FnOnce(&mut BytesMut)) {
        if epoch != self.epoch {
            self.close_frame();
            if self.next_frame.len_bytes() as u64 >= JOINED_BYTES {
                self.seal();
            }
            self.epoch = epoch;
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
        self.next_frame.close(self.sealed, self.synced, self.epoch);
    }

    /// Appends `frame`, which holds space for a header followed by one entry, as a frame of its own. Returns the encoded entry.
    pub(crate) fn append_frame(&mut self, epoch: u64, mut frame: BytesMut) -> Bytes {
        self.seal();
        self.epoch = epoch;
        let (header, entry) = frame.split_at_mut(FRAME_HEADER_BYTES);
        if entry.len() > self.frame_bytes {
            self.copy_to_frames(entry);
            return frame.freeze().slice(FRAME_HEADER_BYTES..);
        }
        header.copy_from_slice(&encode_frame(self.sealed, self.synced, epoch, entry));
        let frame = frame.freeze();
        self.sealed += frame.len() as u64;
        self.frames.push_back(frame.clone());
        frame.slice(FRAME_HEADER_BYTES..)
    }

    /// The log position at which the current segment begins.
    pub fn segment_start(&self) -> u64 {
        self.segment_start
    }

    /// Ends the segment after all appended entries. Returns where the next one begins.
    pub fn roll(&mut self) -> u64 {
        self.seal();
        self.roll_at = Some(self.sealed);
        self.request_sync();
        self.sealed
    }

    /// Whether the segment is durable to its end, so that the next can begin.
    pub fn has_drained(&self) -> bool {
        self.roll_at == Some(self.synced) && self.writing.is_none() && self.syncing.is_none()
    }

    /// Switches to the new `segment`, at the position that [`LogWriter::roll`] returned.
    pub fn begin_segment(&mut self, segment: u64) {
        if let Some(position) = self.roll_at.take() {
            self.segment = segment;
            self.segment_start = position;
        }
    }

    /// Changes the policy from now on.
    pub fn set_policy(&mut self, policy: SyncPolicy) {
        self.policy = policy;
    }

    /// Requests a sync of everything appended so far, regardless of the policy.
    pub fn request_sync(&mut self) {
        self.sync_up_to = self.end();
    }

    /// Returns the next write or sync that is due, if any.
    pub fn poll_operation(&mut self, now: Instant) -> Option<Operation> {
        if self.awaits_next_sync() {
            return None;
        }
        self.poll_write(now).or_else(|| self.poll_sync(now))
    }

    pub(super) fn poll_write(&mut self, now: Instant) -> Option<Operation> {
        if self.is_backing_off(now) || self.writing.is_some() || self.roll_at == Some(self.written)
        {
            return None;
        }
        if self.roll_at.is_none() {
            self.seal();
        }
        let bytes = self.unwritten()?;

        self.writing = Some((self.written, self.written + bytes.len() as u64));
        Some(Operation::Write {
            segment: self.segment,
            offset: SEGMENT_HEADER_BYTES as u64 + (self.written - self.segment_start),
            bytes,
        })
    }

    /// Whether a write should wait. Under `always` it gains nothing until a sync can follow, so entries accumulate meanwhile.
    fn awaits_next_sync(&self) -> bool {
        self.policy == SyncPolicy::Always
            && self.syncing.is_some()
            && self.end() - self.written < JOINED_BYTES
    }

    /// Completes the open frame, and queues it for writing.
    fn seal(&mut self) {
        if self.next_frame.len_bytes() == 0 {
            return;
        }
        self.collecting_since = None;
        let frame = self.next_frame.seal(self.sealed, self.synced, self.epoch);
        self.sealed += frame.len() as u64;
        self.frames.push_back(frame);
    }

    /// Copies `entries` into as many frames as they need, and queues those for writing.
    fn copy_to_frames(&mut self, entries: &[u8]) {
        if entries.is_empty() {
            return;
        }
        in_frames(entries, self.frame_bytes, |entries| {
            let frame = framed(self.sealed, self.synced, self.epoch, entries);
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
        let limit = self.roll_at.unwrap_or(u64::MAX).min(start + JOINED_BYTES);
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
        if self.is_backing_off(now)
            || self.syncing.is_some()
            || self.written == self.synced
            || !self.sync_is_due(now)
        {
            return None;
        }
        self.syncing = Some(self.written);
        self.last_sync = now;
        Some(Operation::Sync {
            segment: self.segment,
        })
    }

    fn sync_is_due(&self, now: Instant) -> bool {
        self.synced < self.sync_up_to
            || match self.policy {
                SyncPolicy::Always => now >= self.sync_after,
                SyncPolicy::EverySecond => now >= self.next_periodic_sync(),
                SyncPolicy::Never => self.holds_too_much(),
            }
    }

    fn holds_too_much(&self) -> bool {
        self.written - self.synced >= EARLY_SYNC_BYTES
    }

    fn next_periodic_sync(&self) -> Instant {
        if self.holds_too_much() {
            self.last_sync
        } else {
            self.last_sync + SYNC_INTERVAL
        }
    }

    /// Handles the completion of the pending write.
    pub fn handle_written(&mut self, succeeded: bool, now: Instant) {
        let Some((start, end)) = self.writing.take() else {
            return;
        };
        if !succeeded {
            return self.fail(now);
        }
        // A failed fsync may have rewound `written` while this write was in flight. The write then does not count, and is
        // repeated along with the earlier data.
        if start == self.written {
            self.written = end;
            self.retry_at = None;
        }
    }

    /// Handles the completion of the pending sync.
    pub fn handle_synced(&mut self, succeeded: bool, now: Instant) {
        let Some(end) = self.syncing.take() else {
            return;
        };
        self.has_failed_sync = !succeeded;
        if !succeeded {
            self.sync_up_to = self.sync_up_to.max(end);
            // The kernel may have dropped the pages it could not write, so rewrite everything since the last successful sync.
            self.written = self.synced;
            return self.fail(now);
        }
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
    }

    /// The latest time at which to call [`LogWriter::poll_operation`] again, if work is pending.
    pub fn deadline(&self) -> Option<Instant> {
        if let Some(retry_at) = self.retry_at {
            return Some(retry_at);
        }
        let waits = self.written > self.synced && self.syncing.is_none();
        let sync = match self.policy {
            SyncPolicy::EverySecond if waits => Some(self.next_periodic_sync()),
            SyncPolicy::Always if waits => Some(self.sync_after),
            SyncPolicy::Never if waits && self.holds_too_much() => Some(self.last_sync),
            SyncPolicy::EverySecond | SyncPolicy::Always | SyncPolicy::Never => None,
        };
        let may_write =
            self.writing.is_none() && self.roll_at.is_none() && !self.awaits_next_sync();
        let write = self.collecting_since.filter(|_| may_write);
        Instant::earliest(&[sync, write])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pieces::Joiner;
    use kevy_proto::log::{Entries, Entry, FrameFault, decode_frame, push_effects};
    use kevy_proto::resp::RequestBuffer;
    use kevy_proto::rng::Rng;

    const BEGIN: u64 = 1000;
    const POLICIES: [SyncPolicy; 3] = [
        SyncPolicy::Always,
        SyncPolicy::EverySecond,
        SyncPolicy::Never,
    ];

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    fn writer(policy: SyncPolicy) -> LogWriter {
        LogWriter::new(policy, 7, BEGIN, at(0))
    }

    /// Appends one entry that carries `number`. Returns the log position after it.
    fn append(log: &mut LogWriter, number: u64) -> u64 {
        let request = RequestBuffer::from_slices([&b"SET"[..], &number.to_le_bytes()]);
        log.append(at(0), 1, |out| {
            push_effects(out, [request.args()].into_iter());
        });
        log.end()
    }

    #[test]
    fn a_prebuilt_frame_is_written_in_order_without_being_copied() {
        for frame_bytes in [FRAME_BYTES, 10] {
            let mut log = writer(SyncPolicy::Never);
            log.frame_bytes = frame_bytes;
            append(&mut log, 1);
            let request = RequestBuffer::from_slices([&b"SET"[..], &2_u64.to_le_bytes()]);
            let mut frame = BytesMut::zeroed(FRAME_HEADER_BYTES);
            push_effects(&mut frame, [request.args()].into_iter());
            let place = frame.as_ptr();
            log.append_frame(1, frame);
            let is_kept = log.frames.iter().any(|frame| frame.as_ptr() == place);
            assert_eq!(is_kept, frame_bytes == FRAME_BYTES);
            append(&mut log, 3);
            let Some(Operation::Write { bytes, .. }) = log.poll_write(at(0)) else {
                panic!("nothing is written");
            };
            assert_eq!(read_back(&bytes), [1, 2, 3]);
        }
    }

    /// Decodes the numbers in the intact frames of `file`, which is a segment without its header.
    fn read_back(file: &[u8]) -> Vec<u64> {
        let mut numbers = Vec::new();
        let mut joiner = Joiner::default();
        let mut at = 0;
        let mut note = |entry: &Entry<'_>| {
            let Entry::Effects(requests) = entry else {
                panic!("{entry:?}");
            };
            requests.for_each(|args| {
                let number = args.at(1).try_into().expect("eight bytes");
                numbers.push(u64::from_le_bytes(number));
            });
        };
        loop {
            match decode_frame(&file[at..], BEGIN + at as u64) {
                Ok(frame) => {
                    for entry in Entries::of(frame.entries).map(Result::unwrap) {
                        if let Entry::Piece(piece) = &entry {
                            let whole = joiner.join(piece).unwrap_or_default();
                            Entries::of(&whole).flatten().for_each(|entry| note(&entry));
                        } else {
                            note(&entry);
                        }
                    }
                    at += frame.len_bytes();
                }
                Err(FrameFault::Short | FrameFault::Misplaced | FrameFault::Checksum) => {
                    return numbers;
                }
            }
        }
    }

    #[test]
    fn policy_always_syncs_at_once_and_batches_writes_during_the_sync() {
        let mut log = writer(SyncPolicy::Always);
        let first = append(&mut log, 1);
        let Some(Operation::Write {
            segment: 7,
            offset: 64,
            bytes,
        }) = log.poll_operation(at(0))
        else {
            panic!("nothing is written");
        };
        assert_eq!(bytes.len() as u64, first - BEGIN);
        assert_eq!(
            log.poll_operation(at(0)),
            None,
            "one write at a time, and nothing to sync"
        );
        log.handle_written(true, at(1));
        assert_eq!(
            log.poll_operation(at(1)),
            Some(Operation::Sync { segment: 7 })
        );
        append(&mut log, 2);
        let third = append(&mut log, 3);
        assert_eq!((log.poll_operation(at(1)), log.deadline()), (None, None));
        log.handle_synced(true, at(2));
        assert_eq!(log.synced(), first);
        let Some(Operation::Write { bytes, .. }) = log.poll_operation(at(2)) else {
            panic!("the entries are not written");
        };
        assert_eq!(bytes.len() as u64, third - first, "both by one write");
        log.handle_written(true, at(2));
        assert_eq!(log.poll_operation(at(2)), None, "who was answered may join");
        let due = at(2) + Duration::from_millis(1) / REGROUP_PART;
        assert_eq!(log.deadline(), Some(due));
        assert_eq!(
            log.poll_operation(due),
            Some(Operation::Sync { segment: 7 })
        );
        log.handle_synced(true, at(3));
        assert_eq!(
            (log.synced(), log.held_bytes()),
            (third, 0),
            "both by one sync"
        );
        assert_eq!(log.deadline(), None);
        assert_eq!(log.poll_operation(at(3)), None);
    }

    #[test]
    fn policy_everysec_syncs_early_when_much_data_is_unsynced() {
        let mut log = writer(SyncPolicy::EverySecond);
        let write = |log: &mut LogWriter| {
            log.append(at(1), 1, |out| out.resize(EARLY_SYNC_BYTES as usize / 2, 0));
            assert!(log.poll_operation(at(1)).is_some());
            log.handle_written(true, at(1));
        };
        write(&mut log);
        assert_eq!(log.poll_operation(at(1)), None);
        write(&mut log);
        assert_eq!(log.deadline(), Some(at(0)));
        let sync = Operation::Sync { segment: 7 };
        assert_eq!(log.poll_operation(at(1)), Some(sync));
        log.handle_synced(true, at(2));
        assert_eq!(log.held_bytes(), 0);
    }

    #[test]
    fn everysec_syncs_once_a_second_and_on_request() {
        let mut log = writer(SyncPolicy::EverySecond);
        append(&mut log, 1);
        assert!(matches!(
            log.poll_operation(at(10)),
            Some(Operation::Write { .. })
        ));
        log.handle_written(true, at(11));
        assert_eq!(log.poll_operation(at(999)), None);
        assert_eq!(log.deadline(), Some(at(1000)));
        assert!(log.poll_operation(at(1000)).is_some());
        log.handle_synced(true, at(1001));
        assert_eq!(log.deadline(), None, "nothing is left to be done");
        append(&mut log, 2);
        log.request_sync();
        assert!(log.poll_operation(at(1002)).is_some());
        log.handle_written(true, at(1003));
        assert_eq!(
            log.poll_operation(at(1003)),
            Some(Operation::Sync { segment: 7 })
        );
    }

    #[test]
    fn a_successful_sync_does_not_clear_a_write_failure() {
        let mut log = writer(SyncPolicy::Always);
        for is_written in [true, false] {
            append(&mut log, 1);
            assert!(log.poll_write(at(0)).is_some());
            log.handle_written(is_written, at(0));
            log.poll_operation(at(0));
        }
        log.handle_synced(true, at(1));
        assert_eq!(log.synced(), log.written());
        assert!(log.is_failing());
    }

    #[test]
    fn appendfsync_no_syncs_only_to_bound_memory_use() {
        let mut log = writer(SyncPolicy::Never);
        let now = at(100_000);
        for _ in 0..2 {
            assert_eq!((log.poll_operation(now), log.deadline()), (None, None));
            log.append(now, 1, |out| out.resize(EARLY_SYNC_BYTES as usize / 2, 0));
            assert!(log.poll_operation(now).is_some());
            log.handle_written(true, now);
        }
        assert_eq!(log.deadline(), Some(at(0)));
        let sync = Operation::Sync { segment: 7 };
        assert_eq!(log.poll_operation(now), Some(sync));
        log.handle_synced(true, now);
        assert_eq!((log.held_bytes(), log.deadline()), (0, None));
    }

    #[test]
    fn frames_written_under_appendfsync_no_are_rewritten_after_a_failed_sync() {
        for policy in POLICIES {
            let mut log = writer(SyncPolicy::Never);
            append(&mut log, 1);
            let write = log.poll_operation(at(0));
            log.handle_written(true, at(0));
            log.set_policy(policy);
            log.request_sync();
            assert!(log.poll_operation(at(0)).is_some());
            log.handle_synced(false, at(0));
            assert_eq!(log.poll_operation(at(0) + RETRY_AFTER), write);
        }
    }

    #[test]
    fn a_failed_log_write_is_retried_after_a_delay() {
        let mut log = writer(SyncPolicy::Always);
        append(&mut log, 1);
        let write = log.poll_operation(at(0)).expect("a write");
        log.handle_written(false, at(5));
        assert!(log.is_failing());
        assert_eq!(
            (log.poll_operation(at(6)), log.deadline()),
            (None, Some(at(1005)))
        );
        assert_eq!(log.poll_operation(at(1005)), Some(write.clone()));
        log.handle_written(true, at(1006));
        assert!(!log.is_failing());
        assert!(log.poll_operation(at(1006)).is_some());
        log.handle_synced(false, at(1007));
        assert!(log.is_failing());
        assert_eq!(
            log.poll_operation(at(3000)),
            Some(write),
            "written again, not only synced again"
        );
        log.handle_written(true, at(3000));
        assert!(log.is_failing() && log.poll_operation(at(3000)).is_some());
        log.handle_synced(true, at(3001));
        assert!(!log.is_failing());
    }

    #[test]
    fn the_next_log_segment_is_written_only_after_the_previous_one_is_fsynced() {
        let mut log = writer(SyncPolicy::EverySecond);
        append(&mut log, 1);
        let end = log.roll();
        append(&mut log, 2);
        assert!(log.poll_operation(at(0)).is_some(), "at once");
        log.handle_written(true, at(0));
        assert!(!log.has_drained());
        assert_eq!(
            log.poll_operation(at(0)),
            Some(Operation::Sync { segment: 7 })
        );
        log.handle_synced(true, at(1));
        assert!(log.has_drained());
        assert_eq!(
            log.poll_operation(at(100)),
            None,
            "it goes into the next segment"
        );
        log.begin_segment(8);
        assert_eq!(log.segment_start(), end);
        let Some(Operation::Write {
            segment: 8,
            offset: 64,
            ..
        }) = log.poll_operation(at(100))
        else {
            panic!("nothing is written");
        };
    }

    /// Under random appends, disk errors and power losses, every entry reported as durable is read back, in order and without extras.
    #[test]
    fn entries_reported_as_durable_survive_any_crash() {
        for seed in 0..300 {
            let mut rng = Rng::from_seed(seed);
            let mut log = writer(POLICIES[rng.below(3) as usize]);
            // Vary the frame size, so that some entries fit in one frame and others are split.
            log.frame_bytes = [FRAME_BYTES, 100, 16, 7][rng.below(4) as usize];
            let (mut cache, mut disk) = (Vec::new(), Vec::new());
            let (mut writes, mut syncs) = (VecDeque::new(), VecDeque::new());
            let mut ends = Vec::new();
            for step in 0..200 {
                let now = at(step * 37);
                match rng.below(40) {
                    0 => log.set_policy(POLICIES[rng.below(3) as usize]),
                    1 => log.request_sync(),
                    _ => {}
                }
                if rng.below(2) == 0 {
                    ends.push(append(&mut log, ends.len() as u64));
                }
                while let Some(operation) = log.poll_operation(now) {
                    match operation {
                        Operation::Write { offset, bytes, .. } => {
                            writes.push_back((offset as usize - 64, bytes));
                        }
                        Operation::Sync { .. } => syncs.push_back(cache.clone()),
                    }
                }
                if rng.below(3) == 0
                    && let Some((offset, bytes)) = writes.pop_front()
                {
                    let succeeded = rng.below(10) > 0;
                    let count = if succeeded {
                        bytes.len()
                    } else {
                        rng.below(bytes.len() as u64) as usize
                    };
                    cache.resize(cache.len().max(offset + count), 0);
                    cache[offset..offset + count].copy_from_slice(&bytes[..count]);
                    log.handle_written(succeeded, now);
                }
                if rng.below(3) == 0
                    && let Some(content) = syncs.pop_front()
                {
                    let succeeded = rng.below(10) > 0;
                    if succeeded {
                        disk = content;
                    } else {
                        // The kernel drops the dirty pages.
                        cache.clone_from(&disk);
                    }
                    log.handle_synced(succeeded, now);
                }
                let durable = ends.iter().filter(|end| **end <= log.synced()).count();
                let read = read_back(&disk);
                assert!(
                    read.len() >= durable,
                    "seed {seed}: {} of {durable}",
                    read.len()
                );
                let counted: Vec<u64> = (0..read.len() as u64).collect();
                assert_eq!(read, counted, "seed {seed}");
            }
        }
    }

    #[test]
    fn frames_with_different_timestamps_are_written_and_listed_in_order() {
        let now = Instant::default();
        let mut writer = writer(SyncPolicy::EverySecond);
        for epoch in 1..=5 {
            writer.append(now, epoch, |out| out.extend_from_slice(&[epoch as u8]));
            if epoch == 3 {
                let Some(Operation::Write { bytes, .. }) = writer.poll_write(now) else {
                    panic!("a write is due")
                };
                assert_eq!(bytes.len(), 3 * (FRAME_HEADER_BYTES + 1));
            }
        }
        assert!(writer.undurable().eq([[1], [2], [3], [4], [5]]));
    }
}
