//! Members that run without scopes, while the first one is added or the last one removed. They connect with another protocol, of which
//! only the first heartbeat is read.

use crate::Identity;
use crate::context::Context;
use kevy_proto::election::{Announcement, Message, NodeId, decode_frame};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;
use std::collections::BTreeMap;

/// The first heartbeat must have come within so many bytes.
const FIRST_BYTES: usize = 64 * 1024;

#[derive(Debug, Default)]
pub(crate) struct Electors {
    /// Until when each counts as up, and the epoch that it knows.
    heard: BTreeMap<NodeId, (Instant, Epoch)>,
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
            self.heard
                .insert(from, (cx.now + cx.timing().down_after, heartbeat.epoch));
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

    /// Whether a member is up and has seen no election, so that it has no writes.
    pub(crate) fn is_new(&self, id: &NodeId, now: Instant) -> bool {
        let heard = self.heard.get(id);
        heard.is_some_and(|(until, epoch)| now < *until && *epoch == Epoch(0))
    }
}
