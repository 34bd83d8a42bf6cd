//! Fills the last segment with zeros ahead of its frames, which makes most syncs under `always` shorter.
//!
//! A sync after an append must also store the file's new length, which on a journaling file system is a commit of its journal. A sync after
//! an overwrite stores only the data. `fallocate` does not help, because the first write to each block still changes the file's metadata.
//!
//! Only the last segment may end with zeros. A segment is therefore truncated, durably, before the next one gets its header.

use super::{LogWriter, Operation, SyncPolicy};
use bytes::{Bytes, BytesMut};
use kevy_proto::log::SEGMENT_HEADER_BYTES;

/// A write that extends the file adds zeros for this many more writes of its size.
const WRITES_AHEAD: u64 = 128;
/// The fewest zeros that are worth writing ahead of the frames.
pub const FEWEST_ZEROS: u64 = 4096;
const MOST_ZEROS: u64 = 256 * 1024;
/// Longer writes add no zeros, because writing each block twice would cost more than it saves.
const LONGEST_WRITE_BYTES: u64 = 64 * 1024;

/// The zeros at the end of the segment that is being written.
#[derive(Debug)]
pub(super) struct Preallocation {
    /// The log position up to which the file may have zeros. A write that has failed may have added some of them.
    end: u64,
    /// No zeros lie beyond this length of a segment, so that a full one needs no truncation and stays within a limit on the size of files.
    segment_bytes: u64,
    fewest_zeros: u64,
    /// The log position at which the last write with zeros began, unless that has failed for lack of room.
    padded_at: Option<u64>,
    /// The sync in flight truncates the file.
    is_truncating: bool,
}

impl Preallocation {
    pub(super) fn new(segment_bytes: u64) -> Self {
        Self {
            end: 0,
            segment_bytes,
            fewest_zeros: FEWEST_ZEROS,
            padded_at: None,
            is_truncating: false,
        }
    }

    /// Handles the end of a sync. Returns whether it was a truncation.
    pub(super) fn handle_synced(&mut self, succeeded: bool) -> bool {
        let was_truncating = std::mem::take(&mut self.is_truncating);
        if was_truncating && succeeded {
            self.end = 0;
        }
        was_truncating
    }
}

impl LogWriter {
    /// Keeps the zeros within the first `segment_bytes` of a segment.
    pub(crate) fn limit_zeros(&mut self, segment_bytes: u64) {
        self.preallocation.segment_bytes = segment_bytes;
    }

    pub(crate) fn set_fewest_zeros(&mut self, count: u64) {
        self.preallocation.fewest_zeros = count;
    }

    /// Returns the bytes to write for `frames`, which begin at `written`. They end with zeros if the write extends the file.
    pub(super) fn preallocate(&mut self, frames: Bytes) -> Bytes {
        let (bytes, end) = (frames.len() as u64, self.written + frames.len() as u64);
        // Frames that are written again after a failure may be followed by others in the file, which zeros would erase.
        let is_last = end == self.sealed && self.closing_position().is_none();
        if self.policy != SyncPolicy::Always
            || end <= self.preallocation.end
            || bytes > LONGEST_WRITE_BYTES
            || !is_last
            || self.is_failing()
        {
            return frames;
        }
        // At most half of a file is zeros, so that a small log stays small.
        let length = end - self.segment_start;
        let room = self.preallocation.segment_bytes.saturating_sub(length);
        let zeros = (bytes * WRITES_AHEAD).min(MOST_ZEROS).min(length).min(room);
        if zeros < self.preallocation.fewest_zeros {
            return frames;
        }
        (self.preallocation.padded_at, self.preallocation.end) = (Some(self.written), end + zeros);
        let mut padded = BytesMut::zeroed((bytes + zeros) as usize);
        padded[..frames.len()].copy_from_slice(&frames);
        padded.freeze()
    }

    /// Handles a write that has failed for lack of room. If it had zeros, its frames may still fit, and are written again at once.
    /// Returns false if it had none.
    pub(crate) fn retry_without_zeros(&mut self) -> bool {
        let padded_at = self.preallocation.padded_at.take();
        let padded = self.writing.take_if(|(start, _)| Some(*start) == padded_at);
        padded.is_some()
    }

    /// The position at which a segment ends that is being closed.
    fn closing_position(&self) -> Option<u64> {
        (self.roll_at).or(self.switch.as_ref().map(|_| self.segment_start))
    }

    /// Whether a segment that is being closed has all its frames, and still has zeros after them. Nothing is written meanwhile.
    #[inline]
    pub(crate) fn awaits_truncation(&self) -> bool {
        self.preallocation.end > self.written && self.closing_position() == Some(self.written)
    }

    /// Begins the truncation that [`LogWriter::awaits_truncation`] reports. It is also the last sync of that segment.
    pub(super) fn truncate(&mut self) -> Operation {
        self.preallocation.is_truncating = true;
        let (segment, start) = self.segment_at(self.written - 1);
        Operation::Truncate {
            segment,
            length: SEGMENT_HEADER_BYTES as u64 + (self.written - start),
        }
    }
}
