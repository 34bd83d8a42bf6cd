//! Writes a snapshot file. Entries are collected into frames of bounded size, written in sequence, and synced once at the end.

use super::frame_buffer::FrameBuffer;
use super::operation::DiskAction;
use super::pieces::{self, framed, in_frames};
use crate::block::Block;
use crate::stamp::Stamp;
use bytes::{Bytes, BytesMut};
use kevy_proto::domain::Note;
use kevy_proto::log::{
    FileKind, Requests, SEGMENT_HEADER_BYTES, SegmentHeader, SurveyedRun,
    push_earlier_runs_settled, push_effects, push_encoded_effects, push_note, push_position,
    push_snapshot_begin, push_snapshot_end,
};
use kevy_proto::replication::Position;
use kevy_proto::resp::Args;
use std::collections::VecDeque;
use std::sync::Arc;

/// The number of buffered bytes at which a write is issued.
const FRAME_BYTES: usize = 256 * 1024;
/// How many bytes may queue up during a write before the key scan pauses. They go into one frame, because a shard
/// completes at most one write per event loop iteration, so a busy shard needs large writes.
const WAITING_BYTES: usize = 1024 * 1024;
/// The most bytes that the encoding adds to one command argument.
const WORD_HEAD_BYTES: usize = 10;

/// The width of the numbers in the placeholder for the snapshot's time and size (`STAMP`), so that any `u64` can be filled in later.
const STAMP_DIGITS: usize = 20;

/// Writes one snapshot file.
#[derive(Debug)]
pub struct SnapshotWriter {
    /// The file's name.
    pub file: Arc<str>,
    /// The snapshot's number.
    pub number: u64,
    /// The log position whose state the snapshot holds.
    pub position: u64,
    next_frame: FrameBuffer,
    /// The queued writes. The first is in flight if `is_busy`.
    waiting: VecDeque<Bytes>,
    waiting_bytes: usize,
    /// The position of the next frame. A snapshot's frames count up from `position`, independently of the log.
    end: u64,
    /// The number of bytes written to the file.
    written: u64,
    /// How many bytes compression has saved.
    pub(crate) saved_bytes: u64,
    /// The first frame's entries before the placeholder for the snapshot's time and size (`STAMP`), kept to rebuild that frame later.
    before_stamp: Option<BytesMut>,
    /// The rebuilt first frame with the real time and size. It is written last, over the placeholder.
    restamped: Option<Bytes>,
    is_busy: bool,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// More entries may be added.
    Open,
    /// All entries have been added.
    Sealed,
    Synced,
}

impl SnapshotWriter {
    /// Starts a snapshot of the state at `header.position`. `runs` lists the cross-shard transactions in the preceding
    /// log, and `replicated` is the state's replication position.
    pub(crate) fn new(
        file: Arc<str>,
        header: &SegmentHeader,
        runs: &[SurveyedRun],
        earlier_runs_are_settled: bool,
        replicated: Option<&Position>,
    ) -> Self {
        debug_assert_eq!(header.kind, FileKind::Snapshot);
        let first = Bytes::copy_from_slice(&header.encode());
        let mut next_frame = FrameBuffer::default();
        next_frame.append(|out| {
            push_snapshot_begin(out, runs);
            if earlier_runs_are_settled {
                push_earlier_runs_settled(out);
            }
            if let Some(position) = replicated {
                push_position(out, position);
            }
        });
        Self {
            file,
            number: header.segment,
            position: header.position,
            next_frame,
            waiting_bytes: first.len(),
            waiting: VecDeque::from([first]),
            end: header.position,
            written: 0,
            saved_bytes: 0,
            before_stamp: None,
            restamped: None,
            is_busy: false,
            state: State::Open,
        }
    }

    pub(crate) fn push_note(&mut self, note: &Note) {
        self.next_frame.append(|out| push_note(out, note));
    }

    /// Writes the snapshot's time and size, and ends the first frame, which is kept short for readers that need nothing else.
    pub(crate) fn stamp(&mut self, stamp: Stamp) {
        if let Some(mut entries) = self.before_stamp.take() {
            stamp.push(&mut entries, STAMP_DIGITS);
            self.restamped = Some(framed(self.position, self.position, 0, &entries));
        } else {
            self.next_frame.append(|out| stamp.push(out, 0));
            self.seal_frame();
        }
    }

