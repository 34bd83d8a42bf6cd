//! Decides which requests run as [jobs](crate::jobs), shares their values, and delivers their results.

mod assess;
mod listing;
mod mutants;
mod querying;
mod reading;
mod replaying;
mod speculating;

pub(in crate::exec) use assess::{JobKind, Length};
pub(in crate::exec) use querying::{Queried, hash_of_query};

use crate::clients::{Session, State};
use crate::exec::Unit;
use crate::exec::parse::command_table::Found;
use crate::exec::run::keys::Call;
use crate::jobs::speculation::Speculation;
use crate::jobs::{Event, Owner, Stage};
use crate::shard::Shard;
use kevy_proto::command::Kind;
use kevy_proto::ids::ConnectionId;
use kevy_proto::resp::Args;
use kevy_proto::time::Instant;

impl Shard {
    /// Makes the session wait for room for a job, or for the result of its speculation. Returns whether it waits. The caller must hold
    /// the latches of the request's stores.
    #[inline]
    pub(in crate::exec) fn wait_for_job(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        let waits = match self.commands.traits(found.index).job {
            JobKind::Write | JobKind::Script => {
                self.wait_for_speculation(unit, session, found, args)
            }
            JobKind::Read | JobKind::Query => self.wait_for_room(unit, session, found, args),
            JobKind::Never if found.handler.kind() == Kind::Exec => {
                self.wait_for_room(unit, session, found, args)
            }
            JobKind::Never => false,
        };
        if waits {
            self.stores.release();
            session.state = State::Parked;
            session.client.last_command = self.commands.all()[found.index].full_name;
        }
        waits
    }

    /// Queues a long read, or a transaction with one, while no further job may start. Returns whether it has to wait.
    #[inline]
    fn wait_for_room(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        (session.has_job || self.jobs.is_full()) && self.queue_read(unit, session, found, args)
    }

    #[cold]
    fn queue_read(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        let owner = Owner::Client(session.id);
        if let Some(stage) = self.jobs.stage(owner) {
            return matches!(stage, Stage::Waiting);
        }
        let mut is_long = |index: usize, args: Args<'_>| match self.commands.traits(index).job {
            JobKind::Read => matches!(
                self.assess(unit, self.commands.found(index), args, None),
                Length::Long(_)
            ),
            JobKind::Query => self.is_long_query(session, index, args),
            JobKind::Never | JobKind::Write | JobKind::Script => false,
        };
        let mut queued = session.queue.iter().flat_map(|queue| queue.iter());
        let has_long = is_long(found.index, args)
            || queued.any(|queued| is_long(queued.index, queued.request.args()));
        session.has_job = has_long && session.may_use_jobs();
        session.has_job && !self.jobs.enter(&self.env, owner, Vec::new(), None)
    }

    /// Runs an admitted command that may be a job: commits the result of its speculation, starts its job, or runs it here.
    #[inline]
    pub(in crate::exec) fn run_or_use_job(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Found,
        call: Call<'_>,
    ) {
        if session.has_job
            && let Some(reply) = self.commit_speculation(unit, session, found, call)
        {
            return session.finish_reply(reply);
        }
        let kind = self.commands.traits(found.index).job;
        if kind == JobKind::Query {
            return match self.start_query(unit, session, found, (call, 0)) {
                Some(Queried::Answered(reply)) => session.finish_reply(reply),
                Some(Queried::Deferred(read)) => {
                    let number = session.begin_reply();
                    self.start_reading(session, number, Default::default(), vec![*read]);
                }
                None => self.run_for(unit, session, call),
            };
        }
        // A script measures itself.
        let length = if kind == JobKind::Script {
            Length::Short
        } else {
            self.assess_planned(unit, found, call.args)
        };
        if kind == JobKind::Read
            && session.may_use_jobs()
            && let Some(read) = self.defer_read(unit, (found, length), call, (None, 0))
        {
            let number = session.begin_reply();
            return self.start_reading(session, number, Default::default(), vec![read]);
        }
        self.run_timed(length, |shard| shard.run_for(unit, session, call));
    }

    /// Frees what is left of a session's job after its request has run, unless a worker is producing the reply.
    #[cold]
    pub(in crate::exec) fn end_job_of(&mut self, session: &mut Session) {
        if !matches!(
            self.jobs.stage(Owner::Client(session.id)),
            Some(Stage::Reading(_))
        ) {
            self.cancel_job(session.id);
            session.has_job = false;
        }
    }

    /// Ends the job of a client that will not get its result.
    pub(crate) fn cancel_job(&mut self, connection: ConnectionId) {
        let result = self.jobs.cancel(&mut self.env, Owner::Client(connection));
        self.discard_result(result);
    }

    /// Frees a result off the shard, since it may hold the last reference to a large value.
    fn discard_result(&self, result: Option<Box<Speculation>>) {
        if let Some(result) = result {
            self.stores.free(result.into_garbage());
        }
    }

    /// When [`Shard::drive_jobs`] is due.
    #[inline]
    pub(crate) fn jobs_deadline(&self) -> Option<Instant> {
        let now = self.env.now().monotonic;
        if self.jobs.has_work() {
            return Some(now);
        }
        if self.jobs.is_idle() {
            return None;
        }
        let step_at = (self.jobs.has_steps()).then(|| self.exec.job_step_at.unwrap_or(now));
        Instant::earliest(&[step_at, self.jobs.delay_deadline()])
    }

    /// Delivers the results of jobs, and takes a step of one. Called once per event-loop iteration.
    #[inline]
    pub(crate) fn drive_jobs(&mut self) {
        if !self.jobs.is_idle() {
            self.advance_jobs();
        }
    }

    #[inline(never)]
    fn advance_jobs(&mut self) {
        self.advance_reading();
        while let Some(event) = self.jobs.poll_event(&mut self.env) {
            match event {
                Event::Resume(Owner::Client(connection)) => self.resume_for_job(connection),
                // The replica finds its result when it next tries to apply its entries.
                Event::Resume(Owner::Replica) => {
                    self.jobs.leave_queue(&mut self.env, Owner::Replica);
                }
                Event::Read(owner, completed) => self.finish_reading(owner, completed),
                Event::Abandoned(result) => self.discard_result(Some(result)),
            }
        }
    }

    /// Lets a session present the request that has waited for its job.
    fn resume_for_job(&mut self, connection: ConnectionId) {
        let owner = Owner::Client(connection);
        if let Some(slot) = self
            .clients
            .session_of(connection)
            .map(|session| session.slot)
        {
            self.unpark(slot);
        }
        // The request may now be held for another reason, such as a pause. It must not keep other jobs waiting meanwhile.
        match self.jobs.stage(owner) {
            Some(Stage::Admitted) => self.cancel_job(connection),
            Some(Stage::Computed(_)) if self.jobs.is_delayed(owner) => {}
            Some(Stage::Computed(_)) => self.jobs.leave_queue(&mut self.env, owner),
            Some(Stage::Waiting | Stage::Reading(_) | Stage::Speculating(_)) | None => {}
        }
    }
}
