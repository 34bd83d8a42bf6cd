//! The handle that a program has.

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
/// Its verbs are the server's commands with Rust types; [`Store::command`] takes any command as words. The last handle that is
/// dropped ends the store's threads and, with files, makes everything durable.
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
    /// If that is not possible.
    pub fn open(config: Config) -> KevyResult<Self> {
        let core = Arc::new(Core::open(config)?);
        // From here on, a failure drops `shared`, which stops the threads that were started.
        let shared = Shared::new(core);
        shared.start()?;
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    /// Opens a store in memory that follows a server, with the defaults: see [`Config::with_replica_upstream`]. It connects in
    /// the background; [`Store::wait_for_sync`] waits for it.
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
    /// [`KevyError::InvalidInput`] if `upstream` is no `host:port`.
    pub fn open_replica(upstream: &str) -> KevyResult<Self> {
        Self::open(Config::default().with_replica_upstream(upstream))
    }

    pub(crate) fn core(&self) -> &Core {
        &self.shared.core
    }

    // ---- commands ------------------------------------------------------------------------------------------------

    /// Runs a command given as its words; the reply is RESP3's. What belongs to a connection or to a server (`MULTI`, `CONFIG`,
    /// `EVAL`) is unknown here.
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
    /// What the command refuses.
    pub fn command<A: AsRef<[u8]>>(&self, args: &[A]) -> KevyResult<Reply> {
        self.core().execute(Call::from_args(args)?.words())
    }

    /// Runs a command and gives its reply as a value; see [`Call`].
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
    /// What the command refuses.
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
    /// [`KevyError::WrongType`](KevyError::WrongType) if it is something else.
    pub fn get(&self, key: &[u8]) -> KevyResult<Option<Vec<u8>>> {
        let core = self.core();
        if core.member.is_some() {
            return self.call(&Call::new("GET").arg(key));
        }
        core.check_use(false)?;
        let owner = core.map.owner_of_key(key).index();
        let mut held = Held::lock(core, owner, std::iter::empty())?;
        let seen = core.admit(&mut held, Access::ReadKey(key));
        let now = held.now;
        let shard = held.shard(owner)?;
        let found = shard.keyspace.string(key, now, &mut shard.effects);
        let value = found.map(|value| value.map(<[u8]>::to_vec));
        // A log failure is ignored, so that durable data stays readable while the disk fails.
        let _ = core.settle(held);
        core.wait(&seen)?;
        Ok(value?)
    }

    /// Runs `work` as one: nobody sees a part of it, and if it gives an error, or panics, nothing of it is left. All keys of
    /// the store wait meanwhile; [`Store::atomic_keys`] lets others go on.
    ///
    /// The store itself must not be used within `work`: it says so instead of waiting for itself.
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
    /// What `work` gives; if the log cannot be written, that.
    pub fn atomic<T>(
        &self,
        work: impl FnOnce(&mut Transaction<'_>) -> KevyResult<T>,
    ) -> KevyResult<T> {
        self.atomic_over(&Reach::Each, work)
    }

    /// As [`Store::atomic`], for work that touches none but `keys`: those of other shards go on meanwhile.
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
    /// As [`Store::atomic`]; [`KevyError::InvalidInput`](KevyError::InvalidInput) within `work` for keys that were not named.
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

    /// Hands `payload` to whoever has subscribed to `channel` in this process; gives how often.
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

    /// Subscribes to channels: everything that is published to them from now on.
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

    /// Subscribes to all channels whose names fit glob patterns.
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

    // ---- following -----------------------------------------------------------------------------------------------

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

    /// Waits until a replica has everything that its primary is known to have: what was written there before this was called
    /// and not within the last second, the time between two heartbeats. False if that takes longer than `timeout`; true at
    /// once for a store that follows nobody.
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

    /// Where replicas connect to a store with [`Config::with_embed_writer`]: the port that the system chose for port 0.
    ///
    /// ```
    /// use kevy_embedded::{Config, Store};
    ///
    /// let writer = Store::open(Config::default().with_embed_writer("127.0.0.1:0"))?;
    /// let address = writer.embed_writer_addr().expect("a writer");
    /// let replica = Store::open_replica(&address.to_string())?;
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

    /// Makes everything durable that was written before, whatever [`Config::with_appendfsync`] says. Nothing to do without a
    /// directory.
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

    /// Writes a snapshot, which takes the place of the log, and waits for it. Others read and write meanwhile.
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

    /// As [`Store::save_snapshot`]: a snapshot is what makes the log short.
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
    /// As there.
    pub fn rewrite_aof(&self) -> KevyResult<()> {
        self.save_snapshot()
    }

    // ---- about it ------------------------------------------------------------------------------------------------

    /// What the store tells about itself.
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

    /// What was found when the directory was opened; nothing without one.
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

    /// Removes keys that have expired, as the reaper would; says whether more are due. For
    /// [`Config::with_ttl_reaper_manual`].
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

    /// Ends the store for all of its handles: from now on they get [`KevyError::Closed`](KevyError::Closed). The same happens when the last one is
    /// dropped.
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
    /// If something could not be made durable.
    pub fn shutdown(&self) -> KevyResult<()> {
        self.core().check_use(false)?;
        self.shared.end()
    }
}
