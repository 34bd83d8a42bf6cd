//! Inspects one segment or snapshot for `kevy check`, reading it to the end even if it is damaged.

use super::expected::Expected;
use super::load_fault::{LoadFault, LoadReason};
use super::loader::PIECE_BYTES;
use super::manifest::Files;
use super::operation::{DiskAction, DiskFault};
use super::pieces::Joiner;
use crate::Disk;
use bytes::{Buf, BytesMut};
use kevy_proto::log::{
    Entries, Entry, FileKind, Frame, FrameFault, SEGMENT_HEADER_BYTES, SegmentHeader, Verdict,
    decode_frame, is_preallocated, judge_fault,
};
use std::io;

/// The result of inspecting one segment or snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileInspection {
    /// The file's name.
    pub file: String,
    /// Whether the manifest lists the file as a segment or a snapshot.
    pub kind: FileKind,
    /// The number in the file's name.
    pub number: u64,
    /// The file's length in bytes, without the preallocated zeros after its frames. Those of a torn tail count.
    pub bytes: u64,
    /// The range of log positions that the intact frames cover. In a snapshot, the positions refer only to that file.
    pub positions: (u64, u64),
    /// The number of intact frames and entries before any damage.
    pub whole: Count,
    /// The id of the server run that wrote the file, if the header is readable.
    pub run: Option<u64>,
    /// The key count that a complete snapshot declares.
    pub keys: Option<u64>,
    /// Whether the file is intact, torn, damaged or missing.
    pub state: FileState,
    /// The number of frames and entries that are still readable after the damage.
    pub behind: Count,
}

/// A number of frames and of the entries in them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// The number of frames.
    pub frames: u64,
    /// The number of entries in those frames.
    pub entries: u64,
}

/// The condition of an inspected file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileState {
    /// The file is intact.
    Whole,
    /// A crash left an incomplete write after `offset`. The next startup saves it to a `.torn-*` file and truncates the segment.
    Torn {
        /// The file offset at which the intact data ends.
        offset: u64,
    },
    /// The file has a fault that keeps a server from starting.
    Damaged(LoadFault),
    /// The file is not there.
    Missing,
    /// Reading the file failed with an I/O error.
    Unreadable(DiskFault),
}

impl FileInspection {
    /// Whether nothing that was durable is damaged.
    pub fn is_whole(&self) -> bool {
        matches!(self.state, FileState::Whole | FileState::Torn { .. })
    }

    /// The number of bytes after the last intact frame.
    pub fn rest_bytes(&self) -> u64 {
        match &self.state {
            FileState::Whole | FileState::Missing => 0,
            FileState::Torn { offset } => self.bytes - offset,
            FileState::Damaged(fault) => self.bytes.saturating_sub(fault.offset),
            FileState::Unreadable(_) => self.bytes,
        }
    }
}

impl Count {
    /// Adds another count to this one.
    pub(crate) fn add(&mut self, other: Self) {
        self.frames += other.frames;
        self.entries += other.entries;
    }

    fn add_frame(&mut self, frame: &Frame<'_>) {
        self.frames += 1;
        self.entries += Entries::of(frame.entries).flatten().count() as u64;
    }
}

/// An item that the file reader yields: an entry with its frame, or `None` for the file header.
pub(super) type Met<'a> = Option<(&'a Frame<'a>, &'a Entry<'a>)>;

/// Reads and verifies one file in chunks.
pub(super) struct FileReader {
    expected: Expected,
    /// Whether this is the log's last segment, the only file in which an incomplete final write does not count as damage.
    is_last: bool,
    header: Option<SegmentHeader>,
    /// The bytes that have been read but not yet decoded.
    bytes: BytesMut,
    /// Where in the file `bytes` begins.
    offset: u64,
    /// Where in the file the last readable frame or the last byte other than zero ends.
    data_end: u64,
    /// Decoding has stopped; the rest of the file is read only for its length.
    is_given_up: bool,
    joiner: Joiner,
    found: FileInspection,
}

impl FileReader {
    /// Creates a reader for the file that `expected` describes. A torn tail is tolerated only if `is_last`.
    pub(super) fn new(files: Files, expected: Expected, is_last: bool) -> Self {
        let start = expected.position.unwrap_or_default();
        let Expected { shard, number, .. } = expected;
        Self {
            found: FileInspection {
                file: match expected.kind {
                    FileKind::Snapshot => files.snapshot(shard, number),
                    FileKind::Log => files.segment(shard, number),
                },
                kind: expected.kind,
                number: expected.number,
                bytes: 0,
                positions: (start, start),
                whole: Count::default(),
                run: None,
                keys: None,
                state: FileState::Whole,
                behind: Count::default(),
            },
            is_last: is_last && expected.kind == FileKind::Log,
            expected,
            header: None,
            bytes: BytesMut::new(),
            offset: 0,
            data_end: 0,
            is_given_up: false,
            joiner: Joiner::default(),
        }
    }

