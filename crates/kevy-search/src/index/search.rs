//! The steps of a request that run on each shard.

use super::rank::{Match, Ranker};
use super::select::Selector;
use super::{Index, Slot, Statistics};
use crate::Result;
use crate::content::Env;
use crate::meter::Meter;
use crate::request::{Hybrid, Part, Request};
use roaring::RoaringBitmap;
use std::borrow::Cow;
use std::sync::Arc;

/// The work after which a step of [`Index::read_step`] ends, in steps of the meter. That takes a few hundred microseconds.
const WORK_PER_STEP: usize = 8192;

impl Index {
    pub fn add_statistics(
        &self,
        request: &Request,
        env: &Env<'_>,
        statistics: &mut Statistics,
    ) -> Result<()> {
        let request = request.hybrid().map_or(request, |it| &it.searches()[0]);
        let meter = request.meter(env.is_late);
        for (_, slot) in self.layers_for(request) {
            let selector = Selector::new(&slot.layer, request, None, &meter);
            statistics.add(selector.statistics(&slot.live(env.now_ms))?);
        }
        Ok(())
    }

    /// The layers with their positions, except those from before an `FT.ALTER`. Its build has left all their documents stale.
    fn layers_for(&self, request: &Request) -> impl Iterator<Item = (usize, &Slot)> {
        let needed = request.definition().ready_fields();
        debug_assert!(
            request.definition() == &self.definition && needed <= self.definition.ready_fields()
        );
        (self.layers.iter().enumerate()).filter(move |(_, slot)| slot.layer.fields.len() >= needed)
    }

    /// Whether the document has not changed since a hit got `key` from this index.
    pub(crate) fn is_unchanged(&self, key: &Arc<[u8]>) -> bool {
        (self.layers.iter()).any(|slot| {
            (slot.id(key)).is_some_and(|id| Arc::ptr_eq(slot.layer.documents.key(id), key))
        })
    }

    /// Whether the document at `key` matches the query, apart from its `KNN` clause. The request may be from before an `FT.ALTER`.
    pub(crate) fn matches(&self, request: &Request, key: &[u8], meter: &Meter<'_>) -> Result<bool> {
        let needed = request.definition().ready_fields();
        let mut layers = (self.layers.iter()).filter(|slot| slot.layer.fields.len() >= needed);
        let Some((slot, id)) = layers.find_map(|slot| Some((slot, slot.id(key)?))) else {
            return Ok(false);
        };
        let selector = Selector::new(&slot.layer, request, None, meter);
        Ok(!selector.matches(&RoaringBitmap::from([id]))?.is_empty())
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
        if let Some(hybrid) = request.hybrid() {
            let [text, vector] =
                (hybrid.searches().each_ref()).map(|it| self.find(it, statistics, env));
            return Ok(Hybrid::unite([text?, vector?]));
        }
        let (meter, mut part) = (request.meter(env.is_late), Part::default());
        for (position, slot) in self.layers_for(request) {
            let selector = Selector::new(&slot.layer, request, Some(statistics), &meter);
            let mut live = slot.live(env.now_ms);
            if request.is_about_terms() {
                part.statistics.add(selector.statistics(&live)?);
                continue;
            }
            if let Some(keys) = request.keys() {
                meter.spend(keys.len())?;
                let ids = keys.iter().filter_map(|key| slot.id(key));
                live = Cow::Owned(
                    ids.filter(|id| live.contains(*id))
                        .collect::<RoaringBitmap>(),
                );
            }
            let ranker = Ranker::new((&slot.layer, position), request, env, &meter);
            ranker.find(&selector, &live, &mut part)?;
        }
        part.prune(request, &meter);
        Ok(part)
    }

    /// Ranks some of the part's unranked matches, for about `most_work` steps of the meter.
    fn rank(
        &self,
        request: &Request,
        part: &mut Part,
        env: &Env<'_>,
        most_work: usize,
    ) -> Result<()> {
        let mut rest = part.unranked.pop().expect("the part is not ranked");
        let (meter, position) = (request.meter(env.is_late), rest.layer());
        let ranker = Ranker::new(
            (&self.layers[position].layer, position),
            request,
            env,
            &meter,
        );
        if ranker.resume(&mut rest, part, most_work)? {
            part.prune(request, &meter);
        } else {
            part.unranked.push(rest);
        }
        Ok(())
    }

    /// Takes one short step of the work that reads documents: it ranks matches, or else loads the rows of hits.
    pub fn read_step(&self, request: &Request, part: &mut Part, env: &Env<'_>) -> Result<()> {
        if part.is_ranked() {
            self.load_rows(request, part, env, WORK_PER_STEP)
        } else {
            self.rank(request, part, env, WORK_PER_STEP)
        }
    }

    /// Reads the requested fields of the documents that [`Index::search`] has found, as far as [`Index::read_step`] has not.
    pub fn load(&self, request: &Request, part: &mut Part, env: &Env<'_>) -> Result<()> {
        self.load_rows(request, part, env, usize::MAX)?;
        request.make_excerpts(part, &request.meter(env.is_late))
    }

    fn load_rows(
        &self,
        request: &Request,
        part: &mut Part,
        env: &Env<'_>,
        most_work: usize,
    ) -> Result<()> {
        let (meter, projection) = (request.meter(env.is_late), request.projection());
        let reads_content = projection.reads_content();
        if !reads_content && projection.len() == 0 {
            return Ok(());
        }
        for hit in &mut part.hits[part.loaded..] {
            let mut row = projection.row(&Match {
                layer: &self.layers[usize::from(hit.layer)].layer,
                request,
                id: hit.id,
                score: hit.rank.score,
                distance: hit.rank.distance,
            });
            meter.allocate(size_of_val(&row) + row.heap_bytes())?;
            if reads_content {
                env.read(&hit.key, &meter, |content| {
                    projection.read(content, &mut row, &meter)
                })?;
            }
            hit.row = Some(row.into());
            part.loaded += 1;
            if meter.steps() >= most_work {
                break;
            }
        }
        Ok(())
    }
}
