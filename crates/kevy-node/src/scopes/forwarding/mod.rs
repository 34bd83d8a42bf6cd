//! `[cluster] forward`: the connections over which this shard's clients reach the members that write their keys.
//!
//! Each client has its own connection to each such member's client port. So blocking commands, `WATCH` and `WAIT` keep
//! their semantics, and a slow client delays no other client.

mod link;

pub(crate) use link::{Link, Relayed};

use crate::base::{Env, Slot};
use kevy_proto::ids::ConnectionId;
use kevy_proto::mutant;
use std::collections::{BTreeMap, VecDeque};

/// A tag bit in the number of an outgoing connection. It marks one that forwards a client's commands to another member. The bits above it
/// are 0, and those below are a counter.
const FORWARDING: u64 = 1 << 60;
/// The limits on concurrent connection attempts for forwarding, per member and in total. The server runs only a few attempts at once, and
/// some must remain for heartbeats and replication.
const CONNECTS_PER_MEMBER: usize = 2;
const CONNECTS: usize = 6;

/// Whether `number` identifies an outgoing connection that forwards a client's commands.
pub fn is_of_forwarding(number: u64) -> bool {
    number >> 60 == 1
}

/// The links of one shard: at most one for each session and member, and those of clients that have just left.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    links: BTreeMap<u64, Link>,
    by_client: BTreeMap<(ConnectionId, usize), u64>,
    by_slot: BTreeMap<Slot, u64>,
    /// Links that are still to be connected.
    waiting: VecDeque<u64>,
    /// The links that the host is connecting, each with its member.
    connecting: BTreeMap<u64, usize>,
    last_number: u64,
    replies: VecDeque<Relayed>,
}

impl Forwarding {
    /// The number of a client's link to a member, if it has one.
    pub(crate) fn find(&self, client: ConnectionId, member: usize) -> Option<u64> {
        self.by_client.get(&(client, member)).copied()
    }

    pub(crate) fn is_alive(&self, number: u64) -> bool {
        self.links.contains_key(&number)
    }

    pub(crate) fn unsent_bytes(&self, number: u64) -> usize {
        self.links.get(&number).map_or(0, Link::unsent_bytes)
    }

    /// Calls `write` to queue requests on the client's link to `member`, creating the link if necessary. Returns the link's number.
    pub(crate) fn send(
        &mut self,
        env: &mut Env,
        (client, member): (ConnectionId, usize),
        write: impl FnOnce(&mut Link),
    ) -> u64 {
        let number = *self.by_client.entry((client, member)).or_insert_with(|| {
            self.last_number += 1;
            self.waiting.push_back(FORWARDING | self.last_number);
            FORWARDING | self.last_number
        });
        let link = self.links.entry(number).or_insert_with(|| {
            let router = env.router().expect("only a member with scopes has links");
            let name = router.membership().members()[member].id;
            Link::new(
                client,
                member,
                router.address(&name),
                env.addressee(Some(name)),
            )
        });
        let was_empty = link.output().is_empty();
        write(link);
        if let Some(slot) = link.slot.filter(|_| was_empty) {
            env.sockets().announce(slot);
        }
        number
    }

    pub(crate) fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    /// The next reply for a client.
    pub(crate) fn poll_reply(&mut self) -> Option<Relayed> {
        self.replies.pop_front()
    }

    /// Closes a link. Its unanswered requests get an error.
    pub(crate) fn abandon(&mut self, env: &mut Env, number: u64, reason: &str) {
        let Some(link) = self.links.remove(&number) else {
            return;
        };
        self.by_client.remove(&(link.client, link.member));
        match link.slot {
            Some(slot) => {
                self.by_slot.remove(&slot);
                env.sockets().close(slot);
            }
            None => self.waiting.retain(|waiting| *waiting != number),
        }
        if !link.is_idle() {
            tracing::debug!("Forwarding to {} has failed: {reason}", link.address);
        }
        let was_sent = link.has_sent();
        mutant!(env, RefusedUnknown, was_sent = false);
        link.fail(was_sent, &mut self.replies);
    }

