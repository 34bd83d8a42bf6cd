//! Saves the links of a graph, and restores them without comparing vectors.
//!
//! Nodes are named by the checksums of their vectors, so saved links stay meaningful when keys change. They are
//! only a hint: a vector without saved links, or one that lost many, is connected like a new one.
//!
//! A record is a node's checksum (8 bytes) and its number of links (2 bytes), and then for each link its level
//! (1 byte) and its target's checksum. Numbers are little-endian.

use super::graph::Graph;
use super::store::Store;
use crate::column::tree_entry_bytes;
use std::collections::BTreeMap;

type SavedLink = [u8; 9];

/// A node is inserted like a new one if one in this many of its saved links cannot be restored.
const TOLERATED_LOSS: usize = 4;

pub(super) fn write_record(store: &Store, graph: &Graph, node: u32, out: &mut Vec<u8>) {
    let links = graph.links();
    let levels = 0..=links.top_level(node);
    let count: usize = levels
        .clone()
        .map(|level| links.outgoing(node, level).len())
        .sum();
    out.extend(store.checksum(node).to_le_bytes());
    out.extend((count as u16).to_le_bytes());
    for level in levels {
        for target in links.outgoing(node, level) {
            out.push(level as u8);
            out.extend(store.checksum(*target).to_le_bytes());
        }
    }
}

/// The state of a graph from the first saved record until all nodes are linked.
#[derive(Debug, Default)]
pub(super) struct Restoration {
    records: BTreeMap<u64, Box<[SavedLink]>>,
    link_bytes: usize,
    /// The checksums of the vectors that were added during loading, and whether the saved links of each have been restored.
    added: BTreeMap<u64, bool>,
}

impl Restoration {
    /// Returns `None` if the last record is incomplete.
    pub(super) fn read_records(&mut self, mut bytes: &[u8]) -> Option<()> {
        while !bytes.is_empty() {
            let (checksum, rest) = bytes.split_first_chunk()?;
            let (count, rest) = rest.split_first_chunk()?;
            let (links, rest) = rest.split_at_checked(
                usize::from(u16::from_le_bytes(*count)) * size_of::<SavedLink>(),
            )?;
            self.link_bytes += links.len();
            if let Some(old) = self
                .records
                .insert(u64::from_le_bytes(*checksum), links.as_chunks().0.into())
            {
                self.link_bytes -= size_of_val(&*old);
            }
            bytes = rest;
        }
        Some(())
    }

    pub(super) fn defer(&mut self, checksum: u64) {
        self.added.insert(checksum, false);
    }

    /// Restores one node's saved links, or else connects a node that lacks them and adds to `comparisons`.
    /// Returns the number of links restored or vectors compared, or `None` when all nodes are linked.
    pub(super) fn step(
        &mut self,
        store: &Store,
        graph: &mut Graph,
        comparisons: &mut usize,
    ) -> Option<usize> {
        if let Some((checksum, links)) = self.records.pop_first() {
            self.link_bytes -= size_of_val(&*links);
            if let Some(node) = store.with_checksum(checksum).next() {
                let lost = links.iter().filter(|[level, target @ ..]| {
                    let target = store.with_checksum(u64::from_le_bytes(*target)).next();
                    !target
                        .is_some_and(|target| graph.restore_link(node, target, usize::from(*level)))
                });
                if lost.count() * TOLERATED_LOSS < links.len() {
                    self.added.insert(checksum, true);
                    graph.offer_entry(node);
                }
            }
            return Some(1 + links.len());
        }
        let (checksum, is_restored) = self.added.pop_first()?;
        let before = *comparisons;
        for node in store.with_checksum(checksum) {
            if !is_restored || graph.links().incoming(node, 0).is_empty() {
                *comparisons += graph.connect(store, node);
            }
        }
        Some(1 + *comparisons - before)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.link_bytes
            + self.records.len() * tree_entry_bytes::<(u64, Box<[SavedLink]>)>()
            + self.added.len() * tree_entry_bytes::<(u64, bool)>()
    }
}
