//! The capture of a large list: its pieces as they were, in order.

use super::packed::Packed;
use crate::Effects;
use crate::value::capture::{CaptureState, LEAST_ELEMENT_BYTES};
use crate::value::emit_in_batches;
use alloc::collections::{BTreeMap, VecDeque};
use core::ops::Range;

/// Marks a piece that the capture does not need, because it is new, already saved or already written.
const UNNEEDED: u32 = u32::MAX;

/// Follows every change of a list's pieces.
#[derive(Debug)]
pub(super) struct ListCapture {
    /// For each piece of the list, the number that it had when the capture began.
    origins: VecDeque<u32>,
    /// So many of the first origins are known to be [`UNNEEDED`].
    passed: usize,
    /// Pieces that were changed or removed before they were written, as they were.
    saved: BTreeMap<u32, Packed>,
    /// The original numbers of the pieces that are not written yet.
    left: Range<u32>,
}

impl CaptureState for ListCapture {}

impl ListCapture {
    pub(super) fn new(pieces: usize) -> Self {
        Self {
            origins: (0..pieces as u32).collect(),
            passed: 0,
            saved: BTreeMap::new(),
            left: 0..pieces as u32,
        }
    }

    /// Piece `number` is about to be changed or removed. `piece` gives it, if it is needed.
    #[cold]
    pub(super) fn preserve(&mut self, number: usize, piece: impl FnOnce() -> Packed) {
        let origin = core::mem::replace(&mut self.origins[number], UNNEEDED);
        if origin != UNNEEDED {
            self.saved.insert(origin, piece());
        }
    }

    pub(super) fn note_added(&mut self, number: usize) {
        self.origins.insert(number, UNNEEDED);
        self.passed += usize::from(number < self.passed);
    }

    /// Pieces that were preserved are gone.
    pub(super) fn note_removed(&mut self, numbers: Range<usize>) {
        self.passed -= numbers.end.min(self.passed) - numbers.start.min(self.passed);
        self.origins.drain(numbers);
    }

    /// The empty ones of `pieces` are about to go.
    pub(super) fn note_emptied(&mut self, pieces: &VecDeque<Packed>) {
        let mut pieces = pieces.iter();
        self.origins
            .retain(|_| pieces.next().is_some_and(|piece| !piece.is_empty()));
        self.passed = 0;
    }

    /// Emits about `bytes` more; says whether that was all.
    pub(super) fn emit(
        &mut self,
        pieces: &VecDeque<Packed>,
        key: &[u8],
        bytes: usize,
        effects: &mut Effects,
    ) -> bool {
        let mut emitted_bytes = 0;
        while emitted_bytes < bytes
            && let Some(origin) = self.left.next()
        {
            let saved = self.saved.remove(&origin);
            let piece = saved.as_ref().unwrap_or_else(|| &pieces[self.pass(origin)]);
            emit_in_batches(effects, b"RPUSH", key, piece.iter());
            emitted_bytes += piece
                .heap_bytes()
                .max(piece.len() * LEAST_ELEMENT_BYTES / 4);
        }
        self.left.is_empty()
    }

    /// Finds the current index of the first piece that the capture still needs.
    fn pass(&mut self, origin: u32) -> usize {
        while self.origins[self.passed] != origin {
            self.passed += 1;
        }
        self.origins[self.passed] = UNNEEDED;
        self.passed
    }
}
