//! Replicates from a Redis or a Valkey. Shard 0 owns the connection, and `exec/upstream` applies the received commands to all stores.
//!
//! The node is a replica whose kevy-protocol sink is stopped. It logs the applied commands as a primary logs client
//! writes, in a new history for each snapshot. A snapshot is loaded only once it is completely in the `spool` and reads
//! have stopped, so a restart can roll it back (`visibility`).
//!
//! An elected primary stays primary. The applied commands count as its own writes and are replicated to its group, but
//! client writes are refused.

mod documents;
mod fields;
mod group;
mod refetch;
mod unsynced;
mod work;

use super::backlog::tail_bytes;
use super::config::new_sink;
use super::dataset::Integrity;
use super::events::Event;
use super::messages::NodeMessage;
use super::upstream::Upstream;
use super::{Context, Following, Replication, Role};
use crate::base::Env;
use crate::store::{Dependencies, Stores};
use bytes::BytesMut;
use group::Load;
use kevy_config::credentials::Credentials;
use kevy_config::replication::{CLIENT_PORT_SCHEME, OFFSET_FROM_PORT};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::{Epoch, History, HistoryId};
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use kevy_replicate::psync::{Login, Psync, Status};
use kevy_replicate::{LinkId, SinkStatus};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;

/// A step in following a Redis, taken after all queued messages.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RedisStep {
    /// Follow the server in `SharedRedis::target`. With `anew`, a full sync must replace the local data.
    Follow { anew: bool },
    /// The Redis's snapshot is loaded, and begins the history with this id.
    Loaded(HistoryId),
    /// The Redis has accepted a partial resync. It may be another process than before.
    Continued,
    /// The Redis has lost the data, so this replica keeps its copy.
    Refused,
    /// An elected primary records the state of its link in the history.
    RecordLink,
    /// An elected primary stops following the Redis.
    Leave,
}

/// The state of the link to a Redis that all shards can read.
#[derive(Debug, Default)]
pub(crate) struct SharedRedis {
    target: Mutex<Option<Upstream>>,
    /// The addresses of Redis servers that the group may follow; at most one for each member.
    known: Mutex<Vec<Upstream>>,
    /// The link's state as shard 0 last published it.
    report: Mutex<Option<RedisReport>>,
}

/// The status of the link to the Redis, for `INFO`.
#[derive(Clone, Debug)]
pub(crate) struct RedisReport {
    pub(crate) status: Status,
    /// The keys loaded from the last snapshot.
    pub(crate) loaded_keys: u64,
    /// How many commands since the last snapshot may have given a different result than on the Redis.
    pub(crate) ambiguous_commands: u64,
    /// How many JSON documents are waiting to be fetched from the Redis.
    pub(crate) pending_documents: usize,
}

impl SharedRedis {
    pub(crate) fn report(&self) -> Option<RedisReport> {
        self.report.lock().clone()
    }
}

/// The state of following a Redis.
#[derive(Debug)]
pub(super) struct Redis {
    /// The address of the Redis primary's client port.
    upstream: Upstream,
    /// The replica's side of the Redis `PSYNC` protocol.
    psync: Option<Box<Psync>>,
    loaded_keys: u64,
    ambiguous_commands: u64,
    /// The applied groups of commands that are not logged yet, each with the Redis offset after it.
    unlogged: VecDeque<(Option<u64>, Dependencies)>,
    /// A replicated TTL change for a hash field is deferred until the Redis confirms that the field exists. A promotion waits for it.
    has_deferred_work: bool,
    field_lookup: Option<fields::Lookup>,
    refetch: refetch::Refetch,
    /// The link was up when it was last told to stop.
    was_streaming: bool,
    /// On an elected primary: the progress of loading the last snapshot.
    load: Load,
}

impl Redis {
    fn note_logged(&mut self, stores: &Stores) {
        let is_logged = |(_, last)| stores.watermark().poll(last, ShardId(0));
        while let Some((offset, _)) = self
            .unlogged
            .pop_front_if(|(_, commits)| commits.commit_groups().is_none_or(is_logged))
        {
            if let (Some(offset), Some(psync)) = (offset, &mut self.psync) {
                psync.logged(offset);
            }
        }
    }

