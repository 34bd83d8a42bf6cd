//! Members that run without scopes, while the first one is added or the last one removed. They connect with another protocol, of which
//! only the first heartbeat is read.

use crate::Identity;
use crate::compat::context::Context;
use kevy_proto::election::{Announcement, Message, NodeId, Rank, decode_frame};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;
use std::collections::BTreeMap;

/// The first heartbeat must have come within so many bytes.
const FIRST_BYTES: usize = 64 * 1024;

#[derive(Debug, Default)]
pub(crate) struct Electors {
    /// Until when each counts as up, and the rank of its copy if it has seen an election.
    heard: BTreeMap<NodeId, (Instant, Option<Rank>)>,
}

impl Electors {
    /// Takes the first bytes of a connection. Returns whether they are an electing member's; `None` if it takes more to tell.
    pub(crate) fn hear(&mut self, cx: &Context, mut bytes: &[u8]) -> Option<bool> {
        let (mut group, may_wait) = (None, bytes.len() < FIRST_BYTES);
        while let Ok(decoded) = decode_frame(bytes) {
            let Some((envelope, length)) = decoded else {
                return (!may_wait).then_some(false);
            };
            let (frame, rest) = bytes.split_at(length);
            bytes = rest;
            group = group.or_else(|| Announcement::decode(frame)?.hello?.group);
            let Message::Heartbeat(heartbeat) = envelope.message else {
                continue;
            };
            let (from, ours) = (
                envelope.from,
                cx.identity.as_ref().and_then(Identity::group),
            );
            let is_member =
                envelope.to == cx.own() && cx.router.membership().index_of(&from).is_some();
            if !is_member || group.is_some_and(|theirs| ours.is_some_and(|ours| ours != theirs)) {
                return Some(false);
            }
            if !self.up(cx.now).any(|id| id == from) {
                tracing::warn!(
                    "Waiting for member {from}, which has no [cluster] scopes or runs kevy 0.1.0. Give all members the same version and the same scopes"
                );
            }
            let rank = (heartbeat.epoch > Epoch(0)).then(|| heartbeat.positions.rank());
            self.heard
                .insert(from, (cx.now + cx.timing().down_after, rank));
            return Some(true);
        }
        Some(false)
    }

    /// A member is heard with scopes.
    pub(crate) fn forget(&mut self, id: &NodeId) {
        self.heard.remove(id);
    }

    pub(crate) fn up(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let up = self
            .heard
            .iter()
            .filter(move |(_, (until, _))| now < *until);
        up.map(|(id, _)| *id)
    }

    /// Those that are up, as [`Ownership::exit`](kevy_scope::Ownership::exit) takes them.
    pub(crate) fn ranks(&self, now: Instant) -> Vec<(NodeId, Option<Rank>)> {
        self.up(now).map(|id| (id, self.heard[&id].1)).collect()
    }
}
