//! Appends a large entry without copying it, and lets the caller compute its checksums without holding the log's lock.
//!
//! A long frame lies in two buffers: its head, and a slice of the entry. Nothing from the frame on is written until the caller has
//! supplied the head.

use super::{JOINED_BYTES, LogWriter};
use bytes::{Bytes, BytesMut};
use kevy_proto::log::{FRAME_HEADER_BYTES, Piece, encode_frame, encode_frame_of, push_piece_head};
use std::collections::VecDeque;

/// A frame whose checksum is to be computed.
#[derive(Clone, Debug)]
pub struct LongFrame {
    position: u64,
    synced: u64,
    timestamp: u64,
    /// The frame's header, followed by that of a piece if the entry is split.
    head: BytesMut,
    body: Bytes,
}

impl LongFrame {
    /// Computes the frame's header, which reads the whole frame.
    pub fn sum(&mut self) {
        let (header, piece) = self.head.split_at_mut(FRAME_HEADER_BYTES);
        let parts = [&*piece, &self.body[..]];
        header.copy_from_slice(&encode_frame_of(
            self.position,
            self.synced,
            self.timestamp,
            &parts,
        ));
    }
}

#[derive(Debug, Default)]
pub(super) struct LongFrames {
    /// The frames that no caller has taken yet.
    due: VecDeque<LongFrame>,
    /// All long frames that are not durable.
    undurable: VecDeque<Extent>,
}

#[derive(Debug)]
struct Extent {
    start: u64,
    body_start: u64,
    is_summed: bool,
}

impl LongFrames {
    pub(super) fn first_unsummed(&self) -> Option<u64> {
        let unsummed = self.undurable.iter().find(|frame| !frame.is_summed);
        unsummed.map(|frame| frame.start)
    }

    /// The last frame boundary up to `position`, which is the end of a buffer.
    #[inline]
    pub(super) fn boundary_before(&self, position: u64) -> u64 {
        let mut frames = self.undurable.iter();
        let split = frames.find(|frame| frame.body_start == position);
        split.map_or(position, |frame| frame.start)
    }

    pub(super) fn forget_before(&mut self, position: u64) {
        while (self.undurable.pop_front_if(|frame| frame.start < position)).is_some() {}
    }
}

impl LogWriter {
    /// Appends `frame`, which holds space for a header followed by one entry, as a frame of its own. Returns the encoded entry.
    pub(crate) fn append_frame(&mut self, timestamp: u64, mut frame: BytesMut) -> Bytes {
        self.seal();
        self.timestamp = timestamp;
        let (header, entry) = frame.split_at_mut(FRAME_HEADER_BYTES);
        if entry.len() <= self.frame_bytes.min(JOINED_BYTES as usize) {
            header.copy_from_slice(&encode_frame(self.sealed, self.synced, timestamp, entry));
            let frame = frame.freeze();
            self.sealed += frame.len() as u64;
            self.frames.push_back(frame.clone());
            return frame.slice(FRAME_HEADER_BYTES..);
        }
        let entry = frame.freeze().slice(FRAME_HEADER_BYTES..);
        let count = entry.len().div_ceil(self.frame_bytes);
        for (number, bytes) in entry.chunks(self.frame_bytes).enumerate() {
            let mut head = BytesMut::zeroed(FRAME_HEADER_BYTES);
            if count > 1 {
                let piece = Piece {
                    number: number as u64,
                    is_last: number + 1 == count,
                    bytes,
                };
                push_piece_head(&mut head, &piece);
            }
            self.push_long_frame(head, entry.slice_ref(bytes));
        }
        entry
    }

    fn push_long_frame(&mut self, head: BytesMut, body: Bytes) {
        let (position, body_start) = (self.sealed, self.sealed + head.len() as u64);
        self.sealed = body_start + body.len() as u64;
        self.frames.extend([head.clone().freeze(), body.clone()]);
        self.long_frames.undurable.push_back(Extent {
            start: position,
            body_start,
            is_summed: false,
        });
        self.long_frames.due.push_back(LongFrame {
            position,
            synced: self.synced,
            timestamp: self.timestamp,
            head,
            body,
        });
    }

    #[inline]
    pub(crate) fn take_long_frame(&mut self) -> Option<LongFrame> {
        self.long_frames.due.pop_front()
    }

    /// Takes a frame back after [`LongFrame::sum`]. One of an earlier log, which was closed meanwhile, is ignored.
    pub(crate) fn return_long_frame(&mut self, frame: LongFrame) {
        let mut extents = self.long_frames.undurable.iter_mut();
        let extent = extents.find(|extent| extent.start == frame.position);
        let Some(extent) = extent else { return };
        extent.is_summed = true;
        let mut start = self.sealed;
        let head = self.frames.iter_mut().rev().find_map(|buffer| {
            start -= buffer.len() as u64;
            (start == frame.position).then_some(buffer)
        });
        *head.expect("it is not durable yet") = frame.head.freeze();
    }
}
