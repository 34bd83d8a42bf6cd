//! Loads initial keys and libraries into a server without a log. Shard 0 does it before its first turn, when no other
//! shard can reach a store.

use crate::shard::Shard;
use kevy_engine::keyspace::Detached;
use kevy_proto::resp::{Args, ErrorReply};

impl Shard {
    /// On shard 0, before its first turn: puts a key into its owner's store. Nothing is logged.
    #[doc(hidden)]
    pub fn preload_key(&mut self, entry: Detached) {
        let owner = self.env.map().owner_of_key(entry.key());
        self.latch_alone(owner).keyspace.put(entry);
        self.stores.release();
    }

    /// On shard 0, before its first turn: loads a function library. Nothing is logged.
    ///
    /// # Errors
    /// The library cannot be loaded.
    #[doc(hidden)]
    pub fn preload_library(&mut self, request: Args<'_>) -> Result<(), ErrorReply> {
        self.scripts.apply_to_libraries(request)
    }
}
