//! The configuration of the replica's side of a stream.

use kevy_proto::replication::StreamLimits;
use std::time::Duration;

/// The identity, timeouts and limits of a replica.
#[derive(Clone, Debug)]
pub struct SinkConfig {
    /// The replica's name: 1 to 64 visible ASCII characters, different for each replica.
    pub id: String,
    /// The host under which the primary is to list this replica.
    pub host: Option<String>,
    /// The replica's client port.
    pub port: Option<u16>,
    /// The timeout for connecting, and again for the handshake reply.
    pub handshake_timeout: Duration,
    /// The link is dropped after the primary has been silent for this long.
    pub link_timeout: Duration,
    /// How long heartbeats may announce entries that do not arrive before the link is dropped.
    pub stall_timeout: Duration,
    /// The first wait before connecting again.
    pub reconnect_min: Duration,
    /// The longest wait before connecting again.
    pub reconnect_max: Duration,
    /// Reading pauses once this many bytes of entries are waiting to be applied.
    pub held_bytes: usize,
    /// Size limits for the primary's messages.
    pub limits: StreamLimits,
    /// An injected bug (feature `mutations`): handshakes compare only offsets.
    pub ignores_epochs: bool,
}

impl SinkConfig {
    /// The defaults.
    pub fn new(id: &str) -> Self {
        Self {
            id: id.into(),
            host: None,
            port: None,
            handshake_timeout: Duration::from_secs(5),
            link_timeout: Duration::from_secs(10),
            stall_timeout: Duration::from_mins(1),
            reconnect_min: Duration::from_millis(100),
            reconnect_max: Duration::from_secs(5),
            held_bytes: 16 << 20,
            limits: StreamLimits::default(),
            ignores_epochs: false,
        }
    }
}
