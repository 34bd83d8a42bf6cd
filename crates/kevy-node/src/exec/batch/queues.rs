//! One queue for each store, holding the batch parts whose execution order is fixed but which have not run yet.
//!
//! Only the holder of a store's latch dequeues parts, and it runs them before anything else. So a queued part is logically done: no
//! command can see the store without its effects. `tests/queue_model.rs` compiles this file against loom.

use super::sync::{AtomicUsize, Mutex, MutexGuard};
use crossbeam_utils::CachePadded;
use kevy_proto::ids::ShardId;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::sync::PoisonError;
use std::sync::atomic::Ordering::SeqCst;

/// The queues of a process.
#[derive(Debug)]
pub(crate) struct Queues<T>(Box<[CachePadded<Queue<T>>]>);

#[derive(Debug)]
struct Queue<T> {
    parts: Mutex<VecDeque<T>>,
    /// The queue's length, changed only under the lock. It includes a part that is being added.
    len: AtomicUsize,
}

impl<T> Queues<T> {
    pub(crate) fn new(stores: u16) -> Self {
        let queue = |_| Queue {
            parts: Mutex::new(VecDeque::new()),
            len: AtomicUsize::new(0),
        };
        Self((0..stores).map(queue).map(CachePadded::new).collect())
    }

    #[inline]
    pub(crate) fn len(&self, store: ShardId) -> usize {
        self.0[store.index()].len.load(SeqCst)
    }

    #[inline]
    pub(crate) fn has_parts(&self, stores: &[ShardId]) -> bool {
        stores.iter().any(|store| self.len(*store) > 0)
    }

    /// Counts, for each of `stores`, the queued groups of requests that must run before the caller's command. The caller must hold the
    /// stores' latches. With several stores this needs the global lock, or a batch could arrive between two counts and be half visible to
    /// the command. Returns `None` if `try_global_lock` cannot take that lock.
    pub(crate) fn cut(
        &self,
        stores: &[ShardId],
        try_global_lock: impl FnOnce() -> bool,
    ) -> Option<SmallVec<[(ShardId, usize); 8]>> {
        (stores.len() == 1 || try_global_lock()).then(|| {
            stores
                .iter()
                .map(|store| (*store, self.len(*store)))
                .collect()
        })
    }

    /// Queues a batch's share of requests for each of `stores` atomically: none can be dequeued before all are queued.
    ///
    /// `parts` is called only after every queue's length is raised. So a command that saw an empty queue, and runs before the batch, has
    /// a timestamp no later than the one that `parts` reads. If `parts` yields nothing, nothing is queued.
    pub(super) fn push_all<I: Iterator<Item = T>>(
        &self,
        stores: &[ShardId],
        parts: impl FnOnce() -> I,
    ) {
        debug_assert!(stores.is_sorted(), "queues are locked in one order");
        let mut locked = SmallVec::<[_; 8]>::new();
        for store in stores {
            locked.push(self.lock(*store));
            self.0[store.index()].len.fetch_add(1, SeqCst);
        }
        let mut parts = parts();
        for (queue, store) in locked.iter_mut().zip(stores) {
            match parts.next() {
                Some(part) => queue.push_back(part),
                None => _ = self.0[store.index()].len.fetch_sub(1, SeqCst),
            }
        }
    }

    /// Dequeues the store's oldest batch part. The caller must hold the store's latch.
    pub(super) fn pop(&self, store: ShardId) -> Option<T> {
        self.take(store, |_| Some(0))
    }

    /// Dequeues the batch part at the position that `choose` returns. The caller must hold the store's latch.
    pub(super) fn take(
        &self,
        store: ShardId,
        choose: impl FnOnce(&VecDeque<T>) -> Option<usize>,
    ) -> Option<T> {
        let mut parts = self.lock(store);
        let part = choose(&parts).and_then(|at| parts.remove(at))?;
        self.0[store.index()].len.fetch_sub(1, SeqCst);
        Some(part)
    }

    /// Returns the first `Some` that `look` yields for the store's queued parts, oldest first.
    pub(super) fn find<R>(&self, store: ShardId, look: impl FnMut(&T) -> Option<R>) -> Option<R> {
        self.lock(store).iter().find_map(look)
    }

    fn lock(&self, store: ShardId) -> MutexGuard<'_, VecDeque<T>> {
        // Poisoning is ignored, because a panic ends the process.
        let parts = self.0[store.index()].parts.lock();
        parts.unwrap_or_else(PoisonError::into_inner)
    }
}
