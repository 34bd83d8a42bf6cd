//! A large list, like Redis's quicklist: a deque of nodes (*pieces*), each a [`Packed`] of limited
//! size.
//!
//! Every node stores its element count, so an index is found by adding counts from the nearer end and scanning only one node. No node is
//! ever empty.

use super::capture::ListCapture;
use super::packed::Packed;
use super::{End, Limit};
use crate::Effects;
use crate::mover::Mover;
use crate::value::capture::{AnyCapture, Capturable, Capture, Piece, Reader};
use alloc::collections::VecDeque;
use core::ops::Range;

/// The per-element overhead that Redis assumes when it checks whether a quicklist node has room.
const ESTIMATED_OVERHEAD_BYTES: u64 = 8;

/// A large list, stored as a deque of packed nodes (pieces).
#[derive(Debug, Default)]
pub(super) struct Chunks {
    /// Invariant: none is empty.
    pieces: VecDeque<Packed>,
    /// The total number of elements.
    len: usize,
    /// The total heap usage of the nodes.
    piece_bytes: usize,
    capture: Capture<ListCapture>,
}

impl Clone for Chunks {
    fn clone(&self) -> Self {
        let pieces = self.pieces.clone();
        // Recompute the size, because cloned nodes have no spare capacity.
        let piece_bytes = pieces.iter().map(Packed::heap_bytes).sum();
        Self {
            pieces,
            len: self.len,
            piece_bytes,
            capture: Capture::default(),
        }
    }
}

impl Chunks {
    /// A large list with one node.
    pub(super) fn of(piece: Packed) -> Self {
        let mut chunks = Self::default();
        if !piece.is_empty() {
            chunks.add(0, piece);
        }
        chunks
    }

    /// The list's node, if it has exactly one.
    pub(super) fn only(&self) -> Option<&Packed> {
        self.pieces.front().filter(|_| self.pieces.len() == 1)
    }

    /// Removes and returns the first node, or an empty node if there is none.
    pub(super) fn take_first(&mut self) -> Packed {
        if self.pieces.is_empty() {
            return Packed::default();
        }
        self.take(0)
    }

    pub(super) fn is_captured(&mut self) -> bool {
        self.capture.is_active()
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.piece_bytes + self.pieces.capacity() * size_of::<Packed>()
    }

