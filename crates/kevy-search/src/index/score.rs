//! Scores the matches of a query, one term at a time.

use super::Statistics;
use super::inverted::Entry;
use super::proximity::Placement;
use super::select::Selector;
use crate::Result;
use crate::column::BATCH;
use crate::definition::Switch;
use crate::postings::Postings;
use crate::query::{Node, Terms};
use crate::words::named;
use roaring::RoaringBitmap;

/// The parameters of BM25. Redis's scores show that it has `K1` in single precision.
const K1: f64 = 1.2f32 as f64;
const B: f64 = 0.75;
/// The most matches whose terms are prefetched. Those of more would not stay in the cache.
const PREFETCHED_MATCHES: usize = 8192;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scorer {
    #[default]
    Bm25Standard,
    /// An older variant, which ignores the length of a document.
    Bm25,
    TfIdf,
    TfIdfDocNorm,
    DisMax,
    DocScore,
    /// Compares the payloads of the query and the document.
    Hamming,
}

const SCORERS: &[(&str, Scorer)] = &[
    ("BM25STD", Scorer::Bm25Standard),
    ("BM25", Scorer::Bm25),
    ("TFIDF", Scorer::TfIdf),
    ("TFIDF.DOCNORM", Scorer::TfIdfDocNorm),
    ("DISMAX", Scorer::DisMax),
    ("DOCSCORE", Scorer::DocScore),
    ("HAMMING", Scorer::Hamming),
];

impl Scorer {
    pub fn named(name: &[u8]) -> Option<Self> {
        named(SCORERS, name)
    }
}

struct Scoring<'a> {
    selector: &'a Selector<'a>,
    scorer: Scorer,
    statistics: &'a Statistics,
    /// The ids of the matching documents in ascending order. `norms` has the length normalization of each, for its term frequencies.
    ids: Vec<u32>,
    norms: Vec<f64>,
}

impl Selector<'_> {
    /// The scores of `matches`, in the order of their ids.
    pub(super) fn score(&self, matches: &RoaringBitmap, scorer: Scorer) -> Result<Vec<f64>> {
        let documents = &self.index.documents;
        let statistics = self.statistics.expect("scores follow the statistics");
        // Each match has an id, a norm and a sum.
        self.meter
            .allocate(matches.len() as usize * size_of::<(u32, f64, f64)>())?;
        if scorer == Scorer::DocScore {
            return Ok(matches.iter().map(|id| documents.score(id)).collect());
        }
        let ids: Vec<_> = matches.iter().collect();
        let norms = self.norms(&ids, scorer, statistics)?;
        let mut sums = vec![0.0; norms.len()];
        let scoring = Scoring {
            selector: self,
            scorer,
            statistics,
            ids,
            norms,
        };
        scoring.add(&self.query.root, matches, 1.0, &mut sums)?;
        if scorer == Scorer::DisMax {
            return Ok(sums);
        }
        if scorer != Scorer::Bm25Standard
            && let Node::And(children, _) | Node::Or(children) = &self.query.root
        {
            let mut placement = Placement::new(self, children.iter())?;
            for (sum, id) in sums.iter_mut().zip(matches) {
                *sum /= placement.penalty(id)?;
            }
        }
        let common = self.definition.common_score();
        for (sum, id) in sums.iter_mut().zip(&scoring.ids) {
            *sum *= common.unwrap_or_else(|| documents.score(*id));
        }
        Ok(sums)
    }

    fn norms(&self, ids: &[u32], scorer: Scorer, statistics: &Statistics) -> Result<Vec<f64>> {
        let definition = self.definition;
        let average = statistics.average_length(definition);
        let fields: Vec<_> = definition
            .text_fields()
            .map(|field| (self.inverted(field), definition.fields()[field].weight()))
            .collect();
        let weighted = |id, measure: fn(&Entry) -> usize| {
            fields
                .iter()
                .map(move |(field, weight)| weight * field.entry(id).map_or(0, measure) as f64)
        };
        let length = |id| weighted(id, |entry| entry.words() as usize).sum::<f64>();
        let norm = |id| match scorer {
            Scorer::Bm25Standard if average > 0.0 => K1 * (1.0 - B + B * length(id) / average),
            Scorer::Bm25Standard => K1,
            Scorer::Bm25 => K1 * average.midpoint(1.0),
            Scorer::TfIdf => weighted(id, |entry| entry.runs().map(<[_]>::len).fold(0, usize::max))
                .fold(1.0, f64::max),
            Scorer::TfIdfDocNorm => length(id).max(1.0),
            Scorer::DisMax | Scorer::DocScore | Scorer::Hamming => 1.0,
        };
        let mut norms = Vec::with_capacity(ids.len());
        for batch in ids.chunks(BATCH) {
            self.meter.spend(batch.len() * fields.len())?;
            for (field, _) in &fields {
                batch.iter().for_each(|id| field.prefetch_entry(*id));
            }
            // The frequencies are read next.
            for (field, _) in fields
                .iter()
                .take_while(|_| ids.len() <= PREFETCHED_MATCHES)
            {
                batch
                    .iter()
                    .filter_map(|id| field.entry(*id))
                    .for_each(Entry::prefetch_occurrences);
            }
            norms.extend(batch.iter().map(|id| norm(*id)));
        }
        Ok(norms)
    }
}

