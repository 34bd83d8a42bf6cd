//! Combines what the shards have found.

use super::{Command, Request};
use crate::Result;
use crate::answer::{Answer, Body};
use crate::index::{Statistics, Unranked};
use crate::limits::Meter;
use crate::row::Row;
use crate::value::Value;
use std::cmp::Ordering;
use std::sync::Arc;

/// One shard's share of an answer.
#[derive(Debug, Default)]
pub struct Part {
    /// The number of matches, of which `hits` are the best.
    pub(crate) total: usize,
    pub(crate) hits: Vec<Hit>,
    /// The terms found for `FT.TAGVALS` or `FT.SPELLCHECK`. It is empty for other commands.
    pub(crate) statistics: Statistics,
    /// Whether `hits` has been reduced to those on the page.
    pub(crate) is_trimmed: bool,
    pub(crate) unranked: Vec<Unranked>,
    /// How many of the first hits have their rows, and the size of those.
    pub(crate) loaded: usize,
    pub(crate) loaded_bytes: usize,
}

impl Part {
    /// Whether the hits are known. Otherwise documents must be read to choose them.
    pub fn is_ranked(&self) -> bool {
        self.unranked.is_empty()
    }

    /// The number of rows and terms that the merge has to go through.
    pub fn size(&self) -> usize {
        self.hits.len() + self.statistics.terms().count()
    }
}

#[derive(Debug)]
pub(crate) struct Hit {
    pub(crate) key: Arc<[u8]>,
    /// The document's id in its layer, and the position of that layer in the shard's index.
    pub(crate) id: u32,
    pub(crate) layer: u32,
    pub(crate) rank: Rank,
    pub(crate) row: Row,
}

/// The values by which results are sorted. The key breaks ties.
#[derive(Debug)]
pub(crate) struct Rank {
    /// The value of `SORTBY`.
    pub(crate) value: Value,
    pub(crate) score: f64,
    /// The distance of `KNN`.
    pub(crate) distance: f64,
}

impl Request {
    /// The order of two matches, given their ranks and keys.
    #[inline]
    pub(crate) fn compare(
        &self,
        (a, a_key): (&Rank, &[u8]),
        (b, b_key): (&Rank, &[u8]),
    ) -> Ordering {
        let first = if self.order.key.is_some() {
            a.value.sort_order(&b.value, self.order.is_descending)
        } else if self.is_ordered_by_score() {
            b.score.total_cmp(&a.score)
        } else {
            Ordering::Equal
        };
        first.then(a.distance.total_cmp(&b.distance)).then_with(|| {
            if self.order.is_descending {
                b_key.cmp(a_key)
            } else {
                a_key.cmp(b_key)
            }
        })
    }

    /// Whether some hits of `part` still need fields of their documents.
    pub fn lacks_rows(&self, part: &Part) -> bool {
        self.projection.reads_content() && part.loaded < part.hits.len()
    }

    /// Drops the hits that are outside of `LIMIT`, so that they need not be loaded. `parts` must have the results of all shards.
    pub fn trim(&self, parts: &mut [Part]) {
        if self.page == (0..usize::MAX) && self.query.neighbours.is_none() {
            return;
        }
        for (origin, hit) in self.take_page(parts) {
            parts[origin].hits.push(hit);
        }
    }

    /// Takes all shards' hits, and returns those within `LIMIT` in sorted order, each with the index in `parts` that it came from.
    fn take_page(&self, parts: &mut [Part]) -> Vec<(usize, Hit)> {
        let mut hits = Vec::with_capacity(parts.iter().map(|part| part.hits.len()).sum());
        let skipped = if parts.iter().any(|part| part.is_trimmed) {
            0
        } else {
            self.page.start
        };
        for (origin, part) in parts.iter_mut().enumerate() {
            hits.extend(part.hits.drain(..).map(|hit| (origin, hit)));
            part.is_trimmed = true;
        }
        if let Some(count) = self.query.neighbours.filter(|count| *count < hits.len()) {
            hits.select_nth_unstable_by(count, |(_, a), (_, b)| {
                a.rank
                    .distance
                    .total_cmp(&b.rank.distance)
                    .then_with(|| a.key.cmp(&b.key))
            });
            hits.truncate(count);
        }
        hits.sort_unstable_by(|(_, a), (_, b)| self.compare((&a.rank, &a.key), (&b.rank, &b.key)));
        hits.drain(..skipped.min(hits.len()));
        hits.truncate(self.page.len());
        hits
    }

    /// Applies `HIGHLIGHT` and `SUMMARIZE`, or the leading `APPLY` and `FILTER` steps, to one shard's hits. With `KNN`, those steps run
    /// only after the merge has chosen the nearest hits.
    pub(crate) fn process_part(&self, part: &mut Part, meter: &Meter<'_>) -> Result<()> {
        if let Command::Search(_, excerpts) = &self.command {
            for field in excerpts.fields() {
                let mut terms = self.query.root.positive_terms();
                terms.retain(|terms| terms.fields.contains(&field));
                let path = self.definition.fields()[field].path();
                for value in part
                    .hits
                    .iter_mut()
                    .flat_map(|hit| self.projection.values_from(path, &mut hit.row))
                {
                    if let Value::Text(text) = value {
                        *text = excerpts
                            .rewrite(field, text, &terms, self.definition.language(), meter)?
                            .into();
                    }
                }
            }
        }
        if let Command::Aggregate(pipeline) = &self.command
            && self.query.neighbours.is_none()
        {
            pipeline.run_first_stages(part, meter)?;
        }
        Ok(())
    }

    pub fn merge(&self, mut parts: Vec<Part>, is_late: &dyn Fn() -> bool) -> Result<Answer> {
        let meter = Meter::new(is_late);
        let total = parts
            .iter()
            .map(|part| part.total)
            .sum::<usize>()
            .min(self.query.neighbours.unwrap_or(usize::MAX));
        let hits: Vec<_> = self
            .take_page(&mut parts)
            .into_iter()
            .map(|(_, hit)| hit)
            .collect();
        let mut statistics = Statistics::default();
        parts
            .iter()
            .for_each(|part| statistics.add(&part.statistics));
        let projection = self.projection.clone();
        meter.allocate(hits.len() * projection.name_bytes())?;
        Ok(Answer::new(match &self.command {
            Command::Search(layout, _) => Body::Search {
                total,
                hits,
                layout: *layout,
                projection,
            },
            Command::Aggregate(pipeline) => {
                let mut all = Part {
                    total,
                    hits,
                    ..Part::default()
                };
                if self.query.neighbours.is_some() {
                    pipeline.run_first_stages(&mut all, &meter)?;
                }
                Body::Table(pipeline.run_other_stages(all, &meter)?)
            }
            Command::Explain(query) => Body::Text(query.explain(&self.definition, &meter)?),
            Command::TagValues => Body::Tags(statistics),
            Command::SpellCheck(spelling) => {
                Body::Corrections(spelling.correct(&statistics, &meter)?)
            }
            Command::Get { is_multiple } => {
                let positions: Vec<_> = self
                    .keys
                    .iter()
                    .flatten()
                    .map(|key| hits.binary_search_by(|hit| hit.key[..].cmp(key)).ok())
                    .collect();
                positions
                    .iter()
                    .flatten()
                    .try_for_each(|position| meter.allocate(hits[*position].row.heap_bytes()))?;
                Body::Documents {
                    hits,
                    positions,
                    is_multiple: *is_multiple,
                }
            }
        }))
    }
}
