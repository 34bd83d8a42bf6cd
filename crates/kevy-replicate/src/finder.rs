//! Finds the elected primary of a group, for a replica that is not a member.
//!
//! The replica learns the members' addresses from its upstream. While the upstream is not the primary, it asks all members, each over its
//! own connection (a *probe*), so that a silent member delays nothing. It keeps retrying the upstream meanwhile.

use crate::refusals::is_expected;
use crate::{LinkId, Sink};
use bytes::{Bytes, BytesMut};
use core::net::IpAddr;
use kevy_proto::election::NodeId;
use kevy_proto::group::Addressee;
use kevy_proto::replication::{
    Address, Epoch, KnownMembers, MAX_ADDRESSES, MEMBERS_REQUEST, Members, Push, StreamFault,
    StreamLimits, decode_push,
};
use kevy_proto::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How often a replica without a primary asks the group's members who the primary is.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout for connecting to a member. It is longer than the I/O layer's connect timeout, so that an attempt has ended before
/// the next one starts.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a member may take to say who the primary is.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a better answer after one that does not identify the primary for certain.
const DECISION_DELAY: Duration = Duration::from_secs(1);
/// How long a starting replica waits for its configured upstream before it asks other known members for the primary. The upstream
/// goes first, because it may no longer be in the same group as those members.
const UPSTREAM_GRACE: Duration = Duration::from_secs(1);
/// The maximum number of members that are asked for the primary at the same time.
const MAX_PROBES: usize = 12;
/// The size limit for a member's reply, which names the primary and lists the members.
const ANSWER_LIMITS: StreamLimits = StreamLimits {
    entry_bytes: 32 * 1024,
    chunk_bytes: 0,
};

/// An action that the finder asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FinderEffect {
    /// Connect; then [`Finder::handle_connected`] or [`Finder::handle_closed`].
    Connect(LinkId, Address),
    /// Close the connection.
    Disconnect(LinkId),
    /// Replicate from the node at this address, which is the new primary.
    Follow(Address),
}

/// Looks for the primary, for all shards of one replica.
#[derive(Debug)]
pub struct Finder {
    /// The configured upstream. It is always probed, because it may be the only reachable address.
    given: Address,
    upstream: Address,
    /// The epoch in which `upstream` is known to have been the primary.
    epoch: Epoch,
    /// The group named by the first upstream that had a group id. No other group is followed.
    group: Option<Addressee>,
    /// The name of the member at `upstream`, once it has confirmed that it is the primary.
    name: Option<NodeId>,
    members: Vec<Address>,
    /// `members` comes from an earlier run or from the settings, and no member has confirmed it yet.
    is_unconfirmed: bool,
    /// `members` or `group` have changed since [`Finder::take_changed_members`].
    has_changed: bool,
    /// When the members are next probed. Set only during a search for the primary.
    ask_at: Option<Instant>,
    probes: BTreeMap<LinkId, Probe>,
    last_link: u64,
    /// The most likely primary according to the members' replies so far, and when to switch to it unless a better reply arrives.
    best: Option<(Candidate, Instant)>,
    effects: VecDeque<FinderEffect>,
}

#[derive(Debug)]
struct Probe {
    address: Address,
    until: Instant,
    input: BytesMut,
}

#[derive(Debug)]
struct Candidate {
    address: Address,
    epoch: Epoch,
    /// The candidate itself reported that it is the primary and may accept writes. Otherwise another member named it.
    leads: bool,
    /// The candidate's member name, if the candidate itself has answered.
    name: Option<NodeId>,
}

impl Finder {
    /// A finder for a replica that was told to follow `upstream`. It is idle until the upstream has sent a member list.
    pub fn new(upstream: Address) -> Self {
        Self {
            given: upstream.clone(),
            upstream,
            epoch: Epoch(0),
            group: None,
            name: None,
            members: Vec::new(),
            is_unconfirmed: false,
            has_changed: false,
            ask_at: None,
            probes: BTreeMap::new(),
            last_link: 0,
            best: None,
            effects: VecDeque::new(),
        }
    }

    /// Restricts the search to `group`, which the replica has followed before.
    #[must_use]
    pub fn within(self, group: Option<Addressee>) -> Self {
        Self { group, ..self }
    }

