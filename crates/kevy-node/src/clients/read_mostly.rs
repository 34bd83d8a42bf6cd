//! A value that all shards read often. Reading it writes to no cache line that another reader uses, as a read-write lock would.

use crossbeam_utils::CachePadded;
use kevy_proto::ids::ShardId;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::sync::Arc;

/// A shared value that is seldom written. Each shard reads through its own `Arc`, and a writer drops all of
/// those first. A shard may hold only one guard at a time.
#[derive(Debug)]
pub(super) struct ReadMostly<T> {
    original: CachePadded<Mutex<Original<T>>>,
    references: Box<[Reference<T>]>,
}

type Reference<T> = CachePadded<Mutex<Option<Arc<T>>>>;

#[derive(Debug, Default)]
struct Original<T> {
    value: Arc<T>,
    /// The shards that have a reference.
    readers: Vec<ShardId>,
}

impl<T: Default> ReadMostly<T> {
    pub(super) fn new(shards: u16) -> Self {
        Self {
            original: CachePadded::default(),
            references: (0..shards).map(|_| CachePadded::default()).collect(),
        }
    }

    pub(super) fn read(&self, shard: ShardId) -> MappedMutexGuard<'_, Arc<T>> {
        let own = &self.references[shard.index()];
        match MutexGuard::try_map(own.lock(), Option::as_mut) {
            Ok(value) => return value,
            // Release this shard's lock first. A writer locks `original` and then each shard's reference, so the opposite order could
            // deadlock.
            Err(empty) => drop(empty),
        }
        let mut original = self.original.lock();
        debug_assert!(
            !original.readers.contains(&shard),
            "a shard without a reference is not listed as a reader"
        );
        original.readers.push(shard);
        MutexGuard::map(own.lock(), |own| own.insert(Arc::clone(&original.value)))
    }

    /// Reads the value under the shared lock. This is meant for rare reads.
    pub(super) fn inspect<R>(&self, look: impl FnOnce(&T) -> R) -> R {
        look(&self.original.lock().value)
    }

    /// Waits for the readers, and excludes them.
    pub(super) fn write(&self) -> MappedMutexGuard<'_, T> {
        MutexGuard::map(self.original.lock(), |original| {
            for reader in original.readers.drain(..) {
                *self.references[reader.index()].lock() = None;
            }
            Arc::get_mut(&mut original.value).expect("all references were taken back")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_sees_each_write_and_takes_the_shared_lock_only_for_its_first_read_after_it() {
        let value = ReadMostly::<u32>::new(2);
        for expected in 1..4 {
            *value.write() += 1;
            assert_eq!([0, 1].map(|id| **value.read(ShardId(id))), [expected; 2]);
            assert_eq!(value.inspect(|_| **value.read(ShardId(1))), expected);
        }
    }
}
