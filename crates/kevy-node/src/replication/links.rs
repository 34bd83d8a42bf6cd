//! Connections of replication: which socket belongs to which machine, and what waits to be sent.

use super::asking::QUESTION;
use super::{Replication, Role};
use crate::election::is_of_election;
use crate::host::{Door, Peer, Slot};
use crate::scopes::is_of_move;
use crate::shard::Shard;
use bytes::{Buf, Bytes};
use kevy_replicate::{LinkId, Sink, Source};
use std::collections::{BTreeMap, VecDeque};

/// How much is asked of a machine at a time.
const ROOM_BYTES: usize = 64 * 1024;
/// How many entries may wait for locks before no more are read.
const PENDING_ENTRIES: usize = 1024;

/// Connections of one shard.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// Replicas are numbered in the order in which they connect.
    next_replica: u64,
    by_slot: BTreeMap<Slot, Link>,
    /// Connections to be made: the sink's number and the address.
    connects: VecDeque<(u64, String)>,
    /// Which sink the connections to a primary belong to: each numbers its own from 1.
    sink: u64,
}

#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
#[derive(Debug)]
struct Link {
    end: End,
    /// Being sent.
    output: Bytes,
    awaits_writable: bool,
    is_announced: bool,
    /// Bytes may have come that were not welcome.
    is_unread: bool,
    /// It is closed once its output is sent.
    is_closing: bool,
}

/// Who is at the other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Replica(LinkId),
    Primary(LinkId),
    /// A question to another node.
    Question(u64),
}

impl Links {
    /// The number of a sink's connection, different from those of sinks before it.
    fn number_of(&self, link: LinkId) -> u64 {
        self.sink << 32 | link.0
    }

    /// Which of the sink's connections this number stands for.
    fn link_of(&self, number: u64) -> Option<LinkId> {
        (number >> 32 == self.sink).then_some(LinkId(number & u64::from(u32::MAX)))
    }
}

impl Link {
    /// Fetches what is to be sent next, if nothing waits for that.
    fn refill(&mut self, source: &mut Source, role: &mut Role) {
        while self.output.is_empty() {
            let next = match (self.end, &mut *role) {
                (End::Replica(id), _) => source.poll_transmit(id, ROOM_BYTES),
                (End::Primary(_), Role::Replica(following)) => following.sink.poll_transmit(),
                (End::Primary(_), Role::Primary) | (End::Question(_), _) => None,
            };
            match next {
                Some(bytes) => self.output = bytes,
                None => return,
            }
        }
    }
}

impl Replication {
    /// Asks for a connection to `address`.
    pub(super) fn connect(&mut self, link: LinkId, address: String) {
        let number = self.links.number_of(link);
        self.links.connects.push_back((number, address));
    }

    /// Asks for a connection that is not a sink's.
    pub(super) fn ask_to_connect(&mut self, number: u64, address: String) {
        self.links.connects.push_back((number, address));
    }

    /// Whether more of the primary's stream is welcome.
    fn wants_stream(&self) -> bool {
        let waits = self.pending.len() >= PENDING_ENTRIES;
        !waits && self.sink().is_some_and(Sink::wants_bytes)
    }

    fn slot_of(&self, end: End) -> Option<Slot> {
        let mut links = self.links.by_slot.iter();
        links
            .find(|(_, link)| link.end == end)
            .map(|(slot, _)| *slot)
    }
}

impl Shard {
    /// The next connection to be made: its number and the address.
    pub fn poll_connect(&mut self) -> Option<(u64, String)> {
        let connect = self
            .poll_member_connect()
            .or_else(|| self.poll_move_connect());
        if connect.is_some() {
            return connect;
        }
        self.replication.as_mut()?.links.connects.pop_front()
    }

    /// A connection that was asked for could not be made.
    pub fn handle_not_connected(&mut self, number: u64, reason: &str) {
        if number & QUESTION != 0 {
            return self.question_failed(number, reason);
        }
        if is_of_election(number) {
            return self.member_not_connected(number);
        }
        if is_of_move(number) {
            return self.move_link_lost(number, reason);
        }
        tracing::debug!(shard = self.id.0, "the primary cannot be reached: {reason}");
        let now = self.now.monotonic;
        if let Some(replication) = &mut self.replication
            && let Some(link) = replication.links.link_of(number)
            && let Some(sink) = replication.sink_mut()
        {
            sink.handle_closed(link, now);
        }
    }

