//! Connects the stores to the codec, and tells which store can still make room by compressing values.

use super::{Store, Stores};
use crate::compression::{Dictionaries, StoreCodec};
use kevy_config::Settings;
use kevy_engine::Keyspace;
use kevy_engine::compression::{Mode, Urgency};
use kevy_proto::ids::ShardId;
use std::sync::Arc;

/// The mode that the settings ask for.
pub(crate) fn compression_mode(settings: &Settings) -> Mode {
    match &settings.memory {
        memory if memory.value_compression_eager => Mode::Eager,
        memory if memory.value_compression => Mode::RarelyUsed,
        _ => Mode::Off,
    }
}

/// Applies `mode` to a keyspace. With compression off, the keyspace keeps its state only while the process has compressed values.
pub(crate) fn set_compression(keyspace: &mut Keyspace, shared: &Arc<Dictionaries>, mode: Mode) {
    if mode == Mode::Off && !shared.has_values() {
        keyspace.end_compression();
    } else {
        StoreCodec::install(keyspace, shared, mode);
    }
}

impl Store {
    /// How urgent compression is for this store when `maxmemory` is exceeded.
    #[inline]
    pub(super) fn urgency(&self) -> Urgency {
        match self.keyspace.count_evictable(self.policy) {
            0 => Urgency::LastResort,
            _ => Urgency::Memory,
        }
    }
}

impl Stores {
    pub(crate) fn dictionaries(&self) -> &Arc<Dictionaries> {
        &self.shared.dictionaries
    }

    /// Runs one step of compression in a latched store, because `maxmemory` is exceeded. Returns false if the store had nothing to do.
    pub(crate) fn compress_for_room(&mut self, id: ShardId) -> bool {
        let store = self.get(id);
        let urgency = store.urgency();
        let has_backlog = store.keyspace.compression_backlog(urgency) > 0;
        if has_backlog {
            store.keyspace.continue_compression(urgency);
        }
        self.report(id);
        has_backlog
    }
}
