//! One shard's end of the queues between shards.

use super::{Process, ShardHost};
use crate::marks::Mark;
use crate::world::simulated_time;
use kevy_node::Injection;
use kevy_proto::ids::ShardId;
use kevy_proto::rng::Rng;
use std::any::Any;
use std::rc::Rc;

impl ShardHost {
    /// Simulated shards take turns, so no latch is ever taken when another asks. The seed says when one seems to be,
    /// and when a few requests make a batch.
    pub(crate) fn draw_injection(&mut self) -> Injection {
        let mut rng = Rng::from_seed(self.rng.next_u64());
        let permille = [0, 50, 300, 900][rng.below(4) as usize];
        let marks = Rc::clone(&self.process.marks);
        let is_contended = move |stores: &[ShardId]| {
            let is_wide = stores.iter().any(|id| *id != stores[0]);
            let is_contended = rng.below(1000) < permille;
            for (is_met, mark) in [
                (is_wide, Mark::TransactionTried),
                (is_contended && !stores.is_empty(), Mark::LockContended),
                (is_wide && is_contended, Mark::TransactionOrdered),
            ] {
                if is_met {
                    marks.meet(mark);
                }
            }
            is_contended
        };
        Injection::new(self.process.queues.mutation(), is_contended)
            .with_listener(crate::events::dispatch)
            .needing_values(self.process.options.needs_values())
            .forcing_spooling(self.process.options.forces_spooling())
            .with_large_value_bytes(self.process.options.large_value_bytes())
    }

    /// Queues a message for another shard, or returns it if the queue is full.
    pub(crate) fn enqueue<M: Any>(
        &mut self,
        to: ShardId,
        kind: &'static str,
        message: M,
    ) -> Result<(), M> {
        let Process {
            queues,
            trace,
            marks,
            ..
        } = &*self.process;
        let sent = queues.send(
            simulated_time(),
            (self.shard, to),
            (kind, message),
            trace,
            marks,
        );
        self.was_refused |= sent.is_err();
        sent?;
        self.process.inboxes[to.index()].bell.ring();
        Ok(())
    }

    /// Takes the next message that is due for this shard.
    pub(crate) fn dequeue<M: Any>(&mut self) -> Option<(ShardId, M)> {
        let Process { queues, trace, .. } = &*self.process;
        let (from, message) = queues.receive(simulated_time(), self.shard, trace)?;
        if queues.has_room_for_one(from, self.shard) {
            // The queue was full, so the sender may be waiting for room.
            self.process.inboxes[from.index()].bell.ring();
        }
        Some((from, message))
    }
}
