//! The map from slots to nodes, as reported by `CLUSTER SLOTS`. The client never computes the assignment itself.

use std::fmt;
use std::sync::Arc;

use kevy_proto::resp::Reply;
use kevy_proto::slot::SLOTS;

use crate::FromReply;
use crate::examples::run_example;
use crate::{KevyError, KevyResult};
use kevy_proto::resp::values::elements;

/// A server's host and port. Clones share the host string.
///
/// ```
/// use kevy_client::Address;
///
/// let address = Address::new("10.0.0.1", 6005);
/// assert_eq!(address.to_string(), "10.0.0.1:6005");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    host: Arc<str>,
    port: u16,
}

impl Address {
    /// A host's name or IP address (IPv6 without brackets), and a port.
    #[doc = run_example!("assert_eq!(Address::new(\"::1\", 6005).host(), \"::1\");")]
    pub fn new(host: &str, port: u16) -> Self {
        Self {
            host: host.into(),
            port,
        }
    }

    /// Reads `host:port`; everything before the last colon is the host.
    ///
    /// ```
    /// let address = kevy_client::Address::parse("10.0.0.1:6005").unwrap();
    /// assert_eq!((address.host(), address.port()), ("10.0.0.1", 6005));
    /// ```
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let host = host.strip_prefix('[').unwrap_or(host);
        let host = host.strip_suffix(']').unwrap_or(host);
        Some(Self::new(host, port.parse().ok()?))
    }

    /// The host.
    #[doc = run_example!("assert_eq!(Address::new(\"localhost\", 6005).host(), \"localhost\");")]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port.
    #[doc = run_example!("assert_eq!(Address::new(\"localhost\", 6005).port(), 6005);")]
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// Marks a slot without a known owner.
const NOBODY: u16 = u16::MAX;

/// The maximum number of owners in a topology, since each owns at least one slot.
const MAX_NODES: usize = SLOTS as usize;

/// The owner of each slot.
#[derive(Clone, Debug)]
pub(crate) struct Topology {
    nodes: Vec<Address>,
    /// Index into `nodes` for each slot, or [`NOBODY`].
    owners: Vec<u16>,
    /// The owner and the replicas of each slot range, in reply order, so adjacent entries belong to different
    /// servers. May contain duplicates.
    listed: Vec<Address>,
    has_replicas: bool,
}

impl Topology {
    /// Creates a topology in which `node` owns every slot.
    pub(crate) fn of_one(node: Address) -> Self {
        Self {
            listed: vec![node.clone()],
            has_replicas: false,
            nodes: vec![node],
            owners: vec![0; usize::from(SLOTS)],
        }
    }

    /// Parses the `CLUSTER SLOTS` reply of the node `from`. A missing host defaults to that of `from`.
    ///
    /// # Errors
    ///
    /// When the reply is malformed or lists no node.
    pub(crate) fn read(reply: Reply, from: &Address) -> KevyResult<Self> {
        let mut topology = Self {
            listed: Vec::new(),
            has_replicas: false,
            nodes: Vec::new(),
            owners: vec![NOBODY; usize::from(SLOTS)],
        };
        for range in elements(reply)? {
            let mut parts = elements(range)?.into_iter();
            let (Some(first), Some(last), Some(owner)) = (parts.next(), parts.next(), parts.next())
            else {
                return Err(malformed("a slot range has no owner"));
            };
            let (first, last) = (slot(first)?, slot(last)?);
            let owner = node(owner, from)?;
            topology.listed.push(owner.clone());
            // A malformed replica entry is skipped, since the slots can be served without it.
            for replica in parts.filter_map(|replica| node(replica, from).ok()) {
                topology.listed.push(replica);
                topology.has_replicas = true;
            }
            let owner = topology.index(owner)?;
            if let Some(owners) = topology.owners.get_mut(first..=last) {
                owners.fill(owner);
            }
        }
        if topology.nodes.is_empty() {
            return Err(malformed("no node"));
        }
        Ok(topology)
    }

    /// The nodes that own slots, in order of first appearance.
    pub(crate) fn nodes(&self) -> &[Address] {
        &self.nodes
    }

    /// All owners and replicas in the `CLUSTER SLOTS` reply.
    pub(crate) fn listed(&self) -> &[Address] {
        &self.listed
    }

