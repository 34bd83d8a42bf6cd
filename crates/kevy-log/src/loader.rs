//! Loads and validates a shard's snapshot and segments.
//!
//! The loader does no I/O: it requests chunks of files, and the caller reads them. It makes two passes. The first (the
//! *survey*) finds the end of the log, and transactions that other shards may lack. All shards then compare their
//! surveys, and the second pass yields the effects to apply.
//!
//! Nothing is repaired by guessing. Invalid bytes after the last durable frame are a torn tail, and the loader reports
//! where to truncate. Any other inconsistency is damage, and loading fails with the file name and offset.

mod entries;
mod indexing;
mod unsynced;

use super::backlog::Index;
use super::counting::Counting;
use super::expected::Expected;
use super::load_fault::{LoadFault, LoadReason};
use super::manifest::{Files, Manifest};
use super::notes::Notes;
use super::piece::{LoadProgress, Piece, TornTail};
use super::pieces::Joiner;
use super::prerequisites::{Ends, Rollbacks};
use super::survey::{Judgement, Survey, judge, short_ends, truncation};
use bytes::{Buf, BytesMut};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::{
    Entry, FileKind, Frame, Item, Requests, SEGMENT_HEADER_BYTES, SegmentHeader, Verdict,
    decode_frame, judge_fault,
};
use kevy_proto::replication::Position;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How much is read at once.
pub const PIECE_BYTES: usize = 1024 * 1024;

