//! The stores of the process, and the latches that one shard holds on them.
//!
//! One rule excludes deadlock: only the holder of the process-wide *permit* may wait while it holds a latch. Every other
//! holder is running, so the holder of the permit never waits for long. No latch is held across a turn.

use super::Stores;
use super::data::Store;
use super::reclaiming::hand_over;
use crossbeam_utils::CachePadded;
use kevy_engine::Effects;
use kevy_proto::ids::ShardId;
use kevy_proto::time::UnixMillis;
use parking_lot::{ArcMutexGuard, Mutex, RawMutex};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicI64, AtomicUsize};
use std::time::Duration;

/// How often a taken latch is looked at before the attempt fails: a few microseconds, longer than most commands hold it.
const SPINS: u32 = 128;
/// How long one wait lasts. Between two the caller looks for a slow script.
const WAIT: Duration = Duration::from_millis(5);

/// All stores of a process.
#[derive(Debug)]
pub(super) struct Table {
    by_shard: Box<[Arc<Mutex<Store>>]>,
    permit: Arc<Mutex<()>>,
    /// The time at which the holder of the permit runs, in Unix milliseconds; `i64::MAX` while there is none.
    pinned_time: CachePadded<AtomicI64>,
    /// Memory of all keys and values. Kept up only under `maxmemory`, as are `sizes`.
    used_bytes: CachePadded<AtomicUsize>,
    sizes: Box<[CachePadded<Size>]>,
}

#[derive(Debug, Default)]
struct Size {
    keys: AtomicUsize,
    expiring: AtomicUsize,
}

impl Table {
    pub(crate) fn new(stores: impl Iterator<Item = Store>) -> Self {
        let stores: Box<[_]> = stores.map(|store| Arc::new(Mutex::new(store))).collect();
        Self {
            sizes: stores.iter().map(|_| CachePadded::default()).collect(),
            by_shard: stores,
            permit: Arc::default(),
            pinned_time: AtomicI64::new(i64::MAX).into(),
            used_bytes: CachePadded::default(),
        }
    }

    fn report(&self, id: ShardId, store: &mut Store) {
        let used = store.keyspace.used_bytes();
        let before = std::mem::replace(&mut store.reported_bytes, used);
        if used != before {
            self.used_bytes
                .fetch_add(used.wrapping_sub(before), Relaxed);
        }
        let size = &self.sizes[id.index()];
        size.keys.store(store.keyspace.len(), Relaxed);
        size.expiring.store(store.keyspace.expires_len(), Relaxed);
    }
}

