//! Relays pub/sub messages to the replicas that have requested them. Messages are not in the backlog, so unsent ones
//! are lost with the connection.

use super::link::Link;
use super::{Role, Source};
use crate::PUBLICATION_BYTES;
use bytes::{Bytes, BytesMut};
use kevy_proto::replication::{Published, push_publications};
use std::collections::VecDeque;

/// How many bytes of messages are gathered into one push.
const PUSH_BYTES: usize = 64 * 1024;

/// The encoded pub/sub messages that wait for one connection. Their buffers are shared between connections.
#[derive(Debug, Default)]
pub(super) struct Unsent {
    /// The queued batches of messages, each with the offset of the log entry that it follows.
    pushes: VecDeque<(u64, Bytes)>,
    bytes: usize,
}

impl Unsent {
    /// Queues encoded pub/sub messages, to be sent after the log entry at offset `after`. Returns false if there is no room.
    fn add(&mut self, after: u64, push: &Bytes) -> bool {
        debug_assert!(
            !self.pushes.is_empty() || self.bytes == 0,
            "only queued pushes count towards the limit"
        );
        let has_room = self.pushes.is_empty() || self.bytes + push.len() <= PUBLICATION_BYTES;
        if has_room {
            self.bytes += push.len();
            self.pushes.push_back((after, push.clone()));
        }
        has_room
    }

    /// Whether some pub/sub messages must be sent before the log entry at offset `next`.
    pub(super) fn is_due(&self, next: u64) -> bool {
        self.pushes.front().is_some_and(|(after, _)| *after < next)
    }

    /// Takes the batches of pub/sub messages that precede log entry `next`: as many as fit into `room` bytes, and at least one.
    pub(super) fn take_due(&mut self, next: u64, room: usize) -> Option<Bytes> {
        let first = self.pop(next, usize::MAX)?;
        let Some(second) = self.pop(next, room.saturating_sub(first.len())) else {
            return Some(first);
        };
        let mut batch = BytesMut::from(&first[..]);
        batch.extend_from_slice(&second);
        while let Some(push) = self.pop(next, room - batch.len()) {
            batch.extend_from_slice(&push);
        }
        Some(batch.freeze())
    }

    fn pop(&mut self, next: u64, room: usize) -> Option<Bytes> {
        let fits = |(after, push): &mut (u64, Bytes)| *after < next && push.len() <= room;
        let (_, push) = self.pushes.pop_front_if(fits)?;
        self.bytes -= push.len();
        Some(push)
    }
}

impl Link {
    fn wants_publications(&self) -> bool {
        self.capabilities.publications && self.is_accepted()
    }
}

impl Source {
    /// Whether this node is a primary, and some replica has requested pub/sub messages.
    pub fn relays_publications(&self) -> bool {
        matches!(self.role, Role::Leads) && self.links.values().any(Link::wants_publications)
    }

    /// Queues `messages` for the replicas that have requested them. `after` has an offset for each stream, which a replica must apply
    /// before it delivers them. Returns how many were dropped at [`PUBLICATION_BYTES`], summed over the replicas.
    pub fn publish(&mut self, after: &[u64], mut messages: &[Published<'_>]) -> usize {
        let own = after.first().copied().unwrap_or(0);
        let mut dropped = 0;
        while self.relays_publications() && !messages.is_empty() {
            let mut bytes = 0;
            let fitting = messages.iter().take_while(|published| {
                bytes += published.len_bytes();
                bytes <= PUSH_BYTES
            });
            // Take at least one message, so that an oversized one cannot stall the loop.
            let (some, rest) = messages.split_at(fitting.count().max(1));
            let mut push = BytesMut::new();
            let is_sendable = push_publications(&mut push, after, some);
            let push = push.freeze();
            for link in self.links.values_mut() {
                if link.wants_publications() && !(is_sendable && link.publications.add(own, &push))
                {
                    dropped += some.len();
                }
            }
            messages = rest;
        }
        dropped
    }
}
