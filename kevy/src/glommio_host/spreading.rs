//! Measures a shard's load, and moves its connections when the [number of active shards](super::adaptation) changes.

use super::GlommioHost;
use super::pinning::Demand;
use kevy_node::host::{Load, Slot, Spread};
use kevy_proto::time::Instant;

/// The traffic of connections is counted in periods of this many nanoseconds, a power of two near
/// 70 ms.
const PERIOD_NANOS: u64 = 1 << 26;

impl GlommioHost {
    #[inline]
    pub(super) fn begin_work(&mut self, now: Instant) {
        self.turn_began = now;
        self.gauge.begin_work(now);
        self.network.set_period((now.nanos / PERIOD_NANOS) as u32);
    }

    #[inline]
    pub(super) fn end_work(&mut self, now: Instant) {
        self.gauge.end_work(now);
        if self.gauge.is_check_due() {
            self.gauge.check_load(now);
        }
        if self.pinning.is_due(now) {
            let demand = if !self.contention.is_lasting(now.nanos) {
                Demand::None
            } else if self.gauge.loaded_shards(now) < self.cores {
                Demand::OwnCore
            } else {
                Demand::AllCores
            };
            self.pinning.update(now, demand);
        }
    }

    /// Reports the shard's load, and adds the connections that should migrate to `leaving`. Implements
    /// [`Transport::balance`](kevy_node::host::Transport::balance).
    #[inline]
    pub(super) fn follow_controller(
        &mut self,
        load: Load,
        leaving: &mut Vec<Slot>,
    ) -> Option<Spread> {
        // Read the request to migrate connections before the active shard count. The controller thread writes them in the opposite order,
        // so the count is sure to include the migration's target shard.
        let transfer = self.gauge.take_transfer();
        let (active_shards, reason) = self.gauge.report(load, self.network.has_clients());
        let spread = Spread {
            active_shards,
            reason,
            core: self.pinning.core(),
        };
        let before = self.spread.replace(spread);
        let is_fixed = load.fixed_by.is_some();
        if before.is_none_or(|spread| {
            spread.active_shards != active_shards || (is_fixed && spread.reason != reason)
        }) {
            self.network.set_active(active_shards.into(), is_fixed);
        }
        if let Some((to, share)) = transfer {
            self.network.transfer(to, share);
        }
        self.network.take_leaving(leaving);
        Some(spread).filter(|_| before != Some(spread))
    }
}
