//! One shard's part in replication: the machines of `kevy-replicate` joined to its log, its keys and its connections.
//!
//! ```text
//! primary   command -> log entry -+-> journal                  links: sockets <-> Source / Sink
//!                                 +-> Source -> links          release: transactions over shards become visible at once
//! replica   links -> Sink -> apply -> keys, journal, Source    install: a snapshot takes the place of the keys
//!                         -> parts -> node (shard 0) -> release
//! ```
//!
//! On a primary every entry of the log is an entry of the stream, in the same order. On a replica every entry of the stream is
//! carried out and logged as one entry, so that the log counts what is applied; a [`Position`] in the log says from where.
//! What the shards of a replica have to agree on (which transactions are whole, whether the state may be shown) is decided by
//! shard 0, its [`node`].

mod apply;
mod asking;
mod change;
mod full_sync;
mod install;
mod links;
mod logging;
mod node;
mod refusal;
mod release;
mod report;
mod steps;
mod target;
mod upstream;
mod visibility;
mod waits;
mod wishes;

pub use change::Fence;
pub(crate) use change::Next;
pub(crate) use logging::OpenParts;
pub use node::{NodeMessage, ShardMessage};
pub use report::{ReplicationReport, Standing};
pub use upstream::Upstream;
pub use waits::{Awaited, ReplicaQuestion, ReplicaWait, Token};
pub use wishes::RoleWish;

use crate::shard::Shard;
use asking::Question;
use full_sync::FullSync;
use install::Install;
use kevy_proto::ids::ShardId;
use kevy_proto::log::TransactionPart;
use kevy_proto::replication::{Epoch, History, HistoryId, Position};
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use kevy_replicate::{Incoming, Share, Sink, SinkConfig, Source, SourceConfig};
use links::Links;
use logging::Marks;
use node::Node;
use std::collections::VecDeque;
use std::time::Duration;

/// One shard's part in replication.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
#[derive(Debug)]
pub(crate) struct Replication {
    pub(crate) source: Source,
    pub(crate) role: Role,
    links: Links,
    /// What of the log is not known to be durable, as the stream counts it.
    marks: Marks,
    /// Transactions over several shards that this run wrote.
    open: OpenParts,
    /// A snapshot on its way to replicas.
    full_sync: Option<Box<FullSync>>,
    /// A place in the queue of locks was taken for one.
    is_full_sync_queued: bool,
    /// A snapshot on its way from the primary.
    install: Option<Box<Install>>,
    /// Entries that may be applied and wait for locks.
    pending: VecDeque<Incoming>,
    /// A place in the queue of locks was taken for them.
    is_apply_queued: bool,
    /// Whether readers may see the state. Not while it is no state that the primary had.
    pub(crate) is_shown: bool,
    /// What is here may be a mixture of two states: only a whole snapshot ends that.
    is_mixture: bool,
    /// The keys are of no position until they are replaced: the log said so, or an entry could not be applied.
    is_diverged: bool,
    /// No shard of this node shows anything, and a crash rolls back to the checkpoint.
    is_hidden_everywhere: bool,
    /// Commands that wait for replicas.
    waits: Vec<ReplicaWait>,
    /// What shard 0 knows of all of them.
    pub(crate) node: Option<Box<Node>>,
    /// What was logged last about the position is that it is unknown.
    is_position_unknown: bool,
    /// The node waits until the log is durable up to here.
    settling_at: Option<u64>,
    /// Writes are refused for a while.
    fence: Option<Fence>,
    /// The replica that is to have everything.
    hands_over_to: Option<target::Target>,
    /// No more is taken from the primary; what was taken is being applied.
    is_stopping: bool,
    /// What another node is asked.
    question: Option<Question>,
}

/// What a shard is.
#[derive(Debug)]
pub(crate) enum Role {
    /// Its own clients write.
    Primary,
    /// It follows a primary.
    Replica(Box<Following>),
}

/// A replica's side.
#[derive(Debug)]
pub(crate) struct Following {
    pub(crate) sink: Sink,
    /// Whom it follows; nobody while none is elected.
    pub(crate) upstream: Option<Upstream>,
}

