//! One connection of a replica.

use super::echoes::Echoes;
use super::publications::Unsent;
use super::slot::SlotKey;
use super::{HANDSHAKE_TIMEOUT, HEARTBEAT, SourceConfig};
use crate::{Backlog, Share};
use bytes::{Bytes, BytesMut};
use kevy_proto::replication::{Capabilities, SnapshotDigest};
use kevy_proto::resp::{Decoder, Limits};
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::fmt;

/// Size limits for a replica's requests.
const REQUEST_LIMITS: Limits = Limits {
    bulk_bytes: 256,
    arguments: 64,
    inline_bytes: 4096,
    header_bytes: 64,
};

/// The id of a connection. The caller assigns it, and never reuses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

/// The protocol state of a replica's connection.
#[derive(Debug)]
pub(super) enum LinkState {
    /// The replica has not sent its handshake yet.
    Handshaking,
    /// The replica waits for a snapshot to begin.
    Waiting {
        /// Whether the full sync was announced to the replica.
        announced: bool,
    },
    /// A snapshot is being sent.
    Loading {
        /// The offset of the last entry that the snapshot includes.
        offset: u64,
        /// The digest of the bytes handed over so far.
        digest: Box<SnapshotDigest>,
    },
    /// The replica gets entries as they are written.
    Live,
    /// The connection is about to be closed, and its input is ignored.
    Closing,
}

/// Why a connection is to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// The handshake was refused. The error reply is queued for the replica.
    Refused,
    /// The replica violated the protocol.
    Protocol,
    /// The replica acknowledged what it was never sent.
    FalseAcknowledgement,
    /// The replica timed out.
    Silent,
    /// The same replica has connected again.
    Replaced,
    /// This node became or ceased to be a primary, so its replicas must repeat the handshake.
    HistoryChanged,
    /// The backlog overflowed during several full syncs in a row.
    SnapshotsOutrun,
    /// The caller could not make a snapshot.
    SnapshotFailed,
    /// There are too many connections.
    TooMany,
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Refused => "its handshake was refused; its own log says why",
            Self::Protocol => "it does not speak kevy's replication protocol",
            Self::FalseAcknowledgement => "it acknowledged entries that it was never sent",
            Self::Silent => "it timed out",
            Self::Replaced => "it has connected again",
            Self::HistoryChanged => "this node's role has changed",
            Self::SnapshotsOutrun => "the backlog overflowed during several full syncs in a row",
            Self::SnapshotFailed => "the snapshot for its full sync failed",
            Self::TooMany => "there are too many replica connections",
        })
    }
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Link {
    pub(super) peer: String,
    pub(super) state: LinkState,
    /// The shard whose port accepted the connection, if the node offers a stream of each shard's keys.
    pub(super) listener: Option<Share>,
    /// The shard whose keys the connection gets. `None` for all keys.
    pub(super) view: Option<Share>,
    /// The key of the replica's record, once its handshake has named it.
    pub(super) replica: Option<SlotKey>,
    /// The first entry that has not been handed to the connection.
    pub(super) next: u64,
    /// The offset of the last large entry that was handed to the connection.
    pub(super) last_large: u64,
    /// Entries from `next` on that the caller has read back from disk. The caller's read-ahead bounds them.
    pub(super) supplied: Backlog,
    pub(super) input: BytesMut,
    pub(super) decoder: Decoder,
    /// Output that has not been polled yet: a bounded batch of entries, one large entry, or snapshot chunks.
    pub(super) outgoing: VecDeque<Bytes>,
    pub(super) outgoing_bytes: usize,
    /// When the replica last said something.
    pub(super) heard_at: Instant,
    pub(super) heartbeat_at: Instant,
    /// A heartbeat must be sent. It is a flag, so that heartbeats do not pile up on a stalled connection.
    pub(super) is_heartbeat_due: bool,
    pub(super) snapshot_attempts: u32,
    /// The snapshot bytes sent. Set from the start of a full sync until the replica has caught up. The backlog may grow by this
    /// much more to keep the writes that the replica needs next.
    pub(super) synced_bytes: Option<usize>,
    /// Whether the replica has sent no acknowledgement since it fell too far behind for the backlog. It may be hung, so the
    /// backlog does not exceed its size limit for this replica's full sync.
    pub(super) is_suspect: bool,
    /// The number of heartbeat intervals since the connection last accepted bytes.
    pub(super) stalled_beats: u32,
    pub(super) capabilities: Capabilities,
    pub(super) publications: Unsent,
    /// The member list must be sent. A flag, so that updates do not pile up.
    pub(super) members_due: bool,
    pub(super) echoes: Echoes,
    /// The replica was last told that replies wait for its syncs.
    pub(super) is_asked_to_sync: bool,
    /// The commit point that the replica was last told.
    pub(super) committed: Option<u64>,
}

impl Link {
    pub(super) fn new(peer: String, now: Instant) -> Self {
        Self {
            peer,
            state: LinkState::Handshaking,
            listener: None,
            view: None,
            replica: None,
            next: 0,
            last_large: 0,
            supplied: Backlog::new(usize::MAX, 0),
            input: BytesMut::new(),
            decoder: Decoder::with_limits(REQUEST_LIMITS),
            outgoing: VecDeque::new(),
            outgoing_bytes: 0,
            heard_at: now,
            heartbeat_at: now + HEARTBEAT,
            is_heartbeat_due: false,
            snapshot_attempts: 0,
            synced_bytes: None,
            is_suspect: false,
            stalled_beats: 0,
            capabilities: Capabilities::default(),
            publications: Unsent::default(),
            members_due: false,
            echoes: Echoes::default(),
            is_asked_to_sync: false,
            committed: None,
        }
    }

    /// The replica's name, or nothing before its handshake.
    pub(super) fn name(&self) -> String {
        self.replica
            .as_ref()
            .map_or(String::new(), |key| key.name.clone())
    }

    pub(super) fn queue(&mut self, bytes: Bytes) {
        self.outgoing_bytes += bytes.len();
        self.outgoing.push_back(bytes);
    }

    /// Whether the replica follows the stream or is about to.
    pub(super) fn is_accepted(&self) -> bool {
        !matches!(self.state, LinkState::Handshaking | LinkState::Closing)
    }

    pub(super) fn schedule_heartbeat(&mut self, now: Instant) {
        if self.heartbeat_at <= now {
            self.heartbeat_at = now + HEARTBEAT;
            self.is_heartbeat_due = self.is_accepted();
            self.stalled_beats = self.stalled_beats.saturating_add(1);
        }
    }

    pub(super) fn is_silent(&self, now: Instant, config: &SourceConfig) -> bool {
        self.patience_ends(config) <= now
    }

    pub(super) fn deadline(&self, config: &SourceConfig) -> Instant {
        self.heartbeat_at.min(self.patience_ends(config))
    }

    fn patience_ends(&self, config: &SourceConfig) -> Instant {
        match self.state {
            LinkState::Handshaking => self.heard_at + HANDSHAKE_TIMEOUT,
            LinkState::Waiting { .. } | LinkState::Loading { .. } | LinkState::Live => {
                self.heard_at + config.link_timeout
            }
            // A link that is already closing needs no timeout.
            LinkState::Closing => Instant::from_nanos(u64::MAX),
        }
    }
}

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
