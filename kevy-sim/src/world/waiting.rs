//! What tasks wait for: time, each other's signs, and each other's end.

use super::scheduler::{Task, now_millis, others_are_ready, spawn, wake_at};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

/// Ready after `span` of true time from this call, rounded up to milliseconds.
pub fn sleep(span: Duration) -> impl Future<Output = ()> {
    let millis = u64::from(span.subsec_nanos().div_ceil(1_000_000));
    let until = (now_millis() + millis).saturating_add(span.as_secs().saturating_mul(1000));
    poll_fn(move |_| {
        if now_millis() >= until {
            return Poll::Ready(());
        }
        wake_at(until);
        Poll::Pending
    })
}

/// What `future` comes to within `limit`.
///
/// # Errors
/// [`io::ErrorKind::TimedOut`]; the future is dropped.
pub(crate) async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> io::Result<T> {
    let (mut future, mut over) = (pin!(future), pin!(sleep(limit)));
    poll_fn(|context| {
        if let Poll::Ready(outcome) = future.as_mut().poll(context) {
            return Poll::Ready(Ok(outcome));
        }
        let over = over.as_mut().poll(context);
        over.map(|()| Err(io::ErrorKind::TimedOut.into()))
    })
    .await
}

/// Lets the tasks of this host that are ready run first. No time goes by.
pub(crate) fn yield_now() -> impl Future<Output = ()> {
    let mut task = Task::current().filter(|_| others_are_ready());
    poll_fn(move |_| {
        let Some(task) = task.take() else {
            return Poll::Ready(());
        };
        task.schedule();
        Poll::Pending
    })
}

/// Wakes the one task that listens to it. A ring that nobody waits for is kept; several count as one.
#[derive(Debug, Default)]
pub struct Bell {
    was_rung: Cell<bool>,
    listener: Cell<Option<Task>>,
}

impl Bell {
    /// Rings it, from any host or between steps.
    pub(crate) fn ring(&self) {
        self.was_rung.set(true);
        if let Some(task) = self.listener.take() {
            task.schedule();
        }
    }

    /// Forgets a ring that was kept.
    pub(crate) fn silence(&self) {
        self.was_rung.set(false);
    }

    /// Ready once it has been rung since this was ready last.
    pub(crate) fn rung(&self) -> impl Future<Output = ()> {
        poll_fn(|_| {
            if self.was_rung.take() {
                return Poll::Ready(());
            }
            self.listener.set(Task::current());
            Poll::Pending
        })
    }
}

/// Tasks whose outcomes somebody waits for. They are aborted when it is dropped.
pub(crate) struct TaskSet<T> {
    tasks: Vec<Task>,
    joined: usize,
    outcomes: Rc<(RefCell<VecDeque<T>>, Bell)>,
}

impl<T: 'static> TaskSet<T> {
    /// Starts one more.
    pub(crate) fn spawn(&mut self, future: impl Future<Output = T> + 'static) {
        let shared = Rc::clone(&self.outcomes);
        self.tasks.push(spawn(async move {
            let outcome = future.await;
            let (outcomes, bell) = &*shared;
            outcomes.borrow_mut().push_back(outcome);
            bell.ring();
        }));
    }

    /// The outcome of the next that ends; none when all have.
    pub(crate) async fn join_next(&mut self) -> Option<T> {
        let (outcomes, bell) = &*self.outcomes;
        while self.joined < self.tasks.len() {
            if let Some(outcome) = outcomes.borrow_mut().pop_front() {
                self.joined += 1;
                return Some(outcome);
            }
            bell.rung().await;
        }
        None
    }

    /// Waits until all have ended.
    pub(crate) async fn join_all(mut self) {
        while self.join_next().await.is_some() {}
    }
}

impl<T> Default for TaskSet<T> {
    fn default() -> Self {
        Self {
            tasks: Vec::new(),
            joined: 0,
            outcomes: Rc::default(),
        }
    }
}

impl<T> Drop for TaskSet<T> {
    fn drop(&mut self) {
        self.tasks.drain(..).for_each(Task::abort);
    }
}
