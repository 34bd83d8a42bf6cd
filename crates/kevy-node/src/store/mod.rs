//! A shard's keys with everything that must change together with them, behind one latch (decision 0004).
//!
//! Any shard may latch any [`Store`] and run commands on it. The store's *owner* alone expires its keys, and walks over them for
//! snapshots.

mod admission;
mod allowance;
mod claims;
mod committing;
mod compressing;
mod data;
mod database_key;
mod effect_forms;
mod feeding;
mod global_lock;
mod latches;
mod log_buffer;
mod ordered_keys;
mod ranking;
mod readers;
mod reclaiming;
mod redis_feed;
mod shared;
mod split_map;
mod waiters;
mod watches;
mod watermark;

use crate::base::{ShardConfig, Sharing};
pub(crate) use admission::Admission;
use admission::AdmissionView;
pub(crate) use allowance::{allowance_bytes, capacity_bytes};
use claims::Claims;
pub(crate) use claims::Waiting;
use committing::Committing;
pub(crate) use compressing::{compression_mode, set_compression};
pub(crate) use data::{Replacement, Store, exists, key_of, track_access};
pub(crate) use database_key::{DatabaseKey, KeyRef};
use std::cell::Cell;

pub(crate) use feeding::ScopeSet;
use kevy_engine::Effects;
use kevy_proto::ids::ShardId;

pub(crate) use claims::Access;
use crossbeam_utils::CachePadded;
use kevy_proto::time::{Instant, UnixMillis};
use latches::Latch;
pub(crate) use log_buffer::{COMMIT_BUFFERS, hash_key};
use ordered_keys::OrderedKeys;
use parking_lot::{ArcMutexGuard, RawMutex};
pub(crate) use readers::Listeners;
pub use reclaiming::{Garbage, Reclaimer};
pub(crate) use shared::BACKLOG_BYTES;
use shared::Backpressure;
pub(crate) use shared::SharedStores;
use std::fmt;
use std::sync::Arc;
// `watermark` takes it from here, so that its model can supply another.
use std::sync::atomic::AtomicU64;
pub(crate) use waiters::{BlockedRequest, Needs};
use watermark::Watermark;
pub(crate) use watermark::{Dependencies, StreamProgress};

/// One shard's access to the stores of the process.
pub(crate) struct Stores {
    own: ShardId,
    shared: Arc<SharedStores>,
    /// One entry for each shard.
    latches: Vec<Latch>,
    /// The stores that the running command, transaction or script uses, and those whose latches are to be released.
    held: Vec<ShardId>,
    locked: Vec<ShardId>,
    global_lock: Option<ArcMutexGuard<RawMutex, CachePadded<()>>>,
    is_exclusive: bool,
    /// Set while this shard holds the global lock in shared mode.
    share: Option<ArcMutexGuard<RawMutex, CachePadded<()>>>,
    /// Counts of accesses to state shared between shards, indexed by [`Sharing`].
    counts: [Cell<u64>; Sharing::FIELDS.len()],
    /// Effects of the running command.
    effects: Effects,
    /// The restrictions on reads and writes that this shard and the others have published.
    admission: AdmissionView,
    claims: Claims,
    committing: Committing,
    /// The sum of all stores' eviction counters at the last cron, to detect whether any store has evicted since.
    evicted_before: u64,
    /// When this shard must next move all stores' commits to the stream for Redis replicas. `None` if it is not responsible for that.
    redis_cut_at: Option<Instant>,
    reclaimer: Option<Box<dyn Reclaimer>>,
}

impl Stores {
    /// Creates a shard's handle to the stores. None can be locked until [`Stores::join`] has supplied the shared state.
    pub(crate) fn new(config: &ShardConfig) -> Self {
        Self {
            own: config.id,
            shared: Arc::new(SharedStores::new(config, 0)),
            latches: Vec::new(),
            locked: Vec::new(),
            is_exclusive: false,
            held: Vec::new(),
            global_lock: None,
            share: None,
            counts: Default::default(),
            effects: Effects::off(),

            admission: AdmissionView::new(config),
            claims: Claims::default(),
            committing: Committing::default(),
            evicted_before: 0,
            redis_cut_at: None,
            reclaimer: None,
        }
    }

    pub(crate) fn join(&mut self, shared: Arc<SharedStores>) {
        self.latches = (0..shared.table.len()).map(|_| Latch::default()).collect();
        self.shared = shared;
    }

    /// Whether [`Stores::join`] has provided the state that all shards share.
    #[inline]
    pub(crate) fn has_joined(&self) -> bool {
        !self.latches.is_empty()
    }

    #[inline]
    pub(crate) fn effects(&mut self) -> &mut Effects {
        &mut self.effects
    }

    #[inline]
    pub(crate) fn count(&self, access: Sharing) {
        self.counts[access as usize].update(|count| count + 1);
    }

    /// Returns and resets the counters, in the order of [`Sharing`].
    pub(crate) fn take_counts(&self) -> impl Iterator<Item = u64> {
        self.counts.iter().map(Cell::take)
    }

    #[inline]
    pub(crate) fn ordered_keys(&self) -> &OrderedKeys {
        &self.shared.ordered_keys
    }

    #[inline]
    pub(crate) fn backpressure(&self) -> &Backpressure {
        &self.shared.backpressure
    }

    #[inline]
    pub(crate) fn watermark(&self) -> &Watermark {
        &self.shared.watermark
    }

    /// Updates the shared expiry clock from this shard's previous and new wall-clock readings.
    pub(crate) fn note_time(&self, before: UnixMillis, now: UnixMillis) {
        self.shared.clock.note(before, now);
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self) {
        assert!(
            self.held.is_empty()
                && self.locked.is_empty()
                && self.global_lock.is_none()
                && self.share.is_none(),
            "no latch is held across a turn"
        );
        assert!(
            self.effects.is_empty(),
            "effects are recorded under their latch"
        );
        self.claims.check();
    }
}

impl fmt::Debug for Stores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stores")
            .field("held", &self.held)
            .field("has_global_lock", &self.has_global_lock())
            .field("claims", &self.claims)
            .finish_non_exhaustive()
    }
}

/// A keyspace without keys for store `id`.
pub(crate) fn empty_keyspace(env: &mut crate::base::Env, id: ShardId) -> kevy_engine::Keyspace {
    let partition = kevy_engine::keyspace::Partition {
        index: id.0,
        count: env.shards(),
    };
    let mut keyspace = kevy_engine::Keyspace::with_partition(env.rng().next_u64(), partition);
    track_access(&mut keyspace, env.settings());
    keyspace
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_elect::scope::ScopeTable;

    #[test]
    fn the_loss_of_a_scope_gives_up_only_the_earlier_replies_that_show_it() {
        let table = ScopeTable::parse("lost:=a,kept:=a", &[]).unwrap().unwrap();
        let [lost, kept] = [b"lost:", b"kept:"].map(|key| ScopeSet::of(table.lookup(key).unwrap()));
        let watermark = Watermark::new(1);
        watermark.give_up_scopes(5, lost, |_| {});
        let replies = [(5, lost), (5, ScopeSet::ALL), (5, kept), (6, lost)];
        let given_up =
            replies.map(|(commit_group, scopes)| watermark.is_given_up_for(commit_group, scopes));
        assert_eq!(given_up, [true, true, false, false]);
    }
}
