//! Diagnostic queries to shards and their answers: the slow log, latencies and `DEBUG` actions.

use crate::metrics::{Event, Histograms, Latencies, SlowRequest};
use crate::shard::Shard;
use kevy_engine::keyspace::Expiry;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::slot::slot_of;
use std::time::Duration;

/// A diagnostic query to a shard, or a `DEBUG` action.
#[derive(Clone, Debug)]
pub enum Observation {
    /// Get up to this many of the newest slow log entries.
    SlowRequests(usize),
    /// How many entries the slow log has.
    SlowLogLength,
    /// Forget the slow log.
    ResetSlowLog,
    /// Get the shard's latency events.
    Latencies,
    /// Reset the named latency events, or all if the list is empty.
    ResetLatencies(Vec<Vec<u8>>),
    /// Get the shard's command histograms.
    Histograms,
    /// Block the shard's thread for this long (`DEBUG SLEEP`).
    Sleep(Duration),
    /// Create the missing keys among `<prefix>:0` to `<prefix>:<count - 1>` that the shard owns.
    Populate {
        /// The number of keys over all shards.
        count: u64,
        /// The prefix of the keys.
        prefix: Vec<u8>,
        /// The length of the values, or `None` for their natural length.
        value_bytes: Option<usize>,
    },
}

/// A shard's answer.
#[derive(Debug)]
pub enum Observed {
    /// Entries of the slow log, newest first.
    SlowRequests(Vec<SlowRequest>),
    /// The length of the slow log.
    Count(usize),
    /// The shard's latency events.
    Latencies(Latencies),
    /// The names of the latency events that were reset.
    Forgotten(Vec<&'static str>),
    /// The shard's command histograms.
    Histograms(Histograms),
    /// The action is complete and has no result.
    Done,
}

impl Shard {
    /// Answers a diagnostic query, or carries out a `DEBUG` action.
    pub(crate) fn observe(&mut self, observation: Observation) -> Observed {
        match observation {
            Observation::SlowRequests(count) => {
                Observed::SlowRequests(self.metrics.slow_log().newest(count, None))
            }
            Observation::SlowLogLength => Observed::Count(self.metrics.slow_log().len()),
            Observation::ResetSlowLog => {
                self.metrics.slow_log().clear();
                Observed::Done
            }
            Observation::Latencies => Observed::Latencies(self.metrics.latencies().clone()),
            Observation::ResetLatencies(names) => {
                let events = self.metrics.latencies().reset(&names);
                Observed::Forgotten(events.into_iter().map(Event::name).collect())
            }
            Observation::Histograms => Observed::Histograms(self.metrics.histograms().clone()),
            Observation::Sleep(duration) => {
                if let Some(sleep) = self.env.config().process.sleep {
                    sleep(duration);
                }
                Observed::Done
            }
            Observation::Populate {
                count,
                prefix,
                value_bytes,
            } => {
                self.own_store();
                self.populate((Some(self.env.id()), 0), None, count, &prefix, value_bytes);
                Observed::Done
            }
        }
    }

    /// Runs `DEBUG POPULATE` in a database: for the store `only`, or for all stores if it is `None`. The caller must hold the latches of
    /// those stores.
    pub(in crate::exec) fn populate(
        &mut self,
        (only, database): (Option<ShardId>, u32),
        by: Option<ConnectionId>,
        count: u64,
        prefix: &[u8],
        value_bytes: Option<usize>,
    ) {
        for number in 0..count {
            let key = [prefix, format!(":{number}").as_bytes()].concat();
            let id = self.env.map().owner(slot_of(&key));
            if only.is_some_and(|only| only != id) {
                continue;
            }
            let (store, effects) = self.stores.with_effects(id);
            let keyspace = store.database(database);
            if keyspace.held(&key).is_some() {
                continue;
            }
            let mut value = format!("value:{number}").into_bytes();
            if let Some(length) = value_bytes {
                value.resize(length, 0);
            }
            keyspace.set_string(&key, &value, Expiry::Never, self.env.now(), effects);
            self.clients
                .announce_effects(&self.env, &mut self.stores, id, by);
        }
    }
}