/// What a shard is told at its start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationConfig {
    /// This node's name among replicas: 1 to 64 visible ASCII characters, no other node's.
    pub replica_id: String,
    /// Random, and the same for all shards: the name of what this run writes, should it begin as a primary.
    pub branch: u128,
    /// How many bytes of entries of a shard may wait for other shards; none: as many as is usual. Simulations set less.
    pub held_bytes: Option<usize>,
}

impl Replication {
    /// A primary's, of a state of this history.
    fn new(config: SourceConfig, history: History, offset: u64, is_first: bool) -> Self {
        let shards = config.shards;
        Self {
            source: Source::new(config, history, offset),
            role: Role::Primary,
            links: Links::default(),
            marks: Marks::default(),
            open: OpenParts::default(),
            full_sync: None,
            is_full_sync_queued: false,
            install: None,
            pending: VecDeque::new(),
            is_apply_queued: false,
            is_shown: true,
            is_mixture: false,
            is_diverged: false,
            is_hidden_everywhere: false,
            waits: Vec::new(),
            node: is_first.then(|| Box::new(Node::new(shards))),
            is_position_unknown: false,
            settling_at: None,
            fence: None,
            hands_over_to: None,
            is_stopping: false,
            question: None,
        }
    }

    /// The sink, on a replica.
    pub(crate) fn sink(&self) -> Option<&Sink> {
        match &self.role {
            Role::Primary => None,
            Role::Replica(following) => Some(&following.sink),
        }
    }

    pub(crate) fn sink_mut(&mut self) -> Option<&mut Sink> {
        match &mut self.role {
            Role::Primary => None,
            Role::Replica(following) => Some(&mut following.sink),
        }
    }

    /// A part of a transaction of this run's was logged.
    pub(crate) fn note_open(&mut self, part: &TransactionPart) {
        self.open.note(part);
    }

    pub(crate) fn is_replica(&self) -> bool {
        matches!(self.role, Role::Replica(_))
    }

    /// What the state is, as replication counts it; unknown while it may be inconsistent.
    pub(crate) fn position(&self) -> Option<Position> {
        let applied = || Position {
            history: self.source.history().clone(),
            offset: self.source.last_offset(),
        };
        match &self.role {
            Role::Primary => Some(applied()),
            Role::Replica(_) if self.is_hidden_everywhere || self.is_diverged => None,
            // A copy that is to be replaced keeps its position until it is.
            Role::Replica(following) => following.sink.position().cloned().or_else(|| {
                Some(if self.source.history().is_unknown() {
                    Position::empty()
                } else {
                    applied()
                })
            }),
        }
    }
}

impl Shard {
    /// Whether this shard's node follows a primary.
    #[inline]
    pub(crate) fn is_replica(&self) -> bool {
        self.replication
            .as_ref()
            .is_some_and(|replication| replication.is_replica())
    }

    /// Whether this shard writes nothing by itself: it follows a primary, or is about to.
    #[inline]
    pub(crate) fn writes_nothing(&self) -> bool {
        let replication = self.replication.as_ref();
        replication.is_some_and(|r| r.is_replica() || r.fence.is_some())
    }

    /// Only a mutant of the simulator does.
    fn ignores_epochs(&self) -> bool {
        let member = self.config.election;
        member.is_some_and(|member| {
            member
                .mutation
                .is(kevy_elect::Mutation::IgnoreEpochInHandshake)
        })
    }

    /// How this shard's source is set up.
    fn source_config(&self) -> SourceConfig {
        let settings = &self.settings.replication;
        let shards = self.shards();
        SourceConfig {
            port: Some(self.settings.server.port),
            backlog_bytes: (settings.replication_buffer_size / u64::from(shards)) as usize,
            reconnect_window: Duration::from_millis(settings.reconnect_window_ms),
            ignores_epochs: self.ignores_epochs(),
            ..SourceConfig::new(self.id, shards)
        }
    }