    /// Whether a connection is one of replication, between members, or for a move.
    pub(crate) fn is_link(&self, slot: Slot) -> bool {
        let replication = self.replication.as_ref();
        replication.is_some_and(|replication| replication.links.by_slot.contains_key(&slot))
            || self.is_member_link(slot)
            || self.is_move_link(slot)
    }

    /// A connection was made, by a replica or to the primary.
    pub(crate) fn link_connected(&mut self, slot: Slot, peer: &Peer) {
        if self.member_connected(slot, peer) {
            return;
        }
        if let Door::Upstream(number) = peer.door
            && is_of_move(number)
        {
            return self.move_connected(slot, number);
        }
        let now = self.now.monotonic;
        let mut output = Bytes::new();
        if let Door::Upstream(number) = peer.door
            && let Some(request) = self.question_of(number)
        {
            output = request;
        }
        let Some(replication) = &mut self.replication else {
            return self.to_close.push_back(slot);
        };
        let end = match peer.door {
            Door::Upstream(number) if !output.is_empty() => End::Question(number),
            Door::Upstream(number) => {
                let link = replication.links.link_of(number);
                End::Primary(link.unwrap_or(LinkId(0)))
            }
            Door::Replication | Door::Main | Door::Shard(_) | Door::Unix | Door::Election => {
                replication.links.next_replica += 1;
                End::Replica(LinkId(replication.links.next_replica))
            }
        };
        match (end, &mut replication.role) {
            (End::Replica(id), _) => replication.source.handle_open(id, &peer.address, now),
            (End::Primary(id), Role::Replica(following)) if following.sink.awaits(id) => {
                following.sink.handle_connected(id, now);
            }
            (End::Question(_), _) => {}
            (End::Primary(_), _) => return self.to_close.push_back(slot),
        }
        let link = Link {
            end,
            output,
            awaits_writable: false,
            is_announced: false,
            is_unread: false,
            is_closing: false,
        };
        replication.links.by_slot.insert(slot, link);
    }

    /// Bytes came over a connection of replication.
    pub(crate) fn link_bytes(&mut self, slot: Slot, bytes: &[u8]) {
        if self.is_member_link(slot) {
            return self.member_bytes(slot, bytes);
        }
        if self.is_move_link(slot) {
            return self.move_link_bytes(slot, bytes);
        }
        let now = self.now.monotonic;
        let Some(replication) = &mut self.replication else {
            return;
        };
        let Some(link) = replication.links.by_slot.get(&slot) else {
            return;
        };
        match (link.end, &mut replication.role) {
            (End::Replica(id), _) => replication.source.handle_bytes(id, bytes, now),
            (End::Primary(id), Role::Replica(following)) => {
                following.sink.handle_bytes(id, bytes, now);
                self.take_effects();
            }
            (End::Primary(_), Role::Primary) => {}
            (End::Question(number), _) => {
                if self.answer_bytes(number, bytes) {
                    self.link_closed(slot);
                }
            }
        }
    }

    /// Whether bytes of a connection of replication are welcome.
    pub(crate) fn link_wants_bytes(&mut self, slot: Slot) -> bool {
        if self.is_member_link(slot) || self.is_move_link(slot) {
            return true;
        }
        let is_congested = self.is_log_congested();
        let Some(replication) = &mut self.replication else {
            return false;
        };
        let wants = replication.wants_stream() && !is_congested;
        match replication.links.by_slot.get_mut(&slot) {
            Some(link) => {
                link.is_unread = matches!(link.end, End::Primary(_)) && !wants;
                !link.is_unread
            }
            None => false,
        }
    }

    /// A connection of replication is gone.
    pub(crate) fn link_closed(&mut self, slot: Slot) {
        if self.is_member_link(slot) {
            return self.member_closed(slot);
        }
        if self.is_move_link(slot) {
            return self.move_link_closed(slot);
        }
        self.to_close.push_back(slot);
        self.forget_link(slot);
    }

    fn forget_link(&mut self, slot: Slot) {
        let now = self.now.monotonic;
        let Some(replication) = &mut self.replication else {
            return;
        };
        match replication.links.by_slot.remove(&slot).map(|link| link.end) {
            Some(End::Replica(id)) => replication.source.handle_closed(id, now),
            Some(End::Primary(id)) => {
                if let Some(sink) = replication.sink_mut() {
                    sink.handle_closed(id, now);
                }
            }
            Some(End::Question(number)) => self.question_failed(number, "it closed the connection"),
            None => {}
        }
    }

