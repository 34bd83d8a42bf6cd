//! A store that follows a server: a thread for each of the primary's shards pulls that shard's stream and applies it.
//!
//! The first connection learns how many shards the primary has; then every stream connects to its own port and goes on by
//! itself: it applies entries in order, replaces its part of the keys when a snapshot comes, and connects again when
//! the link is lost. If the primary comes back with another number of shards all of them begin anew.
//!
//! The primary places its keys over its shards, the store over its own: an entry goes to whoever owns its keys here.

mod apply;
mod snapshot;
mod stream;

use crate::config::Config;
use crate::core::{Core, lock, random};
use crate::{KevyError, KevyResult};
use kevy_replicate::{ConnectOptions, ReplicaClient};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};
use stream::Stream;

/// The first and the longest wait before connecting again, if nothing else is said.
pub(crate) const RECONNECT: (Duration, Duration) =
    (Duration::from_millis(100), Duration::from_secs(5));
/// How a store is called on its primary, before a number of its own, if nothing else is said.
const ID: &str = "kevy-embedded-replica";

/// What a store knows of its primary.
#[derive(Debug)]
pub(crate) struct Replica {
    /// Host and port of the primary's first shard, for replicas.
    host: String,
    port: u16,
    id: String,
    reconnect: (Duration, Duration),
    state: Mutex<State>,
    /// Something of the state has changed.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    is_stopping: bool,
    /// The primary has another number of shards than the streams were begun for.
    begins_anew: bool,
    streams: Vec<StreamState>,
    last_error: Option<String>,
}

#[derive(Debug, Default)]
struct StreamState {
    /// To be shut down when the store ends.
    socket: Option<TcpStream>,
    /// What is here is a state that the primary had.
    is_whole: bool,
    /// Everything that the primary is known to have is here.
    has_caught_up: bool,
    applied: u64,
    /// The offset that the primary's next entry will have, as far as is known.
    primary_next: u64,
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
    /// How many streams the primary has; 0 before it was reached.
    pub streams: usize,
    /// How many of them are connected.
    pub connected: usize,
    /// Whether the store holds a state that the primary had, on every stream.
    pub is_synced: bool,
    /// Entries applied, of all streams together.
    pub applied_offset: u64,
    /// Entries that the primary is known to have and that are not here.
    pub lag_frames: u64,
    /// What went wrong last with a connection.
    pub last_error: Option<String>,
}

impl Replica {
    /// For a store that is to follow somebody.
    ///
    /// # Errors
    /// [`KevyError::InvalidInput`] if whom is no `host:port`.
    pub(crate) fn of(config: &Config) -> KevyResult<Option<Self>> {
        let upstream = config.replica_upstream.as_deref();
        let replica = upstream.map(|upstream| {
            let replica = Self::new(config, upstream);
            replica.ok_or_else(|| KevyError::InvalidInput(format!("{upstream} is no host:port")))
        });
        replica.transpose()
    }

