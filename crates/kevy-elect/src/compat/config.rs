//! The configuration of an election.

use crate::Mutation;
use crate::{Membership, Timing, TimingFault};

/// The configuration of an election.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// Who the members are.
    pub membership: Membership,
    /// The timeouts.
    pub timing: Timing,
    /// How many shards each member has.
    pub shards: u16,
    /// The port at which this member's shard 0 streams its log, as announced to the others.
    pub stream_port: Option<u16>,
    /// A deliberately injected bug, used to prove that the tests would detect it.
    #[doc(hidden)]
    pub mutation: Mutation,
}

impl Config {
    /// Creates a configuration without an injected bug.
    ///
    /// # Errors
    /// If the timeouts are inconsistent.
    pub fn new(membership: Membership, timing: Timing, shards: u16) -> Result<Self, TimingFault> {
        timing.check()?;
        Ok(Self {
            membership,
            timing,
            shards,
            stream_port: None,
            mutation: Mutation::None,
        })
    }
}
