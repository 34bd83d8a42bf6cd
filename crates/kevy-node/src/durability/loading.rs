//! Loads the snapshot and the log at startup.
//!
//! 1. Shard 0 reads the snapshot and the log, and every shard applies the effects on its own keys.
//! 2. The loaded files are synced, since the previous process may have died before it synced them. A torn tail is
//!    copied to a separate file and truncated. The first segment of this run is created.
//! 3. Requests are held until every shard knows that the log is open, so that a client served by one shard can be served by all.
//!
//! Until then sessions get `-LOADING`, unless the disk is full (`full_disk`).

use super::log::Log;
use super::{Durability, Event};
use crate::base::{Env, NodeEvent};
use crate::store::Stores;
use kevy_config::Settings;
use kevy_log::{
    DiskAction, DiskOperation, DiskResult, DiskTask, Journal, JournalConfig, LoadProgress, Loader,
    RETRY_AFTER, SyncPolicy,
};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Position;
use kevy_proto::time::Instant;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How often the progress of loading is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A shard's view of the progress of startup.
#[derive(Debug)]
pub(super) struct Start {
    /// For each shard, whether it knows that the log is open.
    ready: Vec<bool>,
    /// This shard knows that the log is open.
    is_open: bool,
}

impl Start {
    pub(super) fn new(shards: u16) -> Self {
        Self {
            ready: vec![false; shards.into()],
            is_open: false,
        }
    }
}

/// The state of loading the snapshot and the log.
#[derive(Debug)]
pub(crate) struct Loading {
    config: JournalConfig,
    loader: Loader,
    step: Step,
    is_busy: bool,
    began: Instant,
    next_report: Instant,
    /// When to retry an operation that failed because the disk was full.
    retry_at: Instant,
    /// The host's limit on the size of a file.
    pub(super) largest_file_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The index of the old log segments that serve as the replication backlog is read.
    Backlog,
    Load,
    /// The keys that did not fit into memory come back from their temporary file.
    Restore,
    /// The unsynced end of the log is written again.
    Rewrite,
    /// The loaded files are synced, since the last process may have died before it synced them.
    Settle,
    /// The torn tail of the log is copied to a separate file before it is truncated.
    SetAside,
    Cut,
    /// The first segment of this run is created.
    Open,
    /// Startup waits until the new log segment is durable up to this position.
    SyncOpening(u64),
    Done,
}

impl Loading {
    /// The initial loading state of shard 0.
    pub(super) fn begin(files: JournalConfig, settings: &Settings, now: Instant) -> Box<Self> {
        let mut loading = Box::new(Self {
            loader: Loader::new(files.files, files.manifest),
            config: files,
            step: Step::Backlog,
            is_busy: false,
            began: now,
            retry_at: now,
            largest_file_bytes: u64::MAX,
            next_report: now + REPORT_INTERVAL,
        });
        // Only a snapshot has older segments before it.
        if loading.config.manifest.snapshot.is_none() {
            loading.begin_load(settings, &[]);
        }
        loading
    }

    /// Whether a torn tail is still being repaired. No new segment may be created until then, because only the last segment may be torn.
    pub(super) fn has_torn_tail(&self) -> bool {
        matches!(self.step, Step::SetAside | Step::Cut)
    }

    fn poll(&mut self, now: Instant, unix_ms: i64) -> Option<DiskOperation> {
        if self.is_busy || now < self.retry_at {
            return None;
        }
        let operation = match self.step {
            Step::Load => {
                let piece = self.loader.next_piece()?;
                let (offset, length) = (piece.offset, piece.length);
                DiskOperation {
                    task: DiskTask::Load,
                    file: piece.file,
                    action: DiskAction::Read { offset, length },
                }
            }
            Step::Backlog => self.loader.backlog_read(self.config.files)?,
            Step::SetAside => self.loader.torn_tail()?.save(unix_ms)?,
            Step::Cut => self.loader.torn_tail()?.cut(),
            Step::Rewrite | Step::Settle => {
                let rewrite = self.loader.take_rewrite();
                self.step = if rewrite.is_some() {
                    Step::Rewrite
                } else {
                    Step::Settle
                };
                DiskOperation {
                    task: DiskTask::Load,
                    file: self.loader.last_file(),
                    action: rewrite.unwrap_or(DiskAction::Sync),
                }
            }
            Step::Restore | Step::Open | Step::SyncOpening(_) | Step::Done => return None,
        };
        self.is_busy = true;
        Some(operation)
    }

