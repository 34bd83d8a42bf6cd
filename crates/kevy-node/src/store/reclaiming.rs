//! Large values that were removed go to the host, which frees them beside the shard's turns.

use super::Stores;
use kevy_engine::Keyspace;
use kevy_engine::keyspace;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

/// What a host does with memory that a shard no longer needs. Without one the shard frees everything at once.
pub trait Reclaimer {
    /// Drops `garbage`, on another thread if it can.
    fn free(&self, garbage: Garbage);

    /// Lets the allocator take back what other threads have freed of this shard's memory.
    fn collect(&self);

    /// Returns all unused memory to the system, now (`MEMORY PURGE`).
    fn purge(&self);

    /// Returns the pages of a buffer to the system. The buffer stays usable, and its contents do not matter.
    #[doc(hidden)]
    fn discard(&self, _buffer: &mut [u8]) {}

    /// The resident memory of the process without its code, as it was a moment ago.
    fn resident_bytes(&self) -> u64;

    /// Whether so much is free on the allocator's page at the address of these bytes that they should move. The slice may be empty.
    fn is_on_sparse_page(&self, _bytes: &[u8]) -> bool {
        false
    }

    /// Takes `maxmemory`, several times a second.
    fn note_limit(&self, _limit_bytes: u64) {}

    /// Keeps new memory in small pages for a moment. Each step of a snapshot or of a large value's copy calls it: clearing a huge
    /// page for each of their buffers would stall the shard, for milliseconds in a virtual machine.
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

/// The values that the shards of a process have handed to their hosts.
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

    /// Takes a step of compaction in this shard's store, which is latched. Says whether more follow.
    pub(crate) fn compact(&mut self, pass: &mut keyspace::Compaction) -> bool {
        let (Some(reclaimer), Some(store)) =
            (&self.reclaimer, &mut self.latches[self.own.index()].guard)
        else {
            return false;
        };
        let has_more =
            (store.keyspace).continue_compaction(pass, &|bytes| reclaimer.is_on_sparse_page(bytes));
        if pass.step_counts().0 > 0 {
            // The next step must not get the blocks that this one has freed.
            reclaimer.collect();
        }
        has_more
    }

    /// Publishes this shard's accounted memory in place of `before`. Returns the sum over all shards.
    pub(crate) fn publish_held_bytes(&self, before: u64, bytes: u64) -> u64 {
        let change = bytes.wrapping_sub(before);
        self.shared
            .held_bytes
            .fetch_add(change, SeqCst)
            .wrapping_add(change)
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

    /// Frees a keyspace that is not, or no longer, a store's.
    pub(crate) fn free_keyspace(&self, mut keyspace: Keyspace) {
        keyspace.want_garbage(true);
        keyspace.clear();
        hand_over(&mut keyspace, self.reclaimer(), &self.shared.lazy_free);
    }
}

/// Gives the garbage of `keyspace` to the host.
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
