//! Claims on this shard's store, for `DEBUG RELOAD`, which takes several turns, and for the requests that wait for its end.

use super::Stores;
use super::lock_table::{Access, Claim, LockTable, Ticket};
use kevy_proto::ids::TransactionId;
use std::collections::BTreeMap;

/// What is done once a claim is held.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Waiting {
    /// The requesting shard is notified, and holds the claim until it releases it.
    Holder(TransactionId, Access),
    /// The files are read back; the claim is held under this name meanwhile.
    Reload(TransactionId),
}

/// The claims on one store.
#[derive(Debug, Default)]
pub(super) struct Claims {
    table: LockTable,
    waiting: BTreeMap<Ticket, Waiting>,
    /// The claims that are held across turns.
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
    /// Claims on this shard's store, held and waiting.
    pub(crate) fn claims(&self) -> usize {
        self.claims.table.len()
    }

    /// Whether this shard's store is in the middle of a change that takes several turns.
    pub(crate) fn is_store_claimed(&self) -> bool {
        self.claims
            .held
            .values()
            .any(|(_, access)| *access == Access::Exclusive)
    }

    /// Queues a claim. Returns its ticket if it is granted at once.
    pub(crate) fn enqueue_claim(&mut self, waiting: Waiting) -> Option<Ticket> {
        let access = match waiting {
            Waiting::Holder(_, access) => access,
            Waiting::Reload(_) => Access::Exclusive,
        };
        let (ticket, is_held) = self.claims.table.enqueue(Claim::Whole(access));
        self.claims.waiting.insert(ticket, waiting);
        is_held.then_some(ticket)
    }

    /// What a granted claim is for. It must then be kept or ended.
    pub(crate) fn take_granted(&mut self, ticket: Ticket) -> Option<Waiting> {
        self.claims.waiting.remove(&ticket)
    }

    /// Holds a granted claim across turns, under the name `id`.
    pub(crate) fn keep_claim(&mut self, id: TransactionId, ticket: Ticket, access: Access) {
        self.claims.held.insert(id, (ticket, access));
    }

    /// The ticket of a claim that was kept. It must then be ended.
    pub(crate) fn take_kept(&mut self, id: TransactionId) -> Option<Ticket> {
        self.claims.held.remove(&id).map(|(ticket, _)| ticket)
    }

    /// Ends a claim, and appends the claims that this grants.
    pub(crate) fn end_claim(&mut self, ticket: Ticket, granted: &mut Vec<Ticket>) {
        self.claims.table.release(ticket, granted);
    }
}