    fn new(config: &Config, upstream: &str) -> Option<Self> {
        let (host, port) = upstream.rsplit_once(':')?;
        let name = || format!("{ID}-{:08x}", random() as u32);
        Some(Self {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().ok().filter(|port| *port > 0)?,
            id: config.replica_id.clone().unwrap_or_else(name),
            reconnect: config.replica_reconnect,
            state: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    /// Starts to follow.
    ///
    /// # Errors
    /// If the system has no thread to give.
    pub(crate) fn start(self: &Arc<Self>, core: Arc<Core>) -> std::io::Result<JoinHandle<()>> {
        let replica = Arc::clone(self);
        Builder::new()
            .name("kevy-replica".to_owned())
            .spawn(move || replica.follow(&core))
    }

    /// Ends the connections as the primary likes it: it sees the end of the stream.
    pub(crate) fn stop(&self) {
        let mut state = lock(&self.state);
        state.is_stopping = true;
        state.end_connections();
        self.changed.notify_all();
    }

    /// Waits until everything is here that the primary is known to have; false if that takes longer than `timeout`.
    pub(crate) fn wait(&self, timeout: Duration) -> bool {
        let state = lock(&self.state);
        let is_behind = |state: &mut State| !state.is_stopping && !state.has_caught_up();
        let waited = self.changed.wait_timeout_while(state, timeout, is_behind);
        waited
            .unwrap_or_else(PoisonError::into_inner)
            .0
            .has_caught_up()
    }

    pub(crate) fn info(&self) -> ReplicaInfo {
        let state = lock(&self.state);
        let streams = &state.streams;
        ReplicaInfo {
            upstream: format!("{}:{}", self.host, self.port),
            streams: streams.len(),
            connected: streams.iter().filter(|s| s.socket.is_some()).count(),
            is_synced: !streams.is_empty() && streams.iter().all(|s| s.is_whole),
            applied_offset: streams.iter().map(|s| s.applied).sum(),
            lag_frames: streams
                .iter()
                .map(|s| s.primary_next.saturating_sub(s.applied + 1))
                .sum(),
            last_error: state.last_error.clone(),
        }
    }

    // ---- the threads ---------------------------------------------------------------------------------------------

    fn follow(&self, core: &Core) {
        let mut pause = self.reconnect.0;
        while self.may_go_on() {
            let options = self.options(0);
            match ReplicaClient::connect_with((&*self.host, self.port), &options) {
                Ok(first) => {
                    pause = self.reconnect.0;
                    let shards = first.shards().unwrap_or(1).max(1);
                    self.run_streams(core, shards, first);
                }
                Err(error) => {
                    self.note_error(&error.to_string());
                    self.rest(pause);
                    pause = (pause * 2).min(self.reconnect.1);
                }
            }
        }
    }

    /// Runs a stream for each of the primary's shards until they are to end or to begin anew.
    fn run_streams(&self, core: &Core, shards: u16, first: ReplicaClient) {
        {
            let mut state = lock(&self.state);
            state.begins_anew = false;
            state.streams.clear();
            state
                .streams
                .resize_with(usize::from(shards), StreamState::default);
        }
        std::thread::scope(|scope| {
            for shard in 1..shards {
                let spawned = Builder::new()
                    .name(format!("kevy-replica-{shard}"))
                    .spawn_scoped(scope, move || {
                        Stream::new(self, core, shard, shards).run(None);
                    });
                if let Err(error) = spawned {
                    self.begin_anew(&format!("no thread for a stream: {error}"));
                }
            }
            Stream::new(self, core, 0, shards).run(Some(first));
        });
    }

    fn options(&self, offset: u64) -> ConnectOptions {
        ConnectOptions::new(&self.id, offset)
    }

    fn may_go_on(&self) -> bool {
        !lock(&self.state).is_stopping
    }

    fn note_error(&self, error: &str) {
        tracing::warn!(
            upstream = self.host,
            port = self.port,
            "Replication from the primary failed: {error}"
        );
        lock(&self.state).last_error = Some(error.to_owned());
    }

    fn begin_anew(&self, why: &str) {
        self.note_error(why);
        let mut state = lock(&self.state);
        state.begins_anew = true;
        state.end_connections();
        self.changed.notify_all();
    }

    /// Waits before connecting again, half of it left to chance so that replicas do not come all at once.
    fn rest(&self, pause: Duration) {
        let half = (pause / 2).as_nanos().max(1) as u64;
        let pause = pause / 2 + Duration::from_nanos(random() % half);
        let until = Instant::now() + pause;
        let state = lock(&self.state);
        let goes_on = |state: &mut State| !state.is_stopping && !state.begins_anew;
        let left = until.saturating_duration_since(Instant::now());
        drop(self.changed.wait_timeout_while(state, left, goes_on));
    }
}

impl State {
    fn has_caught_up(&self) -> bool {
        !self.streams.is_empty() && self.streams.iter().all(|stream| stream.has_caught_up)
    }

    /// Says on every connection that no more is coming from here; the primary closes it then.
    fn end_connections(&mut self) {
        for socket in self
            .streams
            .iter()
            .filter_map(|stream| stream.socket.as_ref())
        {
            // One that is gone needs no end.
            let _ = socket.shutdown(Shutdown::Write);
        }
    }
}
