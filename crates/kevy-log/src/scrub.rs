//! Reads a running shard's files back and verifies their checksums, to find bit rot while memory still has the data.
//!
//! The scrub does no I/O itself. A *pass* covers the data that was durable when it began: the layout (on shard 0), the manifest, the
//! snapshot and the segments. It ends early at the first damage, or when a new snapshot has replaced those files.

use super::checkpoint::ShardImage;
use super::directory::files;
use super::expected::Expected;
use super::journal::Journal;
use super::load_fault::{LoadFault, LoadReason};
use super::manifest::{LAYOUT_FILE, Layout, Manifest};
use super::operation::{DiskAction, DiskOperation, DiskResult, DiskTask};
use kevy_proto::log::{FileKind, FrameCheck, SEGMENT_HEADER_BYTES, SegmentHeader};
use std::sync::Arc;

/// The size of one read. Offsets are multiples of it, because direct I/O requires alignment.
const PIECE_BYTES: usize = 256 * 1024;
/// The minimum number of bytes that one operation charges to the rate limit.
const BLOCK_BYTES: usize = 4096;

/// The background checksum verification of one shard's files.
#[derive(Debug, Default)]
pub struct Scrub {
    pass: Option<Box<Pass>>,
    /// The rate limiter's debt: the bytes that must be granted before the next read. Negative if budget is left.
    debt_bytes: i64,
    is_busy: bool,
    /// Set once damage is found: the directory layout and the number of the last segment at that time. The damaged file is out of use
    /// once a snapshot has replaced that segment.
    damaged: Option<(Layout, u64)>,
}

/// The outcome of one scrub operation.
#[derive(Debug, PartialEq, Eq)]
pub enum ScrubEvent {
    /// Nothing to report.
    Nothing,
    /// All files are intact.
    Passed,
    /// A file is damaged. Holds the description.
    Damaged(String),
}

#[derive(Debug)]
struct Pass {
    layout: Layout,
    image: ShardImage,
    snapshot_bytes: u64,
    step: Step,
    /// How much of the present file was read.
    offset: u64,
    /// The log position of the current file's first frame, and the state of its checksum verification.
    frames: Option<(u64, FrameCheck)>,
    /// Where the next segment must begin, if that is known.
    position: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Layout,
    /// A damaged layout is written again, because no snapshot would replace it.
    RewriteLayout,
    Manifest,
    File(FileKind, u64),
}

impl Scrub {
    /// Adds `bytes` to the read budget. Unused budget from earlier calls expires.
    pub fn grant(&mut self, bytes: u64) {
        self.debt_bytes = self.debt_bytes.max(0).saturating_sub_unsigned(bytes);
    }

    /// Pauses reading until another `bytes` of budget have been granted.
    pub fn pause(&mut self, bytes: u64) {
        self.debt_bytes = self.debt_bytes.max(0).saturating_add_unsigned(bytes);
    }

    /// Whether [`Scrub::poll`] may return an operation.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.debt_bytes < 0 && !self.is_busy
    }

    /// Whether an operation is under way.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Whether the manifest still lists a damaged file, which only a new snapshot can replace.
    pub fn needs_snapshot(&self, journal: &Journal) -> bool {
        let first = journal.config().manifest.segments.0;
        self.damaged
            .is_some_and(|(layout, last)| layout == journal.layout() && first <= last)
    }

    /// Returns the next file operation. No other [`DiskTask::Load`] operation may be in flight.
    pub fn poll(&mut self, journal: &Journal) -> Option<DiskOperation> {
        if !self.is_due() || self.needs_snapshot(journal) {
            return None;
        }
        self.pass.take_if(|pass| pass.is_outdated(journal));
        let pass = self
            .pass
            .get_or_insert_with(|| Box::new(Pass::new(journal)));
        let (offset, length) = (pass.offset, PIECE_BYTES);
        self.is_busy = true;
        Some(DiskOperation {
            task: DiskTask::Load,
            file: pass.file(),
            action: match pass.step {
                Step::RewriteLayout => DiskAction::Replace(pass.layout.to_string().into()),
                Step::Layout | Step::Manifest | Step::File(..) => {
                    DiskAction::Read { offset, length }
                }
            },
        })
    }

    /// Takes the result of the pending operation. The caller must report a bad sector as `InvalidData`. There is no `journal` if the log
    /// was switched off.
    pub fn handle(&mut self, journal: Option<&Journal>, result: &DiskResult) -> ScrubEvent {
        self.is_busy = false;
        let read_bytes = result.as_ref().map_or(PIECE_BYTES, bytes::Bytes::len);
        self.debt_bytes += read_bytes.max(BLOCK_BYTES) as i64;
        self.pass
            .take_if(|pass| journal.is_none_or(|journal| pass.is_outdated(journal)));
        let Some(pass) = &mut self.pass else {
            return ScrubEvent::Nothing;
        };
        let checked = match result {
            Ok(bytes) => pass.check(bytes),
            Err(fault) if fault.is_loss() => Err(format!("{}: {fault}", pass.file())),
            // Other errors, such as a lack of descriptors, do not mean that the file is damaged.
            Err(_) => Ok(false),
        };
        match (checked, pass.step) {
            (Ok(false), _) => ScrubEvent::Nothing,
            (Ok(true), _) => {
                self.pass = None;
                ScrubEvent::Passed
            }
            (Err(damage), Step::Layout | Step::RewriteLayout) => {
                pass.step = Step::RewriteLayout;
                ScrubEvent::Damaged(damage)
            }
            (Err(damage), Step::Manifest | Step::File(..)) => {
                self.damaged = Some((pass.layout, pass.image.manifest.segments.1));
                self.pass = None;
                ScrubEvent::Damaged(damage)
            }
        }
    }
}

