//! Shares the address of the Redis that the group replicates from. The log records whether the group still follows it
//! (`replication::cut_over`), so an outdated address does no harm.

use super::{Context, Elector};
use crate::replication::Upstream;

impl Elector {
    /// Stores the Redis address that the primary announces.
    pub(super) fn note_followed_redis(&mut self, cx: &Context<'_>) {
        let address = match self.primary() {
            None => return,
            Some(own) if own == self.members().own() => {
                cx.replication.redis_upstream().map(Upstream::to_string)
            }
            Some(other) => self.announced_redis(other).map(String::from),
        };
        if address.as_deref() != self.identity.redis() {
            self.identity.set_redis(address);
            self.group.notify_all();
        }
    }

    fn announced_redis(&self, member: usize) -> Option<&str> {
        self.discovery.heard()[member].as_ref()?.redis.as_deref()
    }

    /// The Redis addresses that this member has stored or that other members announce.
    pub(super) fn known_redis_addresses(&self) -> Vec<Upstream> {
        let heard = self
            .members()
            .others()
            .filter_map(|member| self.announced_redis(member));
        heard
            .chain(self.identity.redis())
            .filter_map(Upstream::parse)
            .collect()
    }
}
