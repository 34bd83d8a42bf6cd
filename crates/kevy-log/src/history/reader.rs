//! Reads the frames of one snapshot or segment, even if the file is renamed or compressed during the read.

use super::{Name, Stamp};
use crate::pieces::Joiner;
use crate::{DirectoryFault, Disk, DiskAction, FRAME_BYTES, LoadFault, LoadReason, PIECE_BYTES};
use bytes::{Buf, BytesMut};
use kevy_proto::log::{
    Entries, Entry, FRAME_HEADER_BYTES, Frame, FrameFault, SEGMENT_HEADER_BYTES, SegmentHeader,
    Verdict, decode_frame, is_preallocated, judge_fault, time_of_frame,
};
use std::io::ErrorKind;

/// The first read is short, because many callers need only the first frame.
const FIRST_PIECE_BYTES: usize = 4096;
/// The maximum number of bytes to buffer while looking for the end of a frame.
const MOST_BUFFERED_BYTES: usize = 2 * FRAME_BYTES;
/// The first format version whose frames have timestamps, and the offset of the version in the file header.
const TIMED_FORMAT: (u8, usize) = (5, 8);

pub(super) struct FrameReader {
    input: Input,
    pub(super) header: SegmentHeader,
    has_times: bool,
    /// Where the next frame begins in the log.
    pub(super) position: u64,
    /// The length of the frame that was last returned to the caller. Its bytes are still in the buffer.
    lent: usize,
    /// Whether an incomplete last frame counts as the end of the file instead of damage. Set for the log's last segment, which a
    /// crash may have torn or a server may still be writing.
    pub(super) may_be_torn: bool,
    /// Why the bytes after the last intact frame could not be decoded, if the file has a torn tail.
    pub(super) tear: Option<FrameFault>,
}

/// The buffered bytes of a file.
struct Input {
    name: Name,
    bytes: BytesMut,
    /// The offset in the file at which `bytes` ends.
    end: u64,
    piece_bytes: usize,
    /// The offset in the file beyond which nothing is read.
    limit: u64,
}

impl Input {
    /// Reads the next chunk, trying each name that the file may have by now. Returns false at the end of the file.
    async fn fill(&mut self, disk: &mut impl Disk) -> Result<bool, DirectoryFault> {
        // Align the read, so that no block of a compressed segment has to be decompressed twice.
        let (offset, length) = (
            self.end,
            self.piece_bytes - self.end as usize % self.piece_bytes,
        );
        let length = self.limit.saturating_sub(offset).min(length as u64) as usize;
        if length == 0 {
            return Ok(false);
        }
        for name in self.name.forms() {
            match disk
                .perform(&name.to_string(), DiskAction::Read { offset, length })
                .await
            {
                Ok(piece) => {
                    self.bytes.extend_from_slice(&piece);
                    (self.name, self.end, self.piece_bytes) =
                        (name, self.end + piece.len() as u64, PIECE_BYTES);
                    return Ok(!piece.is_empty());
                }
                Err(fault) if fault.kind == ErrorKind::NotFound => {}
                Err(fault) => return Err(DirectoryFault::Disk(name.to_string(), fault)),
            }
        }
        Err(DirectoryFault::Missing(self.name.to_string()))
    }

    fn fault(&self, reason: LoadReason) -> DirectoryFault {
        DirectoryFault::Load(LoadFault {
            file: self.name.to_string().into(),
            offset: self.end - self.bytes.len() as u64,
            reason,
        })
    }
}

impl FrameReader {
    pub(super) async fn open(disk: &mut impl Disk, name: Name) -> Result<Self, DirectoryFault> {
        let mut input = Input {
            name,
            bytes: BytesMut::new(),
            end: 0,
            piece_bytes: FIRST_PIECE_BYTES,
            limit: u64::MAX,
        };
        while input.bytes.len() < SEGMENT_HEADER_BYTES && input.fill(disk).await? {}
        let header = SegmentHeader::decode(&input.bytes)
            .map_err(|fault| input.fault(LoadReason::Header(fault)))?;
        if header.position.max(header.segment) > u64::MAX / 2 {
            return Err(input.fault(LoadReason::Misplaced("no log is that long".into())));
        }
        let has_times = input.bytes[TIMED_FORMAT.1] >= TIMED_FORMAT.0;
        Ok(Self {
            input,
            header,
            has_times,
            position: header.position,
            lent: SEGMENT_HEADER_BYTES,
            may_be_torn: false,
            tear: None,
        })
    }

    /// Skips to a later frame.
    pub(super) fn seek(&mut self, position: u64) {
        let skipped =
            std::mem::take(&mut self.lent) as u64 + position.saturating_sub(self.position);
        let buffered = skipped.min(self.input.bytes.len() as u64);
        self.input.bytes.advance(buffered as usize);
        (self.input.end, self.position) = (
            self.input.end + skipped - buffered,
            self.position.max(position),
        );
    }

