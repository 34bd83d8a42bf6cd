//! Gives the `kevy-member` state machine access to the shards, for one step at a time.

use crate::core::Core;
use crate::held::Held;
use crate::shard::Shard;
use bytes::Bytes;
use kevy_engine::keyspace::ForeignKeys;
use kevy_engine::{Effects, Keyspace};
use kevy_proto::domain::{NamedChange, Note, Position, Shape};

/// All shards, locked together because the lock order does not allow taking them on demand.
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

    /// Does nothing: `commit` reads each shard's changes directly from the shard, so they need not be collected first.
    fn record(&mut self, _: usize) {}

    fn set_foreign_keys(&mut self, foreign: &ForeignKeys) {
        self.held
            .shards()
            .for_each(|(_, shard)| shard.keyspace.set_foreign_keys(foreign.clone()));
    }

    fn commit(&mut self) {
        // A log error is ignored here, since the member's next flush reports it.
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

impl kevy_member::group::Host for Lent<'_> {
    /// Reports that all committed writes are in the log. That is always true here: a call keeps its shards locked until its
    /// changes are logged, and this thread holds all shards.
    fn log_commits(&mut self) -> bool {
        true
    }

    /// Applies another member's change to a search index definition. Always returns `true` (do not retry), since an embedded
    /// store fails only on a definition that it can never apply.
    fn adopt_definition(&mut self, change: &NamedChange) -> bool {
        crate::indexes::adopt(self.core, &mut self.held, change);
        true
    }

    fn log_note(&mut self, note: &Note) {
        if let Some(log) = &self.core.log {
            log.append_note(self.held.now, note);
        }
    }

    fn log_records(&mut self, shape: Shape, records: &[(Position, Bytes)]) -> Option<u64> {
        match (&self.core.log, self.core.writer.as_deref()) {
            (Some(log), writer) => log.append_records(&mut self.held, writer, shape, records),
            (None, Some(writer)) => {
                for (_, entry) in records {
                    writer.append(entry.clone());
                }
            }
            (None, None) => {}
        }
        self.held
            .shards()
            .for_each(|(_, shard)| shard.effects.clear());
        None
    }
}
