//! Nothing acknowledged is lost: what commands did goes to the log, and replies wait for it where they must.
//!
//! * The effects of a unit become an entry of the log, or a *part* of a commit group if it used several stores (`settle`).
//! * A reply waits until what it tells of survives a kill of the process, and under `appendfsync always` a power loss (`gate`).
//!   Reads wait, too.
//! * While a log cannot be written, writes are refused.
//!
//! `loading` reads it all back at the start, `reloading` while the shard serves, and `snapshots` keeps the log short.
//! `scrubbing` looks for bit rot.
//! `switching` begins and ends it. A `dump` is an RDB file of all stores, for `backups`, for `redis_replicas`, and for `saving` without a log.

mod applicants;
mod backlog;
mod backups;
mod dump;
mod full_disk;
mod gate;
mod lending;
mod loading;
mod log;
mod prerequisites;
mod proxy_sync;
mod redis_replicas;
mod reloading;
mod replicated;
mod saving;
mod scrubbing;
mod settle;
mod snapshots;
mod switching;

use crate::base::{Caller, Env, Reply, ShardConfig};
use crate::store::{Stores, Waiting};
pub(crate) use applicants::is_of_inquiry;
use crossbeam_utils::CachePadded;
pub(crate) use dump::{Dump, DumpOptions};
use full_disk::Startup;
pub(crate) use gate::Authority;
use gate::Gate;
use kevy_log::{DiskFault, DiskOperation, Survey};
use kevy_proto::ids::TransactionId;
use lending::LentLog;
use loading::Loading;
pub(crate) use log::{Appended, Log};
use std::sync::Arc;

pub use proxy_sync::ProxySync;
#[doc(hidden)]
pub use saving::{DataDirectory, Listing, SWITCHED_FILE, UNFINISHED_FILE};
pub use settle::Commit;
pub use snapshots::{SaveKind, SaveReport};

/// What the shard has to do for its log.
#[derive(Debug)]
pub(crate) enum Event {
    /// Tell the other shards what this log knows of transactions.
    Surveyed(Box<Survey>),
    /// Tell them that this shard can serve.
    Opened,
    /// Tell them that all can, and hold requests until all know it.
    Ready,
    /// All know it: call [`Durability::finish_loading`].
    Loaded,
    Claim(Waiting),
    ReleaseClaim(TransactionId),
    Reply(Caller, Reply),
}

/// What all shards know of all logs.
#[derive(Debug)]
pub(crate) struct SharedLogs {
    startup: Startup,
    lent: Box<[CachePadded<LentLog>]>,
    saving: saving::Saving,
    scrubs: scrubbing::SharedScrubs,
    /// Each backup under way has a clone.
    backup_seats: Arc<()>,
    failed_syncs: parking_lot::Mutex<applicants::FailedSyncs>,
}

impl SharedLogs {
    pub(crate) fn new(config: &ShardConfig, shards: u16) -> Self {
        Self {
            saving: saving::Saving::new(config),
            scrubs: scrubbing::SharedScrubs::default(),
            failed_syncs: parking_lot::Mutex::default(),
            backup_seats: Arc::default(),
            startup: Startup::default(),
            lent: (0..shards).map(|_| CachePadded::default()).collect(),
        }
    }
}

/// The files of one shard, and the replies that wait for them.
#[derive(Debug)]
pub(crate) struct Durability {
    shared: Arc<SharedLogs>,
    /// Set until the files of all shards are loaded.
    loading: Option<Box<Loading>>,
    /// Set once it is open, unless it is lent.
    log: Option<Box<Log>>,
    /// Set while it is switched off.
    closing: Option<switching::Closing>,
    /// How many keys the start has loaded from disk.
    loaded_keys: u64,
    /// Operations of the journal that have not ended.
    journal_operations: usize,
    /// The host's limit on the size of a file.
    largest_file_bytes: u64,
    backups: Vec<backups::Backup>,
    redis_replicas: Vec<redis_replicas::RedisReplica>,
    inquiries: applicants::Inquiries,
    scrubbing: scrubbing::Scrubbing,
    /// For the host to start.
    proxy_syncs: Vec<ProxySync>,
    gate: Gate,
    events: Vec<Event>,
}

