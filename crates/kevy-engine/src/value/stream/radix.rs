//! How many nodes Redis's radix tree would have over the blocks' first ids: `XINFO STREAM` shows it.
//!
//! The path of a 16-byte key consists of branching nodes, compressed nodes for the bytes between
//! them, and a leaf. The nodes that a key adds depend only on its neighbours, so counting takes a
//! few lookups per block.

use super::StreamId;
use crate::sorted_map::SortedMap;

/// The length of a radix tree key.
const DEPTH: usize = 16;

/// The number of nodes that inserting `key` adds to a radix tree of `others`, which must not
/// contain it.
pub(super) fn nodes_added<V>(key: StreamId, others: &SortedMap<StreamId, V>) -> usize {
    let bytes = key.to_be_bytes();
    let before = others.range(..key).next_back().map(|(id, _)| *id);
    let after = others.range(key..).next().map(|(id, _)| *id);
    let shared = |other: &StreamId| shared_bytes(&bytes, &other.to_be_bytes());
    let Some(nearest) = before.into_iter().chain(after).max_by_key(shared) else {
        // The tree is empty. Its root node stores the bytes of the first key, so only a leaf is added.
        return 1;
    };
    let depth = shared(&nearest);
    let mut branches = branches_of(nearest, others);
    let nodes_before = nodes_on_way(branches);
    branches |= 1 << depth;
    // The new key needs a leaf, and a compressed node for any bytes after the branch.
    let own = usize::from(depth + 1 < DEPTH) + 1;
    nodes_on_way(branches) - nodes_before + own
}

/// The number of nodes below the root of a radix tree of `keys`, which must be in order. It takes one pass.
pub(super) fn nodes_of(keys: impl Iterator<Item = StreamId>) -> usize {
    let mut keys = keys.map(StreamId::to_be_bytes).peekable();
    // `branches` has a bit for each depth at which another key branches off the path of the last one.
    let (mut nodes, mut branches) = (0, 0_u32);
    while let Some(key) = keys.next() {
        // The next key shares the path up to the depth at which it branches off. The nodes below that are counted now.
        let shared = keys.peek().map(|next| shared_bytes(&key, next));
        branches |= shared.map_or(0, |depth| 1 << depth);
        let left = shared.map_or(0, |depth| branches & ((2 << depth) - 1));
        let common = shared.map_or(0, |depth| {
            nodes_on_way(left) - usize::from(depth + 1 < DEPTH)
        });
        nodes += nodes_on_way(branches) + 1 - common;
        branches = left;
    }
    nodes.saturating_sub(1)
}

fn shared_bytes(a: &[u8; DEPTH], b: &[u8; DEPTH]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// A bit for each depth at which another key branches off the path of `key`.
fn branches_of<V>(key: StreamId, keys: &SortedMap<StreamId, V>) -> u32 {
    let bytes = key.to_be_bytes();
    let mut branches = 0;
    // Another key branches off at the length of the prefix that it shares with `key`. Visit the lower keys and then the
    // higher ones, nearest first, and after each jump past all keys that branch off at the same depth.
    let (mut lowest, mut highest) = (Some(key), Some(key));
    while let Some((other, _)) = lowest.and_then(|below| keys.range(..below).next_back()) {
        let shared = shared_bytes(&bytes, &other.to_be_bytes());
        branches |= 1 << shared;
        lowest = Some(filled(&bytes, shared, 0));
    }
    while let Some((other, _)) = highest.and_then(|above| keys.range(above.next()?..).next()) {
        let shared = shared_bytes(&bytes, &other.to_be_bytes());
        branches |= 1 << shared;
        highest = Some(filled(&bytes, shared, 0xff));
    }
    branches
}

/// Builds an id from the first `kept` of `bytes`, with all remaining bytes set to `fill`.
fn filled(bytes: &[u8; DEPTH], kept: usize, fill: u8) -> StreamId {
    let mut all = [fill; DEPTH];
    all[..kept].copy_from_slice(&bytes[..kept]);
    StreamId::from_be_bytes(all)
}

/// The number of nodes on the path to a key's leaf: one per branch, and one per run of bytes
/// between branches.
fn nodes_on_way(branches: u32) -> usize {
    let mut run_from = 0;
    let mut nodes = 0;
    for depth in (0..DEPTH).filter(|depth| branches & 1 << depth != 0) {
        nodes += usize::from(depth > run_from) + 1;
        run_from = depth + 1;
    }
    nodes + usize::from(run_from < DEPTH)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    fn id() -> impl Strategy<Value = StreamId> {
        // Use few distinct byte values, so that many ids share prefixes.
        prop::array::uniform16(prop_oneof![4 => Just(0_u8), 1 => 0..3_u8, 1 => Just(255)])
            .prop_map(StreamId::from_be_bytes)
    }

    /// The nodes of the tree over sorted `keys`, which agree in `depth` bytes, counted from the root.
    fn nodes(keys: &[StreamId], depth: usize) -> usize {
        let [first, .., last] = keys else {
            return usize::from(depth < DEPTH && !keys.is_empty()) + 1;
        };
        let branch = shared_bytes(&first.to_be_bytes(), &last.to_be_bytes());
        let groups = keys.chunk_by(|a, b| a.to_be_bytes()[branch] == b.to_be_bytes()[branch]);
        let below: usize = groups.map(|group| nodes(group, branch + 1)).sum();
        usize::from(branch > depth) + 1 + below
    }

    proptest! {
        #[test]
        fn the_incremental_radix_tree_node_count_of_a_stream_matches_a_full_count_in_any_insertion_order(
            ids in prop::collection::btree_set(id(), 0..60), order: Vec<prop::sample::Index>
        ) {
            let mut blocks = SortedMap::default();
            let mut ids: Vec<StreamId> = ids.into_iter().collect();
            let sorted = ids.clone();
            for index in order {
                if !ids.is_empty() {
                    let (last, other) = (ids.len() - 1, index.index(ids.len()));
                    ids.swap(last, other);
                }
            }
            let mut count = 1;
            for id in ids {
                count += nodes_added(id, &blocks);
                blocks.insert(id, b"any value");
            }
            prop_assert_eq!(count, nodes(&sorted, 0));
            prop_assert_eq!(count, 1 + nodes_of(sorted.into_iter()));
        }
    }
}