    /// Hands the header and every entry before the first fault to `visit`.
    pub(super) async fn read(
        mut self,
        disk: &mut impl Disk,
        mut visit: impl FnMut(&SegmentHeader, Met<'_>),
        progress: &mut impl FnMut(u64),
    ) -> FileInspection {
        loop {
            let action = DiskAction::Read {
                offset: self.found.bytes,
                length: PIECE_BYTES,
            };
            let piece = match disk.perform(&self.found.file, action).await {
                Ok(piece) => piece,
                Err(fault) => {
                    self.found.state = if fault.kind == io::ErrorKind::NotFound {
                        FileState::Missing
                    } else {
                        FileState::Unreadable(fault)
                    };
                    return self.found;
                }
            };
            if let Some(last) = piece.iter().rposition(|byte| *byte != 0) {
                self.data_end = self.found.bytes + last as u64 + 1;
            }
            self.found.bytes += piece.len() as u64;
            progress(piece.len() as u64);
            let is_end = piece.len() < PIECE_BYTES;
            if !self.is_given_up {
                self.bytes.extend_from_slice(&piece);
                self.decode(is_end, &mut visit);
            }
            if is_end {
                self.end();
                self.discount_zeros();
                return self.found;
            }
        }
    }

    fn give_up(&mut self, offset: u64, reason: LoadReason) {
        self.is_given_up = true;
        self.bytes = BytesMut::new();
        self.found.state = FileState::Damaged(LoadFault {
            file: self.found.file.as_str().into(),
            offset,
            reason,
        });
    }

    fn decode(&mut self, is_end: bool, visit: &mut impl FnMut(&SegmentHeader, Met<'_>)) {
        if self.header.is_none() && (is_end || self.bytes.len() >= SEGMENT_HEADER_BYTES) {
            self.decode_header(visit);
        }
        let Some(header) = self.header else {
            return;
        };
        let mut bytes = std::mem::take(&mut self.bytes);
        let mut fault = None;
        loop {
            match decode_frame(&bytes, self.found.positions.1) {
                Ok(frame) => {
                    if let Some(reason) = self.decode_entries(&header, &frame, visit) {
                        return self.give_up(self.offset, reason);
                    }
                    let length = frame.len_bytes();
                    bytes.advance(length);
                    self.offset += length as u64;
                    self.found.positions.1 += length as u64;
                }
                Err(found) => {
                    fault.replace(found);
                    break;
                }
            }
        }
        self.bytes = bytes;
        // Stop decoding a snapshot at its first bad frame: the rest is useless, and may be too large to buffer. The rest of a log
        // segment stays buffered, so that its readable frames can be counted for the report.
        if let (FileKind::Snapshot, Some(fault)) = (header.kind, fault)
            && fault != FrameFault::Short
        {
            self.give_up(self.offset, LoadReason::Damaged(fault));
        }
    }

    fn decode_header(&mut self, visit: &mut impl FnMut(&SegmentHeader, Met<'_>)) {
        let header = match SegmentHeader::decode(&self.bytes) {
            Ok(header) => header,
            Err(fault) => return self.give_up(0, LoadReason::Header(fault)),
        };
        if let Err(text) = self.expected.check(&header) {
            return self.give_up(0, LoadReason::Misplaced(text));
        }
        self.bytes.advance(SEGMENT_HEADER_BYTES);
        self.offset = SEGMENT_HEADER_BYTES as u64;
        self.found.positions = (header.position, header.position);
        self.header = Some(header);
        self.found.run = Some(header.run);
        visit(&header, None);
    }

    /// Passes the frame's entries to `visit`. Returns the reason if they cannot be decoded.
    fn decode_entries(
        &mut self,
        header: &SegmentHeader,
        frame: &Frame<'_>,
        visit: &mut impl FnMut(&SegmentHeader, Met<'_>),
    ) -> Option<LoadReason> {
        if let Some(fault) = Entries::of(frame.entries).find_map(Result::err) {
            return Some(LoadReason::Entry(fault));
        }
        let read = self.joiner.read(frame.entries, |entry| {
            if let Entry::SnapshotEnd { keys } = entry {
                self.found.keys = Some(*keys);
            }
            visit(header, Some((frame, entry)));
            Ok(())
        });
        if let Err(fault) = read {
            return Some(LoadReason::Entry(fault));
        }
        self.found.whole.add_frame(frame);
        None
    }

    /// Checks at the end of the file that it is complete.
    fn end(&mut self) {
        if self.is_given_up {
            return;
        }
        let is_snapshot = self.expected.kind == FileKind::Snapshot;
        let position = self.found.positions.1;
        let fault = decode_frame(&self.bytes, position).err();
        let Some(fault) = fault.filter(|_| !self.bytes.is_empty()) else {
            if is_snapshot && self.found.keys.is_none() {
                self.give_up(self.offset, LoadReason::Incomplete);
            }
            return;
        };
        if self.is_last && is_preallocated(&self.bytes) {
            self.found.bytes = self.offset;
            return;
        }
        let (behind, readable_bytes) = count_behind(&self.bytes, position);
        self.found.behind = behind;
        self.data_end = self.data_end.max(self.offset + readable_bytes);
        let verdict = judge_fault(&self.bytes, position);
        if self.is_last && verdict == Verdict::TornTail {
            self.found.state = FileState::Torn {
                offset: self.offset,
            };
        } else {
            self.give_up(self.offset, LoadReason::Damaged(fault));
        }
    }

    /// Leaves the preallocated zeros out of the length of a damaged segment, since a repair loses no data with them.
    fn discount_zeros(&mut self) {
        if self.is_last && self.is_given_up {
            let end = self.data_end.max(self.offset);
            self.found.bytes = self.found.bytes.min(end.max(SEGMENT_HEADER_BYTES as u64));
        }
    }
}

/// Counts the intact frames after the damaged frame at the start of `bytes`, which begins at log position `position`. Also returns
/// where in `bytes` the last of them ends.
fn count_behind(bytes: &[u8], position: u64) -> (Count, u64) {
    let (mut count, mut end) = (Count::default(), 0);
    let mut at = 1;
    while at < bytes.len() {
        match decode_frame(&bytes[at..], position + at as u64) {
            Ok(frame) => {
                count.add_frame(&frame);
                at += frame.len_bytes();
                end = at as u64;
            }
            Err(FrameFault::Short | FrameFault::Misplaced | FrameFault::Checksum) => at += 1,
        }
    }
    (count, end)
}
