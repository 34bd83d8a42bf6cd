//! Admits the open batch and queues it at its stores, or returns its requests to their sessions.

use super::Batch;
use super::part::Pin;
use super::part::{Part, Stamp};
use crate::base::Sharing;
use crate::clients::State;
use crate::metrics::Route;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

/// How many batches may wait for one store. Further requests wait in their sessions, which are then no longer read.
pub(super) const QUEUED_PARTS: usize = 1024;
/// The lowest cost, in key lookups, at which a store's part of a batch is worth waking that store's shard for.
pub(super) const OWNER_COST: usize = 48;
/// How many bytes the dataset is assumed to grow for each byte of requests, when a batch is checked
/// against `maxmemory`.
const GROWTH_PER_BYTE: u64 = 16;
/// Scripts that could exhaust the memory run in batches only while `maxmemory` divided by this number is free.
const SCRIPT_ROOM_PART: u64 = 16;

impl Shard {
    /// Queues the requests collected so far at the stores of their keys, if there are any. Leaves no latch held.
    #[inline]
    pub(crate) fn submit_batch(&mut self) {
        if self.exec.batches.open.is_some() {
            self.submit_open_batch();
        }
    }

    fn submit_open_batch(&mut self) {
        let mut batch = self.exec.batches.close().expect("there is one");
        if self.exec.is_serving_while_busy {
            return self.hand_back(batch);
        }
        self.stores.release();
        if batch.grows && !self.has_room_for_batch(&batch) {
            return self.hand_back_for(batch, Route::Memory);
        }
        let has_global_lock = if batch.queries.is_empty() {
            self.share_global_lock().is_ok()
        } else {
            self.prepare_queries(&mut batch)
        };
        if !has_global_lock || !self.admits_batch(&batch) {
            self.stores.release();
            return self.hand_back(batch);
        }
        let costs: SmallVec<[_; 8]> = batch
            .parts()
            .map(|part| {
                if part.writes && self.exec.indexing.are_writes_slow() {
                    (part.store, usize::MAX, true)
                } else {
                    (part.store, part.cost(), part.is_slow)
                }
            })
            .collect();
        let is_queued = self.enqueue(&mut batch);
        self.stores.release();
        if !is_queued {
            return self.hand_back(batch);
        }
        batch.missing = batch.stores.len();
        let place = self.exec.batches.free_place();
        self.exec.batches.submitted[place] = Some(batch);
        self.metrics.stats().batches += 1;
        self.start_parts(&costs);
    }

    fn has_room_for_batch(&self, batch: &Batch) -> bool {
        let mut bytes = GROWTH_PER_BYTE * batch.input.len() as u64;
        if batch.script_version.is_some() && self.may_run_out_of_memory() {
            bytes += self.env.settings().server.maxmemory / SCRIPT_ROOM_PART;
        }
        self.has_room_for(bytes) || self.may_evict_in_parts()
    }

    /// Whether all requests of the batch may run. The caller must hold the global lock in shared
    /// mode, so no other shard can change the answer.
    fn admits_batch(&mut self, batch: &Batch) -> bool {
        self.stores.refresh_admission();
        let writers = batch.parts().filter(|part| part.writes).count();
        self.allowed().includes(writers > 0)
            && self.admits_batches()
            && batch
                .script_version
                .is_none_or(|version| version == self.scripts.version())
            && batch
                .parts()
                .all(|part| self.admits_part(part, &batch.input))
    }

    /// Whether batching is possible: there is no reload, pause, monitor or slow script.
    pub(super) fn admits_batches(&self) -> bool {
        !self.is_closed() && self.node_restrictions().allows_batch()
    }

    fn admits_part(&self, part: &Part, input: &[u8]) -> bool {
        let ordered = self.stores.ordered_keys();
        let is_awaited = |key| ordered.has_key(key);
        self.shared.queues.len(part.store) < QUEUED_PARTS
            && !(part.writes && ordered.any() && part.keys(input).any(is_awaited))
    }

