//! [`Store`], the public handle of an embedded store.

use crate::FromReply;
use crate::call::Call;
use crate::config::Config;
use crate::core::Core;
use crate::held::Held;
use crate::info::Info;
use crate::log::Access;
use crate::log::OpenReport;
use crate::pubsub::Subscription;
use crate::reach::Reach;
use crate::shared::Shared;
use crate::transaction::Transaction;
use crate::{KevyError, KevyResult};
use kevy_proto::resp::Reply;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// A store inside of this process. Clones are handles of the same store; any thread may use them.
///
/// Its methods are typed versions of the server's commands, and [`Store::command`] accepts any command as a list of
/// arguments. Dropping the last handle stops the store's threads, and syncs a persistent store to disk.
///
/// ```
/// use kevy_embedded::{Config, Store};
///
/// let store = Store::open(Config::default())?;
/// let other = store.clone();
/// std::thread::spawn(move || other.incr(b"visits")).join().unwrap()?;
/// assert_eq!(store.get(b"visits")?, Some(b"1".to_vec()));
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Store {
    shared: Arc<Shared>,
}

impl Store {
    /// Opens a store as `config` says.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default().with_shards(4))?;
    /// assert_eq!(store.dbsize()?, 0);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// If the configuration is invalid, the data directory cannot be opened, or a port cannot be bound.
    pub fn open(config: Config) -> KevyResult<Self> {
        let core = Arc::new(Core::open(config)?);
        // From here on, a failure drops `shared`, which stops the threads that were started.
        let shared = Shared::new(core);
        shared.start()?;
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    /// Opens an in-memory replica of a server with the default settings; see [`Config::with_replica_upstream`]. It
    /// connects in the background. Use [`Store::wait_for_sync`] to wait for the data.
    ///
    /// ```no_run
    /// use kevy_embedded::{KevyError, Store};
    /// use std::time::Duration;
    ///
    /// let replica = Store::open_replica("127.0.0.1:16004")?;
    /// assert!(replica.wait_for_sync(Duration::from_secs(5)));
    /// let value = replica.get(b"hello")?;
    /// assert!(matches!(replica.set(b"k", b"v"), Err(KevyError::ReadOnly)));
    /// # Ok::<(), KevyError>(())
    /// ```
    ///
    /// # Errors
    /// [`KevyError::InvalidInput`] if `upstream` is not in the form `host:port`.
    pub fn open_replica(upstream: &str) -> KevyResult<Self> {
        Self::open(Config::default().with_replica_upstream(upstream))
    }

    pub(crate) fn core(&self) -> &Core {
        &self.shared.core
    }

    // ---- commands ------------------------------------------------------------------------------------------------

    /// Runs a command given as its name and arguments, and returns its RESP3 reply. Connection and server
    /// commands, such as `MULTI`, `CONFIG` and `EVAL`, are not available.
    ///
    /// ```
    /// use kevy_embedded::{Config, Reply, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// assert_eq!(store.command(&["SET", "k", "v"])?, Reply::OK);
    /// assert_eq!(store.command(&["STRLEN", "k"])?, Reply::Integer(1));
    /// assert!(store.command(&["STRLEN"]).is_err());
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// If the command fails or is refused.
    pub fn command<A: AsRef<[u8]>>(&self, args: &[A]) -> KevyResult<Reply> {
        self.core().execute(Call::from_args(args)?.words())
    }

    /// Runs a [`Call`], and converts its reply to `T`.
    ///
    /// ```
    /// use kevy_embedded::{Call, Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// store.rpush(b"list", &[b"a", b"b", b"a"])?;
    /// let call = Call::new("LPOS").arg(b"list").arg("a").arg("COUNT").count(0);
    /// assert_eq!(store.call::<Vec<i64>>(&call)?, [0, 2]);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// If the command fails or is refused.
    pub fn call<T: FromReply>(&self, call: &Call) -> KevyResult<T> {
        call.check()?;
        Ok(T::from_reply(self.core().execute(call.words())?)?)
    }

    /// The string at `key`.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// assert_eq!(store.get(b"k")?, None);
    /// store.set(b"k", b"v")?;
    /// assert_eq!(store.get(b"k")?, Some(b"v".to_vec()));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// [`KevyError::WrongType`](KevyError::WrongType) if the key holds another type.
    pub fn get(&self, key: &[u8]) -> KevyResult<Option<Vec<u8>>> {
        let core = self.core();
        if core.member.is_some() {
            return self.call(&Call::new("GET").arg(key));
        }
        core.check_use(false)?;
        core.check_copy()?;
        let owner = core.map.owner_of_key(key).index();
        let mut held = Held::lock(core, owner, std::iter::empty())?;
        let seen = core.admit(&mut held, Access::ReadKey(key));
        let now = held.now;
        let shard = held.shard(owner)?;
        let found = shard.keyspace.string(key, now, &mut shard.effects);
        let value = found.map(|value| value.map(<[u8]>::to_vec));
        // Log the key's removal if it had expired, and unlock the shard. A log error is ignored, so that reads work while the
        // disk fails.
        let _ = core.settle(held);
        core.wait(&seen)?;
        Ok(value?)
    }

    /// Runs `work` as a transaction. Other threads never see a partial result, and all changes are rolled back if `work` returns
    /// an error or panics. The whole store is locked meanwhile; [`Store::atomic_keys`] locks only some shards.
    ///
    /// Inside `work`, use the transaction and not the store. A command on the store returns an error, since it would deadlock.
    ///
    /// ```
    /// use kevy_embedded::{Config, KevyError, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// let given_up = store.atomic(|tx| -> Result<(), KevyError> {
    ///     tx.incr(b"n")?;
    ///     Err(KevyError::Aborted("no".to_owned()))
    /// });
    /// assert!(given_up.is_err());
    /// assert_eq!(store.get(b"n")?, None);
    /// let n = store.atomic(|tx| {
    ///     tx.incr(b"n")?;
    ///     tx.incr(b"n")
    /// })?;
    /// assert_eq!(n, 2);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// The error that `work` returns, or an error from writing the log.
    pub fn atomic<T>(
        &self,
        work: impl FnOnce(&mut Transaction<'_>) -> KevyResult<T>,
    ) -> KevyResult<T> {
        self.atomic_over(&Reach::Each, work)
    }

    /// Like [`Store::atomic`], for work that uses only `keys`. It locks only their shards, so commands on other shards keep running.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// store.atomic_keys(&[b"a", b"b"], |tx| {
    ///     tx.set(b"a", b"1")?;
    ///     tx.set(b"b", b"1")
    /// })?;
    /// assert_eq!(store.exists(&[b"a", b"b"])?, 2);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// As [`Store::atomic`]. Inside `work`, a key outside the locked shards gives [`KevyError::InvalidInput`](KevyError::InvalidInput).
    pub fn atomic_keys<T>(
        &self,
        keys: &[&[u8]],
        work: impl FnOnce(&mut Transaction<'_>) -> KevyResult<T>,
    ) -> KevyResult<T> {
        let owners = keys.iter().map(|key| self.core().map.owner_of_key(key));
        self.atomic_over(&Reach::owners(owners), work)
    }

    fn atomic_over<T>(
        &self,
        reach: &Reach,
        work: impl FnOnce(&mut Transaction<'_>) -> KevyResult<T>,
    ) -> KevyResult<T> {
        let mut transaction = Transaction::begin(self.core(), reach)?;
        match work(&mut transaction) {
            Ok(value) => transaction.commit().map(|()| value),
            Err(error) => transaction.abort().and(Err(error)),
        }
    }

    // ---- messages ------------------------------------------------------------------------------------------------

    /// Delivers `payload` to this store's subscribers of `channel`. Returns the number of matching subscriptions.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// assert_eq!(store.publish(b"news", b"nobody listens"), 0);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn publish(&self, channel: &[u8], payload: &[u8]) -> usize {
        self.core().pubsub.publish(channel, payload)
    }

    /// Subscribes to channels. The subscription receives the messages that are published from now on.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// let subscription = store.subscribe(&[b"news", b"weather"]);
    /// store.publish(b"weather", b"rain");
    /// assert_eq!(subscription.recv().expect("published").payload, b"rain");
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn subscribe(&self, channels: &[&[u8]]) -> Subscription {
        self.core().pubsub.subscribe(channels, false)
    }

    /// Subscribes to all channels that match the glob patterns.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// let subscription = store.psubscribe(&[b"user:*"]);
    /// store.publish(b"user:7", b"came");
    /// let message = subscription.recv().expect("published");
    /// assert_eq!(message.pattern.as_deref(), Some(&b"user:*"[..]));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn psubscribe(&self, patterns: &[&[u8]]) -> Subscription {
        self.core().pubsub.subscribe(patterns, true)
    }

    // ---- replication ---------------------------------------------------------------------------------------------

    /// Whether the store follows a server.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// assert!(!Store::open(Config::default())?.is_replica());
    /// assert!(Store::open_replica("127.0.0.1:16004")?.is_replica());
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn is_replica(&self) -> bool {
        self.core().replica.is_some()
    }

    /// Waits until a replica has caught up with its primary on the current connection. The primary reports
    /// its position in a heartbeat once a second, so more recent writes may still be missing. Returns `false`
    /// if catching up takes longer than `timeout`, and `true` immediately if the store is not a replica.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// use std::time::Duration;
    ///
    /// let primary = Store::open(Config::default().with_embed_writer("127.0.0.1:0"))?;
    /// primary.set(b"k", b"v")?;
    /// let upstream = primary.embed_writer_addr().expect("a writer").to_string();
    /// let replica = Store::open_replica(&upstream)?;
    /// assert!(replica.wait_for_sync(Duration::from_secs(30)));
    /// assert_eq!(replica.get(b"k")?, Some(b"v".to_vec()));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn wait_for_sync(&self, timeout: Duration) -> bool {
        let replica = self.core().replica.as_ref();
        replica.is_none_or(|replica| replica.wait(timeout))
    }

    /// Returns the address on which the store listens for replicas, if [`Config::with_embed_writer`] is set.
    /// For port 0, it contains the port that the system chose.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let writer = Store::open(Config::default().with_embed_writer("127.0.0.1:0"))?;
    /// let address = writer.embed_writer_addr().expect("a writer");
    /// let replica = Store::open_replica(&address.to_string())?;
    /// assert!(replica.wait_for_sync(std::time::Duration::from_secs(30)));
    /// writer.set(b"k", b"v")?;
    /// while replica.get(b"k")? != Some(b"v".to_vec()) {
    ///     std::thread::yield_now();
    /// }
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn embed_writer_addr(&self) -> Option<SocketAddr> {
        let writer = self.core().writer.as_ref();
        writer.map(|writer| writer.address)
    }

    // ---- files ---------------------------------------------------------------------------------------------------

    /// Syncs all earlier writes to disk, regardless of [`Config::with_appendfsync`]. Does nothing for an in-memory store.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let store = Store::open(Config::default().with_persist(&directory))?;
    /// store.set(b"k", b"v")?;
    /// store.fsync_aof()?;
    /// drop(store);
    /// let store = Store::open(Config::default().with_persist(&directory))?;
    /// assert_eq!(store.get(b"k")?, Some(b"v".to_vec()));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// [`KevyError::NotDurable`](KevyError::NotDurable) if the disk fails.
    pub fn fsync_aof(&self) -> KevyResult<()> {
        self.core().check_use(false)?;
        self.core().log.as_ref().map_or(Ok(()), |log| log.sync())
    }

    /// Writes a snapshot that replaces the log, and waits for it to finish. Other threads can read and write meanwhile.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let store = Store::open(Config::default().with_persist(&directory))?;
    /// store.set(b"k", b"v")?;
    /// store.save_snapshot()?;
    /// assert!(store.info().log.expect("it has files").snapshots > 0);
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// [`KevyError::Unsupported`](KevyError::Unsupported) without a directory, and as [`Store::fsync_aof`].
    pub fn save_snapshot(&self) -> KevyResult<()> {
        self.core().check_use(false)?;
        match &self.core().log {
            Some(log) => log.save(),
            None => Err(KevyError::Unsupported(
                "a snapshot needs a data directory; set with_persist".to_owned(),
            )),
        }
    }

    /// Compacts the log. This is an alias of [`Store::save_snapshot`].
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let store = Store::open(Config::default().with_persist(&directory))?;
    /// for _ in 0..1000 {
    ///     store.incr(b"visits")?;
    /// }
    /// store.rewrite_aof()?;
    /// drop(store);
    /// let store = Store::open(Config::default().with_persist(&directory))?;
    /// assert_eq!(store.get(b"visits")?, Some(b"1000".to_vec()));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// As [`Store::save_snapshot`].
    pub fn rewrite_aof(&self) -> KevyResult<()> {
        self.save_snapshot()
    }

    // ---- status --------------------------------------------------------------------------------------------------

    /// Returns the store's statistics. Inside a transaction they include the changes that open transactions have made so far.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// store.set(b"k", b"v")?;
    /// store.get(b"k")?;
    /// store.get(b"nothing")?;
    /// let info = store.info();
    /// assert_eq!((info.keys, info.hits, info.misses), (1, 1, 1));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn info(&self) -> Info {
        Info::of(self.core())
    }

