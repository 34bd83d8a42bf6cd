//! Loads initial keys and libraries into a server without a log. Shard 0 does it before any client can access a store.

use crate::shard::Shard;
use kevy_engine::Effects;
use kevy_engine::keyspace::{Detached, ExpiryMode};
use kevy_log::{Effect, Replayer};
use kevy_proto::resp::{Args, ErrorReply};

impl Shard {
    /// Inserts a key into its store without logging it, and compresses or evicts as the settings ask.
    pub(crate) fn preload_key(&mut self, entry: Detached) {
        let owner = self.env.map().owner_of_key(entry.key());
        let keyspace = &mut self.latch_alone(owner).keyspace;
        keyspace.put(entry);
        keyspace.set_loading(true);
        keyspace.compress_loaded();
        keyspace.set_loading(false);
        if self.exceeds_room_for_loading(owner) {
            self.latch_all();
            self.evict_while_loading();
        }
        self.stores.release();
    }

    /// Defines a search index or an alias.
    pub(crate) fn preload_index(&mut self, request: Args<'_>) -> Result<(), ErrorReply> {
        let now = self.env.now();
        let defined = self.env.all_shards().try_for_each(|id| {
            let (effect, keyspace) = (Effect::parse(request)?, &mut self.latch_alone(id).keyspace);
            let mode = keyspace.expiry_mode();
            keyspace.set_expiry_mode(ExpiryMode::Ignore);
            let applied =
                Replayer::default().apply_effect(keyspace, &mut Effects::off(), effect, now);
            keyspace.set_expiry_mode(mode);
            applied
        });
        self.stores.release();
        defined
    }

    /// Loads a function library without logging it.
    pub(crate) fn preload_library(&mut self, request: Args<'_>) -> Result<(), ErrorReply> {
        self.scripts.apply_to_libraries(request)
    }
}
