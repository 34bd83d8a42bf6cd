//! Turns long search queries into jobs. Nothing tells their time beforehand, so a query is tried on the shard, and moves to a worker if
//! it does not end within `job-slower-than`.

use super::assess::hash_of;
use crate::clients::Session;
use crate::exec::Unit;
use crate::exec::parse::command_table::Found;
use crate::exec::run::keys::Call;
use crate::jobs::reading::{Read, Source};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::search::{Query, Search, run_in_turn};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Encoder};
use kevy_proto::time::Instant;
use std::time::Duration;

/// A query that has exceeded its time is noted in the history as so many times longer. Each run as a job halves that, so that it is tried
/// on the shard again after about eight runs.
const PENALTY: u32 = 256;

pub(in crate::exec) enum Queried {
    Answered(BytesMut),
    Deferred(Box<Read>),
}

/// The time that a query may take on a shard.
#[derive(Clone, Copy)]
pub(in crate::exec) struct Allowance(Option<(fn() -> Instant, Instant)>);

impl Allowance {
    pub(in crate::exec) fn is_spent(self) -> bool {
        self.0.is_some_and(|(clock, end)| clock() >= end)
    }
}

/// A query is known by its index and its text, whatever its parameters and options.
pub(in crate::exec) fn hash_of_query(index: usize, args: Args<'_>) -> u64 {
    hash_of(index, args.first(3))
}

impl Shard {
    /// The allowance of a query that begins now. It has no end if jobs are off.
    pub(in crate::exec) fn allowance(&self) -> Allowance {
        let clock = self.env.config().process.fine_clock;
        let terms = clock.zip(self.jobs.threshold(&self.env));
        Allowance(terms.map(|(clock, threshold)| (clock, clock() + threshold)))
    }

    /// Whether the query with this hash should be a job without a trial.
    pub(in crate::exec) fn was_long_query(&self, hash: u64) -> bool {
        (self.jobs.threshold(&self.env))
            .is_some_and(|threshold| self.jobs.history().expected(hash) >= threshold)
    }

    pub(in crate::exec) fn note_long_query(&self, hash: u64) {
        let threshold = self.jobs.threshold(&self.env).unwrap_or_default();
        self.note_time(Some(hash), threshold.saturating_mul(PENALTY));
    }

    /// Whether a query would become a job. It may be tried to find that out, so all stores must be latched.
    pub(in crate::exec) fn is_long_query(
        &mut self,
        session: &Session,
        index: usize,
        args: Args<'_>,
    ) -> bool {
        let (hash, search) = (hash_of_query(index, args), self.begin_search(session, args));
        search.is_some_and(|mut search| !self.try_search(&mut search, hash))
    }

    /// Answers an admitted query, or prepares its job, whose reply belongs at `offset`. All stores must be latched. Returns `None` if the
    /// request is invalid or cannot be a job, and must run as any other command.
    pub(in crate::exec) fn start_query(
        &mut self,
        unit: &mut Unit,
        session: &Session,
        found: Found,
        (call, offset): (Call<'_>, usize),
    ) -> Option<Queried> {
        let mut search = self.begin_search(session, call.args)?;
        let hash = hash_of_query(found.index, call.args);
        self.depend_on_read(unit, None, call);
        if !self.try_search(&mut search, hash) {
            self.note_time(Some(hash), Duration::ZERO);
            // The running jobs share the cores.
            let threads = usize::from(self.shards()) / (self.jobs.report().running + 1);
            let source = Source::Search(Box::new(search), threads.max(1));
            let read = Read::new((found.index, None), call, source, offset);
            return Some(Queried::Deferred(Box::new(read)));
        }
        if let Some(id) = search.shard_to_read() {
            search.read(&mut self.stores.get(id).keyspace);
        }
        let mut reply = BytesMut::new();
        let encoder = &mut Encoder::new(&mut reply, call.version);
        if let Err(error) = search.reply(encoder) {
            self.metrics.count_failed(&error);
            encoder.error(&error);
        }
        Some(Queried::Answered(reply))
    }

    fn begin_search(&mut self, session: &Session, args: Args<'_>) -> Option<Search> {
        self.jobs.threshold(&self.env)?;
        if !session.may_use_jobs() || session.selection.database != 0 {
            return None;
        }
        self.admit_query(args).ok()?;
        let options = self.query_options();
        let ready = |id: &ShardId| self.stores.get(*id).keyspace.ready_index_fields(args.at(1));
        let slowest = self.env.all_shards().min_by_key(ready)?;
        let query = Query::parse(&self.stores.get(slowest).keyspace, args, options).ok()?;
        let mut search = Search::new(query, self.env.now().unix, session.client.version);
        let mut ids = self.env.all_shards();
        ids.all(|id| search.add_shard(&mut self.stores.get(id).keyspace))
            .then_some(search)
    }

    /// Runs a search up to its answer or its error, but opens no cursor. Returns false, with the search at its start, if it is long.
    fn try_search(&mut self, search: &mut Search, hash: u64) -> bool {
        if self.was_long_query(hash) {
            return false;
        }
        let allowance = self.allowance();
        loop {
            search.compute(&run_in_turn, &|| allowance.is_spent());
            if search.has_answer() {
                return true;
            } else if allowance.is_spent() {
                self.note_long_query(hash);
                search.restart();
                return false;
            }
            let Some(id) = search.shard_to_read() else {
                return true;
            };
            search.read(&mut self.stores.get(id).keyspace);
        }
    }
}
