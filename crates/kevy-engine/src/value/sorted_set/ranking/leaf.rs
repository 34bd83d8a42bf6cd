//! The leaves of the sorted set's B+ tree: scores and ids in order, side by side.

use super::{Element, LEAF_ELEMENTS, Leaf};
use alloc::boxed::Box;
use core::ops::Range;

impl Leaf {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self {
            scores: [0.0; LEAF_ELEMENTS],
            ids: [0; LEAF_ELEMENTS],
            len: 0,
        })
    }

    #[inline]
    pub(super) fn element(&self, at: usize) -> Element {
        Element {
            score: self.scores[at],
            id: self.ids[at],
        }
    }

    pub(super) fn partition_point(&self, before: impl Fn(Element) -> bool) -> usize {
        let (mut low, mut high) = (0, self.len);
        while low < high {
            let middle = usize::midpoint(low, high);
            if before(self.element(middle)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    pub(super) fn insert(&mut self, at: usize, element: Element) -> Option<Box<Self>> {
        if self.len < LEAF_ELEMENTS {
            self.put(at, element);
            return None;
        }
        // Split the full leaf in half. But if the new element goes last, it alone starts the new leaf, so that
        // ascending insertions leave full leaves.
        let middle = if at == LEAF_ELEMENTS {
            LEAF_ELEMENTS
        } else {
            LEAF_ELEMENTS / 2
        };
        let mut right = self.split(middle);
        if at < middle {
            self.put(at, element);
        } else {
            right.put(at - middle, element);
        }
        Some(right)
    }

    #[inline]
    pub(super) fn push(&mut self, element: Element) {
        (self.scores[self.len], self.ids[self.len]) = (element.score, element.id);
        self.len += 1;
    }

    fn put(&mut self, at: usize, element: Element) {
        self.scores.copy_within(at..self.len, at + 1);
        self.ids.copy_within(at..self.len, at + 1);
        self.scores[at] = element.score;
        self.ids[at] = element.id;
        self.len += 1;
    }

    pub(super) fn remove(&mut self, range: Range<usize>) {
        self.scores.copy_within(range.end..self.len, range.start);
        self.ids.copy_within(range.end..self.len, range.start);
        self.len -= range.len();
    }

    pub(super) fn split(&mut self, at: usize) -> Box<Self> {
        let mut right = Self::new();
        right.append_parts(&self.scores[at..self.len], &self.ids[at..self.len]);
        self.len = at;
        right
    }

    pub(super) fn append(&mut self, other: &Self) {
        self.append_parts(&other.scores[..other.len], &other.ids[..other.len]);
    }

    /// Moves elements between this leaf and its right neighbour until each has half of them.
    pub(super) fn even_out(&mut self, right: &mut Self) {
        let half = usize::midpoint(self.len, right.len);
        if self.len < half {
            let count = half - self.len;
            self.append_parts(&right.scores[..count], &right.ids[..count]);
            right.remove(0..count);
        } else {
            let count = self.len - half;
            right.scores.copy_within(..right.len, count);
            right.ids.copy_within(..right.len, count);
            right.scores[..count].copy_from_slice(&self.scores[half..self.len]);
            right.ids[..count].copy_from_slice(&self.ids[half..self.len]);
            (self.len, right.len) = (half, right.len + count);
        }
    }

    fn append_parts(&mut self, scores: &[f64], ids: &[u32]) {
        let end = self.len + scores.len();
        self.scores[self.len..end].copy_from_slice(scores);
        self.ids[self.len..end].copy_from_slice(ids);
        self.len = end;
    }
}