    /// The file that is being read.
    fn file(&self) -> Arc<str> {
        self.loader
            .next_piece()
            .map_or_else(|| "the torn tail".into(), |piece| piece.file)
    }

    /// The loader, if the completed disk operation was a read for it.
    pub(crate) fn reader(&mut self) -> Option<&mut Loader> {
        (self.step == Step::Load).then_some(&mut self.loader)
    }

    /// Advances loading after the loader has consumed a read, whose effects have been applied or queued.
    pub(crate) fn note_read(&mut self, env: &Env, progress: LoadProgress) {
        self.is_busy = false;
        env.config().process.loading.reach(self.loader.read_bytes());
        if progress == LoadProgress::Done {
            self.step = Step::Restore;
        } else if env.now().monotonic >= self.next_report {
            self.next_report = env.now().monotonic + REPORT_INTERVAL;
            tracing::info!("Loading: {} MB read", self.loader.read_bytes() >> 20);
        }
    }

    /// Begins to load the keys. `index` lists the old segments kept as replication backlog, if any.
    fn begin_load(&mut self, settings: &Settings, index: &[u8]) {
        let limit_bytes = settings.replication.replication_buffer_size;
        self.loader.index_backlog(limit_bytes, index);
        self.step = Step::Load;
    }

    /// Opens the log for writing, once all data is loaded.
    fn open_log(&mut self, env: &Env) -> Log {
        self.step = match self.loader.torn_tail() {
            None => Step::Open,
            Some(torn) if torn.bytes.is_empty() => Step::Cut,
            Some(torn) => {
                env.emit(NodeEvent::TornTail);
                tracing::warn!("{torn}");
                Step::SetAside
            }
        };
        let (config, now) = (self.config.clone(), env.now().monotonic);
        let mut journal = Journal::resume(config, SyncPolicy::EverySecond, &self.loader, now);
        journal.limit_files(self.largest_file_bytes);
        let mut log = Log::new(journal, env);
        log.follows_clean_shutdown = self.loader.is_closed();
        log
    }
}

impl Durability {
    /// Whether the data is still being loaded.
    pub(crate) fn is_loading(&self) -> bool {
        self.is_starting() && self.startup_fault().is_none()
    }

    /// Begins to load the log that the host has prepared.
    pub(crate) fn begin_loading(&mut self, env: &Env, files: JournalConfig) {
        self.loading = Some(Loading::begin(files, env.settings(), env.now().monotonic));
        self.limit_files(self.largest_file_bytes);
    }

    /// Whether all files are read, and keys may still wait in a temporary file.
    #[inline]
    pub(crate) fn is_restoring(&self) -> bool {
        (self.loading.as_ref()).is_some_and(|loading| loading.step == Step::Restore)
    }

    pub(crate) fn note_restored(&mut self) {
        if let Some(loading) = &mut self.loading {
            loading.step = Step::Settle;
        }
    }

    /// Tells all shards that the data is loaded, and the log open if there is one.
    pub(crate) fn announce_loaded(&mut self, env: &Env) {
        self.events.push(Event::Opened);
        self.note_opened(env);
    }

    pub(super) fn has_torn_tail(&self) -> bool {
        self.loading.as_deref().is_some_and(Loading::has_torn_tail)
    }

    pub(super) fn poll_loading(&mut self, env: &mut Env, stores: &Stores) -> Option<DiskOperation> {
        let loading = self.loading.as_mut()?;
        if loading.config.manifest.shards != 1 {
            env.fail("the data directory has a log for each shard".into());
        }
        if env.failure().is_some() || !stores.has_joined() {
            return None;
        }
        loading.poll(env.now().monotonic, env.config().now.unix.0)
    }

