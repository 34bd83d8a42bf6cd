//! Makes acknowledged writes durable. The effects of commands go to the node's log, and replies wait for the log where necessary.
//!
//! * Whichever shard ends a turn moves the commits of all stores into the log, one commit group at a time (`frames`).
//! * A reply waits until the writes that it reveals survive a kill of the process, and under `appendfsync always` a
//!   power loss (`gate`). This includes replies to reads.
//! * While the log cannot be written, writes are refused.
//!
//! `loading` reads the log at startup, `reloading` reads it while the node serves, and `snapshots` keeps it short.
//! `scrubbing` looks for bit rot, and `history` keeps superseded files for a while. `switching` turns the log on and
//! off. A `dump` is an RDB file of all stores, for `backups`, for `redis_replicas`, and for `saving` without a log.

mod backlog;
mod backups;
mod disk_clock;
mod dump;
mod frames;
mod full_disk;
mod gate;
mod gathering;
mod history;
mod loading;
mod log;
mod received;
mod redis_replicas;
mod reloading;
mod replica_inquiries;
mod replicated;
mod saving;
mod scrubbing;
mod shared_log;
mod snapshots;
mod switching;
mod syncs;
mod walk;

use crate::base::{Caller, Env, Reply, ShardConfig};
use crate::store::{Stores, Waiting};
pub(crate) use dump::{Dump, DumpOptions};
use full_disk::Startup;
use gate::Gate;
pub(crate) use gate::{Authority, OldestViews};
pub(crate) use history::FileRead;
use kevy_log::DiskOperation;
use kevy_proto::ids::TransactionId;
use kevy_proto::time::Instant;
pub(crate) use loading::Loading;
use loading::Start;
pub(crate) use log::{Appended, Log};
pub(crate) use received::ReceivedSnapshot;
pub(crate) use replica_inquiries::is_of_inquiry;
use std::cell::Cell;
use std::sync::Arc;
pub(crate) use syncs::{SYNC_BOUNDS_MICROS, SyncStats};
pub(crate) use walk::{Purpose, Walk, Walked};

pub use saving::{DataDirectory, Listing, SWITCHED_FILE, UNFINISHED_FILE};
pub use snapshots::{SaveKind, SaveReport};

/// An action that the shard has to perform on behalf of the log.
#[derive(Debug)]
pub(crate) enum Event {
    /// Tell the other shards that the log is open.
    Opened,
    /// Tell the other shards that this one is ready, and hold requests until all are.
    Ready,
    /// All shards are ready: call [`Durability::finish_loading`].
    Loaded,
    Claim(Waiting),
    ReleaseClaim(TransactionId),
    Reply(Caller, Reply),
}

/// The state of the log and the data directory that all shards share.
#[derive(Debug)]
pub(crate) struct SharedLogs {
    log: shared_log::SharedLog,
    walk: Arc<walk::SharedWalk>,
    syncs: parking_lot::Mutex<SyncStats>,
    startup: Startup,
    saving: saving::Saving,
    scrubs: scrubbing::SharedScrubs,
    /// Each running backup holds a clone, so the reference count shows how many there are.
    backup_permits: Arc<()>,
    failed_syncs: parking_lot::Mutex<replica_inquiries::FailedSyncs>,
}

impl SharedLogs {
    pub(crate) fn new(config: &ShardConfig) -> Self {
        Self {
            saving: saving::Saving::new(config),
            scrubs: scrubbing::SharedScrubs::default(),
            failed_syncs: parking_lot::Mutex::default(),
            backup_permits: Arc::default(),
            syncs: parking_lot::Mutex::default(),
            startup: Startup::default(),
            log: shared_log::SharedLog::default(),
            walk: Arc::default(),
        }
    }
}

/// One shard's persistence state, including the replies that wait for the log.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Durability {
    shared: Arc<SharedLogs>,
    /// Set until all shards know that the files are loaded.
    start: Option<Start>,
    /// The state of loading, on shard 0 during the start.
    loading: Option<Box<Loading>>,
    has_log: bool,
    /// Whether this is shard 0, which manages the log's files.
    is_owner: bool,
    /// This shard has used the log, and must check whether a disk operation is due.
    has_log_work: bool,
    /// When this shard must poll the log again.
    log_deadline: Option<Instant>,
    /// How many key changes in this shard's store have already been added to the node's total, which triggers `save` points.
    counted_changes: u64,
    lock_count: Cell<u64>,
    walker: walk::Walker,
    /// The caller to answer once the log has been switched off.
    closing: Option<Caller>,
    /// The host's limit on the size of a file.
    largest_file_bytes: u64,
    backups: Vec<backups::Backup>,
    redis_replicas: Vec<redis_replicas::RedisReplica>,
    inquiries: replica_inquiries::Inquiries,
    scrubbing: scrubbing::Scrubbing,
    history: history::History,
    /// A read of a segment for a replica, a backup or the change feed is under way.
    is_reading_backlog: bool,
    gate: Gate,
    events: Vec<Event>,
}

impl Durability {
    pub(crate) fn new(config: &ShardConfig, shards: u16) -> Self {
        Self {
            shared: Arc::new(SharedLogs::new(config)),
            start: config.has_data_to_load().then(|| Start::new(shards)),
            loading: (config.journal.clone().filter(|_| config.id.0 == 0))
                .map(|files| Loading::begin(files, &config.settings, config.now.monotonic)),
            has_log: config.has_log(),
            is_owner: config.id.0 == 0,
            has_log_work: false,
            log_deadline: None,
            counted_changes: 0,
            lock_count: Cell::new(0),
            walker: walk::Walker::default(),
            closing: None,
            largest_file_bytes: u64::MAX,
            backups: Vec::new(),
            redis_replicas: Vec::new(),
            inquiries: replica_inquiries::Inquiries::default(),
            scrubbing: scrubbing::Scrubbing::new(),
            is_reading_backlog: false,
            history: history::History::default(),
            gate: Gate::default(),
            events: Vec::new(),
        }
    }

    pub(crate) fn join(&mut self, shared: Arc<SharedLogs>) {
        self.shared = shared;
    }

    /// Whether the files are not loaded yet, or the log is not open.
    #[inline]
    pub(crate) fn is_starting(&self) -> bool {
        self.start.is_some()
    }

    /// The next read of the log or a snapshot.
    pub(crate) fn poll_read(&mut self, env: &mut Env, stores: &Stores) -> Option<DiskOperation> {
        self.poll_loading(env, stores).or_else(|| {
            // `DEBUG RELOAD` may read the files only once it has blocked all commands, and while no other read is in flight.
            let may_read =
                stores.is_store_claimed() && !self.scrubbing.is_busy() && !self.is_reading_backlog;
            may_read.then(|| self.own_log()?.poll_reload())?
        })
    }

    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Queues the log's events, which are handled after its lock is released.
    #[inline]
    pub(crate) fn add_events(&mut self, events: Vec<Event>) {
        if !events.is_empty() {
            self.events.extend(events);
        }
    }

    #[inline]
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self, env: &Env) {
        assert!(
            self.events.is_empty(),
            "events are taken in the turn that made them"
        );
        if self.saving().directory.get().is_none() {
            assert_eq!(self.has_log(), env.config().has_log());
        }
        assert!(self.has_log() || !self.is_closing());
        if let Some(log) = self.own_log() {
            assert_eq!(log.is_serving, !self.is_starting());
            log.check();
        }
        self.gate.check();
    }
}
