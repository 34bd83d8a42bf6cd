//! The primary's side of the stream.
//!
//! ```text
//!            handshake                        the snapshot's end
//! greeting ------------> waiting --> loading -------------------> live
//!     |                     ^           | entries after the snapshot's offset are gone
//!     | continues           +-----------+------------------------------+ it fell out of the backlog
//!     +--------------------------------------------------------------> live
//! ```
//!
//! Only the bytes that are being sent are copied for a replica, so a stalled replica costs no further memory. Once the
//! backlog has dropped its next entry, it gets a full sync.

mod echoes;
mod handshake;
mod link;
mod logged;
mod members;
mod publications;
mod slot;
mod snapshot;
mod transfer;
mod transmit;
mod view;

pub use link::{CloseReason, LinkId};
pub use logged::Logged;
pub use slot::{Acknowledgement, ReplicaStatus};
pub use snapshot::{MAX_SNAPSHOT_ATTEMPTS, NoSnapshot, SNAPSHOT_PENDING_BYTES};
pub use transfer::SnapshotTransfer;

use crate::Backlog;
use bytes::Bytes;
use kevy_proto::group::Addressee;
use kevy_proto::ids::ShardId;
use kevy_proto::replication::{Epoch, History, HistoryId, Members};
use kevy_proto::time::{Instant, UnixMillis};
use link::{Link, LinkState};
use slot::{Slot, SlotKey};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

/// How often a primary sends a heartbeat.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(1);
/// How long a connection may take to send its handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The configuration of the primary's side of a stream.
#[derive(Clone, Debug)]
pub struct SourceConfig {
    /// The primary's client port.
    pub port: Option<u16>,
    /// How many bytes of entries are kept in memory.
    pub backlog_bytes: usize,
    /// How long the name of a replica that went away is remembered (`reconnect_window_ms`).
    pub reconnect_window: Duration,
    /// A replica is disconnected after it has been silent for this long (`repl_timeout`).
    pub link_timeout: Duration,
    /// The maximum number of replicas, including disconnected ones that are still remembered.
    pub max_replicas: usize,
    /// The stream also carries the writes of other nodes, so echoes wait for [`Source::release_echoes`].
    pub holds_echoes: bool,
    /// An injected bug (feature `mutations`): handshakes compare only offsets.
    pub ignores_epochs: bool,
    /// Injected bug, for the simulator: a program that only reads the stream counts as a member.
    pub counts_readers: bool,
}

impl Default for SourceConfig {
    fn default() -> Self {
        Self {
            port: None,
            backlog_bytes: 256 << 20,
            reconnect_window: Duration::from_mins(1),
            link_timeout: Duration::from_mins(1),
            max_replicas: 64,
            holds_echoes: false,
            ignores_epochs: false,
            counts_readers: false,
        }
    }
}

/// An event for the caller to log, count or act on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceEvent {
    /// Send the remaining output of [`Source::poll_transmit`], then close the connection.
    Close {
        /// The connection to close.
        link: LinkId,
        /// Why it is closed.
        reason: CloseReason,
    },
    /// A replica was accepted.
    Attached {
        /// Its connection.
        link: LinkId,
        /// Its name.
        replica: String,
        /// The offset in its handshake.
        offset: u64,
        /// Whether the replica continues from there; else it gets a snapshot.
        continues: bool,
    },
    /// A replica has diverged: its entries after the common offset come from a primary that was deposed, or that lost
    /// them in a crash. They will be discarded.
    Forked {
        /// The replica's name.
        replica: String,
        /// The last common offset.
        common: u64,
        /// How many entries are discarded.
        discarded: u64,
    },
    /// A replica needs entries that are no longer kept, or that it cannot apply, and gets a snapshot.
    FellOut {
        /// The replica's name.
        replica: String,
        /// The number of entries that had not been sent to the replica.
        lag_entries: u64,
    },
    /// The backlog dropped entries that follow a snapshot while that was still being sent. The full sync must restart.
    SnapshotOutrun {
        /// The replica's connection.
        link: LinkId,
        /// The replica's name.
        replica: String,
    },
    /// A replica's acknowledged offset has advanced, so waiting clients should be checked again.
    Acknowledged,
    /// A replica's connection is gone.
    Detached {
        /// The replica's name.
        replica: String,
    },
}

