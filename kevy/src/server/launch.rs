//! The resources that each shard takes to its thread, and that thread's main function.

use super::Common;
use super::preparation::StartData;
use crate::glommio_host::adaptation::Gauge;
use crate::glommio_host::balance::Balancer;
use crate::glommio_host::clock::HostClock;
use crate::glommio_host::entropy::HostEntropy;
use crate::glommio_host::executor::Outstanding;
use crate::glommio_host::idleness::Idleness;
use crate::glommio_host::listener::share_with_first;
use crate::glommio_host::mesh::{Doorbell, MeshPort};
use crate::glommio_host::network::ConnectionCount;
use crate::glommio_host::runtime::{Running, Runtime};
use crate::glommio_host::workers::Workers;
use crate::glommio_host::{GlommioHost, HostParts};
use crate::memory::{BackgroundReclaimer, is_short};
use crate::metrics::Board;
use crate::spill_file::TemporaryFiles;
use crate::startup::cores::Plan;
use crate::startup::ports::ListenersByShard;
use crate::startup::server_directory::ServerDirectory;
use crate::startup::{StartError, signals};
use kevy_config::Settings;
use kevy_engine::spill::SpillFiles;
use kevy_node::host::{Clock, Entropy, Reclaimer};
use kevy_node::replication::ReplicationConfig;
use kevy_node::{
    GroupMemory, Message, Restart, Shard, ShardConfig, Tuning, drive, memory_limit, worker_count,
};
use kevy_proto::ids::ShardId;
use mio::Poll;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Sender;

/// The resources that are moved to a shard's thread.
pub(super) struct ShardLaunch {
    parts: HostParts,
    pub(super) config: ShardConfig,
    pub(super) group: GroupMemory,
    pub(super) data: StartData,
    directory: Arc<ServerDirectory>,
    pub(super) archive: Option<Arc<kevy_log::history::Archive>>,
    reclaimer: BackgroundReclaimer,
    container_bytes: Option<u64>,
    doorbells: Arc<[Doorbell]>,
    board: Option<Board>,
}

/// A shard's poller, and its view of which other shards are idle.
type Poller = (Poll, Idleness);

/// Where memory is short, only shard 0 gets an executor, which costs about 250 KB. The other shards hardly use files.
fn runtime_of(shard: u16, settings: &Settings, common: &Common) -> Runtime {
    let limit_bytes = memory_limit(settings, common.container.limit_bytes());
    if shard > 0 && is_short(limit_bytes.unwrap_or(0), settings.server.threads) {
        Runtime::Threads
    } else {
        common.runtime
    }
}

