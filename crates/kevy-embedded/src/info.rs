//! The statistics of a store.

use crate::core::Core;
use crate::log::LogInfo;
use crate::replica::ReplicaInfo;
use crate::writer::WriterInfo;

/// The statistics of a store, summed over its shards. The shards are read one at a time, so the sums are not an atomic snapshot.
///
/// ```
/// use kevy_embedded::{Config, Info, Store};
///
/// let store = Store::open(Config::default())?;
/// store.set(b"k", b"v")?;
/// let Info { keys, used_memory_bytes, .. } = store.info();
/// assert!(keys == 1 && used_memory_bytes > 0);
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Info {
    /// The number of shards, each with its own lock.
    pub shards: usize,
    /// The number of keys, including expired ones that are not removed yet.
    pub keys: usize,
    /// The number of keys with an expiry.
    pub expiring_keys: usize,
    /// An estimate of the memory that keys and values take, in bytes.
    pub used_memory_bytes: usize,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Keys removed because they expired.
    pub expired_keys: u64,
    /// Keys evicted to stay within the memory limit.
    pub evicted_keys: u64,
    /// Changes since the store was opened.
    pub changes: u64,
    /// The state of the log, if the store is persistent.
    pub log: Option<LogInfo>,
    /// The state of replication, if the store is a replica.
    pub replica: Option<ReplicaInfo>,
    /// The store's replicas, if it accepts any.
    pub writer: Option<WriterInfo>,
}

impl Info {
    pub(crate) fn of(core: &Core) -> Self {
        let mut info = Self {
            shards: core.shards.len(),
            replica: core.replica.as_ref().map(|replica| replica.info()),
            writer: core
                .writer
                .as_ref()
                .map(|writer| writer.info(core.clock.monotonic())),
            log: core.log.as_ref().map(|log| log.info()),
            ..Self::default()
        };
        for index in 0..core.shards.len() {
            let [
                keys,
                expiring,
                bytes,
                changes,
                hits,
                misses,
                expired,
                evicted,
            ] = crate::figures::read(core, index);
            info.keys += keys as usize;
            info.expiring_keys += expiring as usize;
            info.used_memory_bytes += bytes as usize;
            info.changes += changes;
            info.hits += hits;
            info.misses += misses;
            info.expired_keys += expired;
            info.evicted_keys += evicted;
        }
        info
    }
}
