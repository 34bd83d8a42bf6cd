//! Carries the keys that a server without a log has read at its start into its shards.

use super::placing::drain;
use crate::spill_file::spill_file_in;
use kevy_config::Settings;
use kevy_engine::Keyspace;
use kevy_engine::keyspace::Policy;
use kevy_log::Spill;
use kevy_node::Shard;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::Now;
use std::io;
use std::path::Path;

/// The number of chains of a spill, which take 8 bytes each.
const CHAINS: usize = 1 << 18;

/// The memory within which a server must read files at its start. There is no such limit if it will keep all keys as they are read.
pub(super) fn limit_for_loading(settings: &Settings) -> Option<usize> {
    let may_shrink =
        settings.memory.value_compression || settings.server.maxmemory_policy != Policy::NoEviction;
    let limit_bytes = settings.server.maxmemory as usize;
    (limit_bytes > 0 && (may_shrink || settings.persistence.aof)).then_some(limit_bytes)
}

/// A spill in `directory` for the keys that do not fit into `limit_bytes`, beside the allocator's overhead.
pub(super) fn spill_above(limit_bytes: usize, directory: &Path) -> Spill {
    let mut spill = Spill::new(spill_file_in(directory), CHAINS);
    spill.set_ceiling(limit_bytes / 8 * 7);
    spill
}

/// The initial keys and function libraries of a server that runs without a log.
pub(crate) struct Preload {
    keyspace: Keyspace,
    libraries: Vec<RequestBuffer>,
    /// The keys that did not fit into memory, and the time at which they were read.
    spill: Option<(Spill, Now)>,
}

impl Preload {
    pub(super) fn new(keyspace: Keyspace, libraries: Vec<RequestBuffer>) -> Self {
        Self {
            keyspace,
            libraries,
            spill: None,
        }
    }

    pub(super) fn with_spill(self, spill: Option<Spill>, now: Now) -> Self {
        let spill = spill.filter(Spill::is_used).map(|spill| (spill, now));
        Self { spill, ..self }
    }

    /// Passes the keys and libraries to shard 0, before its event loop starts.
    pub(crate) fn put_into(mut self, shard: &mut Shard) -> io::Result<()> {
        for request in &self.libraries {
            let loaded = shard.preload_library(request.args());
            loaded.map_err(|error| io::Error::other(error.to_string()))?;
        }
        for request in self.keyspace.index_definitions() {
            let defined = shard.preload_index(request.args());
            defined.map_err(|error| io::Error::other(error.to_string()))?;
        }
        let mut keys = 0;
        let mut put = |keyspace: &mut Keyspace| {
            keys += keyspace.len();
            drain(keyspace, |entry| {
                shard.preload_key(entry);
                Ok(())
            })
        };
        let Some((spill, now)) = self.spill else {
            return put(&mut self.keyspace);
        };
        let describe = |what| io::Error::other(format!("cannot replay the command {what}"));
        spill.drain((&mut self.keyspace, now), put, describe)?;
        tracing::info!(
            "{keys} keys were loaded, including those that had to wait in a temporary file"
        );
        Ok(())
    }
}
