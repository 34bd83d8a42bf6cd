//! The mutexes of the global lock, and how a holder and the sharers see each other. `tests/global_lock_model.rs` compiles this file against
//! loom.

use super::sync::{Guard, Lock, fence};
use kevy_proto::ids::ShardId;
use std::sync::atomic::Ordering::{Acquire, SeqCst};

/// The global lock. Only its exclusive holder may wait for a store's latch while holding another.
#[derive(Debug)]
pub(crate) struct GlobalLock {
    /// The exclusive holder locks this, and then calls [`GlobalLock::await_sharers`].
    pub(super) whole: Lock,
    /// One mutex for each shard, which it locks to hold the global lock in shared mode.
    shares: Box<[Lock]>,
}

impl GlobalLock {
    pub(crate) fn new(shards: u16) -> Self {
        Self {
            whole: Lock::default(),
            shares: (0..shards).map(|_| Lock::default()).collect(),
        }
    }

    /// Waits until no shard holds the lock in shared mode. The caller must have locked `whole`.
    #[inline]
    pub(super) fn await_sharers(&self) {
        // Pairs with the fence in `try_share`: either that shard sees the exclusive lock, or this one sees its shared lock.
        fence(SeqCst);
        for share in self.shares.iter().filter(|share| share.is_locked()) {
            drop(share.lock());
        }
        // `is_locked` is a relaxed load, so without this the writes of a sharer that has just left could be missed.
        fence(Acquire);
    }

    /// Takes the lock in shared mode, unless a shard has locked `whole`.
    #[inline]
    pub(super) fn try_share(&self, shard: ShardId) -> Option<Guard> {
        let guard = self.share(shard);
        fence(SeqCst);
        let is_free = !self.whole.is_locked();
        // The same holds for the writes of an exclusive holder that has just left.
        fence(Acquire);
        is_free.then_some(guard)
    }

    /// Takes the lock in shared mode without a check, which only the exclusive holder may do.
    #[inline]
    pub(super) fn share(&self, shard: ShardId) -> Guard {
        self.shares[shard.index()].lock_arc()
    }
}