    fn new(env: &mut Env, upstream: Upstream, is_identified: bool) -> Self {
        let rng = Rng::from_seed(env.rng().next_u64());
        let psync = Some(Box::new(Psync::new(
            is_identified,
            rng,
            env.now().monotonic,
        )));
        Self {
            upstream,
            psync,
            loaded_keys: 0,
            ambiguous_commands: 0,
            unlogged: VecDeque::new(),
            has_deferred_work: false,
            field_lookup: None,
            refetch: refetch::Refetch::default(),
            was_streaming: false,
            load: Load::Whole,
        }
    }

    pub(super) fn psync_mut(&mut self) -> Option<&mut Psync> {
        self.psync.as_deref_mut()
    }
}

/// Parses an `upstream` setting of the form `redis://host:port`, which names a client port.
pub(super) fn by_client_port(setting: &str) -> Option<Upstream> {
    Upstream::parse(setting.strip_prefix(CLIENT_PORT_SCHEME)?)
}

impl Replication {
    pub(super) fn following(&self) -> Option<&Following> {
        match &self.role {
            Role::Primary => None,
            Role::Replica(following) => Some(following),
        }
    }

    pub(super) fn psync(&self) -> Option<&Psync> {
        self.redis.as_ref()?.psync.as_deref()
    }

    pub(super) fn psync_mut(&mut self) -> Option<&mut Psync> {
        self.redis.as_mut()?.psync_mut()
    }

    /// The time since this replica was last known to be up to date.
    pub(super) fn staleness(&self, now: Instant) -> Option<Duration> {
        match (&self.redis, self.psync()) {
            (None, _) => self.sink()?.staleness(now),
            (Some(_), Some(psync)) => psync.staleness(now),
            (Some(_), None) => Some(Duration::ZERO),
        }
    }

    /// Whether this node follows a Redis, or a server that has not yet been identified as a Redis or a kevy.
    #[inline]
    pub(crate) fn follows_redis(&self) -> bool {
        self.redis.is_some()
    }

    pub(crate) fn redis_upstream(&self) -> Option<&Upstream> {
        Some(&self.redis.as_ref()?.upstream)
    }

    /// Whether this node already follows this Redis and the link waits for no operator, so that `REPLICAOF` has nothing to do.
    pub(super) fn follows_redis_at(&self, host: &str, port: u16) -> bool {
        let is_it = |upstream: &Upstream| upstream.host == host && upstream.port_base == port;
        self.psync()
            .is_some_and(|psync| !psync.is_halted() && !psync.keeps_copy())
            && self.redis_upstream().is_some_and(is_it)
    }

    /// On shard 0: whether replication from the Redis has halted, for example at a command or data type that kevy does not support.
    pub(crate) fn has_halted_link(&self) -> bool {
        self.psync().is_some_and(Psync::is_halted)
    }

    /// On shard 0: whether a snapshot is replacing the keys, or has replaced only some.
    pub(super) fn lacks_redis_snapshot(&self) -> bool {
        self.redis.as_ref().is_some_and(|redis| {
            self.spool.is_whole()
                || !matches!(redis.load, Load::Whole | Load::Inherited)
                || !self.is_consistent()
        })
    }

