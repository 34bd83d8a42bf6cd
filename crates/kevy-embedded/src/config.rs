//! The configuration of a store, with builder methods.

mod members;

use crate::replica::RECONNECT;
use crate::writer::BACKLOG_BYTES;
use crate::{KevyError, KevyResult};
pub use kevy_engine::keyspace::EvictionPolicy;
use kevy_engine::keyspace::Partition;
use kevy_engine::keyspace::Policy;
use kevy_proto::replication::MAX_REPLICA_ID_BYTES;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How many shards a store in memory has for each core: two threads then rarely want the same one.
const SHARDS_PER_CORE: usize = 8;
/// Most shards that a store has unless it is told otherwise.
const MOST_SHARDS: usize = 64;
/// How often keys whose time has come are looked for.
const REAPER_INTERVAL: Duration = Duration::from_millis(100);
/// How many keys are removed at a time by the reaper, of one shard.
const REAPER_SAMPLES: usize = 200;

/// When what was written is made durable.
///
/// ```
/// use kevy_embedded::{AppendFsync, Config, Store};
///
/// # let directory = tempfile::tempdir()?;
/// let config = Config::default().with_persist(&directory).with_appendfsync(AppendFsync::Always);
/// Store::open(config)?.set(b"k", b"durable when this returns")?;
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AppendFsync {
    /// Before the call that wrote it returns, and before anybody else reads it in a call that returns. While the disk fails,
    /// reads go on, and can return a write that was refused as not durable.
    Always,
    /// Within a second.
    #[default]
    EverySecond,
    /// When the operating system likes.
    Never,
}

/// The configuration of a store. The default is an in-memory store without eviction.
///
/// ```
/// use kevy_embedded::{Config, EvictionPolicy, Store};
///
/// let config = Config::default()
///     .with_max_memory(64 << 20)
///     .with_eviction(EvictionPolicy::AllKeysLru)
///     .with_shards(4);
/// let cache = Store::open(config)?;
/// assert_eq!(cache.info().shards, 4);
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) shards: Option<usize>,
    pub(crate) max_memory_bytes: u64,
    pub(crate) eviction: Policy,
    pub(crate) reaper_interval: Option<Duration>,
    pub(crate) reaper_samples: usize,
    pub(crate) data_dir: Option<PathBuf>,
    pub(crate) appendfsync: AppendFsync,
    pub(crate) rewrite_percentage: u64,
    pub(crate) rewrite_min_bytes: u64,
    pub(crate) replica_upstream: Option<String>,
    pub(crate) replica_members: Vec<String>,
    pub(crate) replica_id: Option<String>,
    pub(crate) replica_reconnect: (Duration, Duration),
    pub(crate) embed_writer: Option<String>,
    pub(crate) embed_writer_backlog: usize,
    pub(crate) node_id: Option<String>,
    pub(crate) peers: Option<String>,
    pub(crate) scopes: Option<String>,
    pub(crate) elect_port_base: Option<u16>,
    pub(crate) elect_bind: Option<String>,
    pub(crate) follow: Option<String>,
    pub(crate) min_replicas_to_write: usize,
    pub(crate) auto_handback: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            shards: None,
            max_memory_bytes: 0,
            eviction: Policy::NoEviction,
            reaper_interval: Some(REAPER_INTERVAL),
            reaper_samples: REAPER_SAMPLES,
            data_dir: None,
            appendfsync: AppendFsync::default(),
            rewrite_percentage: 100,
            rewrite_min_bytes: 64 << 20,
            replica_upstream: None,
            replica_members: Vec::new(),
            replica_id: None,
            replica_reconnect: RECONNECT,
            embed_writer: None,
            embed_writer_backlog: BACKLOG_BYTES,
            node_id: None,
            peers: None,
            scopes: None,
            elect_port_base: None,
            elect_bind: None,
            follow: None,
            min_replicas_to_write: 0,
            auto_handback: false,
        }
    }
}

impl Config {
    /// Over how many locks the keys are placed, 1 to 4096. If not said: eight for each core for a store in memory, and
    /// one for each core for a store with files. The files do not depend on it.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default().with_shards(2))?;
    /// assert_eq!(store.info().shards, 2);
    /// assert!(Store::open(Config::default().with_shards(0)).is_err());
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_shards(mut self, shards: usize) -> Self {
        self.shards = Some(shards);
        self
    }