    /// The group that the replica follows, once an upstream has named one. It is stored with [`Finder::take_changed_members`].
    pub fn group(&self) -> Option<Addressee> {
        self.group
    }

    /// The expected identity of the upstream. Pass it to [`Sink::set_addressee`] before each handshake.
    pub fn addressee(&self) -> Option<Addressee> {
        let group = self.group?;
        Some(Addressee::new(group.group(), group.member().or(self.name)))
    }

    fn is_of_group(&self, members: &Members) -> bool {
        self.group
            .is_none_or(|group| group.check(members.speaker).is_ok())
    }

    /// The address that the replica should follow now.
    pub fn upstream(&self) -> &Address {
        &self.upstream
    }

    /// Supplies members to ask if the upstream is down from the start. This has no effect once a member list was received.
    pub fn suggest(&mut self, mut members: Vec<Address>, now: Instant) {
        if self.members.is_empty() && !members.is_empty() {
            members.truncate(MAX_ADDRESSES);
            (self.members, self.is_unconfirmed) = (members, true);
            self.ask_at = Some(now + UPSTREAM_GRACE);
        }
    }

    /// The configured upstream.
    pub fn given(&self) -> &Address {
        &self.given
    }

    /// The member list to persist for [`Finder::suggest`] in the next run, if it has changed.
    pub fn take_changed_members(&mut self) -> Option<KnownMembers> {
        std::mem::take(&mut self.has_changed).then(|| KnownMembers {
            upstream: self.given.clone(),
            members: self.members.clone(),
        })
    }

    /// The next action for the caller to perform.
    pub fn poll_effect(&mut self) -> Option<FinderEffect> {
        self.effects.pop_front()
    }

    /// Checks the replication link, asks the members for the primary if the link has none, and picks a new upstream. Call it once per
    /// event-loop iteration, while `sink` replicates from [`Finder::upstream`].
    pub fn advance(&mut self, sink: &mut Sink, now: Instant) {
        // Store the identity that the upstream announces, if it is the first or still matches the stored one. It is a group id,
        // plus the member's name if the group has per-prefix writers (scopes), so it changes when scopes are switched on or off.
        if let Some(found) = sink.upstream_group()
            && self
                .group
                .is_none_or(|group| group != found && is_expected(group, found))
        {
            (self.group, self.has_changed) = (Some(found), true);
        }
        if let Some(mut members) = sink
            .take_members()
            .filter(|members| self.is_of_group(members))
        {
            self.learn(&self.upstream.clone(), &mut members);
            if members.leads {
                self.epoch = members.epoch;
                self.name = members.speaker.and_then(|speaker| speaker.member());
            }
        }
        if self.is_unconfirmed && sink.has_primary(now) {
            // The upstream is a primary but has sent no member list, so it is in no cluster and the stored list is obsolete.
            self.members.clear();
            (self.is_unconfirmed, self.has_changed) = (false, true);
        }
        let overdue = self.probes.extract_if(.., |_, probe| probe.until <= now);
        self.effects
            .extend(overdue.map(|(link, _)| FinderEffect::Disconnect(link)));
        if self.members.is_empty() || sink.has_primary(now) {
            (self.ask_at, self.best) = (None, None);
        } else if let Some((best, _)) = self.best.take_if(|(_, at)| *at <= now) {
            (self.epoch, self.name) = (best.epoch, best.name);
            if best.address != self.upstream {
                self.upstream = best.address.clone();
                self.effects.push_back(FinderEffect::Follow(best.address));
                self.ask_at = Some(now + PROBE_INTERVAL);
            }
        } else if self.ask_at.is_none_or(|at| at <= now) {
            self.ask_at = Some(now + PROBE_INTERVAL);
            self.ask_all(now);
        }
    }

    /// When [`Finder::advance`] must next run, to probe the members, time a probe out or choose an upstream.
    pub fn deadline(&self) -> Option<Instant> {
        let probes = self.probes.values().map(|probe| probe.until);
        let decision = self.best.as_ref().map(|(_, at)| *at);
        probes.chain(self.ask_at).chain(decision).min()
    }

