//! Goes through the matches of one layer, and keeps the best of them or adds them to their groups. It holds one row at a time.

use super::Scorer;
use super::layer::Layer;
use super::ordered::number_of;
use super::select::Selector;
use crate::Result;
use crate::aggregate::Pipeline;
use crate::column::BATCH;
use crate::content::Env;
use crate::meter::Meter;
use crate::request::{Hit, Part, Rank, Request, SortKey};
use crate::row::{Known, Measure};
use crate::value::Value;
use roaring::RoaringBitmap;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::sync::Arc;

/// `shortlist` finds the first results by walking a sorted index, if that is expected to be this many times cheaper than ranking all
/// matches.
const ORDERED_WALK_GAIN: usize = 2;

/// The matches of one layer, and how far their ranking has come.
#[derive(Debug)]
pub(crate) struct Unranked {
    layer: usize,
    ids: RoaringBitmap,
    /// Each has an item for every id, or is empty.
    scores: Vec<f64>,
    distances: Vec<f64>,
    /// The number of ids that are ranked, and the lowest that is not.
    done: usize,
    next: u32,
}

impl Unranked {
    pub(super) fn layer(&self) -> usize {
        self.layer
    }
}

/// A document that matches a query.
pub(super) struct Match<'a> {
    pub(super) layer: &'a Layer,
    pub(super) request: &'a Request,
    pub(super) id: u32,
    pub(super) score: f64,
    /// The distance of `KNN`.
    pub(super) distance: f64,
}

impl Known for Match<'_> {
    #[inline]
    fn key(&self) -> &Arc<[u8]> {
        self.layer.documents.key(self.id)
    }

    fn measure(&self, which: Measure) -> Option<f64> {
        let Measure::Distance(clause) = which else {
            return Some(self.score);
        };
        let clause = &self.request.query().vectors[clause];
        if clause.radius.is_infinite() {
            return Some(self.distance);
        }
        (self.layer.fields[clause.field].vectors()?)
            .distance(self.id, &clause.target)
            .filter(|distance| *distance <= clause.radius)
    }

    #[inline]
    fn value(&self, field: usize) -> Value {
        self.layer.fields[field].value(self.id)
    }
}

pub(super) struct Ranker<'a> {
    layer: &'a Layer,
    /// The position of the layer in its index.
    position: usize,
    request: &'a Request,
    env: &'a Env<'a>,
    meter: &'a Meter<'a>,
}

