//! Defragmentation: moves allocations off sparsely used pages, a bounded amount in each step.
//!
//! An allocator returns a page only when all of it is free. When deletions leave a few blocks on
//! each of many pages, copying those blocks fills some pages and empties the others. A move changes
//! only an address, so memory accounting and running snapshots are unaffected.

use crate::raw::{CompactBytes, address_of, reallocate};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::any::Any;

/// One defragmentation step ends after inspecting `STEP_VISITS` allocations or moving `STEP_BYTES` bytes.
const STEP_VISITS: usize = 1280;
const STEP_BYTES: usize = 1024 * 1024;
/// A hard limit on the bytes that one defragmentation step moves. A step can overshoot `STEP_BYTES`, because it pauses
/// only between chunks of a value ([`Mover::part`]). Beyond this limit, it leaves allocations to the next pass.
const MOST_STEP_BYTES: usize = 4 * STEP_BYTES;
/// Defragmentation skips allocations above this size, because they have pages of their own.
const LARGEST_MOVED_BYTES: usize = 512 * 1024;

/// The state of one defragmentation step.
pub(crate) struct Mover<'a> {
    /// Tells whether an allocation is on a sparse page, given an empty slice at its address.
    is_sparse: &'a dyn Fn(&[u8]) -> bool,
    /// The allocations that this step has copied, kept until the step ends. If each were freed at once, the next copy
    /// could reuse its block and land on the same sparse page.
    originals: Vec<Box<dyn Any>>,
    visits: usize,
    stayed: usize,
    moved_bytes: usize,
    inspected_bytes: usize,
    /// The progress within the data structure being defragmented, in chunks (calls of `part`). `parts_done` were finished by earlier
    /// steps, and this step has reached `parts_passed`. `is_unfinished` is set if a chunk was left for a later step.
    parts_done: usize,
    parts_passed: usize,
    is_unfinished: bool,
}

impl<'a> Mover<'a> {
    pub(crate) fn new(is_sparse: &'a dyn Fn(&[u8]) -> bool) -> Self {
        Self {
            is_sparse,
            originals: Vec::new(),
            visits: 0,
            stayed: 0,
            moved_bytes: 0,
            inspected_bytes: 0,
            parts_done: 0,
            parts_passed: 0,
            is_unfinished: false,
        }
    }

    pub(crate) fn moved_bytes(&self) -> usize {
        self.moved_bytes
    }

    pub(crate) fn inspected_bytes(&self) -> usize {
        self.inspected_bytes
    }

    /// The numbers of inspected allocations that were moved and left in place.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.originals.len(), self.stayed)
    }

    /// Whether the step has used up its work budget.
    #[inline]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.visits >= STEP_VISITS || self.moved_bytes >= STEP_BYTES
    }

    /// Resumes defragmenting a data structure with `visit`, skipping the `parts_done` chunks (calls of `part`) that earlier steps
    /// finished. Returns the number of finished parts, or `None` once all are finished.
    #[inline]
    pub(crate) fn resume(
        &mut self,
        parts_done: usize,
        visit: impl FnOnce(&mut Self),
    ) -> Option<usize> {
        (self.parts_done, self.parts_passed, self.is_unfinished) = (parts_done, 0, false);
        visit(self);
        self.is_unfinished.then_some(self.parts_passed)
    }

    /// Runs `visit` to defragment the next chunk of a data structure, unless an earlier step did so or this step's budget is spent. Calls
    /// must not nest.
    #[inline]
    pub(crate) fn part(&mut self, visit: impl FnOnce(&mut Self)) {
        if self.parts_passed < self.parts_done {
            self.parts_passed += 1;
        } else if self.is_exhausted() && self.parts_passed > self.parts_done {
            self.is_unfinished = true;
        } else {
            self.parts_passed += 1;
            self.visits += 1;
            visit(self);
        }
    }

    /// Whether the allocation that holds `content` should be moved. If so, the caller must copy it
    /// and pass the original to [`Mover::keep`].
    #[inline]
    pub(crate) fn wants<T: ?Sized>(&mut self, content: &T) -> bool {
        let bytes = size_of_val(content);
        self.visits += usize::from(bytes > 0);
        self.inspected_bytes += bytes;
        let is_wanted = (1..=LARGEST_MOVED_BYTES).contains(&bytes)
            && self.moved_bytes < MOST_STEP_BYTES
            && (self.is_sparse)(address_of(content));
        self.moved_bytes += if is_wanted { bytes } else { 0 };
        self.stayed += usize::from(bytes > 0 && !is_wanted);
        is_wanted
    }

    /// Replaces `*owner` with `copy`, and frees the original when the step ends.
    pub(crate) fn replace<T: 'static>(&mut self, owner: &mut T, copy: T) {
        self.keep(core::mem::replace(owner, copy));
    }

    /// Frees `original` when the step ends.
    pub(crate) fn keep<T: 'static>(&mut self, original: T) {
        self.originals.push(Box::new(original));
    }

    /// Reallocates a box if it is on a sparsely used page, but not what its content points to.
    pub(crate) fn move_box<T: 'static>(&mut self, boxed: &mut Box<T>) {
        if self.wants::<T>(boxed) {
            self.originals.push(reallocate(boxed));
        }
    }

    /// Reallocates a vector if it is on a sparsely used page, but not what its items point to.
    pub(crate) fn move_vec<T: 'static>(&mut self, items: &mut Vec<T>) {
        if self.wants(&items[..]) {
            let mut moved = Vec::with_capacity(items.capacity());
            moved.append(items);
            self.replace(items, moved);
        }
    }

    pub(crate) fn move_slice<T: Copy + 'static>(&mut self, items: &mut Box<[T]>) {
        if self.wants(&items[..]) {
            self.replace(items, items.clone());
        }
    }

    #[inline]
    pub(crate) fn move_bytes<const N: usize>(&mut self, bytes: &mut CompactBytes<N>) {
        if self.wants(bytes.heap()) {
            self.replace(bytes, bytes.clone());
        }
    }
}
