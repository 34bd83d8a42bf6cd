//! Jobs that end at random times. In some seeds every command that can be a job is one, and the checks of every workload must hold.

use crate::swarm::{Options, pick};
use crate::world::simulated_time;
use kevy_node::{Task, Worker};
use kevy_proto::rng::Rng;
use std::cell::Cell;
use std::time::Duration;

/// Earlier seeds have the default threshold, which their small values never reach. Pinned seeds are among them.
pub const FIRST_SEED: u64 = 14_000_000;

thread_local! {
    /// The options of a group's nodes have seeds of their own, so the choice is kept here.
    static HAS_JOBS: Cell<bool> = const { Cell::new(false) };
}

/// Whether every eligible command is a job in the simulation with these options.
pub fn is_chosen(options: &Options) -> bool {
    options.seed >= FIRST_SEED && Rng::from_seed(options.seed ^ 0x10b5).below(2) == 0
}

pub(crate) fn with_jobs<T>(has_jobs: bool, simulate: impl FnOnce() -> T) -> T {
    let before = HAS_JOBS.replace(has_jobs);
    let result = simulate();
    HAS_JOBS.set(before);
    result
}

/// Whether the present simulation is one of [`is_chosen`].
pub(crate) fn has_jobs() -> bool {
    HAS_JOBS.get()
}

/// The worker threads of one shard.
#[derive(Debug)]
pub(crate) struct Workers {
    rng: Rng,
    longest_millis: u64,
    /// Each task comes with the time at which it ends.
    tasks: Vec<(Duration, Task)>,
    worker: Worker,
}

impl Workers {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::from_seed(seed ^ 0x10b5);
        Self {
            longest_millis: pick(&mut rng, &[1, 5, 40]),
            rng,
            tasks: Vec::new(),
            worker: Worker::default(),
        }
    }

    pub(crate) fn start(&mut self, task: Task) {
        let takes = Duration::from_millis(self.rng.below(self.longest_millis + 1));
        self.tasks.push((simulated_time() + takes, task));
    }

    pub(crate) fn next_end(&self) -> Option<Duration> {
        self.tasks.iter().map(|(end, _)| *end).min()
    }

    /// Runs the tasks whose time is over, so that they read their values as late as possible. Returns whether there was one.
    pub(crate) fn finish(&mut self) -> bool {
        let mut has_any = false;
        for (_, task) in self
            .tasks
            .extract_if(.., |(end, _)| *end <= simulated_time())
        {
            task.run(&mut self.worker);
            has_any = true;
        }
        has_any
    }
}
