//! Copy-on-write serialization of a stream. It emits the pending entries that were deleted from the
//! stream, then the original blocks in order, then the other pending entries.

use super::block::Block;
use super::pending_capture::PendingCapture;
use super::{Stream, StreamId, rebuild};
use crate::Effects;
use crate::sorted_map::SortedMap;
use crate::value::capture::{
    AnyCapture, Capturable, CaptureState, LEAST_ELEMENT_BYTES, Piece, Reader,
};
use alloc::collections::BTreeMap;
use core::ops::Bound::{self, Excluded, Included, Unbounded};
use core::ops::RangeBounds;

/// Tracks changes to a stream's blocks, identified by their first ids, while a snapshot or transfer
/// reads the stream.
#[derive(Debug)]
pub(super) struct StreamCapture {
    /// The id range of the blocks that have not been emitted yet.
    left: (Bound<StreamId>, Bound<StreamId>),
    /// The original contents of unwritten blocks that were changed or removed. `None` marks a block created after serialization began.
    saved: BTreeMap<StreamId, Option<Block>>,
    pub(super) groups: PendingCapture,
    stage: Stage,
}

/// The part of the stream that is being emitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    PendingButGone,
    Entries,
    Pending,
}

impl CaptureState for StreamCapture {}

impl StreamCapture {
    /// Saves the block at `base` before it is added, changed or removed. `block` is called for its
    /// current contents only if they are still needed.
    #[cold]
    pub(super) fn preserve(&mut self, base: StreamId, block: impl FnOnce() -> Option<Block>) {
        if self.left.contains(&base) {
            self.saved.entry(base).or_insert_with(block);
        }
    }

    /// Visits about `bytes` more of the original blocks. Returns whether all have been visited.
    fn visit_blocks(
        &mut self,
        blocks: &SortedMap<StreamId, Block>,
        bytes: usize,
        mut visit: impl FnMut(StreamId, &Block),
    ) -> bool {
        let mut emitted_bytes = 0;
        while emitted_bytes < bytes {
            let bases = blocks.range(self.left).next().map(|(base, _)| base);
            let Some(&base) = bases.into_iter().chain(self.saved.keys().next()).min() else {
                return true;
            };
            self.left.0 = Excluded(base);
            let saved = self.saved.remove(&base);
            if let Some(block) = saved.as_ref().map_or(blocks.get(&base), Option::as_ref) {
                visit(base, block);
                emitted_bytes += block.heap_bytes().max(block.live() * LEAST_ELEMENT_BYTES);
            }
        }
        false
    }
}

/// Whether entry `id` existed when serialization began. Valid only before any block is emitted,
/// while `saved` still holds every changed block.
fn existed(
    id: StreamId,
    blocks: &SortedMap<StreamId, Block>,
    saved: &BTreeMap<StreamId, Option<Block>>,
) -> bool {
    let mut below = (Unbounded, Included(id));
    loop {
        let live = blocks.range(below).next_back().map(|(base, _)| *base);
        let Some(base) = live.max(saved.range(below).next_back().map(|(base, _)| *base)) else {
            return false;
        };
        if let Some(block) = saved.get(&base).map_or(blocks.get(&base), Option::as_ref) {
            let found = block
                .walk(base)
                .find(|entry| entry.id >= id && !entry.deleted);
            return found.is_some_and(|entry| entry.id == id);
        }
        below.1 = Excluded(base);
    }
}

impl Stream {
    /// Like [`Capturable::emit_piece`], but passes the original blocks to `visit` instead of
    /// emitting effects. RDB dumps use this.
    pub(crate) fn visit_captured(
        &mut self,
        reader: &Reader,
        bytes: usize,
        visit: impl FnMut(StreamId, &Block),
    ) -> Option<Piece> {
        let capture = self.entries.capture.get(reader)?;
        let is_last = capture.visit_blocks(&self.entries.blocks, bytes, visit);
        Some(self.entries.capture.after_piece(reader, is_last))
    }
}

impl Capturable for Stream {
    fn begin_capture(&mut self, reader: &Reader, first: &mut Effects, last: &mut Effects) {
        let key = reader.key();
        if self.groups.is_empty() {
            rebuild::emit_before_entries(self, key, first);
        }
        for (name, group) in self.groups() {
            rebuild::emit_group(key, name, group, first);
        }
        rebuild::emit_ids(self, key, last);
        let capture = StreamCapture {
            left: (Unbounded, Included(self.entries.last_id())),
            saved: BTreeMap::new(),
            groups: PendingCapture::new(&self.groups),
            stage: Stage::PendingButGone,
        };
        self.entries.capture.begin(reader, capture);
    }

    fn emit_piece(
        &mut self,
        reader: &Reader,
        bytes: usize,
        effects: &mut Effects,
    ) -> Option<Piece> {
        let (capture, blocks) = (self.entries.capture.get(reader)?, &self.entries.blocks);
        // Convert the step's byte budget to a number of pending entries (`count`). Each counts as two small elements,
        // because it costs a lookup and a long `XCLAIM`.
        let (of, count) = (
            (&self.groups, reader.key()),
            bytes.div_ceil(2 * LEAST_ELEMENT_BYTES),
        );
        if capture.stage == Stage::PendingButGone {
            let existed = |id| capture.left.contains(&id) && existed(id, blocks, &capture.saved);
            if capture.groups.emit_gone(of, count, existed, effects) {
                capture.stage = Stage::Entries;
            }
        }
        let emit = |base, block: &Block| {
            let entries = block.walk(base).filter(|entry| !entry.deleted);
            rebuild::emit_entries(entries, of.1, effects);
        };
        if capture.stage == Stage::Entries && capture.visit_blocks(blocks, bytes, emit) {
            capture.stage = Stage::Pending;
        }
        let is_last =
            capture.stage == Stage::Pending && capture.groups.emit_rest(of, count, effects);
        Some(self.entries.capture.after_piece(reader, is_last))
    }

    fn capture(&mut self) -> &mut dyn AnyCapture {
        &mut self.entries.capture
    }
}