    /// Ends the first frame with a placeholder for the time and size, so that [`SnapshotWriter::stamp`] can be called after the keys have
    /// been added.
    pub(crate) fn defer_stamp(&mut self) {
        self.before_stamp = Some(self.next_frame.entries().into());
        self.next_frame
            .append(|out| Stamp::default().push(out, STAMP_DIGITS));
        self.seal_frame();
    }

    /// Appends commands that rebuild keys.
    pub(crate) fn push<'a>(&mut self, effects: impl Iterator<Item = Args<'a>>) {
        for effect in effects {
            let bytes = effect.iter().map(|word| word.len() + WORD_HEAD_BYTES);
            self.next_frame.reserve(bytes.sum());
            self.next_frame
                .append(|out| push_effects(out, std::iter::once(effect)));
            if self.next_frame.entries().len() >= WAITING_BYTES {
                self.seal_frame();
            }
        }
    }

    /// Appends commands that are encoded already. They become one entry, unless that would make a long frame.
    pub fn push_encoded(&mut self, effects: &Requests<'_>) {
        Block::read(effects, |block| self.saved_bytes += block.saved_bytes());
        if effects.is_empty() || effects.bytes().len() > WAITING_BYTES / 4 {
            return effects.for_each(|effect| self.push(std::iter::once(effect)));
        }
        self.next_frame.reserve(effects.bytes().len());
        self.next_frame
            .append(|out| push_encoded_effects(out, effects));
        if self.next_frame.entries().len() >= WAITING_BYTES {
            self.seal_frame();
        }
    }

    /// Ends the snapshot with its number of keys.
    pub fn complete(&mut self, keys: u64) {
        self.next_frame.append(|out| push_snapshot_end(out, keys));
        self.seal_frame();
        self.state = State::Sealed;
    }

    /// Whether the write queue has room for more entries.
    pub fn wants_entries(&self) -> bool {
        let writing = self.waiting.front().filter(|_| self.is_busy);
        let waiting_bytes = self.waiting_bytes - writing.map_or(0, Bytes::len);
        self.state == State::Open && waiting_bytes + self.next_frame.len_bytes() < WAITING_BYTES
    }

    /// Whether the whole snapshot is durable.
    pub(crate) fn is_synced(&self) -> bool {
        self.state == State::Synced
    }

    /// Whether an operation is under way.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// How long the file is so far.
    pub(crate) fn len_bytes(&self) -> u64 {
        self.written
    }

    fn seal_frame(&mut self) {
        if self.next_frame.entries().len() <= pieces::FRAME_BYTES {
            let frame = self.next_frame.seal(self.end, self.position, 0);
            return self.queue(frame);
        }
        let all = std::mem::take(&mut self.next_frame);
        in_frames(all.entries(), pieces::FRAME_BYTES, |entries| {
            self.queue(framed(self.end, self.position, 0, entries));
        });
    }

    fn queue(&mut self, frame: Bytes) {
        self.end += frame.len() as u64;
        self.waiting_bytes += frame.len();
        self.waiting.push_back(frame);
    }

    /// Completes the open frame and computes its checksum, if it is long enough and no other is queued.
    pub fn seal_if_due(&mut self) {
        if self.waiting.is_empty() && self.next_frame.entries().len() >= FRAME_BYTES {
            self.seal_frame();
            self.next_frame.reserve(FRAME_BYTES);
        }
    }

    /// Returns the next write or sync of the file, if one is due.
    pub(crate) fn poll_action(&mut self) -> Option<DiskAction> {
        if self.is_busy {
            return None;
        }
        self.seal_if_due();
        let action = match (self.waiting.front(), self.state) {
            (Some(bytes), _) => DiskAction::Write {
                offset: self.written,
                bytes: bytes.clone(),
            },
            (None, State::Sealed) => {
                self.restamped
                    .clone()
                    .map_or(DiskAction::Sync, |bytes| DiskAction::Write {
                        offset: SEGMENT_HEADER_BYTES as u64,
                        bytes,
                    })
            }
            (None, State::Open | State::Synced) => return None,
        };
        self.is_busy = true;
        Some(action)
    }

    /// Notes that the pending write or sync has succeeded.
    pub(crate) fn handle_done(&mut self) {
        self.is_busy = false;
        match self.waiting.pop_front() {
            Some(bytes) => {
                self.written += bytes.len() as u64;
                self.waiting_bytes -= bytes.len();
            }
            None if self.restamped.take().is_some() => {}
            None => self.state = State::Synced,
        }
        debug_assert!(
            self.state != State::Synced
                || self.written == self.end - self.position + SEGMENT_HEADER_BYTES as u64,
            "what is synced is all of it"
        );
    }
}
