//! Jobs on the data directory that shard 0 runs for the whole process: RDB saves, including the one before a shutdown,
//! and switching the log on or off. One job runs at a time, as a list of steps.
//!
//! If the layout file exists, the log that it names has the newest data. So an RDB save without the log removes
//! that file, and switching the log on writes it last.

mod files;
mod phases;
mod requests;

use super::Shard;
use crate::base::Caller;
use crate::durability::Dump;
use crate::exec::{Answer, DirectoryPhase, DirectoryRequest};
use crate::replication::RoleRequest;
use files::DumpFile;
use kevy_log::{DiskAction, DiskOperation, DiskResult, DiskTask};
use kevy_proto::ids::TransactionId;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;

/// Runs the saves and log switches of the process, one at a time.
#[derive(Debug, Default)]
pub(super) struct DirectoryJobs {
    job: Option<Job>,
    waiting: VecDeque<(DirectoryRequest, Option<Caller>)>,
    /// Those who wait until the log is switched on: clients with their `REPLICAOF`, and replicas.
    followers: Vec<(Caller, Option<RoleRequest>)>,
    /// A disk operation that the host has not polled yet.
    operation: Option<DiskOperation>,
    /// A disk operation is under way.
    is_disk_busy: bool,
    /// After a failure, automatic saves wait until this time.
    retry_at: Instant,
    /// The highest generation number of log files that this process has used. Numbers are never reused, because hosts
    /// cache open files by name.
    generation: u64,
}

#[derive(Debug)]
struct Job {
    request: DirectoryRequest,
    callers: Vec<Caller>,
    steps: VecDeque<Step>,
    /// The id of the request that was sent to all shards, and the number of missing answers.
    asked: Option<(TransactionId, u16)>,
    /// Some shard has answered that request with a failure.
    has_failed_answer: bool,
    dump: Option<DumpFile>,
    /// The changes that all stores had counted when the dump began.
    changes: u64,
    fault: Option<String>,
}

#[derive(Debug)]
enum Step {
    /// Every shard runs this phase.
    All(DirectoryPhase),
    File(String, DiskAction),
    BeginDump,
    WriteDump,
    /// Record that the log is not older than the dump.
    KeepLog,
    /// Remove the log's layout file, since the dump is newer.
    RetireLog,
    /// Remove the log files that the layout file does not refer to.
    Sweep,
    /// Add the steps that create a new log.
    PlanLog,
    /// The node takes a snapshot.
    Snapshots,
    /// Mark the log as on, now that the layout file refers to it.
    AdoptLog,
    /// Make the stores stop waiting for the log, which is now closed.
    ForgetLogs,
}

impl DirectoryJobs {
    pub(super) fn deadline(&self) -> Option<Instant> {
        let job = self.job.as_ref().filter(|job| job.asked.is_none())?;
        match job.steps.front()? {
            Step::BeginDump => Some(self.retry_at),
            Step::WriteDump => job.dump.as_ref()?.deadline(),
            Step::All(_)
            | Step::File(..)
            | Step::KeepLog
            | Step::RetireLog
            | Step::Sweep
            | Step::PlanLog
            | Step::Snapshots
            | Step::AdoptLog
            | Step::ForgetLogs => None,
        }
    }

    #[inline]
    pub(super) fn is_busy(&self) -> bool {
        self.job.is_some()
    }

    #[inline]
    pub(super) fn poll_disk(&mut self) -> Option<DiskOperation> {
        self.operation.take()
    }

    /// Whether the running job is waiting for the answers to request `id`.
    pub(super) fn has_asked(&self, id: TransactionId) -> bool {
        let asked = self.job.as_ref().and_then(|job| job.asked);
        asked.is_some_and(|(asked, _)| asked == id)
    }

    fn start(&mut self, file: &str, action: DiskAction) {
        self.is_disk_busy = true;
        self.operation = Some(DiskOperation {
            task: DiskTask::Directory,
            file: file.into(),
            action,
        });
    }
}

impl Shard {
    /// Runs the queued jobs until one has to wait.
    pub(super) fn drive_directory_jobs(&mut self) {
        while !self.is_shutting_down() {
            let job = self.lifecycle.directory_jobs.job.take();
            let Some(mut job) = job.or_else(|| self.next_job()) else {
                return;
            };
            if self.advance_job(&mut job) {
                self.lifecycle.directory_jobs.job = Some(job);
                return;
            }
            self.end_job(job);
        }
    }

    /// Runs the steps of `job`. Returns true if it has to wait, and false if it has finished.
    fn advance_job(&mut self, job: &mut Job) -> bool {
        if let Some(fault) = self.fault_of_new_log(job) {
            job.asked = None;
            self.fail_job(job, fault);
        }
        while job.asked.is_none() {
            let is_writing = matches!(job.steps.front(), Some(Step::WriteDump));
            if self.lifecycle.directory_jobs.is_disk_busy && !is_writing {
                return true;
            }
            let Some(step) = job.steps.pop_front() else {
                return false;
            };
            match self.take_step(job, step) {
                Ok(None) => {}
                Ok(Some(again)) => {
                    job.steps.push_front(again);
                    return true;
                }
                Err(fault) => self.fail_job(job, fault),
            }
        }
        true
    }