impl SourceEvent {
    /// Whether the event should be logged as a warning.
    pub fn is_warning(&self) -> bool {
        match self {
            Self::Close { reason, .. } => {
                !matches!(reason, CloseReason::HistoryChanged | CloseReason::Replaced)
            }
            Self::Forked { .. } | Self::FellOut { .. } | Self::SnapshotOutrun { .. } => true,
            Self::Attached { .. } | Self::Acknowledged | Self::Detached { .. } => false,
        }
    }
}

impl fmt::Display for SourceEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Close { reason, .. } => write!(f, "Closing a replica's connection: {reason}"),
            Self::Attached {
                replica,
                offset,
                continues,
                ..
            } => {
                let how = if *continues {
                    "partial resync"
                } else {
                    "full sync"
                };
                write!(
                    f,
                    "Replica connected: {how} of {replica}, which is at offset {offset}"
                )
            }
            Self::Forked {
                replica,
                common,
                discarded,
            } => write!(
                f,
                "Replica {replica} has diverged after offset {common}, and discards {discarded} entries"
            ),
            Self::FellOut {
                replica,
                lag_entries,
            } => write!(
                f,
                "Replica {replica} is {lag_entries} entries behind, and the backlog cannot supply them; starting a full sync"
            ),
            Self::SnapshotOutrun { replica, .. } => write!(
                f,
                "The backlog overflowed during a full sync of {replica}, which starts again. Raise replication_buffer_size \
                 (embedded: with_embed_writer_backlog)"
            ),
            Self::Acknowledged => f.write_str("A replica acknowledged entries"),
            Self::Detached { replica } => write!(f, "Replica disconnected: {replica}"),
        }
    }
}

/// The primary's side of the stream. A replica has one too, so that it has a backlog after a promotion.
#[derive(Debug)]
pub struct Source {
    config: SourceConfig,
    history: History,
    backlog: Backlog,
    /// The older entries that the caller can read back from its log on disk.
    logged: Option<Logged>,
    role: Role,
    /// The last offset that may be sent.
    sendable: u64,
    /// The last offset that may be sent to members of the group, if that is further.
    sendable_to_members: u64,
    /// How many replicas must have synced a write before its reply.
    synced_replicas: usize,
    /// The commit point to tell the replicas.
    committed: Option<u64>,
    links: BTreeMap<LinkId, Link>,
    slots: BTreeMap<SlotKey, Slot>,
    /// The events that have not been polled. The number of links bounds them, since the caller drains them after each call.
    events: VecDeque<SourceEvent>,
    /// The member list for non-member replicas, if this node is a member of a group.
    members: Option<Members>,
    /// How many group members must have a write before non-member replicas count towards `min_replicas_to_write`.
    members_needed: usize,
    voters: Option<Vec<kevy_proto::election::NodeId>>,
    /// Who this node is, if it is a member and knows its group.
    identity: Option<Addressee>,
    sync_reserve_bytes: Option<usize>,
    /// The shard whose keys the last snapshot held, or `None` if it held all keys. Waiting full syncs are served round-robin,
    /// starting after this shard.
    last_snapshot_view: Option<ShardId>,
}

#[derive(Debug)]
enum Role {
    /// This node is a primary and accepts replicas.
    Leads,
    /// This node is a replica and refuses handshakes. It names its upstream if that is known.
    Follows { upstream: Option<String> },
    /// The state is frozen. Only the winner of this epoch's election is served, so that it can
    /// catch up.
    Sealed(Epoch),
}