    /// Defragments the list by moving its allocations off sparsely used pages, a batch of nodes at a time.
    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        const PART_PIECES: usize = 64;
        if self.pieces.len() <= PART_PIECES && mover.wants(self.pieces.as_slices().0) {
            let mut new = VecDeque::with_capacity(self.pieces.capacity());
            new.append(&mut self.pieces);
            mover.replace(&mut self.pieces, new);
        }
        let (front, back) = self.pieces.as_mut_slices();
        for run in front
            .chunks_mut(PART_PIECES)
            .chain(back.chunks_mut(PART_PIECES))
        {
            mover.part(|mover| run.iter_mut().for_each(|piece| piece.relocate(mover)));
        }
    }

    /// The list's nodes, as the two slices of the deque.
    pub(super) fn pieces(&self) -> (&[Packed], &[Packed]) {
        self.pieces.as_slices()
    }

    /// Maps a list index, which must be in bounds, to a node number and an index within that node.
    pub(super) fn locate(&self, index: usize) -> (usize, usize) {
        if index <= self.len / 2 {
            let mut before = 0;
            for (number, piece) in self.pieces.iter().enumerate() {
                if index < before + piece.len() {
                    return (number, index - before);
                }
                before += piece.len();
            }
        }
        let mut before = self.len;
        for (number, piece) in self.pieces.iter().enumerate().rev() {
            before -= piece.len();
            if index >= before {
                return (number, index - before);
            }
        }
        (0, 0)
    }

    pub(super) fn push(&mut self, end: End, element: &[u8], limit: Limit) {
        let number = match end {
            End::Left => 0,
            End::Right => self.pieces.len().saturating_sub(1),
        };
        let has_room = self.pieces.get(number).is_some_and(|piece| {
            let bytes = piece.listpack_bytes() + element.len() as u64 + ESTIMATED_OVERHEAD_BYTES;
            !limit.is_exceeded_by(bytes, piece.len() + 1)
        });
        if has_room {
            self.change(number, |piece| match end {
                End::Left => piece.push_front(element),
                End::Right => piece.push_back(element),
            });
            return;
        }
        // The node at this end is full, so the element goes into a new node. Free the full node's spare capacity first,
        // since interior nodes rarely change.
        if number < self.pieces.len() {
            self.change(number, Packed::shrink_to_fit);
        }
        let mut piece = Packed::default();
        piece.push_back(element);
        match end {
            End::Left => self.add(0, piece),
            End::Right => self.add(self.pieces.len(), piece),
        }
    }

    /// Inserts an element at `index` within node `number`, splitting the node if it becomes too
    /// large.
    pub(super) fn insert(&mut self, number: usize, index: usize, element: &[u8], limit: Limit) {
        self.change(number, |piece| piece.insert(index, element));
        self.divide(number, index, limit);
    }

    pub(super) fn replace(&mut self, index: usize, element: &[u8], limit: Limit) {
        let (number, index) = self.locate(index);
        self.change(number, |piece| piece.replace(index, element));
        self.divide(number, index, limit);
    }

    /// Removes the elements in `range`, which must be in bounds. Fully covered nodes go to `removed`
    /// without being decoded, unless a snapshot needs them.
    pub(super) fn remove(&mut self, range: Range<usize>, removed: impl FnMut(Packed)) {
        let mut left = range.len();
        if left == 0 {
            return;
        }
        let (mut number, mut index) = self.locate(range.start);
        // `whole` collects the numbers of the nodes that lie entirely in the range; they are dropped together after the
        // loop. Only the first and the last node can lose just some of their elements.
        let mut whole = number..number;
        while left > 0 {
            let here = (self.pieces[number].len() - index).min(left);
            left -= here;
            if here == self.pieces[number].len() {
                whole.end = number + 1;
            } else {
                self.change(number, |piece| piece.remove(index, here));
                if index > 0 {
                    whole = number + 1..number + 1;
                }
            }
            number += 1;
            index = 0;
        }
        self.discard(whole, removed);
    }

    /// Removes up to `most` elements equal to `element`, starting at the end `from`. Returns the
    /// number removed.
    pub(super) fn remove_equal(&mut self, from: End, element: &[u8], most: usize) -> usize {
        let mut removed = 0;
        let pieces = self.pieces.len();
        for step in 0..pieces {
            if removed == most {
                break;
            }
            let number = match from {
                End::Left => step,
                End::Right => pieces - 1 - step,
            };
            // Skip a node without a match, because `change` would needlessly copy it for a running
            // snapshot.
            if self.is_captured() && !self.pieces[number].iter().any(|e| e == element) {
                continue;
            }
            removed += self.change(number, |piece| {
                let removed = super::remove_equal(piece, from, element, most - removed);
                if piece.is_empty() {
                    *piece = Packed::default();
                }
                removed
            });
        }
        for capture in self.capture.all() {
            capture.note_emptied(&self.pieces);
        }
        self.pieces.retain(|piece| !piece.is_empty());
        self.shrink_deque();
        removed
    }

    /// Splits node `number` if the change at `index` made it exceed the limit. An element above
    /// half the byte limit gets a node of its own.
    fn divide(&mut self, number: usize, index: usize, limit: Limit) {
        let piece = &self.pieces[number];
        let exceeds = |piece: &Packed| limit.is_exceeded_by(piece.listpack_bytes(), piece.len());
        if piece.len() == 1 || !exceeds(piece) {
            return;
        }
        let is_large = piece
            .get(index)
            .is_some_and(|element| limit.is_exceeded_by(2 * element.len() as u64, 1));
        if !is_large {
            let half = self.pieces[number].len() / 2;
            let upper = self.change(number, |piece| piece.split_off(half));
            self.add(number + 1, upper);
            return;
        }
        let after = self.change(number, |piece| piece.split_off(index + 1));
        let alone = self.change(number, |piece| piece.split_off(index));
        // Both are inserted at the same index, so `alone` ends up before `after`.
        for piece in [after, alone] {
            if !piece.is_empty() {
                self.add(number + 1, piece);
            }
        }
        if self.pieces[number].is_empty() {
            self.discard(number..number + 1, drop);
        }
    }

    /// Changes node `number`, saving it first for running snapshots, and updates the cached totals.
    fn change<R>(&mut self, number: usize, change: impl FnOnce(&mut Packed) -> R) -> R {
        let piece = &mut self.pieces[number];
        for capture in self.capture.all() {
            capture.preserve(number, || piece.clone());
        }
        self.len -= piece.len();
        self.piece_bytes -= piece.heap_bytes();
        let result = change(piece);
        self.len += piece.len();
        self.piece_bytes += piece.heap_bytes();
        result
    }

    fn add(&mut self, number: usize, piece: Packed) {
        self.len += piece.len();
        self.piece_bytes += piece.heap_bytes();
        self.pieces.insert(number, piece);
        for capture in self.capture.all() {
            capture.note_added(number);
        }
    }

    fn take(&mut self, number: usize) -> Packed {
        let piece = self.change(number, core::mem::take);
        self.discard(number..number + 1, drop);
        piece
    }

    fn discard(&mut self, numbers: Range<usize>, mut removed: impl FnMut(Packed)) {
        for (number, piece) in numbers.clone().zip(self.pieces.drain(numbers.clone())) {
            self.len -= piece.len();
            self.piece_bytes -= piece.heap_bytes();
            let unwanted = self.capture.offer(piece, |capture, piece| {
                capture.preserve(number, || piece.into_owned());
            });
            unwanted.into_iter().for_each(&mut removed);
        }
        for capture in self.capture.all() {
            capture.note_removed(numbers.clone());
        }
        self.shrink_deque();
    }

    fn shrink_deque(&mut self) {
        if self.pieces.len() < self.pieces.capacity() / 4 {
            self.pieces.shrink_to(self.pieces.len() * 2);
        }
    }
}

impl Capturable for Chunks {
    fn begin_capture(&mut self, reader: &Reader, _: &mut Effects, _: &mut Effects) {
        self.capture
            .begin(reader, ListCapture::new(self.pieces.len()));
    }

    fn emit_piece(
        &mut self,
        reader: &Reader,
        bytes: usize,
        effects: &mut Effects,
    ) -> Option<Piece> {
        let capture = self.capture.get(reader)?;
        let is_last = capture.emit(&self.pieces, reader.key(), bytes, effects);
        Some(self.capture.after_piece(reader, is_last))
    }

    fn capture(&mut self) -> &mut dyn AnyCapture {
        &mut self.capture
    }
}
