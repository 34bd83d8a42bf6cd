//! A query that runs on clones of the indexes, so that the keyspaces are needed only in short steps, and may change in between.

use super::Hits;
use super::documents::{Documents, Originals};
use super::query::Query;
use crate::Keyspace;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::BytesMut;
use core::mem::{replace, take};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Encoder, ErrorReply, RespVersion};
use kevy_proto::time::UnixMillis;
use kevy_search::{Answer, Content, Env, Index, Source, Statistics, TIMEOUT};

const LOST: ErrorReply = ErrorReply::text("LOADING The keys were reloaded during the query");

/// The work of a query on one shard's index. The chores of a query may run at the same time.
pub type Chore<'a> = Box<dyn FnOnce() + Send + 'a>;

/// Runs chores one after the other, on the calling thread.
pub fn run_in_turn(chores: Vec<Chore<'_>>) {
    chores.into_iter().for_each(|chore| chore());
}

/// A running query. Its answer is that of the moment at which the shards were [added](Search::add_shard).
///
/// The caller alternates between [`Search::compute`], which needs no keyspace, and [`Search::read`], as long as that has a
/// [shard to read](Search::shard_to_read).
#[derive(Debug)]
pub struct Search {
    query: Query,
    now: UnixMillis,
    version: RespVersion,
    /// The clone of each shard's index, and its hits so far.
    indexes: Vec<Arc<Index>>,
    hits: Vec<Hits>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Finding,
    /// Documents are read to choose the hits, if their order is not in the indexes.
    Ranking,
    /// Documents are read for the rows of the hits.
    Loading,
    /// The first shard must take over the rows for a cursor.
    Opening(Answer),
    Opened(BytesMut),
    Answered(Answer),
    Failed(ErrorReply),
}

/// The source of the phases that read no document.
struct NoDocuments;

impl Source for NoDocuments {
    fn read(&self, _: &[u8], _: &mut dyn FnMut(Content<'_>)) {
        unreachable!("documents are read in `Search::read`");
    }
}

impl Search {
    /// Begins to run `query`.
    pub fn new(query: Query, now: UnixMillis, version: RespVersion) -> Self {
        Self {
            query,
            now,
            version,
            indexes: Vec::new(),
            hits: Vec::new(),
            stage: Stage::Finding,
        }
    }

    /// Clones the index of the next shard. All shards must be locked meanwhile. Returns false if the query does not
    /// [suit](Query::suits) the keyspace.
    ///
    /// # Panics
    /// If the catalog lacks an index that the query suits.
    #[must_use]
    pub fn add_shard(&mut self, keyspace: &mut Keyspace) -> bool {
        if !self.query.suits(keyspace) {
            return false;
        }
        let index = keyspace.with_catalog(|catalog, keyspace| {
            catalog.update_at(keyspace, self.now.0);
            let maintained = catalog.get(&self.query.name).expect("the query suits it");
            Arc::new(maintained.index().clone())
        });
        keyspace.add_reader(&index, &self.query.request);
        self.indexes.push(index);
        true
    }

    /// Drops all progress, so that a search that was stopped can go on elsewhere.
    pub fn restart(&mut self) {
        (self.stage, self.hits) = (Stage::Finding, Vec::new());
        self.query.request.account().clear();
    }

    /// Whether the answer is computed. A cursor may still have to be opened.
    pub fn has_answer(&self) -> bool {
        matches!(
            self.stage,
            Stage::Opening(_) | Stage::Opened(_) | Stage::Answered(_)
        )
    }

    /// The shard whose keyspace [`Search::read`] needs, if the search cannot go on without it.
    pub fn shard_to_read(&self) -> Option<ShardId> {
        let mut hits = self.hits.iter();
        let at = match self.stage {
            Stage::Ranking => hits.position(|hits| !hits.is_ranked()),
            Stage::Loading => hits.position(|hits| self.query.request.lacks_rows(hits)),
            Stage::Opening(_) => Some(0),
            Stage::Finding | Stage::Opened(_) | Stage::Answered(_) | Stage::Failed(_) => None,
        };
        at.map(|at| ShardId(at as u16))
    }

    /// Takes one short step with the keyspace of [`Search::shard_to_read`].
    ///
    /// # Panics
    /// If the search needs no shard now.
    pub fn read(&mut self, keyspace: &mut Keyspace) {
        let at = self.shard_to_read().expect("a shard is needed").index();
        self.stage = match replace(&mut self.stage, Stage::Finding) {
            Stage::Opening(answer) => self.open_cursor(answer, keyspace),
            stage @ (Stage::Ranking | Stage::Loading) => {
                self.read_documents(at, keyspace).map(|()| stage)
            }
            Stage::Finding | Stage::Opened(_) | Stage::Answered(_) | Stage::Failed(_) => {
                unreachable!("these stages need no shard")
            }
        }
        .unwrap_or_else(Stage::Failed);
    }