impl Scoring<'_> {
    /// Adds a query node's contribution to the scores in `sums`, for the documents that match it.
    fn add(
        &self,
        node: &Node,
        matches: &RoaringBitmap,
        weight: f64,
        sums: &mut [f64],
    ) -> Result<()> {
        let add_if_matching = |child: &Node, sums: &mut [f64]| {
            if let Node::Terms(leaf) = child {
                return self.add_terms(leaf, matches, weight, sums);
            }
            self.add(child, &self.selector.select(child, matches)?, weight, sums)
        };
        match node {
            Node::And(children, _) => children
                .iter()
                .try_for_each(|child| self.add(child, matches, weight, sums)),
            Node::Or(children) if self.scorer == Scorer::DisMax => {
                self.selector.meter.allocate(2 * size_of_val(sums))?;
                let before = sums.to_vec();
                children.iter().try_for_each(|child| {
                    let mut own = before.clone();
                    add_if_matching(child, &mut own)?;
                    sums.iter_mut()
                        .zip(own)
                        .for_each(|(sum, own)| *sum = sum.max(own));
                    self.selector.meter.spend(sums.len())
                })?;
                self.selector.meter.release(2 * size_of_val(sums));
                Ok(())
            }
            Node::Or(_) | Node::Optional(_) => node
                .children()
                .iter()
                .try_for_each(|child| add_if_matching(child, sums)),
            Node::Weighted(factor, child) => self.add(child, matches, weight * factor, sums),
            Node::Terms(leaf) => self.add_terms(leaf, matches, weight, sums),
            Node::All if self.selector.query.neighbours.is_none() => {
                self.add_frequencies(matches.iter(), weight, |_| 1.0, sums)
            }
            Node::Numeric(..) | Node::Geo(..) if self.scorer != Scorer::Bm25Standard => {
                self.add_frequencies(matches.iter(), weight, |_| 1.0, sums)
            }
            Node::Nothing
            | Node::All
            | Node::Not(_)
            | Node::Numeric(..)
            | Node::Geo(..)
            | Node::Shape(..)
            | Node::Missing(_)
            | Node::VectorRange(_) => Ok(()),
        }
    }

    fn add_terms(
        &self,
        leaf: &Terms,
        candidates: &RoaringBitmap,
        weight: f64,
        sums: &mut [f64],
    ) -> Result<()> {
        let selector = self.selector;
        let definition = selector.definition;
        let has_frequencies = leaf.is_text && !definition.has(Switch::NoFrequencies);
        // Terms are added in the order of their texts, so that every shard rounds a sum in the same way.
        let text = |(field, term): &(usize, u32)| selector.inverted(*field).text(*term);
        let mut terms = selector.expand(leaf)?;
        selector
            .meter
            .sort(&mut terms, &|a, b| text(a).cmp(text(b)).then(a.cmp(b)))?;
        for in_fields in terms.chunk_by(|a, b| text(a) == text(b)) {
            let in_field = |id, &(field, term): &(usize, u32)| {
                let count = selector
                    .inverted(field)
                    .entry(id)
                    .map_or(0, |entry| entry.occurrences_of(term).len());
                definition.fields()[field].weight() * count as f64
            };
            let frequency = |id| {
                if has_frequencies {
                    in_fields.iter().map(|term| in_field(id, term)).sum()
                } else {
                    1.0
                }
            };
            let rarity =
                self.inverse_frequency(self.statistics.frequency(leaf, text(&in_fields[0])));
            let postings = |(field, term): &(usize, u32)| selector.inverted(*field).postings(*term);
            selector.meter.spend(in_fields.len())?;
            if let [only] = in_fields
                && let Postings::List(ids) = postings(only)
            {
                let holders = ids.iter().copied().filter(|id| candidates.contains(*id));
                self.add_frequencies(holders, weight * rarity, frequency, sums)?;
                continue;
            }
            let mut holders = RoaringBitmap::new();
            (in_fields.iter()).for_each(|term| postings(term).select(candidates, &mut holders));
            self.add_frequencies(holders.iter(), weight * rarity, frequency, sums)?;
        }
        Ok(())
    }

    fn inverse_frequency(&self, holders: usize) -> f64 {
        let (all, holders) = (self.statistics.documents() as f64, holders.max(1) as f64);
        match self.scorer {
            Scorer::Bm25Standard => ((all - holders + 0.5) / (holders + 0.5)).ln_1p(),
            Scorer::Bm25 | Scorer::TfIdf | Scorer::TfIdfDocNorm => {
                (1.0 + (all + 1.0) / holders).log2().floor()
            }
            Scorer::DisMax | Scorer::DocScore | Scorer::Hamming => 1.0,
        }
    }

    fn add_frequencies(
        &self,
        holders: impl Iterator<Item = u32>,
        factor: f64,
        frequency: impl Fn(u32) -> f64,
        sums: &mut [f64],
    ) -> Result<()> {
        let mut position = 0;
        for id in holders {
            self.selector.meter.spend(1)?;
            if self.ids[position] != id {
                position += self.ids[position..].partition_point(|other| *other < id);
            }
            let (frequency, norm) = (frequency(id), self.norms[position]);
            sums[position] += factor
                * match self.scorer {
                    Scorer::Bm25Standard => frequency * (K1 + 1.0) / (frequency + norm),
                    Scorer::Bm25 => frequency / (frequency + norm),
                    Scorer::TfIdf
                    | Scorer::TfIdfDocNorm
                    | Scorer::DisMax
                    | Scorer::DocScore
                    | Scorer::Hamming => frequency / norm,
                };
            position += 1;
        }
        Ok(())
    }
}
