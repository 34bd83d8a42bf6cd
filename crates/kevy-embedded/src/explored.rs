//! Model checks of [`waiters`](crate::waiters) with loom, which explores thread interleavings and reports a lost wake-up as a deadlock.

/// loom's versions of the synchronization primitives that `waiters` uses.
mod primitives {
    pub(super) use loom::sync::atomic::AtomicUsize;
    pub(super) use loom::sync::{Condvar, Mutex, MutexGuard};
}

#[path = "waiters.rs"]
#[expect(clippy::duplicate_mod, reason = "the same code with other locks")]
mod waiters;

use loom::sync::{Arc, Mutex};
use waiters::Waiters;

/// A model of a store with one list: the list's length, and the threads that are blocked on it.
#[derive(Default)]
struct Shelf {
    elements: Mutex<usize>,
    waiters: Waiters,
}

impl Shelf {
    fn push(&self) {
        *self.elements.lock().unwrap() += 1;
        self.waiters.wake();
    }

    /// Models `BLPOP`: checks for an element, and checks again after each write.
    fn pop(&self) {
        let mut waiter = self.waiters.enter();
        loop {
            let mut elements = self.elements.lock().unwrap();
            if *elements > 0 {
                *elements -= 1;
                return;
            }
            drop(elements);
            assert!(waiter.wait(None));
        }
    }
}

fn explore(pushing: usize, pushes_each: usize, popping: usize) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(2);
    model.check(move || {
        let shelf = Arc::new(Shelf::default());
        let threads: Vec<_> = (0..pushing + popping - 1)
            .map(|number| {
                let shelf = Arc::clone(&shelf);
                loom::thread::spawn(move || {
                    if number < pushing {
                        (0..pushes_each).for_each(|_| shelf.push());
                    } else {
                        shelf.pop();
                    }
                })
            })
            .collect();
        shelf.pop();
        for thread in threads {
            thread.join().unwrap();
        }
        assert_eq!(
            *shelf.elements.lock().unwrap(),
            pushing * pushes_each - popping
        );
    });
}

#[test]
fn a_blocked_thread_gets_the_element_that_another_pushes() {
    explore(1, 2, 1);
}

#[test]
fn two_blocked_threads_get_one_element_each() {
    explore(1, 2, 2);
}

#[test]
fn a_blocked_thread_gets_an_element_from_either_of_two_writers() {
    explore(2, 1, 1);
}

#[test]
fn a_blocked_command_times_out_although_other_writes_keep_waking_it() {
    loom::model(|| {
        let waiters = Waiters::default();
        let mut waiter = waiters.enter();
        waiters.wake();
        assert!(!waiter.wait(Some(std::time::Instant::now())));
    });
}
