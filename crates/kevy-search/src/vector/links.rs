//! The directed links of a layered graph. A node also knows the links to it, so it can be removed without a trace.

use super::rows::Rows;
use crate::column::Column;

/// The estimated memory of one link in a list with spare capacity.
const LINK_BYTES: usize = 6;

#[derive(Clone, Debug, Default)]
struct Layer {
    /// Empty at level 0, whose outgoing links are in `Links::base`.
    outgoing: Vec<u32>,
    incoming: Vec<u32>,
}

#[derive(Debug)]
pub(super) struct Links {
    /// The outgoing links at level 0, where a search spends its time. Each row starts with their count.
    base: Rows<u32>,
    layers: Column<Box<[Layer]>>,
    degree: usize,
    list_bytes: usize,
}

impl Links {
    pub(super) fn new(degree: usize) -> Self {
        Self {
            base: Rows::new(1 + 2 * degree),
            layers: Column::default(),
            degree,
            list_bytes: 0,
        }
    }

    /// The most outgoing links of a node.
    pub(super) fn capacity(&self, level: usize) -> usize {
        if level == 0 {
            2 * self.degree
        } else {
            self.degree
        }
    }

    pub(super) fn top_level(&self, node: u32) -> usize {
        self.layers.at(node).len() - 1
    }

    #[inline]
    pub(super) fn outgoing(&self, node: u32, level: usize) -> &[u32] {
        if level > 0 {
            return &self.layers.at(node)[level].outgoing;
        }
        let row = self.base.get(node);
        &row[1..][..row[0] as usize]
    }

    pub(super) fn incoming(&self, node: u32, level: usize) -> &[u32] {
        &self.layers.at(node)[level].incoming
    }

    #[inline]
    pub(super) fn prefetch(&self, node: u32) {
        self.base.prefetch(node);
    }

    /// Appends a node without links.
    pub(super) fn push(&mut self, node: u32, top_level: usize) {
        self.base.push(&vec![0; 1 + self.capacity(0)]);
        self.layers
            .insert(node, vec![Layer::default(); top_level + 1].into());
        self.list_bytes += (top_level + 1) * size_of::<Layer>();
    }

    /// Adds a link, unless it exists or is a loop. Returns false if `from` has no room for it.
    pub(super) fn add(&mut self, from: u32, to: u32, level: usize) -> bool {
        let outgoing = self.outgoing(from, level);
        if from == to || outgoing.contains(&to) {
            return true;
        }
        if outgoing.len() == self.capacity(level) {
            return false;
        }
        if level == 0 {
            let row = self.base.get_mut(from);
            row[0] += 1;
            row[row[0] as usize] = to;
        } else {
            self.layers.at_mut(from)[level].outgoing.push(to);
        }
        self.layers.at_mut(to)[level].incoming.push(from);
        self.list_bytes += LINK_BYTES;
        true
    }

    pub(super) fn remove(&mut self, from: u32, to: u32, level: usize) {
        let find = |list: &[u32], node| {
            list.iter()
                .rposition(|other| *other == node)
                .expect("both ends record a link")
        };
        let position = find(self.outgoing(from, level), to);
        if level == 0 {
            let row = self.base.get_mut(from);
            row[1 + position] = row[row[0] as usize];
            row[0] -= 1;
        } else {
            self.layers.at_mut(from)[level]
                .outgoing
                .swap_remove(position);
        }
        let incoming = &mut self.layers.at_mut(to)[level].incoming;
        incoming.swap_remove(find(incoming, from));
        self.list_bytes -= LINK_BYTES;
    }

    /// Removes all links of a node at one level. Returns the nodes that linked to it, and those that it linked to.
    pub(super) fn detach(&mut self, node: u32, level: usize) -> (Vec<u32>, Vec<u32>) {
        let (sources, targets) = (
            self.incoming(node, level).to_vec(),
            self.outgoing(node, level).to_vec(),
        );
        sources
            .iter()
            .rev()
            .for_each(|source| self.remove(*source, node, level));
        targets
            .iter()
            .for_each(|target| self.remove(node, *target, level));
        (sources, targets)
    }

    /// Removes a detached node, and gives its number to the `last` one.
    pub(super) fn swap_remove(&mut self, node: u32, last: u32) {
        self.list_bytes -= size_of_val(&**self.layers.at(node));
        let moved: Vec<_> = (0..=self.top_level(last))
            .map(|level| self.detach(last, level))
            .collect();
        self.base.swap_remove(node, last);
        if let Some(layers) = self.layers.remove(last).filter(|_| node != last) {
            self.layers.insert(node, layers);
        }
        for (level, (sources, targets)) in moved.into_iter().enumerate() {
            let fits = sources.iter().all(|source| self.add(*source, node, level))
                && targets.iter().all(|target| self.add(node, *target, level));
            assert!(fits, "detaching made room for these links");
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.base.heap_bytes() + self.layers.heap_bytes() + self.list_bytes
    }
}
