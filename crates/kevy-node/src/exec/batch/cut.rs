//! Takes a cut: a batch without requests, which marks the same place of the order in every store (decision 0021).

use super::part::Part;
use super::submit::QUEUED_PARTS;
use crate::shard::Shard;
use kevy_proto::ids::ShardId;
use kevy_proto::pacing::SEND_INTERVAL;
use smallvec::SmallVec;

/// Whom a cut is for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cut {
    /// Replicas of kevy, which know it by this number.
    Streams(u64),
    RedisFeed,
}

impl Shard {
    /// Takes a cut if this shard's stream is due for one. Returns whether it has. Leaves no latch held then.
    pub(crate) fn take_due_cut(&mut self) -> bool {
        let due = self
            .replication
            .as_ref()
            .and_then(|of| of.cut_deadline(&self.env));
        if due.is_none_or(|at| at > self.env.now().monotonic) {
            return false;
        }
        let is_queued = self.take_cut(|shard| {
            let number = shard.replication.as_ref()?.next_cut(&shard.env)?;
            shard.stores.ledger().seal_last();
            Some(Cut::Streams(number))
        });
        if let Some(replication) = self.replication.as_mut().filter(|_| !is_queued) {
            replication.postpone_cut(&self.env);
        }
        is_queued
    }

    /// The same for replicas of Redis.
    #[inline]
    pub(crate) fn take_due_redis_cut(&mut self) {
        let now = self.env.now().monotonic;
        let begin = |shard: &mut Self| {
            shard
                .stores
                .begin_redis_cut(&shard.env)
                .then_some(Cut::RedisFeed)
        };
        if self.stores.redis_cut_deadline().is_some_and(|at| at <= now) && !self.take_cut(begin) {
            self.stores.postpone_redis_cut(now + SEND_INTERVAL);
        }
    }

    /// `begin` is called under the permit.
    fn take_cut(&mut self, begin: impl FnOnce(&mut Self) -> Option<Cut>) -> bool {
        self.stores.release();
        let is_queued = self.queue_cut(begin).is_some();
        self.stores.release();
        if is_queued {
            self.env.other_shards().for_each(|id| self.env.wake(id));
            self.latch_alone(self.env.id());
            self.stores.release();
        }
        is_queued
    }

    fn queue_cut(&mut self, begin: impl FnOnce(&mut Self) -> Option<Cut>) -> Option<()> {
        let stores: SmallVec<[ShardId; 8]> = self.env.all_shards().collect();
        // Behind a slow command, cuts leave room for requests.
        if stores
            .iter()
            .any(|id| self.shared.queues.len(*id) >= QUEUED_PARTS / 2)
        {
            return None;
        }
        self.acquire_permit().ok()?;
        let cut = Some(begin(self)?);
        self.shared.queues.push_all(&stores, || {
            stores.iter().map(|&store| {
                Box::new(Part {
                    store,
                    cut,
                    has_shares: true,
                    ..Part::default()
                })
            })
        });
        Some(())
    }
}
