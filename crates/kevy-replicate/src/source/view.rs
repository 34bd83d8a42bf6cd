//! Views: one shard's keys of a node's stream, for programs that read each listener as a stream of its own.
//!
//! A view has the node's offsets, so an entry without keys of its shard is sent empty.

use super::Source;
use super::link::{Link, LinkId};
use crate::Share;
use kevy_proto::replication::{Continuity, Handshake, History, HistoryId};
use kevy_proto::time::Instant;

/// The refusal of a replica that expects a stream for each shard. It must not say "shard count mismatch", because such a replica
/// would then adopt the count and set its data aside.
const UPGRADE: &str = "ERR this primary sends one stream for all shards, which a replica of an earlier release cannot follow: \
                       upgrade this replica";

impl Source {
    /// As [`Source::handle_open`], for a connection to the listener of one of the node's shards.
    #[doc(hidden)]
    pub fn handle_open_view(&mut self, link: LinkId, peer: &str, listener: Share, now: Instant) {
        let mut open = Link::new(peer.into(), now);
        open.listener = Some(listener);
        self.open(link, open);
    }

    /// Whether any connection is open.
    #[doc(hidden)]
    pub fn has_links(&self) -> bool {
        !self.links.is_empty()
    }

    /// How the state that a handshake names relates to the history that its connection is told.
    pub(super) fn judge(&self, view: Option<Share>, handshake: &Handshake) -> Continuity {
        let history = self.history_of(view);
        let Handshake { from, epoch, .. } = *handshake;
        let found = history.judge(handshake.history, epoch, from, self.last_offset());
        // The shard count can change with each branch, and this reader has not said which count it expects.
        let is_unsure = view.is_some()
            && handshake.shards.is_none()
            && from > 0
            && handshake.history != history.tip().map(|tip| tip.id);
        if is_unsure && found == Continuity::Continues {
            Continuity::Unknown
        } else {
            found
        }
    }

    /// The history that readers of `view` are told. Each view has branch names of its own, so that a position in one view never
    /// continues in another, or in the whole stream, which have other keys at the same offset.
    pub(super) fn history_of(&self, view: Option<Share>) -> History {
        let Some(view) = view else {
            return self.history.clone();
        };
        let mask = u128::from(view.shards) << 16 | u128::from(view.shard.0);
        let mut history = History::unknown();
        for branch in self.history.branches() {
            history.fork(HistoryId(branch.id.0 ^ mask), branch.epoch, branch.start);
        }
        history
    }
}

impl Link {
    /// Decides whether this connection gets a view or the whole stream.
    ///
    /// # Errors
    /// The refusal, if it is a replica. Views are not atomic across shards, so a replica must not be built from them.
    pub(super) fn choose_view(&mut self, handshake: &Handshake) -> Result<(), String> {
        let Some(listener) = self.listener else {
            return Ok(());
        };
        let shards = handshake.shards.unwrap_or(listener.shards);
        // Servers send `PORT`. Embedded replicas ask for the members, and learn the shard count from their first stream.
        let is_replica = (handshake.shards.is_some() && handshake.port.is_some())
            || self.capabilities.members
            || self.capabilities.cuts;
        if shards > 1 && is_replica {
            return Err(UPGRADE.into());
        }
        if shards != 1 && listener.shards > 1 {
            self.view = Some(listener);
            // A derived effect may read keys of another shard, which this connection does not get.
            self.capabilities.derive = false;
        }
        Ok(())
    }
}
