//! Acquires store latches and the global lock. A shard that latches a store runs its queued batch work before using it.

use crate::shard::Shard;
use crate::store::{Store, Stores};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use smallvec::SmallVec;

/// Why a request does not get its latches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::exec) enum Unavailable {
    /// A script has run for `busy-reply-threshold`.
    Busy,
    /// A slow command holds a store. The shard serves other clients meanwhile.
    Stalled,
}

impl Shard {
    /// Latches the `wanted` stores, unless another shard holds one of them.
    #[inline]
    pub(in crate::exec) fn try_acquire(&mut self, wanted: &[ShardId]) -> bool {
        if !self.env.is_contended(wanted) && wanted.iter().all(|id| self.stores.try_latch(*id)) {
            return true;
        }
        self.metrics.stats().locks_refused += 1;
        self.stores.release();
        false
    }

    /// Latches the `wanted` stores. A command that may block on keys of several stores also takes the global lock.
    #[inline]
    pub(in crate::exec) fn acquire(
        &mut self,
        wanted: &[ShardId],
        may_wait: bool,
    ) -> Result<(), Unavailable> {
        let is_wide = wanted.iter().any(|id| *id != wanted[0]);
        if self.try_acquire(wanted) && (!(is_wide && may_wait) || self.stores.try_global_lock()) {
            return Ok(());
        }
        if let (false, Some(&id)) = (is_wide, wanted.first()) {
            return self.wait_for_store(id);
        }
        self.metrics.stats().transactions_in_order += 1;
        self.acquire_in_order(wanted)
    }

    /// Takes the global lock, and then latches the `wanted` stores. Only that lock's holder may wait for several latches.
    pub(in crate::exec) fn acquire_in_order(
        &mut self,
        wanted: &[ShardId],
    ) -> Result<(), Unavailable> {
        self.acquire_global_lock()?;
        for id in wanted {
            self.wait_for_store(*id)?;
        }
        Ok(())
    }

    /// Takes the global lock and latches every store, for a request whose stores are not all known in advance.
    pub(in crate::exec) fn acquire_all(&mut self, wanted: &[ShardId]) -> Result<(), Unavailable> {
        self.acquire_global_lock()?;
        if !self.stores.is_exclusive() {
            self.latch_every_store(Self::wait_for_store)?;
        }
        for id in wanted {
            self.stores.get(*id);
        }
        Ok(())
    }

    /// Releases the stores in use, and takes the global lock.
    #[inline]
    pub(in crate::exec) fn acquire_global_lock(&mut self) -> Result<(), Unavailable> {
        self.stores.release_stores();
        if self.stores.try_global_lock() {
            return Ok(());
        }
        self.wait_unless_busy(|stores| Ok(stores.wait_for_global_lock()))
    }

    /// Releases all locks, and takes the global lock in shared mode.
    pub(in crate::exec) fn share_global_lock(&mut self) -> Result<(), Unavailable> {
        self.stores.release();
        if !self.stores.try_share_global_lock() {
            self.acquire_global_lock()?;
            self.stores.downgrade_global_lock();
        }
        Ok(())
    }

    /// Latches all stores, this shard's first, so that the other shards can run their own queues meanwhile.
    fn latch_every_store<E>(
        &mut self,
        latch: impl Fn(&mut Self, ShardId) -> Result<(), E>,
    ) -> Result<(), E> {
        for id in [self.env.id()].into_iter().chain(self.env.other_shards()) {
            latch(self, id)?;
            self.run_parts(id);
        }
        self.stores.become_exclusive();
        Ok(())
    }

    pub(in crate::exec) fn wait_for_store(&mut self, id: ShardId) -> Result<(), Unavailable> {
        if self.stores.try_latch(id) {
            return Ok(());
        }
        // On its first attempt, a request stops waiting for a busy store after a timeout, so that the shard can serve other clients. A
        // retry keeps waiting, or a series of slow commands would starve it.
        let has_given_way = self.exec.parking.is_retrying();
        if self.stores.is_stalled(id) {
            self.stores.release();
            return Err(Unavailable::Stalled);
        }
        self.wait_unless_busy(|stores| match stores.wait_for(id) {
            false if !has_given_way => Err(Unavailable::Stalled),
            is_latched => Ok(is_latched),
        })
    }

