//! A query in phases: it is parsed once, each shard searches its own index, and the hits are merged.

use super::Hits;
use super::documents::Documents;
use crate::Keyspace;
use crate::executor::QueryOptions;
use alloc::vec::Vec;
use core::time::Duration;
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use kevy_proto::time::{Instant, UnixMillis};
use kevy_search::{Defaults, Env, Index, Request, Scorer, Statistics, unknown_index};

/// The largest offset of `LIMIT` at which the shards search in parallel. Each then also reads the documents that the offset skips,
/// since it cannot know which of its hits are on the page.
const MOST_SKIPPED_IN_PARALLEL: usize = 256;

/// A parsed request for the documents of an index.
#[derive(Debug)]
pub struct Query {
    /// The name or alias that the request gives.
    pub(super) name: Vec<u8>,
    /// The digest of the synonyms with which the request was parsed.
    synonyms: u128,
    pub(super) request: Request,
    /// The counts of words over all shards, which make scores independent of the number of shards.
    statistics: Statistics,
    /// When `statistics` were counted. The search uses the same time, so that the same keys count as expired.
    counted_at: Option<UnixMillis>,
    deadline: Deadline,
}

/// When a request has used up its time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline(Option<(fn() -> Instant, Instant)>);

impl Deadline {
    /// There is none without a clock, or if `timeout_ms` is 0.
    pub(super) fn after(timeout_ms: u64, clock: Option<fn() -> Instant>) -> Self {
        let timeout = Duration::from_millis(timeout_ms.min(u32::MAX.into()));
        Self(
            clock
                .filter(|_| timeout_ms > 0)
                .map(|clock| (clock, clock() + timeout)),
        )
    }

    pub(super) fn has_passed(self) -> bool {
        self.0.is_some_and(|(clock, end)| clock() > end)
    }
}

impl Query {
    /// Parses a request, with the definitions of any shard. After an `FT.ALTER`, the query may [suit](Query::suits) only the shards
    /// that have [as many fields ready](Keyspace::ready_index_fields).
    ///
    /// # Errors
    /// If the index is unknown or the request is invalid.
    ///
    /// # Panics
    /// If `options` names an unknown scorer.
    pub fn parse(
        keyspace: &Keyspace,
        args: Args<'_>,
        options: QueryOptions,
    ) -> Result<Self, ErrorReply> {
        let name = args.at(1);
        let index = keyspace.catalog().and_then(|catalog| catalog.get(name));
        let index = index.ok_or_else(|| unknown_index(name))?;
        let defaults = Defaults {
            timeout_ms: options.timeout_ms,
            dialect: options.dialect,
            scorer: Scorer::named(options.scorer.as_bytes())
                .expect("the settings offer only known scorers"),
            most_results: usize::try_from(options.most_results).unwrap_or(usize::MAX),
            most_rows: usize::try_from(options.most_rows).unwrap_or(usize::MAX),
        };
        let mut request = Request::parse(
            (index.definition(), index.synonyms()),
            args,
            &defaults,
            keyspace.query_pool(),
        )?;
        request.read_dictionaries(&|name| keyspace.catalog()?.dictionary(name))?;
        Ok(Self {
            name: name.to_vec(),
            synonyms: index.synonyms().digest(),
            deadline: Deadline::after(request.timeout_ms(), options.clock),
            request,
            statistics: Statistics::default(),
            counted_at: None,
        })
    }

    /// Whether `keyspace` has built what the query needs of the index, and still defines it as when the query was parsed. The caller must check this before it
    /// counts words or searches there.
    pub fn suits(&self, keyspace: &Keyspace) -> bool {
        let index = keyspace
            .catalog()
            .and_then(|catalog| catalog.get(&self.name));
        let definition = self.request.definition();
        index.is_some_and(|index| {
            index.ready_fields() >= Some(definition.ready_fields())
                && !self.request.needs_unready_field()
                && index.definition() == definition
                && index.synonyms().digest() == self.synonyms
        })
    }

    /// The name or alias of the index.
    pub fn index(&self) -> &[u8] {
        &self.name
    }

    /// Whether the query may use [`Query::search`] and [`Query::reply`]. Otherwise it must be a [`Search`](super::Search).
    pub fn runs_in_parallel(&self) -> bool {
        !self.request.wants_cursor()
            && !self.request.has_dictionaries()
            && self.request.offset() <= MOST_SKIPPED_IN_PARALLEL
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
        self.deadline.has_passed()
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
