//! Configures the state machines for the primary's side (`Source`) and the replica's side (`Sink`) of replication.

use super::backlog::tail_bytes;
use crate::base::Env;
use kevy_proto::election::NodeId;
use kevy_proto::mutant;
use kevy_proto::replication::{Capabilities, History, Position};
use kevy_proto::rng::Rng;
use kevy_replicate::{Sink, SinkConfig, Source, SourceConfig};
use std::time::Duration;

/// Creates the primary-side state machine, for data at `offset` of `history`.
pub(super) fn new_source(env: &Env, history: History, offset: u64) -> Source {
    let mut source = Source::new(source_config(env), history, offset);
    source.set_sync_reserve(env.tuning().sync_reserve_bytes);
    apply_voters(env, &mut source);
    source
}

/// Tells the primary-side state machine which replicas are voters. Only their acknowledged writes are sure to survive an election.
pub(super) fn apply_voters(env: &Env, source: &mut Source) {
    mutant!(env, CountedOutsider => return);
    if env.elects() {
        source.set_voters(env.voters().clone());
    }
}

fn source_config(env: &Env) -> SourceConfig {
    let settings = &env.settings().replication;
    SourceConfig {
        port: Some(env.settings().server.port),
        backlog_bytes: tail_bytes(env),
        reconnect_window: Duration::from_millis(settings.reconnect_window_ms),
        holds_echoes: env.has_scopes(),
        ignores_epochs: env.ignores_epochs(),
        counts_readers: env.counts_readers(),
        ..SourceConfig::default()
    }
}

/// The size of the backlog.
pub(crate) fn backlog_bytes(env: &Env) -> usize {
    env.settings().replication.replication_buffer_size as usize
}

/// Creates the replica-side state machine, for data at `position`.
pub(super) fn new_sink(env: &mut Env, position: Option<Position>) -> Sink {
    let rng = Rng::from_seed(env.rng().next_u64());
    let mut sink = Sink::new(sink_config(env), position, rng, env.now().monotonic);
    let echoes = true;
    mutant!(env, StalenessByArrival, echoes = false);
    let member = env.membership().map(|table| table.own().id);
    sink.set_capabilities(Capabilities {
        publications: true,
        members: !env.elects(),
        group: !env.elects(),
        member: member.filter(|_| env.elects()),
        databases: true,
        blocks: true,
        syncs: true,
        commits: true,
        // A primary refuses a server that asks for labels but not for echoes.
        labels: echoes,
        echoes,
        derive: !env.needs_values(),
        addressee: None,
    });
    sink.set_staleness_bound(staleness_bound(env));
    sink
}

/// `replica_max_staleness_ms`. Zero means that there is no bound.
pub(super) fn staleness_bound(env: &Env) -> Duration {
    Duration::from_millis(env.settings().replication.replica_max_staleness_ms)
}

pub(super) fn sink_config(env: &Env) -> SinkConfig {
    let config = &env.config().replication;
    let usual = SinkConfig::new(&config.replica_id);
    let (host, port) = env.settings().announced_address();
    SinkConfig {
        host: host.map(Into::into),
        port: Some(port),
        held_bytes: config.held_bytes.unwrap_or(usual.held_bytes),
        ignores_epochs: env.ignores_epochs(),
        ..usual
    }
}

/// The member on this host, if there is exactly one.
pub(super) fn member_at(env: &Env, host: &str) -> Option<NodeId> {
    let membership = env.membership()?;
    let mut found = membership
        .members()
        .iter()
        .filter(|member| member.host.trim_matches(['[', ']']) == host);
    Some(found.next()?.id).filter(|_| found.next().is_none())
}
