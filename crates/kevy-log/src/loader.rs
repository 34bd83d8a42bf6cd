//! Loads and validates a snapshot and the segments that follow it.
//!
//! The loader does no I/O: it requests chunks of files, the caller reads them, and the loader yields the effects to apply. It reads
//! each file once. Only the per-shard logs of earlier releases need a pass before that one, which `two_passes` adds.
//!
//! Nothing is repaired by guessing. Invalid bytes after the last durable frame are a torn tail, and the loader reports
//! where to truncate. Any other inconsistency is damage, and loading fails with the file name and offset.

mod entries;
mod indexing;
mod two_passes;
mod unsynced;

use super::backlog::Index;
use super::counting::Counting;
use super::expected::Expected;
use super::load_fault::{LoadFault, LoadReason};
use super::manifest::{Files, Manifest};
use super::notes::Notes;
use super::old::recovery::Recovery;
use super::piece::{LoadProgress, Piece, TornTail};
use super::pieces::Joiner;
use bytes::{Buf, BytesMut};
use kevy_proto::log::{
    FileKind, Requests, SEGMENT_HEADER_BYTES, SegmentHeader, Verdict, decode_frame,
    is_preallocated, judge_fault,
};
use kevy_proto::replication::Position;
use kevy_proto::time::UnixMillis;
use std::sync::Arc;

/// How much is read at once.
pub const PIECE_BYTES: usize = 1024 * 1024;

/// Loads one log.
#[derive(Debug)]
pub struct Loader {
    files: Vec<(Arc<str>, FileKind)>,
    manifest: Manifest,
    /// Which of `files` is being read.
    at: usize,
    reader: Reader,
    /// The log position at which the next segment must begin, once known.
    position: Option<u64>,
    recovery: Recovery,
    torn: Option<TornTail>,
    unsynced: unsynced::Unsynced,
    /// The id of the server run that wrote the current segment.
    run: u64,
    /// How many `EarlierRunsSettled` entries end what that run has logged. Two mark a clean shutdown.
    closing_entries: u8,
    /// The replication position of the state read so far.
    counting: Counting,
    index: Index,
    notes: Notes,
    snapshot_bytes: u64,
    /// How much longer the snapshot would be without compression.
    pub(crate) saved_bytes: u64,
    /// The position and the time of the first write after the snapshot.
    pub(crate) first_write: Option<(u64, UnixMillis)>,
    /// If the snapshot was written with this many shards, its blocks are yielded still compressed, so that each shard can decompress its
    /// own. See [`Loader::leave_blocks_to`].
    stores: u16,
    /// The key count declared by the snapshot that has just been loaded.
    snapshot_keys: Option<u64>,
    read_bytes: u64,
}

/// The read state of the current file.
#[derive(Debug, Default)]
struct Reader {
    header: Option<SegmentHeader>,
    /// The bytes that have been read but not yet decoded.
    bytes: BytesMut,
    /// Where in the file `bytes` begins.
    offset: u64,
    /// The number of keys that a snapshot states, once its last entry has been read.
    keys: Option<u64>,
    joiner: Joiner,
    is_at_end: bool,
}

impl Loader {
    /// A loader for the files that `manifest` names, which must be those of the directory's only log.
    pub fn new(files: Files, manifest: Manifest) -> Self {
        let shard = manifest.shard;
        let snapshot = manifest.snapshot.map(|snapshot| {
            let name = files.snapshot(shard, snapshot.number);
            (name.into(), FileKind::Snapshot)
        });
        let (first, last) = manifest.segments;
        let segments = (first..=last).map(|segment| {
            let name = files.segment(shard, segment);
            (name.into(), FileKind::Log)
        });
        Self {
            files: snapshot.into_iter().chain(segments).collect(),
            manifest,
            at: 0,
            reader: Reader::default(),
            position: manifest.snapshot.map(|snapshot| snapshot.position),
            recovery: Recovery::default(),
            torn: None,
            unsynced: unsynced::Unsynced::default(),
            run: 0,
            closing_entries: 0,
            counting: Counting::default(),
            index: Index::default(),
            notes: Notes::default(),
            snapshot_bytes: 0,
            saved_bytes: 0,
            first_write: None,
            stores: 0,
            snapshot_keys: None,
            read_bytes: 0,
        }
    }

    /// The next chunk of a file to read, or `None` if all have been read.
    pub fn next_piece(&self) -> Option<Piece> {
        let (file, _) = self.files.get(self.at)?;
        Some(Piece {
            file: Arc::clone(file),
            offset: self.reader.offset + self.reader.bytes.len() as u64,
            length: PIECE_BYTES,
        })
    }

