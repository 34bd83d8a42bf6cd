//! One shard's statistics, for `INFO`.

use crate::base::Sharing;
use crate::durability::SaveReport;
use crate::election::{ElectionState, Elector};
use crate::group::FailoverState;
use crate::metrics::{Histograms, Stats};
use crate::replication::ReplicationReport;
use crate::replication::ReportedRole;
use crate::scripting::ScriptingReport;
use crate::shard::Shard;
use crate::store::Store;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Now;

/// A snapshot of one shard's statistics.
#[derive(Clone, Debug)]
pub(crate) struct Summary {
    /// Its counters.
    pub stats: Stats,
    /// Counters of its keys.
    pub keyspace: kevy_engine::keyspace::KeyspaceStats,
    /// Sessions connected.
    pub clients: usize,
    /// The number of blocked or paused sessions.
    pub blocked_clients: usize,
    /// Largest input of a session, in bytes.
    pub largest_input_bytes: usize,
    /// Largest output of a session, in bytes.
    pub largest_output_bytes: usize,
    /// Keys.
    pub keys: usize,
    /// Keys with an expiry.
    pub expires: usize,
    /// Estimated bytes of its keys and values.
    pub keyspace_bytes: usize,
    /// Average time to live of the keys with an expiry, in milliseconds.
    pub average_ttl_ms: i64,
    /// Changes since the start.
    pub changes: u64,
    /// The state of snapshots and the log. Set only on shard 0, and only if the log is on.
    pub persistence: Option<SaveReport>,
    /// The node's role and replication state.
    pub replication: ReplicationReport,
    /// Whether its files are being loaded.
    pub is_loading: bool,
    /// The number of long-lived locks on the shard's store, such as that of `DEBUG RELOAD`, that are held or awaited.
    pub claims: usize,
    /// Scripts and functions.
    pub scripting: ScriptingReport,
    /// Sessions that track what they read.
    pub tracking_clients: usize,
    /// Keys that somebody has cached.
    pub tracked_keys: usize,
    /// The number of tracking clients, summed over all tracked keys.
    pub tracked_items: usize,
    /// The number of `BCAST` prefixes, counting the clients of all shards.
    pub tracked_prefixes: usize,
    /// The highest sampled size of its keys and values, in bytes.
    pub peak_bytes: usize,
    /// Bytes that its sessions hold.
    pub client_bytes: usize,
    /// The command latency histograms, if they were requested.
    pub histograms: Option<Histograms>,
}

/// The part of a [`Summary`] that comes from the store.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoreFigures {
    loaded_keys: usize,
    keyspace: kevy_engine::keyspace::KeyspaceStats,
    keys: usize,
    expires: usize,
    bytes: usize,
    average_ttl_ms: i64,
    changes: u64,
    tracked_keys: usize,
    tracked_items: usize,
    tracked_prefixes: usize,
    blocking_keys: (usize, usize),
    watched_keys: usize,
    tracking_bytes: usize,
    databases: Vec<kevy_engine::keyspace::DatabaseSize>,
}

impl StoreFigures {
    pub(crate) fn of(store: &Store, now: Now) -> Self {
        let hidden = store.keyspace.hidden_len();
        Self {
            keyspace: store.keyspace.stats(),
            loaded_keys: store.loaded_keys,
            keys: store.keyspace.len() - hidden,
            expires: store.keyspace.expires_len() - hidden,
            bytes: store.keyspace.used_bytes(),
            average_ttl_ms: store.keyspace.average_ttl_ms(now),
            changes: store.changes(),
            tracked_keys: store.tracking.keys(),
            tracked_items: store.tracking.items(),
            tracked_prefixes: store.tracking.prefixes(),
            blocking_keys: store.waiters.key_counts(),
            watched_keys: store.watches.key_count(),
            tracking_bytes: store.tracking.heap_bytes(),
            databases: store.keyspace.database_sizes(now),
        }
    }