/// Loads one shard.
#[derive(Debug)]
pub struct Loader {
    files: Vec<(Arc<str>, FileKind)>,
    manifest: Manifest,
    /// Which of `files` is being read.
    at: usize,
    pass: Pass,
    reader: Reader,
    /// The log position at which the next segment must begin, once known.
    position: Option<u64>,
    survey: Survey,
    /// The transactions that the log records as rolled back, by server run.
    dropped: BTreeMap<u64, BTreeSet<TransactionId>>,
    /// Further transactions that this recovery rolls back.
    newly_dropped: BTreeMap<u64, BTreeSet<TransactionId>>,
    /// Earlier rollbacks as `(position, epoch)`: entries before that position and with a later commit epoch (logical time) are skipped.
    skipped: Vec<(u64, u64)>,
    /// This recovery rolls back all entries with a later commit epoch (logical time) than this.
    above: Option<u64>,
    rollbacks: Rollbacks,
    /// Where each shard's log ends. Set only if this recovery found an entry that depends on a write that another log has lost.
    ends: Option<Ends>,
    /// Set if any shard's log has lost durable entries. No shard may then start writing.
    truncation: Option<LoadFault>,
    torn: Option<TornTail>,
    unsynced: unsynced::Unsynced,
    run: u64,
    /// The replication position of the state read so far.
    counting: Counting,
    index: Index,
    notes: Notes,
    snapshot_bytes: u64,
    /// How much longer the snapshot would be without compression.
    pub(crate) saved_bytes: u64,
    /// If the snapshot was written with this many shards, its blocks are yielded still compressed, so that each shard can decompress its
    /// own. See [`Loader::leave_blocks_to`].
    stores: u16,
    /// The key count declared by the snapshot that has just been loaded.
    snapshot_keys: Option<u64>,
    /// Bytes read so far, both passes.
    read_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Survey,
    Load,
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
    /// A loader for the files that `manifest` names.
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
            pass: Pass::Survey,
            reader: Reader::default(),
            position: manifest.snapshot.map(|snapshot| snapshot.position),
            survey: Survey::default(),
            dropped: BTreeMap::new(),
            newly_dropped: BTreeMap::new(),
            skipped: Vec::new(),
            above: None,
            rollbacks: Rollbacks::default(),
            ends: None,
            truncation: None,
            torn: None,
            unsynced: unsynced::Unsynced::default(),
            run: 0,
            counting: Counting::default(),
            index: Index::default(),
            notes: Notes::default(),
            snapshot_bytes: 0,
            saved_bytes: 0,
            stores: 0,
            snapshot_keys: None,
            read_bytes: 0,
        }
    }

    /// The next chunk of a file to read, or `None` if the pass is over.
    pub fn next_piece(&self) -> Option<Piece> {
        let (file, _) = self.files.get(self.at)?;
        Some(Piece {
            file: Arc::clone(file),
            offset: self.reader.offset + self.reader.bytes.len() as u64,
            length: PIECE_BYTES,
        })
    }

    /// The last segment's file.
    pub fn last_file(&self) -> Arc<str> {
        let last = self.files.last();
        last.map_or_else(|| Arc::from(""), |(file, _)| Arc::clone(file))
    }

    /// The state of cross-shard transactions that the first pass found.
    pub fn survey(&self) -> &Survey {
        &self.survey
    }

    /// Starts the second pass, which skips entries that depend on a write lost from any log. `surveys` has one element per shard.
    pub fn recover(&mut self, surveys: &[Survey]) {
        self.ends = short_ends(surveys);
        self.truncation =
            (0..self.manifest.shards).find_map(|shard| truncation(surveys, ShardId(shard)));
        if let Some(ends) = &self.ends {
            self.rollbacks.add(u64::MAX, ends.clone());
        }
        self.begin_load(&judge(surveys));
    }

    pub(crate) fn ends(&self) -> Option<&Ends> {
        self.ends.as_ref()
    }

    /// As [`Loader::recover`], but drops only incomplete transactions and what follows them.
    pub fn begin_load(&mut self, judgement: &Judgement) {
        self.newly_dropped.clone_from(&judgement.dropped);
        for (run, known) in &self.dropped {
            if let Some(dropped) = self.newly_dropped.get_mut(run) {
                dropped.retain(|id| !known.contains(id));
            }
        }
        self.newly_dropped.retain(|_, dropped| !dropped.is_empty());
        self.above = judgement.above;
        self.skipped
            .extend(self.above.map(|above| (u64::MAX, above)));
        self.pass = Pass::Load;
        (self.counting, self.notes) = Default::default();
        self.at = 0;
        self.reader = Reader::default();
        self.position = self.manifest.snapshot.map(|snapshot| snapshot.position);
        self.run = 0;
    }

    /// Where the log ends. Known once a pass is over.
    pub fn end(&self) -> u64 {
        self.position.unwrap_or_default()
    }

    /// Where a crash has torn the log, if it has.
    pub fn torn_tail(&self) -> Option<&TornTail> {
        self.torn.as_ref()
    }

    /// The transactions that this recovery rolls back, by run.
    pub fn newly_dropped(&self) -> &BTreeMap<u64, BTreeSet<TransactionId>> {
        &self.newly_dropped
    }

    /// The commit epoch (logical time) after which this recovery rolls back all entries, if any.
    pub fn above(&self) -> Option<u64> {
        self.above
    }

    /// The loaded state's replication position. It is unknown if a transaction in the middle of the
    /// log was rolled back.
    pub fn replicated(&self) -> Option<&Position> {
        self.counting.position()
    }

    /// Size of the snapshot, in bytes.
    pub fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes
    }

    /// Bytes read so far, in both passes.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// Handles the chunk requested by [`Loader::next_piece`]. A short chunk marks the end of the file. In the second
    /// pass, `apply` is called with the effects to replay, in order.
    ///
    /// # Errors
    /// If the file is damaged or does not match the manifest.
    pub fn handle_piece(
        &mut self,
        bytes: &[u8],
        mut apply: impl FnMut(Requests<'_>),
    ) -> Result<LoadProgress, LoadFault> {
        if let Some(fault) = &self.truncation {
            return Err(fault.clone());
        }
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

    /// If the snapshot has just ended, compares its declared key count with `found`. Call it after each chunk of the second pass.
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

    /// Whether the snapshot has just ended, so that [`Loader::check_snapshot`] needs the number of keys.
    #[doc(hidden)]
    pub fn has_ended_snapshot(&self) -> bool {
        self.snapshot_keys.is_some()
    }

    /// Whether the first pass is done with the snapshot. That pass needs only the first frame, which lists the transactions.
    fn is_surveyed_snapshot(&self) -> bool {
        let is_snapshot = matches!(self.files.get(self.at), Some((_, FileKind::Snapshot)));
        let is_read = self.reader.offset > SEGMENT_HEADER_BYTES as u64;
        is_snapshot && is_read && self.pass == Pass::Survey
    }

    fn next_file(&mut self) -> LoadProgress {
        if let Some((_, FileKind::Snapshot)) = self.files.get(self.at) {
            self.snapshot_bytes = self.reader.offset;
            self.saved_bytes = self.reader.joiner.saved_bytes;
            self.snapshot_keys = self.reader.keys.filter(|_| self.pass == Pass::Load);
        }
        // `pending` is replication metadata about the next entry. Drop it at the end of a file: a crash may have lost that entry.
        self.notes.pending = None;
        self.at += 1;
        let offset = std::mem::take(&mut self.reader).offset;
        if self.at == self.files.len() {
            self.survey.note_end(self.end(), (self.last_file(), offset));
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
            if self.pass == Pass::Survey {
                self.survey.begin_run(header.run);
            }
            self.index.note_segment(header.segment, header.position);
            self.run = header.run;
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
            result = self.read_entries(&frame, header.kind, apply);
            if result.is_err() {
                break;
            }
            if self.at + 1 == self.files.len() {
                self.note_unsynced(&frame, &bytes[..length]);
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

    fn read_entries(
        &mut self,
        frame: &Frame<'_>,
        kind: FileKind,
        apply: &mut impl FnMut(Requests<'_>),
    ) -> Result<(), LoadFault> {
        if kind == FileKind::Log && self.pass == Pass::Survey {
            self.survey.note_epoch(frame.epoch);
        } else if kind == FileKind::Log {
            self.index_frame(frame.position);
        }
        let mut joiner = std::mem::take(&mut self.reader.joiner);
        joiner.stores = self.stores;
        let read = joiner.read_items(frame.entries, |item| {
            match item {
                Item::Entry(entry) => self.read_entry(frame, kind, &entry, apply),
                Item::Note(note) if self.pass == Pass::Load => self.notes.take_note(note),
                Item::Note(_) => self.survey.note_activity(),
            }
            Ok(())
        });
        self.reader.joiner = joiner;
        read.map_err(|fault| self.fault(self.reader.offset, LoadReason::Entry(fault)))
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
        let (file, _) = &self.files[self.at];
        self.torn = Some(TornTail {
            file: Arc::clone(file),
            offset,
            bytes: self.reader.bytes.split().freeze(),
        });
        Ok(())
    }
}

/// The logical time (epoch) at which an entry was committed.
pub(super) fn epoch_of(frame: &Frame<'_>, entry: &Entry<'_>) -> u64 {
    match entry {
        Entry::Part(part, _) if !part.is_isolated => part.epoch,
        Entry::Part(..)
        | Entry::Effects(_)
        | Entry::Dropped { .. }
        | Entry::Skipped { .. }
        | Entry::EarlierRunsSettled
        | Entry::Position(_)
        | Entry::Reached(_)
        | Entry::SnapshotBegin(_)
        | Entry::SnapshotEnd { .. }
        | Entry::Piece(_) => frame.epoch,
    }
}