impl<'a> Ranker<'a> {
    pub(super) fn new(
        (layer, position): (&'a Layer, usize),
        request: &'a Request,
        env: &'a Env<'a>,
        meter: &'a Meter<'a>,
    ) -> Self {
        Self {
            layer,
            position,
            request,
            env,
            meter,
        }
    }

    /// Adds the matches among `candidates` to `part`. They are left unranked if that needs their documents.
    pub(super) fn find(
        &self,
        selector: &Selector<'_>,
        candidates: &RoaringBitmap,
        part: &mut Part,
    ) -> Result<()> {
        let query = self.request.query();
        let (ids, distances);
        if let Some((count, clause)) = query.neighbours.zip(query.vectors.last()) {
            let mut nearest = selector.nearest(clause, count, candidates)?;
            if nearest.len() > count {
                let key = |id| self.layer.documents.key(id);
                nearest.select_nth_unstable_by(count, |a, b| {
                    a.0.total_cmp(&b.0).then_with(|| key(a.1).cmp(key(b.1)))
                });
                nearest.truncate(count);
            }
            self.meter.sort(&mut nearest, &|a, b| a.1.cmp(&b.1))?;
            part.total += nearest.len();
            (distances, ids) = nearest.into_iter().unzip();
        } else {
            let matches = selector.matches(candidates)?;
            part.total += matches.len() as usize;
            let shortlist = self.shortlist(&matches)?;
            (distances, ids) = (
                Vec::new(),
                shortlist.unwrap_or_else(|| Cow::into_owned(matches)),
            );
        }
        if ids.is_empty() {
            return Ok(());
        }
        let scores = match self.request.scorer() {
            None | Some(Scorer::Hamming) => Vec::new(),
            Some(scorer) => self.meter.briefly(|| selector.score(&ids, scorer))?,
        };
        self.meter
            .allocate(size_of_val(&*scores) + size_of_val(&*distances))?;
        let mut matches = Unranked {
            layer: self.position,
            ids,
            scores,
            distances,
            done: 0,
            next: 0,
        };
        if self.request.ranks_by_documents() {
            part.unranked.push(matches);
            return Ok(());
        }
        self.resume(&mut matches, part, usize::MAX).map(drop)
    }

    /// Narrows `matches` to a few that include the requested page, by walking the keys or a numeric field in sorted order. Returns
    /// `None` if the order is another one, or matches are too rare for that to pay.
    fn shortlist(&self, matches: &RoaringBitmap) -> Result<Option<RoaringBitmap>> {
        let (layer, wanted, count) = (self.layer, self.request.wanted(), matches.len() as usize);
        if self
            .request
            .streamed()
            .is_some_and(Pipeline::needs_all_rows)
        {
            return Ok(None);
        } else if wanted == 0 {
            return Ok(Some(RoaringBitmap::new()));
        } else if wanted.saturating_mul(ORDERED_WALK_GAIN * layer.len()) >= count * count {
            return Ok(None);
        }
        // The matches may all lie at the far end, so a walk stops after as many steps as there are matches.
        let mut first = RoaringBitmap::new();
        if self.request.is_ordered_by_key() {
            for (_, id) in layer.documents.in_key_order().take(count) {
                self.meter.spend(1)?;
                if matches.contains(id) && first.insert(id) && first.len() == wanted as u64 {
                    return Ok(Some(first));
                }
            }
            return Ok(None);
        }
        let is_regular =
            |field: usize| self.request.streamed().is_none() || layer.fields[field].is_regular();
        let Some((field, is_descending)) =
            (self.request.numeric_order()).filter(|(field, _)| is_regular(*field))
        else {
            return Ok(None);
        };
        let ordered = layer.fields[field].ordered();
        let mut entries = ordered.entries(std::slice::from_ref(&(0..=u64::MAX)));
        let (mut found, mut last_key) = (0, 0);
        for _ in 0..count {
            self.meter.spend(1)?;
            let next = if is_descending {
                entries.next_back()
            } else {
                entries.next()
            };
            let Some(&(key, id)) = next else { break };
            if found >= wanted && key != last_key {
                return Ok(Some(first));
            }
            found +=
                usize::from(matches.contains(id) && ordered.keys(id)[0] == key && first.insert(id));
            last_key = key;
        }
        Ok(None)
    }

    /// Goes on with `matches` until the meter has counted `most_work`. Returns whether all are ranked.
    pub(super) fn resume(
        &self,
        matches: &mut Unranked,
        part: &mut Part,
        most_work: usize,
    ) -> Result<bool> {
        let pipeline = self.request.streamed();
        let mut row = vec![Value::Missing; pipeline.map_or(0, |_| self.request.projection().len())];
        let mut rest = matches.ids.range(matches.next..);
        // `from_fn` hides the bitmap's size hint, which is costly.
        while let batch = std::iter::from_fn(|| rest.next())
            .take(BATCH)
            .collect::<SmallVec<[u32; BATCH]>>()
            && !batch.is_empty()
        {
            self.prefetch(&batch);
            for id in batch {
                if self.meter.steps() >= most_work {
                    matches.next = id;
                    return Ok(false);
                }
                self.meter.spend(1)?;
                let [score, distance] = [&matches.scores, &matches.distances]
                    .map(|numbers| numbers.get(matches.done).copied().unwrap_or_default());
                matches.done += 1;
                let found = Match {
                    layer: self.layer,
                    request: self.request,
                    id,
                    score,
                    distance,
                };
                match pipeline {
                    Some(pipeline) => self.stream(pipeline, found, &mut row, part)?,
                    None => {
                        self.offer(&found, self.meter.briefly(|| self.rank_of(&found))?, part)?;
                    }
                }
            }
        }
        self.meter
            .release(size_of_val(&*matches.scores) + size_of_val(&*matches.distances));
        Ok(true)
    }

    /// Starts loading the values by which `ids` are sorted or grouped. Without such, it is their keys, since scores are often equal.
    fn prefetch(&self, ids: &[u32]) {
        let (fields, projection) = (&self.layer.fields, self.request.projection());
        match (self.request.streamed(), self.request.order().key) {
            (Some(pipeline), _) => {
                let slots = pipeline.known_slots().iter();
                slots
                    .filter_map(|slot| projection.field_of(*slot))
                    .for_each(|field| fields[field].prefetch_values(ids));
            }
            (None, Some(SortKey::Field(field)))
                if self.request.definition().has_values_of(field) =>
            {
                fields[field].prefetch_values(ids);
            }
            (None, _) => self.layer.documents.prefetch_keys(ids),
        }
    }

    /// Passes one match through the stages of an aggregation that each shard runs.
    #[inline]
    fn stream(
        &self,
        pipeline: &Pipeline,
        mut found: Match<'_>,
        row: &mut [Value],
        part: &mut Part,
    ) -> Result<()> {
        let (projection, meter) = (self.request.projection(), self.meter);
        let is_admitted = meter.briefly(|| {
            if self.request.scorer() == Some(Scorer::Hamming) {
                found.score = self.hamming_score(&found)?;
            }
            for slot in pipeline.known_slots() {
                row[*slot] = projection.known(*slot, &found);
            }
            if !pipeline.content_slots().is_empty() {
                self.env.read(found.key(), meter, |content| {
                    for slot in pipeline.content_slots() {
                        row[*slot] = projection.stored(*slot, content, meter)?;
                    }
                    Ok(())
                })?;
            }
            pipeline.admit(row, meter)
        })?;
        if !is_admitted {
            part.total -= 1;
            Ok(())
        } else if let Some(grouping) = pipeline.first_grouping() {
            grouping.add(&mut part.groups, row, &|| (0, found.key()), meter)
        } else {
            let (value, score) = (pipeline.sort_value(row), found.score);
            self.offer(
                &found,
                Rank {
                    value,
                    score,
                    distance: 0.0,
                },
                part,
            )
        }
    }

    /// Keeps a match if it may be among the wanted ones.
    #[inline]
    fn offer(&self, found: &Match<'_>, rank: Rank, part: &mut Part) -> Result<()> {
        if !part.may_want(self.request, &rank, || found.key()) {
            return Ok(());
        }
        let hit = Hit {
            rank,
            key: Arc::clone(found.key()),
            id: found.id,
            layer: self.position as u16,
            shard: 0,
            row: None,
        };
        part.add(self.request, hit, self.meter)
    }

    #[inline]
    fn rank_of(&self, found: &Match<'_>) -> Result<Rank> {
        let value = match self.request.order().key {
            None => Value::Missing,
            Some(SortKey::Distance(clause)) => {
                (found.measure(Measure::Distance(clause))).map_or(Value::Missing, Value::Number)
            }
            Some(SortKey::Field(position)) => self.sort_value(found, position)?,
        };
        let is_hamming = self.request.scorer() == Some(Scorer::Hamming);
        Ok(Rank {
            value,
            score: if is_hamming {
                self.hamming_score(found)?
            } else {
                found.score
            },
            distance: found.distance,
        })
    }

    #[inline]
    fn sort_value(&self, found: &Match<'_>, position: usize) -> Result<Value> {
        let definition = self.request.definition();
        let field = &definition.fields()[position];
        let value = if definition.has_numbers_of(position) {
            let keys = self.layer.fields[position].ordered().keys(found.id);
            (keys.first()).map_or(Value::Missing, |key| Value::Number(number_of(*key)))
        } else if definition.has_values_of(position) {
            found.value(position).into_first()
        } else {
            self.read(found, field.path(), field.is_numeric())?
        };
        Ok(if field.is_normalized() {
            value.folded()
        } else {
            value
        })
    }

    fn hamming_score(&self, found: &Match<'_>) -> Result<f64> {
        let path = self.request.definition().payload_field();
        let Some((path, wanted)) = path.zip(self.request.payload()) else {
            return Ok(0.0);
        };
        let payload = self.read(found, path, false)?;
        let payload = payload
            .text()
            .filter(|payload| payload.len() == wanted.len());
        Ok(payload.map_or(0.0, |payload| {
            let differences = payload
                .iter()
                .zip(wanted)
                .map(|(a, b)| (a ^ b).count_ones());
            1.0 / (1.0 + differences.map(f64::from).sum::<f64>())
        }))
    }

    fn read(&self, found: &Match<'_>, path: &[u8], is_numeric: bool) -> Result<Value> {
        let mut value = Value::Missing;
        self.env.read(found.key(), self.meter, |content| {
            value = content.value(path, is_numeric, self.meter)?;
            self.meter.allocate(value.memory_bytes())
        })?;
        Ok(value)
    }
}
