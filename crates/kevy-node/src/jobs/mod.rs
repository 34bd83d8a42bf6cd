//! Jobs: long commands that run on worker threads, on [scratch keyspaces](kevy_engine::keyspace::Scratch), and hold no latch meanwhile.
//!
//! A [read](reading) takes its place in the order of requests when it shares its values, and only its reply comes later. A write or a
//! script is a [speculation]: its request stays in the session's input, and is admitted as usual when the result is ready. The result is
//! used if the keys are unchanged by then. The [queue] bounds all jobs of the process.

pub(crate) mod clock;
mod history;
mod queue;
pub(crate) mod reading;
mod script;
pub(crate) mod speculation;
mod task;

pub(crate) use queue::{JobReport, Owner};
pub use task::{Task, Worker};

use crate::base::Env;
use crate::compression::{Dictionaries, Training};
use history::History;
use kevy_proto::time::Instant;
use queue::{Entry, Limits, Queue};
use reading::{Completed, Reading};
use speculation::Speculation;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use task::{Inbox, News, Signals, Work};

/// The fewest jobs that may run at once, so that a few endless scripts do not hold up all others.
const FEWEST_WORKERS: usize = 4;
/// No further job starts while the running ones share this many bytes, or a quarter of the memory limit. A write to a shared value copies it.
const MOST_SHARED_BYTES: u64 = 1 << 30;
/// The same for the memory of scripts, with a sixteenth of the memory limit.
const MOST_SCRIPT_BYTES: u64 = 1 << 30;
/// A worker's heap, stack and Lua state take a few megabytes, so the memory limit must have this much for each job.
const LIMIT_BYTES_PER_JOB: u64 = 64 << 20;
/// A script reserves memory in steps of this size.
const RESERVATION_BYTES: u64 = 256 << 10;

/// How many jobs run at once in a process with this many shards.
pub fn worker_count(shards: u16) -> usize {
    FEWEST_WORKERS.max(shards.into())
}

/// The state of jobs that all shards share.
#[derive(Debug, Default)]
pub(crate) struct SharedJobs {
    queue: Queue,
    history: History,
}

/// A running script's part of the memory that scripts may take.
#[derive(Debug)]
pub(crate) struct Reservation {
    shared: Arc<SharedJobs>,
    owner: Owner,
    most_bytes: u64,
    /// The most that the script has asked for, or `most_bytes` if that was refused.
    peak_bytes: u64,
}

impl Reservation {
    /// Returns whether the script may go on with this much memory.
    fn extend(&mut self, bytes: u64) -> bool {
        if bytes <= self.peak_bytes {
            return true;
        }
        let bytes = bytes.next_multiple_of(RESERVATION_BYTES);
        let fits = (self.shared.queue).reserve(self.owner, bytes, self.most_bytes);
        self.peak_bytes = if fits { bytes } else { self.most_bytes };
        fits
    }
}

/// The jobs of one shard's sessions, and of its replication stream. Each owner has at most one.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    shared: Arc<SharedJobs>,
    has_workers: bool,
    inbox: Arc<Inbox>,
    stages: BTreeMap<Owner, Stage>,
    /// The replies that need a store to go on: to list its keys, or to read its documents. The shard does that itself, in turns.
    in_steps: VecDeque<(Owner, Reading)>,
    /// The results that wait for the time which their scripts have seen.
    delayed: BTreeSet<(Instant, Owner)>,
    /// The tasks that the host has not taken yet.
    tasks: VecDeque<Task>,
}

#[derive(Debug)]
pub(crate) enum Stage {
    /// The request waits for room in the queue, or for an earlier job that writes its keys.
    Waiting,
    /// The request may start its job.
    Admitted,
    Reading(Arc<Signals>),
    Speculating(Arc<Signals>),
    Computed(Box<Speculation>),
}

/// Something that the shard must act on.
#[derive(Debug)]
pub(crate) enum Event {
    /// The owner must present its request again, because it is admitted or its result is computed.
    Resume(Owner),
    /// The reply to a read is complete.
    Read(Owner, Completed),
    /// This result is not wanted any more.
    Abandoned(Box<Speculation>),
}

impl Jobs {
    pub(crate) fn join(&mut self, shared: Arc<SharedJobs>) {
        self.shared = shared;
    }

    /// Notes whether the host runs [`Task`]s. Without that, no command becomes a job.
    pub(crate) fn enable(&mut self, has_workers: bool) {
        self.has_workers = has_workers;
    }

    /// The expected time from which a command runs as a job, unless jobs are off.
    #[inline]
    pub(crate) fn threshold(&self, env: &Env) -> Option<Duration> {
        let micros = u64::try_from(env.settings().server.job_slower_than).ok();
        micros
            .filter(|_| self.has_workers)
            .map(Duration::from_micros)
    }

    #[inline]
    pub(crate) fn history(&self) -> &History {
        &self.shared.history
    }

