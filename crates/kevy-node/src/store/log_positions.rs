//! How far each log is written and synced, for the other logs (decision 0021).

use crossbeam_utils::CachePadded;
use kevy_proto::ids::ShardId;
use parking_lot::{Mutex, MutexGuard};
use std::sync::atomic::{AtomicU64, Ordering};

/// One lock covers all logs, so whoever sees a frame also sees all that its writer saw.
#[derive(Debug)]
pub(crate) struct LogPositions {
    by_shard: CachePadded<Mutex<Box<[LogPosition]>>>,
    /// Counts syncs and requests for them.
    version: CachePadded<AtomicU64>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct LogPosition {
    /// No client has heard of anything behind this. A kill takes nothing before it.
    pub(crate) shown: u64,
    pub(crate) synced: u64,
    /// Counts the starts and ends of rewrites after a failed sync. While it is odd, a sync does not reach `shown`.
    pub(crate) rewrites: u64,
    pub(crate) is_sync_wanted: bool,
    /// The shards to wake after the next sync.
    pub(crate) waiting: Vec<ShardId>,
}

impl LogPositions {
    pub(super) fn new(shards: u16) -> Self {
        Self {
            by_shard: CachePadded::new(Mutex::new(
                vec![LogPosition::default(); shards.into()].into(),
            )),
            version: CachePadded::default(),
        }
    }

    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, Box<[LogPosition]>> {
        self.by_shard.lock()
    }

    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// To be called under the lock.
    pub(crate) fn note_change(&self) {
        self.version.fetch_add(1, Ordering::Release);
    }
}
