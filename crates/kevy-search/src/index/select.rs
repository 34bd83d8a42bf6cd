//! Finds the documents that match a query.
//!
//! Each node is evaluated among *candidates*. An intersection starts with its rarest child and hands the matches
//! on as candidates, so its time follows that child and not the size of the index.

use super::Statistics;
use super::inverted::Inverted;
use super::layer::Layer;
use super::ordered::{bitmap_of, range_of};
use super::proximity::Placement;
use crate::Result;
use crate::definition::Definition;
use crate::meter::Meter;
use crate::postings::Postings;
use crate::query::{Matcher, Node, Proximity, Query, Terms, VectorClause};
use crate::request::Request;
use crate::vector::Probe;
use kevy_proto::rng::Rng;
use roaring::RoaringBitmap;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// To find the rarest child of an intersection, each child's matches are counted up to this limit, which grows if all reach it.
const FIRST_COUNT_LIMIT: usize = 32;
/// The documents on which the filter of `KNN` is tried, to estimate the share that it accepts.
const SAMPLED_DOCUMENTS: usize = 48;
const MAX_OVERSAMPLING: usize = 10;
/// `KNN` filters after the search only if the index has this many documents per wanted neighbour. Otherwise filtering first is cheap.
const OVERSAMPLED_DOCUMENTS_PER_NEIGHBOUR: usize = 200;

/// One query on one layer of an index.
pub(super) struct Selector<'a> {
    pub(super) index: &'a Layer,
    pub(super) query: &'a Query,
    /// The request's definition, which tells the fields that are ready.
    pub(super) definition: &'a Definition,
    /// The counts of all shards, once they are known.
    pub(super) statistics: Option<&'a Statistics>,
    pub(super) meter: &'a Meter<'a>,
    /// The terms that each pattern and fuzzy word has matched, by the address of its node. Scores and phrases need them again.
    expansions: RefCell<BTreeMap<*const Terms, Expansion>>,
}

/// The field and the id of each term that matches, in the order of the fields.
type Expansion = SmallVec<[(usize, u32); 4]>;

impl<'a> Selector<'a> {
    pub(super) fn new(
        index: &'a Layer,
        request: &'a Request,
        statistics: Option<&'a Statistics>,
        meter: &'a Meter<'a>,
    ) -> Self {
        Self {
            index,
            query: request.query(),
            definition: request.definition(),
            statistics,
            meter,
            expansions: RefCell::default(),
        }
    }