    /// Whether a further job would have to wait.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.shared.queue.is_full()
    }

    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.stages.is_empty()
    }

    pub(crate) fn stage(&self, owner: Owner) -> Option<&Stage> {
        self.stages.get(&owner)
    }

    /// Queues a request that may write the keys with these hashes. `script` is the hash of a script in the history. Returns whether it
    /// may start now; otherwise [`Event::Resume`] follows.
    pub(crate) fn enter(
        &mut self,
        env: &Env,
        owner: Owner,
        written: Vec<u64>,
        script: Option<u64>,
    ) -> bool {
        let expected = |hash| self.history().script_bytes(hash).max(RESERVATION_BYTES);
        let entry = (self.entry(env, owner, written)).reserving(script.map_or(0, expected));
        let is_admitted = self.shared.queue.enter(entry, limits(env));
        let stage = if is_admitted {
            Stage::Admitted
        } else {
            Stage::Waiting
        };
        let before = self.stages.insert(owner, stage);
        debug_assert!(before.is_none(), "an owner has one job at a time");
        is_admitted
    }

    fn entry(&self, env: &Env, owner: Owner, written: Vec<u64>) -> Entry {
        Entry::new(owner, env.id(), Arc::clone(&self.inbox), written)
    }

    /// The handle through which the owner's script reserves more memory.
    pub(crate) fn reservation(&self, env: &Env, owner: Owner) -> Reservation {
        Reservation {
            shared: Arc::clone(&self.shared),
            owner,
            most_bytes: most_script_bytes(env),
            peak_bytes: RESERVATION_BYTES,
        }
    }

    /// Counts a job as running, even if the queue is full: a read in a batch has shared its values already.
    fn begin(&mut self, env: &Env, owner: Owner, bytes: usize, signals: Option<Arc<Signals>>) {
        let entry = self.entry(env, owner, Vec::new());
        self.shared
            .queue
            .begin(entry, bytes as u64, signals, limits(env));
    }

    pub(crate) fn start_reading(&mut self, env: &Env, owner: Owner, reading: Reading) {
        self.begin(env, owner, reading.shared_bytes(), None);
        let signals = Arc::clone(&reading.signals);
        self.stages.insert(owner, Stage::Reading(signals));
        self.continue_reading(env, owner, reading);
    }

    /// Takes the reply whose step is next. The caller must pass it on to [`Jobs::continue_reading`].
    pub(crate) fn poll_step(&mut self) -> Option<(Owner, Reading)> {
        self.in_steps.pop_front()
    }

    pub(crate) fn has_steps(&self) -> bool {
        !self.in_steps.is_empty()
    }

    pub(crate) fn continue_reading(&mut self, env: &Env, owner: Owner, mut reading: Reading) {
        if reading.next_step().is_some() {
            self.in_steps.push_back((owner, reading));
        } else {
            self.hand_over(env, owner, Work::Read(reading));
        }
    }

    pub(crate) fn start_speculation(
        &mut self,
        env: &Env,
        owner: Owner,
        mut speculation: Box<Speculation>,
    ) {
        let signals = speculation.signals();
        self.begin(
            env,
            owner,
            speculation.scratch().shared_bytes(),
            Some(Arc::clone(&signals)),
        );
        self.stages.insert(owner, Stage::Speculating(signals));
        self.hand_over(env, owner, Work::Speculate(speculation));
    }

    fn hand_over(&mut self, env: &Env, owner: Owner, work: Work) {
        let clock = env.config().process.fine_clock;
        self.tasks
            .push_back(Task::new(owner, work, clock, Arc::clone(&self.inbox)));
    }

    /// Has a dictionary trained by a worker, or trains it now if the host has none.
    pub(crate) fn start_training(&mut self, shared: &Arc<Dictionaries>, training: Arc<Training>) {
        if self.has_workers {
            (self.tasks).push_back(Task::of_training(Arc::clone(shared), training));
        } else {
            shared.train(&training);
        }
    }

    /// Has a step of the change feed taken by a worker, or takes it now if the host has none.
    pub(crate) fn start_changes(&mut self, task: crate::changes::Task) {
        if self.has_workers {
            self.tasks.push_back(Task::of_changes(task));
        } else {
            task.run();
        }
    }

    /// The next task that the host must run.
    #[inline]
    pub(crate) fn poll_task(&mut self) -> Option<Task> {
        self.tasks.pop_front()
    }

    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.is_idle() && (self.inbox.has_news() || !self.tasks.is_empty())
    }

    /// Lets the owner's result keep its place in the queue until `until`, when [`Event::Resume`] follows.
    pub(crate) fn delay(&mut self, owner: Owner, until: Instant) {
        self.delayed.retain(|(_, other)| *other != owner);
        self.delayed.insert((until, owner));
    }

    pub(crate) fn is_delayed(&self, owner: Owner) -> bool {
        self.delayed.iter().any(|(_, other)| *other == owner)
    }

    /// When the first delayed result is due.
    #[inline]
    pub(crate) fn delay_deadline(&self) -> Option<Instant> {
        self.delayed.first().map(|(until, _)| *until)
    }

    pub(crate) fn poll_event(&mut self, env: &mut Env) -> Option<Event> {
        if (self.delay_deadline()).is_some_and(|until| until <= env.now().monotonic) {
            return (self.delayed.pop_first()).map(|(_, owner)| Event::Resume(owner));
        }
        loop {
            let (owner, news) = self.inbox.pop()?;
            match (news, self.stages.get_mut(&owner)) {
                (News::Admitted, Some(stage @ Stage::Waiting)) => {
                    *stage = Stage::Admitted;
                    return Some(Event::Resume(owner));
                }
                // The request was withdrawn after another shard had admitted it.
                (News::Admitted, _) => {}
                (News::NeedsStore(reading), _) => self.continue_reading(env, owner, reading),
                (News::Read(completed), _) => {
                    self.end(env, owner);
                    return Some(Event::Read(owner, completed));
                }
                (News::Computed(speculation), Some(stage)) if !speculation.is_cancelled() => {
                    speculation.teach(&self.shared.history, env.clock());
                    *stage = Stage::Computed(speculation);
                    return Some(Event::Resume(owner));
                }
                (News::Computed(speculation), _) => {
                    self.end(env, owner);
                    return Some(Event::Abandoned(speculation));
                }
            }
        }
    }

    /// Takes a computed result. The owner keeps its place in the queue, so that it can start again.
    pub(crate) fn take_result(&mut self, owner: Owner) -> Option<Box<Speculation>> {
        let stage = self.stages.get_mut(&owner)?;
        self.delayed.retain(|(_, other)| *other != owner);
        match std::mem::replace(stage, Stage::Admitted) {
            Stage::Computed(speculation) => Some(speculation),
            other @ (Stage::Waiting
            | Stage::Admitted
            | Stage::Reading(_)
            | Stage::Speculating(_)) => {
                *stage = other;
                None
            }
        }
    }

    pub(crate) fn result(&self, owner: Owner) -> Option<&Speculation> {
        let Stage::Computed(speculation) = self.stages.get(&owner)? else {
            return None;
        };
        Some(speculation)
    }

    /// Gives up the owner's place in the queue, so that others do not wait while its request is held for another reason.
    pub(crate) fn leave_queue(&self, env: &mut Env, owner: Owner) {
        for shard in self.shared.queue.leave(owner, limits(env)) {
            env.wake(shard);
        }
    }

    fn end(&mut self, env: &mut Env, owner: Owner) -> Option<Stage> {
        self.leave_queue(env, owner);
        self.stages.remove(&owner)
    }

    /// Ends the owner's job, and returns its result if it has one. A job that is with a worker ends when that returns it.
    pub(crate) fn cancel(&mut self, env: &mut Env, owner: Owner) -> Option<Box<Speculation>> {
        match self.stages.get(&owner)? {
            Stage::Reading(signals) | Stage::Speculating(signals) => signals.cancel(),
            Stage::Waiting | Stage::Admitted | Stage::Computed(_) => {
                let result = self.take_result(owner);
                self.end(env, owner);
                return result;
            }
        }
        None
    }

    /// Stops a script, or else a function, that has run as a job for longer than `busy-reply-threshold`. Returns whether there was one.
    pub(crate) fn kill_script(&self, is_function: bool) -> bool {
        self.shared.queue.kill_script(is_function)
    }

    pub(crate) fn count_conflict(&self) {
        self.shared.queue.count_conflict();
    }

    pub(crate) fn report(&self) -> JobReport {
        self.shared.queue.report()
    }

    pub(crate) fn reset_stats(&self) {
        self.shared.queue.reset_stats();
    }

    /// Panics if an invariant is broken.
    #[inline]
    pub(crate) fn check(&self) {
        if self.is_idle() && self.in_steps.is_empty() {
            return;
        }
        assert!(
            !self
                .stages
                .values()
                .any(|stage| matches!(stage, Stage::Admitted)),
            "an admitted request starts or leaves in the same turn"
        );
        assert!(
            (self.in_steps.iter())
                .all(|(owner, _)| matches!(self.stage(*owner), Some(Stage::Reading(_))))
        );
    }
}

impl Drop for Jobs {
    /// Stops the scripts and queries of a shard that ends, since its process may go on with new shards.
    fn drop(&mut self) {
        for stage in self.stages.values() {
            if let Stage::Reading(signals) | Stage::Speculating(signals) = stage {
                signals.cancel();
            }
        }
    }
}

/// The memory that the scripts which run as jobs may take together.
pub(crate) fn most_script_bytes(env: &Env) -> u64 {
    MOST_SCRIPT_BYTES.min(env.memory_limit_bytes().unwrap_or(u64::MAX) / 16)
}

fn limits(env: &Env) -> Limits {
    let limit_bytes = env.memory_limit_bytes().unwrap_or(u64::MAX);
    let affordable = u16::try_from(limit_bytes / LIMIT_BYTES_PER_JOB).unwrap_or(u16::MAX);
    Limits {
        jobs: worker_count(env.shards().min(affordable)),
        // The limit of a very small container is 0, and one job must still be able to start.
        shared_bytes: (limit_bytes / 4).clamp(1, MOST_SHARED_BYTES),
        script_bytes: most_script_bytes(env),
    }
}
