//! The steps of a request that run on each shard.

use super::layer::Layer;
use super::ordered::number_of;
use super::select::Selector;
use super::{Index, Scorer, Statistics};
use crate::Result;
use crate::content::Env;
use crate::definition::{FieldKind, Flag};
use crate::limits::Meter;
use crate::request::{Hit, Part, Rank, Request, SortKey};
use crate::row::{Measure, Row};
use crate::value::Value;
use kevy_proto::resp::ErrorReply;
use roaring::RoaringBitmap;
use std::borrow::Cow;
use std::sync::Arc;

/// `shortlist` finds the first results by walking a sorted index, if that is expected to be this many times cheaper than ranking all
/// matches.
const ORDERED_WALK_GAIN: usize = 2;
/// How many keys ahead the ranking loop prefetches. Without scores, it spends its time on comparing keys.
const KEYS_AHEAD: usize = 4;
/// How many documents one step of [`Index::read_step`] ranks, and about how many bytes of rows it loads.
const RANKED_PER_STEP: usize = 512;
const LOADED_BYTES_PER_STEP: usize = 64 * 1024;

/// The matches of one layer whose order depends on fields that must be read from the documents.
#[derive(Debug)]
pub(crate) struct Unranked {
    layer: usize,
    ids: RoaringBitmap,
    /// Each has an item for every id, or is empty.
    scores: Vec<f64>,
    distances: Vec<f64>,
    wanted: usize,
}

impl Index {
    pub fn add_statistics(
        &self,
        request: &Request,
        env: &Env<'_>,
        statistics: &mut Statistics,
    ) -> Result<()> {
        let meter = Meter::new(env.is_late);
        for slot in &self.layers {
            let selector = slot.layer.selector(request, &meter)?;
            statistics.add(&selector.statistics(&slot.live(env.now_ms))?);
        }
        Ok(())
    }

    /// Counts the matches, and finds those that may be in the answer.
    pub fn search(
        &self,
        request: &Request,
        statistics: &Statistics,
        env: &Env<'_>,
    ) -> Result<Part> {
        let mut part = self.find(request, statistics, env)?;
        while !part.is_ranked() {
            self.rank(request, &mut part, env, usize::MAX)?;
        }
        Ok(part)
    }

    /// Like [`Index::search`], but reads no document. The part may therefore not be [ranked](Part::is_ranked) yet.
    pub fn find(&self, request: &Request, statistics: &Statistics, env: &Env<'_>) -> Result<Part> {
        let (meter, mut part) = (Meter::new(env.is_late), Part::default());
        for (layer, slot) in self.layers.iter().enumerate() {
            let selector = slot.layer.selector(request, &meter)?;
            let mut live = slot.live(env.now_ms);
            if request.is_about_terms() {
                part.statistics.add(&selector.statistics(&live)?);
                continue;
            }
            if let Some(keys) = request.keys() {
                let ids = keys.iter().filter_map(|key| slot.id(key));
                live = Cow::Owned(ids.filter(|id| live.contains(*id)).collect());
            }
            let ranker = Ranker {
                selector: &selector,
                layer,
                request,
                env,
            };
            ranker.find(&live, statistics, &mut part)?;
        }
        Ok(part)
    }

    /// Ranks up to `most` of the part's unranked matches.
    fn rank(&self, request: &Request, part: &mut Part, env: &Env<'_>, most: usize) -> Result<()> {
        let rest = part.unranked.last_mut().expect("the part is not ranked");
        // The last matches are taken, so that the vectors need not be shifted.
        let kept = (rest.ids.len() as usize).saturating_sub(most);
        let ids = if kept == 0 {
            std::mem::take(&mut rest.ids)
        } else {
            let ids = rest.ids.iter().rev().take(most).collect();
            rest.ids -= &ids;
            ids
        };
        let [scores, distances] = [&mut rest.scores, &mut rest.distances]
            .map(|numbers| numbers.split_off(kept.min(numbers.len())));
        let (meter, wanted) = (Meter::new(env.is_late), rest.wanted);
        let ranker = Ranker {
            selector: &self.layers[rest.layer].layer.selector(request, &meter)?,
            layer: rest.layer,
            request,
            env,
        };
        part.hits
            .append(&mut ranker.best(&ids, (&scores, &distances), wanted)?);
        part.unranked.pop_if(|_| kept == 0);
        if part.hits.len() / 2 >= wanted && request.query().neighbours.is_none() {
            part.hits.select_nth_unstable_by(wanted - 1, |a, b| {
                request.compare((&a.rank, &a.key), (&b.rank, &b.key))
            });
            part.hits.truncate(wanted);
        }
        Ok(())
    }

