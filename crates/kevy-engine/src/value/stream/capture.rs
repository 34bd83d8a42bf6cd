//! The capture of a stream: its blocks as they were, in order. Groups and their pending entries are written at once.

use super::block::Block;
use super::{Stream, StreamId, rebuild};
use crate::Effects;
use crate::value::capture::{Capturable, LEAST_ELEMENT_BYTES, Piece};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use core::ops::Bound::{self, Excluded, Included, Unbounded};
use core::ops::RangeBounds;

/// Follows every change of a stream's blocks, which are known by their first id.
#[derive(Debug)]
pub(super) struct StreamCapture {
    /// The blocks that are not written.
    left: (Bound<StreamId>, Bound<StreamId>),
    /// Those of them that were changed or removed, as they were; `None` for one that is younger than the capture.
    saved: BTreeMap<StreamId, Option<Box<Block>>>,
}

impl StreamCapture {
    /// The block at `base` is about to be added, changed or removed. `block` gives what is there, if it is needed.
    #[cold]
    pub(super) fn preserve(&mut self, base: StreamId, block: impl FnOnce() -> Option<Box<Block>>) {
        if self.left.contains(&base) {
            self.saved.entry(base).or_insert_with(block);
        }
    }

    /// Emits about `bytes` more; says whether that was all.
    pub(super) fn emit(
        &mut self,
        blocks: &BTreeMap<StreamId, Box<Block>>,
        key: &[u8],
        bytes: usize,
        effects: &mut Effects,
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
                let entries = block.walk(base).filter(|entry| !entry.deleted);
                rebuild::emit_entries(entries, key, effects);
                emitted_bytes += block.heap_bytes().max(block.live() * LEAST_ELEMENT_BYTES);
            }
        }
        false
    }
}

impl Capturable for Stream {
    fn begin_capture(&mut self, key: &[u8], first: &mut Effects, last: &mut Effects) {
        let gone = rebuild::emit_before_entries(self, key, first);
        rebuild::emit_after_entries(self, key, &gone, last);
        let last_id = self.entries.last_id();
        self.entries.capture.begin(StreamCapture {
            left: (Unbounded, Included(last_id)),
            saved: BTreeMap::new(),
        });
    }

    fn emit_piece(&mut self, key: &[u8], bytes: usize, effects: &mut Effects) -> Option<Piece> {
        self.entries.emit_piece(key, bytes, effects)
    }

    fn end_capture(&mut self) {
        self.entries.capture.end();
    }
}
