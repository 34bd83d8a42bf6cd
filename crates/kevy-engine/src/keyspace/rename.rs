//! Renaming a key, and deciding whether to log only the two names or the whole value.

use super::Keyspace;
use kevy_proto::slot::{SlotMap, slot_of};

/// When `RENAME` is logged as the two key names instead of the whole value. Replaying that needs both keys in one keyspace, so the choice
/// depends on who replays the log, such as replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RenameByName {
    /// Never, because consumers of the log filter it by key and may not have the source key.
    #[default]
    Never,
    /// For a large value whose keys share a slot. This works for replicas with any number of shards.
    WithinSlot,
    /// If both keys belong to one shard. Replicas must be sharded like this node.
    WithinPartition,
    /// Always. For use when the logged commands are never replayed, and only report which keys have changed.
    Always,
}

impl Keyspace {
    /// Sets when `RENAME` is logged as just its two key names, without the value.
    pub fn set_rename_by_name(&mut self, when: RenameByName) {
        self.rename_by_name = when;
    }

    /// When `RENAME` is logged as just its two key names, without the value.
    pub fn rename_by_name(&self) -> RenameByName {
        self.rename_by_name
    }

    /// Whether renaming `from` to `to` may be logged as just the two key names, without the value.
    pub(crate) fn renames_by_name(&self, from: &[u8], to: &[u8]) -> bool {
        let bytes = || self.held(from).map_or(0, super::Entry::memory_bytes);
        let may_derive = || self.may_derive(bytes()) && self.is_copyable(from);
        match self.rename_by_name {
            RenameByName::Never => false,
            RenameByName::WithinSlot => {
                (bytes() >= self.large_value_bytes && slot_of(from) == slot_of(to)) || may_derive()
            }
            RenameByName::WithinPartition => self.is_within_partition(from, to) || may_derive(),
            RenameByName::Always => true,
        }
    }

    pub(super) fn is_within_partition(&self, from: &[u8], to: &[u8]) -> bool {
        let map = SlotMap::new(self.partition.count);
        map.owner_of_key(from) == map.owner_of_key(to)
    }

    /// Renames the entry at `from` to `to`, which must not exist.
    pub(crate) fn rename(&mut self, from: &[u8], to: &[u8]) {
        if self.table_id_of(from) != self.table_id_of(to) {
            // A table's snapshot cannot follow a partly written value to another table, so `take` finishes it.
            if let Some(taken) = self.take(from) {
                self.put_as_changed(taken.with_key(to));
            }
            return;
        }
        let hash = self.locate(from);
        let place = self.find(hash, from);
        let Some(mut entry) = place.and_then(|place| self.unlink(hash, place)) else {
            return;
        };
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.rename(&mut entry, to);
        }
        self.rename_for_dumps(from, to);
        let hash = self.table.hash(to);
        self.note_write(hash);
        self.insert(hash, entry.with_key(to));
    }
}
