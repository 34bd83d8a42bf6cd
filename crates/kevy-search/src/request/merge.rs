//! Combines what the shards have found.

use super::{Command, Hit, Part, Rank, Request};
use crate::Result;
use crate::aggregate::{Groups, Pipeline, Rows};
use crate::answer::{Answer, Body, Table};
use crate::cursors::{Continuation, CursorOptions, Member};
use crate::index::Statistics;
use crate::meter::Meter;
use crate::value::Value;
use std::cmp::Ordering;
use std::mem::take;
use std::sync::Arc;

impl Request {
    #[inline]
    pub(super) fn compare(&self, a: &Hit, b: &Hit) -> Ordering {
        (self.compare_ranks(&a.rank, &b.rank)).then_with(|| self.compare_keys(&a.key, &b.key))
    }

    #[inline]
    pub(super) fn compare_keys(&self, a: &[u8], b: &[u8]) -> Ordering {
        if self.order.is_descending {
            b.cmp(a)
        } else {
            a.cmp(b)
        }
    }

    #[inline]
    pub(super) fn compare_ranks(&self, a: &Rank, b: &Rank) -> Ordering {
        let first = if self.order.key.is_some() {
            a.value.sort_order(&b.value, self.order.is_descending)
        } else if let Some(pipeline) = self.streamed() {
            pipeline.compare(&a.value, &b.value)
        } else if self.is_ordered_by_score() {
            b.score.total_cmp(&a.score)
        } else {
            Ordering::Equal
        };
        first.then(a.distance.total_cmp(&b.distance))
    }

    /// Whether the shards know which of their matches are hits. For `KNN` and `FT.HYBRID`, only the merge does.
    fn is_arranged_by_shards(&self) -> bool {
        self.query.neighbours.is_none() && self.hybrid.is_none()
    }

    /// Whether some hits of `part` still need fields of their documents.
    pub fn lacks_rows(&self, part: &Part) -> bool {
        part.loaded < part.hits.len() && self.projection.reads_content()
    }

    /// Drops the hits that are outside of `LIMIT`, and sets aside those that a cursor returns later, so that they need not be loaded.
    /// `parts` must have the results of all shards.
    pub fn trim(&self, parts: &mut [Part], is_late: &dyn Fn() -> bool) -> Result<()> {
        let first_batch = if let Command::Aggregate(pipeline) = &self.command
            && pipeline.keeps_all_hits()
            && self.query.vectors.is_empty()
        {
            pipeline.cursor().map(CursorOptions::batch_rows)
        } else {
            None
        };
        if self.page == (0..usize::MAX) && self.is_arranged_by_shards() && first_batch.is_none() {
            return Ok(());
        }
        let mut hits = self.take_page(parts, &self.meter(is_late))?;
        for hit in hits.drain(..hits.len().min(first_batch.unwrap_or(usize::MAX))) {
            parts[usize::from(hit.shard)].hits.push(hit);
        }
        parts[0].later = hits;
        Ok(())
    }

    /// Takes all shards' hits, and returns those within `LIMIT` in sorted order.
    fn take_page(&self, parts: &mut [Part], meter: &Meter<'_>) -> Result<Vec<Hit>> {
        let mut hits = Vec::with_capacity(parts.iter().map(|part| part.hits.len()).sum());
        let skipped = if parts.iter().any(|part| part.is_trimmed) {
            0
        } else {
            self.page.start
        };
        for (shard, part) in (0..).zip(parts) {
            meter.spend(part.hits.len())?;
            hits.extend(
                take(&mut part.hits)
                    .into_iter()
                    .map(|hit| Hit { shard, ..hit }),
            );
            part.is_trimmed = true;
        }
        if let Some(hybrid) = &self.hybrid {
            return hybrid.fuse(&mut hits, meter).map(|()| hits);
        }
        if let Some(count) = self.query.neighbours.filter(|count| *count < hits.len()) {
            hits.select_nth_unstable_by(count, |a, b| {
                (a.rank.distance.total_cmp(&b.rank.distance)).then_with(|| a.key.cmp(&b.key))
            });
            hits.truncate(count);
        }
        meter.sort(&mut hits, &|a, b| self.compare(a, b))?;
        hits.drain(..skipped.min(hits.len()));
        hits.truncate(self.page.len());
        Ok(hits)
    }

