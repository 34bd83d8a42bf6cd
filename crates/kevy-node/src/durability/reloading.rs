//! `DEBUG RELOAD` and `DEBUG LOADAOF`: a shard that serves reads its keys back from disk.
//!
//! What is on disk is what is in memory, on each shard by itself: its snapshot and its log up to the end say what its keys
//! hold. So shards need not wait for each other, and whoever asks for keys meanwhile just waits:
//!
//! 1. if asked to, the shard takes a snapshot first;
//! 2. it claims its store, so that no command changes it;
//! 3. the log becomes durable up to its end, then its files are read into a keyspace beside the one that serves;
//! 4. the new keys take the place of the old ones, and those who wait go on.
//!
//! Should the log have grown meanwhile (keys were evicted) the files are read again. What cannot be read changes nothing.

use super::Event;
use super::log::Log;
use super::snapshots::SaveKind;
use crate::base::{Caller, Env, Reply};
use crate::store::{Stores, Waiting};
use kevy_engine::Keyspace;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::{DiskAction, DiskOperation, DiskResult, DiskTask, Judgement, LoadProgress, Loader};
use kevy_proto::ids::TransactionId;
use std::collections::VecDeque;

/// How often the files are read before the shard gives up, because the log goes on growing.
const TRIES: u32 = 5;

/// Those who want the shard to read its files, one for each session that asked; the first is being served.
pub(crate) type Reloads = VecDeque<Reload>;

/// A wish to read the files.
#[derive(Debug)]
pub(crate) struct Reload {
    caller: Caller,
    /// The claim on all keys.
    ticket: Option<TransactionId>,
    /// How often the files were read.
    tries: u32,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// A snapshot is to be taken.
    Wanted,
    /// A snapshot is being taken; so many had been completed before.
    Saving(u64),
    /// No snapshot may be under way.
    Saved,
    /// All keys are claimed.
    Queued,
    /// Nobody else uses the keys; the log is to become durable.
    Settling,
    Reading(Box<Reading>),
}

#[derive(Debug)]
struct Reading {
    loader: Loader,
    /// What was read so far.
    keys: Keyspace,
    is_busy: bool,
    /// The survey is over.
    is_loading: bool,
}

impl Reading {
    fn poll(&mut self) -> Option<DiskOperation> {
        if self.is_busy {
            return None;
        }
        let piece = self.loader.next_piece()?;
        self.is_busy = true;
        Some(DiskOperation {
            task: DiskTask::Load,
            file: piece.file,
            action: DiskAction::Read {
                offset: piece.offset,
                length: piece.length,
            },
        })
    }
}

impl Log {
    /// Wants the files to be read; `caller` is told how many shards could not: 0 or 1.
    pub(crate) fn want_reload(&mut self, saves: bool, caller: Caller) {
        self.reloads.push_back(Reload {
            caller,
            ticket: None,
            tries: 0,
            step: if saves { Step::Wanted } else { Step::Saved },
        });
    }

    /// Whether somebody wants the files to be read. Each step of that needs the latch of this shard's store.
    pub(crate) fn is_reloading(&self) -> bool {
        !self.reloads.is_empty()
    }

    fn reload_mut(&mut self) -> Option<&mut Reload> {
        self.reloads.front_mut()
    }

    /// How many snapshots were completed.
    fn snapshots_completed(&self) -> u64 {
        self.snapshots.report.saves + self.snapshots.report.rewrites
    }

    /// Goes on towards reading the files. Once a turn, and when an operation has ended. `is_in_use`: replication walks over the keys, or replaces them.
    pub(crate) fn drive_reload(&mut self, env: &mut Env, stores: &mut Stores, is_in_use: bool) {
        let is_saving = self.is_saving() || is_in_use;
        let completed = self.snapshots_completed();
        let is_starting = !self.is_serving;
        let Some(reload) = self.reload_mut() else {
            return;
        };
        match &reload.step {
            _ if is_starting => self.end_reload(env, stores, Err("the log is not open yet")),
            Step::Wanted => {
                reload.step = Step::Saving(completed);
                self.want_snapshot(SaveKind::Save, None);
            }
            // A snapshot may wait for transactions that would wait for us.
            Step::Saving(_) | Step::Saved if is_saving => {}
            Step::Saving(before) if completed == *before => {
                self.end_reload(env, stores, Err("the snapshot could not be written"));
            }
            Step::Saving(_) | Step::Saved => self.claim_all_keys(env),
            Step::Settling => self.begin_reading_once_settled(env, stores),
            Step::Queued | Step::Reading(_) => {}
        }
    }

    fn claim_all_keys(&mut self, env: &mut Env) {
        let id = env.new_transaction_id();
        if let Some(reload) = self.reload_mut() {
            reload.ticket = Some(id);
            reload.step = Step::Queued;
        }
        self.events.push(Event::Claim(Waiting::Reload(id)));
    }

