//! The table of members from the `peers` setting. It changes only with a restart.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use kevy_proto::election::{NodeId, NodeIdFault};
use kevy_proto::group::join_names;
use kevy_proto::log::checksum;

/// The maximum number of members.
pub const MAX_MEMBERS: usize = 31;
/// A member's election port defaults to its client port plus this offset.
const ELECTION_PORT_OFFSET: u16 = 200;
/// The longest name of a host.
const MAX_HOST_BYTES: usize = 253;

/// One entry of the `peers` setting.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    /// The member's `node_id`.
    pub id: NodeId,
    /// The name or address of its host; an IPv6 address in brackets.
    pub host: String,
    /// The port on which the member listens for election traffic.
    pub elect_port: u16,
    /// The port on which the member listens for clients.
    pub client_port: u16,
}

/// The table of all members, and which of them is the local one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Membership {
    /// The members, sorted by name.
    members: Vec<Member>,
    own: usize,
    /// The ids in the `peers` setting, without the former members that [`Membership::including`] has added.
    configured: Vec<NodeId>,
    checksum: u32,
}

/// Why a `peers` setting is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipFault {
    /// The table is empty.
    #[error("peers is empty")]
    Empty,
    /// The table has more than [`MAX_MEMBERS`] members.
    #[error("peers has {0} members; the maximum is {MAX_MEMBERS}")]
    TooMany(usize),
    /// An entry is not `id@host:elect_port:client_port` or `id@host:port`.
    #[error("'{0}' in peers is not <id>@<host>:<elect_port>:<client_port> or <id>@<host>:<port>")]
    Shape(String),
    /// An entry's name is not a valid node id.
    #[error("'{0}' in peers: {1}")]
    Id(String, NodeIdFault),
    /// An entry's host is empty, too long, or not visible ASCII.
    #[error("'{0}' in peers has no valid host")]
    Host(String),
    /// An entry's port is not a number from 1 to 65535.
    #[error("'{0}' in peers: a port is a number from 1 to 65535")]
    Port(String),
    /// Two entries have this name.
    #[error("'{0}' appears twice in peers")]
    Duplicate(NodeId),
    /// The two named entries have the same election address.
    #[error("'{0}' and '{1}' in peers listen for elections at the same address")]
    SameAddress(NodeId, NodeId),
    /// This member's name is not in the table.
    #[error("node_id '{0}' is not in peers")]
    UnknownOwn(NodeId),
}

/// A warning about a valid `peers` setting whose number of members is a poor choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipWarning {
    /// There is only one member, so nobody can take over.
    Alone,
    /// Both members are needed: if one is down, the other is fenced. Two are less available than one.
    Two,
    /// An even number of members tolerates no more failures than one less.
    Even,
}

impl Membership {
    /// Parses comma-separated `id@host:elect_port:client_port` or `id@host:port` entries. `own` is the local member.
    ///
    /// # Errors
    /// The first problem found in the setting.
    pub fn parse(own: NodeId, peers: &str) -> Result<Self, MembershipFault> {
        let entries = peers.split(',').map(str::trim);
        let entries: Vec<_> = entries.filter(|entry| !entry.is_empty()).collect();
        let members: Result<_, _> = entries.into_iter().map(Member::parse).collect();
        Self::new(own, members?)
    }

    /// Builds the table from `members`. `own` is the local member.
    ///
    /// # Errors
    /// The first problem found in `members`.
    pub(crate) fn new(own: NodeId, mut members: Vec<Member>) -> Result<Self, MembershipFault> {
        if members.is_empty() {
            return Err(MembershipFault::Empty);
        }
        if members.len() > MAX_MEMBERS {
            return Err(MembershipFault::TooMany(members.len()));
        }
        members.sort_by_key(|member| member.id);
        if let Some(pair) = members.windows(2).find(|pair| pair[0].id == pair[1].id) {
            return Err(MembershipFault::Duplicate(pair[0].id));
        }
        if let Some((one, other)) = same_address(&members) {
            return Err(MembershipFault::SameAddress(one, other));
        }
        let own = members
            .binary_search_by_key(&own, |member| member.id)
            .map_err(|_| MembershipFault::UnknownOwn(own))?;
        let configured: Vec<_> = members.iter().map(|member| member.id).collect();
        Ok(Self {
            checksum: checksum_of(&configured),
            configured,
            members,
            own,
        })
    }

