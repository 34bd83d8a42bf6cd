//! Merges the writes that each store has buffered into the single stream that Redis replicas read. A marker is queued
//! for all stores at once, and each hands over its buffer on reaching it. So a transaction on several stores falls
//! wholly before or after that point, the *cut* (decision 0027).

use super::part::{InternalWork, Part};
use super::submit::QUEUED_PARTS;
use crate::shard::Shard;
use kevy_proto::ids::ShardId;
use kevy_proto::pacing::SEND_INTERVAL;
use smallvec::SmallVec;

impl Shard {
    /// If it is due, moves all stores' commits to the stream for Redis replicas, and releases all latches.
    #[inline]
    pub(crate) fn take_due_redis_cut(&mut self) {
        let now = self.env.now().monotonic;
        if self.stores.redis_cut_deadline().is_some_and(|at| at <= now) && !self.take_cut() {
            self.stores.postpone_redis_cut(now + SEND_INTERVAL);
        }
    }

    fn take_cut(&mut self) -> bool {
        self.stores.release();
        let stores: SmallVec<[ShardId; 8]> = self.env.all_shards().collect();
        // Each store is asked for its buffered writes through its queue. While a slow command blocks a store, these requests must not
        // fill the queue and crowd out clients.
        let has_room = |id: &ShardId| self.shared.queues.len(*id) < QUEUED_PARTS / 2;
        let is_queued = stores.iter().all(has_room)
            && self.acquire_global_lock().is_ok()
            && self.stores.begin_redis_cut(&self.env);
        if is_queued {
            let cut = |store: &ShardId| Part::for_internal_work(*store, InternalWork::Cut);
            self.shared
                .queues
                .push_all(&stores, || stores.iter().map(cut));
            self.env.other_shards().for_each(|id| self.env.wake(id));
            self.latch_alone(self.env.id());
        }
        self.stores.release();
        is_queued
    }
}
