//! State that every component of a shard may use: its identity, settings, clocks and random numbers, and the queues to the host.

mod config;
mod connection;
mod container;
pub mod events;
mod hang_up;
mod injection;
mod memory;
pub(crate) mod mutants;
pub(crate) mod process;
mod sharing;
mod signals;
mod spread;
mod time;

pub use config::{
    ClientFitter, MemberConfig, ReplicationConfig, ScopesConfig, ShardConfig, Tuning,
};
pub use connection::{ConnectionKind, Peer, Slot};
pub use container::{fitting_maxmemory, memory_limit};
pub(crate) use events::NodeEvent;
pub use hang_up::HangUpProbe;
pub(crate) use injection::CHECKS_INVARIANTS;
pub use injection::Injection;
pub use mutants::Mutation;
pub(crate) use sharing::Sharing;
pub(crate) use signals::Kill;
pub use signals::ScriptSignals;
pub(crate) use signals::SlowScript;
pub use spread::{Load, Spread};
pub use time::Clock;
pub(crate) use time::{Lease, is_long_wait};

pub use memory::GroupMemory;
pub(crate) use memory::{Followed, SharedGroup};

use connection::Sockets;
use kevy_config::ReplicationRole;
use kevy_config::Settings;
use kevy_elect::Membership;
use kevy_member::Router;
use kevy_proto::election::NodeId;
use kevy_proto::group::{Addressee, GroupId};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::mutant;
use kevy_proto::resp::ErrorReply;
use kevy_proto::rng::Rng;
use kevy_proto::slot::SlotMap;
use kevy_proto::time::Now;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use time::Time;

/// Identifies a client request that awaits an answer, by the client's shard and the id of the cross-shard request.
pub(crate) type Caller = (ShardId, TransactionId);

/// A component's answer to a [`Caller`].
#[derive(Debug)]
pub(crate) enum Reply {
    Done,
    Failed(ErrorReply),
    Count(usize),
    Counts(Vec<usize>),
    Words(Vec<Vec<u8>>),
}

impl From<Result<(), ErrorReply>> for Reply {
    fn from(result: Result<(), ErrorReply>) -> Self {
        result.map_or_else(Self::Failed, |()| Self::Done)
    }
}

/// The environment of one shard.
#[derive(Debug)]
pub(crate) struct Env {
    config: ShardConfig,
    /// This shard's current settings, including changes by `CONFIG SET`.
    settings: Settings,
    /// The newest settings of the process. `CONFIG SET` changes them, and then tells each shard to take a copy.
    shared_settings: Arc<Mutex<Settings>>,
    group: Arc<SharedGroup>,
    /// The members in `[cluster] peers`, and former members whose removal is still pending.
    membership: Option<Membership>,
    commit: &'static str,
    container_bytes: Option<u64>,
    spill_files: Option<kevy_engine::spill::SpillFiles>,
    map: SlotMap,
    /// `maxmemory-clients`; 0 if there is no limit.
    client_memory_bytes: u64,
    /// Whether `adaptive-shards` is on, so that the number of shards that serve connections follows the load.
    is_adaptive: bool,
    spread: Spread,
    /// Maps key prefixes to the members that write them. Set only if scopes are configured.
    router: Option<Arc<Router>>,
    /// The clock reading of the current event-loop iteration.
    now: Now,
    time: Time,
    rng: Rng,
    last_transaction: u64,
    sockets: Sockets,
    /// The shards to wake, without duplicates.
    wakes: Vec<ShardId>,
    fit_clients: Option<ClientFitter>,
    prober: Option<hang_up::Prober>,
    injection: Injection,
    /// The fatal error that stops the shard, if any.
    failure: Option<String>,
    had_scopes: bool,
    /// On shard 0: some shard's event loop has been blocked for too long.
    is_stuck: bool,
}

impl Env {
    pub(crate) fn new(config: ShardConfig, memory: &GroupMemory) -> Self {
        let former_peers = &memory.former_peers;
        let settings = (*config.settings).clone();
        Self {
            map: SlotMap::new(settings.server.threads),
            commit: "00000000",
            container_bytes: None,
            spill_files: None,
            had_scopes: memory.had_scopes,
            is_stuck: false,
            shared_settings: Arc::new(Mutex::new(settings.clone())),
            group: Arc::new(SharedGroup::new(memory, settings.server.threads)),
            membership: settings
                .membership()
                .ok()
                .flatten()
                .map(|membership| membership.including(former_peers)),
            client_memory_bytes: settings.client_memory_bytes(),
            is_adaptive: settings.adapts_shards(),
            spread: Spread::over_all(settings.server.threads),
            router: config.router(former_peers).map(Arc::new),
            now: config.now,
            time: Time::default(),
            rng: Rng::from_seed(config.seed ^ 0x6b65_7679),
            last_transaction: 0,
            sockets: Sockets::default(),
            wakes: Vec::new(),
            fit_clients: None,
            prober: None,
            injection: Injection::default(),
            failure: None,
            settings,
            config,
        }
    }