    /// Whether some node could take over from an owner.
    pub(crate) fn has_replicas(&self) -> bool {
        self.has_replicas
    }

    /// The owner of a slot.
    pub(crate) fn owner(&self, slot: u16) -> Option<&Address> {
        let index = self.owners.get(usize::from(slot))?;
        self.nodes.get(usize::from(*index))
    }

    /// Records the new owner of a slot.
    pub(crate) fn assign(&mut self, slot: u16, owner: Address) {
        if let (Ok(index), Some(place)) =
            (self.index(owner), self.owners.get_mut(usize::from(slot)))
        {
            *place = index;
        }
    }

    fn index(&mut self, node: Address) -> KevyResult<u16> {
        let known = self.nodes.iter().position(|known| *known == node);
        let index = known.unwrap_or(self.nodes.len());
        if index == MAX_NODES {
            return Err(malformed("more nodes than slots"));
        }
        if known.is_none() {
            self.nodes.push(node);
        }
        Ok(index as u16)
    }
}

fn slot(reply: Reply) -> KevyResult<usize> {
    let slot = usize::from_reply(reply)?;
    if slot >= usize::from(SLOTS) {
        return Err(malformed("a slot out of range"));
    }
    Ok(slot)
}

/// Parses a node entry of `CLUSTER SLOTS`: `[host, port, ..]`.
fn node(reply: Reply, from: &Address) -> KevyResult<Address> {
    let mut parts = elements(reply)?.into_iter();
    let (Some(host), Some(port)) = (parts.next(), parts.next()) else {
        return Err(malformed("a node has no port"));
    };
    let host = Option::<String>::from_reply(host)?.unwrap_or_default();
    let port =
        u16::try_from(i64::from_reply(port)?).map_err(|_| malformed("a port out of range"))?;
    let host = if host.is_empty() { from.host() } else { &host };
    Ok(Address::new(host, port))
}

fn malformed(what: &str) -> KevyError {
    KevyError::Protocol(format!("CLUSTER SLOTS: {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: i64, last: i64, host: Reply, port: i64) -> Reply {
        let node = Reply::Array(vec![host, Reply::Integer(port), Reply::Bulk("id".into())]);
        Reply::Array(vec![Reply::Integer(first), Reply::Integer(last), node])
    }

    fn seed() -> Address {
        Address::new("seed", 1)
    }

    #[test]
    fn slot_ranges_are_parsed_and_a_missing_host_defaults_to_the_seed() {
        let slots = vec![
            range(0, 99, Reply::Bulk("a".into()), 1),
            range(100, 16382, Reply::Null, 2),
            range(50, 50, Reply::Bulk("".into()), 2),
        ];
        let mut topology = Topology::read(Reply::Array(slots), &seed()).unwrap();
        assert_eq!(topology.nodes().len(), 2);
        assert_eq!(topology.owner(49), Some(&Address::new("a", 1)));
        assert_eq!(topology.owner(50), Some(&Address::new("seed", 2)));
        assert_eq!(topology.owner(16382), Some(&Address::new("seed", 2)));
        assert_eq!(topology.owner(16383), None);
        topology.assign(16383, Address::new("b", 3));
        assert_eq!(topology.owner(16383), Some(&Address::new("b", 3)));
    }

    #[test]
    fn a_malformed_topology_reply_is_an_error() {
        for reply in [
            Reply::Array(vec![]),
            Reply::OK,
            Reply::Error("ERR This instance has cluster support disabled".into()),
            Reply::Array(vec![range(0, 16384, Reply::Null, 1)]),
            Reply::Array(vec![range(0, 1, Reply::Null, 70_000)]),
            Reply::Array(vec![range(-1, 1, Reply::Null, 1)]),
            Reply::Array(vec![Reply::Array(vec![
                Reply::Integer(0),
                Reply::Integer(1),
            ])]),
        ] {
            assert!(Topology::read(reply.clone(), &seed()).is_err(), "{reply:?}");
        }
    }

    #[test]
    fn addresses_are_read_back_from_their_text() {
        for address in [Address::new("10.0.0.1", 6005), Address::new("::1", 7)] {
            assert_eq!(Address::parse(&address.to_string()), Some(address));
        }
        assert_eq!(Address::parse("[::1]:7"), Some(Address::new("::1", 7)));
        assert_eq!(Address::parse("a:99999"), None);
        assert_eq!(Address::parse("a"), None);
    }
}
