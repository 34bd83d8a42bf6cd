//! Connections between members that elect one primary.
//!
//! Each member connects to each other one, and says over that connection whatever it has to say; what comes over connections of
//! others is only read. A connection that does not take what is said loses it: the next heartbeat says it again. To a member that
//! was not heard for long, or does not answer, the connection is made anew, since the network may have forgotten it: each way is a
//! connection of its own, and the other one may be fine.

mod keep_alive;

pub(crate) use keep_alive::{KeepAliveLinks, Opening, is_of_keep_alive};

use crate::base::{Env, Slot};
use bytes::{Buf, BytesMut};
use kevy_elect::Membership;
use kevy_proto::domain::{Frame, FrameFault, Heartbeat, MAX_CONTROL_BYTES, PREAMBLE};
use kevy_proto::election::{Announcement, NodeId, decode_frame};
use kevy_proto::time::Instant;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Numbers of these connections have this bit; those of replication do not. Questions have a higher one.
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
/// How often a connection that cannot be read is logged.
const REPORT_INTERVAL: Duration = Duration::from_mins(1);
/// How much may wait to be sent over a connection; what does not fit is lost.
const OUTPUT_BYTES: usize = 64 * 1024;
/// How many connections of others are read at once, for each member.
const INCOMING_PER_MEMBER: usize = 4;

/// The connections of shard 0 with other members. Before they are started, and on other shards, none is accepted.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// In the order of the table; the own place is not used.
    outgoing: Vec<Outgoing>,
    by_slot: BTreeMap<Slot, End>,
    incoming_max: usize,
    connects: VecDeque<(u64, String)>,
    next_number: u64,
    next_incoming: u64,
    next_look: Instant,
    report_at: Instant,
    /// The members that have last connected with the protocol of an earlier release.
    outdated: BTreeSet<NodeId>,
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
    From {
        input: BytesMut,
        number: u64,
        /// The preamble has not come yet.
        is_new: bool,
        /// Whether its last heartbeat was admitted.
        is_admitted: Option<bool>,
    },
}