    /// Retries `wait` until it succeeds or a script becomes slow. Holds no latch if it fails.
    #[cold]
    fn wait_unless_busy(
        &mut self,
        wait: impl Fn(&mut Stores) -> Result<bool, Unavailable>,
    ) -> Result<(), Unavailable> {
        self.metrics.stats().lock_waits += 1;
        // Stop the stopwatch, so that the wait for a lock does not count towards a command's
        // duration.
        self.metrics.settle_stopwatch(&self.env);
        let waited = loop {
            match wait(&mut self.stores) {
                Ok(false) if self.env.config().process.scripts.is_busy() => {
                    break Err(Unavailable::Busy);
                }
                Ok(false) => {}
                waited => break waited.map(|_| ()),
            }
        };
        self.metrics.start_stopwatch(&self.env);
        self.refresh_time();
        waited.inspect_err(|_| self.stores.release())
    }

    /// Retries `wait` until it succeeds. During a slow script it answers clients meanwhile, so that one of them can kill the script.
    #[cold]
    fn wait_while_serving(&mut self, wait: impl Fn(&mut Stores) -> bool) {
        while !wait(&mut self.stores) {
            if self.env.config().process.scripts.is_busy() {
                self.serve_while_busy();
            }
        }
        self.refresh_time();
    }

    #[inline]
    pub(in crate::exec) fn latch_while_serving(&mut self, id: ShardId) {
        if !self.stores.try_latch(id) {
            self.wait_while_serving(|stores| stores.wait_for(id));
        }
    }

    /// Releases all locks, latches one store and runs its queued batch work. Must not be called during a command.
    pub(crate) fn latch_alone(&mut self, id: ShardId) -> &mut Store {
        self.stores.release();
        self.latch_while_serving(id);
        self.run_parts(id);
        self.stores.get(id)
    }

    /// Releases all locks and takes the global lock. Must not be called during a command.
    pub(crate) fn take_global_lock(&mut self) {
        self.stores.release();
        if !self.stores.try_global_lock() {
            self.wait_while_serving(Stores::wait_for_global_lock);
        }
    }

    /// Takes the global lock and latches every store. Must not be called during a command.
    pub(crate) fn latch_all(&mut self) {
        self.take_global_lock();
        let Ok(()) = self.latch_every_store::<std::convert::Infallible>(|shard, id| {
            shard.latch_while_serving(id);
            Ok(())
        });
    }

    /// Like [`Shard::latch_all`], but gives up after a few milliseconds. The locks acquired until then stay held.
    pub(crate) fn try_latch_all(&mut self) -> bool {
        self.stores.release();
        let latch = |shard: &mut Self, id| {
            (shard.stores.try_latch(id) || shard.stores.wait_for(id))
                .then_some(())
                .ok_or(())
        };
        (self.stores.try_global_lock() || self.stores.wait_for_global_lock())
            && self.latch_every_store(latch).is_ok()
    }

    /// Begins a command, transaction or script whose stores the caller has locked. It fixes the command's time, runs the requests that
    /// were queued for those stores earlier, and rechecks which commands are refused. Returns false if that needs the global lock and
    /// another shard holds it.
    #[inline]
    pub(in crate::exec) fn begin_unit(&mut self) -> bool {
        // The clock is read before the queues, so a batch that is queued afterwards cannot have an earlier time.
        self.env.set_unix(self.stores.time());
        if self.shared.queues.has_parts(self.stores.held()) && !self.catch_up() {
            return false;
        }
        self.stores.refresh_admission();
        true
    }

    #[inline(never)]
    fn catch_up(&mut self) -> bool {
        mutant!(self.env, HalfVisibleBatch => return true);
        let held = SmallVec::<[_; 8]>::from_slice(self.stores.held());
        if held.len() > 1 && !self.stores.has_global_lock() {
            // Run the queued batches. If no new one has arrived by then, the command needs no global lock to be ordered after them.
            held.iter().for_each(|id| self.run_parts(*id));
            self.env.set_unix(self.stores.time());
            if !self.shared.queues.has_parts(&held) {
                return true;
            }
        }
        let Some(cut) = self
            .shared
            .queues
            .cut(&held, || self.stores.try_global_lock())
        else {
            return false;
        };
        for (id, count) in cut {
            self.run_first_parts(id, count);
        }
        true
    }
}
