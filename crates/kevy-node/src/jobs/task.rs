//! The part of a job that a host runs on a worker thread, and how its result returns to the shard.

use super::Owner;
use super::reading::{Completed, Reading};
use super::speculation::Speculation;
use crate::changes;
use crate::compression::{Dictionaries, Training};
use crate::scripting::SideVm;
use kevy_engine::search::{Chore, run_in_turn};
use kevy_proto::time::Instant;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// A long computation. The host must run it on a thread that serves no clients, and then wake the shard that it came from.
#[derive(Debug)]
pub struct Task(Inner);

#[derive(Debug)]
enum Inner {
    Job(Job),
    Training(Arc<Dictionaries>, Arc<Training>),
    Changes(changes::Task),
}

#[derive(Debug)]
struct Job {
    owner: Owner,
    work: Work,
    clock: Clock,
    inbox: Arc<Inbox>,
}

/// The state that a worker thread keeps between tasks.
#[derive(Debug, Default)]
pub struct Worker {
    vm: SideVm,
    run_in_parallel: Option<fn(usize, Vec<Chore<'_>>)>,
}

impl Worker {
    /// A worker that spreads a query over several cores. The function runs all chores, on at most the given number of threads.
    pub fn with_threads(run_in_parallel: fn(usize, Vec<Chore<'_>>)) -> Self {
        Self {
            vm: SideVm::default(),
            run_in_parallel: Some(run_in_parallel),
        }
    }

    pub(super) fn run_chores(&self, threads: usize, chores: Vec<Chore<'_>>) {
        match self.run_in_parallel {
            Some(run_in_parallel) => run_in_parallel(threads, chores),
            None => run_in_turn(chores),
        }
    }
}

#[derive(Debug)]
pub(super) enum Work {
    Read(Reading),
    Speculate(Box<Speculation>),
}

/// The process's clock for durations. A simulation has none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock(Option<fn() -> Instant>);

impl Clock {
    pub(super) fn read(self) -> Option<Instant> {
        self.0.map(|clock| clock())
    }

    /// Runs `work`, and returns how long that took.
    pub(super) fn time<T>(self, work: impl FnOnce() -> T) -> (T, Duration) {
        let read = || self.read().unwrap_or_default();
        let (began, result) = (read(), work());
        (result, read().saturating_since(began))
    }
}

impl Task {
    pub(super) fn new(
        owner: Owner,
        work: Work,
        clock: Option<fn() -> Instant>,
        inbox: Arc<Inbox>,
    ) -> Self {
        Self(Inner::Job(Job {
            owner,
            work,
            clock: Clock(clock),
            inbox,
        }))
    }

    pub(super) fn of_training(dictionaries: Arc<Dictionaries>, training: Arc<Training>) -> Self {
        Self(Inner::Training(dictionaries, training))
    }

    pub(super) fn of_changes(task: changes::Task) -> Self {
        Self(Inner::Changes(task))
    }

    /// Whether a replica's stream waits for this task. It must then not wait for those of clients.
    pub fn is_replay(&self) -> bool {
        matches!(&self.0, Inner::Job(job) if job.owner == Owner::Replica)
    }

    /// Does the work, and leaves the result for the shard.
    pub fn run(self, worker: &mut Worker) {
        match self.0 {
            Inner::Job(job) => job.run(worker),
            Inner::Training(dictionaries, training) => dictionaries.train(&training),
            Inner::Changes(task) => task.run(),
        }
    }
}

impl Job {
    fn run(self, worker: &mut Worker) {
        let news = match self.work {
            Work::Read(mut reading) => {
                reading.compute_searches(worker, self.clock);
                if reading.next_step().is_some() {
                    News::NeedsStore(reading)
                } else {
                    News::Read(reading.complete(self.clock))
                }
            }
            Work::Speculate(mut speculation) => {
                speculation.compute(&mut worker.vm, self.clock);
                News::Computed(speculation)
            }
        };
        self.inbox.push(self.owner, news);
    }
}

#[derive(Debug)]
pub(super) enum News {
    Admitted,
    NeedsStore(Reading),
    Read(Completed),
    Computed(Box<Speculation>),
}

/// What workers and other shards have to tell one shard. It holds at most two items for each of its jobs.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    news: Mutex<VecDeque<(Owner, News)>>,
    has_news: AtomicBool,
}

impl Inbox {
    pub(super) fn push(&self, owner: Owner, news: News) {
        let mut all = self.news.lock();
        all.push_back((owner, news));
        self.has_news.store(true, SeqCst);
    }

    #[inline]
    pub(super) fn has_news(&self) -> bool {
        self.has_news.load(SeqCst)
    }

    pub(super) fn pop(&self) -> Option<(Owner, News)> {
        let mut all = self.has_news().then(|| self.news.lock())?;
        self.has_news.store(all.len() > 1, SeqCst);
        all.pop_front()
    }
}

/// The flags through which shards stop a script or a query that a worker runs.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    of_function: bool,
    /// The script has exceeded `busy-reply-threshold`, so `SCRIPT KILL` applies to it.
    is_busy: AtomicBool,
    is_killed: AtomicBool,
    /// Nobody waits for the result any more.
    is_cancelled: AtomicBool,
}

impl Signals {
    pub(super) fn new(is_function: bool) -> Self {
        Self {
            of_function: is_function,
            ..Self::default()
        }
    }

    pub(super) fn cancel(&self) {
        self.is_cancelled.store(true, SeqCst);
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(SeqCst)
    }

    /// Returns whether the script was not known to be busy before.
    pub(super) fn note_busy(&self) -> bool {
        !self.is_busy.swap(true, SeqCst)
    }

    pub(super) fn kill_if_busy(&self, is_function: bool) -> bool {
        self.of_function == is_function
            && self.is_busy.load(SeqCst)
            && !self.is_killed.swap(true, SeqCst)
    }

    pub(super) fn must_stop(&self) -> bool {
        self.is_cancelled() || self.is_killed.load(SeqCst)
    }
}
