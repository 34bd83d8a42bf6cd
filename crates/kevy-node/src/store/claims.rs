//! Claims: locks on this shard's store that last across event-loop iterations. They are taken by `DEBUG RELOAD` and by
//! the requests that wait for it.

use super::Stores;
use super::lock_table::{Access, Claim, LockTable, Ticket};
use kevy_proto::ids::TransactionId;
use std::collections::BTreeMap;

/// The action to take once a queued claim (a lock request) is granted.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Waiting {
    /// The requesting shard is notified, and holds the claim until it releases it.
    Holder(TransactionId, Access),
    /// The store is reloaded from its files. The claim is held under this id meanwhile.
    Reload(TransactionId),
}

/// The long-lived locks (claims) on one store.
#[derive(Debug, Default)]
pub(super) struct Claims {
    table: LockTable,
    waiting: BTreeMap<Ticket, Waiting>,
    /// The granted claims that stay held across event-loop iterations.
    held: BTreeMap<TransactionId, (Ticket, Access)>,
}

impl Claims {
    pub(super) fn check(&self) {
        assert_eq!(
            self.table.len(),
            self.waiting.len() + self.held.len(),
            "every claim waits or is held"
        );
        let is_exclusive = self
            .held
            .values()
            .any(|(_, access)| *access == Access::Exclusive);
        assert!(
            !is_exclusive || self.held.len() == 1,
            "an exclusive claim is held alone"
        );
    }
}

impl Stores {
    /// The number of long-lived locks on this shard's store, held or requested.
    pub(crate) fn claims(&self) -> usize {
        self.claims.table.len()
    }

    /// Whether this shard's store is locked exclusively, as it is during `DEBUG RELOAD`.
    pub(crate) fn is_store_claimed(&self) -> bool {
        self.claims
            .held
            .values()
            .any(|(_, access)| *access == Access::Exclusive)
    }

    /// Queues a request for a long-lived lock on this shard's store. Returns its ticket if it is granted at once.
    pub(crate) fn enqueue_claim(&mut self, waiting: Waiting) -> Option<Ticket> {
        let access = match waiting {
            Waiting::Holder(_, access) => access,
            Waiting::Reload(_) => Access::Exclusive,
        };
        let (ticket, is_held) = self.claims.table.enqueue(Claim::Whole(access));
        self.claims.waiting.insert(ticket, waiting);
        is_held.then_some(ticket)
    }

    /// Removes and returns the action that waited for a store lock that is now granted. The caller must then
    /// call `keep_claim` or `end_claim`.
    pub(crate) fn take_granted(&mut self, ticket: Ticket) -> Option<Waiting> {
        self.claims.waiting.remove(&ticket)
    }

    /// Keeps a granted store lock held across event-loop iterations, under `id`.
    pub(crate) fn keep_claim(&mut self, id: TransactionId, ticket: Ticket, access: Access) {
        self.claims.held.insert(id, (ticket, access));
    }

    /// Removes and returns the ticket stored by `keep_claim`. The caller must then call `end_claim`.
    pub(crate) fn take_kept(&mut self, id: TransactionId) -> Option<Ticket> {
        self.claims.held.remove(&id).map(|(ticket, _)| ticket)
    }

    /// Releases a long-lived store lock, and appends the waiting requests that now get the lock to `granted`.
    pub(crate) fn end_claim(&mut self, ticket: Ticket, granted: &mut Vec<Ticket>) {
        self.claims.table.release(ticket, granted);
    }
}
