//! What the stream for Redis replicas reports about them.

use std::time::Duration;

/// A connected replica, as `INFO replication` shows it.
#[derive(Clone, Debug)]
pub struct ReplicaReport {
    /// The connection number from the replica's [`ReplicaHello`](super::ReplicaHello).
    pub connection: u64,
    /// The replica's client address.
    pub address: (String, u16),
    /// `send_bulk` or `online`.
    pub state: &'static str,
    /// The offset that the replica has acknowledged.
    pub offset: u64,
    /// The bytes of writes that the replica has not acknowledged. Writes that are not in the stream yet add 1.
    pub lag_bytes: u64,
    /// The time since the replica last sent anything.
    pub silence: Duration,
}
