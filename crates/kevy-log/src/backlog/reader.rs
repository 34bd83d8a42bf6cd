//! Reads entries of the backlog from the segments, for one replica.

use super::SeekPoint;
use crate::pieces::Joiner;
use crate::{DiskAction, DiskOperation, DiskResult, DiskTask, Journal};
use bytes::{Buf, Bytes, BytesMut};
use kevy_proto::domain::{Note, Position, Shape};
use kevy_proto::log::{
    Entries, Entry, FrameFault, Item, SEGMENT_HEADER_BYTES, decode_frame, push_encoded_effects,
};
use kevy_proto::replication::MAX_ENTRY_BYTES;
use std::error::Error;
use std::sync::Arc;

/// A sans-I/O reader that decodes segments into verified entries. Between reads it buffers at most one partial frame or entry.
#[derive(Debug, Default)]
pub struct BacklogReader {
    /// The next frame to decode.
    next: SeekPoint,
    /// The bytes read from `next` on and not decoded yet.
    bytes: BytesMut,
    joiner: Joiner,
    /// The next entry's position in the replication stream of each scope (a key prefix with its own writer). It comes from the metadata
    /// entry logged just before.
    records: Vec<(Shape, Position)>,
    /// The file and the length of the last read.
    asked: (Arc<str>, usize),
    /// The log position at which the complete frames in the last-read file end.
    end: u64,
}

impl BacklogReader {
    /// Returns the next read, of at most `most_bytes`, needed to reach the entry at `offset`. Returns `None` if that
    /// entry is not written yet or no longer kept. No other [`DiskTask::Load`] operation may be in flight.
    pub fn poll(
        &mut self,
        journal: &Journal,
        offset: u64,
        most_bytes: usize,
    ) -> Option<DiskOperation> {
        let index = journal.backlog_index();
        let point = index.seek(offset)?;
        // Restart at the seek point, unless the reader is already between it and the requested entry.
        if !(point.offset..=offset).contains(&self.next.offset)
            || self.next.position < point.position
        {
            *self = Self {
                next: point,
                ..Self::default()
            };
        }
        let position = self.unread();
        let (segment, end) = index.segment_at(position)?;
        if position == segment.start {
            // `records` is metadata about the next entry. Do not carry it into a new segment: a crash may have lost that entry.
            self.records.clear();
        }
        self.end = end.unwrap_or(journal.written());
        let length = self.end.saturating_sub(position).min(most_bytes as u64) as usize;
        if length == 0 {
            return None;
        }
        let config = journal.config();
        let file = config.files.segment(config.manifest.shard, segment.number);
        self.asked = (file.into(), length);
        let offset = SEGMENT_HEADER_BYTES as u64 + position - segment.start;
        Some(DiskOperation {
            task: DiskTask::Load,
            file: Arc::clone(&self.asked.0),
            action: DiskAction::Read { offset, length },
        })
    }

    /// Handles a completed read. Calls `take` with each decoded entry and its offset, including entries before the requested one.
    ///
    /// # Errors
    /// If the file is unreadable or damaged. Discard the reader then, and the backlog before [`BacklogReader::end_of_file`].
    pub fn handle(
        &mut self,
        result: DiskResult,
        mut take: impl FnMut(u64, Bytes),
    ) -> Result<(), String> {
        self.handle_noted(result, |offset, _, entry| take(offset, entry))
    }

    /// As [`BacklogReader::handle`], but also passes each entry's replication position in the scopes that it changed.
    ///
    /// # Errors
    /// As for [`BacklogReader::handle`].
    pub fn handle_noted(
        &mut self,
        result: DiskResult,
        mut take: impl FnMut(u64, &[(Shape, Position)], Bytes),
    ) -> Result<(), String> {
        let read = self.read_frames(result, &mut take);
        read.map_err(|fault| format!("{}: {fault}", self.asked.0))
    }

    /// The log position at which the last-read file ends.
    pub fn end_of_file(&self) -> u64 {
        self.end
    }

    fn unread(&self) -> u64 {
        self.next.position + self.bytes.len() as u64
    }

    fn read_frames(
        &mut self,
        result: DiskResult,
        take: &mut impl FnMut(u64, &[(Shape, Position)], Bytes),
    ) -> Result<(), Box<dyn Error>> {
        let piece = result?;
        if piece.len() != self.asked.1 {
            return Err(FrameFault::Short.into());
        }
        self.bytes.extend_from_slice(&piece);
        let (has_more, first) = (self.unread() < self.end, self.next.position);
        let mut bytes = std::mem::take(&mut self.bytes);
        while !bytes.is_empty() {
            let frame = match decode_frame(&bytes, self.next.position) {
                Err(FrameFault::Short) if has_more => break,
                frame => frame?,
            };
            for item in Entries::of(frame.entries).items() {
                match item? {
                    Item::Note(Note::Records(records) | Note::Written(records)) => {
                        self.records = records;
                    }
                    Item::Note(_) => {}
                    Item::Entry(entry) => {
                        if let Some(payload) = self.payload_of(&entry)? {
                            take(
                                self.next.offset,
                                &std::mem::take(&mut self.records),
                                payload,
                            );
                            self.next.offset = self.next.offset.saturating_add(1);
                        }
                    }
                }
            }
            self.next.position += frame.len_bytes() as u64;
            bytes.advance(frame.len_bytes());
        }
        // Copy the remaining bytes, so that the large buffer of a long frame is freed.
        self.bytes = if self.next.position == first {
            bytes
        } else {
            bytes[..].into()
        };
        Ok(())
    }

    /// The bytes to send to a replica for a log entry. For the last fragment of a split entry, they are the whole reassembled entry.
    fn payload_of(&mut self, entry: &Entry<'_>) -> Result<Option<Bytes>, &'static str> {
        match entry {
            Entry::Effects(requests) => {
                let mut payload = BytesMut::new();
                push_encoded_effects(&mut payload, requests);
                Ok(Some(payload.freeze()))
            }
            Entry::Piece(piece) => self.joiner.join(piece).map(long_payload).transpose(),
            Entry::Position(position)
                if position.offset.checked_add(1) != Some(self.next.offset) =>
            {
                Err("its offsets differ from the index")
            }
            Entry::Part(..) | Entry::SnapshotBegin(_) | Entry::SnapshotEnd { .. } => {
                Err("it has an unexpected entry type")
            }
            Entry::Position(_)
            | Entry::Dropped { .. }
            | Entry::Skipped { .. }
            | Entry::EarlierRunsSettled
            | Entry::Reached(_) => Ok(None),
        }
    }
}

/// Validates an entry that was reassembled from several frames, and returns it as a replication payload without copying.
fn long_payload(joined: Vec<u8>) -> Result<Bytes, &'static str> {
    let mut entries = Entries::of(&joined);
    match (entries.next(), entries.next()) {
        (Some(Ok(Entry::Effects(_))), None) if joined.len() <= MAX_ENTRY_BYTES => Ok(joined.into()),
        _ => Err("it has an entry that the stream cannot carry"),
    }
}
