//! The shards, lent to the machine for one step at a time.

use crate::core::Core;
use crate::held::Held;
use crate::shard::Shard;
use kevy_engine::keyspace::ForeignKeys;
use kevy_engine::{Effects, Keyspace};

/// All shards, locked: their order does not allow taking them one by one.
pub(super) struct Lent<'a> {
    pub(super) core: &'a Core,
    pub(super) held: Held<'a>,
}

impl Lent<'_> {
    fn shard(&mut self, index: usize) -> &mut Shard {
        self.held.shard(index).expect("all shards are held")
    }
}

impl kevy_member::Stores for Lent<'_> {
    fn count(&self) -> usize {
        self.held.len()
    }

    fn index_of(&self, key: &[u8]) -> usize {
        self.core.map.owner_of_key(key).index()
    }

    fn get(&mut self, index: usize) -> (&mut Keyspace, &mut Effects) {
        let shard = self.shard(index);
        (&mut shard.keyspace, &mut shard.effects)
    }

    /// Each shard keeps its own effects until they are settled.
    fn record(&mut self, _: usize) {}

    fn set_foreign_keys(&mut self, foreign: &ForeignKeys) {
        self.held
            .shards()
            .for_each(|(_, shard)| shard.keyspace.set_foreign_keys(foreign.clone()));
    }

    fn commit(&mut self) {
        // A fault shows in the flush that follows.
        self.core.settle_within(&mut self.held);
    }

    fn has_room(&mut self) -> bool {
        let limit = self.core.memory_limit_bytes();
        limit == 0
            || self
                .held
                .shards()
                .all(|(_, shard)| shard.keyspace.used_bytes() as u64 <= limit)
    }
}