    /// The candidates that match the query, apart from its `KNN` clause.
    pub(super) fn matches<'c>(
        &self,
        candidates: &'c RoaringBitmap,
    ) -> Result<Cow<'c, RoaringBitmap>> {
        if matches!(self.query.root, Node::All) {
            return Ok(Cow::Borrowed(candidates));
        }
        self.select(&self.query.root, candidates).map(Cow::Owned)
    }

    /// At least the `count` nearest matches, with their distances.
    pub(super) fn nearest(
        &self,
        clause: &VectorClause,
        count: usize,
        candidates: &RoaringBitmap,
    ) -> Result<Vec<(f64, u32)>> {
        // Listing a wide range takes much longer than a graph search. If the filter accepts a good share of the
        // documents, it is quicker to search for more neighbours and test only those.
        if let Some(factor) = self.oversampling(count, candidates)? {
            let mut nearest = self
                .probe(clause, candidates)
                .widened(factor)
                .nearest(count * factor)?;
            let accepted = self.select(
                &self.query.root,
                &nearest.iter().map(|(_, id)| *id).collect(),
            )?;
            nearest.retain(|(_, id)| accepted.contains(*id));
            if nearest.len() >= count {
                return Ok(nearest);
            }
        }
        self.probe(clause, &*self.matches(candidates)?)
            .nearest(count)
    }

    /// The factor by which `KNN` should fetch more neighbours in order to filter them afterwards. A sample of the documents decides.
    /// Returns `None` if it is better to filter first.
    fn oversampling(&self, count: usize, candidates: &RoaringBitmap) -> Result<Option<usize>> {
        if !self.query.root.has_ranges()
            || candidates.len() < (count * OVERSAMPLED_DOCUMENTS_PER_NEIGHBOUR) as u64
        {
            return Ok(None);
        }
        let (end, mut rng) = (
            candidates.max().map_or(1, |id| u64::from(id) + 1),
            Rng::from_seed(0),
        );
        let sample = (0..SAMPLED_DOCUMENTS)
            .map(|_| rng.below(end) as u32)
            .collect::<RoaringBitmap>()
            & candidates;
        let accepted = self.select(&self.query.root, &sample)?.len();
        Ok((2 * sample.len() as usize)
            .checked_div(accepted as usize)
            .filter(|factor| *factor <= MAX_OVERSAMPLING))
    }

    pub(super) fn select(&self, node: &Node, candidates: &RoaringBitmap) -> Result<RoaringBitmap> {
        let fields = &self.index.fields;
        let mut found = RoaringBitmap::new();
        match node {
            _ if candidates.is_empty() => {}
            Node::Nothing => {}
            Node::All | Node::Optional(_) => found.clone_from(candidates),
            Node::And(children, proximity) => {
                found = self.intersect(children, *proximity, candidates)?;
            }
            Node::Or(children) => {
                for child in children {
                    found |= self.select(child, candidates)?;
                }
            }
            Node::Not(child) => found = candidates - self.select(child, candidates)?,
            Node::Weighted(_, child) => found = self.select(child, candidates)?,
            Node::Terms(terms) => {
                // Most terms are rare. Their documents are collected first, since a bitmap is slow to insert into out of order.
                let mut rare = Vec::new();
                for (field, term) in self.expand(terms)? {
                    let postings = self.inverted(field).postings(term);
                    self.meter.spend(1 + postings.len() / 64)?;
                    match postings {
                        Postings::List(ids) => rare.extend_from_slice(ids),
                        Postings::Bitmap(..) => postings.select(candidates, &mut found),
                    }
                }
                if !rare.is_empty() {
                    rare.retain(|id| candidates.contains(*id));
                    found |= bitmap_of(rare);
                }
            }
            Node::Numeric(field, interval) => {
                let ranges = [range_of(interval)];
                found = fields[*field].ordered().select(
                    &ranges,
                    &|key| ranges[0].contains(&key),
                    candidates,
                    self.meter,
                )?;
            }
            Node::Geo(field, circle) => {
                found = fields[*field].ordered().select(
                    &circle.ranges(),
                    &|key| circle.contains(key),
                    candidates,
                    self.meter,
                )?;
            }
            Node::Shape(field, relation, other) => {
                let relates = &mut |id| {
                    fields[*field].shape(id).map_or(Ok(false), |shape| {
                        shape.relates(*relation, other, self.meter)
                    })
                };
                found = self.filter(candidates, relates)?;
            }
            Node::Missing(field) => fields[*field].missing().select(candidates, &mut found),
            Node::VectorRange(clause) => {
                let clause = &self.query.vectors[*clause];
                found = self.probe(clause, candidates).within(clause.radius)?;
            }
        }
        self.meter.spend(1 + found.len() as usize / 64)?;
        Ok(found)
    }

    fn filter(
        &self,
        candidates: &RoaringBitmap,
        accepts: &mut dyn FnMut(u32) -> Result<bool>,
    ) -> Result<RoaringBitmap> {
        let mut found = RoaringBitmap::new();
        for id in candidates {
            self.meter.spend(1)?;
            if accepts(id)? {
                found.insert(id);
            }
        }
        Ok(found)
    }

    fn intersect(
        &self,
        children: &[Node],
        proximity: Proximity,
        candidates: &RoaringBitmap,
    ) -> Result<RoaringBitmap> {
        // Counting a range walks it, so no child is counted much further than the rarest one.
        let mut counted: SmallVec<[_; 4]> =
            children.iter().map(|child| (usize::MAX, child)).collect();
        let mut limit = FIRST_COUNT_LIMIT;
        loop {
            for (count, child) in &mut counted {
                *count = self.count(child, limit)?;
            }
            counted.sort_by_key(|(count, _)| *count);
            if counted[0].0 < limit || limit as u64 >= candidates.len() / 8 {
                break;
            }
            limit *= 8;
        }
        let mut found = self.select(counted[0].1, candidates)?;
        for (_, child) in &counted[1..] {
            found = self.select(child, &found)?;
        }
        if proximity.is_free() {
            return Ok(found);
        }
        let mut placement = Placement::new(
            self,
            children
                .iter()
                .filter(|child| !matches!(child, Node::Optional(_))),
        )?;
        placement.prefetch(&found);
        self.filter(&found, &mut |id| placement.satisfies(id, proximity))
    }

    /// Estimates a node's matches, to order the children of an intersection. Ranges are counted only up to `limit`. Nodes that are
    /// costly to evaluate get a high estimate, so that they run last.
    fn count(&self, node: &Node, limit: usize) -> Result<usize> {
        let (fields, all) = (&self.index.fields, self.index.len());
        let walk = |field: usize, ranges: &[_]| {
            let count = fields[field].ordered().entries(ranges).take(limit).count();
            self.meter
                .spend(ranges.len() + count)
                .map(|()| if count < limit { count } else { all })
        };
        let mut children = node.children().iter().map(|child| self.count(child, limit));
        match node {
            Node::Nothing => Ok(0),
            Node::And(..) => children.try_fold(usize::MAX, |least, count| Ok(least.min(count?))),
            Node::Or(_) | Node::Weighted(..) => children.sum(),
            Node::Terms(
                terms @ Terms {
                    matcher: Matcher::Word(..),
                    ..
                },
            ) => Ok(self
                .expand(terms)?
                .iter()
                .map(|(field, term)| self.inverted(*field).postings(*term).len())
                .sum()),
            Node::Terms(_) => Ok(all / 2),
            Node::Numeric(field, interval) => walk(*field, &[range_of(interval)]),
            Node::Geo(field, circle) => walk(*field, &circle.ranges()),
            Node::Missing(field) => Ok(fields[*field].missing().len()),
            Node::All | Node::Optional(_) | Node::Not(_) => Ok(all + 1),
            Node::Shape(..) | Node::VectorRange(_) => Ok(all + 2),
        }
    }

    pub(super) fn expand(&self, terms: &Terms) -> Result<Expansion> {
        let is_word = matches!(terms.matcher, Matcher::Word(..));
        if !is_word && let Some(known) = self.expansions.borrow().get(&std::ptr::from_ref(terms)) {
            self.meter.spend(1 + known.len() / 16)?;
            return Ok(known.clone());
        }
        let (mut found, similar) = (
            Expansion::new(),
            self.statistics.and_then(|all| all.similar(&terms.matcher)),
        );
        for &field in &*terms.fields {
            let inverted = self.inverted(field);
            self.meter
                .spend(1 + similar.map_or(0, std::collections::BTreeSet::len))?;
            if let Some(similar) = similar {
                found.extend(
                    similar
                        .iter()
                        .filter_map(|text| Some((field, inverted.find(text)?))),
                );
            } else {
                let matching = inverted.matching(&terms.matcher, terms.is_text, self.meter)?;
                found.extend(matching.into_iter().map(|term| (field, term)));
            }
        }
        if !is_word {
            self.meter.allocate(size_of_val(&*found))?;
            self.expansions.borrow_mut().insert(terms, found.clone());
        }
        Ok(found)
    }

    pub(super) fn inverted(&self, field: usize) -> &'a Inverted {
        self.index.fields[field].inverted()
    }

    fn probe(&self, clause: &'a VectorClause, candidates: &'a RoaringBitmap) -> Probe<'a> {
        Probe {
            vectors: self.index.fields[clause.field]
                .vectors()
                .expect("the parser checks the field's type"),
            target: &clause.target,
            tuning: clause.tuning,
            filter: (candidates.len() < self.index.len() as u64).then_some(candidates),
            meter: self.meter,
        }
    }
}