    /// What is being sent over a connection of replication.
    pub(crate) fn link_output(&self, slot: Slot) -> Option<&[u8]> {
        let output = self
            .member_output(slot)
            .or_else(|| self.move_link_output(slot));
        if output.is_some() {
            return output;
        }
        let replication = self.replication.as_ref()?;
        let link = replication.links.by_slot.get(&slot)?;
        Some(&link.output)
    }

    /// `count` bytes of it were sent. More follows in the next turn, so that clients have theirs.
    pub(crate) fn link_sent(&mut self, slot: Slot, count: usize) {
        if self.is_member_link(slot) {
            return self.member_sent(slot, count);
        }
        if self.is_move_link(slot) {
            return self.move_link_sent(slot, count);
        }
        let Some(replication) = &mut self.replication else {
            return;
        };
        let Some(link) = replication.links.by_slot.get_mut(&slot) else {
            return;
        };
        link.output.advance(count);
        link.awaits_writable = !link.output.is_empty();
        self.stats.replicated_output_bytes += count as u64;
    }

    /// Takes a connection of replication out of the list of those with output; whether it has some.
    pub(crate) fn link_is_due(&mut self, slot: Slot) -> bool {
        if self.is_member_link(slot) {
            return self.member_is_due(slot);
        }
        if self.is_move_link(slot) {
            return self.move_link_is_due(slot);
        }
        let Some(replication) = &mut self.replication else {
            return false;
        };
        let Some(link) = replication.links.by_slot.get_mut(&slot) else {
            return false;
        };
        link.refill(&mut replication.source, &mut replication.role);
        link.is_announced = false;
        if link.output.is_empty() && link.is_closing {
            self.link_closed(slot);
            return false;
        }
        !link.awaits_writable && !link.output.is_empty()
    }

    /// Puts connections that have something to send into the list of those with output.
    pub(super) fn announce_links(&mut self) {
        let Some(replication) = &mut self.replication else {
            return;
        };
        let wants_stream = replication.wants_stream();
        for (&slot, link) in &mut replication.links.by_slot {
            link.refill(&mut replication.source, &mut replication.role);
            if link.is_unread && wants_stream {
                link.is_unread = false;
                self.readable.push_back(slot);
            }
            let is_due = !link.output.is_empty() || link.is_closing;
            if is_due && !link.awaits_writable && !link.is_announced {
                link.is_announced = true;
                self.with_output.push_back(slot);
            }
        }
    }

    /// Whether a connection of replication has more to send than went out in this turn.
    pub(crate) fn has_link_output(&self) -> bool {
        let Some(replication) = &self.replication else {
            return false;
        };
        replication.links.by_slot.values().any(|link| {
            let has_more = match link.end {
                End::Replica(id) => replication.source.has_output(id),
                End::Primary(_) | End::Question(_) => false,
            };
            !link.awaits_writable && (has_more || !link.output.is_empty())
        })
    }

    /// Closes the connection of a replica once what it is still told is sent.
    pub(super) fn close_replica(&mut self, link: LinkId) {
        if let Some(replication) = &mut self.replication
            && let Some(slot) = replication.slot_of(End::Replica(link))
            && let Some(link) = replication.links.by_slot.get_mut(&slot)
        {
            link.is_closing = true;
            link.awaits_writable = false;
        }
    }

    /// Closes the connection to the primary.
    pub(super) fn close_upstream(&mut self, link: LinkId) {
        if let Some(replication) = &mut self.replication
            && let Some(slot) = replication.slot_of(End::Primary(link))
        {
            replication.links.by_slot.remove(&slot);
            self.to_close.push_back(slot);
        }
    }

    /// Closes whatever belongs to a sink that is not needed any more.
    pub(super) fn drop_upstream_links(&mut self) {
        let Some(replication) = &mut self.replication else {
            return;
        };
        let links = &mut replication.links;
        links.sink += 1;
        links.connects.retain(|(number, _)| number & QUESTION != 0);
        let is_upstream = |link: &Link| matches!(link.end, End::Primary(_));
        let slots: Vec<Slot> = links
            .by_slot
            .iter()
            .filter(|(_, link)| is_upstream(link))
            .map(|(slot, _)| *slot)
            .collect();
        for slot in slots {
            links.by_slot.remove(&slot);
            self.to_close.push_back(slot);
        }
    }
}
