//! Runs replication on shard 0: connects the state machines of `kevy-replicate` to the log, the stores and the sockets.
//!
//! ```text
//! primary   commits -> log entry -+-> journal                  links: sockets <-> Source / Sink
//!                                 +-> Source -> links          install: a snapshot takes the place of the keys
//! replica   links -> Sink -> apply -> stores, journal, Source  role: what the other shards know of all this
//! ```
//!
//! On a primary every log entry is a stream entry, in the same order. A replica applies each stream entry and logs it
//! as one entry. So its offset can be recovered by counting entries from the last [`Position`] in the log.

mod apply;
mod asking;
mod backlog;
mod change;
mod client_port;
mod commit_point;
mod config;
mod cut_over;
mod dataset;
mod discarding;
mod discovery;
mod disk_room;
mod events;
mod full_sync;
mod health;
mod holding;
mod install;
mod links;
mod logging;
pub(crate) mod messages;
mod node;
mod pacing;
mod provenance;
mod publications;
mod redis;
mod refusal;
mod report;
mod requests;
mod role;
mod signature;
pub(crate) mod spool;
mod spool_file;
mod start;
mod steps;
mod target;
mod unloading;
mod upstream;
mod visibility;
mod waits;

pub use crate::base::ReplicationConfig;
pub(crate) use change::Fence;
pub(crate) use change::{ELECTED, Next};
pub(crate) use config::backlog_bytes;
pub use cut_over::is_half_loaded;
pub(crate) use events::Notice;
pub use full_sync::SENDING_FILE;
pub(crate) use links::Side;
pub use links::needs_fresh_address;
pub(crate) use provenance::is_promoted;
pub(crate) use redis::{RedisReport, RedisStep};
pub(crate) use refusal::{LOADING, NOREPLICAS};
pub use report::{ReplicationReport, ReportedRole};
pub use requests::RoleRequest;
pub use spool::SPOOL_FILE;
pub(crate) use target::address_of;
pub use upstream::Upstream;
pub(crate) use waits::{FollowerWait, Progress, Waits};
pub use waits::{ReplicaQuestion, Token};

use crate::base::Env;
use crate::clients::Clients;
use crate::durability::Log;
use crate::metrics::Metrics;
use crate::scripting::Scripts;
use crate::store::{Stores, StreamProgress};
pub(crate) use apply::Taken;
use asking::Question;
use config::new_source;
use dataset::{Integrity, Reads};
use discarding::SharedDiscards;
use discovery::Discovery;
pub(crate) use events::Event;
use full_sync::FullSync;
pub(crate) use install::IncomingKeys;
use install::Install;
use kevy_config::AppendFsync;
use kevy_proto::election::LogPosition;
use kevy_proto::replication::{Epoch, History, Position};
use kevy_proto::time::Instant;
use kevy_replicate::psync::Psync;
use kevy_replicate::{Acknowledgement, Incoming, Sink, Source};
use links::Links;
use logging::Marks;
use node::Node;
use parking_lot::Mutex;
use provenance::Provenance;
use publications::Relaying;
use redis::{Redis, SharedRedis};
pub(crate) use role::NodeRole;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use target::Target;

/// A large `RENAME` is logged in chunks at the pace of the slowest replica. Replicas acknowledge every second, and one
/// that is silent for this long is ignored.
const REPLICA_SILENCE: Duration = Duration::from_secs(5);

/// The replication state of the node.
#[derive(Debug)]
pub(crate) struct Replication {
    shared: Arc<SharedStreams>,
    source: Source,
    role: Role,
    /// Set while the node follows a Redis or a Valkey, either as a replica or as the elected primary of its group.
    redis: Option<Box<Redis>>,
    /// A snapshot that is arriving from the Redis.
    spool: spool::Spool,
    links: Links,
    disk: backlog::DiskBacklog,
    /// Whether some replica needs the results of commands such as `COPY` instead of the commands, as last reported to the stores.
    needs_values: bool,
    /// The stream offsets of the log positions that are not durable yet.
    marks: Marks,
    commit_point: commit_point::CommitPoint,
    pacing: pacing::Pacing,
    /// A snapshot on its way to replicas.
    full_sync: Option<Box<FullSync>>,
    unsent: full_sync::Unsent,
    /// A snapshot on its way from the primary.
    install: Option<Box<Install>>,
    /// The job that moves the old data files to a separate directory after a full sync.
    aside: Option<Box<kevy_log::AsideJob>>,
    /// Received entries that cannot be applied yet, because the stores are busy or the disk fails.
    pending: VecDeque<Incoming>,
    budget: apply::Budget,
    reads: Reads,
    integrity: Integrity,
    provenance: Provenance,
    /// The node is a member that started empty or with repaired files, and has not caught up since.
    is_incomplete: bool,
    /// The node is not ready until it has all that its primary had at this time: that of its start, or of the last `REPLICAOF`.
    must_reach: Option<Instant>,
    node: Node,
    /// The data files that are protected from deletion, so that a full sync can be rolled back to them.
    image: Option<kevy_log::ShardImage>,
    /// When the entries that could not be applied are tried again.
    apply_at: Option<Instant>,
    /// The log position that must be durable before the node takes the next step of a full sync.
    settling_at: Option<u64>,
    /// Why writes are refused during a role change. `None` at other times.
    fence: Option<Fence>,
    /// Writes wait during a change of primary, instead of being refused.
    hold: Option<holding::Hold>,
    /// During a `FAILOVER`: the replica that becomes primary once it has caught up.
    hands_over_to: Option<Target>,
    /// The node has stopped reading from the primary, and is applying the remaining entries.
    is_stopping: bool,
    /// The pending queries to other servers, at most one per subject.
    questions: Vec<Question>,
    /// The state of relaying pub/sub messages from a primary to its replicas.
    relaying: Relaying,
    /// The state with which non-member replicas find a group's primary.
    discovery: Discovery,
    events: Vec<Event>,
}