    /// Sets the election port of each `id@host:port` entry, whose only port is the client port: to `base`, or if that is 0 to port + 200.
    ///
    /// # Errors
    /// If a port exceeds 65535, or two members get the same election address.
    pub fn with_election_ports(&self, base: u16) -> Result<Self, MembershipFault> {
        let mut members = self.members().to_vec();
        for member in members
            .iter_mut()
            .filter(|member| member.elect_port == member.client_port)
        {
            let port = member.client_port;
            member.elect_port = match base {
                0 => port.checked_add(ELECTION_PORT_OFFSET).ok_or_else(|| {
                    let election = u32::from(port) + u32::from(ELECTION_PORT_OFFSET);
                    MembershipFault::Port(alloc::format!(
                        "{}@{}:{election}:{port}",
                        member.id,
                        member.host
                    ))
                })?,
                base => base,
            };
        }
        Self::new(self.own().id, members)
    }

    /// Adds the missing members of `former`, an earlier `peers` setting. A member that is being removed must stay
    /// reachable until the group has agreed on the removal. The checksum does not change.
    #[must_use]
    pub fn including(mut self, former: &str) -> Self {
        let own = self.own().id;
        for member in former.split(',').flat_map(Member::parse) {
            if let Err(at) = self
                .members
                .binary_search_by_key(&member.id, |member| member.id)
                && self.members.len() < MAX_MEMBERS
            {
                self.own += usize::from(member.id < own);
                self.members.insert(at, member);
            }
        }
        self
    }

    /// The ids in the `peers` setting, sorted.
    pub fn configured(&self) -> &[NodeId] {
        &self.configured
    }

    /// The members, in the order of their names.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// This member's index in [`Membership::members`].
    pub fn own_index(&self) -> usize {
        self.own
    }

    /// This member.
    pub fn own(&self) -> &Member {
        &self.members[self.own]
    }

    /// A member's index in [`Membership::members`].
    pub fn index_of(&self, id: &NodeId) -> Option<usize> {
        let found = self.members.binary_search_by(|member| member.id.cmp(id));
        found.ok()
    }

    /// The indexes of all other members.
    pub fn others(&self) -> impl Iterator<Item = usize> + use<> {
        let own = self.own;
        (0..self.members.len()).filter(move |index| *index != own)
    }

    /// A checksum of the members' names: equal on all members if their tables are.
    pub fn checksum(&self) -> u32 {
        self.checksum
    }

    /// The warning that the number of members calls for, if any.
    pub fn warning(&self) -> Option<MembershipWarning> {
        match self.configured.len() {
            1 => Some(MembershipWarning::Alone),
            2 => Some(MembershipWarning::Two),
            count if count % 2 == 0 => Some(MembershipWarning::Even),
            _ => None,
        }
    }
}

fn same_address(members: &[Member]) -> Option<(NodeId, NodeId)> {
    let same = |one: &Member, other: &Member| {
        one.elect_port == other.elect_port && one.host.eq_ignore_ascii_case(&other.host)
    };
    members.iter().enumerate().find_map(|(at, one)| {
        let other = members[at + 1..].iter().find(|other| same(one, other))?;
        Some((one.id, other.id))
    })
}

/// The checksum by which members compare their member lists. It omits addresses, since members may know each other by different ones.
pub(crate) fn checksum_of(names: &[NodeId]) -> u32 {
    checksum(join_names(names).as_bytes())
}

impl fmt::Display for Member {
    /// Formats the member as an entry of `peers`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (id, host) = (self.id, &self.host);
        write!(f, "{id}@{host}:{}:{}", self.elect_port, self.client_port)
    }
}

impl Member {
    fn parse(entry: &str) -> Result<Self, MembershipFault> {
        let shape = || MembershipFault::Shape(entry.to_string());
        let (id, address) = entry.split_once('@').ok_or_else(shape)?;
        let id = NodeId::new(id).map_err(|fault| MembershipFault::Id(entry.to_string(), fault))?;
        let (host, ports) = split_host(address).ok_or_else(shape)?;
        if !is_host(host) {
            return Err(MembershipFault::Host(entry.to_string()));
        }
        let port = |text: &str| {
            let digits = text.bytes().all(|byte| byte.is_ascii_digit());
            let port = text.parse().ok().filter(|port| digits && *port != 0);
            port.ok_or_else(|| MembershipFault::Port(entry.to_string()))
        };
        let (elect_port, client_port) = match ports.split_once(':') {
            Some((elect, client)) => (port(elect)?, port(client)?),
            None => (port(ports)?, port(ports)?),
        };
        Ok(Self {
            id,
            host: host.into(),
            elect_port,
            client_port,
        })
    }
}

