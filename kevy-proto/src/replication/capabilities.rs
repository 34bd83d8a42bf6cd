//! The optional features that a replica requests with `CAPA name,name` in its handshake.

use crate::election::NodeId;
use crate::group::Addressee;
use crate::resp::Args;
use alloc::string::String;
use alloc::vec::Vec;

/// The optional parts of the protocol that a replica understands and wants. A primary skips those that it does not know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Capabilities {
    /// `publish`: the replica wants the pub/sub messages that are published on the primary.
    pub publications: bool,
    /// `members`: the replica does not take part in elections, and wants the list of the members that do.
    pub members: bool,
    /// `databases`: the replica can apply writes to databases other than 0. A primary of release 0.2.1 requires this.
    pub databases: bool,
    /// `labels`: the replica publishes keyspace events, and wants the [labels](crate::log::LABEL)
    /// that name them.
    pub labels: bool,
    /// `derive`: the replica keeps all keys of this stream together, and can replay commands such as `SUNIONSTORE` in place of their
    /// results.
    pub derive: bool,
    /// `blocks`: the replica reads compressed blocks in a snapshot.
    pub blocks: bool,
    /// `group`: the replica is not a group member, and wants to learn its primary's group identity.
    pub group: bool,
    /// `echo`: the replica measures its staleness with [`Echo`](super::Echo) messages.
    pub echoes: bool,
    /// `sync`: the replica syncs its log at once while the primary [asks for that](super::Push::Sync).
    pub syncs: bool,
    /// `commit`: the replica wants to know the [commit point](super::Push::Commit).
    pub commits: bool,
    /// The handshake option `MEMBER`: the replica's name, if it takes part in elections.
    pub member: Option<NodeId>,
    /// The handshake option `TO`: the server that the replica expects. Any other must refuse it.
    pub addressee: Option<Addressee>,
}

impl Capabilities {
    /// The capabilities that a `REPLICATE` request names.
    pub fn of_handshake(request: Args<'_>) -> Self {
        let values_of = |key: &'static [u8]| {
            let is_key = move |at: &usize| request.at(*at - 1).eq_ignore_ascii_case(key);
            (2..request.len())
                .step_by(2)
                .filter(is_key)
                .map(move |at| request.at(at))
        };
        let mut capabilities = Self {
            addressee: values_of(b"TO").find_map(Addressee::parse),
            member: values_of(b"MEMBER").find_map(|name| NodeId::from_bytes(name).ok()),
            ..Self::default()
        };
        for name in values_of(b"CAPA").flat_map(|names| names.split(|byte| *byte == b',')) {
            capabilities.publications |= name == b"publish";
            capabilities.members |= name == b"members";
            capabilities.databases |= name == b"databases";
            capabilities.group |= name == b"group";
            capabilities.labels |= name == b"labels";
            capabilities.derive |= name == b"derive";
            capabilities.echoes |= name == b"echo";
            capabilities.syncs |= name == b"sync";
            capabilities.commits |= name == b"commit";
            capabilities.blocks |= name == b"blocks";
        }
        capabilities
    }

    /// The value of `CAPA`, unless it would be empty.
    pub(super) fn names(self) -> Option<String> {
        let all = [
            (self.publications, "publish"),
            (self.members, "members"),
            (self.databases, "databases"),
            (self.labels, "labels"),
            (self.group, "group"),
            (self.derive, "derive"),
            (self.blocks, "blocks"),
            (self.echoes, "echo"),
            (self.syncs, "sync"),
            (self.commits, "commit"),
        ];
        let names: Vec<_> = all
            .iter()
            .filter(|(is, _)| *is)
            .map(|capability| capability.1)
            .collect();
        (!names.is_empty()).then(|| names.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::RequestBuffer;

    fn of(line: &str) -> Capabilities {
        let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
        Capabilities::of_handshake(request.args())
    }

    #[test]
    fn unknown_capabilities_and_other_handshake_options_are_ignored() {
        assert!(of("REPLICATE FROM 0 ID r capa later,publish").publications);
        for line in ["REPLICATE FROM 0 ID CAPA publish x", "REPLICATE CAPA"] {
            assert_eq!(of(line), Capabilities::default());
        }
    }
}
