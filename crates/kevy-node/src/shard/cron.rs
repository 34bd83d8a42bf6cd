//! What a shard does some times a second.

use super::EXPIRED_PER_TURN;
use super::Shard;
use crate::latency::Event;
use crate::tracking::Asker;
use kevy_engine::keyspace::ExpiryMode;
use std::time::Duration;

impl Shard {
    pub(super) fn run_cron(&mut self) {
        let now = self.now;
        self.next_cron = now.monotonic + self.cron_interval();
        if self.has_joined() {
            self.look_after_store();
        }
        self.gate.look_again();
        self.close_idle_clients();
        self.close_slow_clients();

        self.settle_if_due();

        self.drive_departure();
        self.advance_shutdown();
    }

    fn look_after_store(&mut self) {
        if self.exceeds_maxmemory() && !self.is_shutting_down() && self.evict() > Some(0) {
            self.next_cron = self.now.monotonic;
        }
        self.expire();
        let keyspace = &self.own_store().keyspace;
        let (keys, used_bytes) = (keyspace.len(), keyspace.used_bytes());
        self.note_key_count(keys);
        self.stats.sample(self.now, used_bytes);
        self.want_snapshot_if_due();
        self.stats.mark_stale();
        self.latches.release();
    }

    /// Removes keys whose time has come. If more are due it goes on in the next turn, with a budget that grows with the writes
    /// in between, so that no load outruns it.
    fn expire(&mut self) {
        if self.is_store_claimed() || self.expiry_mode() == ExpiryMode::Hide {
            self.expiry_backlog = None;
            return;
        }
        self.asker = Asker::default();
        let expiring = self.own_store().keyspace.expires_len();
        while self.latches.time(|| self.shared.clock.now()).is_none() {
            self.take_permit();
            self.latches.get(self.id);
        }
        let added = self
            .expiry_backlog
            .map_or(0, |before| expiring.saturating_sub(before));
        let most = EXPIRED_PER_TURN * self.settings.memory.active_expire_effort as usize + added;
        let began = self.clock();
        let keyspace = &mut self.latches.get(self.id).keyspace;
        let has_more = keyspace.expire_due(self.now, most, &mut self.effects);
        self.expiry_backlog = has_more.then(|| keyspace.expires_len());
        let took = self.clock().saturating_since(began);
        self.note_latency(Event::ExpireCycle, took);
        self.commit_own_effects();
    }

    /// Goes on with expired keys that the last turn has left.
    pub(super) fn continue_expiry(&mut self) {
        if self.expiry_backlog.is_some() {
            self.expire();
        }
    }

    /// How often the shard looks after what nobody asked for: expired keys, idle clients (`hz`).
    fn cron_interval(&self) -> Duration {
        Duration::from_secs(1) / self.settings.server.hz.max(1)
    }
}
