//! The configuration of an [`Ownership`](super::Ownership).

use crate::{Handback, Mutation, ScopeTable, Timing};
use alloc::vec::Vec;
use kevy_proto::election::NodeId;

/// The configuration of scope ownership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This member.
    pub own: NodeId,
    /// All members, in the order of their names; this one is among them.
    pub members: Vec<NodeId>,
    /// The checksum of the member list, as the election computes it.
    pub members_checksum: u32,
    /// The scopes.
    pub table: ScopeTable,
    /// The timeouts and intervals.
    pub timing: Timing,
    /// What happens to a scope that a fallback has written, when its writer returns.
    pub handback: Handback,
    /// A deliberately injected bug, for tests.
    #[doc(hidden)]
    pub mutation: Mutation,
}
