//! Model-checks how shards announce messages and sleep. loom reports a lost wake-up or an overlooked message as a deadlock.

#[path = "../src/glommio_host/park.rs"]
mod park;

mod sync {
    pub(super) use loom::sync::atomic::{AtomicBool, AtomicU64, fence};
}

use loom::sync::atomic::AtomicUsize;
use loom::sync::{Condvar, Mutex};
use park::{ParkFlag, Senders};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};

/// A shard's inbox, with a counter in place of each ring, and a condition variable in place of the eventfd.
struct Inbox {
    queued: [AtomicUsize; 2],
    senders: Senders,
    flag: ParkFlag,
    is_rung: Mutex<bool>,
    bell: Condvar,
}

impl Inbox {
    fn send(&self, producer: usize) {
        self.queued[producer].fetch_add(1, Release);
        self.senders.note(producer);
        if self.flag.must_ring() {
            *self.is_rung.lock().expect("no panic") = true;
            self.bell.notify_one();
        }
    }

    fn receive(&self, messages: usize) {
        let mut seen = [0; 2];
        while seen.iter().sum::<usize>() < messages {
            if self.senders.any() {
                let bits = self.senders.take();
                for producer in (0..2).filter(|producer| bits & 1 << producer != 0) {
                    seen[producer] = self.queued[producer].load(Acquire);
                }
            } else {
                self.sleep();
            }
        }
    }

    fn sleep(&self) {
        self.flag.announce();
        if !self.senders.any() {
            let mut is_rung = self.is_rung.lock().expect("no panic");
            while !*is_rung {
                is_rung = self.bell.wait(is_rung).expect("no panic");
            }
            *is_rung = false;
        }
        self.flag.withdraw();
    }
}

fn explore(producers: usize, messages_each: usize) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(3);
    model.check(move || {
        let inbox = Arc::new(Inbox {
            queued: Default::default(),
            senders: Senders::default(),
            flag: ParkFlag::new(),
            is_rung: Mutex::new(false),
            bell: Condvar::new(),
        });
        let start = |producer| {
            let inbox = Arc::clone(&inbox);
            loom::thread::spawn(move || (0..messages_each).for_each(|_| inbox.send(producer)))
        };
        let threads: Vec<_> = (0..producers).map(start).collect();
        inbox.receive(producers * messages_each);
        for thread in threads {
            thread.join().expect("no panic");
        }
    });
}

#[test]
fn no_wake_up_is_lost_with_one_producer() {
    explore(1, 3);
}

#[test]
fn no_wake_up_is_lost_with_two_producers() {
    explore(2, 1);
}
