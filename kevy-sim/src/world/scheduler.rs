//! Tasks and timers of all hosts of this thread's world.
//!
//! When turmoil gives a host its turn, the host runs its ready tasks, first come first served, then sets the clock to its next
//! timer, and so on to the end of the step. A task has one timer: the earliest moment that it asked for in its last poll. So
//! nothing has to be taken back when a sleep is given up, which is how nearly all of them end.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// The timer of a task that has none.
const NEVER: u64 = u64::MAX;

thread_local! {
    static SCHEDULER: RefCell<Scheduler> = RefCell::default();
    /// True time on the host at work, or at the end of the last step.
    static NOW_MILLIS: Cell<u64> = const { Cell::new(0) };
    /// The task that is being polled.
    static CURRENT: Cell<Option<Task>> = const { Cell::new(None) };
    /// The earliest moment that it has asked for in this poll.
    static ASKED_MILLIS: Cell<u64> = const { Cell::new(NEVER) };
}

/// True time since the simulation began, as only the simulator knows it. Always whole milliseconds.
pub(crate) fn simulated_time() -> Duration {
    Duration::from_millis(now_millis())
}

/// True time until the last millisecond of this step. Whatever a host sends until then leaves it at the same moment.
pub(crate) fn rest_of_step() -> Duration {
    let end = SCHEDULER.with_borrow(|scheduler| scheduler.step_millis.end);
    Duration::from_millis(end.saturating_sub(now_millis() + 1))
}

/// The name of the host whose task is running; none between steps.
pub(crate) fn current_host() -> Option<&'static str> {
    SCHEDULER.with_borrow(|scheduler| Some(scheduler.hosts[scheduler.at_work?].name))
}

/// Starts a task on the host of this one. It ends with that host at the latest.
///
/// # Panics
/// If no host is at work.
pub(crate) fn spawn(future: impl Future<Output = ()> + 'static) -> Task {
    let future = Box::pin(future);
    SCHEDULER.with_borrow_mut(|scheduler| {
        let host = scheduler.at_work.expect("tasks are started by tasks");
        scheduler.spawn(host, future)
    })
}

/// Names a task. Once that has ended it names nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Task {
    index: u32,
    generation: u32,
}

impl Task {
    /// It is not polled again, and is dropped in its host's turn.
    pub(crate) fn abort(self) {
        SCHEDULER.with_borrow_mut(|scheduler| {
            if let Some(entry) = scheduler.entry(self) {
                entry.is_aborted = true;
            }
            scheduler.wake(self);
        });
    }

    pub(super) fn current() -> Option<Self> {
        CURRENT.get()
    }

    pub(super) fn schedule(self) {
        SCHEDULER.with_borrow_mut(|scheduler| scheduler.wake(self));
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.schedule();
    }
}

/// Whether the host at work has more to do at this moment than the task that asks.
pub(super) fn others_are_ready() -> bool {
    SCHEDULER.with_borrow(|s| {
        s.at_work
            .is_some_and(|host| !s.hosts[host].ready.is_empty())
    })
}

pub(super) fn now_millis() -> u64 {
    NOW_MILLIS.get()
}

/// The task at work is polled again at this moment at the latest. It holds until the next poll.
pub(super) fn wake_at(millis: u64) {
    ASKED_MILLIS.set(ASKED_MILLIS.get().min(millis));
}

/// A new world begins.
pub(super) fn reset() {
    let before = SCHEDULER.take();
    let is_gone = before.free.len() == before.entries.len();
    assert!(is_gone, "a thread has one world at a time");
    NOW_MILLIS.set(0);
}

/// The number of a new host.
pub(super) fn add_host(name: &'static str) -> usize {
    SCHEDULER.with_borrow_mut(|scheduler| {
        scheduler.hosts.push(Host::new(name));
        scheduler.hosts.len() - 1
    })
}

