//! The permit: a process-wide lock that one shard holds exclusively or many shards *share*.
//!
//! Submitting a batch and publishing a message must only exclude the holder, not each other. A shard shares the permit by locking a
//! mutex of its own and finding the permit free, so sharers write to no common cache line. The holder waits for the sharers that it
//! finds. A sharer holds no latch and never waits for one.

mod locks;

use super::Stores;
use super::latches::{SPINS, WAIT, spin};
use crate::base::Sharing;
pub(super) use locks::Permit;

/// The synchronization types of `locks`. `tests/permit_model.rs` replaces them.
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
    pub(crate) fn try_permit(&mut self) -> bool {
        self.has_permit() || {
            self.share = None;
            self.permit = spin(&self.shared.permit.whole);
            self.await_sharers()
        }
    }

    /// Takes the global lock exclusively, or gives up after a few milliseconds.
    pub(crate) fn wait_for_permit(&mut self) -> bool {
        self.assert_may_wait();
        self.has_permit() || {
            self.share = None;
            self.permit = self.shared.permit.whole.try_lock_arc_for(WAIT);
            self.await_sharers()
        }
    }

    /// If this shard has taken the global lock exclusively, waits for its shared holders to release it.
    /// Returns whether this shard holds it.
    fn await_sharers(&self) -> bool {
        if self.has_permit() {
            self.count(Sharing::PermitLocks);
            self.shared.permit.await_sharers();
        }
        self.has_permit()
    }

    /// Takes the global lock in shared mode until the stores are next released. Returns false if another shard holds it exclusively.
    pub(crate) fn try_share_permit(&mut self) -> bool {
        assert!(self.held.is_empty() && self.share.is_none());
        let permit = &self.shared.permit;
        for _ in (0..SPINS).take_while(|_| permit.whole.is_locked()) {
            std::hint::spin_loop();
        }
        self.share = permit.try_share(self.own);
        self.share.is_some()
    }

    /// Downgrades the global lock from exclusive to shared. Otherwise each shard that had to wait for it would in turn block the next one.
    pub(crate) fn downgrade_permit(&mut self) {
        assert!(self.has_permit());
        let share = self.shared.permit.share(self.own);
        self.release();
        self.share = Some(share);
    }
}
