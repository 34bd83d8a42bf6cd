//! A shard's periodic work.

use super::Shard;
use crate::store::COMMIT_BUFFERS;
use std::time::Duration;

impl Shard {
    pub(super) fn run_cron(&mut self) {
        let now = self.env.now();
        self.lifecycle.next_cron = now.monotonic + self.cron_interval();
        if self.stores.has_joined() {
            self.look_after_store();
            self.save_if_due();
            self.stores.watch_neighbour();
            if self.stores.redis_feed().is_open() {
                self.stores.redis_feed().handle_time(&mut self.env);
            }
        }
        if self.metrics.counts_hot_keys() {
            self.follow_survey();
        }
        self.note_connections_read();
        self.follow_finished_shards();
        self.durability.look_again();
        self.clients.sample_buffers();
        self.clients.count_load_if_due(&self.env);
        for slot in self.clients.idle_clients(&self.env) {
            self.close(slot);
        }
        for slot in self.clients.slow_clients(&self.env) {
            self.close_slow(slot);
        }
        self.with_own_log(|log, env, stores| {
            log.watch_disk(env);
            log.confirm_if_idle(env);
            log.trim_unstreamed_backlog(env);
            log.settle(env, stores);
        });
        self.durability.report_syncs(&self.env);
        self.durability.pace_scrub(&self.env, self.cron_interval());
        self.durability.measure_growth(&self.env);
        self.durability.limit_history(&self.env);
        self.erase_old_values();
        self.look_after_feed();
        self.release_spare_batch();
        self.release_memory_if_due();

        if let Some(links) = &mut self.lifecycle.keep_alive_links {
            links.drive(&mut self.env);
        }
        if self.control().is_some() {
            self.send_libraries_to_members();
        }
        self.abandon_silent_writers();
        self.drive_pending_shutdown();
        self.advance_shutdown();
    }

    /// On shard 0: drops what is too old from the backlogs and the slow log, where clients could still read deleted values.
    fn erase_old_values(&mut self) {
        let Some(period) = self.env.erasure_period().filter(|_| self.env.id().0 == 0) else {
            return;
        };
        let now = self.env.now().unix;
        self.metrics.slow_log().erase_old_arguments(period, now);
        if let Some(control) = self.scopes.as_mut().and_then(|scopes| scopes.control_mut()) {
            control.expire_backlogs(period, now);
        }
        let replication = self.replication.as_deref_mut();
        let needs_log = replication.is_some_and(|it| it.expire_backlog(period, now));
        if !needs_log && let Some(mut log) = self.durability.own_log() {
            log.expire_backlog();
        }
    }

    fn look_after_store(&mut self) {
        if self.exceeds_maxmemory() && !self.is_shutting_down() && self.evict() > Some(0) {
            self.lifecycle.next_cron = self.env.now().monotonic;
        }
        self.expire();
        self.wake_claimers();
        self.own_store();
        self.stores.shrink_shown();
        self.look_after_databases();
        self.own_store().keyspace.end_abandoned_dumps();
        self.own_store().shrink_tables();
        let kept_bytes = self.env.kept_buffer_bytes(COMMIT_BUFFERS);
        self.own_store().log.staged.keep_at_most(kept_bytes);
        self.look_after_indexes();
        self.update_figures();
        if self
            .clients
            .tend_tracking_table(&self.env, &mut self.stores)
        {
            self.lifecycle.next_cron = self.env.now().monotonic;
        }
        self.flush_mail();
        if let Some(router) = self.env.router() {
            self.stores.count_standby_bytes(self.env.id(), router);
        }
        let keyspace = &self.own_store().keyspace;
        let (keys, used_bytes) = (keyspace.len(), keyspace.used_bytes());
        self.plan_compaction();
        self.plan_compression();
        self.stores.refresh_rank(self.env.now());
        self.note_key_count(keys);
        let (now, exceeds_maxmemory) = (self.env.now().monotonic, self.exceeds_maxmemory());
        self.metrics.stats().sample_excess(now, exceeds_maxmemory);
        self.metrics.stats().sample(self.env.now(), used_bytes);
        self.durability.count_changes(self.stores.own());
        self.durability.want_snapshot_if_due(&self.env);
        let ends = self
            .durability
            .own_log()
            .map(|log| (log.stable(), log.end()));
        let (stable, end) = ends.unwrap_or_default();
        self.metrics.stats().sample_log(now, stable, end);
        self.metrics.stats().mark_stale();
        self.stores.refresh_admission();
        self.announce_readiness();
        self.report();
        self.stores.release();
    }

    fn look_after_databases(&mut self) {
        let count = self.env.databases();
        let keyspace = &self.own_store().keyspace;
        let hidden = keyspace.database_after(count - 1);
        let was_told = std::mem::replace(&mut self.lifecycle.has_hidden_database, hidden.is_some());
        if let Some(database) = hidden.filter(|_| !was_told) {
            tracing::warn!(
                shard = self.env.id().0,
                "Database {database} has keys, which are kept, but clients can select only {count} databases. Raise the setting databases"
            );
        }
    }

    /// The interval of periodic work such as expiry and idle timeouts (`hz`).
    fn cron_interval(&self) -> Duration {
        Duration::from_secs(1) / self.env.settings().server.hz.max(1)
    }
}
