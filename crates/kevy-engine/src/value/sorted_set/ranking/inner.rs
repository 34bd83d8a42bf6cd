//! The inner nodes of the sorted set's B+ tree: searching, splitting and rebalancing.

use super::{CHILDREN, Child, Element, Inner, LEAF_ELEMENTS, Node};
use alloc::vec::Vec;
use core::cmp::Ordering;

/// A full leaf moves elements to a neighbour that has at least this many free slots, instead of splitting. Splits alone would leave the
/// leaves half empty.
const NEIGHBOUR_ROOM: usize = 4;

impl Inner {
    /// The index of the child whose range contains the element that `order` searches for.
    pub(super) fn child_of(&self, order: &impl Fn(Element) -> Ordering) -> usize {
        self.children
            .partition_point(|child| order(child.first()) != Ordering::Greater)
            .saturating_sub(1)
    }

    /// Evens out the child at `at` with a neighbour that has room, if it is a full leaf. Returns whether it has.
    #[inline]
    pub(super) fn relieve_full_leaf(&mut self, at: usize) -> bool {
        let child = &self.children[at];
        if child.count as usize != LEAF_ELEMENTS || matches!(child.node, Node::Inner(_)) {
            return false;
        }
        let has_room = |other: &usize| {
            let neighbour = self.children.get(*other);
            neighbour.is_some_and(|it| it.count as usize + NEIGHBOUR_ROOM <= LEAF_ELEMENTS)
        };
        // Try the right neighbour, then the left. If `at` is 0, the left index wraps to `usize::MAX`, which `has_room`
        // rejects as out of bounds.
        let Some(other) = [at + 1, at.wrapping_sub(1)].into_iter().find(has_room) else {
            return false;
        };
        let pair = &mut self.children[at.min(other)..=at.max(other)];
        if let [left, right] = pair
            && let (Node::Leaf(left), Node::Leaf(right)) = (&mut left.node, &mut right.node)
        {
            left.even_out(right);
        }
        pair.iter_mut().for_each(Child::refresh);
        true
    }

    pub(super) fn insert(&mut self, at: usize, child: Child) -> Option<Self> {
        if self.children.len() < CHILDREN {
            self.children.insert(at, child);
            return None;
        }
        if at == CHILDREN {
            // The node is full and the new child goes last. Give the child a new node instead of splitting in half, so
            // that ascending insertions leave full nodes.
            return Some(Self {
                children: Vec::from_iter([child]),
            });
        }
        let mut right = self.split(CHILDREN / 2);
        if at <= CHILDREN / 2 {
            self.children.insert(at, child);
        } else {
            right.children.insert(at - CHILDREN / 2, child);
        }
        Some(right)
    }

    pub(super) fn split(&mut self, at: usize) -> Self {
        Self {
            children: self.children.split_off(at),
        }
    }

    /// Joins the child at `at` with a neighbour, or takes elements from there, if it is less than a quarter full.
    pub(super) fn balance(&mut self, at: usize, leaves: &mut usize) {
        let (len, capacity) = {
            let node = &self.children[at].node;
            (node.len(), node.capacity())
        };
        if len >= capacity / 4 || self.children.len() < 2 {
            return;
        }
        // Pair the child with its left neighbour, or the first child with its right one.
        let left = at.saturating_sub(1);
        let right = self.children.remove(left + 1).node;
        let node = &mut self.children[left].node;
        let together = node.len() + right.len();
        if together <= capacity {
            *leaves -= usize::from(matches!(right, Node::Leaf(_)));
            node.append(right);
        } else {
            let right = Child::new(node.share(right, together / 2));
            right
                .into_iter()
                .for_each(|child| self.children.insert(left + 1, child));
        }
        self.children[left].refresh();
    }
}

impl Node {
    /// Moves elements between this node and its right sibling until this node has `len`. Returns
    /// the sibling.
    fn share(&mut self, mut right: Self, len: usize) -> Self {
        if self.len() > len {
            let mut moved = self.split(len);
            moved.append(right);
            return moved;
        }
        let rest = right.split(len - self.len());
        self.append(right);
        rest
    }
}