    /// Takes one short step of the work that reads documents: it ranks matches, or else loads the rows of hits.
    pub fn read_step(&self, request: &Request, part: &mut Part, env: &Env<'_>) -> Result<()> {
        if part.is_ranked() {
            self.load_rows(request, part, env, LOADED_BYTES_PER_STEP)
        } else {
            self.rank(request, part, env, RANKED_PER_STEP)
        }
    }

    /// Reads the requested fields of the documents that [`Index::search`] has found, as far as [`Index::read_step`] has not.
    pub fn load(&self, request: &Request, part: &mut Part, env: &Env<'_>) -> Result<()> {
        self.load_rows(request, part, env, usize::MAX)?;
        request.process_part(part, &Meter::new(env.is_late).after(part.loaded_bytes))
    }

    fn load_rows(
        &self,
        request: &Request,
        part: &mut Part,
        env: &Env<'_>,
        most_bytes: usize,
    ) -> Result<()> {
        let meter = Meter::new(env.is_late).after(part.loaded_bytes);
        let projection = request.projection();
        for hit in &mut part.hits[part.loaded..] {
            let layer = &self.layers[hit.layer as usize].layer;
            hit.row = projection.row(&hit.key, &|measure| match measure {
                Measure::Score => Some(hit.rank.score),
                Measure::Distance(clause) => {
                    layer.distance(request, clause, hit.id, hit.rank.distance)
                }
            });
            meter.allocate(size_of::<Hit>() + hit.row.heap_bytes())?;
            if projection.reads_content() {
                let mut outcome = Ok(());
                env.source.read(&hit.key, &mut |content| {
                    outcome = projection.read(content, &mut hit.row, &meter);
                });
                outcome?;
            }
            part.loaded += 1;
            if meter.bytes() - part.loaded_bytes >= most_bytes {
                break;
            }
        }
        part.loaded_bytes = meter.bytes();
        Ok(())
    }
}

impl Layer {
    fn selector<'a>(&'a self, request: &'a Request, meter: &'a Meter<'a>) -> Result<Selector<'a>> {
        if self.definition.fields() != request.definition().fields() {
            return Err(ErrorReply::text(
                "TRYAGAIN the index was changed during the query",
            ));
        }
        Ok(Selector {
            index: self,
            query: request.query(),
            meter,
        })
    }

    /// A document's distance from the vector of a clause. It is `knn_distance` for `KNN`, and is computed for `VECTOR_RANGE`.
    fn distance(
        &self,
        request: &Request,
        clause: usize,
        id: u32,
        knn_distance: f64,
    ) -> Option<f64> {
        let clause = &request.query().vectors[clause];
        if clause.radius.is_infinite() {
            return Some(knn_distance);
        }
        self.fields[clause.field]
            .vectors()?
            .distance(id, &clause.target)
            .filter(|distance| *distance <= clause.radius)
    }
}

/// Chooses the best of one layer's matches.
struct Ranker<'a> {
    selector: &'a Selector<'a>,
    /// The position of the layer in its index.
    layer: usize,
    request: &'a Request,
    env: &'a Env<'a>,
}

