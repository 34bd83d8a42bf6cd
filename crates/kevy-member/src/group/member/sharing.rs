//! Sends search definitions to and from embedded stores, and libraries and definitions to guests, between the heartbeats. Among
//! themselves, members that are servers use their client ports.

use super::Member;
use crate::LinkId;
use crate::group::Host;
use kevy_proto::domain::{Frame, NamedChange};
use kevy_proto::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The delay before a change is applied again after it failed, for example because the disk was full.
const RETRY_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Sharing {
    by_member: BTreeMap<usize, Outgoing>,
    /// The version of the libraries and definitions that each guest's connection has carried.
    by_guest: BTreeMap<LinkId, u64>,
    /// The server's function libraries, with a number that grows with each change. `None` until it has reported them.
    pub(super) libraries: Option<(u64, Vec<NamedChange>)>,
    /// The other members' changes that have not been applied yet, in the order of arrival.
    received: VecDeque<NamedChange>,
    /// The changes that could not be applied. They are tried again at `retry_at`.
    failed: Vec<NamedChange>,
    retry_at: Instant,
}

/// The definitions on their way to one member.
#[derive(Debug, Default)]
struct Outgoing {
    link: Option<LinkId>,
    /// The version of the definitions from which `unsent` was filled.
    version: u64,
    unsent: VecDeque<NamedChange>,
}

impl Sharing {
    pub(super) fn receive(&mut self, change: NamedChange) {
        self.failed.retain(|other| *other != change);
        if !self.received.contains(&change) {
            self.received.push_back(change);
        }
    }

    pub(super) fn has_work(&self, now: Instant) -> bool {
        !self.received.is_empty() || (!self.failed.is_empty() && self.retry_at <= now)
    }

    /// Applies one received change to the keyspace.
    pub(super) fn work(&mut self, host: &mut dyn Host, now: Instant) {
        if self.retry_at <= now {
            self.received.extend(self.failed.drain(..));
        }
        if let Some(change) = self.received.pop_front()
            && !host.adopt_definition(&change)
        {
            self.failed.push(change);
            self.retry_at = now + RETRY_AFTER;
        }
        host.commit();
    }
}

impl Member {
    /// Reports the last change of each of the server's function libraries. `version` must grow with each change.
    pub fn set_libraries(&mut self, version: u64, changes: impl FnOnce() -> Vec<NamedChange>) {
        if (self.sharing.libraries.as_ref()).is_none_or(|(known, _)| *known != version) {
            self.sharing.libraries = Some((version, changes()));
        }
        self.save_change_times();
    }

    /// A number that grows with each change of a library or a definition.
    pub(super) fn shared_version(&self) -> u64 {
        let libraries = self.sharing.libraries.as_ref();
        self.cx.feeds.definitions().version() + libraries.map_or(0, |(version, _)| *version)
    }

    /// The last change of each library and definition, in an order in which they can be applied.
    pub(super) fn shared_changes(&self) -> Vec<NamedChange> {
        let libraries = self
            .sharing
            .libraries
            .iter()
            .flat_map(|(_, changes)| changes);
        let definitions = self.cx.feeds.definitions().last_changes();
        libraries.cloned().chain(definitions).collect()
    }

    /// Sends all libraries and definitions to the guest on `link`, if any has changed since they were last sent.
    pub(super) fn share_with_guest(&mut self, link: LinkId) {
        let (version, links) = (self.shared_version(), &self.cx.links);
        self.sharing
            .by_guest
            .retain(|link, _| links.role(*link).is_some());
        if links.is_draining(link) && self.sharing.by_guest.insert(link, version) != Some(version) {
            for change in self.shared_changes() {
                self.cx.links.send(link, &Frame::Definition(change));
            }
        }
    }

    /// Sends changed definitions on the connections that have just carried a heartbeat, so that they never crowd heartbeats out.
    pub(super) fn send_definitions(&mut self) {
        let version = self.cx.feeds.definitions().version();
        while version > 0
            && let Some((member, link)) = self.heartbeats.poll_sent()
        {
            // Skip the peer if both ends are servers, which share definitions over their client ports. Unlike embedded stores, servers
            // have keep-alive connections, which is how they are recognized here.
            let are_both_servers = self.keep_alives.is_some()
                && self.discovery.heard()[member]
                    .as_ref()
                    .is_none_or(|heard| heard.keep_alive.is_some());
            if are_both_servers || !self.cx.peers().is_connected(member) {
                continue;
            }
            let outgoing = self.sharing.by_member.entry(member).or_default();
            // A new connection gets all definitions, so a member that was down catches up.
            if outgoing.link != Some(link)
                || (outgoing.unsent.is_empty() && outgoing.version != version)
            {
                *outgoing = Outgoing {
                    link: Some(link),
                    version,
                    unsent: self.cx.feeds.definitions().last_changes().into(),
                };
            }
            while self.cx.links.is_draining(link)
                && let Some(change) = outgoing.unsent.pop_front()
            {
                self.cx.links.send(link, &Frame::Definition(change));
            }
        }
    }
}