    /// Takes over what can be set while the node runs.
    pub(crate) fn apply_replication_settings(&mut self) {
        let backlog_bytes = self.source_config().backlog_bytes;
        if let Some(replication) = &mut self.replication {
            replication.source.set_backlog_bytes(backlog_bytes);
        }
    }

    /// What this shard takes of a stream that tells of all keys; nothing if its primary has a stream for each shard.
    fn share(&self) -> Option<Share> {
        let is_single = self.settings.replication.single_source && self.shards() > 1;
        is_single.then(|| Share {
            shard: self.id,
            shards: self.shards(),
        })
    }

    /// How this shard's sink is set up.
    fn sink_config(&self) -> SinkConfig {
        let config = &self.config.replication;
        let share = self.share();
        // Several readers of one stream must have names of their own.
        let (id, stream) = match share {
            Some(_) => {
                let id = format!("{}-{}", config.replica_id, self.id);
                (id, (ShardId(0), 1))
            }
            None => (config.replica_id.clone(), (self.id, self.shards())),
        };
        let usual = SinkConfig::new(&id, Some(stream));
        SinkConfig {
            share,
            port: Some(self.settings.server.port),
            held_bytes: config.held_bytes.unwrap_or(usual.held_bytes),
            ignores_epochs: self.ignores_epochs(),
            ..usual
        }
    }

    /// A new name for what is written, should this node begin to write.
    fn draw_branch(&mut self) -> HistoryId {
        let high = u128::from(self.rng.next_u64());
        HistoryId(high << 64 | u128::from(self.rng.next_u64()))
    }

    /// The data is loaded, and `recovered` is what it is as replication counts it. Begins as the settings say.
    pub(crate) fn begin_replication(&mut self, recovered: Option<Position>) {
        use crate::settings::ReplicationRole as Wish;
        let is_doubtful = recovered.as_ref().is_some_and(Position::is_doubtful);
        let recovered = recovered.filter(|position| !position.history.is_unknown());
        if self.elects() {
            // Whatever it is to be: the election says it.
            let is_lost = recovered.is_none() && is_doubtful;
            self.begin_to_follow(recovered, is_doubtful, None);
            return self.tell_started(is_lost);
        }
        if self.has_scopes() {
            let branch = HistoryId(self.config.replication.branch);
            self.lead(recovered, branch, Epoch(0));
            return self.begin_scopes();
        }
        // Only a restart after `REPLICAOF` gives another role an upstream.
        let settings = &mut self.settings.replication;
        if settings.role != Wish::Replica
            && let Some(upstream) = settings.upstream.take()
        {
            return self.begin_to_follow(recovered, is_doubtful, Upstream::parse(&upstream));
        }
        match settings.role {
            // What it writes is not of any history.
            Wish::Standalone if recovered.is_some() => self.log_unrelated(),
            Wish::Standalone => {}
            Wish::Primary => {
                let branch = HistoryId(self.config.replication.branch);
                self.lead(recovered, branch, Epoch(0));
            }
            Wish::Replica => {
                let upstream = self.settings.replication.upstream.as_deref();
                match upstream.and_then(Upstream::parse) {
                    Some(upstream) => {
                        self.begin_to_follow(recovered, is_doubtful, Some(upstream));
                    }
                    None => {
                        self.failure = Some("[replication] upstream is no host:port".into());
                    }
                }
            }
        }
    }

    /// Begins to write: `recovered` is what there is.
    fn lead(&mut self, recovered: Option<Position>, branch: HistoryId, epoch: Epoch) {
        let is_empty = self.own_store().keyspace.is_empty();
        let (mut history, offset) = match recovered {
            Some(position) => (position.history, position.offset),
            // Only an empty key space is where every history begins.
            None if is_empty => (History::unknown(), 0),
            None => (History::unknown(), 1),
        };
        history.cut(offset);
        let is_first = self.id == ShardId(0);
        let mut replication = Replication::new(self.source_config(), history, offset, is_first);
        replication.source.lead(branch, epoch);
        self.replication = Some(Box::new(replication));
        self.log_position();
    }

