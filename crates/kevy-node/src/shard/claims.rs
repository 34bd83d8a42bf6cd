//! Grants and releases claims, which lock a whole store for several event-loop turns (`DEBUG RELOAD`).

use super::Shard;
use crate::exec::Message;
use crate::store::Waiting;
use kevy_proto::ids::TransactionId;

impl Shard {
    /// Requests a long-lived lock on this shard's store, and grants it at once if the store is free.
    pub(super) fn claim(&mut self, waiting: Waiting) {
        self.stores.enqueue_claim(waiting);
        self.grant_claims();
    }

    /// Releases a long-lived lock on the store, and grants the next waiting ones.
    pub(super) fn release_claim(&mut self, id: TransactionId) {
        if self.stores.end_claim(id) {
            self.publish_admission();
            self.grant_claims();
        }
    }

    fn grant_claims(&mut self) {
        while let Some(waiting) = self.stores.grant_claim() {
            self.own_store();
            self.publish_admission();
            match waiting {
                Waiting::Holder(id, _) => self.send(id.coordinator, Message::Granted(id)),
                Waiting::Reload(_) => {
                    self.latch_all();
                    self.log_all();
                    self.with_own_log(|log, _, _| log.begin_reload());
                }
            }
        }
    }
}
