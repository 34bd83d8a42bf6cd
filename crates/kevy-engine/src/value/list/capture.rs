//! Copy-on-write state for serializing a large list: its nodes (pieces) are emitted in order, with
//! their original contents.

use super::packed::Packed;
use crate::Effects;
use crate::value::capture::{CaptureState, LEAST_ELEMENT_BYTES};
use crate::value::emit_in_batches;
use alloc::collections::{BTreeMap, VecDeque};
use core::ops::Range;

/// The value in `ListCapture::origins` for a list node that a snapshot does not need, because the node is new, already
/// copied or already written.
const UNNEEDED: u32 = u32::MAX;

/// Tracks changes to a list's nodes while a snapshot or transfer reads the list.
#[derive(Debug)]
pub(super) struct ListCapture {
    /// For each current node of the list, its index when serialization began.
    origins: VecDeque<u32>,
    /// Where the search for the next node to emit starts. All earlier entries of `origins` are [`UNNEEDED`].
    passed: usize,
    /// The original contents of nodes that were changed or removed before they were emitted, by
    /// original index.
    saved: BTreeMap<u32, Packed>,
    /// The original indexes of the nodes that have not been emitted yet.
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

    /// Saves list node `number` before it is changed or removed. `piece` is called for its contents
    /// only if they are still needed.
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

    /// Records the removal of these list nodes, for which `preserve` has already been called.
    pub(super) fn note_removed(&mut self, numbers: Range<usize>) {
        self.passed -= numbers.end.min(self.passed) - numbers.start.min(self.passed);
        self.origins.drain(numbers);
    }

    /// Records that the empty nodes in `pieces` are about to be removed.
    pub(super) fn note_emptied(&mut self, pieces: &VecDeque<Packed>) {
        let mut pieces = pieces.iter();
        self.origins
            .retain(|_| pieces.next().is_some_and(|piece| !piece.is_empty()));
        self.passed = 0;
    }

    /// Emits `RPUSH` effects for about `bytes` more of the original list. Returns whether the list
    /// is finished.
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

    /// Finds the current index of the node that was originally at `origin`, and marks it as
    /// emitted.
    fn pass(&mut self, origin: u32) -> usize {
        while self.origins[self.passed] != origin {
            self.passed += 1;
        }
        self.origins[self.passed] = UNNEEDED;
        self.passed
    }
}
