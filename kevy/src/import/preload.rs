//! Carries the keys that a server without a log has read at its start into its shards.

use super::placing::drain;
use crate::spill_file::TemporaryFiles;
use kevy_config::Settings;
use kevy_engine::Keyspace;
use kevy_engine::keyspace::Policy;
use kevy_engine::spill::SpillDirectory;
use kevy_log::Spill;
use kevy_node::Prepared;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::Now;
use std::path::Path;

/// The number of chains of a spill, which take 8 bytes each.
const CHAINS: usize = 1 << 18;
/// How many keys shard 0 takes in one turn, by their size.
const PART_BYTES: usize = 128 << 10;

/// The memory within which a server must read files at its start. There is no such limit if it will keep all keys as they are read.
pub(super) fn limit_for_loading(settings: &Settings) -> Option<usize> {
    let may_shrink =
        settings.memory.value_compression || settings.server.maxmemory_policy != Policy::NoEviction;
    let limit_bytes = settings.server.maxmemory as usize;
    (limit_bytes > 0 && (may_shrink || settings.persistence.aof)).then_some(limit_bytes)
}

/// A spill in `directory` for the keys that do not fit into `limit_bytes`, beside the allocator's overhead.
pub(super) fn spill_above(limit_bytes: usize, directory: &Path) -> Spill {
    let mut spill = Spill::new(TemporaryFiles(directory.into()).create(), CHAINS);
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

    /// Passes the libraries, the indexes and the keys to `send`, until that returns false.
    pub(crate) fn send(mut self, send: &mut impl FnMut(Prepared) -> bool) -> Result<(), String> {
        let libraries = self.libraries.into_iter().map(Prepared::Library);
        let indexes = self
            .keyspace
            .index_definitions()
            .into_iter()
            .map(Prepared::Index);
        if !libraries.chain(indexes).all(&mut *send) {
            return Ok(());
        }
        let (mut keys, mut part, mut bytes) = (0, Vec::new(), 0);
        // An error without a text means that the server stops.
        let mut put = |keyspace: &mut Keyspace| {
            keys += keyspace.len();
            drain(keyspace, |entry| {
                bytes += entry.entry().memory_bytes();
                part.push(entry);
                if bytes >= PART_BYTES {
                    bytes = 0;
                    send(Prepared::Keys(std::mem::take(&mut part)))
                        .then_some(())
                        .ok_or(None)?;
                }
                Ok(())
            })
        };
        let has_spilled = self.spill.is_some();
        let describe = |what| Some(format!("cannot replay the command {what}"));
        let drained = match self.spill {
            Some((spill, now)) => spill.drain((&mut self.keyspace, now), put, describe),
            None => put(&mut self.keyspace),
        };
        if drained.is_ok() && send(Prepared::Keys(part)) && has_spilled {
            tracing::info!(
                "{keys} keys were loaded, including those that had to wait in a temporary file"
            );
        }
        drained.or_else(|fault| fault.map_or(Ok(()), Err))
    }
}