impl Stores {
    /// Memory of all keys and values, while `maxmemory` is set.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.shared.table.used_bytes.load(Relaxed) as u64
    }

    /// For each store the number of its keys, or of those that expire.
    pub(crate) fn key_counts(&self, only_expiring: bool) -> impl Iterator<Item = u64> {
        self.shared.table.sizes.iter().map(move |size| {
            let count = if only_expiring {
                &size.expiring
            } else {
                &size.keys
            };
            count.load(Relaxed) as u64
        })
    }

    /// The latched stores, in the order in which they were taken.
    #[inline]
    pub(crate) fn held(&self) -> &[ShardId] {
        &self.held
    }

    #[inline]
    pub(crate) fn holds(&self, id: ShardId) -> bool {
        !self.held.is_empty() && self.guards[id.index()].is_some()
    }

    pub(crate) fn has_permit(&self) -> bool {
        self.permit.is_some()
    }

    /// Whether [`Stores::get`] may be called for this store.
    pub(crate) fn reaches(&self, id: ShardId) -> bool {
        self.has_permit() || self.holds(id)
    }

    /// A store that is latched. The holder of the permit may ask for any store, and waits for it.
    #[inline]
    pub(crate) fn get(&mut self, id: ShardId) -> &mut Store {
        self.with_effects(id).0
    }

    /// A store that is latched already, to look at.
    #[inline]
    pub(crate) fn latched(&self, id: ShardId) -> &Store {
        self.guards[id.index()].as_ref().expect("it is latched")
    }

    /// This shard's store, which is latched.
    #[inline]
    pub(crate) fn own(&mut self) -> &mut Store {
        self.get(self.own)
    }

    /// As [`Stores::get`], with the effects of the command at work.
    #[inline]
    pub(crate) fn with_effects(&mut self, id: ShardId) -> (&mut Store, &mut Effects) {
        if !self.holds(id) {
            self.widen(id);
        }
        (
            self.guards[id.index()].as_mut().expect("it is latched"),
            &mut self.effects,
        )
    }

    #[inline(never)]
    fn widen(&mut self, id: ShardId) {
        assert!(self.has_permit(), "store {id} is used without its latch");
        self.latch_with(id, |store| spin(store).or_else(|| Some(store.lock_arc())));
    }

    /// Looks at a store, under a latch of its own if none is held; `None` before the shard has joined the process.
    pub(crate) fn inspect<R>(&self, id: ShardId, look: impl FnOnce(&Store) -> R) -> Option<R> {
        if let Some(store) = self.guards.get(id.index())? {
            return Some(look(store));
        }
        self.assert_may_wait();
        Some(look(&self.shared.table.by_shard[id.index()].lock()))
    }

    /// Stores a store unless another shard keeps it.
    #[inline]
    pub(crate) fn try_latch(&mut self, id: ShardId) -> bool {
        // The only shard of a process keeps its guard.
        if self.guards[id.index()].is_some() {
            if self.held.is_empty() {
                self.held.push(id);
            }
            return true;
        }
        self.latch_with(id, spin)
    }

    /// Stores a store, or gives up after a few milliseconds.
    pub(crate) fn wait_for(&mut self, id: ShardId) -> bool {
        self.assert_may_wait();
        self.latch_with(id, |store| store.try_lock_arc_for(WAIT))
    }

    #[inline]
    fn latch_with(
        &mut self,
        id: ShardId,
        lock: impl FnOnce(&Arc<Mutex<Store>>) -> Option<ArcMutexGuard<RawMutex, Store>>,
    ) -> bool {
        if self.holds(id) {
            return true;
        }
        let guard = &mut self.guards[id.index()];
        if guard.is_none() {
            *guard = lock(&self.shared.table.by_shard[id.index()]);
        }
        if guard.is_some() {
            self.held.push(id);
        }
        guard.is_some()
    }

    /// Takes the permit unless another shard keeps it.
    pub(crate) fn try_permit(&mut self) -> bool {
        if self.permit.is_none() {
            self.permit = spin(&self.shared.table.permit);
        }
        self.has_permit()
    }

    /// Takes the permit, or gives up after a few milliseconds.
    pub(crate) fn wait_for_permit(&mut self) -> bool {
        self.assert_may_wait();
        if self.permit.is_none() {
            self.permit = self.shared.table.permit.try_lock_arc_for(WAIT);
        }
        self.has_permit()
    }

    fn assert_may_wait(&self) {
        assert!(
            self.held.is_empty() || self.has_permit(),
            "waiting under a latch needs the permit"
        );
    }

    /// The time at which the latched stores may be used. `None` while the holder of the permit runs at an earlier one: it may
    /// still come to these stores, and must find the keys that were alive when it began.
    #[inline]
    pub(crate) fn time(&self) -> Option<UnixMillis> {
        let clock = || self.shared.clock.now();
        let (pinned, mut now) = (&self.shared.table.pinned_time, clock());
        if !self.has_permit() {
            return (now.0 <= pinned.load(SeqCst)).then_some(now);
        }
        // Another shard may have read a later time just before the pin was set.
        while pinned.load(Relaxed) != now.0 {
            pinned.store(now.0, SeqCst);
            now = clock();
        }
        Some(now)
    }

    /// Releases all latches and the permit.
    #[inline]
    pub(crate) fn release(&mut self) {
        self.release_stores();
        if let Some(_permit) = self.permit.take() {
            self.shared.table.pinned_time.store(i64::MAX, SeqCst);
        }
    }

    /// Releases all latches, but not the permit.
    #[inline]
    pub(crate) fn release_stores(&mut self) {
        let is_alone = self.guards.len() == 1;
        while let Some(id) = self.held.pop() {
            let guard = &mut self.guards[id.index()];
            if let Some(store) = guard {
                debug_assert!(
                    !store.log.has_staged(),
                    "effects are committed under their latch"
                );
                if store.is_limited {
                    self.shared.table.report(id, store);
                }
                if store.keyspace.has_garbage() {
                    let reclaimer = self.reclaimer.as_deref();
                    hand_over(&mut store.keyspace, reclaimer, &self.shared.lazy_free);
                }
            }
            if !is_alone {
                *guard = None;
            }
        }
    }
}

#[inline]
fn spin<T>(mutex: &Arc<Mutex<T>>) -> Option<ArcMutexGuard<RawMutex, T>> {
    for _ in 0..SPINS {
        if let Some(guard) = mutex.try_lock_arc() {
            return Some(guard);
        }
        std::hint::spin_loop();
    }
    None
}