/// Splits an address into the host and the text after its colon.
fn split_host(address: &str) -> Option<(&str, &str)> {
    if address.starts_with('[') {
        let end = address.find(']')? + 1;
        let ports = address[end..].strip_prefix(':')?;
        return Some((&address[..end], ports));
    }
    address.split_once(':')
}

fn is_host(host: &str) -> bool {
    let visible = host.bytes().all(|byte| byte.is_ascii_graphic());
    visible && (1..=MAX_HOST_BYTES).contains(&host.len())
}

impl fmt::Display for MembershipWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Alone => "peers has one member: failover is not possible; use three or more",
            Self::Two => {
                "peers has two members: a majority of two is both, so if either is down, writes are fenced"
            }
            Self::Even => {
                "peers has an even number of members, which tolerates no more failures than one member fewer; use an odd number"
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn parse(peers: &str) -> Result<Membership, MembershipFault> {
        Membership::parse(id("b"), peers)
    }

    #[test]
    fn peers_with_one_or_two_ports_are_parsed_in_any_order() {
        let table = parse("c@10.0.0.3:16100:6004, b@host-2:6004,a@[::1]:1:65535").unwrap();
        let of = |index: usize| {
            let member = &table.members()[index];
            (member.host.as_str(), member.elect_port, member.client_port)
        };
        assert_eq!(of(0), ("[::1]", 1, 65535));
        assert_eq!(of(1), ("host-2", 6004, 6004));
        assert_eq!(of(2), ("10.0.0.3", 16100, 6004));
        assert_eq!((table.own_index(), table.own().id), (1, id("b")));
        assert_eq!(table.index_of(&id("c")), Some(2));
        assert_eq!(table.index_of(&id("d")), None);
        assert_eq!(table.others().collect::<Vec<_>>(), [0, 2]);
    }

    #[test]
    fn each_kind_of_invalid_peers_setting_gets_its_own_error() {
        let fault = |peers: &str| parse(peers).map(|_| ()).unwrap_err().to_string();
        assert_eq!(fault(""), "peers is empty");
        assert_eq!(fault(" , "), "peers is empty");
        assert_eq!(
            fault("a:1"),
            "'a:1' in peers is not <id>@<host>:<elect_port>:<client_port> or <id>@<host>:<port>"
        );
        assert!(fault("a@h").contains("is not <id>@"));
        assert!(fault("a@[::1:5").contains("is not <id>@"));
        assert!(fault("@h:1").contains("the name is empty"));
        assert!(fault(&["x".repeat(33), "@h:1".into()].concat()).contains("longer than 32"));
        assert!(fault("né@h:1").contains("'\\xc3'"));
        assert!(fault("a@:1").contains("no valid host"));
        assert!(fault("a@h o:1").contains("no valid host"));
        for port in ["0", "65536", "-1", "+1", "x", "", "1:0", "1:2:3"] {
            let entry = ["a@h:", port].concat();
            assert!(fault(&entry).contains("a port is a number"), "{entry}");
        }
        assert_eq!(fault("b@h:1,b@i:1"), "'b' appears twice in peers");
        assert!(fault("b@h:1,c@H:1").contains("the same address"));
        assert_eq!(fault("a@h:1,c@h:2"), "node_id 'b' is not in peers");
        let many: Vec<_> = (0..32)
            .map(|n| alloc::format!("n{n}@h:{}", n + 1))
            .collect();
        assert!(fault(&many.join(",")).contains("32 members; the maximum is 31"));
    }

    #[test]
    fn one_member_and_an_even_number_of_members_get_a_warning() {
        let of = |count: usize| {
            let peers: Vec<_> = ["b", "a", "c", "d", "e"][..count]
                .iter()
                .enumerate()
                .map(|(at, name)| alloc::format!("{name}@h:{}", at + 1))
                .collect();
            let table = parse(&peers.join(",")).unwrap();
            table.warning()
        };
        assert_eq!(of(1), Some(MembershipWarning::Alone));
        assert_eq!(of(2), Some(MembershipWarning::Two));
        assert_eq!(of(3), None);
        assert_eq!(of(4), Some(MembershipWarning::Even));
        assert_eq!(of(5), None);
    }

    #[test]
    fn the_checksum_depends_only_on_the_member_names() {
        let sum = |peers: &str| parse(peers).unwrap().checksum();
        assert_eq!(sum("a@h:1,b@h:2"), sum("b@x:5,a@y:6:7"));
        assert_ne!(sum("a@h:1,b@h:2"), sum("a@h:1,b@h:2,c@h:3"));
    }
}
