//! Takes a cut: a batch without requests, which marks the same place of the order in every store (decision 0021).

use super::part::Part;
use super::submit::QUEUED_PARTS;
use crate::shard::Shard;
use kevy_proto::ids::ShardId;
use smallvec::SmallVec;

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
        self.stores.release();
        let is_queued = self.queue_cut().is_some();
        self.stores.release();
        if is_queued {
            self.env.other_shards().for_each(|id| self.env.wake(id));
            self.latch_alone(self.env.id());
            self.stores.release();
        } else if let Some(replication) = &mut self.replication {
            replication.postpone_cut(&self.env);
        }
        is_queued
    }

    fn queue_cut(&mut self) -> Option<()> {
        let stores: SmallVec<[ShardId; 8]> = self.env.all_shards().collect();
        // Behind a slow command, cuts leave room for requests.
        if stores
            .iter()
            .any(|id| self.shared.queues.len(*id) >= QUEUED_PARTS / 2)
        {
            return None;
        }
        self.acquire_permit().ok()?;
        let cut = Some(self.replication.as_ref()?.next_cut(&self.env)?);
        self.stores.ledger().seal_last();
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
