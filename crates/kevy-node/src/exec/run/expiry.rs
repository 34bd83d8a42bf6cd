//! Active expiry: the owner of a store removes the keys that have expired.

use crate::metrics::latency::Event;
use crate::shard::Shard;
use kevy_engine::keyspace::ExpiryMode;

/// How many expired keys one event-loop iteration removes, per level of `active-expire-effort`.
pub(crate) const EXPIRED_PER_TURN: usize = 200;

impl Shard {
    /// Removes expired keys. If more are due, it continues in the next event-loop iteration. The budget then grows by
    /// the expiring keys added in between, so that writes cannot outpace it.
    pub(crate) fn expire(&mut self) {
        // Lock the store before checking whether this node may expire keys. A role change is published first and then locks every store,
        // so it cannot slip in between.
        self.own_store();
        self.stores.refresh_admission();
        if self.env.has_unchanged_member_data() && self.own_store().changes() > 0 {
            self.env.note_outside_write();
        }
        if self.is_closed() || self.is_shutting_down() || self.expiry_mode() == ExpiryMode::Hide {
            self.exec.expiry_backlog = None;
            return;
        }
        // No message announces the first change to a member's data, after which expired keys are removed again.
        if self.own_store().keyspace.expiry_mode() == ExpiryMode::Hide {
            self.restore_expiry_mode();
        }
        let expiring = self.own_store().keyspace.expires_len();
        let added = self
            .exec
            .expiry_backlog
            .map_or(0, |before| expiring.saturating_sub(before));
        let most =
            EXPIRED_PER_TURN * self.env.settings().memory.active_expire_effort as usize + added;
        let began = self.env.clock();
        let (store, effects) = self.stores.with_effects(self.env.id());
        store.keyspace.remove_cancelled_stagings(effects);
        let has_more = store.keyspace.expire_due(self.env.now(), most, effects);
        self.exec.expiry_backlog = has_more.then(|| store.keyspace.expires_len());
        let took = self.env.clock().saturating_since(began);
        let stats = &mut self.metrics.stats().expiry;
        stats.time += took;
        stats.limited_turns += u64::from(has_more);
        self.metrics
            .note_latency(&self.env, Event::ExpireCycle, took);
        self.commit_own_effects();
    }

    /// Continues active expiry if the last step left expired keys.
    pub(crate) fn continue_expiry(&mut self) {
        if self.exec.expiry_backlog.is_some() {
            self.expire();
        }
    }

    pub(crate) fn has_expiry_backlog(&self) -> bool {
        self.exec.expiry_backlog.is_some()
    }
}
