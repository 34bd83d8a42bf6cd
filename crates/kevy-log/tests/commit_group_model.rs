//! Model-checks the commit buffers (`Lanes`) with loom, interleaving commits with the threads that log them. Mutexes model the store and
//! log locks.

#[expect(
    dead_code,
    unreachable_pub,
    reason = "the model uses a part of the file"
)]
#[path = "../src/commit_groups/lanes.rs"]
mod lanes;
#[expect(
    dead_code,
    unreachable_pub,
    reason = "the model uses a part of the file"
)]
#[path = "../src/commit_groups/records.rs"]
mod records;
#[expect(unreachable_pub, reason = "the model uses a part of the file")]
#[path = "../src/commit_groups/senders.rs"]
mod senders;

mod sync {
    pub(super) use loom::sync::atomic::{AtomicBool, AtomicU64};
    pub(super) use loom::sync::{Mutex, MutexGuard};

    /// loom orders sequentially consistent accesses only with fences.
    pub(super) fn order() {
        loom::sync::atomic::fence(std::sync::atomic::Ordering::SeqCst);
    }
}

use kevy_log::clients::{Client, ClientTable, Streams};
use kevy_proto::resp::RequestBuffer;
use lanes::{Closed, Lanes};
use loom::thread::spawn;
use records::Records;
use std::sync::Arc;
use sync::Mutex;

/// The maximum number of preemptions in one loom execution.
const PREEMPTIONS: usize = 3;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    NoPin,
    PinBeforeLatches,
    NoCollectionAfterUnpin,
}

struct Process {
    lanes: Lanes,
    /// The names of the writes that have run in each store, in order.
    stores: [Mutex<Vec<u8>>; 2],
    /// The commit group number, the shard and the name of each logged commit.
    log: Mutex<Vec<(u64, u8, u8)>>,
    fault: Fault,
}

impl Process {
    fn commit(&self, store: u8, name: u8, pinned: Option<u64>) {
        let mut staged = Records::default();
        staged.push(RequestBuffer::from_slices([&[store, name][..]]).args());
        self.lanes.commit(
            store.into(),
            (&mut staged, 0),
            |open| pinned.unwrap_or(open),
            |()| {},
        );
    }

    fn write_one(&self, store: u8, name: u8) {
        let mut history = self.stores[usize::from(store)].lock().expect("no panic");
        history.push(name);
        self.commit(store, name, None);
    }

    fn write_both(&self, name: u8) {
        let early = (self.fault == Fault::PinBeforeLatches).then(|| self.lanes.pin(1));
        let mut latched = self
            .stores
            .each_ref()
            .map(|store| store.lock().expect("no panic"));
        let pinned = early.or_else(|| (self.fault != Fault::NoPin).then(|| self.lanes.pin(1)));
        for (store, history) in (0..).zip(&mut latched) {
            history.push(name);
            self.commit(store, name, pinned);
        }
        if self.fault == Fault::NoCollectionAfterUnpin {
            self.collect();
        }
        if let Some(commit_group) = pinned {
            self.lanes.unpin(commit_group);
        }
        drop(latched);
        if self.fault != Fault::NoCollectionAfterUnpin {
            self.collect();
        }
    }

    /// Moves commits to the log, as a shard does after each loop iteration. A commit group with an unfinished transaction is left to that
    /// transaction's thread.
    fn collect(&self) {
        let mut log = self.log.lock().expect("no panic");
        let (wanted, mut closed) = (self.lanes.open(), Closed::default());
        while closed.commit_group() < wanted
            && self.lanes.has_commits()
            && self.lanes.collect(&mut closed, |(), _| {})
        {
            for effects in closed.stores() {
                effects.for_each(|effect| {
                    log.push((closed.commit_group(), effect.at(0)[0], effect.at(0)[1]));
                });
            }
            closed.clear();
        }
    }

    /// Checks that every commit is logged once, atomically, and after the commits that it depends on. One client writes `a`, then `b`.
    fn check(&self) {
        let log = self.log.lock().expect("no panic");
        for (store, history) in (0..).zip(&self.stores) {
            let history = history.lock().expect("no panic");
            let logged: Vec<u8> = log
                .iter()
                .filter(|of| of.1 == store)
                .map(|of| of.2)
                .collect();
            assert_eq!(logged.len(), history.len(), "a commit is lost or repeated");
            assert_eq!(logged, *history, "out of order");
        }
        let commit_groups = |name| log.iter().filter(move |of| of.2 == name).map(|of| of.0);
        for &(commit_group, _, name) in log.iter() {
            assert!(
                commit_groups(name).all(|other| other == commit_group),
                "a unit is split"
            );
        }
        assert!(
            commit_groups(b'a').max() <= commit_groups(b'b').min(),
            "out of order"
        );
        assert!(!self.lanes.has_commits(), "an empty lane is listed");
    }
}

fn explore(fault: Fault, one: fn(&Process), other: fn(&Process)) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(PREEMPTIONS);
    model.check(move || {
        let process = Arc::new(Process {
            lanes: Lanes::new(2),
            stores: Default::default(),
            log: Mutex::default(),
            fault,
        });
        let shared = Arc::clone(&process);
        let thread = spawn(move || other(&shared));
        one(&process);
        thread.join().expect("no panic");
        process.check();
    });
}

fn two_turns(process: &Process) {
    for name in *b"xy" {
        process.write_one(1, name);
        process.collect();
    }
}

fn pipeline(process: &Process) {
    process.write_one(0, b'a');
    process.write_one(1, b'b');
    process.collect();
}

fn transaction(process: &Process) {
    process.write_both(b't');
}

#[test]
fn writes_of_one_client_keep_their_order_while_another_thread_logs_them() {
    explore(Fault::None, pipeline, two_turns);
}

#[test]
fn a_transaction_on_two_shards_is_logged_in_order_and_in_one_commit_group() {
    explore(Fault::None, transaction, two_turns);
}

#[test]
fn commits_that_wait_for_a_cross_shard_transaction_are_logged_when_it_ends() {
    explore(Fault::None, transaction, |process| process.write_both(b'u'));
}

#[test]
#[should_panic(expected = "a unit is split")]
fn loom_finds_a_transaction_split_over_two_log_entries_if_each_shard_picks_its_own_commit_group() {
    explore(Fault::NoPin, transaction, two_turns);
}

#[test]
#[should_panic(expected = "out of order")]
fn loom_finds_a_wrong_log_order_if_a_transaction_joins_a_commit_group_before_locking() {
    explore(Fault::PinBeforeLatches, transaction, two_turns);
}

#[test]
#[should_panic(expected = "a commit is lost")]
fn loom_finds_unlogged_commits_if_a_finished_transaction_does_not_flush_the_commit_buffers() {
    explore(Fault::NoCollectionAfterUnpin, transaction, two_turns);
}
