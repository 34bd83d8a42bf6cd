//! Loads initial keys and libraries into a server without a log. Shard 0 does it before its event loop starts, when no
//! other shard can access a store.

use crate::shard::Shard;
use kevy_engine::keyspace::Detached;
use kevy_proto::resp::{Args, ErrorReply};

impl Shard {
    /// Inserts a key into its store without logging it. Call it on shard 0, before the event loop starts.
    #[doc(hidden)]
    pub fn preload_key(&mut self, entry: Detached) {
        let owner = self.env.map().owner_of_key(entry.key());
        self.latch_alone(owner).keyspace.put(entry);
        self.stores.release();
    }

    /// Loads a function library without logging it. Call it on shard 0, before the event loop starts.
    ///
    /// # Errors
    /// The library cannot be loaded.
    #[doc(hidden)]
    pub fn preload_library(&mut self, request: Args<'_>) -> Result<(), ErrorReply> {
        self.scripts.apply_to_libraries(request)
    }
}
