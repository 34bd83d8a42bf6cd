//! From the files of all shards to a shard that serves.
//!
//! 1. Each shard *surveys* its files and tells the others what it found of transactions over several shards.
//! 2. With all surveys at hand each finds the same transactions incomplete, and *loads* what is left.
//! 3. What was read is made durable, for the process may have died before it was, and a torn tail is set aside and cut. The
//!    first segment of this run begins and names what was dropped.
//! 4. Once that is durable on every shard, earlier runs are settled for good. Requests are held from then on, until every
//!    shard knows it: whoever is served by one is served by all.
//!
//! Until then sessions get `-LOADING`, unless the disk is full (`full_disk`).

use super::log::Log;
use super::{Durability, Event};
use crate::base::{Env, Mutation, NodeEvent, ShardConfig};
use crate::scripting::Scripts;
use crate::store::Stores;
use bytes::Bytes;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::{
    DiskAction, DiskOperation, DiskResult, DiskTask, Journal, JournalConfig, Judgement,
    LoadProgress, Loader, RETRY_AFTER, Survey, SyncPolicy, changes_libraries, judge,
};
use kevy_proto::ids::ShardId;

use kevy_proto::replication::Position;
use kevy_proto::time::Instant;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

const AFTER_DAMAGE: &str = "Run `kevy check` on the data directory, or restore it from a backup";

/// How often progress is told.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A shard that is being loaded.
#[derive(Debug)]
pub(crate) struct Loading {
    config: JournalConfig,
    loader: Loader,
    step: Step,
    is_busy: bool,
    surveys: Vec<Option<Survey>>,
    /// Shards that can serve.
    opened: Vec<bool>,
    /// Shards that know that all can.
    ready: Vec<bool>,
    judgement: Judgement,
    /// The logs of all shards end with a clean shutdown.
    was_closed: bool,

    began: Instant,
    next_report: Instant,
    /// When an operation that found no room is tried again.
    retry_at: Instant,
    /// The host's limit on the size of a file.
    pub(super) largest_file_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Survey,
    /// The others' surveys are awaited.
    Compare,
    Load,
    /// The unsynced end of the log is written again.
    Rewrite,
    /// What was read becomes durable: the process may have died before it was.
    Settle,
    /// The torn tail is copied.
    SetAside,
    Cut,
    /// The first segment begins.
    Open,
    /// What was dropped becomes durable, up to this position.
    SettleDropped(u64),
    /// The others are awaited.
    AwaitOthers,
    /// All can serve; that all know it is awaited.
    AwaitReady,
}

impl Loading {
    /// What a shard with these files begins with.
    pub(super) fn begin(config: &ShardConfig, shards: u16) -> Option<Box<Self>> {
        let files = config.journal.clone()?;
        let now = config.now.monotonic;
        Some(Box::new(Self {
            loader: Loader::new(files.files, files.manifest),
            config: files,
            step: Step::Survey,
            is_busy: false,
            surveys: vec![None; usize::from(shards)],
            opened: vec![false; usize::from(shards)],
            ready: vec![false; usize::from(shards)],
            judgement: Judgement::default(),
            was_closed: false,

            began: now,
            retry_at: now,
            largest_file_bytes: u64::MAX,
            next_report: now + REPORT_INTERVAL,
        }))
    }

    /// Whether the next segment has to wait: only the last one may be torn.
    pub(super) fn has_torn_tail(&self) -> bool {
        matches!(self.step, Step::SetAside | Step::Cut)
    }

