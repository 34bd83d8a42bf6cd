//! Following a Redis or a Valkey. Shard 0 has the one link, and `exec/upstream` applies what comes over it to all stores.
//!
//! The node is a replica whose sinks are stopped. Its shards log what is applied as a primary logs its clients' writes, in a history
//! of their own that begins with each snapshot. A snapshot is loaded while nothing is shown, so a restart rolls it back (`visibility`).

use super::change::{Next, Step};
use super::config::{backlog_bytes, new_sink};
use super::discarding::redis_branch;
use super::events::Event;
use super::node::NodeMessage;
use super::upstream::Upstream;
use super::{Context, Following, Replication, Role};
use crate::base::Env;
use crate::store::{Dependencies, Stores};
use kevy_config::replication::{CLIENT_PORT_SCHEME, OFFSET_FROM_PORT};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::{Epoch, History, HistoryId};
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use kevy_replicate::psync::{Effect, Login, Psync, Status, Work};
use kevy_replicate::{LinkId, SinkStatus};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;

/// How many units wait for the logs one by one. Later ones join the last.
const UNLOGGED_UNITS: usize = 64;

/// What shard 0 tells all shards.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RedisStep {
    /// Follow the server that the shared state names. If `anew`, what is here is to be replaced.
    Follow { anew: bool },
    /// Its snapshot is loaded, and begins this history.
    Loaded(HistoryId),
}

/// What all shards know of the link.
#[derive(Debug, Default)]
pub(crate) struct SharedRedis {
    target: Mutex<Option<Upstream>>,
    /// As of shard 0's last report.
    report: Mutex<Option<RedisReport>>,
}

/// What `INFO` tells of the link.
#[derive(Clone, Debug)]
pub(crate) struct RedisReport {
    pub(crate) status: Status,
    /// Of the last snapshot.
    pub(crate) loaded_keys: u64,
}

impl SharedRedis {
    pub(crate) fn report(&self) -> Option<RedisReport> {
        self.report.lock().clone()
    }
}

/// A shard's part. The port of its [`Upstream`] is that of the primary's clients.
#[derive(Debug, Default)]
pub(super) struct Redis {
    /// On shard 0.
    psync: Option<Box<Psync>>,
    loaded_keys: u64,
    /// Units whose commits are not in all logs, each with the offset behind it.
    unlogged: VecDeque<(Option<u64>, Dependencies)>,
}

impl Redis {
    fn note_logged(&mut self, stores: &Stores) {
        let is_logged = |(id, _, last)| stores.watermark(id).poll(last, ShardId(0));
        while let Some((offset, _)) = self
            .unlogged
            .pop_front_if(|(_, commits)| commits.iter().all(is_logged))
        {
            if let (Some(offset), Some(psync)) = (offset, &mut self.psync) {
                psync.logged(offset);
            }
        }
    }

    fn new(env: &mut Env, is_identified: bool) -> Self {
        let psync = (env.id() == ShardId(0)).then(|| {
            let rng = Rng::from_seed(env.rng().next_u64());
            Box::new(Psync::new(is_identified, rng, env.now().monotonic))
        });
        Self {
            psync,
            loaded_keys: 0,
            unlogged: VecDeque::new(),
        }
    }
}

impl Following {
    pub(super) fn psync(&self) -> Option<&Psync> {
        self.redis.as_ref()?.psync.as_deref()
    }

    pub(super) fn psync_mut(&mut self) -> Option<&mut Psync> {
        self.redis.as_mut()?.psync.as_deref_mut()
    }

    /// For how long this shard cannot show that it has everything.
    pub(super) fn staleness(&self, now: Instant) -> Option<Duration> {
        match (&self.redis, self.psync()) {
            (None, _) => self.sink.staleness(now),
            (Some(_), Some(psync)) => psync.staleness(now),
            (Some(_), None) => Some(Duration::ZERO),
        }
    }
}

