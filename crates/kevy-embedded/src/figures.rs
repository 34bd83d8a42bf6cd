//! The statistics of one shard, and how a thread inside a transaction reads them.
//!
//! Such a thread cannot wait for a shard's lock: it may hold the lock itself, or the holder may be waiting for it. So a thread publishes
//! the figures of its locked shards before it runs a transaction's closure or waits for another shard. Any other holder unlocks soon.

use crate::core::Core;
use crate::shard::Shard;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

/// The pause between two attempts to read the figures of a busy shard.
const RETRY_PAUSE: Duration = Duration::from_micros(50);

/// A shard's keys, expiring keys, used bytes, changes, hits, misses, expired keys and evicted keys.
type Figures<T = u64> = [T; 8];

/// Returns the current figures of shard `index`.
pub(crate) fn read(core: &Core, index: usize) -> Figures {
    if !core.is_in_transaction() {
        return figures_of(&core.lock_shard(index));
    }
    loop {
        let unlocked = core.try_lock_shard(index).map(|shard| figures_of(&shard));
        if let Some(figures) = unlocked.or_else(|| core.published[index].get()) {
            return figures;
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

fn figures_of(shard: &Shard) -> Figures {
    let keyspace = &shard.keyspace;
    let (hidden, stats) = (keyspace.hidden_len(), keyspace.stats());
    [
        (keyspace.len() - hidden) as u64,
        (keyspace.expires_len() - hidden) as u64,
        keyspace.used_bytes() as u64,
        shard.effects.changes(),
        stats.hits,
        stats.misses,
        stats.expired,
        stats.evicted,
    ]
}

/// A copy of a locked shard's statistics that other threads can read without the lock. Only the lock's holder writes it. The
/// alignment keeps shards from sharing a cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Published {
    is_set: AtomicBool,
    figures: Figures<AtomicU64>,
}

impl Published {
    pub(crate) fn set(&self, shard: &Shard) {
        for (cell, figure) in self.figures.iter().zip(figures_of(shard)) {
            cell.store(figure, Relaxed);
        }
        self.is_set.store(true, Release);
    }

    /// Marks this copy of the shard's statistics as invalid. The thread that holds the shard's lock must call this before it
    /// unlocks.
    pub(crate) fn clear(&self) {
        self.is_set.store(false, Release);
    }

    fn get(&self) -> Option<Figures> {
        let load = || self.figures.each_ref().map(|cell| cell.load(Relaxed));
        self.is_set.load(Acquire).then(load)
    }
}

#[cfg(test)]
mod tests {
    use crate::reach::Reach;
    use crate::transaction::Transaction;
    use crate::{Config, Store};
    use std::sync::Barrier;

    fn store_with_100_keys() -> Store {
        let store = Store::open(Config::default().with_shards(2).with_ttl_reaper_manual()).unwrap();
        for key in 0..100 {
            store.set(&[key], b"v").unwrap();
        }
        store
    }

    #[test]
    fn info_in_a_transaction_counts_its_shards_and_its_changes() {
        let store = store_with_100_keys();
        let before = store.info();
        let inside = store.atomic(|tx| {
            assert_eq!(store.info(), before);
            tx.command(&["MSET", "{a}", "1", "{b}", "2"])?;
            tx.get(b"{a}")?;
            Ok(store.info())
        });
        let after = store.info();
        assert_eq!((after.keys, after.hits), (102, before.hits + 1));
        assert_eq!(inside.unwrap(), after);
        assert!(store.core().published.iter().all(|it| it.get().is_none()));
    }

    #[test]
    fn info_in_a_transaction_counts_the_shards_of_another_transaction() {
        let (store, barrier) = (&store_with_100_keys(), &Barrier::new(2));
        std::thread::scope(|scope| {
            for index in 0..2 {
                scope.spawn(move || {
                    let _open = Transaction::begin(store.core(), &Reach::One(index)).unwrap();
                    barrier.wait();
                    let keys = store.info().keys;
                    barrier.wait();
                    assert_eq!(keys, 100);
                });
            }
        });
    }

    #[test]
    fn info_in_a_transaction_counts_the_shards_of_a_command_that_waits_for_it() {
        let store = store_with_100_keys();
        std::thread::scope(|scope| {
            let _open = Transaction::begin(store.core(), &Reach::One(1)).unwrap();
            scope.spawn(|| drop(store.core().hold(&Reach::Each)));
            while store.core().try_lock_shard(0).is_some() {
                std::thread::yield_now();
            }
            assert_eq!(store.info().keys, 100);
        });
    }
}
