//! Long strings. Replies share their bytes without copying, and snapshots use copy-on-write for
//! individual blocks.

use super::capture::{AnyCapture, Capturable, Capture, CaptureState, Piece, Reader};
use crate::Effects;
use crate::heap::allocated;
use crate::mover::Mover;
use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Range;

/// The granularity of copy-on-write. Every serialized piece but the last consists of whole blocks.
pub(crate) const BLOCK_BYTES: usize = 128;
/// `(divisor, cap)`: a string is serialized in chunks of at least `min(length / divisor, cap)` bytes. Smaller chunks would be wasteful:
/// bytes are cheap to copy, and each chunk may cost a round trip.
const LEAST_PIECE: (usize, usize) = (8, 128 * 1024);

/// A large string, stored in a separate allocation from its key.
#[derive(Debug)]
pub(crate) struct LongString {
    bytes: Arc<Vec<u8>>,
    captures: StringCaptures,
}

/// The copy-on-write states of the snapshots and transfers that are reading one string.
#[derive(Debug, Default)]
pub(crate) struct StringCaptures(Capture<StringCapture>);

#[derive(Debug)]
struct StringCapture {
    /// The byte range that has not been emitted yet. It stays valid because in-place edits never
    /// shorten a string.
    left: Range<usize>,
    /// The original contents of the changed blocks within `left`, by offset.
    saved: BTreeMap<usize, [u8; BLOCK_BYTES]>,
}

impl CaptureState for StringCapture {}

/// Keeps the bytes alive while a reply refers to them.
struct Shared(Arc<Vec<u8>>);

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl LongString {
    pub(crate) fn new(bytes: Vec<u8>) -> Self {
        Self {
            bytes: Arc::new(bytes),
            captures: StringCaptures::default(),
        }
    }

    #[inline]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The bytes as they are now, without a copy.
    pub(crate) fn share(&self) -> Bytes {
        Bytes::from_owner(Shared(Arc::clone(&self.bytes)))
    }

    /// The same bytes, which are copied when either string changes.
    pub(crate) fn second_reference(&self) -> Self {
        Self {
            bytes: Arc::clone(&self.bytes),
            captures: StringCaptures::default(),
        }
    }

    /// Whether a snapshot or transfer is in the middle of the string.
    pub(crate) fn is_captured(&mut self) -> bool {
        self.captures.0.is_active()
    }

    /// Overwrites the bytes in place, if the length is the same and no reply or snapshot is using
    /// them. Returns whether it did.
    pub(crate) fn overwrite(&mut self, value: &[u8]) -> bool {
        let is_captured = self.captures.0.is_active();
        let bytes = Arc::get_mut(&mut self.bytes);
        let bytes = bytes.filter(|bytes| bytes.len() == value.len() && !is_captured);
        bytes.map(|bytes| bytes.copy_from_slice(value)).is_some()
    }

    /// Mutable access to the bytes, which are first copied if a reply shares them. The caller must call `preserve` on the returned
    /// copy-on-write state before changing any bytes.
    pub(crate) fn edit(&mut self) -> (&mut Vec<u8>, &mut StringCaptures) {
        (Arc::make_mut(&mut self.bytes), &mut self.captures)
    }

    /// Moves the string's allocations off sparsely used pages, unless a reply shares them.
    pub(crate) fn relocate(&mut self, mover: &mut Mover<'_>) {
        if let Some(bytes) = Arc::get_mut(&mut self.bytes) {
            mover.move_vec(bytes);
            if mover.wants(bytes) {
                let new = Arc::new(core::mem::take(bytes));
                mover.replace(&mut self.bytes, new);
            }
        }
    }

    /// The total size of the string's allocations.
    pub(crate) fn memory_bytes(&self) -> usize {
        let counts_bytes = 2 * size_of::<usize>();
        allocated(counts_bytes + size_of::<Vec<u8>>()) + allocated(self.bytes.capacity())
    }
}

impl Clone for LongString {
    fn clone(&self) -> Self {
        Self::new(self.bytes.to_vec())
    }
}

impl StringCaptures {
    /// Saves the blocks that overlap `changed` for running snapshots and transfers. Must be called
    /// before they are modified.
    #[inline]
    pub(crate) fn preserve(&mut self, bytes: &[u8], changed: &Range<usize>) {
        for StringCapture { left, saved } in self.0.all() {
            let first = (changed.start / BLOCK_BYTES * BLOCK_BYTES).max(left.start);
            for offset in (first..changed.end.min(left.end)).step_by(BLOCK_BYTES) {
                saved.entry(offset).or_insert_with(|| {
                    let (mut block, old) = ([0; BLOCK_BYTES], &bytes[offset..left.end]);
                    let length = old.len().min(BLOCK_BYTES);
                    block[..length].copy_from_slice(&old[..length]);
                    block
                });
            }
        }
    }
}

impl Capturable for LongString {
    fn begin_capture(&mut self, reader: &Reader, first: &mut Effects, _: &mut Effects) {
        let (length, mut digits) = (self.bytes.len(), itoa::Buffer::new());
        first.emit(&[b"SET", reader.key(), b""]);
        // `SETRANGE key <length> ""` changes no data. When kevy replays it, it reserves the full length, so that the
        // `APPEND`s that follow need not reallocate.
        first.emit(&[
            b"SETRANGE",
            reader.key(),
            digits.format(length).as_bytes(),
            b"",
        ]);
        let (left, saved) = (0..length, BTreeMap::new());
        self.captures.0.begin(reader, StringCapture { left, saved });
    }

    fn emit_piece(
        &mut self,
        reader: &Reader,
        bytes: usize,
        effects: &mut Effects,
    ) -> Option<Piece> {
        let StringCapture { left, saved } = self.captures.0.get(reader)?;
        let least_bytes = (left.end / LEAST_PIECE.0).min(LEAST_PIECE.1);
        let (start, length) = (left.start, bytes.max(least_bytes).min(left.len()));
        let end = (start + length.next_multiple_of(BLOCK_BYTES)).min(left.end);
        let mut piece = Cow::Borrowed(&self.bytes[start..end]);
        // Blocks that have changed since serialization began are overlaid with their saved contents.
        while let Some(block) = saved.first_entry().filter(|block| *block.key() < end) {
            let (offset, old) = block.remove_entry();
            debug_assert!(offset >= start, "no emitted block is still saved");
            let length = BLOCK_BYTES.min(end - offset);
            piece.to_mut()[offset - start..][..length].copy_from_slice(&old[..length]);
        }
        effects.emit(&[b"APPEND", reader.key(), &piece]);
        left.start = end;
        let is_last = end == left.end;
        Some(self.captures.0.after_piece(reader, is_last))
    }

    fn capture(&mut self) -> &mut dyn AnyCapture {
        &mut self.captures.0
    }
}