    /// Queues a batch's requests at their stores. Returns false if they write to several stores and one is busy with a slow command: the
    /// log would wait for the batch, which would stall all writes.
    fn enqueue(&mut self, batch: &mut Batch) -> bool {
        let pins = batch.parts().filter(|part| part.needs_pin).count()
            * usize::from(self.durability.has_log());
        let (view, place) = (self.current_view(), self.exec.batches.next_place());
        let Batch {
            parts,
            stores,
            pipelines,
            input,
            ..
        } = batch;
        let (mut is_admitted, shard, stores) = (false, &*self, &*stores);
        self.shared.queues.push_all(stores, || {
            // This check cannot race with a slow command: one that flags its store as busy afterwards finds these requests in the queue,
            // and runs them first.
            let mut all = stores.iter().filter_map(|id| parts[id.index()].as_ref());
            is_admitted = pins == 0
                || !all.any(|part| part.needs_pin && shard.stores.has_long_work(part.store));
            let fences = pipelines.iter().filter_map(|pipeline| {
                Some((
                    pipeline.input.start as u32,
                    pipeline.connection,
                    pipeline.fence?,
                ))
            });
            let pin = || Pin {
                commit_group: shard.stores.pin(),
                missing: AtomicUsize::new(pins),
            };
            let needs_pin = pins > 0;
            mutant!(
                shard.env,
                OppositeOrders | HalfVisibleBatch,
                needs_pin = false
            );
            let stamp = is_admitted.then(|| Stamp {
                sender: shard.env.id(),
                batch: place,
                input: input.clone(),
                unix: shard.stores.time(),
                pin: needs_pin.then(|| Arc::new(pin())),
                ticket: shard.clients.observes_order(&shard.env).then(|| {
                    shard
                        .clients
                        .take_ticket(&shard.stores, stores.len(), fences)
                }),
                view,
                recall: None,
            });
            stores.iter().map_while(move |store| {
                let stamp = stamp.clone()?;
                let mut part = parts[store.index()].take().expect("it is not empty");
                if part.is_long_work() {
                    shard.stores.begin_long_work(*store);
                }
                if *store != stamp.sender {
                    shard.stores.count(Sharing::QueuedParts);
                }
                part.stamp = stamp;
                Some(part)
            })
        });
        is_admitted
    }

    /// Starts a queued batch. This shard runs the requests of stores that have few or whose shard is inactive, and wakes the
    /// owning shards for the rest. Its own store's requests run only after those wake-ups are sent.
    fn start_parts(&mut self, costs: &[(ShardId, usize, bool)]) {
        let (own, mut has_woken) = (self.env.id(), false);
        for &(store, cost, is_slow) in costs.iter().filter(|(store, ..)| *store != own) {
            let accepts = store.0 < self.env.settings().accepting_shards();
            let is_small = cost
                < if accepts {
                    OWNER_COST
                } else {
                    self.env.tuning().compute_only_cost
                };
            // Run these requests here if waking the store's own shard would gain nothing: the shards share cores, that shard is inactive,
            // or the requests are few and nothing else is queued.
            let helps = self.exec.batches.shares_cores
                || !(is_slow || self.env.is_active(store))
                || (is_small && self.shared.queues.len(store) <= 1);
            if !(helps && self.try_run_parts(store)) {
                self.env.wake(store);
                has_woken = true;
            }
        }
        if !has_woken && self.has_own_parts() {
            self.try_run_parts(own);
        }
    }

    /// Returns a batch's requests to their sessions to run one by one, so that each can be refused or wait individually.
    #[cold]
    pub(super) fn hand_back(&mut self, batch: Batch) {
        self.hand_back_for(batch, Route::Refused);
    }

    fn hand_back_for(&mut self, batch: Batch, why: Route) {
        for pipeline in &batch.pipelines {
            let Some(session) = self.clients.session_of(pipeline.connection) else {
                continue;
            };
            session
                .replies
                .complete(pipeline.reply_number, BytesMut::new());
            if let Some(fence) = pipeline.fence {
                session.replies.lift_fence(fence);
            }
            if session.put_back(&batch.input[pipeline.input.clone()]) {
                (session.state, session.may_batch) = (State::Open, false);
                session.handed_back = Some(why);
            }
            self.exec.batches.released.push_back(session.slot);
        }
        self.exec.batches.recycle(batch, &self.env);
    }

    /// Blocks until all of this shard's batched requests have run or were returned to their sessions.
    pub(crate) fn finish_batches(&mut self) {
        self.submit_batch();
        for store in self.awaited_stores() {
            self.latch_alone(store);
            self.stores.release();
        }
    }

    /// Makes [`Self::has_marked_batches`] true until the batches that were submitted so far have returned their replies.
    pub(crate) fn mark_running_batches(&mut self) {
        for batch in self.exec.batches.submitted.iter_mut().flatten() {
            batch.is_marked = true;
        }
    }

    pub(crate) fn has_marked_batches(&self) -> bool {
        let mut batches = self.exec.batches.submitted.iter().flatten();
        batches.any(|batch| batch.is_marked)
    }

    /// The stores that owe this shard replies.
    fn awaited_stores(&self) -> SmallVec<[ShardId; 8]> {
        let mut stores = SmallVec::new();
        for batch in self.exec.batches.submitted.iter().flatten() {
            stores.extend(
                batch
                    .stores
                    .iter()
                    .copied()
                    .filter(|id| batch.parts[id.index()].is_none()),
            );
        }
        stores.sort_unstable();
        stores.dedup();
        stores
    }
}