    fn poll(&mut self, now: Instant, unix_ms: i64) -> Option<DiskOperation> {
        if self.is_busy || now < self.retry_at {
            return None;
        }
        let operation = match self.step {
            Step::Survey | Step::Load => {
                let piece = self.loader.next_piece()?;
                let (offset, length) = (piece.offset, piece.length);
                DiskOperation {
                    task: DiskTask::Load,
                    file: piece.file,
                    action: DiskAction::Read { offset, length },
                }
            }
            Step::SetAside | Step::Cut => {
                let [copy, cut] = self.loader.torn_tail()?.repairs(unix_ms);
                if self.step == Step::Cut { cut } else { copy }
            }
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
            Step::Compare
            | Step::Open
            | Step::SettleDropped(_)
            | Step::AwaitOthers
            | Step::AwaitReady => return None,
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

    /// Takes a piece of a file; whether the pass is over.
    fn read(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        scripts: &mut Scripts,
        bytes: &Bytes,
    ) -> Result<bool, String> {
        let (keyspace, file, mut applied) = (&mut stores.own().keyspace, self.file(), Ok(()));
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        let progress = self.loader.handle_piece(bytes, |requests| {
            if applied.is_ok() {
                applied = kevy_log::replay(keyspace, env.now(), &requests);
            }
            requests.for_each(|args| {
                let is_skipped = env.is_mutant(Mutation::StaleLibrary)
                    && scripts.scripting_report().libraries > 0;
                if applied.is_ok()
                    && changes_libraries(args)
                    && !is_skipped
                    && !scripts.replay_libraries(args)
                {
                    applied = Err("FUNCTION LOAD".to_owned());
                }
            });
        });
        keyspace.set_expiry_mode(ExpiryMode::Hide);
        let checked = |progress| {
            self.loader
                .check_snapshot(keyspace.len())
                .map(|()| progress)
        };
        let progress = progress
            .and_then(checked)
            .map_err(|fault| format!("{fault}. {AFTER_DAMAGE}"))?;
        applied.map_err(|request| {
            format!(
                "{file}: cannot replay the command {request}. Check that no newer kevy wrote it"
            )
        })?;
        if self.step == Step::Load && env.now().monotonic >= self.next_report {
            self.next_report = env.now().monotonic + REPORT_INTERVAL;
            let (shard, keys) = (env.id().0, keyspace.len());
            tracing::info!(
                shard,
                keys,
                "Loading: {} MB read",
                self.loader.read_bytes() >> 20
            );
        }
        Ok(progress == LoadProgress::Done)
    }

    /// Takes what a shard's log knows of transactions. With the last survey the data begins to load.
    fn take_survey(&mut self, env: &Env, from: ShardId, survey: Survey) {
        self.surveys[from.index()] = Some(survey);
        let Some(surveys) = self.surveys.iter().cloned().collect::<Option<Vec<_>>>() else {
            return;
        };
        let judgement = judge(&surveys);
        self.was_closed = surveys.iter().all(Survey::is_closed);
        self.surveys = Vec::new();
        if env.is_mutant(Mutation::SeparateRecovery) {
            self.loader.begin_load(&judgement);
        } else {
            self.loader.recover(&surveys);
        }
        self.judgement = judgement;
        self.step = Step::Load;
    }

    /// Everything is loaded: from now on the shard logs.
    fn open_log(&mut self, env: &Env) -> Log {
        report_judgement(env, &self.judgement);
        if self.loader.rolls_back() && env.id() == ShardId(0) {
            tracing::warn!(
                "A log has lost its last writes. The writes that followed them are rolled back on all shards"
            );
        }
        self.step = Step::Open;
        if let Some(torn) = self.loader.torn_tail() {
            env.emit(NodeEvent::TornTail);
            tracing::warn!("{torn}");
            self.step = Step::SetAside;
        }
        let (config, now) = (self.config.clone(), env.now());
        let mut journal =
            Journal::resume(config, SyncPolicy::EverySecond, &self.loader, now.monotonic);
        journal.limit_files(self.largest_file_bytes);
        let fsync = env.settings().persistence.appendfsync;
        let mut log = Log::new(journal, fsync, self.judgement.epoch + 1, env);
        log.follows_clean_shutdown = self.was_closed;
        log
    }
}

impl Durability {
    /// Whether the shard's data is still being loaded.
    pub(crate) fn is_loading(&self, env: &Env) -> bool {
        self.loading.is_some() && self.startup_fault(env).is_none()
    }

    pub(crate) fn loaded_keys(&self) -> u64 {
        self.loaded_keys
    }

    pub(super) fn poll_loading(&mut self, env: &Env, stores: &Stores) -> Option<DiskOperation> {
        let unix_ms = env.config().now.unix.0;
        if env.failure().is_some() || !stores.has_joined() {
            return None;
        }
        self.loading.as_mut()?.poll(env.now().monotonic, unix_ms)
    }

    /// Takes what was read. This shard's store is latched.
    pub(crate) fn handle_loading(
        &mut self,
        env: &mut Env,
        stores: &mut Stores,
        scripts: &mut Scripts,
        result: &DiskResult,
    ) {
        let Some(loading) = &mut self.loading else {
            return;
        };
        loading.is_busy = false;
        match (result, loading.step) {
            (Ok(bytes), Step::Survey | Step::Load) => {
                match loading.read(env, stores, scripts, bytes) {
                    Err(reason) => env.fail(reason),
                    Ok(false) => {}
                    Ok(true) if loading.step == Step::Load => loading.step = Step::Settle,
                    Ok(true) => {
                        loading.step = Step::Compare;
                        let survey = loading.loader.survey().clone();
                        self.events.push(Event::Surveyed(survey.clone().into()));
                        loading.take_survey(env, env.id(), survey);
                    }
                }
            }
            (Ok(_), Step::SetAside) => loading.step = Step::Cut,
            (Ok(_), Step::Cut) => loading.step = Step::Open,
            (Ok(_), Step::Settle) => {
                self.log = Some(Box::new(loading.open_log(env)));
                self.shared
                    .startup
                    .note_loaded(env, loading.loader.replicated());
            }
            (Ok(_), _) => {}
            // A copy-on-write file system needs room for that, and a full disk must not prevent a start.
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

    /// Another shard tells what its log knows of transactions.
    pub(crate) fn take_survey(&mut self, env: &Env, from: ShardId, survey: Survey) {
        if let Some(loading) = &mut self.loading {
            loading.take_survey(env, from, survey);
        }
    }

    /// The first segment of this run has begun.
    pub(crate) fn log_has_opened(&mut self, env: &Env) {
        if let (Some(loading), Some(log)) = (&mut self.loading, &mut self.log) {
            log.journal
                .log_dropped(&loading.loader, env.now().monotonic, log.commit_epoch);
            loading.step = Step::SettleDropped(log.end());
        }
    }

    /// Tells the others once what was decided about earlier runs is durable.
    pub(crate) fn go_on_opening(&mut self, env: &Env) {
        let (Some(loading), Some(log)) = (&mut self.loading, &self.log) else {
            return;
        };
        if let Step::SettleDropped(position) = loading.step
            && log.journal.synced() >= position
        {
            loading.step = Step::AwaitOthers;
            loading.opened[env.id().index()] = true;
            self.events.push(Event::Opened);
            self.hold_if_all_opened(env);
        }
    }

    /// Another shard can serve.
    pub(crate) fn count_opened(&mut self, env: &Env, from: ShardId) {
        if let Some(loading) = &mut self.loading {
            loading.opened[from.index()] = true;
            self.hold_if_all_opened(env);
        }
    }

    /// If all can serve, requests are held until all know it.
    fn hold_if_all_opened(&mut self, env: &Env) {
        let Some(loading) = &mut self.loading else {
            return;
        };
        if loading.step != Step::AwaitOthers || !loading.opened.iter().all(|opened| *opened) {
            return;
        }
        loading.step = Step::AwaitReady;
        loading.ready[env.id().index()] = true;
        self.events.push(Event::Ready);
        self.serve_if_all_ready();
    }

    /// Another shard knows that all can serve.
    pub(crate) fn count_ready(&mut self, from: ShardId) {
        if let Some(loading) = &mut self.loading {
            loading.ready[from.index()] = true;
            self.serve_if_all_ready();
        }
    }

    fn serve_if_all_ready(&mut self) {
        let is_ready = |loading: &Loading| {
            loading.step == Step::AwaitReady && loading.ready.iter().all(|ready| *ready)
        };
        if self.loading.as_deref().is_some_and(is_ready) {
            self.events.push(Event::Loaded);
        }
    }

    /// Ends the start. Returns the position of the data in the replication stream, if it has one.
    pub(crate) fn finish_loading(&mut self, env: &Env, stores: &Stores) -> Option<Position> {
        let (loading, log) = (self.loading.take()?, self.log.as_mut()?);
        log.is_serving = true;
        log.journal
            .settle_earlier_runs(env.now().monotonic, log.commit_epoch);
        let keys = stores.inspect(env.id(), |store| store.keyspace.len());
        self.loaded_keys = keys.unwrap_or(0) as u64;
        tracing::info!(
            shard = env.id().0,
            keys,
            after_clean_shutdown = log.follows_clean_shutdown,
            "Data loaded from disk: {:.3} seconds",
            env.now()
                .monotonic
                .saturating_since(loading.began)
                .as_secs_f64()
        );
        loading.loader.replicated().cloned()
    }

    /// Whether other shards may be serving clients already.
    pub(crate) fn is_about_to_serve(&self) -> bool {
        matches!(&self.loading, Some(loading) if loading.step == Step::AwaitReady)
    }
}

fn report_judgement(env: &Env, judgement: &Judgement) {
    let count: usize = judgement.dropped.values().map(BTreeSet::len).sum();
    if count > 0 || judgement.above.is_some() {
        env.emit(NodeEvent::TransactionDropped);
    }
    if count > 0 && env.id() == ShardId(0) {
        tracing::warn!(
            "{count} transactions over several shards were torn by a crash and are dropped"
        );
    }
    if judgement.above.is_some() && env.id() == ShardId(0) {
        tracing::warn!(
            "A transaction over several shards was torn by a crash: it and what came after it, which was not durable yet, \
                 is dropped on all shards"
        );
    }
}
