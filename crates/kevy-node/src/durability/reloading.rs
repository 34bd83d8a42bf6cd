//! `DEBUG RELOAD` and `DEBUG LOADAOF`: a running node reads its keys back from disk.
//!
//! 1. If requested, the node takes a snapshot first.
//! 2. Shard 0 takes a long-lived lock (a claim) on its store, which makes every command wait.
//! 3. The whole log is synced, and the files are read into new keyspaces next to the live ones.
//! 4. The new keyspaces replace the old ones, and the waiting commands resume.
//!
//! If the log has grown meanwhile, the files are read again. A read error leaves the live keys unchanged.

use super::Event;
use super::log::Log;
use super::snapshots::SaveKind;
use crate::base::{Caller, Env, Reply};
use crate::store::Waiting;
use kevy_log::{DiskAction, DiskOperation, DiskTask, LoadProgress, Loader};
use kevy_proto::ids::TransactionId;
use std::collections::VecDeque;

/// The maximum number of attempts to read the files while the log keeps growing.
const TRIES: u32 = 5;

/// The pending reloads, one for each session that asked. The first is running.
pub(crate) type Reloads = VecDeque<Reload>;

/// One client's request to reload the files.
#[derive(Debug)]
pub(crate) struct Reload {
    caller: Caller,
    /// The id of the lock that blocks all commands during the reload.
    ticket: Option<TransactionId>,
    /// The number of attempts to read the files so far.
    tries: u32,
    step: Step,
}

#[derive(Debug)]
enum Step {
    /// A snapshot is to be taken.
    Wanted,
    /// A snapshot is being taken. The number counts the snapshots completed before it.
    Saving(u64),
    /// The reload waits until no snapshot is running.
    Saved,
    /// The reload waits for its lock on all keys.
    Queued,
    /// All keys are locked, and the reload waits for the log to become durable.
    Settling,
    Reading(Box<Reading>),
    /// The commands from one disk read are being replayed.
    Applying,
}

#[derive(Debug)]
pub(crate) struct Reading {
    pub(crate) loader: Loader,
    is_busy: bool,
}

impl Reading {
    /// The next read. The log is `written` up to that position.
    fn poll(&mut self, written: u64) -> Option<DiskOperation> {
        if self.is_busy {
            return None;
        }
        let piece = self.loader.next_piece_before(written)?;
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
    /// Requests a reload from disk. `caller` is answered with 1 if it fails.
    pub(crate) fn want_reload(&mut self, saves: bool, caller: Caller) {
        self.reloads.push_back(Reload {
            caller,
            ticket: None,
            tries: 0,
            step: if saves { Step::Wanted } else { Step::Saved },
        });
    }

    /// Whether a reload is requested or running.
    pub(crate) fn is_reloading(&self) -> bool {
        !self.reloads.is_empty()
    }

    /// Whether a disk read for a reload is running.
    pub(super) fn is_reading_for_reload(&self) -> bool {
        let step = self.reloads.front().map(|reload| &reload.step);
        matches!(step, Some(Step::Reading(reading)) if reading.is_busy)
    }

    fn reload_mut(&mut self) -> Option<&mut Reload> {
        self.reloads.front_mut()
    }

    /// How many snapshots were completed.
    fn snapshots_completed(&self) -> u64 {
        self.snapshots.report.saves + self.snapshots.report.rewrites
    }

    /// Advances a reload. Called once per event-loop iteration, and when a disk operation completes. `is_in_use` means that a full sync
    /// is reading or replacing the keys.
    pub(crate) fn drive_reload(&mut self, env: &mut Env, is_in_use: bool) {
        let is_saving = self.is_saving() || is_in_use;
        let completed = self.snapshots_completed();
        let is_starting = !self.is_serving;
        let Some(reload) = self.reload_mut() else {
            return;
        };
        match &reload.step {
            _ if is_starting => self.end_reload(Err("the log is not open yet")),
            Step::Wanted => {
                reload.step = Step::Saving(completed);
                self.want_snapshot(SaveKind::Save, None);
            }
            Step::Saving(_) | Step::Saved if is_saving => {}
            Step::Saving(before) if completed == *before => {
                self.end_reload(Err("the snapshot could not be written"));
            }
            Step::Saving(_) | Step::Saved => self.claim_all_keys(env),
            Step::Settling => self.begin_reading_once_settled(),
            Step::Queued | Step::Reading(_) | Step::Applying => {}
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

    /// Begins the reload. Commands must have stopped, and all commits must be in the log.
    pub(crate) fn begin_reload(&mut self) {
        if let Some(reload) = self.reload_mut() {
            reload.step = Step::Settling;
        }
    }

    fn begin_reading_once_settled(&mut self) {
        let journal = &mut self.journal;
        if let Some(fault) = journal.fault() {
            let fault = fault.to_string();
            return self.end_reload(Err(&fault));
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
                is_busy: false,
            }));
        }
    }

    pub(super) fn poll_reload(&mut self) -> Option<DiskOperation> {
        let written = self.written();
        match &mut self.reload_mut()?.step {
            Step::Reading(reading) => reading.poll(written),
            Step::Wanted
            | Step::Saving(_)
            | Step::Saved
            | Step::Queued
            | Step::Settling
            | Step::Applying => None,
        }
    }

    /// Takes the reload's file reader out, so that the caller can apply what was read. [`Log::go_on_reading`]
    /// or [`Log::end_reload`] must follow.
    pub(crate) fn take_reading(&mut self) -> Option<Box<Reading>> {
        let reload = self.reload_mut()?;
        match std::mem::replace(&mut reload.step, Step::Applying) {
            Step::Reading(reading) => Some(reading),
            step @ (Step::Wanted
            | Step::Saving(_)
            | Step::Saved
            | Step::Queued
            | Step::Settling
            | Step::Applying) => {
                reload.step = step;
                None
            }
        }
    }

    /// Continues after the loader has consumed a read. Returns whether the files are read completely and still hold the
    /// current state.
    pub(crate) fn go_on_reading(
        &mut self,
        mut reading: Box<Reading>,
        progress: LoadProgress,
    ) -> bool {
        let is_current = reading.loader.torn_tail().is_none() && reading.loader.end() == self.end();
        let Some(reload) = self.reload_mut() else {
            return false;
        };
        if progress == LoadProgress::Done {
            reload.step = Step::Settling;
            if !is_current && reload.tries >= TRIES {
                self.end_reload(Err("the log kept growing. Try again with less write load"));
            }
            return is_current;
        }
        reading.is_busy = false;
        reload.step = Step::Reading(reading);
        false
    }

    /// Ends the running reload: unlocks the keys and answers the client.
    pub(crate) fn end_reload(&mut self, result: Result<(), &str>) {
        let Some(reload) = self.reloads.pop_front() else {
            return;
        };
        match result {
            Ok(()) => tracing::info!("Data reloaded from disk"),
            Err(reason) => tracing::error!("Data could not be reloaded: {reason}"),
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