    /// As [`Loader::next_piece`], for a log that is being written and has frames up to position `end`. Zeros may follow those, and
    /// would look like damage if later frames were read after them.
    pub fn next_piece_before(&self, end: u64) -> Option<Piece> {
        let mut piece = self.next_piece()?;
        if self.at + 1 == self.files.len() {
            let start = (self.reader.header).map_or(self.end(), |header| header.position);
            let length = SEGMENT_HEADER_BYTES as u64 + end.saturating_sub(start);
            piece.length = PIECE_BYTES.min(length.saturating_sub(piece.offset) as usize);
        }
        Some(piece)
    }

    /// The last segment's file.
    pub fn last_file(&self) -> Arc<str> {
        let last = self.files.last();
        last.map_or_else(|| Arc::from(""), |(file, _)| Arc::clone(file))
    }

    /// Where the log ends. Known once all files have been read.
    pub fn end(&self) -> u64 {
        self.position.unwrap_or_default()
    }

    /// Where a crash has torn the log, if it has.
    pub fn torn_tail(&self) -> Option<&TornTail> {
        self.torn.as_ref()
    }

    /// Whether the log ends with a clean shutdown, so that it has all that the last run wrote.
    pub fn is_closed(&self) -> bool {
        self.closing_entries >= 2
    }

    /// The loaded state's replication position. It is unknown if a transaction in the middle of the
    /// log was rolled back.
    pub fn replicated(&self) -> Option<&Position> {
        self.counting.position()
    }

