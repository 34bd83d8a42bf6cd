//! The threads that run jobs. They start when they are needed and end when they are idle, so a server without jobs has none.

use super::mesh::Bell;
use super::priority::give_way_to_shards;
use super::syncer::leave_core_of_shard;
use kevy_engine::search::Chore;
use kevy_node::{SCRIPT_STACK_BYTES, Task, Worker};
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long a thread waits for another task. It frees its Lua interpreter when it ends.
const LONGEST_IDLE: Duration = Duration::from_secs(30);

/// The process's worker threads.
#[derive(Debug)]
pub(crate) struct Workers {
    for_clients: Arc<Pool>,
    /// A replica's stream has a thread of its own, with the priority of a shard, so that clients cannot make it fall behind.
    for_replay: Arc<Pool>,
}

#[derive(Debug)]
struct Pool {
    most_threads: usize,
    gives_way: bool,
    state: Mutex<State>,
    has_task: Condvar,
}

#[derive(Default)]
struct State {
    /// Each task comes with the bell of its shard. A connection has at most one task.
    tasks: VecDeque<(Task, Bell)>,
    threads: usize,
    idle_threads: usize,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} tasks, {} threads", self.tasks.len(), self.threads)
    }
}

impl Workers {
    pub(crate) fn new(most_threads: usize) -> Arc<Self> {
        Arc::new(Self {
            for_clients: Pool::new(most_threads, true),
            for_replay: Pool::new(1, false),
        })
    }

    /// Runs `task` on another thread, and then rings `bell`.
    pub(super) fn start(&self, task: Task, bell: Bell) {
        if task.is_replay() {
            self.for_replay.start(task, bell);
        } else {
            self.for_clients.start(task, bell);
        }
    }
}

impl Pool {
    fn new(most_threads: usize, gives_way: bool) -> Arc<Self> {
        Arc::new(Self {
            most_threads,
            gives_way,
            state: Mutex::default(),
            has_task: Condvar::new(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Poisoning is ignored, because a panic ends the process.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start(self: &Arc<Self>, task: Task, bell: Bell) {
        let mut state = self.lock();
        state.tasks.push_back((task, bell));
        if state.tasks.len() <= state.idle_threads || state.threads == self.most_threads {
            drop(state);
            return self.has_task.notify_one();
        }
        let pool = Arc::clone(self);
        let builder = std::thread::Builder::new().name("job".into());
        let builder = builder.stack_size(SCRIPT_STACK_BYTES);
        if builder.spawn(move || pool.work()).is_ok() {
            state.threads += 1;
        } else if state.threads == 0 {
            // The system refuses another thread, so the shard must do the work itself.
            let (task, bell) = state.tasks.pop_back().expect("it was just added");
            drop(state);
            task.run(&mut Worker::default());
            bell.end_task();
        }
    }

    fn work(&self) {
        leave_core_of_shard();
        if self.gives_way {
            give_way_to_shards();
        }
        let mut worker = Worker::with_threads(run_in_parallel);
        while let Some((task, bell)) = self.next_task() {
            task.run(&mut worker);
            bell.end_task();
        }
    }

    /// Waits for a task. The thread must end if there is none.
    fn next_task(&self) -> Option<(Task, Bell)> {
        let mut state = self.lock();
        state.idle_threads += 1;
        let is_empty = |state: &mut State| state.tasks.is_empty();
        (state, _) = (self.has_task)
            .wait_timeout_while(state, LONGEST_IDLE, is_empty)
            .unwrap_or_else(PoisonError::into_inner);
        state.idle_threads -= 1;
        let next = state.tasks.pop_front();
        state.threads -= usize::from(next.is_none());
        next
    }
}

/// Runs all chores on the calling worker and up to `threads - 1` further threads, which inherit its priority.
fn run_in_parallel(threads: usize, chores: Vec<Chore<'_>>) {
    let (threads, chores) = (threads.min(chores.len()), Mutex::new(chores.into_iter()));
    let next = || chores.lock().unwrap_or_else(PoisonError::into_inner).next();
    let work = || std::iter::from_fn(next).for_each(|chore| chore());
    std::thread::scope(|scope| {
        for _ in 1..threads {
            // If the system refuses a thread, the others do its share.
            let builder = std::thread::Builder::new().name("job".into());
            _ = builder.spawn_scoped(scope, work);
        }
        work();
    });
}