/// Wakes the hosts that have something to do in `step`; whether there are any.
pub(super) fn begin_step(step: Range<Duration>) -> bool {
    SCHEDULER.with_borrow_mut(|scheduler| {
        scheduler.step_millis = step.start.as_millis() as u64..step.end.as_millis() as u64;
        let mut any = false;
        for host in 0..scheduler.hosts.len() {
            if !scheduler.hosts[host].ready.is_empty() || scheduler.next_timer(host).is_some() {
                scheduler.hosts[host].wake();
                any = true;
            }
        }
        any
    })
}

/// All hosts have had their turn; whether any did something.
pub(super) fn end_step() -> bool {
    SCHEDULER.with_borrow_mut(|scheduler| {
        NOW_MILLIS.set(scheduler.step_millis.end);
        std::mem::take(&mut scheduler.has_worked)
    })
}

/// All that a host does from its start, as one task of turmoil's. Its tasks end when `main` does, or when this is dropped.
pub(super) async fn run<T: 'static>(host: usize, main: impl Future<Output = T> + 'static) -> T {
    let _life = Life(host);
    let outcome = Rc::new(Cell::new(None));
    let its = Rc::clone(&outcome);
    let main = Box::pin(async move { its.set(Some(main.await)) });
    SCHEDULER.with_borrow_mut(|scheduler| scheduler.spawn(host, main));
    let turns = poll_fn(|context| {
        take_turn(host, context.waker());
        outcome.take().map_or(Poll::Pending, Poll::Ready)
    });
    // tokio would take all tasks for one that reads too much, and make their channels seem empty.
    tokio::task::unconstrained(turns).await
}

/// Does all that a host has to do in this step.
fn take_turn(host: usize, waker: &Waker) {
    SCHEDULER.with_borrow_mut(|scheduler| scheduler.begin_turn(host));
    while let Some((task, mut body, is_aborted)) = SCHEDULER.with_borrow_mut(|s| s.next(host)) {
        CURRENT.set(Some(task));
        ASKED_MILLIS.set(NEVER);
        let mut context = Context::from_waker(&body.waker);
        if is_aborted || body.future.as_mut().poll(&mut context).is_ready() {
            SCHEDULER.with_borrow_mut(|scheduler| scheduler.remove(task.index));
        } else {
            SCHEDULER.with_borrow_mut(|scheduler| scheduler.suspend(task, body));
        }
    }
    CURRENT.set(None);
    SCHEDULER.with_borrow_mut(|scheduler| scheduler.end_turn(host, waker));
}

/// Takes the tasks of a host with it.
struct Life(usize);

impl Drop for Life {
    fn drop(&mut self) {
        // Not while the scheduler is borrowed: what is dropped may wake or abort others.
        drop(SCHEDULER.with_borrow_mut(|scheduler| scheduler.clear(self.0)));
    }
}

#[derive(Default)]
struct Scheduler {
    hosts: Vec<Host>,
    entries: Vec<Entry>,
    /// Entries without a task.
    free: Vec<u32>,
    step_millis: Range<u64>,
    /// Whose turn it is.
    at_work: Option<usize>,
    /// Some host took a turn in this step.
    has_worked: bool,
}

struct Host {
    name: &'static str,
    /// Invariant: a task is here once at most.
    ready: VecDeque<Task>,
    /// Those that are not their task's `timer_millis` any more are passed over.
    timers: BinaryHeap<Reverse<(u64, Task)>>,
    /// Its clock at the end of its last turn.
    reached_millis: u64,
    /// Of its task in turmoil; none if that runs, or was woken.
    waker: Option<Waker>,
}

#[derive(Default)]
struct Entry {
    generation: u32,
    /// None: the entry is free.
    host: Option<usize>,
    /// None while it is polled.
    body: Option<Body>,
    timer_millis: u64,
    is_ready: bool,
    is_aborted: bool,
}

struct Body {
    future: Pin<Box<dyn Future<Output = ()>>>,
    waker: Waker,
}

