//! The beam search of an HNSW graph.

use super::links::Links;
use super::space::View;
use super::store::Store;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// How many quantized vectors are prefetched ahead of the one that is being compared.
pub(super) const PREFETCH_AHEAD: usize = 4;

/// A node and its distance, packed so that they compare as one integer, nearest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Near(i64);

impl Near {
    #[inline]
    pub(super) fn new(distance: f32, node: u32) -> Self {
        Self((i64::from(flip_negative(distance.to_bits() as i32)) << 32) | i64::from(node))
    }

    pub(super) fn node(self) -> u32 {
        self.0 as u32
    }

    pub(super) fn distance(self) -> f32 {
        f32::from_bits(flip_negative((self.0 >> 32) as i32) as u32)
    }
}

/// Makes the bits of floats sort like the floats. It is its own inverse.
fn flip_negative(bits: i32) -> i32 {
    bits ^ ((bits >> 31) & i32::MAX)
}

/// A search for the nodes near one vector.
pub(super) struct Walk<'a> {
    pub(super) store: &'a Store,
    pub(super) target: View<'a>,
    /// Whether to compare the original vectors instead of the quantized ones.
    pub(super) is_exact: bool,
    /// Which nodes may be results. The search passes through the others, so a filter does not cut the graph apart.
    pub(super) accepts: Option<&'a dyn Fn(u32) -> bool>,
    /// Called with the number of vectors that are about to be compared. If it returns false, the search is abandoned.
    pub(super) may_compare: &'a dyn Fn(usize) -> bool,
}

impl Walk<'_> {
    #[inline]
    pub(super) fn measure(&self, node: u32) -> Near {
        let distance = if self.is_exact {
            self.store.distance(self.target, node) as f32
        } else {
            self.store.estimate(self.target, node)
        };
        Near::new(distance, node)
    }

    /// Moves greedily from `entry` through the levels above `level`.
    pub(super) fn descend(&self, links: &Links, entry: u32, level: usize) -> Near {
        let mut best = self.measure(entry);
        for level in (level + 1..=links.top_level(entry)).rev() {
            loop {
                let neighbours = links.outgoing(best.node(), level);
                neighbours
                    .iter()
                    .for_each(|node| self.store.prefetch_code(*node));
                match neighbours.iter().map(|node| self.measure(*node)).min() {
                    Some(nearer) if nearer < best => best = nearer,
                    _ => break,
                }
            }
        }
        best
    }

    /// Finds up to `width` near nodes of one level, nearest first. Finds none if the search is given up.
    pub(super) fn explore(
        &self,
        links: &Links,
        start: Near,
        level: usize,
        width: usize,
    ) -> Vec<Near> {
        let mut visited = vec![0u64; (self.store.len() as usize).div_ceil(64)];
        visited[start.node() as usize / 64] |= 1 << (start.node() % 64);
        let mut frontier = BinaryHeap::with_capacity(4 * width);
        let mut results = BinaryHeap::with_capacity(width);
        // The farthest result, once there are enough of them.
        let mut limit = Near(i64::MAX);
        let mut batch = vec![start.node(); links.capacity(level)];
        let mut count = 1;
        while (self.may_compare)(count) {
            let fresh = &batch[..count];
            fresh
                .iter()
                .take(PREFETCH_AHEAD)
                .for_each(|node| self.store.prefetch_code(*node));
            for (position, node) in fresh.iter().enumerate() {
                if let Some(later) = fresh.get(position + PREFETCH_AHEAD) {
                    self.store.prefetch_code(*later);
                }
                let near = self.measure(*node);
                if near < limit {
                    links.prefetch(*node);
                    frontier.push(Reverse(near));
                    if self.accepts.is_none_or(|accepts| accepts(*node)) {
                        limit = keep_nearest(&mut results, near, width).unwrap_or(limit);
                    }
                }
            }
            let Some(Reverse(next)) = frontier.pop().filter(|next| next.0 <= limit) else {
                let mut results = results.into_vec();
                results.sort_unstable();
                return results;
            };
            // Whether a neighbour was visited is unpredictable, so this loop has no branch on it.
            count = 0;
            for &node in links.outgoing(next.node(), level) {
                let (word, bit) = (&mut visited[node as usize / 64], 1 << (node % 64));
                batch[count] = node;
                count += usize::from(*word & bit == 0);
                *word |= bit;
            }
        }
        Vec::new()
    }
}

/// Adds `near`, in place of the farthest result if there are `width`. Returns the farthest one if there are that many now.
#[inline]
fn keep_nearest(results: &mut BinaryHeap<Near>, near: Near, width: usize) -> Option<Near> {
    if results.len() < width {
        results.push(near);
    } else {
        *results.peek_mut()? = near;
    }
    results.peek().copied().filter(|_| results.len() == width)
}
