//! The data that a shard and its host exchange to distribute connections over shards (decision 0028).

use super::Env;
use kevy_proto::ids::ShardId;

/// The load that a shard reports to its host after each event-loop iteration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// The number of commands that the shard has processed. `CONFIG RESETSTAT` resets it.
    pub commands: u64,
    /// Why connections must be spread evenly whatever the load, if they must.
    pub fixed_by: Option<&'static str>,
}

/// The host's decision on which shards serve connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spread {
    /// The number of shards that serve connections, counted from shard 0. The other shards sleep, and active shards lock and access their
    /// keys directly.
    pub active_shards: u16,
    /// The reason for the value of `active_shards`, in one word for `INFO`.
    pub reason: &'static str,
    /// The core to which this shard is pinned at present.
    pub core: Option<usize>,
}

impl Spread {
    /// Makes all shards active, for a host that never moves connections.
    pub(super) fn over_all(shards: u16) -> Self {
        Self {
            active_shards: shards,
            reason: "fixed",
            core: None,
        }
    }
}

impl Env {
    #[inline]
    pub(crate) fn spread(&self) -> Spread {
        self.spread
    }

    pub(crate) fn set_spread(&mut self, spread: Spread) {
        assert!((1..=self.shards()).contains(&spread.active_shards));
        self.spread = spread;
    }

    #[inline]
    pub(crate) fn is_active(&self, shard: ShardId) -> bool {
        shard.0 < self.spread.active_shards
    }

    /// Why connections must be spread evenly over all shards whatever the load, if they must.
    #[inline]
    pub(crate) fn spread_fixed_by(&self) -> Option<&'static str> {
        if !self.is_adaptive {
            return Some("fixed");
        }
        // With `forward`, a client's requests use its shard's connections to other members. That ties the client to its shard, so it
        // could never be moved off a saturated one.
        self.settings.cluster.forward.then_some("forwarding")
    }
}
