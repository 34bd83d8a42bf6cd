//! Messages between the shards of a simulated node: bounded queues, in order per pair of shards, each message delayed as the
//! seed says, so that what one shard does falls anywhere between two steps of another.

use crate::marks::{Mark, Marks};
use crate::mutant::Mutant;
use crate::swarm::Options;
use crate::trace::{Event, Trace};
use kevy_node::Mutation;
use kevy_proto::ids::ShardId;
use kevy_proto::rng::Rng;
use std::any::Any;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::Duration;

/// The queues between all shards.
#[derive(Debug)]
pub(crate) struct Queues {
    shards: u16,
    capacity: usize,
    delay_max: Duration,
    mutant: Option<Mutant>,
    inner: RefCell<Inner>,
}

#[derive(Debug)]
struct Inner {
    rng: Rng,
    /// `queues[from * shards + to]`
    queues: Vec<VecDeque<Queued>>,
}

#[derive(Debug)]
struct Queued {
    deliver_at: Duration,
    /// The message's name in the trace.
    kind: &'static str,
    /// The type is the shards' choice, since programs may run their own.
    message: Box<dyn Any>,
}

impl Queues {
    pub(crate) fn new(options: &Options, mutant: Option<Mutant>, seed: u64) -> Self {
        let pairs = usize::from(options.shards) * usize::from(options.shards);
        let inner = Inner {
            rng: Rng::from_seed(seed),
            queues: (0..pairs).map(|_| VecDeque::new()).collect(),
        };
        Self {
            shards: options.shards,
            capacity: options.mesh_capacity,
            delay_max: options.mesh_delay_max,
            mutant,
            inner: RefCell::new(inner),
        }
    }

    /// Queues a message at `now` of true time.
    pub(crate) fn send<M: Any>(
        &self,
        now: Duration,
        (from, to): (ShardId, ShardId),
        (kind, message): (&'static str, M),
        trace: &Trace,
        marks: &Marks,
    ) -> Result<(), M> {
        let mut inner = self.inner.borrow_mut();
        let pair = self.pair(from, to);
        if inner.queues[pair].len() >= self.capacity {
            let (from, to) = (from.0, to.0);
            trace.record(now, Event::Full { from, to });
            marks.meet(Mark::QueueFull);
            return Err(message);
        }
        let (from, to) = (from.0, to.0);
        trace.record(now, Event::Queued { from, to, kind });

        if self.loses(kind) {
            return Ok(());
        }
        let delay = inner.rng.below(self.delay_max.as_millis() as u64 + 1);
        let last = inner.queues[pair].back().map(|queued| queued.deliver_at);
        let deliver_at = (now + Duration::from_millis(delay)).max(last.unwrap_or_default());
        inner.queues[pair].push_back(Queued {
            deliver_at,
            kind,
            message: Box::new(message),
        });
        Ok(())
    }

    /// The next message for `to`, from any of the shards that have one ready.
    pub(crate) fn receive<M: Any>(
        &self,
        now: Duration,
        to: ShardId,
        trace: &Trace,
    ) -> Option<(ShardId, M)> {
        let mut inner = self.inner.borrow_mut();
        let Inner { rng, queues, .. } = &mut *inner;
        let is_ready = |from: &ShardId| {
            let front = queues[self.pair(*from, to)].front();
            front.is_some_and(|queued| queued.deliver_at <= now)
        };
        let mut ready = (0..self.shards).map(ShardId).filter(is_ready);
        let from = match ready.clone().count() {
            0 => return None,
            count => ready.nth(rng.below(count as u64) as usize)?,
        };
        let queue = &mut inner.queues[self.pair(from, to)];
        let queued = if self.mutant == Some(Mutant::Unordered) {
            queue.pop_back()
        } else {
            queue.pop_front()
        }?;
        let event = Event::Delivered {
            from: from.0,
            to: to.0,
            kind: queued.kind,
        };
        trace.record(now, event);
        let message = queued.message.downcast();
        Some((
            from,
            *message.expect("a node's shards share one message type"),
        ))
    }

    /// Whether the next message fills the queue between two shards.
    pub(crate) fn has_room_for_one(&self, from: ShardId, to: ShardId) -> bool {
        self.inner.borrow().queues[self.pair(from, to)].len() + 1 == self.capacity
    }

    /// When the next message for `to` is ready.
    pub(crate) fn next_delivery(&self, to: ShardId) -> Option<Duration> {
        let inner = self.inner.borrow();
        let fronts =
            (0..self.shards).filter_map(|from| inner.queues[self.pair(ShardId(from), to)].front());
        fronts.map(|queued| queued.deliver_at).min()
    }

    pub(crate) fn mutation(&self) -> Option<Mutation> {
        self.mutant?.mutation()
    }

    fn pair(&self, from: ShardId, to: ShardId) -> usize {
        from.index() * usize::from(self.shards) + to.index()
    }

    fn loses(&self, kind: &str) -> bool {
        matches!(
            (self.mutant, kind),
            (Some(Mutant::LostReleases), "release" | "wake")
                | (Some(Mutant::LostReplies), "dispatched")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::Workload;

    fn sequences(mutant: Option<Mutant>) -> Vec<u64> {
        let mut options = Options::from_seed(0, Some(Workload::Strings));
        options.shards = 2;
        options.mesh_capacity = 3;
        options.mesh_delay_max = Duration::ZERO;
        let queues = Queues::new(&options, mutant, 1);
        let (trace, marks) = (Trace::new(false), Marks::default());
        let pair = (ShardId(0), ShardId(1));
        for sequence in 0..4_u64 {
            let sent = queues.send(Duration::ZERO, pair, ("release", sequence), &trace, &marks);
            assert_eq!(
                sent.is_err(),
                sequence == 3 && mutant != Some(Mutant::LostReleases)
            );
        }
        let mut received = Vec::new();
        while let Some((from, sequence)) = queues.receive(Duration::ZERO, ShardId(1), &trace) {
            assert_eq!(from, ShardId(0));
            received.push(sequence);
        }
        received
    }

    #[test]
    fn messages_stay_in_order_and_a_full_queue_gives_them_back() {
        assert_eq!(sequences(None), [0, 1, 2]);
    }

    #[test]
    fn mutants_of_the_mesh_reorder_and_lose_messages() {
        assert_eq!(sequences(Some(Mutant::Unordered)), [2, 1, 0]);
        assert_eq!(sequences(Some(Mutant::LostReleases)), [] as [u64; 0]);
    }
}
