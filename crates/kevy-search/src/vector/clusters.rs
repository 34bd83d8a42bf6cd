//! The tight clusters of a graph, such as the embeddings of one text that differ by rounding.
//!
//! Only the *leader* of a cluster is linked. Its *followers* are found through it.

use crate::column::{Column, IdPool};
use crate::postings::Postings;

#[derive(Debug)]
struct Cluster {
    leader: u32,
    /// Never empty.
    followers: Postings,
}

#[derive(Debug, Default)]
pub(super) struct Clusters {
    /// The cluster of each leader and follower.
    of_node: Column<u32>,
    by_id: Column<Cluster>,
    ids: IdPool,
    list_bytes: usize,
}

impl Clusters {
    #[inline]
    pub(super) fn followers(&self, leader: u32) -> Option<&Postings> {
        Some(&self.by_id.at(*self.of_node.get(leader)?).followers)
    }

    /// Whether a search for `count` nodes has ended among clusters that lie close together, so that a near follower may belong to a leader
    /// that is farther than those `found`. Two small clusters are common among ordinary texts, and are not worth a wider search.
    pub(super) fn are_crowded(&self, found: impl Iterator<Item = u32>, count: usize) -> bool {
        let sizes = found.filter_map(|node| Some(self.followers(node)?.len()));
        let (clusters, followers) =
            sizes.fold((0, 0), |(clusters, sum), size| (clusters + 1, sum + size));
        clusters > 2 || (clusters == 2 && followers >= count)
    }

    pub(super) fn contains(&self, node: u32) -> bool {
        self.of_node.get(node).is_some()
    }

    pub(super) fn follow(&mut self, node: u32, leader: u32) {
        let id = self.of_node.get(leader).copied().unwrap_or_else(|| {
            let (id, followers) = (self.ids.take(), Postings::default());
            self.by_id.insert(id, Cluster { leader, followers });
            self.of_node.insert(leader, id);
            id
        });
        debug_assert!(self.by_id.at(id).leader == leader && !self.contains(node));
        self.of_node.insert(node, id);
        self.by_id
            .at_mut(id)
            .followers
            .insert(node, &mut self.list_bytes);
    }

    /// Takes a node out of its cluster. If it was the leader, returns its successor, which the caller must link.
    pub(super) fn remove(&mut self, node: u32) -> Option<u32> {
        let id = self.of_node.remove(node)?;
        let cluster = self.by_id.at_mut(id);
        // The newest follower takes over, since the oldest are likely to go next.
        let successor = cluster
            .followers
            .iter()
            .next_back()
            .filter(|_| cluster.leader == node);
        cluster.leader = successor.unwrap_or(cluster.leader);
        cluster
            .followers
            .remove(successor.unwrap_or(node), &mut self.list_bytes);
        if cluster.followers.len() == 0 {
            self.of_node.remove(cluster.leader);
            self.by_id.remove(id);
            self.ids.release(id);
        }
        successor
    }

    pub(super) fn renumber(&mut self, from: u32, to: u32) {
        let Some(id) = self.of_node.remove(from) else {
            return;
        };
        self.of_node.insert(to, id);
        let cluster = self.by_id.at_mut(id);
        if cluster.leader == from {
            cluster.leader = to;
        } else {
            cluster.followers.insert(to, &mut self.list_bytes);
            cluster.followers.remove(from, &mut self.list_bytes);
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.of_node.heap_bytes() + self.by_id.heap_bytes() + self.list_bytes
    }
}
