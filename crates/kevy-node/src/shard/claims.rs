//! What happens when a claim on a store is granted.

use super::Shard;
use crate::exec::{Lent, Lock, Message};
use crate::replication::Replication;
use crate::store::{Access, Claim, Ticket, Waiting};
use kevy_proto::ids::{ShardId, TransactionId};

impl Shard {
    /// Queues a claim on this shard's store.
    pub(super) fn claim(&mut self, waiting: Waiting) {
        if let Some(ticket) = self.stores.enqueue_claim(waiting) {
            self.run_granted(vec![ticket]);
        }
    }

    fn run_granted(&mut self, mut granted: Vec<Ticket>) {
        while !granted.is_empty() {
            for ticket in std::mem::take(&mut granted) {
                if let Some(waiting) = self.stores.take_granted(ticket)
                    && !self.grant(ticket, waiting)
                {
                    self.stores.end_claim(ticket, &mut granted);
                }
            }
        }
    }

    /// Returns whether the claim stays held.
    fn grant(&mut self, ticket: Ticket, waiting: Waiting) -> bool {
        self.own_store();
        match waiting {
            Waiting::Holder(id, access) => {
                self.hold(id, ticket, access);
                self.send(id.coordinator, Message::Granted(id, Lent::default()));
            }
            Waiting::Reload(id) => {
                self.hold(id, ticket, Access::Exclusive);
                self.with_log(|log, env, stores, _| log.begin_reload(env, stores));
            }
            Waiting::Snapshot => self.begin_snapshot(),
            Waiting::FullSync => _ = self.with_replication(Replication::begin_full_sync),
            Waiting::Apply => _ = self.with_replication(Replication::apply_granted),
            Waiting::Install => _ = self.with_replication(Replication::install_granted),
            Waiting::Quiesce => _ = self.with_replication(|replication, _| replication.quiesced()),
        }
        matches!(waiting, Waiting::Holder(..) | Waiting::Reload(_))
    }

    fn hold(&mut self, id: TransactionId, ticket: Ticket, access: Access) {
        self.stores.keep_claim(id, ticket, access);
        self.publish_admission();
    }

    /// Ends a claim that was held across turns.
    pub(super) fn release_claim(&mut self, id: TransactionId) {
        if let Some(ticket) = self.stores.take_kept(id) {
            let mut granted = Vec::new();
            self.stores.end_claim(ticket, &mut granted);
            self.publish_admission();
            self.run_granted(granted);
        }
    }

    /// A shard asks for a claim.
    pub(super) fn take_lock(&mut self, lock: &Lock) {
        let access = match lock.claim {
            Claim::Whole(access) => access,
            Claim::Keys(_) => Access::Exclusive,
        };
        self.claim(Waiting::Holder(lock.transaction, access));
    }

    /// A shard holds a claim for this one.
    pub(super) fn note_granted(&mut self, from: ShardId, id: TransactionId) {
        if !self.take_grant(from, id) {
            self.with_replication(|replication, cx| replication.release_granted(cx, id));
        }
    }
}