    pub(crate) fn write_to(&self, summary: &mut Summary) {
        summary.keyspace = self.keyspace;
        summary.keys = self.keys;
        summary.expires = self.expires;
        summary.keyspace_bytes = self.bytes;
        summary.average_ttl_ms = self.average_ttl_ms;
        summary.changes = self.changes;
        summary.tracked_keys = self.tracked_keys;
        summary.tracked_items = self.tracked_items;
        summary.tracked_prefixes = self.tracked_prefixes;
        summary.stats.blocking_keys = self.blocking_keys;
        summary.stats.watched_keys = self.watched_keys;
        summary.stats.tracking_bytes = self.tracking_bytes;
        summary.stats.databases.clone_from(&self.databases);
    }
}

impl Shard {
    /// Adds to the statistics how often this shard has accessed locks and counters that it shares with other cores.
    pub(crate) fn gather_sharing(&mut self) {
        let totals = &mut self.metrics.stats().routing.sharing;
        totals[Sharing::LogLocks as usize] += self.durability.take_lock_count();
        for (total, count) in totals.iter_mut().zip(self.stores.take_counts()) {
            *total += count;
        }
    }

    /// Publishes the counters for `INFO` on other shards. Called once per event-loop iteration, before its replies leave.
    pub(crate) fn publish_counters(&mut self) {
        if self.shards() == 1 {
            return;
        }
        if self.metrics.stats().take_stale() || self.clients.has_pause() {
            self.latch_alone(self.env.id());
            let mut summary = self.counters();
            self.stores.release();
            let mut published = self.shared.summary(self.env.id()).lock();
            // A shard that is at work still sends replies in this iteration, so only an idle one's summary stays current.
            summary.stats.is_outdated = (published.as_ref())
                .is_none_or(|old| old.stats.activity() != summary.stats.activity());
            *published = Some(summary);
        } else if let Some(summary) = &mut *self.shared.summary(self.env.id()).lock() {
            self.metrics.stats().publish_to(&mut summary.stats);
            summary.stats.is_outdated |= summary.clients != self.clients.connected();
            summary.clients = self.clients.connected();
            summary.blocked_clients = self.clients.blocked_sessions();
        }
    }

    /// Makes `INFO` ask this shard until it has published its summary again, at the end of this event-loop iteration.
    pub(crate) fn withdraw_summary(&mut self) {
        if self.env.id() != ShardId(0) && self.stores.has_joined() {
            self.metrics.stats().mark_stale();
            if let Some(summary) = &mut *self.shared.summary(self.env.id()).lock() {
                summary.stats.is_outdated = true;
            }
        }
    }

    /// The summary that shard `id` would give, if that can be told without waking it or waiting for its store.
    pub(super) fn current_summary(&self, id: ShardId) -> Option<Box<Summary>> {
        if id == ShardId(0)
            || id == self.env.id()
            || !self.stores.has_joined()
            || self.shared.queues.len(id) > 0
        {
            return None;
        }
        // A blocked client may have been served, with its reply still on the way to its shard. A question arrives after that reply.
        let published = self.shared.summary(id).lock();
        let mut summary = Box::new(
            published
                .as_ref()
                .filter(|summary| !summary.stats.is_outdated && summary.blocked_clients == 0)?
                .clone(),
        );
        drop(published);
        // Other shards run commands on the store of a sleeping one.
        let figures = self.stores.try_with(id, |store| {
            store.waiters.remove_served(id);
            StoreFigures::of(store, self.env.now())
        })?;
        figures.write_to(&mut summary);
        summary.stats.loaded_keys = figures.loaded_keys as u64;
        summary.peak_bytes = summary.peak_bytes.max(figures.bytes);
        Some(summary)
    }

