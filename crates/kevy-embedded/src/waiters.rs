//! Threads blocked in a command. While any thread waits, each write advances one generation counter for the whole
//! store, and the waiters check again.
//!
//! Tests compile this file a second time with loom's locks in place of std's (see [`super::primitives`]), to explore thread interleavings.

use super::primitives::{AtomicUsize, Condvar, Mutex, MutexGuard};
use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// The threads that wait for writes.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    count: AtomicUsize,
    generation: Mutex<u64>,
    moved: Condvar,
}

/// A waiting thread, registered before it first checks its keys.
#[derive(Debug)]
pub(crate) struct Waiter<'a> {
    waiters: &'a Waiters,
    seen: u64,
}

impl Waiters {
    /// Registers a thread before it checks its keys, so that it misses no later write.
    pub(crate) fn enter(&self) -> Waiter<'_> {
        self.count.fetch_add(1, Ordering::SeqCst);
        Waiter {
            waiters: self,
            seen: *self.lock(),
        }
    }

    /// Wakes the waiting threads after a write.
    #[inline]
    pub(crate) fn wake(&self) {
        if self.count.load(Ordering::SeqCst) > 0 {
            *self.lock() += 1;
            self.moved.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, u64> {
        let generation = self.generation.lock();
        generation.unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiter<'_> {
    /// Waits until a write has happened since `enter` or the previous `wait`. Returns `false` if `deadline` passes first.
    pub(crate) fn wait(&mut self, deadline: Option<Instant>) -> bool {
        // Without this check, constant writes to other keys would keep a command waiting beyond its timeout.
        if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            return false;
        }
        let mut generation = self.waiters.lock();
        while *generation == self.seen {
            let moved = &self.waiters.moved;
            generation = match deadline {
                None => moved
                    .wait(generation)
                    .unwrap_or_else(PoisonError::into_inner),
                Some(deadline) => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    if left.is_zero() {
                        return false;
                    }
                    let waited = moved.wait_timeout(generation, left);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
        self.seen = *generation;
        true
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.waiters.count.fetch_sub(1, Ordering::SeqCst);
    }
}