    /// Begins to follow a primary, once there is one: `recovered` is what there is; `is_doubtful` if that is not known although
    /// it was written.
    fn begin_to_follow(
        &mut self,
        recovered: Option<Position>,
        is_doubtful: bool,
        upstream: Option<Upstream>,
    ) {
        let position = match recovered {
            Some(position) => Some(position),
            None => (self.own_store().keyspace.is_empty() && !is_doubtful).then(Position::empty),
        };
        // Keys that a node wrote alone, or placed over other shards, have no position but are a consistent state.
        let was_alone = position.is_none() && !is_doubtful;
        let is_known = position.is_some() || was_alone;
        let (history, offset) = match &position {
            Some(position) => (position.history.clone(), position.offset),
            None => (History::unknown(), was_alone.into()),
        };
        let is_first = self.id == ShardId(0);
        let mut replication = Replication::new(self.source_config(), history, offset, is_first);
        let address = upstream.as_ref().map(Upstream::to_string);
        replication.source.follow(address);
        let rng = Rng::from_seed(self.rng.next_u64());
        let mut sink = Sink::new(self.sink_config(), position, rng, self.now.monotonic);
        if upstream.is_none() {
            sink.stop();
        }
        replication.role = Role::Replica(Box::new(Following { sink, upstream }));
        replication.is_shown = is_known;
        replication.is_diverged = is_doubtful;
        self.replication = Some(Box::new(replication));
        self.publish_state();
        self.log_position();
        if !is_known {
            // Perhaps a mixture that a crash has left.
            self.hide_mixture();
        }
    }

    /// Goes on with the log, replication and the replies that wait for them: once a turn, when all that came was handed in.
    pub fn replicate(&mut self) {
        if !self.has_joined() || self.loading.is_some() {
            return;
        }
        self.handle_local();
        self.publish_counters();
        if self.durability.is_none() {
            return;
        }
        self.refresh_admission();
        self.advance_stable();
        self.collect_log();
        if self.replication.is_some() {
            self.drive_replication();
        }
        self.publish_admission();
        self.advance_watermark();
        self.latches.release();
        self.wake_log_owners();
        self.open_gate();
    }

    fn drive_replication(&mut self) {
        let now = self.now.monotonic;
        if let Some(replication) = &mut self.replication {
            if replication.source.deadline().is_some_and(|at| at <= now) {
                replication.source.handle_timeout(now);
            }
            if let Some(sink) = replication.sink_mut()
                && sink.deadline().is_some_and(|at| at <= now)
            {
                sink.handle_timeout(now);
            }
        }
        self.note_durable_offsets();
        self.tell_settled();
        self.advance_node();
        self.take_effects();
        self.go_on_installing();
        self.drive_full_sync();
        self.take_source_events();
        self.note_replicated();
        self.tell_handed_over();
        self.tell_stopped();
        self.end_waits();
        self.end_overdue_change();
        self.drive_election();
        self.drive_scopes();
        self.publish_staleness();
        self.handle_local();
        self.announce_links();
    }

    /// When [`Shard::replicate`] is due at the latest.
    pub(crate) fn replication_deadline(&self) -> Option<Instant> {
        let replication = self.replication.as_ref()?;
        let full_sync = self.full_sync_deadline();
        let wait = replication
            .waits
            .iter()
            .filter_map(ReplicaWait::deadline)
            .min();
        let change = self.change_deadline();
        let replicated = self.replicated_deadline();
        let source = replication.source.deadline();
        let sink = replication.sink().and_then(Sink::deadline);
        let election = self.election_deadline();
        let scopes = self.scopes_deadline();
        Instant::earliest(&[
            full_sync, wait, change, replicated, source, sink, election, scopes,
        ])
    }

    /// Tells the node of this process something; it lives on shard 0.
    pub(crate) fn tell_node(&mut self, message: NodeMessage) {
        self.send(
            ShardId(0),
            crate::message::Message::ToNode(Box::new(message)),
        );
    }
}