    /// As [`Shard::summary`], without the names of channels, which may be many.
    pub(crate) fn counters(&self) -> Summary {
        let paused = (self.clients.sessions()).take_while(|_| self.clients.has_pause());
        let buffers = self.clients.buffers();
        let figures = self
            .stores
            .inspect(self.env.id(), |store| {
                StoreFigures::of(store, self.env.now())
            })
            .unwrap_or_default();
        let mut stats = self.metrics.read_stats().clone();
        stats.blocking_keys = figures.blocking_keys;
        stats.watched_keys = figures.watched_keys;
        stats.tracking_bytes = figures.tracking_bytes;
        (stats.pubsub_clients, stats.watching_clients) = (buffers.subscribers, buffers.watchers);
        stats.databases = figures.databases;
        stats.core = self.env.spread().core;
        stats.loaded_keys = figures.loaded_keys as u64;
        stats.failed_rewrites = self
            .durability
            .own_log()
            .map_or(0, |log| log.failed_rewrites());
        Summary {
            stats,
            keyspace: figures.keyspace,
            clients: self.clients.connected(),
            blocked_clients: self.clients.blocked_sessions()
                + paused.filter(|session| session.is_paused()).count(),
            largest_input_bytes: buffers.largest_input,
            largest_output_bytes: buffers.largest_output,
            keys: figures.keys,
            expires: figures.expires,
            keyspace_bytes: figures.bytes,
            average_ttl_ms: figures.average_ttl_ms,
            changes: figures.changes,
            persistence: self.durability.persistence_report(&self.env),
            replication: self.replication_report(),
            is_loading: self.is_loading(),
            claims: self.stores.claims(),
            scripting: self.scripts.scripting_report(),
            tracking_clients: self.clients.tracking_sessions(),
            tracked_keys: figures.tracked_keys,
            tracked_items: figures.tracked_items,
            tracked_prefixes: figures.tracked_prefixes,
            peak_bytes: self.metrics.read_stats().peak_bytes.max(figures.bytes),
            client_bytes: buffers.all,
            histograms: None,
        }
    }

    /// Builds the node's replication report. It is empty on shards other than 0.
    pub(in crate::exec) fn replication_report(&self) -> ReplicationReport {
        if self.env.id().0 > 0 {
            return ReplicationReport::default();
        }
        let mut report = self.report_of_role();
        let readiness = self.current_readiness().name();
        report.election.push(("readiness", readiness.into()));
        report
    }

    fn report_of_role(&self) -> ReplicationReport {
        let Some(replication) = &self.replication else {
            return ReplicationReport::without_replication(
                &self.env,
                self.durability.startup_fault().is_some(),
            );
        };
        let elector = self.election.as_deref().and_then(ElectionState::elector);
        let mut fields =
            elector.map_or_else(Vec::new, |elector| elector.election_fields(&self.env));
        if let Some(scoping) = &self.scopes {
            fields.extend(scoping.scope_fields(&self.env));
            let bytes = self.footprint_bytes(self.stores.standby_bytes());
            fields.push(("scopes_standby_memory", bytes.to_string()));
        }
        let failover = replication
            .failover_state()
            .or_else(|| elector?.failover_state())
            .or_else(|| self.scopes.as_ref()?.failover_state());
        fields.extend(failover.map(|state| (FailoverState::FIELD, state.name().into())));
        let mut report = replication.report(&self.env, fields);
        if let ReportedRole::Replica { link, .. } = &mut report.standing {
            // Heartbeats do not wait behind the stream, so they know of the entries that are still in the network.
            let last = elector.and_then(Elector::offset_of_primary).unwrap_or(0);
            link.lag_frames = link.lag_frames.max(last.saturating_sub(link.offset));
            link.up &= self.has_ready_copy();
        }
        report
    }

    /// Whether a snapshot is under way here, or about to be.
    pub(in crate::exec) fn is_saving(&self) -> bool {
        self.durability.is_snapshot_active()
            || self
                .durability
                .saving()
                .status
                .lock()
                .running_since
                .is_some()
    }

    /// Whether the shard's data is still being loaded.
    pub(crate) fn is_loading(&self) -> bool {
        self.durability.is_loading()
    }
}