    fn ask_all(&mut self, now: Instant) {
        // The number of probes is limited, so rotate to ask every member eventually.
        self.members.rotate_left(1);
        for address in [&self.upstream, &self.given]
            .into_iter()
            .chain(&self.members)
        {
            let is_asked = self.probes.values().any(|probe| probe.address == *address);
            if is_asked || self.probes.len() >= MAX_PROBES {
                continue;
            }
            self.last_link += 1;
            let (link, address) = (LinkId(self.last_link), address.clone());
            self.effects
                .push_back(FinderEffect::Connect(link, address.clone()));
            let probe = Probe {
                address,
                until: now + CONNECT_TIMEOUT,
                input: BytesMut::new(),
            };
            self.probes.insert(link, probe);
        }
    }

    /// Handles a new probe connection. Returns the request to send, or `None` if the connection must be closed.
    pub fn handle_connected(&mut self, link: LinkId, now: Instant) -> Option<Bytes> {
        self.probes.get_mut(&link)?.until = now + ANSWER_TIMEOUT;
        Some(Bytes::from_static(MEMBERS_REQUEST))
    }

    /// Handles a probe connection that failed or was closed.
    pub fn handle_closed(&mut self, link: LinkId) {
        self.probes.remove(&link);
    }

    /// Handles bytes received on a probe connection.
    pub fn handle_bytes(&mut self, link: LinkId, bytes: &[u8], now: Instant) {
        let Some(probe) = self.probes.get_mut(&link) else {
            return;
        };
        probe.input.extend_from_slice(bytes);
        let Some(answer) = read_answer(&probe.input).transpose() else {
            return;
        };
        self.effects.push_back(FinderEffect::Disconnect(link));
        if let (Some(probe), Ok(Push::Members(mut members))) = (self.probes.remove(&link), answer)
            && self.is_of_group(&members)
        {
            self.learn(&probe.address, &mut members);
            self.consider(probe.address, members, now);
        }
    }

    /// Merges a received member list. The list of a primary with a lease is backed by a majority, so it replaces the
    /// old one. Other lists only add addresses.
    fn learn(&mut self, from: &Address, members: &mut Members) {
        // Loopback addresses in the list refer to the answering member's machine, not to this one. So replace them with the host
        // at which that member was reached.
        for address in members.addresses.iter_mut().chain(&mut members.primary) {
            if is_loopback(&address.host) && !is_loopback(&from.host) {
                address.host.clone_from(&from.host);
            }
        }
        self.is_unconfirmed = false;
        if members.leads {
            let count = self.members.len();
            self.members
                .retain(|known| members.addresses.contains(known));
            self.has_changed |= self.members.len() < count;
        }
        for address in &members.addresses {
            if self.members.len() < MAX_ADDRESSES && !self.members.contains(address) {
                self.members.push(address.clone());
                self.has_changed = true;
            }
        }
    }

    fn consider(&mut self, from: Address, members: Members, now: Instant) {
        let (epoch, leads) = (members.epoch, members.leads);
        let is_newer = epoch > self.epoch;
        let named = members.primary.filter(|_| is_newer);
        let Some(address) = leads.then_some(from).or(named) else {
            return;
        };
        // Switch at once to a member that says that it is the primary, since only one can. But if no new election has taken
        // place, it may be the current upstream under another address, so give the upstream time to answer too.
        let is_settled = leads && (is_newer || address == self.upstream);
        let at = if is_settled {
            now
        } else {
            now + DECISION_DELAY
        };
        let new = Candidate {
            address,
            epoch,
            leads,
            name: members
                .speaker
                .and_then(|speaker| speaker.member())
                .filter(|_| leads),
        };
        let rank = |candidate: &Candidate| {
            (
                candidate.epoch,
                candidate.leads,
                candidate.address == self.upstream,
            )
        };
        self.best = Some(match self.best.take() {
            Some((best, due)) if rank(&best) >= rank(&new) => (best, due),
            Some((_, due)) => (new, due.min(at)),
            None => (new, at),
        });
    }
}

fn read_answer(input: &[u8]) -> Result<Option<Push>, StreamFault> {
    let Some(([kind, payload], _)) = decode_push(input, &ANSWER_LIMITS)? else {
        return Ok(None);
    };
    Push::parse(&input[kind], Bytes::copy_from_slice(&input[payload])).map(Some)
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}
