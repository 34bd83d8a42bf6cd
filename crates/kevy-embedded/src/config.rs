//! The configuration of a store, with builder methods.

mod members;

use crate::EvictionPolicy;
use crate::replica::RECONNECT;
use crate::writer::BACKLOG_BYTES;
use crate::{KevyError, KevyResult};
use kevy_engine::keyspace::Partition;
use kevy_engine::keyspace::Policy;
use kevy_proto::replication::MAX_REPLICA_ID_BYTES;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The default number of shards per core for an in-memory store. With this many, threads rarely contend for a shard.
const SHARDS_PER_CORE: usize = 8;
/// The upper limit on the default shard count.
const MOST_SHARDS: usize = 64;
/// The default interval between scans for expired keys.
const REAPER_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of expired keys that are removed each time a shard is locked.
const REAPER_SAMPLES: usize = 200;

/// The policy for syncing the log to disk, like Redis's `appendfsync`.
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
    /// A write is synced before its call returns, and before any read that sees it returns. While the disk
    /// fails, only the reads that could see an unsynced write fail.
    #[default]
    Always,
    /// A write is synced within a second, so a power loss can lose it after its call has returned.
    EverySecond,
    /// The operating system decides when to sync.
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
    pub(crate) min_replicas_to_write: Option<usize>,
    pub(crate) auto_handback: bool,
    pub(crate) stale_reads: bool,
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
            min_replicas_to_write: None,
            auto_handback: false,
            stale_reads: false,
        }
    }
}

impl Config {
    /// Sets the number of shards, from 1 to 4096. Each shard has its own lock. The default is eight per core for an
    /// in-memory store, and one per core for a persistent store. The files on disk do not depend on the shard count.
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

    /// Limits the estimated memory of keys and values, in bytes. 0 means no limit.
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

    /// Sets which keys are evicted when the [`Config::with_max_memory`] limit is reached. By default none
    /// are, and commands that need more memory fail with [`KevyError::OutOfMemory`].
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

    /// Sets how often a background thread removes expired keys (100 ms by default). An expired key is
    /// invisible to reads even before it is removed.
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

    /// Disables the thread that removes expired keys. Call [`Store::tick`](crate::Store::tick) to remove them.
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

    /// Persists the data in `directory`, which is created if it is missing. The file format is the same as
    /// the server's, so a store and a server can open each other's directories, but not at the same time.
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

    /// Sets when writes are synced to disk. It applies only with [`Config::with_persist`].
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

    /// Sets when the log is automatically replaced by a snapshot: once it has at least `min_bytes`, and has
    /// grown by `percentage` of the last snapshot's size. The defaults are 64 MiB and 100 %. Unless `percentage` is 0, a
    /// snapshot also follows a write within an hour, so that deleted values leave the files.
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

    /// Makes the store a replica of the server at `upstream`, given as `host:port` with the server's
    /// `listen_port_base`. A replica keeps its keys only in memory, and refuses writes with [`KevyError::ReadOnly`].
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

    /// Sets the name that identifies this replica to its primary: 1 to 64 visible ASCII characters, unique
    /// among the replicas. The default name includes a random number.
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

    /// Sets a replica's delay before reconnecting, which starts at `min` and doubles up to `max`. The defaults are 100 ms and 5 s.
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

    /// Makes the store a primary that listens for replicas at `address` (`host:port`). Port 0 selects a free port, which
    /// [`Store::embed_writer_addr`](crate::Store::embed_writer_addr) returns. The writes of all shards are sent as one stream. A
    /// replica can be a `kevy_replicate::ReplicaClient`, another store ([`Config::with_replica_upstream`]), or a server with
    /// `[replication] role = "replica"` and `upstream = "host:port"`.
    ///
    /// Anyone who connects can read all data, since there is no authentication or encryption. Use a loopback
    /// address to allow only local connections.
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

    /// Returns the configured shard count after validating it, or a default based on the number of cores.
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
