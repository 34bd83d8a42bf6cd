//! Model-checks the global lock with loom: its holder excludes the sharers, and each sees what the other has written.

#[path = "../src/store/global_lock/locks.rs"]
mod locks;

/// A mutex with the orderings of `parking_lot`'s. loom's own has no `is_locked`.
mod sync {
    use loom::sync::atomic::AtomicBool;
    pub(super) use loom::sync::atomic::fence;
    use std::sync::Arc;
    use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

    #[derive(Debug, Default)]
    pub(super) struct Lock(Arc<AtomicBool>);

    pub(super) struct Guard(Arc<AtomicBool>);

    impl Lock {
        pub(super) fn lock(&self) -> Guard {
            while (self.0.compare_exchange(false, true, Acquire, Relaxed)).is_err() {
                loom::thread::yield_now();
            }
            Guard(Arc::clone(&self.0))
        }

        pub(super) fn lock_arc(&self) -> Guard {
            self.lock()
        }

        pub(super) fn is_locked(&self) -> bool {
            self.0.load(Relaxed)
        }
    }

    impl Drop for Guard {
        fn drop(&mut self) {
            self.0.swap(false, Release);
        }
    }
}

use kevy_proto::ids::ShardId;
use locks::GlobalLock;
use loom::sync::atomic::AtomicUsize;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The holder adds to every counter, and a sharer to its own. They are relaxed, so only the global lock keeps an addition from getting
/// lost.
struct Process {
    global_lock: GlobalLock,
    counters: [AtomicUsize; 2],
}

impl Process {
    fn add(&self, shard: usize) {
        let counter = &self.counters[shard];
        counter.store(counter.load(Relaxed) + 1, Relaxed);
    }

    fn hold(&self) -> sync::Guard {
        let whole = self.global_lock.whole.lock();
        self.global_lock.await_sharers();
        (0..2).for_each(|shard| self.add(shard));
        whole
    }

    /// Returns whether the shard got its share.
    fn try_share(&self, shard: u16) -> bool {
        let guard = self.global_lock.try_share(ShardId(shard));
        guard.inspect(|_| self.add(shard.into())).is_some()
    }
}

/// Runs two shards. Each returns how much it has added to the counters.
fn explore(first: fn(&Process) -> [usize; 2], second: fn(&Process) -> [usize; 2]) {
    loom::model(move || {
        let process = Arc::new(Process {
            global_lock: GlobalLock::new(2),
            counters: Default::default(),
        });
        let shared = Arc::clone(&process);
        let thread = loom::thread::spawn(move || second(&shared));
        let (own, other) = (first(&process), thread.join().expect("no panic"));
        let counts = process.counters.each_ref().map(|it| it.load(Relaxed));
        let expected = [own[0] + other[0], own[1] + other[1]];
        assert_eq!(counts, expected, "a lost addition");
    });
}

fn holder(process: &Process) -> [usize; 2] {
    process.hold();
    [1, 1]
}

fn sharer(process: &Process) -> [usize; 2] {
    [0, process.try_share(1).into()]
}

#[test]
fn the_holder_and_a_sharer_exclude_each_other() {
    explore(holder, sharer);
    explore(sharer, holder);
}

#[test]
fn a_holder_that_downgrades_excludes_the_next_holder() {
    let downgrading = |process: &Process| {
        let whole = process.hold();
        let _share = process.global_lock.share(ShardId(0));
        drop(whole);
        process.add(0);
        [2, 1]
    };
    explore(downgrading, holder);
}

#[test]
fn sharers_never_refuse_each_other() {
    let first = |process: &Process| {
        assert!(process.try_share(0));
        [1, 0]
    };
    explore(first, sharer);
}

#[test]
#[should_panic(expected = "a lost addition")]
fn the_model_detects_a_holder_that_does_not_wait_for_the_sharers() {
    let hasty = |process: &Process| {
        let _whole = process.global_lock.whole.lock();
        process.add(1);
        [0, 1]
    };
    explore(sharer, hasty);
}
