//! Nearest-neighbour and range queries. Each uses the graph only where that is cheaper than an exact scan.

use super::graph::Graph;
use super::walk::{Near, PREFETCH_AHEAD, Walk};
use super::{Vector, Vectors};
use crate::Result;
use crate::meter::Meter;
use crate::postings::Postings;
use roaring::RoaringBitmap;
use std::cell::Cell;

/// Up to this many candidates are always scanned.
const SCANNED_CANDIDATES: usize = 512;
/// A graph search costs about as much as scanning this many vectors for each candidate that it keeps (`EF_RUNTIME`).
const COST_PER_WIDTH: usize = 32;
/// A range query first searches for this many neighbours, and for more if too many of them are within its radius.
const FIRST_RANGE_WIDTH: usize = 64;
/// A search that ends among several clusters is repeated with this many times the width.
const WIDENING_AMONG_CLUSTERS: usize = 6;

/// The options of a query that trade time for recall.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tuning {
    pub(crate) ef_runtime: Option<usize>,
    pub(crate) epsilon: Option<f64>,
    /// `BATCH_SIZE`: the least number of candidates that a graph search keeps.
    pub(crate) min_width: usize,
    /// `HYBRID_POLICY`: whether to scan, regardless of the cost.
    pub(crate) scans: Option<bool>,
}

/// A query on one shard's vectors.
pub(crate) struct Probe<'a> {
    pub(crate) vectors: &'a Vectors,
    pub(crate) target: &'a Vector,
    pub(crate) tuning: Tuning,
    /// The documents that may be found, unless all may.
    pub(crate) filter: Option<&'a RoaringBitmap>,
    pub(crate) meter: &'a Meter<'a>,
}

/// A distance, and the node or document that has it.
type Found = (f64, u32);

