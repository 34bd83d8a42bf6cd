//! Gives the open batch its place in the order, or gives its requests back to their sessions.

use super::Batch;
use super::part::{Part, Stamp};
use crate::base::Mutation;
use crate::clients::State;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::ids::ShardId;
use kevy_proto::slot::slot_of;
use smallvec::SmallVec;

/// How many parts may wait for one store. Further requests wait in their sessions, which are then no longer read.
pub(super) const QUEUED_PARTS: usize = 1024;
/// From this cost on a part is worth waking its owner for.
pub(super) const OWNER_COST: usize = 48;
/// The same for an owner that accepts no connections, and so has nothing else to do.
const COMPUTE_ONLY_COST: usize = 8;
/// How much memory a byte of requests is taken to need.
const GROWTH_PER_BYTE: u64 = 16;

impl Shard {
    /// Submits the open batch, if there is one. Leaves no latch held.
    #[inline]
    pub(crate) fn submit_batch(&mut self) {
        if self.exec.batches.open.is_some() {
            self.submit_open_batch();
        }
    }

    fn submit_open_batch(&mut self) {
        let batch = self.exec.batches.close().expect("there is one");
        if self.exec.is_attending {
            return self.hand_back(batch);
        }
        self.stores.release();
        if self.acquire_permit().is_err() || !self.admits_batch(&batch) {
            self.stores.release();
            return self.hand_back(batch);
        }
        let costs: SmallVec<[_; 8]> = batch
            .parts()
            .map(|part| (part.store, part.cost(), part.is_slow))
            .collect();
        self.enqueue(batch);
        self.stores.release();
        self.start_parts(&costs);
    }

    /// Whether all of its requests may run. The permit is held, so no other shard can change that.
    fn admits_batch(&mut self, batch: &Batch) -> bool {
        self.stores.refresh_admission();
        let writers = batch.parts().filter(|part| part.writes).count();
        let has_room = || {
            self.has_room_for(GROWTH_PER_BYTE * batch.input.len() as u64)
                || self.may_evict_in_parts()
        };
        self.allowed().includes(writers > 0)
            && self.admits_batches()
            && (!batch.grows || has_room())
            && batch
                .script_version
                .is_none_or(|version| version == self.scripts.version())
            && batch
                .parts()
                .all(|part| self.admits_part(part, &batch.input))
    }

    /// Whether nothing holds requests back or watches them one by one.
    pub(super) fn admits_batches(&self) -> bool {
        !(self.is_closed()
            || self.clients.has_pause()
            || self.is_order_observed()
            || self.env.config().process.scripts.is_busy())
    }

    fn admits_part(&self, part: &Part, input: &[u8]) -> bool {
        let slots = self.stores.ordered_slots();
        let is_awaited = |key| slots.contains(slot_of(key));
        self.shared.queues.len(part.store) < QUEUED_PARTS
            // Its pinned epoch would make all writes wait for the long work.
            && !(part.needs_pin && self.durability.has_log() && self.stores.has_long_work(part.store))
            && !(part.writes && slots.any() && part.keys(input).any(is_awaited))
    }

    fn enqueue(&mut self, mut batch: Batch) {
        let pins = batch.parts().filter(|part| part.needs_pin).count() as u64;
        let is_pinned = pins > 0 && self.durability.has_log() && !self.breaks_order();
        let long = batch.parts().filter(|part| part.is_long_work());
        long.for_each(|part| self.stores.begin_long_work(part.store));
        let view = self.leased_view();
        let place = self.exec.batches.free_place();
        let parts = &mut batch.parts;
        self.shared.queues.push_all(&batch.stores, || {
            let stamp = Stamp {
                sender: self.env.id(),
                batch: place,
                input: batch.input.clone(),
                unix: self.stores.time(),
                epoch: is_pinned.then(|| self.stores.lanes().pin(pins)),
                view,

                recall: None,
            };
            batch.stores.iter().map(move |store| {
                let mut part = parts[store.index()].take().expect("it is not empty");
                part.stamp = stamp.clone();
                part
            })
        });
        batch.missing = batch.stores.len();
        self.exec.batches.submitted[place] = Some(batch);
        self.metrics.stats().batches += 1;
    }

    /// Such a mutant is to be caught by what clients see, not by the log's assertion.
    fn breaks_order(&self) -> bool {
        self.env.is_mutant(Mutation::OppositeOrders)
            || self.env.is_mutant(Mutation::HalfVisibleBatch)
    }

    /// Runs the small parts of other stores and those of inactive shards, and wakes the owners of the rest. This shard's own part waits until they have been told.
    fn start_parts(&mut self, costs: &[(ShardId, usize, bool)]) {
        let (own, mut has_woken) = (self.env.id(), false);
        for &(store, cost, is_slow) in costs.iter().filter(|(store, ..)| *store != own) {
            let accepts = store.0 < self.env.settings().accepting_shards();
            let is_small =
                cost < if accepts {
                    OWNER_COST
                } else {
                    COMPUTE_ONLY_COST
                } && (accepts || !self.env.is_simulated());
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

    /// Its sessions run their requests one by one, which gives each its own refusal or wait.
    #[cold]
    pub(super) fn hand_back(&mut self, batch: Batch) {
        for pipeline in &batch.pipelines {
            let Some(session) = self.clients.session_of(pipeline.connection) else {
                continue;
            };
            session
                .replies
                .complete(pipeline.reply_number, BytesMut::new());
            if session.put_back(&batch.input[pipeline.input.clone()]) {
                (session.state, session.may_batch) = (State::Open, false);
                session.is_handed_back = true;
            }
            self.exec.batches.released.push_back(session.slot);
        }
        self.exec.batches.recycle(batch);
    }

    /// Returns once all requests that this shard has taken have run, or are back with their sessions.
    pub(crate) fn finish_batches(&mut self) {
        self.submit_batch();
        for store in self.awaited_stores() {
            self.latch_alone(store);
            self.stores.release();
        }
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
