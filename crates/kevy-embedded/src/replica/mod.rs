//! A store that follows a primary. One thread ([`host`]) carries the bytes of its stream to the server's machine
//! ([`follower`]), and [`apply`] changes the keys entry by entry.

mod apply;
mod follower;
mod host;
mod probes;

use crate::config::Config;
use crate::core::{Core, lock, random};
use crate::{KevyError, KevyResult};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Address;
use kevy_replicate::SinkConfig;
use mio::{Poll, Waker};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// The first and the longest wait before connecting again, if nothing else is said.
pub(crate) const RECONNECT: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_secs(5));
/// The default prefix of a store's replica name, to which a number is appended.
const ID: &str = "kevy-embedded-replica";

/// What a store knows of its primary.
#[derive(Debug)]
pub(crate) struct Replica {
    /// Where the primary listens for replicas.
    host: String,
    port: u16,
    /// The members to ask if the upstream is down from the start.
    members: Vec<Address>,
    sink_config: SinkConfig,
    state: Mutex<State>,
    /// The replica has caught up, or is stopping.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    info: ReplicaInfo,
    /// Readers see everything that the primary is known to have.
    has_caught_up: bool,
    /// The primary, if it was found through the upstream's cluster.
    found: Option<Address>,
    is_stopping: bool,
    waker: Option<Waker>,
}

/// How a store that follows a server is doing.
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
    /// The primary's address, as it was given.
    pub upstream: String,
    /// The address that is followed now: `upstream`, or that of the primary which its cluster has elected.
    pub primary: String,
    /// The id of the group that is followed, once a member has named it. The store follows no other server from then on.
    pub group_id: Option<String>,
    /// How many streams the primary has: 1, or 0 before it was reached.
    pub streams: usize,
    /// How many of them are connected.
    pub connected: usize,
    /// Whether the store holds a state that the primary had.
    pub is_synced: bool,
    /// The offset of the last entry that was applied.
    pub applied_offset: u64,
    /// Entries that the primary is known to have and that are not here.
    pub lag_frames: u64,
    /// What went wrong last with a connection.
    pub last_error: Option<String>,
}

impl Replica {
    /// Creates the replica state, if the store is configured to follow a primary.
    ///
    /// # Errors
    /// [`KevyError::InvalidInput`] if whom is no `host:port`.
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
                ..SinkConfig::new(&id, Some((ShardId(0), 1)))
            },
            state: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    /// Starts to follow.
    ///
    /// # Errors
    /// If the system has no thread or descriptor to give.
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

    /// Waits until everything is here that the primary is known to have; false if that takes longer than `timeout`.
    pub(crate) fn wait(&self, timeout: Duration) -> bool {
        let state = lock(&self.state);
        let is_behind = |state: &mut State| !state.is_stopping && !state.has_caught_up;
        let waited = self.changed.wait_timeout_while(state, timeout, is_behind);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.has_caught_up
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