impl Peers {
    /// Begins to connect to the other members.
    pub(crate) fn start(&mut self, env: &Env, membership: &Membership) {
        let now = env.clock();
        let own = membership.own_index();
        let members = membership.members().iter().enumerate();
        let outgoing = members.map(|(index, member)| Outgoing {
            address: (index != own).then(|| format!("{}:{}", member.host, member.elect_port)),
            state: State::Resting { until: now },
            output: BytesMut::new(),
            awaits_writable: false,
            is_announced: false,
        });
        *self = Self {
            report_at: Instant::default(),
            outdated: BTreeSet::new(),
            outgoing: outgoing.collect(),
            by_slot: BTreeMap::new(),
            incoming_max: membership.members().len() * INCOMING_PER_MEMBER,
            connects: VecDeque::new(),
            next_number: 0,
            next_incoming: 0,
            next_look: now,
        };
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self) {
        for (index, out) in self.outgoing.iter().enumerate() {
            if let State::Open { slot, .. } = out.state {
                assert!(matches!(self.by_slot.get(&slot), Some(End::To(to)) if *to == index));
            } else {
                assert!(out.output.is_empty());
            }
        }
        assert!(self.by_slot.len() <= self.outgoing.len() + self.incoming_max);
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
    pub(crate) fn is_open(&self, index: usize) -> bool {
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

    /// The slot of the connection of others that is the oldest, if there are too many. Strangers go first.
    fn oldest_if_too_many(&mut self) -> Option<Slot> {
        let incoming = self.by_slot.iter().filter_map(|(slot, end)| match end {
            End::To(_) => None,
            End::From {
                number,
                is_admitted,
                ..
            } => Some(((*is_admitted != Some(false), *number), *slot)),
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
    pub(crate) fn say(&mut self, index: usize, frame: &Frame) {
        let out = &mut self.outgoing[index];
        if matches!(out.state, State::Open { .. }) && out.output.len() < OUTPUT_BYTES {
            frame.encode(&mut out.output);
        }
    }

    /// The next connection to a member that is to be made.
    pub(crate) fn poll_member_connect(&mut self) -> Option<(u64, String)> {
        self.connects.pop_front()
    }

    /// A connection to a member could not be made.
    pub(crate) fn member_not_connected(&mut self, env: &Env, number: u64) {
        let now = env.now().monotonic;
        if let Some(index) = self.place_of(number) {
            self.rest(index, now);
        }
    }

    /// Makes connections that are due, and gives up those to members that are silent.
    pub(crate) fn tend_member_links(
        &mut self,
        env: &mut Env,
        now: Instant,
        is_silent: impl Fn(usize) -> bool,
    ) {
        self.connect(now);
        if self.next_look <= now {
            self.next_look = now + LOOK_EVERY;
            for slot in self.take_stale(now, is_silent) {
                env.sockets().close(slot);
            }
        }
    }

    /// Puts connections to members that have something to send into the list of those with output.
    pub(crate) fn announce_member_links(&mut self, env: &mut Env) {
        for out in &mut self.outgoing {
            if let State::Open { slot, .. } = out.state
                && !out.output.is_empty()
                && !out.awaits_writable
                && !out.is_announced
            {
                out.is_announced = true;
                env.sockets().announce(slot);
            }
        }
    }

    /// Whether a connection is one between members.
    pub(crate) fn is_member_link(&self, slot: Slot) -> bool {
        self.by_slot.contains_key(&slot)
    }

    /// A connection was made by a member, or to one with this number.
    pub(crate) fn member_connected(&mut self, env: &mut Env, slot: Slot, number: Option<u64>) {
        let Some(number) = number else {
            self.next_incoming += 1;
            let (input, number) = (BytesMut::new(), self.next_incoming);
            self.by_slot.insert(
                slot,
                End::From {
                    input,
                    number,
                    is_new: true,
                    is_admitted: None,
                },
            );
            if let Some(oldest) = self.oldest_if_too_many() {
                env.sockets().close(oldest);
            }
            return;
        };
        match self.place_of(number) {
            Some(index) => {
                let since = env.now().monotonic;
                self.outgoing[index].state = State::Open { slot, since };
                self.outgoing[index].output.extend_from_slice(&PREAMBLE);
                self.by_slot.insert(slot, End::To(index));
            }
            None => env.sockets().close(slot),
        }
    }

    fn incoming_mut(&mut self, slot: Slot) -> Option<&mut BytesMut> {
        match self.by_slot.get_mut(&slot)? {
            End::From { input, .. } => Some(input),
            // Nobody has anything to say here.
            End::To(_) => None,
        }
    }

    pub(crate) fn set_admitted(&mut self, slot: Slot, admits: bool) {
        if let Some(End::From { is_admitted, .. }) = self.by_slot.get_mut(&slot) {
            *is_admitted = Some(admits);
        }
    }

    /// Bytes came over a connection between members.
    pub(crate) fn member_bytes(&mut self, slot: Slot, bytes: &[u8]) {
        if let Some(input) = self.incoming_mut(slot) {
            input.extend_from_slice(bytes);
        }
    }

    /// The next heartbeat of a connection. Anything else closes it.
    pub(crate) fn poll_heartbeat(
        &mut self,
        env: &mut Env,
        slot: Slot,
    ) -> Option<(Heartbeat, Announcement)> {
        let End::From { input, is_new, .. } = self.by_slot.get_mut(&slot)? else {
            return None;
        };
        let has_preamble = if *is_new {
            Frame::decode_preamble(input)
        } else {
            Ok(true)
        };
        *is_new = has_preamble != Ok(true);
        match has_preamble.and_then(|is_whole| {
            if is_whole {
                Frame::decode(input, MAX_CONTROL_BYTES)
            } else {
                Ok(None)
            }
        }) {
            Ok(None) => return None,
            Ok(Some(Frame::Heartbeat(heartbeat, announcement))) => {
                self.outdated.remove(&heartbeat.from);
                return Some((heartbeat, *announcement));
            }
            Ok(Some(_)) => {}
            Err(fault) => {
                let sender = decode_frame(input)
                    .ok()
                    .flatten()
                    .map(|(envelope, _)| envelope.from);
                let is_member = |id: &NodeId| {
                    fault == FrameFault::Preamble
                        && env
                            .membership()
                            .is_some_and(|all| all.index_of(id).is_some())
                };
                self.report_fault(fault, sender.filter(is_member), env.now().monotonic);
            }
        }
        self.member_closed(env, slot);
        None
    }

    fn report_fault(&mut self, fault: FrameFault, outdated: Option<NodeId>, now: Instant) {
        if let Some(member) = outdated {
            if self.outdated.insert(member) {
                tracing::warn!(
                    "member {member} runs an earlier release, and is ignored. Upgrade it: all members are upgraded together"
                );
            }
        } else if self.report_at <= now {
            self.report_at = now + REPORT_INTERVAL;
            tracing::warn!("Closing a connection to the election port: {fault}");
        }
    }

    pub(crate) fn outdated(&self) -> impl Iterator<Item = &NodeId> {
        self.outdated.iter()
    }

    /// A connection between members is gone, or is to go.
    pub(crate) fn member_closed(&mut self, env: &mut Env, slot: Slot) {
        let now = env.now().monotonic;
        env.sockets().close(slot);
        if let Some(End::To(index)) = self.by_slot.remove(&slot) {
            self.rest(index, now);
        }
    }

    /// What is being sent over a connection between members.
    pub(crate) fn member_output(&self, slot: Slot) -> &[u8] {
        match self.by_slot.get(&slot) {
            Some(End::To(index)) => &self.outgoing[*index].output,
            Some(End::From { .. }) | None => &[],
        }
    }

    fn outgoing_mut(&mut self, slot: Slot) -> Option<&mut Outgoing> {
        match self.by_slot.get(&slot)? {
            End::To(index) => self.outgoing.get_mut(*index),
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
