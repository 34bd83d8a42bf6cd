//! Claims: locks on this shard's store that last across event-loop iterations. They are taken by `DEBUG RELOAD` and by
//! the requests that wait for it. Claims are granted in the order of their arrival, so none starves.

use super::Stores;
use kevy_proto::ids::TransactionId;
use std::collections::{BTreeMap, VecDeque};

/// The lock mode of a claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// A read, which is compatible with other reads.
    Shared,
    /// A write, which conflicts with every other claim.
    Exclusive,
}

/// The action to take once a queued claim (a lock request) is granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiting {
    /// The requesting shard is notified, and holds the claim until it releases it.
    Holder(TransactionId, Access),
    /// The store is reloaded from its files. The claim is held under this id meanwhile.
    Reload(TransactionId),
}

/// The long-lived locks (claims) on one store.
#[derive(Debug, Default)]
pub(super) struct Claims {
    waiting: VecDeque<Waiting>,
    held: BTreeMap<TransactionId, Access>,
}

impl Claims {
    pub(super) fn check(&self) {
        assert!(
            !self.is_exclusive() || self.held.len() == 1,
            "an exclusive claim is held alone"
        );
        assert!(
            self.waiting.is_empty() || !self.held.is_empty(),
            "no claim waits for a free store"
        );
    }

    fn is_exclusive(&self) -> bool {
        let mut held = self.held.values();
        held.any(|access| *access == Access::Exclusive)
    }

    fn grant(&mut self) -> Option<Waiting> {
        let (id, access) = match *self.waiting.front()? {
            Waiting::Holder(id, access) => (id, access),
            Waiting::Reload(id) => (id, Access::Exclusive),
        };
        let is_free = match access {
            Access::Shared => !self.is_exclusive(),
            Access::Exclusive => self.held.is_empty(),
        };
        if !is_free {
            return None;
        }
        self.held.insert(id, access);
        self.waiting.pop_front()
    }
}

impl Stores {
    /// The number of long-lived locks on this shard's store, held or requested.
    pub(crate) fn claims(&self) -> usize {
        self.claims.waiting.len() + self.claims.held.len()
    }

    /// Whether this shard's store is locked exclusively, as it is during `DEBUG RELOAD`.
    pub(crate) fn is_store_claimed(&self) -> bool {
        self.claims.is_exclusive()
    }

    /// Queues a request for a long-lived lock on this shard's store. The caller must then call `grant_claim`.
    pub(crate) fn enqueue_claim(&mut self, waiting: Waiting) {
        self.claims.waiting.push_back(waiting);
    }

    /// Grants the oldest request, unless a held lock conflicts with it.
    pub(crate) fn grant_claim(&mut self) -> Option<Waiting> {
        self.claims.grant()
    }

    /// Releases the lock that is held under `id`, and returns whether there was one. The caller must then call `grant_claim`.
    pub(crate) fn end_claim(&mut self, id: TransactionId) -> bool {
        self.claims.held.remove(&id).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::ids::ShardId;

    fn id(sequence: u64) -> TransactionId {
        let coordinator = ShardId(0);
        TransactionId {
            coordinator,
            sequence,
        }
    }

    #[test]
    fn readers_share_the_store_and_do_not_overtake_a_waiting_reload() {
        let reader = |sequence| Waiting::Holder(id(sequence), Access::Shared);
        let reload = Waiting::Reload(id(3));
        let mut claims = Claims {
            waiting: [reader(1), reader(2), reload, reader(4), reader(5)].into(),
            ..Claims::default()
        };
        let mut granted_after = |released| {
            claims.held.remove(&id(released));
            let granted: Vec<_> = std::iter::from_fn(|| claims.grant()).collect();
            claims.check();
            granted
        };
        assert_eq!(granted_after(0), [reader(1), reader(2)]);
        assert_eq!(granted_after(1), []);
        assert_eq!(granted_after(2), [reload]);
        assert_eq!(granted_after(3), [reader(4), reader(5)]);
    }
}
