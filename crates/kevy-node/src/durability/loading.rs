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
use crate::base::{Env, NodeEvent, ShardConfig};
use crate::scripting::Scripts;
use crate::store::Stores;
use bytes::Bytes;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::{
    DiskAction, DiskFault, DiskOperation, DiskResult, DiskTask, Journal, JournalConfig, Judgement,
    LoadProgress, Loader, RETRY_AFTER, Survey, SyncPolicy, changes_libraries, judge,
};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entry, Requests, push_dropped, push_earlier_runs_settled, push_skipped};
use kevy_proto::replication::Position;
use kevy_proto::time::Instant;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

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
    /// The latest epoch of any log.
    epoch: u64,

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
    pub(crate) fn begin(config: &ShardConfig, shards: u16) -> Option<Box<Self>> {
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
            epoch: 0,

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

    pub(crate) fn poll(&mut self, now: Instant, unix_ms: i64) -> Option<DiskOperation> {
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
            Step::SetAside => {
                let torn = self.loader.torn_tail()?;
                DiskOperation {
                    task: DiskTask::Load,
                    file: format!("{}.torn-{unix_ms}", torn.file).into(),
                    action: DiskAction::Replace(torn.bytes.clone()),
                }
            }
            Step::Cut => {
                let torn = self.loader.torn_tail()?;
                DiskOperation {
                    task: DiskTask::Load,
                    file: Arc::clone(&torn.file),
                    action: DiskAction::Cut {
                        length: torn.offset,
                    },
                }
            }
            Step::Settle => DiskOperation {
                task: DiskTask::Load,
                file: self.loader.last_file(),
                action: DiskAction::Sync,
            },
            Step::Compare
            | Step::Open
            | Step::SettleDropped(_)
            | Step::AwaitOthers
            | Step::AwaitReady => return None,
        };
        self.is_busy = true;
        Some(operation)
    }
}

impl Durability {
    /// Whether the shard's data is still being loaded.
    pub(crate) fn is_loading(&self, env: &Env) -> bool {
        self.loading.is_some() && self.startup_fault(env).is_none()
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
        let Some(mut loading) = self.loading.take() else {
            return;
        };
        loading.is_busy = false;
        match result {
            Ok(bytes) => self.go_on_loading(env, stores, scripts, &mut loading, bytes),
            Err(fault) if loading.has_torn_tail() && fault.is_lack_of_room() => {
                loading.retry_at = env.now().monotonic + RETRY_AFTER;
            }
            Err(fault) => self.fail_loading(env, &loading, fault),
        }
        self.loading = Some(loading);
    }

    fn fail_loading(&mut self, env: &mut Env, loading: &Loading, fault: &DiskFault) {
        let file = loading.loader.next_piece().map(|piece| piece.file);
        let file = file.as_deref().unwrap_or("the torn tail");
        env.fail(if fault.kind == io::ErrorKind::NotFound {
            format!("{file} is missing, although the manifest names it")
        } else {
            format!("{file}: {fault}")
        });
    }

    fn go_on_loading(
        &mut self,
        env: &mut Env,
        stores: &mut Stores,
        scripts: &mut Scripts,
        loading: &mut Loading,
        bytes: &Bytes,
    ) {
        match loading.step {
            Step::Survey => self.read_on(env, stores, scripts, loading, bytes),
            Step::Load => {
                self.read_on(env, stores, scripts, loading, bytes);
                self.report_progress(env, stores, loading);
            }
            Step::SetAside => loading.step = Step::Cut,
            Step::Cut => loading.step = Step::Open,
            Step::Settle => self.open_log(env, loading),
            Step::Compare
            | Step::Open
            | Step::SettleDropped(_)
            | Step::AwaitOthers
            | Step::AwaitReady => {}
        }
    }

    fn read_on(
        &mut self,
        env: &mut Env,
        stores: &mut Stores,
        scripts: &mut Scripts,
        loading: &mut Loading,
        bytes: &Bytes,
    ) {
        let mut applied = Ok(());
        let progress = loading.loader.handle_piece(bytes, |requests| {
            if applied.is_ok() {
                applied = self.apply(env, stores, scripts, &requests);
            }
        });
        let progress = progress.and_then(|progress| {
            let checked = loading.loader.check_snapshot(stores.own().keyspace.len());
            checked.map(|()| progress)
        });
        match (progress, applied) {
            (Err(fault), _) => env.fail(fault.to_string()),
            (_, Err(request)) => {
                let file = loading.loader.next_piece().map(|piece| piece.file);
                let file = file.as_deref().unwrap_or_default().to_owned();
                env.fail(format!(
                    "{file} holds {request}, which cannot be carried out"
                ));
            }
            (Ok(LoadProgress::Reading), Ok(())) => {}
            (Ok(LoadProgress::Done), Ok(())) => self.end_pass(env, loading),
        }
    }