pub(super) fn launches(
    settings: &Arc<Settings>,
    common: &Common,
    plan: &Plan,
    (ports, gauges, polls): (Vec<MeshPort<Message>>, Vec<Gauge>, Vec<Poller>),
    mut listeners: ListenersByShard,
    doorbells: &Arc<[Doorbell]>,
) -> Vec<ShardLaunch> {
    share_with_first(&mut listeners);
    let clock = HostClock::start();
    let count = ConnectionCount::default();
    let accepting = usize::from(settings.accepting_shards());
    let bells = ports.iter().take(accepting).map(MeshPort::bell);
    let mut balancers = Balancer::for_shards(bells).into_iter();
    let links = Balancer::for_shards(ports.iter().map(MeshPort::bell));
    let segment = Arc::default();
    let workers = Workers::new(worker_count(settings.server.threads));
    let mut launches = Vec::with_capacity(ports.len());
    let replication = ReplicationConfig {
        replica_id: format!("{:016x}", HostEntropy.next_u64()),
        branch: u128::from(HostEntropy.next_u64()) << 64 | u128::from(HostEntropy.next_u64()),
        held_bytes: None,
    };
    let ends = ports.into_iter().zip(gauges).zip(polls).zip(links);
    for ((id, (((mesh, gauge), (poll, idleness)), links)), listeners) in
        (0..).zip(ends).zip(listeners)
    {
        launches.push(ShardLaunch {
            parts: HostParts {
                runtime: runtime_of(id, settings, common),
                poll,
                listeners,
                count: count.clone(),
                balancer: balancers.next(),
                links,
                gauge,
                core: plan.core(id.into()),
                cores: plan.capacity().0.len(),
                tcp_keepalive: settings.server.tcp_keepalive,
                mesh,
                clock,
                may_spin: plan.may_spin(),
                shares_cores: plan.shares_cores(),
                idleness,
                directory: Some(PathBuf::from(&settings.server.dir)),
                segment: Arc::clone(&segment),
                workers: Arc::clone(&workers),
            },
            config: ShardConfig {
                id: ShardId(id),
                settings: Arc::clone(settings),
                seed: HostEntropy.next_u64(),
                process: common.process.clone(),
                now: clock.now(),
                journal: None,
                replication: replication.clone(),
                election: None,
                scopes: None,
                tuning: Tuning::default(),
            },
            group: GroupMemory::default(),
            data: StartData::default(),
            directory: Arc::clone(&common.directory),
            archive: None,
            reclaimer: common.reclaimer.clone(),
            container_bytes: common.container.limit_bytes(),
            doorbells: Arc::clone(doorbells),
            board: common.board.clone(),
        });
    }
    launches
}

impl ShardLaunch {
    /// Starts the shard's thread, which sends on `ready` once it serves clients.
    pub(super) fn start(mut self, ready: Sender<()>) -> Result<Running, StartError> {
        let id = self.config.id;
        let runtime = self.parts.runtime;
        runtime
            .spawn(&format!("shard-{id}"), move |runtime| {
                self.parts.runtime = runtime;
                self.run(ready)
            })
            .map_err(|error| StartError::Executor {
                shard: id.0,
                error: error.to_string(),
            })
    }

    /// The main function of a shard's thread. When the shard exits, other than for a restart, all other shards are stopped too.
    async fn run(self, ready: Sender<()>) -> (io::Result<()>, Outstanding) {
        // The thread chooses its heap before the shard allocates anything.
        let limit_bytes = memory_limit(&self.config.settings, self.container_bytes);
        self.reclaimer.note_limit(limit_bytes.unwrap_or(0));
        self.reclaimer.collect();
        let settings = Arc::clone(&self.config.settings);
        let mut shard = Shard::create(self.config, &self.group);
        shard.set_commit(env!("BUILD_COMMIT"));
        shard.set_reclaimer(Box::new(self.reclaimer));
        shard.set_container_bytes(self.container_bytes);
        let files: SpillFiles = Arc::new(TemporaryFiles((&settings.server.dir).into()));
        shard.set_spill_files(&files);
        shard.set_data_directory(self.directory);
        if let Some(archive) = self.archive {
            shard.set_archive(archive);
        }
        if let Some(board) = self.board {
            shard.report_to(Box::new(board));
        }
        let preloaded =
            (self.data.parts.into_iter()).try_for_each(|part| shard.take_prepared(part));
        if let Some(rest) = self.data.rest {
            shard.await_prepared(rest);
        }
        let preloaded = preloaded.map_err(|error| io::Error::other(error.to_string()));
        let host = preloaded.and_then(|()| GlommioHost::new(self.parts));
        let outstanding = host
            .as_ref()
            .map(GlommioHost::outstanding)
            .unwrap_or_default();
        let result = match host {
            Ok(host) => {
                let say_ready = move || {
                    // The receiver is gone only if another shard could not start.
                    let _ = ready.send(());
                };
                Box::pin(drive(shard, host, say_ready)).await
            }
            Err(error) => Err(error),
        };
        if result.as_ref().err().and_then(Restart::of).is_none() {
            signals::stop_all(&self.doorbells);
        }
        outstanding.finish().await;
        (result, outstanding)
    }
}
