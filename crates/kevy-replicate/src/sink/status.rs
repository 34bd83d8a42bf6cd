//! The state of a sink, for `INFO` and `ROLE`.

use super::{Sink, State};
use kevy_proto::time::Instant;
use std::time::Duration;

/// A replica's connection as `INFO replication` and `ROLE` show it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SinkStatus {
    /// `connect`, `connecting`, `sync` or `connected`, as `ROLE` says.
    pub state: &'static str,
    /// Whether the stream flows (`master_link_status:up`).
    pub up: bool,
    /// Whether the state is being replaced (`master_sync_in_progress`).
    pub syncing: bool,
    /// The time since the primary last sent anything (`master_last_io_seconds_ago`).
    pub last_io: Duration,
    /// The last entry that is applied.
    pub offset: u64,
    /// How many entries the primary is known to have after `offset` (`slave_lag_frames`).
    pub lag_frames: u64,
    /// The primary's client port, if it has announced one.
    pub primary_port: Option<u16>,
    /// How many bytes of entries wait to be applied.
    pub held_bytes: usize,
    /// The number of entries that were received twice.
    pub duplicates: u64,
}

impl Sink {
    /// The state of the link, for `INFO replication` and `ROLE`.
    pub fn status(&self, now: Instant) -> SinkStatus {
        let state = match &self.state {
            State::Stopped | State::Resting { .. } => "connect",
            State::Connecting { .. } | State::Handshaking { .. } => "connecting",
            State::AwaitingSnapshot(_) | State::Loading(_) => "sync",
            State::Streaming if self.installing.is_some() => "sync",
            State::Streaming => "connected",
        };
        let offset = self.position.as_ref().map_or(0, |position| position.offset);
        SinkStatus {
            state,
            up: state == "connected",
            syncing: state == "sync",
            last_io: now.saturating_since(self.heard_at),
            offset,
            lag_frames: self.primary_last.saturating_sub(offset),
            primary_port: self.primary_port,
            held_bytes: self.held.bytes(),
            duplicates: self.duplicates,
        }
    }
}
