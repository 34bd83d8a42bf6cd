//! A hierarchical navigable small world (HNSW) graph, after Malkov and Yashunin.
//!
//! A removed node leaves no tombstone: its neighbours are linked to each other at once.

use super::clusters::Clusters;
use super::links::Links;
use super::store::Store;
use super::walk::{Near, Walk};
use std::cell::Cell;

const MAX_LEVEL: usize = 15;
/// When a node has too many links, it keeps those to nodes with at most this many incoming links, so that they stay reachable.
const MIN_INCOMING: usize = 2;
/// A new vector follows its nearest node if their squared distance is at most this share of that to the farthest candidate for its links.
const CLUSTER_SHARE: f64 = 0.1;
/// Below this many dimensions, near neighbours are much nearer than the others anyway, and do not crowd out long links.
const CLUSTER_DIMENSIONS: usize = 16;
/// Two vectors also form a cluster if their squared distance is at most this share of their squared length, as it is after rounding.
const ROUNDING_SHARE: f64 = 1e-5;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct GraphOptions {
    /// `M`: the links of a new node at each level.
    pub(crate) degree: usize,
    /// How many nearest candidates a search keeps: `EF_CONSTRUCTION` in insertions, and `EF_RUNTIME` in queries.
    pub(crate) ef_construction: usize,
    pub(crate) ef_runtime: usize,
    /// The share of its radius by which a range query looks further.
    pub(crate) epsilon: f64,
}

impl Default for GraphOptions {
    fn default() -> Self {
        Self {
            degree: 16,
            ef_construction: 200,
            ef_runtime: 10,
            epsilon: 0.01,
        }
    }
}

#[derive(Debug)]
pub(super) struct Graph {
    options: GraphOptions,
    links: Links,
    clusters: Clusters,
    /// Where searches start: a connected node of the highest level.
    entry: Option<u32>,
}

impl Graph {
    pub(super) fn new(options: GraphOptions) -> Self {
        Self {
            options,
            links: Links::new(options.degree),
            clusters: Clusters::default(),
            entry: None,
        }
    }

    pub(super) fn options(&self) -> &GraphOptions {
        &self.options
    }

    pub(super) fn links(&self) -> &Links {
        &self.links
    }

    pub(super) fn clusters(&self) -> &Clusters {
        &self.clusters
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.links.heap_bytes() + self.clusters.heap_bytes()
    }

    pub(super) fn search(&self, walk: &Walk<'_>, width: usize) -> Vec<Near> {
        self.entry.map_or_else(Vec::new, |entry| {
            walk.explore(&self.links, walk.descend(&self.links, entry, 0), 0, width)
        })
    }

    /// Appends a node without links. Its level is drawn from its checksum, so it is the same after a restart.
    pub(super) fn push(&mut self, store: &Store, node: u32) {
        let level =
            (u64::MAX / store.checksum(node).max(1)).ilog(self.options.degree.max(2) as u64);
        self.links.push(node, MAX_LEVEL.min(level as usize));
    }

    /// Links a node to its neighbours and back, or adds it to the cluster of one. Returns the number of vectors that it was compared with.
    pub(super) fn connect(&mut self, store: &Store, node: u32) -> usize {
        let entry = *self.entry.get_or_insert(node);
        let comparisons = Cell::new(0);
        let count = |more| {
            comparisons.set(comparisons.get() + more);
            true
        };
        let walk = Walk {
            store,
            target: store.view(node),
            is_exact: false,
            accepts: None,
            may_compare: &count,
        };
        let top = self.links.top_level(node).min(self.links.top_level(entry));
        let width = self.options.ef_construction.max(self.options.degree);
        let mut start = walk.descend(&self.links, entry, top);
        let mut levels = Vec::with_capacity(top + 1);
        for level in (0..=top).rev() {
            let mut candidates = walk.explore(&self.links, start, level, width);
            candidates.retain(|near| near.node() != node);
            start = candidates.first().copied().unwrap_or(start);
            levels.push((level, candidates));
        }
        if let Some(leader) = self.leader_for(store, node, &levels[top].1) {
            self.clusters.follow(node, leader);
            return comparisons.get();
        }
        for (level, candidates) in levels {
            let mut chosen = Vec::with_capacity(self.options.degree);
            choose_diverse(store, &candidates, self.options.degree, &mut chosen);
            for neighbour in chosen {
                self.link(store, node, neighbour, level);
                self.link(store, neighbour, node, level);
            }
        }
        self.offer_entry(node);
        comparisons.get()
    }

    /// The node whose cluster `node` should join, given its sorted `candidates` at level 0.
    fn leader_for(&self, store: &Store, node: u32, candidates: &[Near]) -> Option<u32> {
        let is_linked = |level| {
            !(self.links.outgoing(node, level).is_empty()
                && self.links.incoming(node, level).is_empty())
        };
        if store.space().dimensions < CLUSTER_DIMENSIONS
            || self.entry == Some(node)
            || self.clusters.contains(node)
            || (0..=self.links.top_level(node)).any(is_linked)
        {
            return None;
        }
        let (nearest, farthest) = (candidates.first()?.node(), candidates.last()?.node());
        let gap = |other| store.space().gap(store.view(node), store.view(other));
        let (square, length) = gap(nearest);
        (square <= ROUNDING_SHARE * length || square <= CLUSTER_SHARE * gap(farthest).0)
            .then_some(nearest)
    }

