//! Grants and releases claims, which lock a whole store for several event-loop turns (`DEBUG RELOAD`).

use super::Shard;
use crate::exec::Message;
use crate::store::{Access, Ticket, Waiting};
use kevy_proto::ids::TransactionId;

impl Shard {
    /// Requests a long-lived lock on this shard's store, and grants it at once if the store is free.
    pub(super) fn claim(&mut self, waiting: Waiting) {
        if let Some(ticket) = self.stores.enqueue_claim(waiting) {
            self.run_granted(vec![ticket]);
        }
    }

    fn run_granted(&mut self, granted: Vec<Ticket>) {
        for ticket in granted {
            if let Some(waiting) = self.stores.take_granted(ticket) {
                self.grant(ticket, waiting);
            }
        }
    }

    fn grant(&mut self, ticket: Ticket, waiting: Waiting) {
        self.own_store();
        match waiting {
            Waiting::Holder(id, access) => {
                self.hold(id, ticket, access);
                self.send(id.coordinator, Message::Granted(id));
            }
            Waiting::Reload(id) => {
                self.hold(id, ticket, Access::Exclusive);
                self.latch_all();
                self.log_all();
                self.with_own_log(|log, _, _| log.begin_reload());
            }
        }
    }

    fn hold(&mut self, id: TransactionId, ticket: Ticket, access: Access) {
        self.stores.keep_claim(id, ticket, access);
        self.publish_admission();
    }

    /// Releases a long-lived lock on the store, and grants the next waiting ones.
    pub(super) fn release_claim(&mut self, id: TransactionId) {
        if let Some(ticket) = self.stores.take_kept(id) {
            let mut granted = Vec::new();
            self.stores.end_claim(ticket, &mut granted);
            self.publish_admission();
            self.run_granted(granted);
        }
    }
}
