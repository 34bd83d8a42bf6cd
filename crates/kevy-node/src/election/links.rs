//! Connections between members: their elections talk over them, or, if there are scopes, who writes what.
//!
//! Each member connects to each other one, and says over that connection whatever it has to say; what comes over connections of
//! others is only read. A connection that does not take what is said loses it: the next heartbeat says it again. To a member that
//! was not heard for long, or does not answer, the connection is made anew, since the network may have forgotten it: each way is a
//! connection of its own, and the other one may be fine.

use super::Elector;
use crate::host::{Door, Peer, Slot};
use crate::shard::Shard;
use bytes::{Buf, BytesMut};
use kevy_elect::Membership;
use kevy_proto::election::{FrameFault, NodeId, decode_frame, encode_frame};
use kevy_proto::scope::decode_beat;
use kevy_proto::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Numbers of these connections have this bit; those of a shard's streams do not. Questions have a higher one.
const ELECTION: u64 = 1 << 62;
/// Whether a connection that was asked for with this number is one of the election.
pub fn is_of_election(number: u64) -> bool {
    number >> 62 == 1
}

/// How long a member is left alone after a connection to it could not be made, or ended.
const REST: Duration = Duration::from_millis(200);
/// How long a connection to a member that is not heard, or does not answer, is kept before it is made anew.
const RENEW_AFTER: Duration = Duration::from_secs(2);
/// How often it is looked whether there are such members.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How much may wait to be sent over a connection; what does not fit is lost.
const OUTPUT_BYTES: usize = 64 * 1024;
/// How many connections of others are read at once, for each member.
const INCOMING_PER_MEMBER: usize = 4;

/// Connections of elections.
#[derive(Debug)]
pub(crate) struct Links {
    /// In the order of the table; the own place is not used.
    outgoing: Vec<Outgoing>,
    by_slot: BTreeMap<Slot, End>,
    incoming_max: usize,
    connects: VecDeque<(u64, String)>,
    next_number: u64,
    next_incoming: u64,
    next_look: Instant,
}

#[derive(Debug)]
struct Outgoing {
    /// `host:port`; nothing for this member itself.
    address: Option<String>,
    state: State,
    output: BytesMut,
    awaits_writable: bool,
    is_announced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Resting { until: Instant },
    Connecting { number: u64 },
    Open { slot: Slot, since: Instant },
}

#[derive(Debug)]
enum End {
    /// To a member, by its place in the table.
    To(usize),
    /// From somebody.
    From { input: BytesMut, number: u64 },
}

impl Links {
    pub(crate) fn new(membership: &Membership, now: Instant) -> Self {
        let own = membership.own_index();
        let members = membership.members().iter().enumerate();
        let outgoing = members.map(|(index, member)| Outgoing {
            address: (index != own).then(|| format!("{}:{}", member.host, member.elect_port)),
            state: State::Resting { until: now },
            output: BytesMut::new(),
            awaits_writable: false,
            is_announced: false,
        });
        Self {
            outgoing: outgoing.collect(),
            by_slot: BTreeMap::new(),
            incoming_max: membership.members().len() * INCOMING_PER_MEMBER,
            connects: VecDeque::new(),
            next_number: 0,
            next_incoming: 0,
            next_look: now,
        }
    }