    /// Applies `HIGHLIGHT` and `SUMMARIZE` to one shard's hits.
    pub(crate) fn make_excerpts(&self, part: &mut Part, meter: &Meter<'_>) -> Result<()> {
        let Command::Search(_, excerpts) = &self.command else {
            return Ok(());
        };
        for field in excerpts.fields() {
            let mut terms = self.query.root.positive_terms();
            terms.retain(|terms| terms.fields.contains(&field));
            let (path, language) = (
                self.definition.fields()[field].path(),
                self.definition.language(),
            );
            let rows = part
                .hits
                .iter_mut()
                .filter_map(|hit| hit.row.as_deref_mut());
            for value in rows.flat_map(|row| self.projection.values_from(path, row)) {
                if let Value::Text(text) = value {
                    let excerpt =
                        meter.briefly(|| excerpts.rewrite(field, text, &terms, language, meter))?;
                    meter.allocate(excerpt.len().saturating_sub(text.len()))?;
                    *text = excerpt.into();
                }
            }
        }
        Ok(())
    }

    pub fn merge(&self, mut parts: Vec<Part>, is_late: &dyn Fn() -> bool) -> Result<Answer> {
        let meter = self.meter(is_late);
        let total = parts
            .iter()
            .map(|part| part.total)
            .sum::<usize>()
            .min(self.query.neighbours.unwrap_or(usize::MAX));
        let hits = self.take_page(&mut parts, &meter)?;
        let mut statistics = Statistics::default();
        for part in &mut parts {
            meter.spend(part.statistics.len())?;
            statistics.add(take(&mut part.statistics));
        }
        let projection = self.projection.clone();
        meter.allocate(hits.len() * projection.name_bytes())?;
        let body = match &self.command {
            Command::Search(layout, _) => Body::Search {
                total,
                hits,
                layout: *layout,
                projection,
            },
            Command::Aggregate(pipeline) => {
                let total = self.hybrid().map_or(total, |_| hits.len());
                self.aggregate_parts(pipeline, (parts, hits, total), &meter)?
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
                    .try_for_each(|position| meter.allocate(hits[*position].row().heap_bytes()))?;
                Body::Documents {
                    hits,
                    positions,
                    is_multiple: *is_multiple,
                }
            }
        };
        Ok(Answer::new(body, Arc::clone(&self.account)))
    }

    /// Runs the rest of an aggregation on the groups of `parts`, or on their sorted `hits`.
    fn aggregate_parts(
        &self,
        pipeline: &Arc<Pipeline>,
        (mut parts, hits, total): (Vec<Part>, Vec<Hit>, usize),
        meter: &Meter<'_>,
    ) -> Result<Body> {
        let later = parts.first_mut().map(|first| take(&mut first.later));
        let has_members = pipeline.cursor().is_some() && !pipeline.has_groups();
        let mut members = Vec::new();
        let mut rows = if let Some(grouping) = self.streamed().and_then(Pipeline::first_grouping) {
            let mut groups = Groups::default();
            (parts.into_iter())
                .try_for_each(|part| grouping.merge(&mut groups, part.groups, meter))?;
            pipeline.finish_groups(groups, meter)?
        } else {
            let mut list = Vec::with_capacity(hits.len());
            for (position, hit) in hits.into_iter().enumerate() {
                meter.allocate(size_of::<(usize, crate::row::Row)>())?;
                let mut row = hit.row.map(|row| *row).unwrap_or_default();
                if let Some(hybrid) = &self.hybrid {
                    hybrid.show_scores(&hit.rank, &mut row.values);
                }
                if has_members {
                    let measures = self
                        .projection
                        .measures()
                        .map(|slot| row.values[slot].number());
                    members.push(Some(Member::new(hit.key, measures.collect())));
                }
                list.push((position, row));
            }
            pipeline.finish_hits(Rows { list, total }, self.is_arranged_by_shards(), meter)?
        };
        let continuation = (pipeline.cursor().zip(self.text.clone())).map(|(options, text)| {
            // Only the first batch of documents stays loaded.
            let kept = if has_members {
                options.batch_rows()
            } else {
                usize::MAX
            };
            let loaded = rows.list.drain(kept.min(rows.list.len())..);
            let unloaded = later.into_iter().flatten().map(|hit| {
                let scores = self.projection.measures().map(|_| Some(hit.rank.score));
                Member::new(hit.key, scores.collect())
            });
            let members = loaded
                .filter_map(|(position, _)| members[position].take())
                .chain(unloaded);
            let source = (
                Arc::clone(&self.definition),
                Arc::clone(&self.projection),
                Arc::clone(pipeline),
            );
            Box::new(Continuation::new(
                options,
                members.collect(),
                source,
                (text, self.timeout_ms),
            ))
        });
        meter.allocate(rows.list.len() * pipeline.output().name_bytes())?;
        let table = Table {
            total: rows.total,
            rows: rows.list.into_iter().map(|(_, row)| row).collect(),
            projection: Arc::clone(pipeline.output()),
        };
        Ok(match self.hybrid {
            Some(_) => Body::Fused(table),
            None => Body::Table(table, continuation),
        })
    }
}