    fn read_documents(&mut self, at: usize, keyspace: &mut Keyspace) -> Result<(), ErrorReply> {
        // A step is too short to look at the clock by itself.
        if self.query.is_late() {
            return Err(TIMEOUT);
        }
        self.query.request.account().check()?;
        keyspace.in_database(0, |keyspace| {
            let source = Originals {
                reader: keyspace.reader_of(&self.indexes[at]).ok_or(LOST)?,
                documents: Documents {
                    keyspace,
                    now_ms: self.now.0,
                },
            };
            let env = Env {
                now_ms: self.now.0.unsigned_abs(),
                source: &source,
                is_late: &|| self.query.is_late(),
            };
            self.indexes[at].read_step(&self.query.request, &mut self.hits[at], &env)
        })
    }

    fn open_cursor(&self, answer: Answer, keyspace: &mut Keyspace) -> Result<Stage, ErrorReply> {
        let (mut reply, now_ms) = (BytesMut::new(), self.now.0.unsigned_abs());
        keyspace.with_catalog(|catalog, _| {
            let encoder = &mut Encoder::new(&mut reply, self.version);
            catalog.cursors().open(answer, now_ms, encoder)
        })?;
        Ok(Stage::Opened(reply))
    }

    /// Goes on until the search has ended or needs a keyspace. It fails soon after `must_stop` returns true.
    pub fn compute(&mut self, run: &dyn Fn(Vec<Chore<'_>>), must_stop: &(dyn Fn() -> bool + Sync)) {
        while self.shard_to_read().is_none() {
            let next = match self.stage {
                Stage::Finding => self.find(run, must_stop),
                Stage::Ranking => (self.query.request)
                    .trim(&mut self.hits, &|| self.query.is_late() || must_stop())
                    .map(|()| Stage::Loading),
                Stage::Loading => self.merge(run, must_stop),
                Stage::Opening(_) | Stage::Opened(_) | Stage::Answered(_) | Stage::Failed(_) => {
                    return;
                }
            };
            self.stage = next.unwrap_or_else(Stage::Failed);
        }
    }

    fn find(
        &mut self,
        run: &dyn Fn(Vec<Chore<'_>>),
        must_stop: &(dyn Fn() -> bool + Sync),
    ) -> Result<Stage, ErrorReply> {
        let (request, mut total) = (&self.query.request, Statistics::default());
        if request.needs_statistics() {
            let mut counts = alloc::vec![Statistics::default(); self.indexes.len()];
            self.for_each_index(&mut counts, (run, must_stop), |index, env, counts| {
                index.add_statistics(request, env, counts)
            })?;
            counts.into_iter().for_each(|counts| total.add(counts));
        }
        let mut hits: Vec<_> = self.indexes.iter().map(|_| Hits::default()).collect();
        self.for_each_index(&mut hits, (run, must_stop), |index, env, hits| {
            index.find(request, &total, env).map(|found| *hits = found)
        })?;
        self.hits = hits;
        Ok(Stage::Ranking)
    }

    fn merge(
        &mut self,
        run: &dyn Fn(Vec<Chore<'_>>),
        must_stop: &(dyn Fn() -> bool + Sync),
    ) -> Result<Stage, ErrorReply> {
        let (mut hits, request) = (take(&mut self.hits), &self.query.request);
        self.for_each_index(&mut hits, (run, must_stop), |index, env, hits| {
            index.load(request, hits, env)
        })?;
        let answer = request.merge(hits, &|| self.query.is_late() || must_stop())?;
        Ok(if request.wants_cursor() {
            Stage::Opening(answer)
        } else {
            Stage::Answered(answer)
        })
    }

    /// Runs `work` as a chore for each index, with the item of the same position. Returns the first error.
    #[expect(
        clippy::type_complexity,
        reason = "they are the arguments of `compute`"
    )]
    fn for_each_index<T: Send>(
        &self,
        items: &mut [T],
        (run, must_stop): (&dyn Fn(Vec<Chore<'_>>), &(dyn Fn() -> bool + Sync)),
        work: impl Fn(&Index, &Env<'_>, &mut T) -> Result<(), ErrorReply> + Sync,
    ) -> Result<(), ErrorReply> {
        let mut results = alloc::vec![Ok(()); items.len()];
        let is_late = || self.query.is_late() || must_stop();
        let chore = |index: &Index, item: &mut T| {
            // Many small indexes are each too quick to look at the clock by themselves.
            if is_late() {
                return Err(TIMEOUT);
            }
            let env = Env {
                now_ms: self.now.0.unsigned_abs(),
                source: &NoDocuments,
                is_late: &is_late,
            };
            work(index, &env, item)
        };
        let (chore, all) = (&chore, self.indexes.iter().zip(items).zip(&mut results));
        run(all
            .map(|((index, item), result)| -> Chore<'_> {
                Box::new(move || *result = chore(index, item))
            })
            .collect());
        results.into_iter().collect()
    }

    /// Writes the reply of a search that has ended.
    ///
    /// # Errors
    /// If the query has failed. Nothing is written then.
    pub fn reply(self, reply: &mut Encoder<'_>) -> Result<(), ErrorReply> {
        match self.stage {
            Stage::Opened(bytes) => reply.raw(&bytes),
            Stage::Answered(answer) => answer.write(reply),
            Stage::Failed(error) => return Err(error),
            Stage::Finding | Stage::Ranking | Stage::Loading | Stage::Opening(_) => {
                unreachable!("the search has not ended")
            }
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests;