    /// Adds a link from a snapshot, if both nodes exist at its level and `from` has room for it.
    pub(super) fn restore_link(&mut self, from: u32, to: u32, level: usize) -> bool {
        level <= self.links.top_level(from).min(self.links.top_level(to))
            && self.links.add(from, to, level)
    }

    pub(super) fn offer_entry(&mut self, node: u32) {
        if self
            .entry
            .is_none_or(|entry| self.links.top_level(node) > self.links.top_level(entry))
        {
            self.entry = Some(node);
        }
    }

    /// Adds a link. If `from` then has too many, it keeps the most useful ones.
    fn link(&mut self, store: &Store, from: u32, to: u32, level: usize) {
        if self.links.add(from, to, level) {
            return;
        }
        let capacity = self.links.capacity(level);
        let old = self.links.outgoing(from, level).to_vec();
        let candidates = by_distance(store, from, &[&old[..], &[to]].concat());
        let is_fragile = |node: &u32| {
            self.links.incoming(*node, level).len() + usize::from(*node == to) <= MIN_INCOMING
        };
        let fragile: Vec<_> = candidates
            .iter()
            .map(|near| near.node())
            .filter(is_fragile)
            .take(capacity / 2)
            .collect();
        let mut kept = Vec::with_capacity(capacity);
        choose_diverse(store, &candidates, capacity, &mut kept);
        kept.retain(|node| !fragile.contains(node));
        kept.truncate(capacity - fragile.len());
        kept.extend(fragile);
        for dropped in old.into_iter().filter(|node| !kept.contains(node)) {
            self.links.remove(from, dropped, level);
        }
        if kept.contains(&to) {
            self.links.add(from, to, level);
        }
    }

    /// Removes a node, and gives its number to the last one. The caller must call `Store::swap_remove` afterwards. Returns about
    /// how many vectors were compared.
    pub(super) fn swap_remove(&mut self, store: &Store, node: u32) -> usize {
        let (last, mut comparisons) = (store.len() - 1, 0);
        self.entry.take_if(|entry| *entry == node);
        for level in (0..=self.links.top_level(node)).rev() {
            let (sources, targets) = self.links.detach(node, level);
            self.entry = self.entry.or(targets.first().or(sources.first()).copied());
            self.bridge(store, &sources, &targets, level);
            comparisons += sources.len() * targets.len();
        }
        if let Some(successor) = self.clusters.remove(node) {
            comparisons += self.connect(store, successor);
        }
        self.clusters.renumber(last, node);
        self.links.swap_remove(node, last);
        if self.entry == Some(last) {
            self.entry = Some(node);
        }
        comparisons
    }

    /// Replaces the paths that led from `sources` through a removed node to `targets`.
    fn bridge(&mut self, store: &Store, sources: &[u32], targets: &[u32], level: usize) {
        let mut unreached = targets.to_vec();
        for &source in sources {
            let linked = self.links.outgoing(source, level);
            let mut candidates = by_distance(store, source, targets);
            candidates.retain(|near| !linked.contains(&near.node()));
            let diverse = candidates
                .iter()
                .find(|near| !is_shadowed(store, **near, linked));
            if let Some(target) = diverse.or(candidates.first()) {
                self.links.add(source, target.node(), level);
                unreached.retain(|node| *node != target.node());
            }
        }
        for target in unreached {
            if let Some(source) = by_distance(store, target, sources).first() {
                self.link(store, source.node(), target, level);
            }
        }
    }
}

/// The `nodes` other than `origin`, nearest to it first.
fn by_distance(store: &Store, origin: u32, nodes: &[u32]) -> Vec<Near> {
    let target = store.view(origin);
    nodes.iter().for_each(|node| store.prefetch_code(*node));
    let mut sorted: Vec<_> = nodes
        .iter()
        .map(|node| Near::new(store.estimate(target, *node), *node))
        .collect();
    sorted.retain(|near| near.node() != origin);
    sorted.sort_unstable();
    sorted
}

/// Chooses up to `count` of the sorted candidates that lie in different directions.
fn choose_diverse(store: &Store, candidates: &[Near], count: usize, chosen: &mut Vec<u32>) {
    for candidate in candidates {
        if chosen.len() < count && !is_shadowed(store, *candidate, chosen) {
            chosen.push(candidate.node());
        }
    }
}

/// Whether a search would reach the candidate anyway, because one of the `linked` nodes is nearer to it.
fn is_shadowed(store: &Store, candidate: Near, linked: &[u32]) -> bool {
    let target = store.view(candidate.node());
    linked
        .iter()
        .any(|node| store.estimate(target, *node) < candidate.distance())
}