    /// Returns the results of loading the data directory. The report is empty for an in-memory store.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// let config = Config::default().with_persist(&directory);
    /// Store::open(config.clone())?.mset(&[(b"a", b"1"), (b"b", b"2")])?;
    /// let report = Store::open(config)?.open_report();
    /// assert_eq!((report.keys, report.torn.len()), (2, 0));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn open_report(&self) -> OpenReport {
        let log = self.core().log.as_ref();
        log.map_or_else(OpenReport::default, |log| log.report.clone())
    }

    /// Removes a batch of expired keys, and returns whether more remain. Use it with [`Config::with_ttl_reaper_manual`].
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// assert!(!store.tick(), "nothing is due");
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    pub fn tick(&self) -> bool {
        let core = self.core();
        core.check_use(false).is_ok() && core.expire(core.config.reaper_samples)
    }

    /// Shuts the store down. Calls on any of its handles then return
    /// [`KevyError::Closed`](KevyError::Closed). Dropping the last handle also shuts it down.
    ///
    /// ```
    /// use kevy_embedded::{Config, KevyError, Store};
    ///
    /// let store = Store::open(Config::default())?;
    /// let other = store.clone();
    /// store.shutdown()?;
    /// assert!(matches!(other.get(b"k"), Err(KevyError::Closed)));
    /// # Ok::<(), kevy_embedded::KevyError>(())
    /// ```
    ///
    /// # Errors
    /// If some writes could not be synced to disk.
    pub fn shutdown(&self) -> KevyResult<()> {
        self.core().check_use(false)?;
        self.shared.end()
    }
}