    /// Size of the snapshot, in bytes.
    pub(crate) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes
    }

    /// Bytes read so far.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// Handles the chunk requested by [`Loader::next_piece`]. A short chunk marks the end of the file.
    /// `apply` is called with the effects to replay, in order.
    ///
    /// # Errors
    /// If the file is damaged or does not match the manifest.
    pub fn handle_piece(
        &mut self,
        bytes: &[u8],
        mut apply: impl FnMut(Requests<'_>),
    ) -> Result<LoadProgress, LoadFault> {
        self.recovery.check()?;
        self.read_bytes += bytes.len() as u64;
        self.reader.is_at_end = bytes.len() < PIECE_BYTES;
        self.reader.bytes.extend_from_slice(bytes);
        self.read_header()?;
        self.read_frames(&mut apply)?;
        if self.is_surveyed_snapshot() {
            return Ok(self.next_file());
        }
        if !self.reader.is_at_end {
            return Ok(LoadProgress::Reading);
        }
        self.end_file()?;
        Ok(self.next_file())
    }

    /// If the snapshot has just ended, compares its declared key count with `found`. Call it after each chunk whose effects were applied.
    ///
    /// # Errors
    /// If the counts differ.
    pub fn check_snapshot(&mut self, found: usize) -> Result<(), LoadFault> {
        let found = found as u64;
        let said = self.snapshot_keys.take().filter(|said| *said != found);
        let (Some(said), Some((file, _))) = (said, self.files.first()) else {
            return Ok(());
        };
        Err(LoadFault {
            file: Arc::clone(file),
            offset: self.snapshot_bytes,
            reason: LoadReason::Keys { said, found },
        })
    }

    /// Replaces [`Loader::check_snapshot`] where the keys cannot be counted, because some are in a [`Spill`](crate::Spill).
    pub fn skip_snapshot_check(&mut self) {
        self.snapshot_keys = None;
    }

    /// Whether the snapshot has just ended, so that [`Loader::check_snapshot`] needs the number of keys.
    pub fn has_ended_snapshot(&self) -> bool {
        self.snapshot_keys.is_some()
    }

    fn next_file(&mut self) -> LoadProgress {
        if let Some((_, FileKind::Snapshot)) = self.files.get(self.at) {
            self.snapshot_bytes = self.reader.offset;
            self.saved_bytes = self.reader.joiner.saved_bytes;
            self.snapshot_keys = self.reader.keys;
        }
        // `pending` is replication metadata about the next entry. Drop it at the end of a file: a crash may have lost that entry.
        self.notes.pending = None;
        self.at += 1;
        let offset = std::mem::take(&mut self.reader).offset;
        if self.at == self.files.len() {
            self.recovery
                .note_end(self.end(), (self.last_file(), offset));
            LoadProgress::Done
        } else {
            LoadProgress::Reading
        }
    }

    fn fault(&self, offset: u64, reason: LoadReason) -> LoadFault {
        let file = self.files.get(self.at).map(|(file, _)| Arc::clone(file));
        LoadFault {
            file: file.unwrap_or_else(|| Arc::from("")),
            offset,
            reason,
        }
    }

    fn read_header(&mut self) -> Result<(), LoadFault> {
        if self.reader.header.is_some()
            || (self.reader.bytes.len() < SEGMENT_HEADER_BYTES && !self.reader.is_at_end)
        {
            return Ok(());
        }
        let header = SegmentHeader::decode(&self.reader.bytes)
            .map_err(|fault| self.fault(0, LoadReason::Header(fault)))?;
        self.check_header(&header)
            .map_err(|text| self.fault(0, LoadReason::Misplaced(text)))?;
        if header.kind == FileKind::Log {
            self.recovery.begin_run(header.run);
            self.index.note_segment(header.segment, header.position);
            if std::mem::replace(&mut self.run, header.run) != header.run {
                self.closing_entries = 0;
            }
            self.position = Some(header.position);
        }
        self.reader.header = Some(header);
        self.reader.bytes.advance(SEGMENT_HEADER_BYTES);
        self.reader.offset = SEGMENT_HEADER_BYTES as u64;
        Ok(())
    }

    fn check_header(&self, header: &SegmentHeader) -> Result<(), String> {
        let Some((_, kind)) = self.files.get(self.at) else {
            return Ok(());
        };
        let Manifest { shard, shards, .. } = self.manifest;
        // Derive the expected file number from the index in `files`, which lists the snapshot, if any, before the segments.
        let before = usize::from(self.manifest.snapshot.is_some());
        let segments_before = self.at.saturating_sub(before) as u64;
        let number = match kind {
            FileKind::Snapshot => self.manifest.snapshot.map_or(0, |file| file.number),
            FileKind::Log => self.manifest.segments.0 + segments_before,
        };
        let expected = Expected {
            kind: *kind,
            shard,
            shards,
            number,
            position: self.position,
        };
        expected.check(header)
    }

    /// The position that the next frame of this file must have.
    fn next_frame(&self) -> u64 {
        let header = self.reader.header.as_ref();
        header.map_or(0, |header| header.position) + self.reader.offset
            - SEGMENT_HEADER_BYTES as u64
    }

    fn read_frames(&mut self, apply: &mut impl FnMut(Requests<'_>)) -> Result<(), LoadFault> {
        let Some(header) = self.reader.header else {
            return Ok(());
        };
        let mut bytes = std::mem::take(&mut self.reader.bytes);
        let mut result = Ok(());
        while let Ok(frame) = decode_frame(&bytes, self.next_frame()) {
            let length = frame.len_bytes();
            result = if self.recovery.is_surveying() {
                self.survey_frame(&frame, header.kind)
            } else {
                self.load_frame(&frame, &bytes[..length], header.kind, apply)
            };
            if result.is_err() {
                break;
            }
            bytes.advance(length);
            self.reader.offset += length as u64;
            if header.kind == FileKind::Log {
                self.position = Some(self.next_frame());
            }
        }
        self.reader.bytes = bytes;
        result
    }

    /// Checks at the end of a file that it is complete, or has only a torn tail.
    fn end_file(&mut self) -> Result<(), LoadFault> {
        let offset = self.reader.offset;
        let is_snapshot = matches!(self.files.get(self.at), Some((_, FileKind::Snapshot)));
        if self.reader.bytes.is_empty() {
            return if is_snapshot && self.reader.keys.is_none() {
                Err(self.fault(offset, LoadReason::Incomplete))
            } else {
                Ok(())
            };
        }
        let position = self.next_frame();
        let Err(fault) = decode_frame(&self.reader.bytes, position) else {
            return Ok(());
        };
        let is_last = self.at + 1 == self.files.len();
        let verdict = judge_fault(&self.reader.bytes, position);
        // A crash can tear only the last segment. Snapshots and earlier segments were synced, so a fault there is damage.
        if is_snapshot || !is_last || verdict != Verdict::TornTail {
            return Err(self.fault(offset, LoadReason::Damaged(fault)));
        }
        if is_preallocated(&self.reader.bytes) {
            self.reader.bytes.clear();
        }
        let (file, _) = &self.files[self.at];
        self.torn = Some(TornTail {
            file: Arc::clone(file),
            offset,
            bytes: self.reader.bytes.split().freeze(),
        });
        Ok(())
    }
}