    /// Takes the loading state out, so that the caller can apply its effects to all stores. The same handler must call `put_loading`.
    pub(crate) fn take_loading(&mut self) -> Option<Box<Loading>> {
        self.loading.take()
    }

    pub(crate) fn put_loading(&mut self, loading: Box<Loading>) {
        self.loading = Some(loading);
    }

    /// Handles a completed disk operation that was not a read for the loader.
    pub(crate) fn handle_loading(&mut self, env: &mut Env, result: &DiskResult) {
        let Some(loading) = &mut self.loading else {
            return;
        };
        loading.is_busy = false;
        match (result, loading.step) {
            (_, Step::Backlog) => {
                loading.begin_load(env.settings(), result.as_deref().unwrap_or_default());
            }
            (Ok(_), Step::SetAside) => loading.step = Step::Cut,
            (Ok(_), Step::Cut) => loading.step = Step::Open,
            (Ok(_), Step::Settle) => {
                let mut log = loading.open_log(env);
                self.history.attach(&mut log);
                self.shared.log.open(log);
                self.shared
                    .startup
                    .note_loaded(env, loading.loader.replicated());
                self.limit_history(env);
            }
            (Ok(_), _) => {}
            // Ignore a full disk here. Rewriting the log's tail needs free space on a copy-on-write file system, and that must not
            // prevent a start.
            (Err(fault), Step::Rewrite) if fault.is_lack_of_room() => {}
            (Err(fault), _) if loading.has_torn_tail() && fault.is_lack_of_room() => {
                loading.retry_at = env.now().monotonic + RETRY_AFTER;
            }
            (Err(fault), _) if fault.kind == io::ErrorKind::NotFound => env.fail(format!(
                "{} is missing, although the manifest names it. Restore it from a backup",
                loading.file()
            )),
            (Err(fault), _) => env.fail(format!("{}: {fault}", loading.file())),
        }
    }

    /// Continues startup once the first segment of this run has been created.
    pub(crate) fn log_has_opened(&mut self) {
        if let (Some(loading), Some(mut log)) = (&mut self.loading, self.shared.log.lock()) {
            log.journal.request_sync();
            loading.step = Step::SyncOpening(log.end());
        }
    }

    /// Tells all shards once the new segment is durable.
    pub(crate) fn go_on_opening(&mut self, env: &Env) {
        if let Some(loading) = &mut self.loading
            && let Step::SyncOpening(position) = loading.step
            && self
                .shared
                .log
                .lock()
                .is_some_and(|log| log.stable() >= position)
        {
            loading.step = Step::Done;
            self.announce_loaded(env);
        }
    }

    /// Records that the log is open. Requests are held until all shards know it.
    pub(crate) fn note_opened(&mut self, env: &Env) {
        if let Some(start) = &mut self.start {
            start.is_open = true;
            self.events.push(Event::Ready);
            self.count_ready(env.id());
        }
    }

    /// Records that shard `from` knows that the log is open.
    pub(crate) fn count_ready(&mut self, from: ShardId) {
        if let Some(start) = &mut self.start {
            start.ready[from.index()] = true;
            if start.ready.iter().all(|ready| *ready) {
                self.events.push(Event::Loaded);
            }
        }
    }

    /// Completes startup. On shard 0, returns the replication position of the loaded data, if it has one.
    pub(crate) fn finish_loading(&mut self, env: &Env) -> Option<Position> {
        self.start = None;
        let (loading, mut log) = (self.loading.take()?, self.own_log()?);
        let now = env.now().monotonic;
        log.is_serving = true;
        env.emit(NodeEvent::Loaded);
        log.journal
            .settle_earlier_runs(now, Log::time_of_frame(env));
        tracing::info!(
            after_clean_shutdown = log.follows_clean_shutdown,
            "Data loaded from disk: {:.3} seconds",
            now.saturating_since(loading.began).as_secs_f64()
        );
        loading.loader.replicated().cloned()
    }

    /// Whether other shards may be serving clients already.
    pub(crate) fn is_about_to_serve(&self) -> bool {
        self.start.as_ref().is_some_and(|start| start.is_open)
    }
}