impl Probe<'_> {
    /// The same query with `factor` times the `EF_RUNTIME`.
    pub(crate) fn widened(mut self, factor: usize) -> Self {
        let width = self
            .tuning
            .ef_runtime
            .or(self.graph().map(|graph| graph.options().ef_runtime));
        self.tuning.ef_runtime = width.map(|width| width.saturating_mul(factor));
        self
    }

    /// The `count` nearest documents and any that tie with them, in no order. There may be a few more.
    pub(crate) fn nearest(&self, count: usize) -> Result<Vec<Found>> {
        let mut wanted = count;
        while wanted > 0 {
            let nodes = match self.search_graph(wanted) {
                Some(nodes) => nodes,
                None => self.scan(wanted, f64::INFINITY)?,
            };
            let documents = self.documents(&nodes)?;
            if documents.len() >= count || nodes.len() < wanted {
                return Ok(documents);
            }
            // Several of the nodes belong to one document.
            wanted *= 4;
        }
        Ok(Vec::new())
    }

    /// The documents within `radius`.
    pub(crate) fn within(&self, radius: f64) -> Result<RoaringBitmap> {
        let epsilon = self
            .tuning
            .epsilon
            .or(self.graph().map(|graph| graph.options().epsilon));
        let reach = radius * (1.0 + epsilon.unwrap_or_default());
        let mut width = FIRST_RANGE_WIDTH;
        let mut nodes = loop {
            match self.search_graph(width) {
                // A graph search is least reliable for its farthest results, so half of the results must lie outside the radius.
                Some(nodes) if nodes[width / 2].0 > reach => break nodes,
                Some(_) => width *= 4,
                None => break self.scan(usize::MAX, radius)?,
            }
        };
        nodes.retain(|(distance, _)| *distance <= radius);
        Ok(self
            .documents(&nodes)?
            .into_iter()
            .map(|(_, id)| id)
            .collect())
    }

    fn graph(&self) -> Option<&Graph> {
        self.vectors
            .graph
            .as_ref()
            .filter(|_| self.vectors.restoration.is_none())
    }

    /// Finds at least `count` near nodes, nearest first. Returns `None` if they should be found by a scan.
    fn search_graph(&self, count: usize) -> Option<Vec<Found>> {
        let (graph, store) = (self.graph()?, &self.vectors.store);
        let total = store.len() as usize;
        let candidates = self
            .filter
            .map_or(total, |filter| total.min(filter.len() as usize));
        let width = self
            .tuning
            .ef_runtime
            .unwrap_or(graph.options().ef_runtime)
            .max(count)
            .max(self.tuning.min_width)
            .min(total);
        // A search passes `total / candidates` nodes for each one that the filter accepts.
        let is_scan_cheaper = || COST_PER_WIDTH * width * total / candidates >= candidates;
        if candidates <= SCANNED_CANDIDATES || self.tuning.scans.unwrap_or_else(is_scan_cheaper) {
            return None;
        }
        // The accepted nodes may all be far from the target. The search gives up when it has cost as much as a scan.
        let compared = Cell::new(0);
        let may_compare = |more| {
            compared.set(compared.get() + more);
            compared.get() <= candidates && self.meter.spend(more).is_ok()
        };
        let passes = |node| {
            (self.filter).is_none_or(|filter| self.vectors.owners.at(node).intersects(filter))
        };
        let followers = |node| {
            graph
                .clusters()
                .followers(node)
                .into_iter()
                .flat_map(Postings::iter)
        };
        let accepts = (self.filter).map(|_| |node| passes(node) || followers(node).any(passes));
        let accepts = accepts
            .as_ref()
            .map(|accepts| accepts as &dyn Fn(u32) -> bool);
        for is_exact in [false, true] {
            let walk = Walk {
                store,
                target: self.target.view(),
                is_exact,
                accepts,
                may_compare: &may_compare,
            };
            let mut beam = graph.search(&walk, width);
            let spread = beam.last()?.distance() - beam[0].distance();
            if (graph.clusters()).are_crowded(beam.iter().map(|near| near.node()), count) {
                beam = graph.search(&walk, total.min(WIDENING_AMONG_CLUSTERS * width));
            }
            let leaders = beam.len();
            for position in 0..leaders {
                for node in followers(beam[position].node()) {
                    beam.extend(passes(node).then(|| walk.measure(node)));
                    self.meter.spend(1).ok()?;
                }
            }
            if beam.len() > leaders {
                beam.retain(|near| passes(near.node()));
                beam.sort_unstable();
            }
            if beam.len() < count {
                break;
            }
            let (found, error) = self.rerank(&beam, count).ok()?;
            // The first pass uses quantized vectors. If their error is large compared with the spread of the distances, the search is
            // repeated with exact ones.
            if is_exact || 4.0 * error <= f64::from(spread) {
                return Some(found);
            }
        }
        None
    }

    /// Orders the nodes that may be among the `count` nearest by exact distance. Also returns the largest error of an estimate.
    fn rerank(&self, beam: &[Near], count: usize) -> Result<(Vec<Found>, f64)> {
        let store = &self.vectors.store;
        let mut found = Vec::with_capacity(beam.len());
        let mut error = 0.0;
        store.prefetch_blob(beam[0].node());
        for (position, near) in beam.iter().enumerate() {
            if position > count
                && f64::from(near.distance() - beam[count - 1].distance()) > 2.0 * error
            {
                break;
            }
            if let Some(next) = beam.get(position + 1) {
                store.prefetch_blob(next.node());
            }
            self.meter.spend(1)?;
            let distance = store.distance(self.target.view(), near.node());
            error = f64::max(error, (distance - f64::from(near.distance())).abs());
            found.push((distance, near.node()));
        }
        self.keep_nearest(&mut found, count)
            .map(|()| (found, error))
    }

    /// Finds exactly the `count` nearest nodes within `limit`, and any that tie with them.
    fn scan(&self, count: usize, mut limit: f64) -> Result<Vec<Found>> {
        let store = &self.vectors.store;
        let mut nodes = Vec::new();
        if let Some(filter) = self.filter {
            for id in filter {
                self.meter.spend(1)?;
                nodes.extend(self.vectors.nodes_of(id));
            }
            self.meter.sort(&mut nodes, &u32::cmp)?;
            nodes.dedup();
        } else {
            nodes.extend(0..store.len());
        }
        let mut found = Vec::new();
        let mut kept = count;
        for (position, node) in nodes.iter().enumerate() {
            self.meter.spend(1 + store.space().dimensions / 256)?;
            if let Some(later) = nodes.get(position + PREFETCH_AHEAD) {
                store.prefetch_code(*later);
            }
            if let Some(distance) = store.distance_within(self.target.view(), *node, limit) {
                found.push((distance, *node));
                if found.len() / 2 >= kept {
                    self.keep_nearest(&mut found, count)?;
                    (limit, kept) = (found[count - 1].0, found.len());
                }
            }
        }
        self.keep_nearest(&mut found, count)?;
        Ok(found)
    }

    /// The documents that have one of the vectors `nodes` and pass the filter, each with its least distance.
    fn documents(&self, nodes: &[Found]) -> Result<Vec<Found>> {
        let mut documents = Vec::with_capacity(nodes.len());
        for (distance, node) in nodes {
            let owners = self.vectors.owners.at(*node);
            self.meter.allocate(owners.len() * size_of::<Found>())?;
            owners.for_each(|id| {
                if self.filter.is_none_or(|filter| filter.contains(id)) {
                    documents.push((*distance, id));
                }
            });
        }
        (self.meter).sort(&mut documents, &|a, b| {
            a.1.cmp(&b.1).then(a.0.total_cmp(&b.0))
        })?;
        documents.dedup_by_key(|(_, id)| *id);
        Ok(documents)
    }

    /// Sorts `found`, and keeps the `count` nearest and any that tie with them.
    fn keep_nearest(&self, found: &mut Vec<Found>, count: usize) -> Result<()> {
        self.meter.sort(found, &|a, b| a.0.total_cmp(&b.0))?;
        if let Some(&(limit, _)) = found.get(count - 1) {
            found.retain(|(distance, _)| *distance <= limit);
        }
        Ok(())
    }
}
