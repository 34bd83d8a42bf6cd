//! Reserves file descriptors for the log and for peers, however many clients connect.
//!
//! The kernel hands out the lowest free number. So refusing connections whose number is near `RLIMIT_NOFILE` reserves the rest,
//! without a count that inherited descriptors or a changed limit could make wrong.

use kevy_node::host::ConnectionKind;
use rustix::process::{Resource, getrlimit};

/// Descriptors reserved for each shard's files and outgoing connections.
const FOR_FILES: u64 = 10;
/// Further descriptors reserved for the connections of replicas and members to each shard.
const FOR_PEERS: u64 = 16;

/// How many descriptors accepted connections must leave free.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reserve {
    files: u64,
    peers: u64,
}

impl Reserve {
    pub(crate) fn new(shards: usize, has_peers: bool) -> Self {
        Self {
            files: FOR_FILES * shards as u64,
            peers: FOR_PEERS * shards as u64 * u64::from(has_peers),
        }
    }

    /// A connection of the kind `door` is rejected if its descriptor number is at or above this value.
    pub(crate) fn ceiling(self, door: ConnectionKind) -> u64 {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        limit.saturating_sub(self.files + self.peers * u64::from(door.is_for_clients()))
    }
}