    /// Carries out what the log says.
    fn apply(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        scripts: &mut Scripts,
        requests: &Requests<'_>,
    ) -> Result<(), String> {
        stores.own().keyspace.set_expiry_mode(ExpiryMode::Ignore);
        let keyspace = &mut stores.own().keyspace;
        let applied = kevy_log::replay(keyspace, env.now(), requests);
        keyspace.set_expiry_mode(ExpiryMode::Hide);
        let mut libraries = Ok(());
        requests.for_each(|args| {
            if changes_libraries(args) && !scripts.replay_libraries(args) {
                libraries = Err("a library of functions".to_owned());
            }
        });
        applied.and(libraries)
    }

    fn end_pass(&mut self, env: &Env, loading: &mut Loading) {
        match loading.step {
            Step::Survey => {
                loading.step = Step::Compare;
                let survey = loading.loader.survey();
                self.events.push(Event::Surveyed(survey.clone()));
                loading.surveys[env.id().index()] = Some(survey.clone());
                self.compare(env, loading);
            }
            Step::Load => loading.step = Step::Settle,
            Step::Compare
            | Step::SetAside
            | Step::Cut
            | Step::Settle
            | Step::Open
            | Step::SettleDropped(_)
            | Step::AwaitOthers
            | Step::AwaitReady => {}
        }
    }

    /// Another shard tells what its log knows of transactions.
    pub(crate) fn take_survey(&mut self, env: &Env, from: ShardId, survey: Survey) {
        let Some(mut loading) = self.loading.take() else {
            return;
        };
        loading.surveys[from.index()] = Some(survey);
        self.compare(env, &mut loading);
        self.loading = Some(loading);
    }

    fn compare(&mut self, env: &Env, loading: &mut Loading) {
        if loading.step != Step::Compare {
            return;
        }
        let surveys: Option<Vec<Survey>> = loading.surveys.iter().cloned().collect();
        let Some(surveys) = surveys else {
            return;
        };
        let judgement = judge(&surveys);
        report_judgement(env, &judgement);
        loading.surveys = Vec::new();
        loading.epoch = judgement.epoch;
        loading.loader.begin_load(&judgement);
        loading.step = Step::Load;
    }

    /// Everything is loaded: from now on the shard logs.
    fn open_log(&mut self, env: &Env, loading: &mut Loading) {
        loading.step = Step::Open;
        if let Some(torn) = loading.loader.torn_tail() {
            env.emit(NodeEvent::TornTail);
            tracing::warn!(
                "{} ends with {} bytes of a torn write after byte {}; they are moved to {}.torn-*",
                torn.file,
                torn.bytes.len(),
                torn.offset,
                torn.file
            );
            loading.step = Step::SetAside;
        }

        let loader = &loading.loader;
        let mut journal = Journal::new(
            loading.config.clone(),
            SyncPolicy::EverySecond,
            loader.end(),
            loader.survey().clone(),
            loader.snapshot_bytes(),
            env.now().monotonic,
        );
        journal.limit_files(loading.largest_file_bytes);
        let fsync = env.settings().persistence.appendfsync;
        self.log = Some(Box::new(Log::new(
            journal,
            fsync,
            loading.epoch + 1,
            env.now(),
        )));
        self.note_loaded(env, loader.replicated());
    }

    /// The first segment of this run has begun.
    pub(crate) fn log_has_opened(&mut self, env: &Env) {
        let (Some(loading), Some(log)) = (&mut self.loading, &mut self.log) else {
            return;
        };
        let (now, epoch) = (env.now().monotonic, log.commit_epoch);
        let journal = &mut log.journal;
        for (run, transactions) in loading.loader.newly_dropped() {
            let transactions: Vec<_> = transactions.iter().copied().collect();
            journal.append(now, epoch, |out| push_dropped(out, *run, &transactions));
            let dropped = Entry::Dropped {
                run: *run,
                transactions,
            };
            journal.note(&dropped);
        }
        if let Some(above) = loading.loader.above() {
            journal.append(now, epoch, |out| push_skipped(out, above));
            journal.note(&Entry::Skipped { above });
        }
        journal.request_sync();
        loading.step = Step::SettleDropped(journal.end());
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
        log.append(env, push_earlier_runs_settled);
        log.journal.note(&Entry::EarlierRunsSettled);
        tracing::info!(
            shard = env.id().0,
            keys = stores.inspect(env.id(), |store| store.keyspace.len()),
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

    fn report_progress(&self, env: &Env, stores: &Stores, loading: &mut Loading) {
        if env.now().monotonic >= loading.next_report {
            loading.next_report = env.now().monotonic + REPORT_INTERVAL;
            tracing::info!(
                shard = env.id().0,
                keys = stores.inspect(env.id(), |store| store.keyspace.len()),
                "Loading: {} MB read",
                loading.loader.read_bytes() >> 20
            );
        }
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