impl Source {
    /// Creates a source for data at `last_offset` of `history`. It refuses replicas until [`Source::lead`] is called.
    pub fn new(config: SourceConfig, history: History, last_offset: u64) -> Self {
        Self {
            backlog: Backlog::new(config.backlog_bytes, last_offset),
            logged: None,
            config,
            history,
            role: Role::Follows { upstream: None },
            sendable: u64::MAX,
            sendable_to_members: 0,
            synced_replicas: 0,
            committed: None,
            links: BTreeMap::new(),
            slots: BTreeMap::new(),
            events: VecDeque::new(),
            members: None,
            members_needed: 0,
            voters: None,
            identity: None,
            sync_reserve_bytes: None,
            last_snapshot_view: None,
        }
    }

    /// Becomes a primary, and starts a new history branch at the current offset. `id` must be random,
    /// and `epoch` must not decrease. Connections are closed, so that every replica learns of the branch.
    pub fn lead(&mut self, id: HistoryId, epoch: Epoch) {
        self.history.fork(id, epoch, self.backlog.last_offset());
        self.role = Role::Leads;
        self.close_all(CloseReason::HistoryChanged);
    }

    /// Becomes a replica of `upstream`, and closes the connections of its own replicas.
    pub fn follow(&mut self, upstream: Option<String>) {
        self.role = Role::Follows { upstream };
        self.close_all(CloseReason::HistoryChanged);
    }

    /// Freezes the stream, so that the winner of the election in `epoch` can catch up from it.
    pub fn seal(&mut self, epoch: Epoch) {
        self.role = Role::Sealed(epoch);
        self.close_all(CloseReason::HistoryChanged);
    }

    /// Whether replicas are served: this node is a primary, or is frozen for an election winner to catch up from.
    pub fn serves(&self) -> bool {
        match self.role {
            Role::Leads | Role::Sealed(_) => true,
            Role::Follows { .. } => false,
        }
    }

    /// On a primary: the log has a new entry. Returns its offset.
    pub fn append(&mut self, payload: Bytes) -> u64 {
        let epoch = self.history.tip().map_or(Epoch(0), |tip| tip.epoch);
        self.push(epoch, payload)
    }

    /// On a replica: adds an applied entry to the backlog, for partial resyncs after a promotion. A gap in the offsets
    /// clears the backlog first.
    pub fn mirror(&mut self, offset: u64, epoch: Epoch, payload: Bytes) {
        if self.next_offset() != offset {
            self.backlog.clear(offset.saturating_sub(1));
            self.logged = None;
        }
        self.push(epoch, payload);
    }

    /// Takes a new history. Clears the backlog if the state was `replaced`, or if the backlog does
    /// not end at `last_offset`.
    pub fn adopt(&mut self, history: History, last_offset: u64, replaced: bool) {
        self.history = history;
        if replaced || last_offset != self.backlog.last_offset() {
            self.backlog.clear(last_offset);
            self.logged = None;
            self.close_all(CloseReason::HistoryChanged);
        }
    }

    fn push(&mut self, epoch: Epoch, payload: Bytes) -> u64 {
        let first_before = self.first_offset();
        self.reserve_for_syncs();
        let offset = self.backlog.push(epoch, payload);
        if self.first_offset() != first_before {
            self.drop_fallen();
        }
        offset
    }

    /// Holds back the entries after `offset`, because this node could still lose them in a crash. `u64::MAX` means no limit.
    pub fn set_sendable(&mut self, offset: u64) {
        self.sendable = offset;
    }

    /// Lets the members of the group have the entries up to `offset` before other replicas, so that their syncs overlap with this node's.
    /// If this node loses those entries, an election decides whether they stay.
    pub fn set_sendable_to_members(&mut self, offset: u64) {
        self.sendable_to_members = offset;
    }

    /// Sets how many replicas must have synced a write before its reply. Those that can count for it are asked to sync at once.
    pub fn set_synced_replicas(&mut self, count: usize) {
        self.synced_replicas = count;
    }

