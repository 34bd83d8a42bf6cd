//! The global lock, which one shard holds exclusively or many shards *share*.
//!
//! Submitting a batch and publishing a message must only exclude the holder, not each other. A shard shares the global lock by locking a
//! mutex of its own and finding the global lock free, so sharers write to no common cache line. The holder waits for the sharers that it
//! finds. A sharer holds no latch and never waits for one.

mod locks;

use super::Stores;
use super::latches::{SPINS, WAIT, spin};
use crate::base::Sharing;
pub(super) use locks::GlobalLock;

/// The synchronization types of `locks`. `tests/global_lock_model.rs` replaces them.
mod sync {
    use crossbeam_utils::CachePadded;
    use parking_lot::{ArcMutexGuard, Mutex, RawMutex};
    pub(super) use std::sync::atomic::fence;

    pub(super) type Lock = std::sync::Arc<Mutex<CachePadded<()>>>;
    pub(super) type Guard = ArcMutexGuard<RawMutex, CachePadded<()>>;
}

impl Stores {
    /// Takes the global lock exclusively, unless another shard holds it.
    #[inline]
    pub(crate) fn try_global_lock(&mut self) -> bool {
        self.has_global_lock() || {
            self.share = None;
            self.global_lock = spin(&self.shared.global_lock.whole);
            self.await_sharers()
        }
    }

    /// Takes the global lock exclusively, or gives up after a few milliseconds.
    pub(crate) fn wait_for_global_lock(&mut self) -> bool {
        self.assert_may_wait();
        self.has_global_lock() || {
            self.share = None;
            self.global_lock = self.shared.global_lock.whole.try_lock_arc_for(WAIT);
            self.await_sharers()
        }
    }

    /// If this shard has taken the global lock exclusively, waits for its shared holders to release it.
    /// Returns whether this shard holds it.
    fn await_sharers(&self) -> bool {
        if self.has_global_lock() {
            self.count(Sharing::GlobalLocks);
            self.shared.global_lock.await_sharers();
        }
        self.has_global_lock()
    }

    /// Takes the global lock in shared mode until the stores are next released. Returns false if another shard holds it exclusively.
    pub(crate) fn try_share_global_lock(&mut self) -> bool {
        assert!(self.held.is_empty() && self.share.is_none());
        let global_lock = &self.shared.global_lock;
        for _ in (0..SPINS).take_while(|_| global_lock.whole.is_locked()) {
            std::hint::spin_loop();
        }
        self.share = global_lock.try_share(self.own);
        self.share.is_some()
    }

    /// Downgrades the global lock from exclusive to shared. Otherwise each shard that had to wait for it would in turn block the next one.
    pub(crate) fn downgrade_global_lock(&mut self) {
        assert!(self.has_global_lock());
        let share = self.shared.global_lock.share(self.own);
        self.release();
        self.share = Some(share);
    }
}
