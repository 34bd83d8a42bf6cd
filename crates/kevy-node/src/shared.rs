//! What the shards of one process share in memory. Shard 0 makes it and sends it to the others.
//!
//! Nobody waits for a latch or the permit while holding a lock in here that another shard may want.

use crate::durability::LentLog;
use crate::durability::Startup;
use crate::exec::Mailboxes;
use crate::log::ShardImage;
use crate::restart::Restart;
use crate::scripting::SharedScripts;
use crate::settings::shutdown_timeout;
use crate::shard::ShardConfig;
use crate::slow_log::SlowLog;
use crate::stats::Summary;
use crate::store::{Admission, Admissions, Ledger, Store, Stores, Watermark};
use crate::subscriptions::Directory;
use crate::tracking::Redirects;
use crossbeam_utils::CachePadded;
use kevy_engine::keyspace::{Keyspace, Partition};
use kevy_proto::ids::ShardId;
use kevy_proto::rng::Rng;
use kevy_proto::time::UnixMillis;
use parking_lot::Mutex;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

/// How many bytes may wait for one shard, in its log buffer or in its mailbox, before no shard reads from clients.
const BACKLOG_BYTES: usize = 64 * 1024 * 1024;

/// What the shards of one process share. Hosts only carry it, in a message.
#[derive(Debug)]
pub struct Shared {
    pub(crate) stores: Arc<Stores>,
    pub(crate) admissions: Admissions,
    pub(crate) ledger: CachePadded<Ledger>,
    pub(crate) mailboxes: Mailboxes,
    pub(crate) directory: CachePadded<Directory>,
    pub(crate) scripts: CachePadded<SharedScripts>,
    pub(crate) redirects: CachePadded<Redirects>,
    pub(crate) slow_log: Mutex<SlowLog>,
    pub(crate) backpressure: Backpressure,
    pub(crate) startup: Startup,
    /// `shutdown-timeout`, in seconds.
    pub(crate) shutdown_timeout: AtomicU64,
    pub(crate) clock: ExpiryClock,
    /// Set if the shards stop in order to be started again.
    pub(crate) restart: OnceLock<Restart>,
    by_shard: Box<[CachePadded<Status>]>,
}

/// What other shards need to know of one shard without asking it.
#[derive(Debug, Default)]
pub(crate) struct Status {
    pub(crate) watermark: Watermark,
    pub(crate) lent_log: LentLog,
    /// Its store's log buffer is not empty.
    pub(crate) has_unlogged: AtomicBool,
    /// On a replica: when it last had everything, in nanoseconds of the monotonic clock; 0 if it never had.
    pub(crate) current_at: AtomicU64,
    /// Its counters as of the last replies that it sent, for scripts, which cannot wait for an answer.
    pub(crate) summary: Mutex<Option<Summary>>,
    /// The files that it has pinned last for a checkpoint.
    pub(crate) image: Mutex<Option<ShardImage>>,
}

impl Shared {
    /// The shared state of a process of so many shards.
    pub(crate) fn new(config: &ShardConfig, shards: u16) -> Self {
        let mut rng = Rng::from_seed(config.seed);
        let stores = (0..shards).map(|index| {
            let partition = Partition {
                index,
                count: shards,
            };
            Store::new(
                Keyspace::with_partition(rng.next_u64(), partition),
                &config.settings,
            )
        });
        Self {
            stores: Arc::new(Stores::new(stores)),
            admissions: Admissions::new(shards, &initial_admission(config)),
            ledger: CachePadded::default(),
            mailboxes: Mailboxes::new(shards),
            directory: CachePadded::default(),
            scripts: CachePadded::default(),
            redirects: CachePadded::default(),
            slow_log: Mutex::default(),
            restart: OnceLock::new(),
            backpressure: Backpressure::default(),
            startup: Startup::default(),
            shutdown_timeout: AtomicU64::new(shutdown_timeout::DEFAULT_SECONDS),
            clock: ExpiryClock(AtomicI64::new(config.now.unix.0)),
            by_shard: (0..shards).map(|_| CachePadded::default()).collect(),
        }
    }

    #[inline]
    pub(crate) fn status(&self, shard: ShardId) -> &Status {
        &self.by_shard[shard.index()]
    }
}

/// A store with files is closed until they are loaded.
pub(crate) fn initial_admission(config: &ShardConfig) -> Admission {
    Admission {
        is_closed: config.journal.is_some(),
        ..Admission::default()
    }
}

/// Counts the queues that are above [`BACKLOG_BYTES`].
#[derive(Debug, Default)]
pub(crate) struct Backpressure(AtomicUsize);

impl Backpressure {
    /// A queue has changed its size, in bytes.
    #[inline]
    pub(crate) fn note(&self, before: usize, after: usize) {
        match (before > BACKLOG_BYTES, after > BACKLOG_BYTES) {
            (false, true) => _ = self.0.fetch_add(1, Relaxed),
            (true, false) => _ = self.0.fetch_sub(1, Relaxed),
            (true, true) | (false, false) => {}
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.0.load(Relaxed) > 0
    }
}

/// The latest reading of the wall clock on any shard. Commands run at this time, so a key that has expired for one client
/// has expired for all.
#[derive(Debug)]
pub(crate) struct ExpiryClock(AtomicI64);

impl ExpiryClock {
    #[inline]
    pub(crate) fn now(&self) -> UnixMillis {
        UnixMillis(self.0.load(SeqCst))
    }

    /// Takes a shard's new reading. One that is earlier than the same shard's last means that the clock was set back.
    pub(crate) fn note(&self, before: UnixMillis, now: UnixMillis) {
        if now < before {
            self.0.store(now.0, SeqCst);
        } else if now > self.now() {
            self.0.fetch_max(now.0, SeqCst);
        }
    }
}
