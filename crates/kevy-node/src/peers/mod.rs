//! The sockets between members. Shard 0 manages them for the [`Links`] of the election or of the scopes.

mod keep_alive;

pub(crate) use keep_alive::{KeepAliveLinks, Opening, is_of_keep_alive};

use crate::base::{Env, Slot};
use kevy_member::group::Links;
use kevy_member::{Action, LinkId};
use std::collections::{BTreeMap, VecDeque};

/// The host identifies each outgoing connection by a number. For a link to another member, that is the
/// link's id with one of these two tag bits set, depending on whether scopes are configured. Replication
/// connections have neither bit.
const WITHOUT_SCOPES: u64 = 1 << 62;
const WITH_SCOPES: u64 = 1 << 61;

/// Whether `number` identifies an outgoing election connection.
pub fn is_of_election(number: u64) -> bool {
    number >> 62 == 1
}

/// The member link that the outgoing connection `number` belongs to, if any.
pub(crate) fn link_of_number(number: u64) -> Option<LinkId> {
    (is_of_election(number) || number >> 61 == 1).then_some(LinkId(number % WITH_SCOPES))
}

/// Which socket carries which link.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    links: BTreeMap<Slot, LinkId>,
    slots: BTreeMap<LinkId, Slot>,
    connects: VecDeque<(u64, String)>,
}

impl Peers {
    /// Panics if an invariant is broken.
    pub(crate) fn check(&self) {
        assert_eq!(self.links.len(), self.slots.len());
    }

    pub(crate) fn link(&self, slot: Slot) -> Option<LinkId> {
        self.links.get(&slot).copied()
    }

    pub(crate) fn poll_connect(&mut self) -> Option<(u64, String)> {
        self.connects.pop_front()
    }

    /// Carries out a connect, send or close that the links have requested.
    pub(crate) fn carry_out(&mut self, env: &mut Env, action: Action) {
        if let Action::Connect(link, address) = action {
            let kind = if env.router().is_some() {
                WITH_SCOPES
            } else {
                WITHOUT_SCOPES
            };
            self.connects.push_back((kind | link.0, address));
        } else if let Action::Send(link) = action
            && let Some(slot) = self.slots.get(&link)
        {
            env.sockets().announce(*slot);
        } else if let Action::Close(link) = action
            && let Some(slot) = self.slots.remove(&link)
        {
            self.links.remove(&slot);
            env.sockets().close(slot);
        }
    }

    /// Registers a new socket to `address`. `link` is `None` if the connection was accepted.
    pub(crate) fn connected(
        &mut self,
        env: &mut Env,
        links: &mut Links,
        slot: Slot,
        address: &str,
        link: Option<LinkId>,
    ) {
        let link = match link {
            None => links.accept(address, env.clock()),
            Some(link) if links.handle_connected(link) => link,
            Some(_) => return env.sockets().close(slot),
        };
        self.links.insert(slot, link);
        self.slots.insert(link, slot);
    }

    pub(crate) fn closed(&mut self, env: &mut Env, links: &mut Links, slot: Slot) {
        env.sockets().close(slot);
        if let Some(link) = self.links.remove(&slot) {
            self.slots.remove(&link);
            links.fail(link, "the peer closed it".into());
        }
    }
}
