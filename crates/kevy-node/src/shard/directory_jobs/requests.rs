//! Starts saves and log switches, on commands, save points and signals.

use super::{Job, Step, phases};
use crate::base::Caller;
use crate::durability::DataDirectory;
use crate::exec::{Answer, DirectoryPhase, DirectoryRequest};
use crate::replication::RoleRequest;
use crate::shard::Shard;
use kevy_config::live::failed;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::ErrorReply;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// How many clients may wait for jobs that have not begun.
const WAITING_JOBS: usize = 64;

impl Shard {
    /// Lets the server save without a log, and switch its log. To be called on every shard before its first event-loop iteration.
    pub fn set_data_directory(&mut self, directory: Arc<dyn DataDirectory>) {
        self.durability.saving().directory.get_or_init(|| directory);
        self.durability.look_for_dump();
    }

    /// Handles `SAVE` or `BGSAVE` by writing the RDB file. Returns the error if that is refused at once.
    pub(in crate::shard) fn request_save(&mut self, caller: Option<Caller>) -> Option<ErrorReply> {
        let refusal = self.refusal_of_dump();
        if refusal.is_some() {
            // A script may ignore the reply, and look at `INFO` instead.
            self.durability.saving().status.lock().has_failed = true;
        } else {
            self.request_job(DirectoryRequest::Save, caller);
        }
        refusal
    }

    /// Queues a save or a log switch on shard 0. `caller` gets its result.
    pub(in crate::shard) fn request_job(
        &mut self,
        request: DirectoryRequest,
        caller: Option<Caller>,
    ) {
        let is_shutting_down = self.is_shutting_down();
        let directory_jobs = &mut self.lifecycle.directory_jobs;
        match caller {
            Some(caller) if is_shutting_down => {
                return self.refuse_caller(caller, "ERR The server is shutting down");
            }
            Some(caller) if directory_jobs.waiting.len() >= WAITING_JOBS => {
                return self.refuse_caller(caller, "ERR too many clients wait for a save");
            }
            None if directory_jobs.waiting.contains(&(request, None)) => return,
            Some(_) | None => directory_jobs.waiting.push_back((request, caller)),
        }
        // The save before a shutdown supersedes a background save that no client waits for.
        if matches!(request, DirectoryRequest::Shutdown { .. }) {
            let is_needless = |job: &mut Job| job.callers.is_empty() && job.dump.is_some();
            directory_jobs
                .job
                .take_if(|job| job.request == DirectoryRequest::Save && is_needless(job));
        }
        self.drive_directory_jobs();
    }

    /// Handles a role change on a server that persists through save points. To become a replica it first switches its
    /// log on, as it would at startup.
    pub(in crate::shard) fn change_role_with_log(
        &mut self,
        caller: Caller,
        role_request: &RoleRequest,
    ) {
        let followers = &self.lifecycle.directory_jobs.followers;
        match role_request {
            RoleRequest::Lead { .. } if followers.is_empty() => self.reply(caller, Answer::Done),
            RoleRequest::Lead { .. } | RoleRequest::Follow { .. } => {
                self.await_log(caller, Some(role_request.clone()));
            }
            RoleRequest::FailOver { .. } | RoleRequest::Abort | RoleRequest::Decided => {
                self.refuse_caller(caller, "ERR FAILOVER requires connected replicas.");
            }
        }
    }

    /// Switches the log on. Then the role is changed as `caller` has asked, or without a request, `caller` is admitted as a replica.
    pub(in crate::shard) fn await_log(&mut self, caller: Caller, request: Option<RoleRequest>) {
        let followers = &mut self.lifecycle.directory_jobs.followers;
        if followers.len() >= WAITING_JOBS {
            return self.refuse_caller(caller, "ERR too many clients wait for the log");
        }
        followers.push((caller, request));
        self.request_job(DirectoryRequest::Log(true), None);
    }

    /// Switches the log on for a Redis, which asks again every second until it is admitted.
    pub(in crate::shard) fn switch_log_on_for_replica(&mut self) {
        if self.durability.has_save_points(&self.env) && !self.durability.is_starting() {
            self.request_job(DirectoryRequest::Log(true), None);
        }
    }

    pub(super) fn next_job(&mut self) -> Option<Job> {
        loop {
            let (request, caller) = self.lifecycle.directory_jobs.waiting.pop_front()?;
            if request == DirectoryRequest::Log(false) && self.replication.is_some() {
                let reason = "replication needs the log, and this server has replicated or served CHANGES since its start; restart it, and switch the log off before a replica or a reader connects";
                if let Some(caller) = caller {
                    self.reply(caller, Answer::Failed(failed("appendonly", reason)));
                }
                continue;
            }
            return Some(Job {
                request,
                callers: caller.into_iter().collect(),
                steps: self.plan_job(request),
                asked: None,
                has_failed_answer: false,
                dump: None,
                changes: 0,
                fault: None,
            });
        }
    }

    fn plan_job(&mut self, request: DirectoryRequest) -> VecDeque<Step> {
        match (request, self.durability.saves_dumps()) {
            // The file that is being loaded must not be replaced by a part of it.
            (DirectoryRequest::Shutdown { .. }, _) if self.is_preparing() => VecDeque::new(),
            (DirectoryRequest::Save, _) => self.steps_of_save(),
            (DirectoryRequest::Shutdown { .. }, true) => {
                let pause = [Step::All(DirectoryPhase::Pause)].into_iter();
                pause.chain(self.steps_of_save()).collect()
            }
            (DirectoryRequest::Log(true), true) => [Step::PlanLog].into(),
            (DirectoryRequest::Log(false), false) => {
                self.durability.saving().is_logged.store(false, SeqCst);
                phases::end_of_log().collect()
            }
            (DirectoryRequest::Log(false), true) | (_, false) => VecDeque::new(),
        }
    }

    /// Begins a save if a save point is reached. Part of the cron.
    pub(in crate::shard) fn save_if_due(&mut self) {
        let (directory_jobs, now) = (&self.lifecycle.directory_jobs, self.env.now());
        if self.env.id() != ShardId(0)
            || !self.durability.keeps_dump()
            || self.is_loading()
            || directory_jobs.is_busy()
            || now.monotonic < directory_jobs.retry_at
        {
            return;
        }
        let status = *self.durability.saving().status.lock();
        let seconds = u64::try_from(now.unix.0 / 1000 - status.last_save_seconds).unwrap_or(0);
        let points = self.env.settings().dump_save_points().iter();
        let reached = points.filter(|point| seconds >= point.seconds);
        let Some(least) = reached.map(|point| point.changes).min() else {
            return;
        };
        let mut changes = 0;
        for id in self.env.all_shards() {
            changes += self.latch_alone(id).changes();
        }
        self.stores.release();
        if changes.saturating_sub(status.changes_saved) >= least {
            // The file may have been removed since the last save.
            self.durability.look_for_dump();
            if self.durability.keeps_dump() {
                self.request_job(DirectoryRequest::Save, None);
            }
        }
    }
}
