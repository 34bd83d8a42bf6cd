//! The phases of a save or a log switch that every shard has to run.

use super::{Job, Step};
use crate::base::Caller;
use crate::durability::SaveKind;
use crate::exec::{Answer, ControlMessage, DirectoryPhase, DirectoryRequest, Message, Query};
use crate::shard::Shard;
use kevy_proto::ids::ShardId;

/// The steps that close the log. Writes are paused during them.
pub(super) fn end_of_log() -> impl Iterator<Item = Step> {
    [
        Step::All(DirectoryPhase::Pause),
        Step::All(DirectoryPhase::EndLog),
        Step::ForgetLogs,
        Step::All(DirectoryPhase::Resume),
    ]
    .into_iter()
}

impl Shard {
    /// Asks every shard to run `phase`, or with `None` requests a snapshot.
    pub(super) fn ask_all_for(&mut self, job: &mut Job, phase: Option<DirectoryPhase>) {
        let id = self.env.new_transaction_id();
        (job.asked, job.has_failed_answer) = (Some((id, self.shards())), false);
        match phase {
            Some(phase) => self.broadcast_control(ControlMessage::Keep(id, phase)),
            None => self.broadcast(|| Message::Ask(id, Query::Save(SaveKind::Rewrite, true))),
        }
    }

    /// Counts a shard's answer to the current phase.
    pub(in crate::shard) fn note_phase_done(&mut self, answer: &Answer) {
        if let Some(job) = &mut self.lifecycle.directory_jobs.job {
            job.has_failed_answer |= matches!(answer, Answer::Count(1..));
            job.asked = job
                .asked
                .and_then(|(id, left)| (left > 1).then_some((id, left - 1)));
        }
        self.drive_directory_jobs();
    }

    /// The fault that makes switching the log on fail, if any. The log itself would retry for ever.
    pub(super) fn fault_of_new_log(&mut self, job: &Job) -> Option<String> {
        let is_beginning = job.request == DirectoryRequest::Log(true)
            && job.fault.is_none()
            && self.durability.saves_dumps()
            && !self.lifecycle.directory_jobs.is_disk_busy
            && !matches!(job.steps.front(), Some(Step::AdoptLog));
        if !is_beginning {
            return None;
        }
        let has_failed = job.has_failed_answer || self.durability.has_log_fault();
        has_failed.then(|| "its files cannot be written. Check server logs".to_owned())
    }

    pub(super) fn forget_logs(&mut self, job: &Job) {
        self.latch_all();
        self.stores.forget_log();
        let changes = self.changes_of_all_stores();
        self.stores.release();
        if job.fault.is_none() && !job.has_failed_answer {
            let mut status = self.durability.saving().status.lock();
            status.last_save_seconds = self.env.now().unix.0 / 1000;
            (status.changes_saved, status.has_failed) = (changes, false);
        }
    }

    /// Runs a phase on this shard, and answers `caller` when it is done.
    pub(in crate::shard) fn take_phase(&mut self, caller: Caller, phase: DirectoryPhase) {
        match phase {
            DirectoryPhase::Pause => self.pause_for_shutdown(true),
            DirectoryPhase::Resume => {
                self.stores.refresh_admission();
                self.durability.look_again();
                self.open_gate();
                self.pause_for_shutdown(false);
            }
            DirectoryPhase::BeginLog { generation, run } => {
                self.durability.begin_log(&mut self.env, generation, run);
            }
            DirectoryPhase::EndLog if self.durability.own_log().is_some() => {
                return self.durability.close_log(caller);
            }
            DirectoryPhase::EndLog => self.durability.end_logging(&mut self.env),
        }
        self.reply(caller, Answer::Done);
    }

    /// Continues closing the log. Called once per event-loop iteration.
    #[cold]
    pub(in crate::shard) fn advance_closing(&mut self) {
        self.log_all();
        let has_ended = self.durability.advance_closing(&mut self.env);
        self.dispatch_events();
        if has_ended {
            self.lifecycle.has_ended_log = true;
            self.publish_state();
            self.env.wake(ShardId(0));
        }
        self.stores.release();
    }
}
