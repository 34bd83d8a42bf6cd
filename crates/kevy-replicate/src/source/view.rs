//! A *view* is the node's stream filtered to one shard's keys. It serves programs that read each shard's port as a separate stream.
//!
//! A view has the node's offsets, so an entry without keys of its shard is sent empty.

use super::Source;
use super::link::{Link, LinkId};
use crate::Share;
use kevy_proto::UNKNOWN_PEER;
use kevy_proto::replication::{Continuity, Handshake, History, HistoryId};
use kevy_proto::time::Instant;

impl Source {
    /// As [`Source::handle_open`], for a connection to the listener of one of the node's shards.
    pub fn handle_open_view(&mut self, link: LinkId, peer: &str, listener: Share, now: Instant) {
        let mut open = Link::new(peer.into(), now);
        open.listener = Some(listener);
        self.open(link, open);
    }

    /// Whether any connection is open.
    pub fn has_links(&self) -> bool {
        !self.links.is_empty()
    }

    /// Compares the position in a handshake with the history of the stream that the connection reads.
    pub(super) fn judge(&self, view: Option<Share>, handshake: &Handshake) -> Continuity {
        let history = self.history_of(view);
        let Handshake { from, epoch, .. } = *handshake;
        let found = history.judge(handshake.history, epoch, from, self.last_offset());
        // A client that follows one shard's keys cannot resume from an earlier replication id unless it names its shard count. The count
        // may have changed since, and with it that shard's keys.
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

    /// The replication history to show a client that follows only one shard's keys. Each shard gets distinct replication ids, so that the
    /// client cannot resume in another shard's stream or in the whole one, which have different keys at the same offset.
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
    /// Decides whether this connection gets one shard's keys or the whole stream.
    ///
    /// # Errors
    /// If the replica runs a release before 0.2.1. The oldest of them ask for per-shard streams, which are not atomic across shards.
    pub(super) fn choose_view(&mut self, handshake: &Handshake) -> Result<(), String> {
        let Some(listener) = self.listener else {
            return Ok(());
        };
        let shards = handshake.shards.unwrap_or(listener.shards);
        // Only external readers may get one shard's stream, so recognize replicas by their handshake. A server sends its shard
        // count and `PORT`. An embedded replica may not know the shard count yet, but asks for the member list.
        let is_replica =
            (handshake.shards.is_some() && handshake.port.is_some()) || self.capabilities.members;
        // Only servers ask for labels, and since 0.2.1 they ask for echoes too.
        let is_old_server =
            handshake.port.is_some() && self.capabilities.labels && !self.capabilities.echoes;
        if (shards > 1 && is_replica) || is_old_server {
            // The text must not contain "shard count mismatch", on which such a replica moves its data files away.
            return Err(format!("ERR this replica {UNKNOWN_PEER}"));
        }
        if shards != 1 && listener.shards > 1 {
            self.view = Some(listener);
            // A command such as `COPY` may read another shard's keys, so this connection needs the resulting values.
            self.capabilities.derive = false;
        }
        Ok(())
    }
}