    /// Runs one step. Returns the step if it must be repeated later.
    fn take_step(&mut self, job: &mut Job, step: Step) -> Result<Option<Step>, String> {
        match step {
            Step::All(phase) => self.ask_all_for(job, Some(phase)),
            Step::Snapshots => self.ask_all_for(job, None),
            Step::File(file, action) => self.lifecycle.directory_jobs.start(&file, action),
            Step::BeginDump => return Ok((!self.begin_dump(job)?).then_some(step)),
            Step::WriteDump => return Ok((!self.write_dump(job)).then_some(step)),
            Step::KeepLog => self.data_directory()?.mark_log_as_newest()?,
            Step::RetireLog => job.prepend(files::retirement(&self.claim_directory()?)),
            Step::Sweep => job.prepend(files::sweep(&self.claim_directory()?)),
            Step::PlanLog => job.prepend(self.plan_log()?),
            Step::AdoptLog => {
                self.durability.saving().is_logged.store(true, SeqCst);
                self.publish_admission();
            }
            Step::ForgetLogs => self.forget_logs(job),
        }
        Ok(None)
    }

    /// Replaces a failed job's remaining steps by those that undo it. If one of these fails too, the job just ends.
    fn fail_job(&mut self, job: &mut Job, fault: String) {
        job.dump = None;
        let is_log_on = job.request == DirectoryRequest::Log(true);
        if job.fault.is_some() || (is_log_on && !self.durability.saves_dumps()) {
            tracing::warn!("Cleaning up the data directory: {fault}");
            job.steps.retain(|step| matches!(step, Step::All(_)));
            return;
        }
        job.fault = Some(fault);
        job.steps = if is_log_on {
            phases::end_of_log().chain([Step::Sweep]).collect()
        } else {
            self.steps_after_failed_save(job)
        };
    }

    fn end_job(&mut self, mut job: Job) {
        if job.request == DirectoryRequest::Save && job.has_failed_answer {
            job.fault = Some("the snapshot of the log cannot be written".into());
        }
        self.durability.look_for_dump();
        let error = match (job.request, &job.fault) {
            (DirectoryRequest::Log(is_on), None) => {
                tracing::info!("The log is switched {}", if is_on { "on" } else { "off" });
                self.publish_admission();
                None
            }
            (DirectoryRequest::Log(_), Some(fault)) => {
                tracing::error!("The log cannot be switched on: {fault}");
                let reason = format!("Unable to turn on AOF: {fault}");
                Some(kevy_config::live::failed("appendonly", &reason))
            }
            (DirectoryRequest::Save, _) => {
                self.note_saved(&job);
                job.fault.as_ref().map(|_| ErrorReply::text("ERR"))
            }
            (DirectoryRequest::Shutdown { is_forced }, _) => self.end_last_save(&job, is_forced),
        };
        for caller in job.callers {
            self.reply(caller, error.clone().map_or(Answer::Done, Answer::Failed));
        }
        if job.request == DirectoryRequest::Log(true) {
            for (caller, role_request) in
                std::mem::take(&mut self.lifecycle.directory_jobs.followers)
            {
                match (&error, role_request) {
                    (None, Some(role_request)) => self.change_role(caller, &role_request),
                    (None, None) => self.admit_replica(caller),
                    (Some(_), _) => self.refuse_caller(caller, "ERR replication needs the log, which cannot be switched on. Check server logs"),
                }
            }
        }
    }

    /// Handles a completed disk operation of the running job.
    pub(super) fn handle_directory_job_disk(&mut self, result: &DiskResult) {
        self.lifecycle.directory_jobs.is_disk_busy = false;
        if let Err(fault) = result
            && let Some(mut job) = self.lifecycle.directory_jobs.job.take()
        {
            let dir = &self.env.settings().server.dir;
            self.fail_job(&mut job, format!("data directory {dir}: {fault}"));
            self.lifecycle.directory_jobs.job = Some(job);
        }
        self.drive_directory_jobs();
    }

    /// Why a server with a log must not replace its RDB file now. Its data may be partial or stale, which the file would not show.
    fn refusal_of_dump(&mut self) -> Option<ErrorReply> {
        if self.durability.saves_dumps() {
            return None;
        }
        self.latch_all();
        self.stores.refresh_admission();
        let refusal =
            (self.refusal_of_partial_backup(false)).or_else(|| self.refusal_of_stale_backup());
        self.stores.release();
        refusal
    }

    /// Begins a dump, and returns it with the change count that it covers. `None` while the stores do not hold a complete dataset.
    fn dump_now(&mut self) -> Option<(Dump, u64)> {
        self.latch_all();
        self.stores.refresh_admission();
        let dump = self.is_whole().then(|| {
            let options = crate::durability::DumpOptions::default();
            let dump = Dump::begin(&self.env, &mut self.stores, &mut self.scripts, options);
            (dump, self.changes_of_all_stores())
        });
        self.stores.release();
        dump
    }

    /// The total change count of all stores, which must be latched.
    pub(super) fn changes_of_all_stores(&mut self) -> u64 {
        let ids = self.env.all_shards();
        ids.map(|id| self.stores.get(id).changes()).sum()
    }
}

impl Job {
    fn prepend(&mut self, steps: Vec<Step>) {
        for step in steps.into_iter().rev() {
            self.steps.push_front(step);
        }
    }
}