/// The replication state that all shards can read directly.
#[derive(Debug, Default)]
pub(crate) struct SharedStreams {
    role: role::SharedRole,
    pub(crate) redis: SharedRedis,
    pub(crate) discards: SharedDiscards,
    pub(crate) sync_memory: unloading::SyncMemory,
    /// The primary's address, if its `INFO` showed that it serves replication on its client port instead of a separate one.
    client_port: Mutex<Option<Upstream>>,
}

/// The lower-layer state that replication borrows for a call, and the election's catch-up progress.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) env: &'a mut Env,
    pub(crate) metrics: &'a mut Metrics,
    pub(crate) stores: &'a mut Stores,
    pub(crate) scripts: &'a mut Scripts,
    pub(crate) clients: &'a mut Clients,
    pub(crate) log: &'a mut Log,
    pub(crate) catch_up: CatchUp,
}

/// An election winner's progress in fetching missing entries from its voters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CatchUp {
    /// The member has everything that it began to fetch since its election.
    pub(crate) has_fetched_all: bool,
}

/// The node's role.
#[derive(Debug)]
enum Role {
    /// The node accepts writes from its own clients.
    Primary,
    /// The node follows a primary.
    Replica(Box<Following>),
}

/// The state of a replica.
#[derive(Debug)]
struct Following {
    sink: Sink,
    /// The primary. `None` while no primary is elected.
    upstream: Option<Upstream>,
    /// The port in `upstream` is the primary's client port.
    is_client_port: bool,
}

impl Following {
    fn of_kevy(sink: Sink, upstream: Option<Upstream>) -> Box<Self> {
        Box::new(Self {
            sink,
            upstream,
            is_client_port: false,
        })
    }
}

impl Replication {
    /// The state of a primary at `offset` of `history`.
    fn new(
        cx: &mut Context<'_>,
        shared: Arc<SharedStreams>,
        history: History,
        offset: u64,
        provenance: Provenance,
    ) -> Self {
        cx.log.begin_streaming();
        cx.log.set_stream_offset(offset);
        Self {
            shared,
            relaying: Relaying::default(),
            discovery: Discovery::default(),
            events: Vec::new(),
            source: new_source(cx.env, history, offset),
            role: Role::Primary,
            redis: None,
            spool: spool::Spool::default(),
            links: Links::default(),
            disk: backlog::DiskBacklog::default(),
            needs_values: false,
            marks: Marks::default(),
            commit_point: commit_point::CommitPoint::default(),
            pacing: pacing::Pacing::default(),
            full_sync: None,
            unsent: full_sync::Unsent::default(),
            install: None,
            aside: None,
            pending: VecDeque::new(),
            budget: apply::Budget::default(),
            reads: Reads::Served,
            integrity: Integrity::Intact,
            provenance,
            is_incomplete: false,
            must_reach: Some(Instant::default()),
            node: Node::default(),
            image: None,
            apply_at: None,
            settling_at: None,
            fence: None,
            hold: None,
            hands_over_to: None,
            is_stopping: false,
            questions: Vec::new(),
        }
    }

    /// The state machine that receives the primary's stream. `None` on a primary.
    fn sink(&self) -> Option<&Sink> {
        match &self.role {
            Role::Primary => None,
            Role::Replica(following) => Some(&following.sink),
        }
    }

    fn sink_mut(&mut self) -> Option<&mut Sink> {
        match &mut self.role {
            Role::Primary => None,
            Role::Replica(following) => Some(&mut following.sink),
        }
    }

    pub(crate) fn is_replica(&self) -> bool {
        matches!(self.role, Role::Replica(_))
    }

