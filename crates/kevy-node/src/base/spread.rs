//! What a shard and its host tell each other about the spread of connections over shards (decision 0028).

use super::Env;
use kevy_proto::ids::ShardId;

/// What a shard tells its host after each turn.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// The commands that the shard has counted. `CONFIG RESETSTAT` sets the number back.
    pub commands: u64,
    /// Why connections must be spread evenly whatever the load, if they must.
    pub fixed_by: Option<&'static str>,
}

/// What the host has decided.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spread {
    /// The number of active shards, counted from shard 0. The others sleep, and active shards run
    /// their keys under the latch.
    pub active_shards: u16,
    /// Why that many are active, in one word for `INFO`.
    pub reason: &'static str,
    /// The core to which this shard is pinned at present.
    pub core: Option<usize>,
}

impl Spread {
    /// The spread on a host that moves no connections.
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

    /// As [`Load::fixed_by`].
    #[inline]
    pub(crate) fn spread_fixed_by(&self) -> Option<&'static str> {
        if !self.is_adaptive {
            return Some("fixed");
        }
        // A client's links to other members belong to its shard, so such a client could never leave a saturated shard.
        self.settings.cluster.forward.then_some("forwarding")
    }
}