    /// The keys are ours alone.
    pub(crate) fn begin_reload(&mut self, env: &Env, stores: &mut Stores) {
        let is_walked = stores.own().keyspace.has_snapshot();
        let Some(reload) = self.reload_mut() else {
            return;
        };
        if !is_walked {
            reload.step = Step::Settling;
            return self.begin_reading_once_settled(env, stores);
        }
        // Somebody came before: it is tried again when the walk over the keys is over.
        reload.step = Step::Saved;
        if let Some(ticket) = reload.ticket.take() {
            self.events.push(Event::ReleaseClaim(ticket));
        }
    }

    fn begin_reading_once_settled(&mut self, env: &Env, stores: &mut Stores) {
        let keys = stores.own().keyspace.empty_twin();
        let journal = &mut self.journal;
        if let Some(fault) = journal.fault() {
            let fault = fault.to_string();
            return self.end_reload(env, stores, Err(&fault));
        }
        if !journal.is_at_rest() {
            return journal.request_sync();
        }
        let config = journal.config();
        let loader = Loader::new(config.files, config.manifest);
        if let Some(reload) = self.reloads.front_mut() {
            reload.tries += 1;
            reload.step = Step::Reading(Box::new(Reading {
                loader,
                keys,
                is_busy: false,
                is_loading: false,
            }));
        }
    }

    pub(super) fn poll_reload(&mut self) -> Option<DiskOperation> {
        match &mut self.reload_mut()?.step {
            Step::Reading(reading) => reading.poll(),
            Step::Wanted | Step::Saving(_) | Step::Saved | Step::Queued | Step::Settling => None,
        }
    }

    /// Takes what was read.
    pub(crate) fn handle_reload(&mut self, env: &Env, stores: &mut Stores, result: &DiskResult) {
        let Some(reload) = self.reload_mut() else {
            return;
        };
        let Step::Reading(mut reading) = std::mem::replace(&mut reload.step, Step::Settling) else {
            return;
        };
        reading.is_busy = false;
        match Self::read_back(env, &mut reading, result) {
            Ok(LoadProgress::Reading) => {
                if let Some(reload) = self.reload_mut() {
                    reload.step = Step::Reading(reading);
                }
            }
            Ok(LoadProgress::Done) => self.adopt_what_was_read(env, stores, *reading),
            Err(reason) => self.end_reload(env, stores, Err(&reason)),
        }
    }

    /// Takes a piece; `Done` when all is read.
    fn read_back(
        env: &Env,
        reading: &mut Reading,
        result: &DiskResult,
    ) -> Result<LoadProgress, String> {
        let bytes = result.as_ref().map_err(ToString::to_string)?;
        let mut applied = Ok(());
        let (keys, now) = (&mut reading.keys, env.now());
        // What was alive when an effect was made must be alive when it is applied.
        keys.set_expiry_mode(ExpiryMode::Ignore);
        let progress = reading.loader.handle_piece(bytes, |requests| {
            if applied.is_ok() {
                applied = kevy_log::replay(keys, now, &requests);
            }
        });
        let progress = progress.map_err(|fault| fault.to_string())?;
        applied.map_err(|request| format!("cannot replay the command {request}"))?;
        let checked = reading.loader.check_snapshot(reading.keys.len());
        checked.map_err(|fault| fault.to_string())?;
        if progress == LoadProgress::Done && !reading.is_loading {
            reading.is_loading = true;
            // Whatever this run has logged was carried out; of earlier ones the log says what counts.
            reading.loader.begin_load(&Judgement::default());
            return Ok(LoadProgress::Reading);
        }
        Ok(progress)
    }

    fn adopt_what_was_read(&mut self, env: &Env, stores: &mut Stores, reading: Reading) {
        let is_whole = reading.loader.torn_tail().is_none();
        if is_whole && reading.loader.end() == self.journal.end() {
            stores.own().keyspace.exchange_keys(reading.keys);
            return self.end_reload(env, stores, Ok(()));
        }
        let tries = self.reload_mut().map_or(TRIES, |reload| reload.tries);
        if tries >= TRIES {
            return self.end_reload(
                env,
                stores,
                Err("the log kept growing. Try again with less write load"),
            );
        }
        self.begin_reading_once_settled(env, stores);
    }

    /// The first reload is over: lets the keys go and tells who asked.
    fn end_reload(&mut self, env: &Env, stores: &mut Stores, result: Result<(), &str>) {
        let Some(reload) = self.reloads.pop_front() else {
            return;
        };
        let (shard, keys) = (env.id().0, stores.own().keyspace.len());
        match result {
            Ok(()) => tracing::info!(shard, keys, "Data reloaded from disk"),
            Err(reason) => tracing::error!(shard, "Data could not be reloaded: {reason}"),
        }
        self.events.push(Event::Reply(
            reload.caller,
            Reply::Count(result.is_err().into()),
        ));
        if let Some(ticket) = reload.ticket {
            self.events.push(Event::ReleaseClaim(ticket));
        }
    }
}
