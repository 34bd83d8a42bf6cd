//! The state of the link to a Redis, for `INFO` and `ROLE`.

use super::{Psync, State};
use kevy_proto::time::Instant;
use std::time::Duration;

/// A position in a Redis primary's stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offset {
    /// The primary's replication ID.
    pub id: String,
    /// The byte offset in the stream.
    pub bytes: u64,
}

/// How much of a snapshot is loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The bytes read so far.
    pub read_bytes: u64,
    /// The snapshot's size, if the primary announced it.
    pub total_bytes: Option<u64>,
}

/// The link as `INFO replication` and `ROLE` show it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// `connect`, `connecting`, `handshake`, `sync` or `connected`, as `ROLE` says.
    pub state: &'static str,
    /// The position up to which the stream is applied.
    pub position: Option<Offset>,
    /// The primary's previous replication ID, and the offset at which it changed.
    pub former: Option<Offset>,
    /// Bytes of the stream that are received and not applied.
    pub unapplied_bytes: u64,
    /// How much of the incoming snapshot is loaded.
    pub progress: Progress,
    /// The time since the primary last sent anything.
    pub last_io: Duration,
    /// How long ago the stream last flowed, if it ever did.
    pub down_for: Option<Duration>,
    /// Why the link last failed, unless it has recovered.
    pub error: Option<String>,
    /// Whether the follower has stopped for good.
    pub is_halted: bool,
}

impl Psync {
    /// The state of the link, for `INFO replication` and `ROLE`.
    pub fn status(&self, now: Instant) -> Status {
        let mut status = Status {
            position: self.position.clone(),
            former: self.former.clone(),
            last_io: now.saturating_since(self.heard_at),
            down_for: self.down_since.map(|since| now.saturating_since(since)),
            error: self.error.clone(),
            is_halted: self.is_halted(),
            ..Status::default()
        };
        status.state = match &self.state {
            State::Stopped | State::Halted | State::Resting(_) => "connect",
            State::Connecting => "connecting",
            State::Handshaking(_) => "handshake",
            State::Awaiting(_) => "sync",
            State::Loading(_, transfer) => {
                status.progress = transfer.progress();
                "sync"
            }
            State::Installing(progress) => {
                status.progress = *progress;
                "sync"
            }
            State::Streaming(stream) => {
                status.unapplied_bytes = stream.held_bytes() + self.input.len() as u64;
                "connected"
            }
        };
        status
    }

    /// Whether the link is up and the snapshot has been loaded.
    pub fn is_streaming(&self) -> bool {
        matches!(self.state, State::Streaming(_))
    }

    /// Whether the link has failed or halted, and has not recovered.
    pub fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    /// The time since this replica last had applied all that it had received; `None` if it never
    /// had.
    pub fn staleness(&self, now: Instant) -> Option<Duration> {
        self.fresh_at.map(|at| now.saturating_since(at))
    }
}