    /// How many bytes keys and values may take, by estimate; 0: no limit.
    ///
    /// ```
    /// use kevy_embedded::{Config, KevyError, Store};
    ///
    /// let store = Store::open(Config::default().with_shards(1).with_max_memory(100_000))?;
    /// let written = (0..10_000u32).map(|n| store.set(&n.to_be_bytes(), &[0; 100]));
    /// let refused = written.filter_map(Result::err).next();
    /// assert!(matches!(refused, Some(KevyError::OutOfMemory)));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_max_memory(mut self, bytes: u64) -> Self {
        self.max_memory_bytes = bytes;
        self
    }

    /// Which keys go when [`Config::with_max_memory`] is reached; by default none, and what would need more memory is refused
    /// with [`KevyError::OutOfMemory`].
    ///
    /// ```
    /// use kevy_embedded::{Config, EvictionPolicy, Store};
    ///
    /// let config = Config::default().with_shards(1).with_max_memory(100_000);
    /// let cache = Store::open(config.with_eviction(EvictionPolicy::AllKeysLru))?;
    /// for n in 0..10_000u32 {
    ///     cache.set(&n.to_be_bytes(), &[0; 100])?;
    /// }
    /// assert!(cache.info().evicted_keys > 0);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_eviction(mut self, policy: EvictionPolicy) -> Self {
        self.eviction = policy.into();
        self
    }

    /// How often a thread of the store removes keys whose time has come (100 ms). A key is gone for its readers at once,
    /// whether or not it was removed.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// use std::time::Duration;
    ///
    /// let config = Config::default().with_reaper_interval(Duration::from_millis(5));
    /// let store = Store::open(config)?;
    /// store.set_with_ttl(b"k", b"v", Duration::from_millis(1))?;
    /// while store.info().keys > 0 {
    ///     std::thread::yield_now();
    /// }
    /// assert_eq!(store.info().expired_keys, 1);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_reaper_interval(mut self, interval: Duration) -> Self {
        self.reaper_interval = Some(interval.max(Duration::from_millis(1)));
        self
    }

    /// Lets no thread remove keys whose time has come: [`Store::tick`](crate::Store::tick) does.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// use std::time::Duration;
    ///
    /// let store = Store::open(Config::default().with_ttl_reaper_manual())?;
    /// store.set_with_ttl(b"k", b"v", Duration::from_millis(1))?;
    /// std::thread::sleep(Duration::from_millis(5));
    /// assert_eq!(store.info().keys, 1, "nobody removed it");
    /// store.tick();
    /// assert_eq!(store.info().keys, 0);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_ttl_reaper_manual(mut self) -> Self {
        self.reaper_interval = None;
        self
    }

    /// Keeps everything in files of `directory`, which is made if it is not there. They are the server's: either can open what
    /// the other wrote, one at a time.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let config = Config::default().with_persist(&directory);
    /// Store::open(config.clone())?.set(b"k", b"v")?;
    /// assert_eq!(Store::open(config)?.get(b"k")?, Some(b"v".to_vec()));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_persist(mut self, directory: impl AsRef<Path>) -> Self {
        self.data_dir = Some(directory.as_ref().to_owned());
        self
    }

    /// When what was written is made durable, if [`Config::with_persist`] is used.
    ///
    /// ```
    /// use kevy_embedded::{AppendFsync, Config, Store};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let config = Config::default().with_persist(&directory).with_appendfsync(AppendFsync::Never);
    /// let store = Store::open(config)?;
    /// store.set(b"k", b"v")?;
    /// store.fsync_aof()?;
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_appendfsync(mut self, appendfsync: AppendFsync) -> Self {
        self.appendfsync = appendfsync;
        self
    }

    /// A snapshot takes the place of the log when that has at least `min_bytes` and has grown by `percentage` of the last
    /// snapshot's size (64 MiB, 100 %).
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let config = Config::default().with_persist(&directory).with_auto_aof_rewrite(200, 1 << 20);
    /// assert!(Store::open(config)?.info().log.is_some());
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_auto_aof_rewrite(mut self, percentage: u64, min_bytes: u64) -> Self {
        self.rewrite_percentage = percentage;
        self.rewrite_min_bytes = min_bytes;
        self
    }

    /// Lets the log grow until [`Store::rewrite_aof`](crate::Store::rewrite_aof) is called.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let config = Config::default().with_persist(&directory).with_auto_aof_rewrite_disabled();
    /// let store = Store::open(config)?;
    /// store.set(b"k", b"v")?;
    /// store.rewrite_aof()?;
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_auto_aof_rewrite_disabled(mut self) -> Self {
        self.rewrite_percentage = 0;
        self
    }

    /// Lets the store follow the server whose replicas connect at `upstream` (`host:port`, the server's `listen_port_base`): it
    /// holds what the server holds, and refuses writes with [`KevyError::ReadOnly`]. Its keys are in memory alone.
    ///
    /// ```
    /// use kevy_embedded::{Config, KevyError, Store};
    ///
    /// let primary = Store::open(Config::default().with_embed_writer("127.0.0.1:0"))?;
    /// let upstream = primary.embed_writer_addr().expect("a writer").to_string();
    /// let replica = Store::open(Config::default().with_replica_upstream(&upstream))?;
    /// assert!(matches!(replica.set(b"k", b"v"), Err(KevyError::ReadOnly)));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_replica_upstream(mut self, upstream: &str) -> Self {
        self.replica_upstream = Some(upstream.to_owned());
        self
    }

    /// Other members of the upstream's cluster, each as `host:port` with its `listen_port_base`. A replica asks them for the primary
    /// if the upstream is down when the store is opened. Otherwise it learns the members from the upstream.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let config = Config::default().with_replica_upstream("127.0.0.1:16004");
    /// let replica = Store::open(config.clone().with_replica_members(&["127.0.0.1:16104", "127.0.0.1:16204"]))?;
    /// assert!(Store::open(config.with_replica_members(&["no-port"])).is_err());
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_replica_members(mut self, members: &[&str]) -> Self {
        self.replica_members = members.iter().map(|&member| member.to_owned()).collect();
        self
    }

    /// How the store is called on its primary: 1 to 64 visible ASCII characters, different for each replica. If not said: a
    /// name with a random number.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let config = Config::default().with_replica_upstream("127.0.0.1:16004");
    /// let replica = Store::open(config.clone().with_replica_id("backup-svc-region-a"))?;
    /// assert!(Store::open(config.with_replica_id("no spaces")).is_err());
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_replica_id(mut self, id: &str) -> Self {
        self.replica_id = Some(id.to_owned());
        self
    }

    /// How long a replica waits before it connects again: at first, doubling, and at most (100 ms, 5 s).
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// use std::time::Duration;
    ///
    /// let config = Config::default()
    ///     .with_replica_upstream("127.0.0.1:16004")
    ///     .with_replica_reconnect(Duration::from_millis(50), Duration::from_secs(10));
    /// assert!(Store::open(config)?.is_replica());
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_replica_reconnect(mut self, min: Duration, max: Duration) -> Self {
        let min = min.max(Duration::from_millis(1));
        self.replica_reconnect = (min, max.max(min));
        self
    }

    /// Lets others follow the store: it listens at `address` (`host:port`; port 0 for any, which
    /// [`Store::embed_writer_addr`](crate::Store::embed_writer_addr) tells) and streams whatever is written here, all shards in one stream, to
    /// `kevy_replicate::ReplicaClient`, to other stores ([`Config::with_replica_upstream`]) and to servers with
    /// `[replication] role = "replica"` and `upstream = "host:port"`.
    ///
    /// Whoever connects can read everything: there are neither passwords nor encryption. A loopback address keeps it within
    /// the machine.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let writer = Store::open(Config::default().with_embed_writer("127.0.0.1:0"))?;
    /// writer.set(b"app:billing:invoice:42", b"...")?;
    /// assert_eq!(writer.info().writer.expect("it is one").last_offset, 1);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_embed_writer(mut self, address: &str) -> Self {
        self.embed_writer = Some(address.to_owned());
        self
    }

    /// How many bytes of recent writes a store with [`Config::with_embed_writer`] keeps for replicas that lag or
    /// reconnect (256 MiB, allocated on demand). A replica that is further behind gets a snapshot.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let config = Config::default().with_embed_writer("127.0.0.1:0");
    /// let writer = Store::open(config.with_embed_writer_backlog(1 << 20))?;
    /// writer.set(b"k", &[0; 1000])?;
    /// let info = writer.info().writer.expect("it is one");
    /// assert!(info.backlog_bytes > 1000 && info.backlog_bytes <= 1 << 20);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    #[must_use]
    pub fn with_embed_writer_backlog(mut self, bytes: usize) -> Self {
        self.embed_writer_backlog = bytes;
        self
    }

    /// Refuses an invalid replica id, and settings that conflict with each other.
    ///
    /// # Errors
    /// [`KevyError::InvalidInput`], [`KevyError::Unsupported`].
    pub(crate) fn check(&self) -> KevyResult<()> {
        let is_name = |id: &String| {
            (1..=MAX_REPLICA_ID_BYTES).contains(&id.len())
                && id.bytes().all(|b| b.is_ascii_graphic())
        };
        if self.replica_id.as_ref().is_some_and(|id| !is_name(id)) {
            let text = "the replica id must have 1 to 64 visible ASCII characters";
            return Err(KevyError::InvalidInput(text.to_owned()));
        }
        if self.replica_upstream.is_some() && self.embed_writer.is_some() {
            let text = "chained replication; connect other replicas to the primary";
            return Err(KevyError::Unsupported(text.to_owned()));
        }
        if self.replica_upstream.is_some() && self.data_dir.is_some() {
            let text = "a replica cannot have a data directory; remove with_persist";
            return Err(KevyError::Unsupported(text.to_owned()));
        }
        Ok(())
    }

    /// How many shards the store has.
    pub(crate) fn shard_count(&self) -> KevyResult<u16> {
        if let Some(shards) = self.shards {
            let in_range = (1..=usize::from(Partition::MOST)).contains(&shards);
            return if in_range {
                Ok(shards as u16)
            } else {
                Err(KevyError::InvalidInput(format!(
                    "the shard count must be 1 to {}, not {shards}",
                    Partition::MOST
                )))
            };
        }
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let each = if self.data_dir.is_some() {
            1
        } else {
            SHARDS_PER_CORE
        };
        Ok((cores * each).clamp(1, MOST_SHARDS) as u16)
    }
}