    /// Tells the replicas that no power loss and no election can undo the entries up to `offset`. That lasts until the role changes.
    pub fn set_committed(&mut self, offset: u64) {
        debug_assert!(offset <= self.last_offset());
        self.committed = Some(offset);
    }

    /// Changes the size limit of the in-memory backlog.
    pub fn set_backlog_bytes(&mut self, limit_bytes: usize) {
        self.backlog.set_limit_bytes(limit_bytes);
        self.drop_fallen();
    }

    /// Drops the entries from memory that are one to two `period`s old, since they may hold deleted values. Those that a connected
    /// replica still needs stay, or a full sync that takes longer would never end. Call this regularly.
    pub fn expire_backlog(&mut self, period: Duration, now: UnixMillis) {
        self.backlog.expire(period, now, self.sent_to_all());
    }

    /// Whether a connected replica needs entries that are no longer in memory, or may come to while it gets a snapshot.
    pub fn needs_log(&self) -> bool {
        let is_loading = |link: &Link| matches!(link.state, LinkState::Loading { .. });
        self.links.values().any(is_loading) || self.sent_to_all() < self.backlog.first_offset() - 1
    }

    /// The offset up to which no connected replica needs entries.
    fn sent_to_all(&self) -> u64 {
        let sent = self.links.values().filter_map(|link| match link.state {
            LinkState::Loading { offset, .. } => Some(offset),
            LinkState::Live => Some(link.next.saturating_sub(1)),
            LinkState::Handshaking | LinkState::Waiting { .. } | LinkState::Closing => None,
        });
        sent.min().unwrap_or(u64::MAX)
    }

    /// The next event. Events must be drained after each call of `handle_*`, `append`, `lead` and the like.
    pub fn poll_event(&mut self) -> Option<SourceEvent> {
        self.events.pop_front()
    }

    /// The offset that the next entry will have.
    pub fn next_offset(&self) -> u64 {
        self.backlog.last_offset() + 1
    }

    /// The offset of the last entry.
    pub fn last_offset(&self) -> u64 {
        self.backlog.last_offset()
    }

    /// The branches of the replication history up to the current state.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// The in-memory backlog.
    pub fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// The epoch that new entries are written in.
    pub(crate) fn epoch(&self) -> Epoch {
        self.history.tip().map_or(Epoch(0), |tip| tip.epoch)
    }

    /// When [`Source::handle_timeout`] wants to be called next.
    pub fn deadline(&self) -> Option<Instant> {
        let links = self.links.values().map(|link| link.deadline(&self.config));
        let gone = self.slots.values().filter_map(|slot| slot.gone_at);
        let slots = gone.map(|at| at + self.config.reconnect_window);
        links.chain(slots).min()
    }

    /// Sends due heartbeats, closes silent links, and forgets replicas that have been gone too
    /// long.
    pub fn handle_timeout(&mut self, now: Instant) {
        let mut silent = Vec::new();
        for (id, link) in &mut self.links {
            link.schedule_heartbeat(now);
            silent.extend(link.is_silent(now, &self.config).then_some(*id));
        }
        silent
            .into_iter()
            .for_each(|id| self.close(id, CloseReason::Silent));
        self.postpone_stalled_snapshots();
        self.reserve_for_syncs();
        self.drop_fallen();
        let window = self.config.reconnect_window;
        self.slots
            .retain(|_, slot| slot.gone_at.is_none_or(|at| now < at + window));
    }

    fn close_all(&mut self, reason: CloseReason) {
        self.committed = None;
        let ids: Vec<_> = self.links.keys().copied().collect();
        ids.into_iter().for_each(|id| self.close(id, reason));
    }

    fn close(&mut self, id: LinkId, reason: CloseReason) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        if !matches!(link.state, LinkState::Closing) {
            link.state = LinkState::Closing;
            self.events
                .push_back(SourceEvent::Close { link: id, reason });
        }
    }
}
