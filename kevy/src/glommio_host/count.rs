//! The number of clients of the process, for `maxclients`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The process-wide count of client connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionCount(Arc<AtomicUsize>);

impl ConnectionCount {
    #[cfg(test)]
    pub(crate) fn get(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    pub(super) fn enter(&self) -> (Counted, usize) {
        let total = self.0.fetch_add(1, Ordering::Relaxed) + 1;
        (Counted(Arc::clone(&self.0)), total)
    }
}

/// A guard that counts one connection in the [`ConnectionCount`] until it is dropped.
#[derive(Debug)]
pub(super) struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