/// The server that an `upstream` setting names by the port of its clients.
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

    fn following_mut(&mut self) -> Option<&mut Following> {
        match &mut self.role {
            Role::Primary => None,
            Role::Replica(following) => Some(following),
        }
    }

    pub(super) fn psync(&self) -> Option<&Psync> {
        self.following()?.psync()
    }

    pub(super) fn psync_mut(&mut self) -> Option<&mut Psync> {
        self.following_mut()?.psync_mut()
    }

    /// Whether this node follows a Redis, or a server that may turn out to be one.
    pub(crate) fn follows_redis(&self) -> bool {
        self.following().is_some_and(|it| it.redis.is_some())
    }

    /// Whether the link to this server is at work, so that `REPLICAOF` has nothing to do.
    pub(super) fn follows_redis_at(&self, host: &str, port: u16) -> bool {
        let is_it = |upstream: &Upstream| upstream.host == host && upstream.port_base == port;
        self.psync().is_some_and(|psync| !psync.is_halted()) && self.upstream().is_some_and(is_it)
    }

    /// On shard 0: whether a snapshot is on its way, or only a part of one is here.
    pub(super) fn lacks_redis_snapshot(&self, env: &Env) -> bool {
        let is_syncing = |psync: &Psync| psync.status(env.now().monotonic).state == "sync";
        self.psync()
            .is_some_and(|psync| is_syncing(psync) || !self.is_consistent())
    }

    /// The `upstream` setting with which a new process follows the same server.
    pub(crate) fn upstream_setting(&self) -> Option<String> {
        let scheme = self.follows_redis().then_some(CLIENT_PORT_SCHEME);
        Some(format!("{}{}", scheme.unwrap_or(""), self.upstream()?))
    }

    /// At the start: follows whatever serves clients at `upstream`. If that is a kevy, the position is kept for it.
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

    /// On shard 0: all shards have stopped to write, or to follow if the node `followed`.
    pub(super) fn begin_following_redis(&mut self, env: &Env, upstream: Upstream, followed: bool) {
        let Some(node) = self.node.as_deref_mut() else {
            return;
        };
        let anew = followed && !node.is_sound_once_stopped();
        node.restart(env.shards(), anew);
        if let Some(change) = &mut node.change {
            let left = env.shards();
            (change.step, change.until) = (Step::Beginning { left }, None);
        }
        tracing::info!("Following the Redis or Valkey at {upstream}");
        *self.shared.redis.target.lock() = Some(upstream);
        self.events.push(Event::Redis(RedisStep::Follow { anew }));
    }

    /// This shard's store is latched, with all of its commits in the log.
    pub(crate) fn take_redis_step(&mut self, cx: &mut Context<'_>, step: RedisStep) {
        match step {
            RedisStep::Follow { anew } => self.follow_redis(cx, anew),
            RedisStep::Loaded(branch) => self.begin_history(cx.env, branch),
        }
    }

    fn follow_redis(&mut self, cx: &mut Context<'_>, anew: bool) {
        let Some(upstream) = self.shared.redis.target.lock().clone() else {
            return;
        };
        self.abandon_full_sync(cx.stores);
        self.restart_discovery(cx.env, None);
        // Another Redis may continue the stream of the last one.
        if let Some(psync) = self.psync_mut() {
            psync.restart(anew, cx.env.now().monotonic);
        }
        self.enter_redis(cx.env, upstream, true);
        if anew {
            self.hide_partial_sync();
        }
        self.events.push(Event::AdmissionChanged);
        self.events.push(Event::Demoted);
        self.tell_node(NodeMessage::Begun);
    }

    fn enter_redis(&mut self, env: &mut Env, upstream: Upstream, is_identified: bool) {
        self.fence = None;
        self.source.follow(Some(upstream.to_string()));
        // No replica can ask for entries before the cut-over.
        self.source.set_backlog_bytes(0);
        if !self.follows_redis() {
            self.drop_upstream_links(env);
            let position = match self.sink() {
                Some(sink) => sink.position().cloned(),
                None => self.position(),
            };
            let mut sink = new_sink(env, position);
            sink.stop();
            sink.withhold_acks(!self.is_shown);
            self.role = Role::Replica(Box::new(Following {
                sink,
                upstream: None,
                redis: Some(Redis::new(env, is_identified)),
            }));
        }
        if let Some(following) = self.following_mut() {
            following.upstream = Some(upstream);
        }
        if let Some(psync) = self.psync_mut() {
            psync.set_group(env.followed().group);
        }
    }

    /// What is here continues no history of a kevy.
    fn begin_history(&mut self, env: &mut Env, branch: HistoryId) {
        let mut history = History::unknown();
        history.fork(branch, Epoch(0), 1);
        self.source.adopt(history, 1, true);
        self.restart_marks(1);
        if let Some(sink) = self.sink_mut() {
            *sink = new_sink(env, None);
            sink.stop();
        }
        (self.is_partially_synced, self.is_diverged) = (false, false);
        self.tell_node(NodeMessage::SyncEnded);
    }

    /// Ends the link, if there is one: this shard is about to lead, or to follow a kevy.
    pub(super) fn leave_redis(&mut self, env: &mut Env) {
        let Some(redis) = self.following_mut().and_then(|it| it.redis.take()) else {
            return;
        };
        self.drop_upstream_links(env);
        self.source.set_backlog_bytes(backlog_bytes(env));
        if let Some(psync) = redis.psync {
            *self.shared.redis.report.lock() = None;
            if psync.is_halted() {
                tracing::warn!("The link had stopped: the primary's later writes are not here");
            } else if psync.status(env.now().monotonic).state != "connected" {
                tracing::warn!("The link was down: the primary may have writes that are not here");
            }
        }
    }

    /// A connection to the primary was made. False if it is not wanted.
    pub(super) fn redis_connected(&mut self, env: &Env, link: LinkId) -> bool {
        let credentials = env.startup().credentials.clone();
        let Some(psync) = self.psync_mut().filter(|psync| psync.awaits(link)) else {
            return false;
        };
        let login = Login {
            user: credentials.user(),
            password: credentials.password(),
            port: env.settings().server.port,
        };
        psync.handle_connected(&login, env.now().monotonic);
        true
    }

    /// Does what the link wants done, but for applying.
    pub(crate) fn drive_redis(&mut self, cx: &mut Context<'_>) {
        if let Some(redis) = self.following_mut().and_then(|it| it.redis.as_mut()) {
            redis.note_logged(cx.stores);
        }
        let Some(psync) = self.psync_mut() else {
            return;
        };
        psync.handle_time(cx.env.now().monotonic);
        if psync.is_loading() && !self.is_partially_synced {
            self.hide_partial_sync();
        }
        while let Some(effect) = self.psync_mut().and_then(Psync::poll_effect) {
            self.take_redis_effect(cx.env, effect);
        }
    }

    fn take_redis_effect(&mut self, env: &mut Env, effect: Effect) {
        let Some(upstream) = self.upstream().cloned() else {
            return;
        };
        match effect {
            Effect::Connect(link) => self.connect(link, upstream.to_string()),
            Effect::Disconnect(link) => self.close_upstream(env, link),
            Effect::IsKevy(_) if self.is_changing() => self.resume_following(env),
            Effect::IsKevy(port_base) => {
                let upstream = Upstream {
                    port_base,
                    ..upstream
                };
                self.restart_discovery(env, Some(&upstream));
                self.recall_members(env);
                self.begin_decided_change(env, Next::Follow(upstream, Epoch(0)));
            }
            Effect::FullSync => tracing::info!("Full sync: {upstream} sends a snapshot"),
            Effect::PartialSync => tracing::info!("Partial resync: {upstream} continues"),
            Effect::Failed(reason)
                if env.followed().group.is_some() && !env.logs_refusal(&reason) => {}
            Effect::Failed(reason) => {
                tracing::warn!("The link to {upstream} is down, retrying: {reason}");
            }
            Effect::Halted(reason) => tracing::error!(
                "The link to {upstream} has stopped: {reason}. Remove the cause and repeat REPLICAOF"
            ),
        }
    }

    /// Whether something of the primary's can be applied. A snapshot waits until the checkpoint is on disk.
    pub(crate) fn has_redis_work(&self) -> bool {
        self.psync().is_some_and(|psync| {
            psync.has_work() && (!psync.is_loading() || self.is_hidden_everywhere)
        })
    }

    /// The next thing to apply. [`Self::end_redis_work`] must follow.
    pub(crate) fn poll_redis_work(&mut self, env: &Env) -> Option<Work> {
        let has_work = self.has_redis_work();
        let psync = self.psync_mut().filter(|_| has_work)?;
        psync.poll_work(env.now().monotonic)
    }

    /// The last work is applied, or why it cannot be.
    pub(crate) fn end_redis_work(&mut self, env: &Env, result: Result<(), String>) {
        match (self.psync_mut(), result) {
            (Some(psync), Ok(())) => psync.applied(),
            (Some(psync), Err(reason)) => psync.halt(reason, env.now().monotonic),
            (None, _) => {}
        }
    }

    /// A unit has ended. Its offset is acknowledged once `commits` are in the logs.
    pub(crate) fn end_redis_unit(&mut self, mut commits: Dependencies) {
        let offset = self.psync().and_then(Psync::applied_bytes);
        let Some(redis) = self.following_mut().and_then(|it| it.redis.as_mut()) else {
            return;
        };
        if redis.unlogged.len() == UNLOGGED_UNITS
            && let Some((_, earlier)) = redis.unlogged.pop_back()
        {
            commits.merge(&earlier);
        }
        redis.unlogged.push_back((offset, commits));
    }

    /// So many keys of the snapshot are loaded; whether those are all.
    pub(crate) fn note_loaded_keys(&mut self, env: &mut Env, keys: u64, is_whole: bool) {
        if let Some(redis) = self.following_mut().and_then(|it| it.redis.as_mut()) {
            redis.loaded_keys = keys;
        }
        if is_whole {
            tracing::info!(keys, "The primary's snapshot is loaded");
            let high = u128::from(env.rng().next_u64());
            let branch = redis_branch(high << 64 | u128::from(env.rng().next_u64()));
            self.events.push(Event::Redis(RedisStep::Loaded(branch)));
        }
    }

    /// This shard's view of the link. Shard 0 also shares what a [`SinkStatus`] has no field for.
    pub(super) fn redis_status(&self, env: &Env) -> Option<SinkStatus> {
        let redis = self.following()?.redis.as_ref()?;
        let status = redis
            .psync
            .as_ref()
            .map(|it| it.status(env.now().monotonic));
        let state = match status.as_ref().map_or("connected", |status| status.state) {
            "connected" if !self.is_shown && status.is_some() => "sync",
            state => state,
        };
        let mut link = SinkStatus {
            state,
            up: state == "connected" && self.is_shown,
            syncing: state == "sync",
            ..SinkStatus::default()
        };
        if let Some(status) = status {
            link.last_io = status.last_io;
            link.offset = status.position.as_ref().map_or(0, |it| it.bytes);
            let loaded_keys = redis.loaded_keys;
            *self.shared.redis.report.lock() = Some(RedisReport {
                status,
                loaded_keys,
            });
        }
        Some(link)
    }
}