    /// Why an elected primary may not start to follow a Redis. A group does not preserve the data that the sync
    /// replaces, so it must be empty.
    pub(crate) fn refusal_to_follow(&self, cx: &mut Context<'_>) -> Option<&'static str> {
        if !cx.env.elects() || self.is_replica() || self.follows_redis() {
            return None;
        }
        cx.stores.release();
        let has_data = !cx.stores.are_empty() || !cx.scripts.library_effects().is_empty();
        has_data.then_some(
            "following a Redis would replace the group's keys and functions, so remove them first with FLUSHALL and FUNCTION FLUSH",
        )
    }

    /// The `upstream` setting with which a new process follows the same server.
    pub(crate) fn upstream_setting(&self) -> Option<String> {
        let is_client_port = self.follows_redis() || self.following()?.is_client_port;
        let scheme = is_client_port.then_some(CLIENT_PORT_SCHEME);
        Some(format!("{}{}", scheme.unwrap_or(""), self.upstream()?))
    }

    /// At startup: follows the Redis or kevy whose client port is `upstream`. The replication position is kept in case it is a kevy.
    pub(super) fn start_by_client_port(&mut self, env: &mut Env, upstream: Upstream) {
        let usual = upstream.port_base.checked_add(OFFSET_FROM_PORT);
        let usual = usual.map(|port_base| Upstream {
            port_base,
            ..upstream.clone()
        });
        self.restart_discovery(env, usual.as_ref());
        self.recall_members(env);
        self.enter_redis(env, upstream, false);
    }

    /// Starts to follow a Redis, once the node has stopped following (if `followed`) or writing.
    pub(super) fn begin_following_redis(&mut self, upstream: Upstream, followed: bool) {
        let anew = followed && !self.node.serves_consistent_state();
        self.node.restart(anew);
        self.begin_last_step();
        tracing::info!("Following the Redis or Valkey at {upstream}");
        *self.shared.redis.target.lock() = Some(upstream);
        self.events.push(Event::Redis(RedisStep::Follow { anew }));
    }

    /// Runs a queued step of the Redis link. All commits must be in the log.
    pub(crate) fn take_redis_step(&mut self, cx: &mut Context<'_>, step: RedisStep) {
        match step {
            RedisStep::Follow { anew } => self.follow_redis(cx, anew),
            RedisStep::Loaded(branch) => self.begin_history(cx.env, branch),
            RedisStep::Continued if self.follows_redis() && self.is_replica() => {
                self.note_copy(cx.env.elects());
                self.log_position(cx.env, cx.log);
            }
            RedisStep::Continued => {}
            RedisStep::Refused => self.note_refusal(cx),
            RedisStep::RecordLink => self.record_link(cx),
            RedisStep::Leave => {
                self.leave_redis(cx.env);
                self.hold_for_replicas(cx.env);
                self.events.push(Event::AdmissionChanged);
                self.tell_node(NodeMessage::Begun);
            }
        }
    }

    fn follow_redis(&mut self, cx: &mut Context<'_>, anew: bool) {
        let Some(upstream) = self.shared.redis.target.lock().clone() else {
            return;
        };
        if !cx.env.elects() {
            self.abandon_full_sync();
            self.restart_discovery(cx.env, None);
            self.note_chosen_primary(cx);
        }
        // When switching from one Redis to another, keep the `PSYNC` state, because the new server may accept a partial resync from the
        // same offset.
        if let Some(psync) = self.psync_mut() {
            psync.restart(anew, cx.env.now().monotonic);
            self.retry_refetch(cx.env);
        }
        self.enter_redis(cx.env, upstream, true);
        if cx.env.elects() {
            self.log_link(cx);
        }
        if anew {
            self.hide_partial_sync();
        }
        self.events.push(Event::AdmissionChanged);
        self.events.push(Event::Demoted);
        self.tell_node(NodeMessage::Begun);
    }

    pub(super) fn enter_redis(&mut self, env: &mut Env, upstream: Upstream, is_identified: bool) {
        self.fence = None;
        if !self.follows_redis() {
            self.drop_upstream_links(env);
        }
        if !env.elects() {
            self.stop_streams(env, &upstream);
        }
        match &mut self.redis {
            Some(redis) => redis.upstream = upstream,
            None => self.redis = Some(Box::new(Redis::new(env, upstream, is_identified))),
        }
        if let Some(psync) = self.psync_mut() {
            psync.set_group(env.followed().group);
        }
    }

    /// Makes this node a replica, and stops kevy's own replication protocol in both directions.
    fn stop_streams(&mut self, env: &mut Env, upstream: &Upstream) {
        self.source.follow(Some(upstream.to_string()));
        // No backlog is needed, since this node can have no replicas until it is promoted.
        self.source.set_backlog_bytes(0);
        if let (Role::Replica(following), Some(_)) = (&mut self.role, &self.redis) {
            following.upstream = Some(upstream.clone());
            return;
        }
        let position = match self.sink() {
            Some(sink) => sink.position().cloned(),
            None => self.position(),
        };
        let mut sink = new_sink(env, position);
        sink.stop();
        sink.withhold_acks(!self.reads.are_served());
        self.role = Role::Replica(Following::of_kevy(sink, Some(upstream.clone())));
    }

    /// Begins a new history for keys that were loaded from a Redis.
    fn begin_history(&mut self, env: &mut Env, branch: HistoryId) {
        let mut history = History::unknown();
        history.fork(branch, Epoch(0), 1);
        self.source.adopt(history, 1, true);
        self.restart_marks(1);
        if let Some(sink) = self.sink_mut() {
            *sink = new_sink(env, None);
            sink.stop();
        }
        self.note_copy(env.elects());
        self.integrity = Integrity::Intact;
        self.node.end_sync();
    }

    /// Ends the link to the Redis, if any, because this node is about to become primary or to follow a kevy.
    pub(super) fn leave_redis(&mut self, env: &mut Env) {
        let Some(redis) = self.redis.take() else {
            return;
        };
        self.drop_upstream_links(env);
        self.source.set_backlog_bytes(tail_bytes(env));
        if let Some(psync) = redis.psync {
            *self.shared.redis.report.lock() = None;
            if !self.spool.is_idle() {
                self.spool.clear();
            }
            let status = psync.status(env.now().monotonic);
            let was_down =
                status.error.is_some() || psync.is_identified() && status.position.is_none();
            if env.elects() && !psync.is_at_rest() {
                tracing::info!(
                    "This member is primary no longer, and the next one follows {}",
                    redis.upstream
                );
            } else if psync.is_halted() {
                tracing::warn!("The link had stopped: the primary's later writes are not here");
            } else if was_down {
                tracing::warn!("The link was down: the primary may have writes that are not here");
            }
        }
    }

    /// Starts the handshake on a new connection to the Redis. Returns false if the connection is not expected.
    pub(super) fn redis_connected(&mut self, env: &Env, link: LinkId) -> bool {
        let credentials = env.settings().replication.credentials.clone();
        let (origin, refused) = (self.provenance.origin(), self.provenance.refused());
        let Some(psync) = self.psync_mut().filter(|psync| psync.awaits(link)) else {
            return false;
        };
        if !env.elects() {
            psync.protect(origin, refused);
        }
        let login = login(env, &credentials);
        psync.handle_connected(&login, env.now().monotonic);
        true
    }

    /// The status of the Redis link. Also publishes, to all shards, the details that [`SinkStatus`] has no fields for.
    pub(super) fn redis_status(&self, env: &Env) -> Option<SinkStatus> {
        let redis = self.redis.as_ref()?;
        let status = redis
            .psync
            .as_ref()
            .map(|it| it.status(env.now().monotonic));
        let state = match status.as_ref().map_or("connected", |status| status.state) {
            "connected" if !self.reads.are_served() && status.is_some() => "sync",
            state => state,
        };
        let mut link = SinkStatus {
            state,
            up: state == "connected" && self.reads.are_served(),
            syncing: state == "sync",
            ..SinkStatus::default()
        };
        if let Some(status) = status {
            link.last_io = status.last_io;
            link.offset = status.position.as_ref().map_or(0, |it| it.bytes);
            *self.shared.redis.report.lock() = Some(RedisReport {
                status,
                loaded_keys: redis.loaded_keys,
                ambiguous_commands: redis.ambiguous_commands,
                pending_documents: redis.refetch.suspects().len(),
            });
        }
        Some(link)
    }
}

fn login<'a>(env: &'a Env, credentials: &'a Credentials) -> Login<'a> {
    let (host, port) = env.settings().announced_address();
    Login {
        user: credentials.user(),
        password: credentials.password(),
        host,
        port,
    }
}

/// The `AUTH` request that starts a query to the Redis. It is empty without a password.
fn auth_request(env: &Env) -> BytesMut {
    let credentials = env.settings().replication.credentials.clone();
    BytesMut::from(&login(env, &credentials).auth_request().unwrap_or_default()[..])
}
