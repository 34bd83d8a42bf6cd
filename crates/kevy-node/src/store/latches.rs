//! The stores of the process, and the latches that one shard holds on them.
//!
//! One rule prevents deadlock: only the holder of the *global lock* may wait while it holds a latch.
//! Every other latch holder keeps running. No latch is held across event-loop iterations.
//!
//! The holder of the global lock keeps its latches from one command to the next, so a pipeline acquires them only once.

use super::Stores;
use super::data::{Replacement, Store};
use super::reclaiming::hand_over;
use crate::base::{Env, Sharing};
use crossbeam_utils::CachePadded;
use kevy_engine::Effects;
use kevy_proto::ids::ShardId;
use kevy_proto::time::UnixMillis;
use parking_lot::{ArcMutexGuard, Mutex, RawMutex};
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU8, AtomicU32};
use std::time::Duration;

/// How many times to spin on a held latch before giving up: a few microseconds, longer than most commands hold it.
pub(super) const SPINS: u32 = 128;
/// The timeout of one blocking wait for a lock. Between waits, the caller checks whether a slow script is running.
pub(super) const WAIT: Duration = Duration::from_millis(5);

/// The value of `Table::stalled` at which a store counts as held by a slow command: two crons have seen the
/// same latch holder, or a wait for the latch has timed out.
const STALLED: u8 = 2;

/// All stores of a process.
#[derive(Debug)]
pub(super) struct Table {
    by_shard: Box<[Arc<Mutex<Store>>]>,
    /// For each store: how many checks have seen the current holder of its latch, up to [`STALLED`].
    stalled: Box<[AtomicU8]>,
    /// For each store: the number of queued or running jobs that may hold its latch for a long time.
    long_work: Box<[CachePadded<AtomicU32>]>,
}

/// One shard's lock state for one store.
#[derive(Default)]
pub(super) struct Latch {
    pub(super) guard: Option<ArcMutexGuard<RawMutex, Store>>,
    /// Whether the running command, transaction or script uses the store.
    is_used: bool,
    /// Whether the store is flagged as busy in `Table::long_work` until this latch is released.
    is_long: bool,
}

impl Latch {
    #[inline]
    pub(super) fn store(&mut self) -> &mut Store {
        self.guard.as_mut().expect("it is latched")
    }
}

impl Table {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.by_shard.len()
    }

    pub(crate) fn new(stores: impl Iterator<Item = Store>) -> Self {
        let stores: Box<[_]> = stores.map(|store| Arc::new(Mutex::new(store))).collect();
        Self {
            stalled: stores.iter().map(|_| AtomicU8::new(0)).collect(),
            long_work: stores.iter().map(|_| CachePadded::default()).collect(),
            by_shard: stores,
        }
    }
}

impl Stores {
    /// The stores that the running command, transaction or script uses, in order of first use.
    #[inline]
    pub(crate) fn held(&self) -> &[ShardId] {
        &self.held
    }

    #[inline]
    pub(crate) fn holds(&self, id: ShardId) -> bool {
        !self.held.is_empty() && self.latches[id.index()].is_used
    }

    pub(crate) fn has_global_lock(&self) -> bool {
        self.global_lock.is_some()
    }

    /// Whether [`Stores::get`] may be called for this store.
    pub(crate) fn reaches(&self, id: ShardId) -> bool {
        self.is_exclusive || self.holds(id)
    }