impl Ranker<'_> {
    /// Adds the matches among `candidates` to `part`.
    fn find(
        &self,
        candidates: &RoaringBitmap,
        statistics: &Statistics,
        part: &mut Part,
    ) -> Result<()> {
        let (selector, query) = (self.selector, self.request.query());
        let (ids, distances, wanted);
        if let Some((count, clause)) = query.neighbours.zip(query.vectors.last()) {
            let mut nearest = selector.nearest(clause, count, candidates)?;
            if nearest.len() > count {
                let key = |id| selector.index.documents.key(id);
                nearest.select_nth_unstable_by(count, |a, b| {
                    a.0.total_cmp(&b.0).then_with(|| key(a.1).cmp(key(b.1)))
                });
                nearest.truncate(count);
            }
            nearest.sort_unstable_by_key(|(_, id)| *id);
            part.total += nearest.len();
            let found: (Vec<_>, RoaringBitmap) = nearest.into_iter().unzip();
            (distances, ids, wanted) = (found.0, Cow::Owned(found.1), count);
        } else {
            let matches = selector.matches(candidates)?;
            part.total += matches.len() as usize;
            ids = self.shortlist(&matches).map_or(matches, Cow::Owned);
            (distances, wanted) = (Vec::new(), self.request.wanted());
        }
        let scores = match self.request.scorer() {
            None | Some(Scorer::Hamming) => Vec::new(),
            Some(scorer) => selector.score(&ids, scorer, statistics)?,
        };
        if self.reads_documents() && !ids.is_empty() {
            part.unranked.push(Unranked {
                layer: self.layer,
                ids: ids.into_owned(),
                scores,
                distances,
                wanted,
            });
        } else if part.hits.is_empty() {
            part.hits = self.best(&ids, (&scores, &distances), wanted)?;
        } else {
            part.hits
                .append(&mut self.best(&ids, (&scores, &distances), wanted)?);
        }
        Ok(())
    }

    /// Whether the rank of a match is not in the index.
    fn reads_documents(&self) -> bool {
        self.request.scorer() == Some(Scorer::Hamming)
            || matches!(self.request.order().key, Some(SortKey::Field(field)) if !self.is_indexed_number(field))
    }

    /// Narrows `matches` to a few that include the requested page, by walking the keys or a numeric field in sorted order. Returns
    /// `None` if the order is another one, or matches are too rare for that to pay.
    fn shortlist(&self, matches: &RoaringBitmap) -> Option<RoaringBitmap> {
        let (index, wanted, count) = (
            self.selector.index,
            self.request.wanted(),
            matches.len() as usize,
        );
        if wanted == 0 {
            return Some(RoaringBitmap::new());
        }
        if wanted.saturating_mul(ORDERED_WALK_GAIN * index.len()) >= count * count {
            return None;
        }
        // The matches may all lie at the far end, so a walk stops after as many steps as there are matches.
        match self.request.order().key {
            None if !self.request.is_ordered_by_score() => {
                let ids = index.documents.in_key_order().take(count).map(|(_, id)| id);
                let first: RoaringBitmap = ids
                    .filter(|id| matches.contains(*id))
                    .take(wanted)
                    .collect();
                (first.len() == wanted as u64).then_some(first)
            }
            Some(SortKey::Field(field)) if self.is_indexed_number(field) => {
                let ordered = index.fields[field].ordered();
                let everything = std::slice::from_ref(&(0..=u64::MAX));
                let mut entries = ordered.entries(everything);
                let (mut first, mut last_key) = (Vec::new(), 0);
                for _ in 0..count {
                    let &(key, id) = if self.request.order().is_descending {
                        entries.next_back()?
                    } else {
                        entries.next()?
                    };
                    if first.len() >= wanted && key != last_key {
                        return Some(first.into_iter().collect());
                    }
                    first
                        .extend((matches.contains(id) && ordered.keys(id)[0] == key).then_some(id));
                    last_key = key;
                }
                None
            }
            _ => None,
        }
    }

    /// The `wanted` best matches, in no order. `scores` and `distances` each have an item for every match, or are empty.
    fn best(
        &self,
        matches: &RoaringBitmap,
        (scores, distances): (&[f64], &[f64]),
        wanted: usize,
    ) -> Result<Vec<Hit>> {
        type Ranked<'k> = (Rank, &'k Arc<[u8]>, u32);
        let is_hamming = self.request.scorer() == Some(Scorer::Hamming);
        let compare =
            |a: &Ranked<'_>, b: &Ranked<'_>| self.request.compare((&a.0, a.1), (&b.0, b.1));
        let prune = |best: &mut Vec<Ranked<'_>>| {
            best.select_nth_unstable_by(wanted - 1, compare);
            best.truncate(wanted);
        };
        let mut best = Vec::with_capacity(wanted.saturating_mul(2).min(matches.len() as usize));
        let mut is_pruned = false;
        let mut ahead = matches.iter().skip(KEYS_AHEAD);
        for (position, id) in matches.iter().enumerate() {
            self.selector.meter.spend(1)?;
            if let Some(later) = ahead.next().filter(|_| scores.is_empty()) {
                prefetch_index::prefetch_index(self.selector.index.documents.key(later), 0);
            }
            let [mut score, distance] = [scores, distances]
                .map(|numbers| numbers.get(position).copied().unwrap_or_default());
            if is_hamming {
                score = self.hamming_score(id)?;
            }
            let ranked = (
                Rank {
                    value: self.sort_value(id, distance)?,
                    score,
                    distance,
                },
                self.selector.index.documents.key(id),
                id,
            );
            // Pruning leaves the worst of the wanted matches in the last place.
            if !is_pruned || compare(&ranked, &best[wanted - 1]).is_lt() {
                best.push(ranked);
            }
            if best.len() / 2 >= wanted {
                prune(&mut best);
                is_pruned = true;
            }
        }
        if best.len() > wanted {
            prune(&mut best);
        }
        self.selector
            .meter
            .allocate(best.len() * size_of::<Hit>())?;
        Ok(best
            .into_iter()
            .map(|(rank, key, id)| Hit {
                rank,
                key: key.clone(),
                id,
                layer: self.layer as u32,
                row: Row::default(),
            })
            .collect())
    }

    fn is_indexed_number(&self, field: usize) -> bool {
        let field = &self.request.definition().fields()[field];
        *field.kind() == FieldKind::Numeric && !field.has(Flag::NoIndex)
    }

    fn sort_value(&self, id: u32, knn_distance: f64) -> Result<Value> {
        let index = self.selector.index;
        let number = match self.request.order().key {
            None => None,
            Some(SortKey::Distance(clause)) => {
                index.distance(self.request, clause, id, knn_distance)
            }
            Some(SortKey::Field(field)) if self.is_indexed_number(field) => index.fields[field]
                .ordered()
                .keys(id)
                .first()
                .copied()
                .map(number_of),
            Some(SortKey::Field(field)) => {
                let field = &index.definition.fields()[field];
                let value = self.read(id, field.path(), *field.kind() == FieldKind::Numeric)?;
                return Ok(if field.is_normalized() {
                    value.folded()
                } else {
                    value
                });
            }
        };
        Ok(number.map_or(Value::Missing, Value::Number))
    }

    fn hamming_score(&self, id: u32) -> Result<f64> {
        let Some((path, wanted)) = self
            .request
            .definition()
            .payload_field()
            .zip(self.request.payload())
        else {
            return Ok(0.0);
        };
        let payload = self.read(id, path, false)?;
        Ok(payload
            .text()
            .filter(|payload| payload.len() == wanted.len())
            .map_or(0.0, |payload| {
                1.0 / (1.0
                    + payload
                        .iter()
                        .zip(wanted)
                        .map(|(a, b)| f64::from((a ^ b).count_ones()))
                        .sum::<f64>())
            }))
    }

    fn read(&self, id: u32, path: &[u8], is_numeric: bool) -> Result<Value> {
        let mut value = Ok(Value::Missing);
        self.env
            .source
            .read(self.selector.index.documents.key(id), &mut |content| {
                value = content.value(path, is_numeric);
            });
        self.selector
            .meter
            .spend(value.as_ref().map_or(0, Value::memory_bytes) / 16)?;
        value
    }
}
