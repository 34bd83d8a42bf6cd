//! A query in phases: it is parsed once, each shard searches its own index, and the hits are merged.

use super::Hits;
use super::documents::Documents;
use crate::Keyspace;
use crate::executor::QueryOptions;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use kevy_proto::time::{Instant, UnixMillis};
use kevy_search::{Defaults, Definition, Env, Index, Request, Scorer, Statistics, unknown_index};

/// The largest offset of `LIMIT` at which the shards search in parallel. Each then also reads the documents that the offset skips,
/// since it cannot know which of its hits are on the page.
const MOST_SKIPPED_IN_PARALLEL: usize = 256;

/// A parsed request for the documents of an index.
#[derive(Debug)]
pub struct Query {
    /// The name or alias that the request gives.
    pub(super) name: Vec<u8>,
    definition: Arc<Definition>,
    pub(super) request: Request,
    /// The counts of words over all shards, which make scores independent of the number of shards.
    statistics: Statistics,
    /// When `statistics` were counted. The search uses the same time, so that the same keys count as expired.
    counted_at: Option<UnixMillis>,
    clock: Option<fn() -> Instant>,
    began: Instant,
}

impl Query {
    /// Parses a request, with the definitions of any shard.
    ///
    /// # Errors
    /// If the index is unknown or the request is invalid.
    pub fn parse(
        keyspace: &Keyspace,
        args: Args<'_>,
        options: QueryOptions,
    ) -> Result<Self, ErrorReply> {
        let name = args.at(1);
        let index = keyspace.catalog().and_then(|catalog| catalog.get(name));
        let definition = Arc::clone(index.ok_or_else(|| unknown_index(name))?.definition());
        let defaults = Defaults {
            timeout_ms: options.timeout_ms,
            dialect: options.dialect,
            scorer: Scorer::named(options.scorer.as_bytes())
                .expect("the settings offer only known scorers"),
        };
        let mut request = Request::parse(&definition, args, &defaults)?;
        request.read_dictionaries(&|name| keyspace.catalog()?.dictionary(name))?;
        Ok(Self {
            name: name.to_vec(),
            request,
            definition,
            statistics: Statistics::default(),
            counted_at: None,
            clock: options.clock,
            began: options.clock.map(|clock| clock()).unwrap_or_default(),
        })
    }

    /// Whether `keyspace` has built the index, and still defines it as when the query was parsed. The caller must check this before it
    /// counts words or searches there.
    pub fn suits(&self, keyspace: &Keyspace) -> bool {
        let index = keyspace
            .catalog()
            .and_then(|catalog| catalog.get(&self.name));
        index.is_some_and(|index| {
            index.is_built()
                && (Arc::ptr_eq(index.definition(), &self.definition)
                    || *index.definition() == self.definition)
        })
    }

    /// Whether the query may use [`Query::search`] and [`Query::reply`]. Otherwise it must be a [`Search`](super::Search).
    pub fn runs_in_parallel(&self) -> bool {
        !self.request.wants_cursor() && self.request.offset() <= MOST_SKIPPED_IN_PARALLEL
    }

    /// Whether the query computes scores. The caller must then call [`Query::add_statistics`] for every shard, and allow no write until
    /// that shard is searched.
    pub fn needs_statistics(&self) -> bool {
        self.request.needs_statistics()
    }

    /// Counts the query's words in one shard.
    ///
    /// # Errors
    /// If the query exceeds a limit, or `must_stop` returns true.
    pub fn add_statistics(
        &mut self,
        keyspace: &mut Keyspace,
        now: UnixMillis,
        must_stop: &dyn Fn() -> bool,
    ) -> Result<(), ErrorReply> {
        let mut statistics = core::mem::take(&mut self.statistics);
        self.with_index(keyspace, now, must_stop, |index, env| {
            index.add_statistics(&self.request, env, &mut statistics)
        })?;
        (self.statistics, self.counted_at) = (statistics, Some(now));
        Ok(())
    }

    /// Finds one shard's hits, with the fields that the reply needs.
    ///
    /// # Errors
    /// If the query exceeds a limit, or `must_stop` returns true.
    pub fn search(
        &self,
        keyspace: &mut Keyspace,
        now: UnixMillis,
        must_stop: &dyn Fn() -> bool,
    ) -> Result<Hits, ErrorReply> {
        let now = self.counted_at.unwrap_or(now);
        self.with_index(keyspace, now, must_stop, |index, env| {
            let mut hits = index.search(&self.request, &self.statistics, env)?;
            index.load(&self.request, &mut hits, env).map(|()| hits)
        })
    }

    /// Merges the hits of all shards into the reply.
    ///
    /// # Errors
    /// If the query exceeds a limit, or an expression fails. Nothing is written then.
    pub fn reply(&self, hits: Vec<Hits>, reply: &mut Encoder<'_>) -> Result<(), ErrorReply> {
        debug_assert!(!self.request.wants_cursor());
        let answer = self.request.merge(hits, &|| self.is_late());
        answer.map(|answer| answer.write(reply))
    }

    pub(super) fn is_late(&self) -> bool {
        let limit = Duration::from_millis(self.request.timeout_ms());
        !limit.is_zero()
            && self
                .clock
                .is_some_and(|clock| clock().saturating_since(self.began) > limit)
    }

    fn with_index<R>(
        &self,
        keyspace: &mut Keyspace,
        now: UnixMillis,
        must_stop: &dyn Fn() -> bool,
        read: impl FnOnce(&Index, &Env<'_>) -> R,
    ) -> R {
        debug_assert!(self.suits(keyspace));
        keyspace.with_catalog(|catalog, keyspace| {
            catalog.update_at(keyspace, now.0);
            let env = Env {
                now_ms: now.0.unsigned_abs(),
                source: &Documents {
                    keyspace,
                    now_ms: now.0,
                },
                is_late: &|| self.is_late() || must_stop(),
            };
            read(
                catalog
                    .get(&self.name)
                    .expect("the query suits the keyspace")
                    .index(),
                &env,
            )
        })
    }
}
