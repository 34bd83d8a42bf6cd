//! The distinct vectors of a field. Each has a *node* number, and the numbers have no gaps.

use super::rows::Rows;
use super::space::{Space, View};
use crate::column::tree_entry_bytes;
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Debug)]
pub(super) struct Store {
    space: Space,
    blobs: Rows<u8>,
    codes: Rows<i8>,
    checksums: Rows<u64>,
    nodes_by_checksum: BTreeSet<(u64, u32)>,
}

impl Store {
    pub(super) fn new(space: Space) -> Self {
        Self {
            space,
            blobs: Rows::new(space.blob_bytes()),
            codes: Rows::new(space.code_bytes()),
            checksums: Rows::new(1),
            nodes_by_checksum: BTreeSet::new(),
        }
    }

    pub(super) fn space(&self) -> &Space {
        &self.space
    }

    pub(super) fn len(&self) -> u32 {
        self.nodes_by_checksum.len() as u32
    }

    #[inline]
    pub(super) fn view(&self, node: u32) -> View<'_> {
        View {
            blob: self.blobs.get(node),
            code: self.codes.get(node),
        }
    }

    pub(super) fn checksum(&self, node: u32) -> u64 {
        self.checksums.get(node)[0]
    }

    pub(super) fn with_checksum(&self, checksum: u64) -> impl Iterator<Item = u32> {
        let from = self.nodes_by_checksum.range((checksum, 0)..);
        from.map_while(move |(other, node)| (*other == checksum).then_some(*node))
    }

    pub(super) fn find(&self, blob: &[u8]) -> Option<u32> {
        self.with_checksum(xxh3_64(blob))
            .find(|node| self.blobs.get(*node) == blob)
    }

    pub(super) fn push(&mut self, vector: View<'_>) -> u32 {
        let (node, checksum) = (self.len(), xxh3_64(vector.blob));
        self.blobs.push(vector.blob);
        self.codes.push(vector.code);
        self.checksums.push(&[checksum]);
        self.nodes_by_checksum.insert((checksum, node));
        node
    }

    /// Removes a node, and gives its number to the last one.
    pub(super) fn swap_remove(&mut self, node: u32) {
        let last = self.len() - 1;
        self.nodes_by_checksum.remove(&(self.checksum(node), node));
        if self.nodes_by_checksum.remove(&(self.checksum(last), last)) {
            self.nodes_by_checksum.insert((self.checksum(last), node));
        }
        self.blobs.swap_remove(node, last);
        self.codes.swap_remove(node, last);
        self.checksums.swap_remove(node, last);
    }

    pub(super) fn distance(&self, target: View<'_>, node: u32) -> f64 {
        self.space.distance(target, self.view(node))
    }

    /// The approximate distance from the quantized vectors, or the exact one where that would be too imprecise.
    #[inline]
    pub(super) fn estimate(&self, target: View<'_>, node: u32) -> f32 {
        self.space
            .estimate(target.code, self.codes.get(node))
            .unwrap_or_else(|| self.distance(target, node) as f32)
    }

    /// The exact distance, if it is at most `limit`.
    #[inline]
    pub(super) fn distance_within(&self, target: View<'_>, node: u32, limit: f64) -> Option<f64> {
        if self
            .space
            .is_beyond(target.code, self.codes.get(node), limit)
        {
            return None;
        }
        Some(self.distance(target, node)).filter(|distance| *distance <= limit)
    }

    #[inline]
    pub(super) fn prefetch_code(&self, node: u32) {
        self.codes.prefetch(node);
    }

    pub(super) fn prefetch_blob(&self, node: u32) {
        self.blobs.prefetch(node);
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.blobs.heap_bytes()
            + self.codes.heap_bytes()
            + self.checksums.heap_bytes()
            + self.nodes_by_checksum.len() * tree_entry_bytes::<(u64, u32)>()
    }
}
