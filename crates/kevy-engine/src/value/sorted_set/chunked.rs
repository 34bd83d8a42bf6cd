//! A vector stored in fixed-size chunks, so that growing never copies more than one chunk.

use crate::heap::{grow, shrink};
use crate::mover::Mover;
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

/// The number of items per chunk.
const PIECE: usize = 1024;

/// A vector that may become long. Indexing beyond its length panics, as with a slice.
#[derive(Clone, Debug)]
pub(super) struct Chunked<T> {
    /// Invariant: all but the last hold [`PIECE`] items, the last at least one.
    pieces: Vec<Vec<T>>,
}

impl<T> Default for Chunked<T> {
    fn default() -> Self {
        Self { pieces: Vec::new() }
    }
}

impl<T> Chunked<T> {
    /// Number of items.
    pub(super) fn len(&self) -> usize {
        match self.pieces.last() {
            Some(last) => (self.pieces.len() - 1) * PIECE + last.len(),
            None => 0,
        }
    }

    /// The heap usage of the chunks.
    pub(super) fn heap_bytes(&self) -> usize {
        let last = self.pieces.last().map_or(0, Vec::capacity);
        let full = self.pieces.len().saturating_sub(1) * PIECE;
        (full + last) * size_of::<T>() + self.pieces.capacity() * size_of::<Vec<T>>()
    }

    /// Defragments the vector by moving its chunks off sparsely used pages, one at a time. `each` may move what an item points to.
    pub(super) fn relocate(
        &mut self,
        mover: &mut Mover<'_>,
        mut each: impl FnMut(&mut Mover<'_>, &mut T),
    ) where
        T: 'static,
    {
        mover.move_vec(&mut self.pieces);
        for piece in &mut self.pieces {
            mover.part(|mover| {
                mover.move_vec(piece);
                piece.iter_mut().for_each(|item| each(mover, item));
            });
        }
    }

    /// Appends an item.
    pub(super) fn push(&mut self, item: T) {
        match self.pieces.last_mut() {
            Some(last) if last.len() < PIECE => {
                grow(last, 1);
                last.push(item);
            }
            Some(_) | None => {
                grow(&mut self.pieces, 1);
                self.pieces.push(alloc::vec![item]);
            }
        }
    }

    /// Takes the last item.
    pub(super) fn pop(&mut self) -> Option<T> {
        let last = self.pieces.last_mut()?;
        let item = last.pop();
        if last.is_empty() {
            self.pieces.pop();
            shrink(&mut self.pieces);
        } else {
            shrink(last);
        }
        item
    }

    /// Exchanges two items.
    #[inline]
    pub(super) fn swap(&mut self, one: usize, other: usize) {
        match self.pieces.get_disjoint_mut([one / PIECE, other / PIECE]) {
            Ok([a, b]) => core::mem::swap(&mut a[one % PIECE], &mut b[other % PIECE]),
            Err(_) => self.pieces[one / PIECE].swap(one % PIECE, other % PIECE),
        }
    }

    /// Removes the items from `len` on, and returns them in chunks of no particular order.
    pub(super) fn split_off(&mut self, len: usize) -> Vec<Vec<T>> {
        let mut removed = self.pieces.split_off(len.div_ceil(PIECE));
        if let Some(last) = self.pieces.last_mut() {
            removed.push(last.split_off((len - 1) % PIECE + 1));
            shrink(last);
        }
        shrink(&mut self.pieces);
        removed
    }

    /// All items in order, in slices of at most `most`.
    pub(super) fn runs_mut(&mut self, most: usize) -> impl Iterator<Item = &mut [T]> {
        self.pieces
            .iter_mut()
            .flat_map(move |piece| piece.chunks_mut(most))
    }

    /// All items in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.pieces.iter().flatten()
    }
}

impl<T> Index<usize> for Chunked<T> {
    type Output = T;

    #[inline]
    fn index(&self, index: usize) -> &T {
        &self.pieces[index / PIECE][index % PIECE]
    }
}

impl<T> IndexMut<usize> for Chunked<T> {
    #[inline]
    fn index_mut(&mut self, index: usize) -> &mut T {
        &mut self.pieces[index / PIECE][index % PIECE]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunked_vector_pushes_indexes_and_pops_like_a_vec() {
        let mut numbers = Chunked::default();
        (0..5000).for_each(|number| numbers.push(number));
        assert_eq!(numbers.len(), 5000);
        assert!(numbers.iter().copied().eq(0..5000));
        assert!((0..5000).all(|number| numbers[number] == number));
        for number in (0..5000).rev() {
            assert_eq!(numbers.pop(), Some(number));
        }
        assert_eq!(numbers.pop(), None);
        assert_eq!(numbers.len(), 0);
    }
}
