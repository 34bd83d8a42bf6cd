//! Checks the distances between a query's words in a document, for phrases, `SLOP` and `INORDER`. As in Redis, word positions continue
//! from one text field to the next.

use super::inverted::{Entry, Occurrence};
use super::select::Selector;
use crate::Result;
use crate::query::{Node, Proximity};
use roaring::RoaringBitmap;
use smallvec::SmallVec;

const PREFETCHED_DOCUMENTS: usize = 1024;

struct Operand {
    /// The field and the id of each term that this child of the intersection matches, in ascending order.
    terms: Vec<(usize, u32)>,
    /// Their sorted positions in the current document.
    positions: Vec<usize>,
}

pub(super) struct Placement<'a> {
    selector: &'a Selector<'a>,
    operands: Vec<Operand>,
    /// The first position of each field in the current document.
    starts: Vec<usize>,
}

impl<'a> Placement<'a> {
    pub(super) fn new<'n>(
        selector: &'a Selector<'a>,
        nodes: impl Iterator<Item = &'n Node>,
    ) -> Result<Self> {
        let mut operands = Vec::new();
        for node in nodes {
            let mut terms = Vec::new();
            for leaf in node
                .positive_terms()
                .into_iter()
                .filter(|leaf| leaf.is_text)
            {
                let expanded = selector.expand(leaf)?;
                selector.meter.allocate(size_of_val(&*expanded))?;
                terms.extend(expanded);
            }
            terms.sort_unstable();
            operands.push(Operand {
                terms,
                positions: Vec::new(),
            });
        }
        Ok(Self {
            selector,
            operands,
            starts: vec![0; selector.index.fields.len()],
        })
    }

    /// Starts loading the words of the first documents, so that the cache misses overlap.
    pub(super) fn prefetch(&self, ids: &RoaringBitmap) {
        let first = || ids.iter().take(PREFETCHED_DOCUMENTS);
        for inverted in
            (self.selector.definition.text_fields()).map(|field| self.selector.inverted(field))
        {
            first().for_each(|id| inverted.prefetch_entry(id));
            first()
                .filter_map(|id| inverted.entry(id))
                .for_each(Entry::prefetch_occurrences);
        }
    }

    /// The word positions in document `id` of each operand of the intersection. Operands that do not occur are left out.
    fn locate(&mut self, id: u32) -> Result<SmallVec<[&[usize]; 4]>> {
        let mut start = 0;
        for field in self.selector.definition.text_fields() {
            self.starts[field] = start;
            start += self
                .selector
                .inverted(field)
                .entry(id)
                .map_or(0, |entry| entry.end() as usize);
        }
        for Operand { terms, positions } in &mut self.operands {
            positions.clear();
            let mut rest = &terms[..];
            while let [(field, _), ..] = *rest {
                let (in_field, later) =
                    rest.split_at(rest.partition_point(|(other, _)| *other == field));
                rest = later;
                let Some(entry) = self.selector.inverted(field).entry(id) else {
                    continue;
                };
                let capacity = positions.capacity();
                let add = |run: &[Occurrence]| {
                    positions.extend(
                        run.iter()
                            .map(|occurrence| self.starts[field] + occurrence.position as usize),
                    );
                };
                // A prefix can match far more terms than the document has, so the shorter list is looked up in the longer one.
                if in_field.len() <= entry.words() as usize {
                    in_field
                        .iter()
                        .map(|(_, term)| entry.occurrences_of(*term))
                        .for_each(add);
                } else {
                    entry
                        .runs()
                        .filter(|run| in_field.binary_search(&(field, run[0].term)).is_ok())
                        .for_each(add);
                }
                self.selector
                    .meter
                    .spend(in_field.len().min(entry.words() as usize))?;
                self.selector
                    .meter
                    .allocate((positions.capacity() - capacity) * size_of::<usize>())?;
            }
            self.selector.meter.spend(positions.len())?;
            positions.sort_unstable();
        }
        Ok(self
            .operands
            .iter()
            .map(|operand| &operand.positions[..])
            .filter(|positions| !positions.is_empty())
            .collect())
    }

    pub(super) fn satisfies(&mut self, id: u32, proximity: Proximity) -> Result<bool> {
        let meter = self.selector.meter;
        let lists = self.locate(id)?;
        if lists.len() < 2 {
            return Ok(true);
        }
        let longest_span = proximity
            .slop
            .unwrap_or(usize::MAX)
            .saturating_add(lists.len() - 1);
        // From a given start, the shortest span takes the earliest possible position of each operand.
        let openers = if proximity.is_ordered {
            &lists[..1]
        } else {
            &lists[..]
        };
        for &start in openers.iter().copied().flatten() {
            meter.spend(lists.len())?;
            let end = if proximity.is_ordered {
                lists[1..]
                    .iter()
                    .try_fold(start, |end, list| first_from(list, end + 1))
            } else {
                lists
                    .iter()
                    .try_fold(start, |end, list| Some(end.max(first_from(list, start)?)))
            };
            if end.is_some_and(|end| end - start <= longest_span) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The divisor by which `TFIDF` and `BM25` penalize words that are far apart: the Euclidean norm of the smallest gaps between
    /// neighbouring operands, rounded down.
    pub(super) fn penalty(&mut self, id: u32) -> Result<f64> {
        let gap = |from: &[usize], to| {
            from.iter()
                .filter_map(|start| Some(first_from(to, *start)? - start))
                .min()
                .unwrap_or(usize::MAX)
        };
        let lists = self.locate(id)?;
        let squares = lists
            .windows(2)
            .map(|pair| (gap(pair[0], pair[1]).min(gap(pair[1], pair[0])) as f64).powi(2));
        Ok(squares.sum::<f64>().sqrt().floor().max(1.0))
    }
}

fn first_from(positions: &[usize], start: usize) -> Option<usize> {
    positions
        .get(positions.partition_point(|position| *position < start))
        .copied()
}