    /// Whether this shard has exclusive access: it holds the global lock and every latch, and no store has queued batch work.
    #[inline]
    pub(crate) fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }

    pub(crate) fn become_exclusive(&mut self) {
        assert!(self.has_global_lock() && self.held.len() == self.latches.len());
        self.release_stores();
        self.is_exclusive = true;
    }

    /// Treats `id` as the only store in use, so that the requests queued for it can run and commit on their own. All latches stay held.
    /// Returns the previous set of stores, for [`Stores::widen_to`].
    pub(crate) fn narrow_to(&mut self, id: ShardId) -> SmallVec<[ShardId; 8]> {
        assert!(self.holds(id) && !self.is_exclusive);
        let held: SmallVec<_> = self.held.drain(..).collect();
        held.iter()
            .for_each(|id: &ShardId| self.latches[id.index()].is_used = false);
        self.mark_used(id);
        held
    }

    pub(crate) fn widen_to(&mut self, held: &[ShardId]) {
        self.held.clear();
        held.iter().for_each(|id| self.mark_used(*id));
    }

    #[inline]
    fn mark_used(&mut self, id: ShardId) {
        self.latches[id.index()].is_used = true;
        self.held.push(id);
    }

    /// Returns a store that the caller has latched. With exclusive access, any store may be requested.
    #[inline]
    pub(crate) fn get(&mut self, id: ShardId) -> &mut Store {
        self.with_effects(id).0
    }

    /// Returns an already latched store for reading.
    #[inline]
    pub(crate) fn latched(&self, id: ShardId) -> &Store {
        self.latches[id.index()]
            .guard
            .as_ref()
            .expect("it is latched")
    }

    /// Returns this shard's store, which the caller must have latched.
    #[inline]
    pub(crate) fn own(&mut self) -> &mut Store {
        self.get(self.own)
    }

    /// As [`Stores::get`], with the effects of the running command.
    #[inline]
    pub(crate) fn with_effects(&mut self, id: ShardId) -> (&mut Store, &mut Effects) {
        if !self.latches[id.index()].is_used {
            self.widen(id);
        }
        (
            self.latches[id.index()]
                .guard
                .as_mut()
                .expect("it is latched"),
            &mut self.effects,
        )
    }

    #[inline(never)]
    fn widen(&mut self, id: ShardId) {
        assert!(self.is_exclusive, "store {id} is used without its latch");
        self.mark_used(id);
    }

    /// Calls `look` on a store, latching it for the call if necessary. Returns `None` before the shard has received the shared state.
    pub(crate) fn inspect<R>(&self, id: ShardId, look: impl FnOnce(&Store) -> R) -> Option<R> {
        if let Some(store) = &self.latches.get(id.index())?.guard {
            return Some(look(store));
        }
        self.assert_may_wait();
        Some(look(&self.shared.table.by_shard[id.index()].lock()))
    }

    /// Calls `run` on a store if no shard has latched it.
    pub(crate) fn try_with<R>(&self, id: ShardId, run: impl FnOnce(&mut Store) -> R) -> Option<R> {
        Some(run(&mut *self.shared.table.by_shard[id.index()].try_lock()?))
    }

    /// The requests that create all search indexes. The caller must hold the latch of this shard's store.
    pub(crate) fn index_definitions(&self) -> Vec<kevy_proto::resp::RequestBuffer> {
        self.latched(self.own).keyspace.index_definitions()
    }

    pub(crate) fn query_pool(&self) -> &kevy_engine::search::Pool {
        &self.shared.query_pool
    }

    /// Whether no store has a key or an index. This waits for the latches that are not held.
    pub(crate) fn are_empty(&self) -> bool {
        (0..self.latches.len() as u16).all(|id| {
            self.inspect(ShardId(id), |store| {
                store.keyspace.is_empty() && !store.keyspace.has_indexes()
            }) == Some(true)
        })
    }

    /// The opposite of [`Self::are_empty`] that does not wait: a store that another shard has latched may hold data.
    pub(crate) fn may_hold_data(&self) -> bool {
        let is_empty = |store: &Store| store.keyspace.is_empty() && !store.keyspace.has_indexes();
        (0..self.latches.len() as u16)
            .any(|id| self.try_inspect(ShardId(id), is_empty) != Some(true))
    }

    /// How many keys have not expired. `None` while another shard has latched a store.
    pub(crate) fn try_count_live_keys(&self, now: kevy_proto::time::Now) -> Option<u64> {
        let count = |id| self.try_inspect(ShardId(id), |store| store.keyspace.live_len(now) as u64);
        (0..self.latches.len() as u16).map(count).sum()
    }

    fn try_inspect<R>(&self, id: ShardId, look: impl FnOnce(&Store) -> R) -> Option<R> {
        match &self.latches.get(id.index())?.guard {
            Some(store) => Some(look(store)),
            None => self.try_with(id, |store| look(store)),
        }
    }

    /// Gives every store an empty replacement keyspace. The caller must hold the latches of all stores.
    pub(crate) fn create_replacements(&mut self, env: &mut Env, why: Replacement) {
        for id in env.all_shards() {
            let mut keyspace = match why {
                Replacement::Reload => self.get(id).keyspace.empty_twin(),
                Replacement::FullSync => super::empty_keyspace(env, id),
            };
            let mode = super::compression_mode(env.settings());
            super::set_compression(&mut keyspace, self.dictionaries(), mode);
            *self.get(id).replacement(why) = Some(Box::new(keyspace));
        }
    }

    /// Frees every store's replacement keyspace that was loaded for `why`. The caller must hold the latches of all stores.
    pub(crate) fn drop_replacements(&mut self, env: &Env, why: Replacement) {
        for id in env.all_shards() {
            if let Some(keyspace) = self.get(id).replacement(why).take() {
                self.free_keyspace(*keyspace);
            }
        }
    }

    /// Latches a store unless another shard holds it. Batch work that is queued for the store is not run.
    #[inline]
    pub(crate) fn try_latch(&mut self, id: ShardId) -> bool {
        self.latch_with(id, spin)
    }

    /// Latches a store, or gives up after a few milliseconds. The store then counts as stalled until it is released.
    pub(crate) fn wait_for(&mut self, id: ShardId) -> bool {
        self.assert_may_wait();
        let is_latched = self.latch_with(id, |store| store.try_lock_arc_for(WAIT));
        if !is_latched {
            self.shared.table.stalled[id.index()].store(STALLED, Relaxed);
        }
        is_latched
    }

    /// Checks whether a slow command holds the next shard's store. Each cron calls this, to detect stalls even if no
    /// shard waits for the latch.
    pub(crate) fn watch_neighbour(&self) {
        let table = &self.shared.table;
        let next = (self.own.index() + 1) % table.by_shard.len();
        if self.latches[next].guard.is_none() && table.by_shard[next].is_locked() {
            let _ = table.stalled[next]
                .fetch_update(Relaxed, Relaxed, |count| Some(STALLED.min(count + 1)));
        }
    }

    /// Whether a slow command holds the store. Only a hint.
    pub(crate) fn is_stalled(&self, id: ShardId) -> bool {
        let table = &self.shared.table;
        table.stalled[id.index()].load(Relaxed) == STALLED && table.by_shard[id.index()].is_locked()
    }

    /// Whether work queued for the store now may have to wait a long time. Only a hint.
    pub(crate) fn has_long_work(&self, id: ShardId) -> bool {
        self.shared.table.long_work[id.index()].load(SeqCst) > 0 || self.is_stalled(id)
    }

    pub(crate) fn begin_long_work(&self, id: ShardId) {
        self.shared.table.long_work[id.index()].fetch_add(1, SeqCst);
    }

    pub(crate) fn end_long_work(&self, id: ShardId) {
        let before = self.shared.table.long_work[id.index()].fetch_sub(1, SeqCst);
        assert!(before > 0, "the work was counted");
    }

    /// Marks each store in use as busy with long-running work, until its latch is released.
    pub(crate) fn hold_for_long(&mut self) {
        for id in &self.held {
            if !std::mem::replace(&mut self.latches[id.index()].is_long, true) {
                self.begin_long_work(*id);
            }
        }
    }

    #[inline]
    fn latch_with(
        &mut self,
        id: ShardId,
        lock: impl FnOnce(&Arc<Mutex<Store>>) -> Option<ArcMutexGuard<RawMutex, Store>>,
    ) -> bool {
        let latch = &mut self.latches[id.index()];
        if latch.guard.is_none() {
            latch.guard = lock(&self.shared.table.by_shard[id.index()]);
            if latch.guard.is_none() {
                return false;
            }
            // `locked` lists the latches to release later. A single shard keeps its latch for good,
            // which avoids the atomic operations.
            if self.shared.table.len() > 1 {
                self.locked.push(id);
                *self.counts[Sharing::ForeignLatches as usize].get_mut() +=
                    u64::from(id != self.own);
            }
        }
        if !latch.is_used {
            self.mark_used(id);
        }
        true
    }

    pub(super) fn assert_may_wait(&self) {
        assert!(
            self.held.is_empty() || self.has_global_lock(),
            "waiting under a latch needs the global lock"
        );
    }

    /// The latest reading of the wall clock on any shard.
    #[inline]
    pub(crate) fn time(&self) -> UnixMillis {
        self.shared.clock.now()
    }

    /// Releases all latches and the global lock.
    #[inline]
    pub(crate) fn release(&mut self) {
        self.release_stores();
        if self.has_global_lock() {
            self.unlock();
            (self.global_lock, self.is_exclusive) = (None, false);
        }
    }

    /// Marks all stores as unused, and releases their latches unless this shard holds the global lock.
    #[inline]
    pub(crate) fn release_stores(&mut self) {
        if !self.held.is_empty() {
            self.release_held();
        } else if self.share.is_some() {
            self.share = None;
        }
    }

    fn release_held(&mut self) {
        self.share = None;
        while let Some(id) = self.held.pop() {
            let latch = &mut self.latches[id.index()];
            latch.is_used = false;
            let store = latch.guard.as_mut().expect("it is latched");
            debug_assert!(
                !store.log.has_staged(),
                "effects are committed under their latch"
            );
            store.keyspace.update_indexes();
            if store.is_limited && self.shared.ranking.report(id, store) {
                *self.counts[Sharing::CounterWrites as usize].get_mut() += 1;
            }
            if store.keyspace.has_garbage() {
                let reclaimer = self.reclaimer.as_deref();
                hand_over(&mut store.keyspace, reclaimer, &self.shared.lazy_free);
            }
        }
        if !self.has_global_lock() {
            self.unlock();
        }
    }

    #[inline]
    fn unlock(&mut self) {
        while let Some(id) = self.locked.pop() {
            let stalled = &self.shared.table.stalled[id.index()];
            if stalled.load(Relaxed) > 0 {
                stalled.store(0, Relaxed);
            }
            if self.latches[id.index()].is_long {
                self.latches[id.index()].is_long = false;
                self.end_long_work(id);
            }
            self.latches[id.index()].guard = None;
        }
    }
}

#[inline]
pub(super) fn spin<T>(mutex: &Arc<Mutex<T>>) -> Option<ArcMutexGuard<RawMutex, T>> {
    for _ in 0..SPINS {
        if let Some(guard) = mutex.try_lock_arc() {
            return Some(guard);
        }
        std::hint::spin_loop();
    }
    None
}