impl Durability {
    pub(crate) fn new(config: &ShardConfig, shards: u16) -> Self {
        Self {
            shared: Arc::new(SharedLogs::new(config, 0)),
            loading: Loading::begin(config, shards),
            log: None,
            closing: None,
            loaded_keys: 0,
            journal_operations: 0,
            largest_file_bytes: u64::MAX,
            backups: Vec::new(),
            redis_replicas: Vec::new(),
            inquiries: applicants::Inquiries::default(),
            scrubbing: scrubbing::Scrubbing::new(shards),
            proxy_syncs: Vec::new(),
            gate: Gate::default(),
            events: Vec::new(),
        }
    }

    pub(crate) fn join(&mut self, shared: Arc<SharedLogs>) {
        self.shared = shared;
    }

    #[inline]
    pub(crate) fn has_log(&self) -> bool {
        self.log.is_some()
    }

    #[inline]
    pub(crate) fn log(&self) -> Option<&Log> {
        self.log.as_deref()
    }

    #[inline]
    pub(crate) fn log_mut(&mut self) -> Option<&mut Log> {
        self.log.as_deref_mut()
    }

    /// Whether the files of some shard are not loaded yet, or its log is not open.
    #[inline]
    pub(crate) fn is_starting(&self) -> bool {
        self.loading.is_some()
    }

    /// The next read of the log or a snapshot.
    pub(crate) fn poll_read(&mut self, env: &Env, stores: &Stores) -> Option<DiskOperation> {
        self.poll_loading(env, stores).or_else(|| {
            self.log
                .as_mut()
                .filter(|_| !self.scrubbing.is_busy())?
                .poll_reload()
        })
    }

    /// The next operation of the journal.
    pub(crate) fn poll_journal(&mut self, env: &Env) -> Option<DiskOperation> {
        if self.loading.as_deref().is_some_and(Loading::has_torn_tail) || self.is_journal_stopped()
        {
            return None;
        }
        let operation = self
            .log
            .as_mut()?
            .journal
            .poll_operation(env.now().monotonic)?;
        self.journal_operations += 1;
        Some(operation)
    }

    /// An operation of the journal has ended.
    pub(crate) fn count_journal_end(&mut self) {
        self.journal_operations -= 1;
    }

    /// What is wrong with the disk, if something is.
    pub(crate) fn log_fault(&self, env: &Env) -> Option<&DiskFault> {
        self.log
            .as_ref()?
            .fault()
            .or_else(|| self.startup_fault(env))
    }

    pub(crate) fn is_log_congested(&self) -> bool {
        self.log().is_some_and(Log::is_congested)
    }

    /// What this shard knows of its snapshots and its log.
    pub(crate) fn persistence_report(&self, env: &Env, stores: &Stores) -> Option<SaveReport> {
        let log = self.log()?;
        Some(SaveReport {
            has_write_fault: self.log_fault(env).is_some(),
            ..log.save_report(env, stores)?
        })
    }

    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        if let Some(log) = &mut self.log {
            self.events.append(&mut log.events);
        }
        std::mem::take(&mut self.events)
    }

    #[inline]
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty() || self.log().is_some_and(|log| !log.events.is_empty())
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self, env: &Env) {
        assert!(
            self.events.is_empty(),
            "events are taken in the turn that made them"
        );
        if self.saving().directory.get().is_none() {
            assert_eq!(
                self.has_log() || self.is_starting(),
                env.config().journal.is_some()
            );
        }
        assert!(self.has_log() || !self.is_closing());
        if let Some(log) = &self.log {
            assert_eq!(log.is_serving, !self.is_starting());
            log.check();
        }
        self.gate.check();
    }
}
