//! Prefetches the keys of a pipeline, or of one command, so that their cache misses overlap and latches are held for less long.

use super::lookahead::Batch;
use crate::clients::Session;
use crate::shard::Shard;
use crate::store::Stores;
use kevy_engine::keyspace::Prefetch;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Args;

/// How many keys are prefetched together: somewhat more misses than a core can have outstanding.
pub(super) const BATCH_KEYS: usize = 32;
/// With fewer keys in the process, they are in the cache anyway.
const FEWEST_KEYS: usize = 8192;
/// Longer keys are not worth hashing twice.
const LONGEST_KEY_BYTES: usize = 256;

/// What a shard keeps to prefetch.
#[derive(Debug, Default)]
pub(super) struct Prefetcher {
    is_worthwhile: bool,
    /// The keys on their way, each with its store.
    keys: Vec<(ShardId, Prefetch)>,
}

impl Shard {
    /// This shard's store has so many keys. The others have about as many.
    pub(crate) fn note_key_count(&mut self, keys: usize) {
        self.exec.prefetcher.is_worthwhile = keys * usize::from(self.shards()) >= FEWEST_KEYS;
    }

    /// Prefetches the keys at these positions of `args`, from stores that the unit reaches.
    #[inline]
    pub(super) fn prefetch_keys(&mut self, args: Args<'_>, keys: &[(usize, ShardId)]) {
        let Prefetcher {
            is_worthwhile: true,
            keys: hints,
        } = &mut self.exec.prefetcher
        else {
            return;
        };
        for &(position, id) in keys.iter().take(2 * BATCH_KEYS) {
            let keyspace = &self.stores.get(id).keyspace;
            hints.push((id, keyspace.prefetch_segment(args.at(position))));
        }
        finish(&mut self.stores, hints);
    }

    /// Between two units: prefetches the keys of a batch, up to the first whose store another shard has latched.
    pub(super) fn prefetch_batch(&mut self, session: &Session, batch: &Batch, input: &[u8]) {
        let may_leave =
            || session.can_dispatch() && self.env.settings().accepting_shards() < self.shards();
        if !self.exec.prefetcher.is_worthwhile || self.exec.is_attending || may_leave() {
            return;
        }
        let (map, hints) = (self.env.map(), &mut self.exec.prefetcher.keys);
        for key in batch.keys(input) {
            if key.len() > LONGEST_KEY_BYTES {
                continue;
            }
            let id = map.owner_of_key(key);
            if !self.stores.try_latch(id) {
                break;
            }
            hints.push((id, self.stores.get(id).keyspace.prefetch_segment(key)));
        }
        finish(&mut self.stores, hints);
        self.stores.release_stores();
    }
}

/// Takes the steps after the first, each for all keys.
fn finish(stores: &mut Stores, keys: &mut Vec<(ShardId, Prefetch)>) {
    if let [id] = *stores.held() {
        let keyspace = &stores.get(id).keyspace;
        keys.iter().for_each(|(_, key)| keyspace.prefetch_slot(key));
        keys.iter_mut()
            .for_each(|(_, key)| keyspace.prefetch_entry(key));
        keys.iter()
            .for_each(|(_, key)| keyspace.prefetch_bytes(key));
    } else {
        for (id, key) in &*keys {
            stores.get(*id).keyspace.prefetch_slot(key);
        }
        for (id, key) in &mut *keys {
            stores.get(*id).keyspace.prefetch_entry(key);
        }
        for (id, key) in &*keys {
            stores.get(*id).keyspace.prefetch_bytes(key);
        }
    }
    keys.clear();
}