    /// Closes the sending side of a link, whose replies are still read. A link that has not sent all its requests by now is closed.
    pub(crate) fn end_output(&mut self, env: &mut Env, number: u64) {
        let link = self.links.get(&number);
        match link.and_then(|link| link.slot.filter(|_| link.unsent_bytes() == 0)) {
            Some(slot) => env.sockets().end_output(slot),
            None => self.abandon(env, number, "the client has left"),
        }
    }

    /// Closes the links to members that are down, which might otherwise stay open for ever.
    pub(crate) fn abandon_silent(&mut self, env: &mut Env, is_up: impl Fn(usize) -> bool) {
        let silent = self.links.iter().filter(|(_, link)| !is_up(link.member));
        for number in silent.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.abandon(env, number, "the member is down");
        }
    }

    /// Closes the links of a disconnected client. A link with pending requests stays open until they have run.
    pub(crate) fn forget_client(&mut self, env: &mut Env, client: ConnectionId) {
        let own = self.by_client.range((client, 0)..=(client, usize::MAX));
        for number in own.map(|(_, number)| *number).collect::<Vec<_>>() {
            match self.links.get_mut(&number) {
                Some(link) if !link.is_idle() => link.is_orphan = true,
                Some(_) | None => self.abandon(env, number, "the client has left"),
            }
        }
    }

    /// Panics if an invariant is broken.
    pub(super) fn check(&self) {
        assert_eq!(self.links.len(), self.by_client.len());
        let connected = self.links.values().filter(|link| link.slot.is_some());
        assert_eq!(connected.count(), self.by_slot.len());
        assert!(self.connecting.len() <= CONNECTS);
    }

    // ---- connections ---------------------------------------------------------------------------------------------------

    pub(crate) fn is_link(&self, slot: Slot) -> bool {
        self.by_slot.contains_key(&slot)
    }

    pub(crate) fn poll_connect(&mut self) -> Option<(u64, String)> {
        if self.connecting.len() >= CONNECTS {
            return None;
        }
        let has_room = |number: &u64| {
            let member = self.links[number].member;
            self.connecting
                .values()
                .filter(|connecting| **connecting == member)
                .count()
                < CONNECTS_PER_MEMBER
        };
        let number = self
            .waiting
            .remove(self.waiting.iter().position(has_room)?)?;
        let link = &self.links[&number];
        self.connecting.insert(number, link.member);
        Some((number, link.address.clone()))
    }

    pub(crate) fn connected(&mut self, env: &mut Env, slot: Slot, number: u64) {
        self.connecting.remove(&number);
        let Some(link) = self.links.get_mut(&number) else {
            return env.sockets().close(slot);
        };
        link.slot = Some(slot);
        self.by_slot.insert(slot, number);
        env.sockets().announce(slot);
    }

    pub(crate) fn not_connected(&mut self, env: &mut Env, number: u64, reason: &str) {
        self.connecting.remove(&number);
        self.abandon(env, number, reason);
    }

    pub(crate) fn closed(&mut self, env: &mut Env, slot: Slot) {
        if let Some(number) = self.by_slot.get(&slot).copied() {
            self.abandon(env, number, "the member closed the connection");
        }
    }

    pub(crate) fn take_bytes(&mut self, env: &mut Env, slot: Slot, bytes: &[u8]) {
        let number = self.by_slot.get(&slot).copied().unwrap_or_default();
        let Some(link) = self.links.get_mut(&number) else {
            return;
        };
        let was_empty = link.output().is_empty();
        match link.take_bytes(bytes, &mut self.replies) {
            Err(reason) => self.abandon(env, number, &reason),
            Ok(()) if link.is_orphan && link.is_idle() => {
                self.abandon(env, number, "the client has left");
            }
            Ok(()) if was_empty && !link.output().is_empty() => env.sockets().announce(slot),
            Ok(()) => {}
        }
    }

    pub(crate) fn output(&self, slot: Slot) -> &[u8] {
        let link = self
            .by_slot
            .get(&slot)
            .and_then(|number| self.links.get(number));
        link.map_or(&[], Link::output)
    }

    pub(crate) fn sent(&mut self, slot: Slot, count: usize) {
        if let Some(link) = self
            .by_slot
            .get(&slot)
            .and_then(|number| self.links.get_mut(number))
        {
            link.sent(count);
        }
    }
}
