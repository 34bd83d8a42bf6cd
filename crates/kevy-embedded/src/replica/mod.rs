//! The replica side of replication. One thread ([`host`]) does the I/O, [`follower`] drives the same protocol
//! state machine as a server, and [`apply`] applies the entries to the shards.

mod apply;
mod follower;
mod host;
mod probes;

use crate::config::Config;
use crate::core::{Core, lock, random};
use crate::{KevyError, KevyResult};
use kevy_proto::replication::Address;
use kevy_replicate::SinkConfig;
use mio::{Poll, Waker};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// The default initial and maximum delays before reconnecting.
pub(crate) const RECONNECT: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_secs(5));
/// The default prefix of a store's replica name, to which a number is appended.
const ID: &str = "kevy-embedded-replica";

/// A replica's configuration and status, shared between its thread and the store's handles.
#[derive(Debug)]
pub(crate) struct Replica {
    /// Where the primary listens for replicas.
    host: String,
    port: u16,
    /// The cluster members to ask for the current primary if the configured upstream is down at startup.
    members: Vec<Address>,
    sink_config: SinkConfig,
    state: Mutex<State>,
    /// Whether the replica has caught up at least once. Reads check this without a lock.
    has_copy: AtomicBool,
    /// Signalled when `has_caught_up` changes, or the replica is told to stop.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    info: ReplicaInfo,
    /// Whether the replica is connected, and has caught up with the primary since it connected.
    has_caught_up: bool,
    /// The primary's address, if it was discovered by asking the members of the configured upstream's cluster.
    found: Option<Address>,
    is_stopping: bool,
    waker: Option<Waker>,
}

/// The replication status of a store that is a replica.
///
/// ```
/// use kevy_embedded::{ReplicaInfo, Store};
///
/// let replica = Store::open_replica("127.0.0.1:1")?;
/// let info: ReplicaInfo = replica.info().replica.expect("it is one");
/// assert!(!info.is_synced && info.upstream == "127.0.0.1:1");
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaInfo {
    /// The configured address of the primary.
    pub upstream: String,
    /// The address of the current primary. It differs from `upstream` if the cluster has elected another primary.
    pub primary: String,
    /// The id of the primary's replication group, once a member has reported it. From then on, the store
    /// follows only servers of that group.
    pub group_id: Option<String>,
    /// The number of replication streams: 1, or 0 before the first connection to the primary.
    pub streams: usize,
    /// The number of connected replication streams: 0 or 1.
    pub connected: usize,
    /// Whether the store holds a consistent, though possibly outdated, copy of the primary's data.
    pub is_synced: bool,
    /// The offset of the last entry that was applied.
    pub applied_offset: u64,
    /// The number of entries that the primary is known to have and this replica has not applied.
    pub lag_frames: u64,
    /// The last replication error.
    pub last_error: Option<String>,
}

impl Replica {
    /// Creates the replica state, if the store is configured to follow a primary.
    ///
    /// # Errors
    /// [`KevyError::InvalidInput`] if the upstream or a member is not in the form `host:port`.
    pub(crate) fn of(config: &Config) -> KevyResult<Option<Self>> {
        let upstream = config.replica_upstream.as_deref();
        let replica = upstream.map(|upstream| {
            let members = config.replica_members.iter().map(|member| {
                Address::parse(member).ok_or_else(|| {
                    KevyError::InvalidInput(format!("the member '{member}' must be host:port"))
                })
            });
            let replica = Self::new(config, upstream, members.collect::<KevyResult<_>>()?);
            replica.ok_or_else(|| {
                KevyError::InvalidInput(format!("the upstream '{upstream}' must be host:port"))
            })
        });
        replica.transpose()
    }

    fn new(config: &Config, upstream: &str, members: Vec<Address>) -> Option<Self> {
        let (host, port) = upstream.rsplit_once(':')?;
        let name = || format!("{ID}-{:08x}", random() as u32);
        let id = config.replica_id.clone().unwrap_or_else(name);
        Some(Self {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok().filter(|port| *port > 0)?,
            members,
            sink_config: SinkConfig {
                reconnect_min: config.replica_reconnect.0,
                reconnect_max: config.replica_reconnect.1,
                ..SinkConfig::new(&id)
            },
            state: Mutex::default(),
            has_copy: AtomicBool::new(false),
            changed: Condvar::new(),
        })
    }

    /// Starts the replication thread.
    ///
    /// # Errors
    /// If the thread or its poller cannot be created.
    pub(crate) fn start(self: &Arc<Self>, core: Arc<Core>) -> std::io::Result<JoinHandle<()>> {
        let (replica, poll) = (Arc::clone(self), Poll::new()?);
        lock(&self.state).waker = Some(Waker::new(poll.registry(), host::WAKER)?);
        let thread = Builder::new().name("kevy-replica".to_owned());
        thread.spawn(move || host::run(&replica, &core, poll))
    }

    /// Tells the thread to close its connections and end.
    pub(crate) fn stop(&self) {
        let mut state = lock(&self.state);
        state.is_stopping = true;
        // If this fails, the thread wakes at its next deadline.
        let _ = state.waker.as_ref().map(Waker::wake);
        self.changed.notify_all();
    }

    /// Waits until the replica has caught up with its primary. Returns `false` if that takes longer than `timeout`.
    pub(crate) fn wait(&self, timeout: Duration) -> bool {
        let state = lock(&self.state);
        let is_behind = |state: &mut State| !state.is_stopping && !state.has_caught_up;
        let waited = self.changed.wait_timeout_while(state, timeout, is_behind);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.has_caught_up
    }

    /// Refuses reads before the first sync.
    pub(crate) fn check_copy(&self) -> KevyResult<()> {
        if self.has_copy.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(KevyError::Unavailable(format!(
            "LOADING this replica has not synced with {}:{} yet. Call wait_for_sync first; info().replica has the last error",
            self.host, self.port
        )))
    }

    pub(crate) fn info(&self) -> ReplicaInfo {
        let state = lock(&self.state);
        let upstream = format!("{}:{}", self.host, self.port);
        ReplicaInfo {
            primary: state
                .found
                .as_ref()
                .map_or_else(|| upstream.clone(), Address::to_string),
            upstream,
            ..state.info.clone()
        }
    }

    fn note_error(&self, error: String) {
        tracing::warn!(upstream = self.host, port = self.port, "{error}");
        lock(&self.state).info.last_error = Some(error);
    }
}
