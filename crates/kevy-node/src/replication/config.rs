//! How a shard's source and sink are set up.

use crate::base::{Env, Mutation};
use kevy_proto::election::NodeId;
use kevy_proto::ids::ShardId;
use kevy_proto::pacing::SYNC_RESERVE_BYTES;
use kevy_proto::replication::{Capabilities, History, Position};
use kevy_proto::rng::Rng;
use kevy_replicate::{Share, Sink, SinkConfig, Source, SourceConfig};
use std::time::Duration;

/// A source for this shard, whose state is of this history.
pub(super) fn new_source(env: &Env, history: History, offset: u64) -> Source {
    let mut source = Source::new(source_config(env), history, offset);
    // Simulated writes are too few to exceed a fixed reserve.
    let reserve_bytes = if env.is_simulated() {
        0
    } else {
        SYNC_RESERVE_BYTES
    };
    source.set_sync_reserve(reserve_bytes / usize::from(env.shards()));
    if env.has_cuts() {
        source.offer_cuts();
    }
    apply_voters(env, &mut source);
    source
}

/// Tells a source whose acknowledgements an election would see.
pub(super) fn apply_voters(env: &Env, source: &mut Source) {
    if env.elects() && !env.is_mutant(Mutation::CountedOutsider) {
        source.set_voters(env.voters().clone());
    }
}

/// How this shard's source is set up.
fn source_config(env: &Env) -> SourceConfig {
    let settings = &env.settings().replication;
    let shards = env.shards();
    SourceConfig {
        port: Some(env.settings().server.port),
        backlog_bytes: initial_backlog_bytes(env),
        reconnect_window: Duration::from_millis(settings.reconnect_window_ms),
        ignores_epochs: ignores_epochs(env),
        ..SourceConfig::new(env.id(), shards)
    }
}

/// The size of one shard's backlog.
pub(crate) fn backlog_bytes(env: &Env) -> usize {
    (env.settings().replication.replication_buffer_size / u64::from(env.shards())) as usize
}

/// The same until the first replica connects. Members with scopes follow each other through feeds, and most never get a replica.
pub(super) fn initial_backlog_bytes(env: &Env) -> usize {
    const WITH_SCOPES_BYTES: usize = 1024 * 1024;
    if env.has_scopes() {
        backlog_bytes(env).min(WITH_SCOPES_BYTES)
    } else {
        backlog_bytes(env)
    }
}

/// A sink for this shard, whose state is at `position`.
pub(super) fn new_sink(env: &mut Env, position: Option<Position>) -> Sink {
    let rng = Rng::from_seed(env.rng().next_u64());
    let mut sink = Sink::new(sink_config(env), position, rng, env.now().monotonic);
    let mut capabilities = Capabilities::default();
    capabilities.publications = env.id() == ShardId(0);
    (capabilities.members, capabilities.group) = (!env.elects(), !env.elects());
    capabilities.member = env
        .membership()
        .map(|table| table.own().id)
        .filter(|_| env.elects());
    capabilities.databases = true;
    capabilities.labels = true;
    capabilities.derive = share(env).is_none();
    capabilities.cuts = env.has_cuts() && !env.is_mutant(Mutation::ShardAhead);
    sink.set_capabilities(capabilities);
    sink
}

/// How this shard's sink is set up.
pub(super) fn sink_config(env: &Env) -> SinkConfig {
    let config = &env.config().replication;
    let share = share(env);
    // Several readers of one stream must have names of their own.
    let (id, stream) = match share {
        Some(_) => {
            let id = format!("{}-{}", config.replica_id, env.id());
            (id, (ShardId(0), 1))
        }
        None => (config.replica_id.clone(), (env.id(), env.shards())),
    };
    let usual = SinkConfig::new(&id, Some(stream));
    SinkConfig {
        share,
        port: Some(env.settings().server.port),
        held_bytes: config.held_bytes.unwrap_or(usual.held_bytes),
        ignores_epochs: ignores_epochs(env),
        ..usual
    }
}

/// What this shard takes of a stream that tells of all keys; nothing if its primary has a stream for each shard.
pub(super) fn share(env: &Env) -> Option<Share> {
    let is_single = env.settings().replication.single_source && env.shards() > 1;
    is_single.then(|| Share {
        shard: env.id(),
        shards: env.shards(),
    })
}

/// The shard of the primary whose stream this shard reads.
pub(super) fn followed_stream(env: &Env) -> ShardId {
    share(env).map_or(env.id(), |_| ShardId(0))
}

/// The only member with this host. Members that share one cannot get each other's address.
pub(super) fn member_at(env: &Env, host: &str) -> Option<NodeId> {
    let membership = env.membership()?;
    let mut found = membership
        .members()
        .iter()
        .filter(|of| of.host.trim_matches(['[', ']']) == host);
    Some(found.next()?.id).filter(|_| found.next().is_none())
}

/// Only a mutant of the simulator does.
pub(super) fn ignores_epochs(env: &Env) -> bool {
    let member = env.config().election;
    member.is_some_and(|member| {
        member
            .mutation
            .is(kevy_elect::Mutation::IgnoreEpochInHandshake)
    })
}
