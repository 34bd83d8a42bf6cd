//! Lazy freeing: large removed values are passed to the host, which frees them outside the shard's event loop.

use super::Stores;
use kevy_engine::Keyspace;
use kevy_engine::keyspace;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// The host's interface for freeing memory that a shard no longer needs. Without a reclaimer, the shard frees everything synchronously.
pub trait Reclaimer {
    /// Drops `garbage`, on another thread if it can.
    fn free(&self, garbage: Garbage);

    /// Lets the allocator reclaim the blocks of this shard that other threads have freed.
    fn collect(&self);

    /// Returns all unused memory to the system, now (`MEMORY PURGE`).
    fn purge(&self);

    /// Returns the pages of a buffer to the system. The buffer stays usable, and its contents do not matter.
    fn discard(&self, _buffer: &mut [u8]) {}

    /// A recent reading of the process's resident memory, excluding code.
    fn resident_bytes(&self) -> u64;

    /// Whether these bytes lie on a sparsely used allocator page, so that defragmentation should move them. The slice may be empty.
    fn is_on_sparse_page(&self, _bytes: &[u8]) -> bool {
        false
    }

    /// Receives the current `maxmemory`, or less if the container is too small for it. Called several times a second.
    fn note_limit(&self, _limit_bytes: u64) {}

    /// Briefly disables huge pages for new memory. Each step of a snapshot or of a large value's copy calls this:
    /// zeroing a huge page for each of their buffers would stall the shard, for milliseconds in a virtual machine.
    fn suspend_huge_pages(&self) {}
}

/// Removed values. Dropping this frees them, and then counts them as freed.
#[derive(Debug)]
pub struct Garbage {
    _values: keyspace::Garbage,
    _receipt: Receipt,
}

#[derive(Debug)]
struct Receipt {
    values: u64,
    counters: Arc<LazyFree>,
}

impl Drop for Receipt {
    fn drop(&mut self) {
        self.counters.freed.fetch_add(self.values, SeqCst);
        self.counters.pending.fetch_sub(self.values, SeqCst);
    }
}

/// Process-wide counters of the values that were handed over for lazy freeing.
#[derive(Debug, Default)]
pub(crate) struct LazyFree {
    pending: AtomicU64,
    freed: AtomicU64,
}

impl LazyFree {
    /// How many values are not freed yet.
    pub(crate) fn pending(&self) -> u64 {
        self.pending.load(SeqCst)
    }

    /// How many values were freed.
    pub(crate) fn freed(&self) -> u64 {
        self.freed.load(SeqCst)
    }

    pub(crate) fn reset_stats(&self) {
        self.freed.store(0, SeqCst);
    }
}

impl Stores {
    pub(crate) fn set_reclaimer(&mut self, reclaimer: Box<dyn Reclaimer>) {
        self.reclaimer = Some(reclaimer);
    }

    pub(crate) fn reclaimer(&self) -> Option<&dyn Reclaimer> {
        self.reclaimer.as_deref()
    }

    /// Runs one defragmentation step in this shard's latched store. Returns whether more steps remain.
    pub(crate) fn compact(&mut self, pass: &mut keyspace::Compaction) -> bool {
        let (Some(reclaimer), Some(store)) =
            (&self.reclaimer, &mut self.latches[self.own.index()].guard)
        else {
            return false;
        };
        // The allocator hands out recently freed blocks first, which are on sparse pages. So it must collect them before a step, when they
        // come from evictions, and after it. One block that lands on such a page would keep all of it.
        let collect = |pass: &keyspace::Compaction| {
            if pass.step_counts().0 > 0 {
                reclaimer.collect();
            }
        };
        collect(pass);
        let has_more =
            (store.keyspace).continue_compaction(pass, &|bytes| reclaimer.is_on_sparse_page(bytes));
        collect(pass);
        has_more
    }

    /// Publishes this shard's accounted memory in place of `before`.
    pub(crate) fn publish_held_bytes(&self, before: u64, bytes: u64) {
        let change = bytes.wrapping_sub(before);
        self.shared.held_bytes.fetch_add(change, SeqCst);
    }

    /// How many urgent passes of compaction the shards have begun.
    pub(crate) fn urgent_passes(&self) -> u64 {
        self.shared.urgent_passes.load(SeqCst)
    }

    pub(crate) fn count_urgent_pass(&self) {
        self.shared.urgent_passes.fetch_add(1, SeqCst);
    }

    /// The memory that all shards account for, as of their last crons.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.shared.held_bytes.load(SeqCst)
    }

    /// See [`Reclaimer::suspend_huge_pages`].
    pub(crate) fn suspend_huge_pages(&self) {
        if let Some(reclaimer) = &self.reclaimer {
            reclaimer.suspend_huge_pages();
        }
    }

    pub(crate) fn lazy_free(&self) -> &LazyFree {
        &self.shared.lazy_free
    }

    /// Lazily frees what a job has left. It counts as no value.
    pub(crate) fn free(&self, garbage: keyspace::Garbage) {
        if let Some(reclaimer) = self.reclaimer() {
            let counters = Arc::clone(&self.shared.lazy_free);
            reclaimer.free(Garbage {
                _values: garbage,
                _receipt: Receipt {
                    values: 0,
                    counters,
                },
            });
        }
    }

    /// Lazily frees a keyspace that belongs to no store.
    pub(crate) fn free_keyspace(&self, mut keyspace: Keyspace) {
        keyspace.want_garbage(true);
        keyspace.clear();
        hand_over(&mut keyspace, self.reclaimer(), &self.shared.lazy_free);
    }
}

/// Passes the removed values of `keyspace` to the reclaimer, or frees them at once if there is none.
#[cold]
pub(super) fn hand_over(
    keyspace: &mut Keyspace,
    reclaimer: Option<&dyn Reclaimer>,
    counters: &Arc<LazyFree>,
) {
    let garbage = keyspace.take_garbage();
    let Some(reclaimer) = reclaimer else { return };
    for values in garbage {
        let receipt = Receipt {
            values: values.values() as u64,
            counters: Arc::clone(counters),
        };
        counters.pending.fetch_add(receipt.values, SeqCst);
        reclaimer.free(Garbage {
            _values: values,
            _receipt: receipt,
        });
    }
}