    /// The state's replication position; unknown while it may be inconsistent.
    pub(crate) fn position(&self) -> Option<Position> {
        let applied = || Position {
            history: self.source.history().clone(),
            offset: self.source.last_offset(),
        };
        match &self.role {
            Role::Primary => Some(applied()),
            Role::Replica(_)
                if self.reads.allows_replacement() || self.integrity.has_diverged() =>
            {
                None
            }
            // The sink has no position while it asks for a full sync. The old keys are intact until the snapshot replaces them, so report
            // their position.
            Role::Replica(following) => following.sink.position().cloned().or_else(|| {
                Some(if self.source.history().is_unknown() {
                    Position::empty()
                } else {
                    applied()
                })
            }),
        }
    }

    /// The primary that this node follows.
    pub(crate) fn upstream(&self) -> Option<&Upstream> {
        match &self.role {
            Role::Primary => None,
            Role::Replica(following) => following.upstream.as_ref(),
        }
    }

    pub(crate) fn history(&self) -> &History {
        self.source.history()
    }

    /// The offset of the last entry in the stream.
    pub(crate) fn last_offset(&self) -> u64 {
        self.source.last_offset()
    }

    /// The last entry that at least `replicas` replicas have. Under `always` they must have synced it, so that a power loss cannot undo an
    /// acknowledged write.
    pub(crate) fn acknowledged_offset(&self, env: &Env, replicas: usize) -> u64 {
        let required = match env.settings().persistence.appendfsync {
            None => Acknowledgement::SyncedOnRequest,
            Some(AppendFsync::Always) => Acknowledgement::Synced,
            Some(AppendFsync::Everysec | AppendFsync::No) => Acknowledgement::Logged,
        };
        self.source.acknowledged_offset(replicas, required)
    }

    /// The election epoch and the offset of this node's last entry.
    pub(crate) fn shard_position(&self) -> LogPosition {
        let offset = self.source.last_offset();
        let branch = self.source.history().branch_of_entry(offset);
        let branch = branch.filter(|branch| !branch.id.is_outside_group());
        LogPosition {
            epoch: branch.map_or(Epoch(0), |branch| branch.epoch),
            offset,
        }
    }

    /// Whether a snapshot is being sent to a replica or received from the primary, or the keys have made room for one.
    pub(crate) fn uses_snapshot(&self) -> bool {
        self.full_sync.is_some() || self.install.is_some() || self.integrity.is_unloaded()
    }

    /// Applies the settings that `CONFIG SET` can change.
    pub(crate) fn apply_settings(&mut self, env: &Env) {
        if self.keeps_backlog() {
            self.source.set_backlog_bytes(backlog::tail_bytes(env));
        }
        if let Some(sink) = self.sink_mut() {
            sink.set_staleness_bound(config::staleness_bound(env));
            sink.set_announced(env.settings().announced_address());
        }
    }

    /// Passes the time and the log's progress to the replication state machines. Called once per event-loop iteration. `has_waits` means
    /// that a client is in `WAIT`.
    pub(crate) fn handle_time(&mut self, cx: &mut Context<'_>, has_waits: bool) {
        let now = cx.env.now().monotonic;
        if self.source.deadline().is_some_and(|at| at <= now) {
            self.source.handle_timeout(now);
        }
        if self.links.declined_until.is_some_and(|at| at <= now) {
            self.wait_for_disk_room(cx.env);
        }
        if let Some(sink) = self.sink_mut()
            && sink.deadline().is_some_and(|at| at <= now)
        {
            sink.handle_timeout(now);
        }
        self.note_durable_offsets(cx, has_waits);
        self.trim_backlog(cx.env, cx.log);
        let progress = StreamProgress {
            last: self.source.last_offset(),
            slowest: self.source.slowest_offset(now, REPLICA_SILENCE),
        };
        cx.stores.watermark().publish_stream(progress);
        self.tell_settled(cx);
        self.advance_node(cx);
    }

    /// Completes the role-change steps whose conditions are now met, and ends a change that has timed out.
    pub(crate) fn finish_waits(&mut self, env: &mut Env) {
        self.tell_handed_over(env);
        self.tell_stopped();
        self.end_overdue_change(env);
    }

    /// When the next event-loop iteration is due at the latest.
    pub(crate) fn deadline(&self, env: &Env) -> Option<Instant> {
        Instant::earliest(&[
            (self.budget.is_behind || self.is_backlog_read_due(env)).then_some(env.now().monotonic),
            self.full_sync_deadline(env),
            self.apply_at,
            self.pacing.deadline(),
            self.commit_point.deadline(),
            self.change_deadline(),
            self.finder_deadline(),
            self.source.deadline(),
            self.sink().and_then(Sink::deadline),
            self.psync().and_then(Psync::deadline),
            self.field_lookup_deadline(),
            self.refetch_deadline(),
            self.has_snapshot_to_spool().then_some(env.now().monotonic),
        ])
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self, env: &Env) {
        assert_eq!(env.id().0, 0);
        assert!(
            self.events.is_empty(),
            "events are taken in the turn that made them"
        );
        assert!(self.pending.iter().is_sorted_by_key(|entry| entry.offset));
        if !self.is_replica() {
            assert!(
                self.pending.is_empty() && self.install.is_none(),
                "a primary applies nothing"
            );
        }
    }
}