    /// When a connection is to be made.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let outgoing = self.outgoing.iter().filter(|out| out.address.is_some());
        let resting = outgoing.filter_map(|out| match out.state {
            State::Resting { until } => Some(until),
            State::Connecting { .. } | State::Open { .. } => None,
        });
        resting.min()
    }

    /// Asks for connections that are due.
    fn connect(&mut self, now: Instant) {
        for out in &mut self.outgoing {
            let Some(address) = &out.address else {
                continue;
            };
            if matches!(out.state, State::Resting { until } if until <= now) {
                self.next_number += 1;
                let number = ELECTION | self.next_number;
                out.state = State::Connecting { number };
                self.connects.push_back((number, address.clone()));
            }
        }
    }

    /// Whether the connection to a member is open. It closes as soon as that member's process ends.
    pub(super) fn is_open(&self, index: usize) -> bool {
        matches!(self.outgoing[index].state, State::Open { .. })
    }

    fn place_of(&self, number: u64) -> Option<usize> {
        let is_it = |out: &Outgoing| out.state == State::Connecting { number };
        self.outgoing.iter().position(is_it)
    }

    fn rest(&mut self, index: usize, now: Instant) {
        let out = &mut self.outgoing[index];
        out.state = State::Resting { until: now + REST };
        out.output.clear();
        (out.awaits_writable, out.is_announced) = (false, false);
    }

    /// Closes connections to members that are `silent` and are connected for long: their slots.
    fn take_stale(&mut self, now: Instant, silent: impl Fn(usize) -> bool) -> Vec<Slot> {
        let mut stale = Vec::new();
        for index in 0..self.outgoing.len() {
            if let State::Open { slot, since } = self.outgoing[index].state
                && since + RENEW_AFTER <= now
                && silent(index)
            {
                self.rest(index, now);
                self.by_slot.remove(&slot);
                stale.push(slot);
            }
        }
        stale
    }

    /// The slot of the connection of others that is the oldest, if there are too many.
    fn oldest_if_too_many(&mut self) -> Option<Slot> {
        let incoming = self.by_slot.iter().filter_map(|(slot, end)| match end {
            End::To(_) => None,
            End::From { number, .. } => Some((*number, *slot)),
        });
        let incoming: Vec<_> = incoming.collect();
        if incoming.len() <= self.incoming_max {
            return None;
        }
        let (_, slot) = incoming.into_iter().min()?;
        self.by_slot.remove(&slot);
        Some(slot)
    }

    /// Says something to a member, if it is connected and takes it.
    fn say(&mut self, index: usize, encode: impl FnOnce(&mut BytesMut)) {
        let out = &mut self.outgoing[index];
        if matches!(out.state, State::Open { .. }) && out.output.len() < OUTPUT_BYTES {
            encode(&mut out.output);
        }
    }
}

impl Elector {
    /// Whether nothing comes from a member, or nothing reaches it.
    fn is_silent(&self, index: usize, now: Instant) -> bool {
        let members = self.election.config().membership.members();
        members.get(index).is_some_and(|member| {
            let id = &member.id;
            self.election.is_down(id) || !self.election.is_heard_by(id, now)
        })
    }
}

impl Shard {
    /// The next connection to a member that is to be made.
    pub(crate) fn poll_member_connect(&mut self) -> Option<(u64, String)> {
        self.member_links.as_mut()?.connects.pop_front()
    }

    /// A connection to a member could not be made.
    pub(crate) fn member_not_connected(&mut self, number: u64) {
        let now = self.now.monotonic;
        if let Some(links) = &mut self.member_links
            && let Some(index) = links.place_of(number)
        {
            links.rest(index, now);
        }
    }

    fn is_member_silent(&self, index: usize, now: Instant) -> bool {
        match self.elector() {
            Some(elector) => elector.is_silent(index, now),
            None => self.is_silent_about_scopes(index, now),
        }
    }

    /// Makes connections that are due, and gives up those that lead nowhere.
    pub(crate) fn tend_member_links(&mut self, now: Instant) {
        let Some(links) = &mut self.member_links else {
            return;
        };
        links.connect(now);
        if now < links.next_look {
            return;
        }
        links.next_look = now + LOOK_EVERY;
        let members = links.outgoing.len();
        let silent: Vec<bool> = (0..members)
            .map(|index| self.is_member_silent(index, now))
            .collect();
        if let Some(links) = &mut self.member_links {
            let stale = links.take_stale(now, |index| silent[index]);
            self.to_close.extend(stale);
        }
    }

    /// Says something to a member, if it is connected and takes it.
    pub(crate) fn say_to_member(&mut self, to: &NodeId, encode: impl FnOnce(&mut BytesMut)) {
        let index = match self.elector() {
            Some(elector) => elector.election.config().membership.index_of(to),
            None => self.index_among_writers(to),
        };
        if let (Some(index), Some(links)) = (index, &mut self.member_links) {
            links.say(index, encode);
        }
    }

    /// Sends what the election has to say.
    pub(super) fn send_election_messages(&mut self) {
        loop {
            let now = self.clock();
            let Some(elector) = self.elector_mut() else {
                return;
            };
            let Some(envelope) = elector.election.poll_message(now) else {
                break;
            };
            self.say_to_member(&envelope.to, |out| encode_frame(&envelope, out));
        }
        self.announce_member_links();
    }

    /// Puts connections to members that have something to send into the list of those with output.
    pub(crate) fn announce_member_links(&mut self) {
        let Some(links) = &mut self.member_links else {
            return;
        };
        for out in &mut links.outgoing {
            if let State::Open { slot, .. } = out.state
                && !out.output.is_empty()
                && !out.awaits_writable
                && !out.is_announced
            {
                out.is_announced = true;
                self.with_output.push_back(slot);
            }
        }
    }

    /// Whether a connection is one between members.
    pub(crate) fn is_member_link(&self, slot: Slot) -> bool {
        let links = self.member_links.as_ref();
        links.is_some_and(|links| links.by_slot.contains_key(&slot))
    }

