//! The state that all shards of a process share. Shard 0 creates it and sends it to the others.
//!
//! A shard must not wait for a store latch or the global lock while it holds one of these locks that another shard may need.

use super::restart::Restart;
use super::summary::Summary;
use crate::base::{Env, SharedGroup};
use crate::changes::Lags;
use crate::clients::SharedClients;
use crate::durability::SharedLogs;
use crate::exec::IndexBuilds;
use crate::exec::batch::{Queues, ReplayFaults};
use crate::group::Group;
use crate::jobs::SharedJobs;
use crate::metrics::hot_keys::SharedSurvey;
use crate::metrics::{Latencies, SlowLog};
use crate::replication::SharedStreams;
use crate::scripting::SharedScripts;
use crate::store::SharedStores;
use crossbeam_utils::CachePadded;
use kevy_config::Settings;
use kevy_proto::ids::ShardId;
use parking_lot::Mutex;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

/// The state that all shards of a process share. Hosts only transport it, in a message.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) stores: Arc<SharedStores>,
    pub(in crate::exec) queues: Queues,
    /// The first request that a store could not replay, until shard 0 takes it.
    pub(in crate::exec) replay_faults: ReplayFaults,
    pub(crate) slow_log: Arc<Mutex<SlowLog>>,
    pub(crate) latencies: Arc<Mutex<Latencies>>,
    pub(crate) survey: SharedSurvey,
    pub(crate) scripts: Arc<SharedScripts>,
    pub(crate) jobs: Arc<SharedJobs>,
    pub(crate) clients: Arc<SharedClients>,
    pub(crate) logs: Arc<SharedLogs>,
    pub(crate) streams: Arc<SharedStreams>,
    pub(crate) index_builds: IndexBuilds,
    pub(crate) change_lags: Lags,
    /// Set on a member of `[cluster] peers`.
    pub(crate) group: Option<Group>,
    pub(crate) group_id: Arc<SharedGroup>,
    pub(crate) settings: Arc<Mutex<Settings>>,
    /// Set if the shards stop in order to be started again.
    pub(crate) restart: OnceLock<Restart>,
    /// A shard has exited. Its unsent messages, such as the order to shut down, are lost.
    pub(crate) has_lost_shard: AtomicBool,
    summaries: Box<[CachePadded<Mutex<Option<Summary>>>]>,
}

impl Shared {
    /// The shared state of a process of the given number of shards.
    pub(crate) fn new(env: &Env, shards: u16) -> Self {
        let config = env.config();
        Self {
            stores: Arc::new(SharedStores::new(config, shards)),
            queues: Queues::new(shards),
            replay_faults: ReplayFaults::default(),
            slow_log: Arc::default(),
            latencies: Arc::default(),
            survey: Arc::default(),
            scripts: Arc::default(),
            jobs: Arc::default(),
            clients: Arc::new(SharedClients::new(shards)),
            logs: Arc::new(SharedLogs::new(config)),
            streams: Arc::default(),
            index_builds: IndexBuilds::new(shards),
            change_lags: Lags::default(),
            group: env
                .membership()
                .map(|table| Group::new(&config.settings, table.clone(), shards)),
            group_id: env.shared_group(),
            settings: Arc::clone(env.shared_settings()),
            restart: OnceLock::new(),
            has_lost_shard: AtomicBool::new(false),
            summaries: (0..shards).map(|_| CachePadded::default()).collect(),
        }
    }

    /// A shard's counters as of the last replies that it sent, for scripts, which cannot wait for an answer.
    pub(in crate::exec) fn summary(&self, shard: ShardId) -> &Mutex<Option<Summary>> {
        &self.summaries[shard.index()]
    }
}