    #[inline]
    pub(crate) fn databases(&self) -> u32 {
        self.settings.server.databases
    }

    #[inline]
    pub(crate) fn is_node_local(&self) -> bool {
        self.settings.cluster.node_local
    }

    pub(crate) fn commit(&self) -> &'static str {
        self.commit
    }

    pub(crate) fn set_commit(&mut self, commit: &'static str) {
        self.commit = commit;
    }

    #[inline]
    pub(crate) fn client_memory_bytes(&self) -> u64 {
        self.client_memory_bytes
    }

    pub(crate) fn join(&mut self, settings: Arc<Mutex<Settings>>, group: Arc<SharedGroup>) {
        (self.shared_settings, self.group) = (settings, group);
    }

    pub(crate) fn shared_settings(&self) -> &Arc<Mutex<Settings>> {
        &self.shared_settings
    }

    pub(crate) fn set_settings(&mut self, settings: Settings) {
        self.is_adaptive = settings.adapts_shards();
        self.client_memory_bytes = settings.client_memory_bytes();
        self.settings = settings;
    }

    #[inline]
    pub(crate) fn tuning(&self) -> &Tuning {
        &self.config.tuning
    }

    #[cfg(test)]
    pub(crate) fn set_tuning(&mut self, tuning: Tuning) {
        self.config.tuning = tuning;
    }

    /// Whether scopes (key prefixes with their own writer) were configured when this member last ran.
    pub(crate) fn had_scopes(&self) -> bool {
        self.had_scopes
    }

    pub(crate) fn shared_group(&self) -> Arc<SharedGroup> {
        Arc::clone(&self.group)
    }

    pub(crate) fn followed(&self) -> MutexGuard<'_, Followed> {
        self.group.followed.lock()
    }

    /// Whether to log a refused handshake. Each message is logged at most once a minute across all shards.
    pub(crate) fn logs_refusal(&self, message: &impl ToString) -> bool {
        self.group
            .refusals
            .lock()
            .admits(&message.to_string(), self.now.monotonic)
    }

    pub(crate) fn membership(&self) -> Option<&Membership> {
        self.membership.as_ref()
    }

    /// The members whose acknowledgements make a majority.
    pub(crate) fn voters(&self) -> MutexGuard<'_, Vec<NodeId>> {
        self.group.voters.lock()
    }

    pub(crate) fn set_voters(&self, voters: &[NodeId]) {
        voters.clone_into(&mut self.voters());
        self.group.voter_count.store(voters.len(), Ordering::SeqCst);
    }

    /// How many followers make a majority with the primary. It is 0 unless this node's group elects one.
    #[inline]
    pub(crate) fn majority_followers(&self) -> usize {
        self.group.voter_count.load(Ordering::SeqCst) / 2
    }

    /// The `min_replicas_to_write` in force.
    #[inline]
    pub(crate) fn min_replicas(&self) -> usize {
        let set = self.settings.replication.min_replicas_to_write;
        set.map_or_else(|| self.majority_followers(), |count| count as usize)
    }

    /// What acknowledged writes survive under the settings in force.
    pub(crate) fn guarantee(&self) -> kevy_config::Guarantee {
        let members = self.membership().map_or(0, |all| all.configured().len());
        self.settings.guarantee(members)
    }

    /// Whether replies wait for other servers. With scopes they wait for the in-sync set even without a minimum.
    pub(crate) fn awaits_followers(&self) -> bool {
        let is_unset = self.settings.replication.min_replicas_to_write.is_none();
        self.min_replicas() > 0 || (is_unset && self.has_scopes())
    }

    /// Records that this shard's disk has become unhealthy, or has recovered.
    pub(crate) fn count_unhealthy_disk(&self, is_unhealthy: bool) {
        // The addition wraps, so adding `u16::MAX` subtracts one.
        let change = if is_unhealthy { 1 } else { u16::MAX };
        self.group
            .unhealthy_disks
            .fetch_add(change, Ordering::Relaxed);
    }

    pub(crate) fn needs_resync(&self) -> bool {
        self.group.needs_resync.load(Ordering::Relaxed)
    }

    pub(crate) fn set_needs_resync(&self, needs: bool) {
        // Every shard reads this flag in each event-loop iteration, so it is written only when it changes.
        if self.needs_resync() != needs {
            self.group.needs_resync.store(needs, Ordering::Relaxed);
        }
    }

    pub(crate) fn set_stuck(&mut self, is_stuck: bool) {
        self.is_stuck = is_stuck;
    }

    /// Whether the node is unhealthy: a disk is full, failing or hung, or a shard is stuck.
    pub(crate) fn is_unhealthy(&self) -> bool {
        mutant!(self, IgnoredSickness => return false);
        self.is_stuck || self.group.unhealthy_disks.load(Ordering::Relaxed) > 0
    }

    #[inline]
    pub(crate) fn keep_alives(&self) -> &Arc<kevy_member::KeepAlives> {
        &self.group.keep_alives
    }

    pub(crate) fn note_group_id(&self, id: Option<GroupId>) {
        if let Some(id) = id {
            assert_eq!(*self.group.id.get_or_init(|| id), id, "it never changes");
        }
    }

    /// The group and member that a handshake names as its intended receiver, so that a wrong server can refuse it. Without `member`, any
    /// member of this node's group matches. `None` until the group has an id.
    pub(crate) fn addressee(&self, member: Option<NodeId>) -> Option<Addressee> {
        Some(Addressee::new(*self.group.id.get()?, member))
    }

    /// The name of this node in handshakes. `None` until the group has an id.
    pub(crate) fn identity(&self) -> Option<Addressee> {
        self.addressee(Some(self.membership()?.own().id))
    }

    #[inline]
    pub(crate) fn id(&self) -> ShardId {
        self.config.id
    }

    #[inline]
    pub(crate) fn map(&self) -> SlotMap {
        self.map
    }

    #[inline]
    pub(crate) fn shards(&self) -> u16 {
        self.map.shards()
    }

    pub(crate) fn other_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let own = self.id();
        self.all_shards().filter(move |id| *id != own)
    }

    pub(crate) fn all_shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shards()).map(ShardId)
    }

    #[inline]
    pub(crate) fn now(&self) -> Now {
        self.now
    }

    #[inline]
    pub(crate) fn config(&self) -> &ShardConfig {
        &self.config
    }

    #[inline]
    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn settings_mut(&mut self) -> &mut Settings {
        &mut self.settings
    }

    /// Whether this node is a member of a cluster that elects its primary.
    #[inline]
    pub(crate) fn elects(&self) -> bool {
        self.config.election.is_some()
    }

    /// Whether scopes are configured, so that each key prefix has its own writer.
    #[inline]
    pub(crate) fn has_scopes(&self) -> bool {
        self.router.is_some()
    }

    pub(crate) fn router(&self) -> Option<&Arc<Router>> {
        self.router.as_ref()
    }

    /// Whether `replica-priority` is 0, so that this member is not elected unless an operator names it.
    pub(crate) fn has_priority_zero(&self) -> bool {
        self.settings.replication.replica_priority == Some(0)
    }

    /// Whether this node follows a primary once it has started.
    pub(crate) fn starts_as_replica(&self) -> bool {
        let replication = &self.settings.replication;
        let is_replica =
            replication.role == ReplicationRole::Replica || replication.upstream.is_some();
        self.elects() || (is_replica && !self.has_scopes())
    }

    pub(crate) fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// Returns an id for a cross-shard request or a store lock. It is unique within the process.
    pub(crate) fn new_transaction_id(&mut self) -> TransactionId {
        self.last_transaction += 1;
        TransactionId {
            coordinator: self.id(),
            sequence: self.last_transaction,
        }
    }

    #[inline]
    pub(crate) fn sockets(&mut self) -> &mut Sockets {
        &mut self.sockets
    }

    /// Wakes a shard, possibly this one, so that it rechecks the replies that it is holding back.
    pub(crate) fn wake(&mut self, shard: ShardId) {
        if !self.wakes.contains(&shard) {
            self.wakes.push(shard);
        }
    }

    #[inline]
    pub(crate) fn has_wakes(&self) -> bool {
        !self.wakes.is_empty()
    }

    pub(crate) fn take_wakes(&mut self) -> impl Iterator<Item = ShardId> {
        self.wakes.drain(..)
    }

    /// Asks the host to make room for the `maxclients` of `settings`. Returns how many clients fit, if the host has a limit.
    pub(crate) fn fit_clients(&self, settings: &Settings) -> Option<u32> {
        self.fit_clients.as_ref().map(|fitter| fitter.fit(settings))
    }

    pub(crate) fn set_client_fitter(&mut self, fit: Option<ClientFitter>) {
        self.fit_clients = fit;
    }

    /// Records a fatal error, which stops the process.
    pub(crate) fn fail(&mut self, reason: String) {
        self.failure = Some(reason);
    }

    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self) {
        assert!(self.id().0 < self.shards());
        assert_eq!(
            self.settings.server.threads,
            self.shards(),
            "the shard count is fixed"
        );
        assert!(self.wakes.len() <= usize::from(self.shards()));
    }
}