impl Host {
    fn new(name: &'static str) -> Self {
        Self {
            name,
            ready: VecDeque::new(),
            timers: BinaryHeap::new(),
            reached_millis: 0,
            waker: None,
        }
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Scheduler {
    fn spawn(&mut self, host: usize, future: Pin<Box<dyn Future<Output = ()>>>) -> Task {
        let index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(Entry::default());
            self.entries.len() as u32 - 1
        });
        let entry = &mut self.entries[index as usize];
        let generation = entry.generation;
        let task = Task { index, generation };
        let waker = Waker::from(Arc::new(task));
        *entry = Entry {
            generation,
            host: Some(host),
            body: Some(Body { future, waker }),
            timer_millis: NEVER,
            is_ready: false,
            is_aborted: false,
        };
        self.wake(task);
        task
    }

    fn entry(&mut self, task: Task) -> Option<&mut Entry> {
        let entry = self.entries.get_mut(task.index as usize)?;
        (entry.generation == task.generation).then_some(entry)
    }

    fn wake(&mut self, task: Task) {
        if let Some(entry) = self.entry(task)
            && let Some(host) = entry.host
            && !std::mem::replace(&mut entry.is_ready, true)
        {
            self.hosts[host].ready.push_back(task);
            self.hosts[host].wake();
        }
    }

    fn begin_turn(&mut self, host: usize) {
        (self.at_work, self.has_worked) = (Some(host), true);
        let host = &mut self.hosts[host];
        host.waker = None;
        NOW_MILLIS.set(host.reached_millis.max(self.step_millis.start));
    }

    fn end_turn(&mut self, host: usize, waker: &Waker) {
        self.at_work = None;
        self.hosts[host].reached_millis = now_millis();
        self.hosts[host].waker = Some(waker.clone());
    }

    /// The next task of a host in this step, with the clock set to its moment; and whether it was aborted.
    fn next(&mut self, host: usize) -> Option<(Task, Body, bool)> {
        loop {
            let Some(task) = self.hosts[host].ready.pop_front() else {
                let at = self.next_timer(host)?;
                self.advance(host, at);
                continue;
            };
            if let Some(entry) = self.entry(task) {
                entry.is_ready = false;
                return Some((task, entry.body.take()?, entry.is_aborted));
            }
        }
    }

    /// When the next timer of a host is due, if that is in this step.
    fn next_timer(&mut self, host: usize) -> Option<u64> {
        loop {
            let Reverse((at, task)) = *self.hosts[host].timers.peek()?;
            if at >= self.step_millis.end {
                return None;
            }
            if self.entry(task).is_some_and(|e| e.timer_millis == at) {
                return Some(at);
            }
            self.hosts[host].timers.pop();
        }
    }

    /// Sets the clock, and wakes all that waited for that moment.
    fn advance(&mut self, host: usize, to_millis: u64) {
        debug_assert!(to_millis >= now_millis(), "a timer was missed");
        NOW_MILLIS.set(to_millis);
        while self.next_timer(host) == Some(to_millis)
            && let Some(Reverse((_, task))) = self.hosts[host].timers.pop()
        {
            self.wake(task);
        }
    }

    fn suspend(&mut self, task: Task, body: Body) {
        let (entry, at) = (&mut self.entries[task.index as usize], ASKED_MILLIS.get());
        entry.body = Some(body);
        if std::mem::replace(&mut entry.timer_millis, at) != at
            && at != NEVER
            && let Some(host) = entry.host
        {
            self.hosts[host].timers.push(Reverse((at, task)));
        }
    }

    fn remove(&mut self, index: u32) -> Option<Body> {
        self.free.push(index);
        let entry = &mut self.entries[index as usize];
        entry.generation += 1;
        entry.host = None;
        entry.body.take()
    }

    /// Takes out all tasks of a host.
    fn clear(&mut self, host: usize) -> Vec<Body> {
        self.hosts[host] = Host::new(self.hosts[host].name);
        let mut bodies = Vec::new();
        for index in 0..self.entries.len() {
            if self.entries[index].host == Some(host) {
                bodies.extend(self.remove(index as u32));
            }
        }
        bodies
    }
}