    /// A connection was made, by a member or to one; false if it is none between members.
    pub(crate) fn member_connected(&mut self, slot: Slot, peer: &Peer) -> bool {
        let now = self.now.monotonic;
        let number = match peer.door {
            Door::Election => None,
            Door::Upstream(number) if is_of_election(number) => Some(number),
            Door::Upstream(_) | Door::Replication | Door::Main | Door::Shard(_) | Door::Unix => {
                return false;
            }
        };
        let Some(links) = &mut self.member_links else {
            self.to_close.push_back(slot);
            return true;
        };
        let Some(number) = number else {
            links.next_incoming += 1;
            let number = links.next_incoming;
            let input = BytesMut::new();
            links.by_slot.insert(slot, End::From { input, number });
            let surplus = links.oldest_if_too_many();
            self.to_close.extend(surplus);
            return true;
        };
        match links.place_of(number) {
            Some(index) => {
                links.outgoing[index].state = State::Open { slot, since: now };
                links.by_slot.insert(slot, End::To(index));
            }
            None => self.to_close.push_back(slot),
        }
        true
    }

    fn incoming_mut(&mut self, slot: Slot) -> Option<&mut BytesMut> {
        match self.member_links.as_mut()?.by_slot.get_mut(&slot)? {
            End::From { input, .. } => Some(input),
            // Nobody has anything to say here.
            End::To(_) => None,
        }
    }

    /// Bytes came over a connection between members.
    pub(crate) fn member_bytes(&mut self, slot: Slot, bytes: &[u8]) {
        if let Some(input) = self.incoming_mut(slot) {
            input.extend_from_slice(bytes);
        }
        loop {
            let took = if self.has_scopes() {
                self.take_beat_from(slot)
            } else {
                self.take_election_frame_from(slot)
            };
            match took {
                Ok(true) => {}
                Ok(false) => return,
                Err(fault) => {
                    tracing::warn!("Closing a connection to the election port: {fault}");
                    return self.member_closed(slot);
                }
            }
        }
    }

    /// Takes the next frame; false if there is none yet.
    fn take_election_frame_from(&mut self, slot: Slot) -> Result<bool, FrameFault> {
        let now = self.clock();
        let Some(input) = self.incoming_mut(slot) else {
            return Ok(false);
        };
        let Some((envelope, length)) = decode_frame(input)? else {
            return Ok(false);
        };
        input.advance(length);
        if let Some(elector) = self.elector_mut() {
            elector.election.handle_message(&envelope, now);
        }
        Ok(true)
    }

    fn take_beat_from(&mut self, slot: Slot) -> Result<bool, FrameFault> {
        let Some(input) = self.incoming_mut(slot) else {
            return Ok(false);
        };
        let Some((envelope, length)) = decode_beat(input)? else {
            return Ok(false);
        };
        input.advance(length);
        self.take_beat(&envelope);
        Ok(true)
    }

    /// A connection between members is gone, or is to go.
    pub(crate) fn member_closed(&mut self, slot: Slot) {
        let now = self.now.monotonic;
        self.to_close.push_back(slot);
        if let Some(links) = &mut self.member_links
            && let Some(End::To(index)) = links.by_slot.remove(&slot)
        {
            links.rest(index, now);
        }
    }

    /// What is being sent over a connection between members.
    pub(crate) fn member_output(&self, slot: Slot) -> Option<&[u8]> {
        let links = self.member_links.as_ref()?;
        match links.by_slot.get(&slot)? {
            End::To(index) => Some(&links.outgoing[*index].output),
            End::From { .. } => Some(&[]),
        }
    }

    fn outgoing_mut(&mut self, slot: Slot) -> Option<&mut Outgoing> {
        let links = self.member_links.as_mut()?;
        match links.by_slot.get(&slot)? {
            End::To(index) => links.outgoing.get_mut(*index),
            End::From { .. } => None,
        }
    }

    /// `count` bytes of it were sent.
    pub(crate) fn member_sent(&mut self, slot: Slot, count: usize) {
        if let Some(out) = self.outgoing_mut(slot) {
            out.output.advance(count);
            out.awaits_writable = !out.output.is_empty();
        }
    }

    /// Takes a connection between members out of the list of those with output; whether it has some.
    pub(crate) fn member_is_due(&mut self, slot: Slot) -> bool {
        self.outgoing_mut(slot).is_some_and(|out| {
            out.is_announced = false;
            !out.awaits_writable && !out.output.is_empty()
        })
    }
}