    /// Makes the file seem to end at `position` of the log. A server may still be writing the bytes after it, so none of them stay
    /// buffered, and the reader can go on under a later limit.
    pub(super) fn end_at(&mut self, position: u64) {
        let input = &mut self.input;
        input.bytes.advance(std::mem::take(&mut self.lent));
        input.limit =
            SEGMENT_HEADER_BYTES as u64 + position.max(self.position) - self.header.position;
        let excess = input.end.saturating_sub(input.limit);
        input.bytes.truncate(input.bytes.len() - excess as usize);
        input.end -= excess;
        if input.bytes.is_empty() {
            // The allocation may have the size of the longest frame.
            input.bytes = BytesMut::new();
        }
    }

    /// The time and the position of the first frame that begins at one of these `positions`. Only its header is read, which has its own
    /// position and can be found by that.
    pub(super) async fn find_frame(
        &self,
        disk: &mut impl Disk,
        positions: std::ops::Range<u64>,
    ) -> Result<Option<(u64, u64)>, DirectoryFault> {
        let mut input = Input {
            name: self.input.name,
            bytes: BytesMut::new(),
            end: SEGMENT_HEADER_BYTES as u64 + positions.start.saturating_sub(self.header.position),
            piece_bytes: 0,
            limit: u64::MAX,
        };
        for position in positions.clone() {
            while input.bytes.len() < FRAME_HEADER_BYTES {
                // The pieces grow with the distance, so that neither small nor large frames take many bytes or requests.
                let searched = (position - positions.start) as usize;
                input.piece_bytes = (searched / 2)
                    .next_power_of_two()
                    .clamp(FIRST_PIECE_BYTES, PIECE_BYTES / 8);
                if !input.fill(disk).await? {
                    return Ok(None);
                }
            }
            if let Some(time) = time_of_frame(&input.bytes, position) {
                return Ok(Some((time * u64::from(self.has_times), position)));
            }
            input.bytes.advance(1);
        }
        Ok(None)
    }

    /// Reads the next frame. Its `epoch` field holds its timestamp, or 0 if it has none.
    pub(super) async fn next(
        &mut self,
        disk: &mut impl Disk,
    ) -> Result<Option<Frame<'_>>, DirectoryFault> {
        self.input.bytes.advance(std::mem::take(&mut self.lent));
        let mut has_read_again = false;
        loop {
            let fault = match decode_frame(&self.input.bytes, self.position) {
                Ok(frame) => {
                    let Frame {
                        position,
                        synced,
                        epoch,
                        ..
                    } = frame;
                    self.lent = frame.len_bytes();
                    self.position += self.lent as u64;
                    let entries = &self.input.bytes[FRAME_HEADER_BYTES..self.lent];
                    return Ok(Some(Frame {
                        position,
                        synced: synced.min(position),
                        epoch: epoch * u64::from(self.has_times),
                        entries,
                    }));
                }
                Err(fault) => fault,
            };
            // Keep reading after a bad frame, because only later frames distinguish a torn tail from damage.
            let needs_more = (fault == FrameFault::Short || self.may_be_torn)
                && self.input.bytes.len() < MOST_BUFFERED_BYTES;
            if needs_more && self.input.fill(disk).await? {
                continue;
            }
            let rest = &self.input.bytes;
            if rest.is_empty() || (self.may_be_torn && is_preallocated(rest)) {
                self.tear = None;
                return Ok(None);
            }
            // A running server may have overwritten zeros with this frame after they were read.
            if self.may_be_torn && !std::mem::replace(&mut has_read_again, true) {
                self.input.end -= std::mem::take(&mut self.input.bytes).len() as u64;
                continue;
            }
            return if self.may_be_torn && judge_fault(rest, self.position) == Verdict::TornTail {
                self.tear = Some(fault);
                Ok(None)
            } else {
                Err(self.fault(LoadReason::Damaged(fault)))
            };
        }
    }

    /// Reads the first frame for the start time and data size of a snapshot, or for the time of a segment.
    pub(super) async fn stamp(&mut self, disk: &mut impl Disk) -> Result<Stamp, DirectoryFault> {
        let Some(frame) = self.next(disk).await? else {
            return Ok(Stamp::default());
        };
        let (mut joiner, time) = (Joiner::default(), frame.time());
        joiner
            .read(frame.entries, |_| Ok(()))
            .map_err(|fault| self.fault(LoadReason::Entry(fault)))?;
        Ok(joiner.stamp.unwrap_or(Stamp {
            time,
            ..Stamp::default()
        }))
    }

    /// Reads up to the first frame with a write, and returns its time.
    pub(super) async fn first_write_time(&mut self, disk: &mut impl Disk) -> Option<u64> {
        while let Some(frame) = self.next(disk).await.ok()? {
            let mut entries = Entries::of(frame.entries).flatten();
            if entries.any(|entry| matches!(entry, Entry::Effects(_) | Entry::Piece(_))) {
                return Some(frame.time());
            }
        }
        None
    }

    /// Builds an error with the file's name and the offset of the current frame.
    pub(super) fn fault(&self, reason: LoadReason) -> DirectoryFault {
        self.input.fault(reason)
    }
}