impl Pass {
    fn new(journal: &Journal) -> Self {
        let image = journal.image();
        Self {
            layout: journal.layout(),
            image,
            snapshot_bytes: journal.sizes().1,
            step: match image.manifest.shard.0 {
                0 => Step::Layout,
                _ => Step::Manifest,
            },
            offset: 0,
            frames: None,
            position: image.manifest.snapshot.map(|file| file.position),
        }
    }

    fn is_outdated(&self, journal: &Journal) -> bool {
        self.layout != journal.layout()
            || self.image.manifest.snapshot != journal.config().manifest.snapshot
    }

    fn file(&self) -> Arc<str> {
        let (files, shard) = (files(self.layout), self.image.manifest.shard);
        match self.step {
            Step::Layout | Step::RewriteLayout => LAYOUT_FILE.into(),
            Step::Manifest => files.manifest(shard).into(),
            Step::File(FileKind::Snapshot, number) => files.snapshot(shard, number).into(),
            Step::File(FileKind::Log, number) => files.segment(shard, number).into(),
        }
    }

    /// Verifies the bytes just read, and advances to the next step. Returns whether the pass is complete.
    fn check(&mut self, bytes: &[u8]) -> Result<bool, String> {
        let (manifest, file) = (self.image.manifest, self.file());
        let (first, last) = manifest.segments;
        let text = || String::from_utf8_lossy(bytes);
        let damaged = |fault| format!("{file} is damaged: {fault}");
        self.step = match self.step {
            Step::Layout => text()
                .parse::<Layout>()
                .map(|_| Step::Manifest)
                .map_err(damaged)?,
            Step::RewriteLayout => Step::Manifest,
            Step::Manifest => {
                text().parse::<Manifest>().map_err(damaged)?;
                let snapshot =
                    |file: crate::SnapshotFile| Step::File(FileKind::Snapshot, file.number);
                manifest
                    .snapshot
                    .map_or(Step::File(FileKind::Log, first), snapshot)
            }
            Step::File(kind, number) => {
                let checked = self.check_frames(kind, number, bytes).map_err(|reason| {
                    let offset = self.frames.as_ref().map_or(0, |(start, frames)| {
                        SEGMENT_HEADER_BYTES as u64 + frames.position() - start
                    });
                    LoadFault {
                        file,
                        offset,
                        reason,
                    }
                    .to_string()
                });
                match (checked?, kind) {
                    (false, _) => self.step,
                    (true, FileKind::Snapshot) => Step::File(FileKind::Log, first),
                    (true, FileKind::Log) if number == last => return Ok(true),
                    (true, FileKind::Log) => Step::File(FileKind::Log, number + 1),
                }
            }
        };
        Ok(false)
    }

    /// Verifies the next chunk of a segment or snapshot. Returns whether the file has ended.
    fn check_frames(
        &mut self,
        kind: FileKind,
        number: u64,
        piece: &[u8],
    ) -> Result<bool, LoadReason> {
        let manifest = self.image.manifest;
        // The expected file length is known for the snapshot and the last segment. The length of an earlier segment is checked
        // later, against the start position in the next segment's header.
        let length = match kind {
            FileKind::Snapshot => Some(self.snapshot_bytes),
            FileKind::Log => {
                (number == manifest.segments.1).then_some(self.image.last_segment_bytes)
            }
        };
        let mut bytes = piece;
        if let (FileKind::Log, Some(length)) = (kind, length) {
            // Bytes beyond this length are ignored, since they may be partly written.
            bytes = &piece[..(piece.len() as u64).min(length - self.offset) as usize];
        }
        self.offset += bytes.len() as u64;
        let is_end = bytes.len() < PIECE_BYTES;
        let (_, frames) = if let Some(frames) = &mut self.frames {
            frames
        } else {
            let header = SegmentHeader::decode(bytes).map_err(LoadReason::Header)?;
            let expected = Expected {
                kind,
                shard: manifest.shard,
                shards: manifest.shards,
                number,
                position: self.position,
            };
            expected.check(&header).map_err(LoadReason::Misplaced)?;
            bytes = bytes.get(SEGMENT_HEADER_BYTES..).unwrap_or_default();
            self.frames
                .insert((header.position, FrameCheck::new(header.position)))
        };
        frames.push(bytes).map_err(LoadReason::Damaged)?;
        if is_end {
            frames.end().map_err(LoadReason::Damaged)?;
            if length.is_some_and(|length| length != self.offset) {
                return Err(LoadReason::Incomplete);
            }
            if kind == FileKind::Log {
                self.position = Some(frames.position());
            }
            (self.offset, self.frames) = (0, None);
        }
        Ok(is_end)
    }
}
