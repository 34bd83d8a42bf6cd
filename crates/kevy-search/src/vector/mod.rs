//! The index of a vector field.
//!
//! Documents with equal vectors share one node. Otherwise the copies would fill each other's links and cut the graph apart. For the same
//! reason, a vector that nearly equals a linked one gets no links, and is found through that one (`clusters`).

mod clusters;
mod graph;
mod links;
mod nearest;
mod rows;
mod saved;
mod space;
mod store;
mod walk;

pub(crate) use graph::GraphOptions;
pub(crate) use nearest::{Probe, Tuning};
pub(crate) use space::{Element, Metric, Space, Vector};

use crate::column::Column;
use crate::postings::Postings;
use graph::Graph;
use saved::Restoration;
use store::Store;

/// The vectors compared or links restored in one step of loading, which takes about a millisecond.
const LOADING_STEP_WORK: usize = 4096;

#[derive(Debug)]
pub(crate) struct Vectors {
    store: Store,
    graph: Option<Graph>,
    restoration: Option<Restoration>,
    /// Each distinct vector has a node number. `nodes` maps a document to its vectors, and `owners` a vector to its documents.
    nodes: Column<Postings>,
    owners: Column<Postings>,
    list_bytes: usize,
    /// The vectors compared to change the graph since the last `take_comparisons`.
    comparisons: usize,
}

impl Vectors {
    pub(crate) fn new(space: Space, options: Option<GraphOptions>) -> Self {
        Self {
            store: Store::new(space),
            graph: options.map(Graph::new),
            restoration: None,
            nodes: Column::default(),
            owners: Column::default(),
            list_bytes: 0,
            comparisons: 0,
        }
    }

    pub(crate) fn space(&self) -> &Space {
        self.store.space()
    }

    fn nodes_of(&self, id: u32) -> impl Iterator<Item = u32> {
        self.nodes.get(id).into_iter().flat_map(Postings::iter)
    }

    /// Replaces the vectors of a document. Returns the number of vectors compared, or `None` if a blob is invalid.
    pub(crate) fn set(&mut self, id: u32, blobs: &[impl AsRef<[u8]>]) -> Option<usize> {
        let (mut nodes, mut unknown) = (Vec::new(), Vec::new());
        for blob in blobs.iter().map(AsRef::as_ref) {
            match self.store.find(blob) {
                Some(node) => nodes.push(node),
                None => unknown.push(self.space().encode(blob)?),
            }
        }
        // The new vectors are added first, so that those which stay keep their links.
        let mut comparisons = 0;
        for vector in &unknown {
            let known = self.store.find(vector.view().blob);
            nodes.push(known.unwrap_or_else(|| self.add_node(vector, &mut comparisons)));
        }
        nodes.sort_unstable();
        nodes.dedup();
        if !self.nodes_of(id).eq(nodes.iter().copied()) {
            self.assign(id, &nodes);
        }
        self.comparisons += comparisons;
        Some(comparisons)
    }

    pub(crate) fn remove(&mut self, id: u32) {
        self.assign(id, &[]);
    }

    /// Makes a document own exactly `nodes`, and removes the nodes that lose their last owner.
    fn assign(&mut self, id: u32, nodes: &[u32]) {
        let (old, mut new) = (
            self.nodes.remove(id).unwrap_or_default(),
            Postings::default(),
        );
        self.list_bytes -= old.heap_bytes();
        old.for_each(|node| self.owners.at_mut(node).remove(id, &mut self.list_bytes));
        for node in nodes {
            self.owners.at_mut(*node).insert(id, &mut self.list_bytes);
            new.insert(*node, &mut self.list_bytes);
        }
        if !nodes.is_empty() {
            self.nodes.insert(id, new);
        }
        // A removal renumbers the last node, so the highest numbers go first.
        for node in old.iter().rev() {
            if self.owners.at(node).len() == 0 {
                self.remove_node(node);
            }
        }
    }

    fn add_node(&mut self, vector: &Vector, comparisons: &mut usize) -> u32 {
        let node = self.store.push(vector.view());
        self.owners.insert(node, Postings::default());
        if let Some(graph) = &mut self.graph {
            graph.push(&self.store, node);
            match &mut self.restoration {
                Some(restoration) => restoration.defer(self.store.checksum(node)),
                None => *comparisons += graph.connect(&self.store, node),
            }
        }
        node
    }

    fn remove_node(&mut self, node: u32) {
        let last = self.store.len() - 1;
        if let Some(graph) = &mut self.graph {
            self.comparisons += graph.swap_remove(&self.store, node);
        }
        self.store.swap_remove(node);
        if let Some(owners) = self.owners.remove(last).filter(|_| node != last) {
            owners.for_each(|id| {
                let nodes = self.nodes.at_mut(id);
                nodes.insert(node, &mut self.list_bytes);
                nodes.remove(last, &mut self.list_bytes);
            });
            self.owners.insert(node, owners);
        }
    }

    /// The distance from `target` to the nearest vector of a document.
    pub(crate) fn distance(&self, id: u32, target: &Vector) -> Option<f64> {
        self.nodes_of(id)
            .map(|node| self.store.distance(target.view(), node))
            .reduce(f64::min)
    }

    /// Appends about `bytes` of records for the nodes below `end`, and returns the next `end`.
    /// It goes downwards because a removal only lowers a node's number, so no node is missed.
    pub(crate) fn save(&self, end: u32, bytes: usize, out: &mut Vec<u8>) -> u32 {
        let Some(graph) = &self.graph else { return 0 };
        let (mut end, start) = (end.min(self.store.len()), out.len());
        while end > 0 && out.len() - start <= bytes {
            end -= 1;
            saved::write_record(&self.store, graph, end, out);
        }
        end
    }

    /// Loads HNSW links that [`Self::save`] wrote. Returns `None` if they are malformed, or if the field has no graph.
    pub(crate) fn load(&mut self, records: &[u8]) -> Option<()> {
        self.graph.as_ref()?;
        self.restoration
            .get_or_insert_default()
            .read_records(records)
    }

    /// Links some of the nodes that were added since [`Self::load`]. Returns whether all are linked.
    pub(crate) fn finish_loading(&mut self) -> bool {
        let mut work = 0;
        while work < LOADING_STEP_WORK
            && let (Some(restoration), Some(graph)) = (&mut self.restoration, &mut self.graph)
        {
            match restoration.step(&self.store, graph, &mut self.comparisons) {
                Some(more) => work += more,
                None => self.restoration = None,
            }
        }
        self.restoration.is_none()
    }

    pub(crate) fn take_comparisons(&mut self) -> usize {
        std::mem::take(&mut self.comparisons)
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.store.heap_bytes()
            + self.nodes.heap_bytes()
            + self.owners.heap_bytes()
            + self.list_bytes
            + self.graph.as_ref().map_or(0, Graph::heap_bytes)
            + self.restoration.as_ref().map_or(0, Restoration::heap_bytes)
    }
}
