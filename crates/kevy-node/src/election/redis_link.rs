//! The address of the Redis that the group follows. The log says whether it does (`replication::cut_over`), so an address that is
//! out of date does no harm.

use super::{Context, Elector};
use crate::replication::Upstream;

impl Elector {
    /// Every member stores what the primary announces.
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

    /// The addresses that any member knows.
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
