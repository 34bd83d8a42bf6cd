//! Model-checks the batch queues with loom. It explores the interleavings of shards that queue batches, run them, or
//! run a single command (a *unit*) directly. The store latches and the global lock are loom locks.

#[path = "../src/exec/batch/queues.rs"]
mod queues;

mod sync {
    pub(super) use loom::sync::atomic::AtomicUsize;
    pub(super) use loom::sync::{Mutex, MutexGuard};
}

use kevy_proto::ids::ShardId;
use loom::sync::RwLock;
use loom::sync::atomic::fence;
use loom::thread::{JoinHandle, spawn};
use queues::Queues;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use sync::{AtomicUsize, Mutex};

const BOTH: [ShardId; 2] = [ShardId(0), ShardId(1)];

/// The name and timestamp of each batch that has run in a store.
type History = Vec<(char, usize)>;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    QueuedOneByOne,
    NoGlobalLockForUnits,
    EarlyClock,
    IgnoredPins,
}

struct Process {
    queues: Queues<(char, usize)>,
    stores: [Mutex<History>; 2],
    global_lock: RwLock<()>,
    clock: AtomicUsize,
    fault: Fault,
}

impl Process {
    /// loom orders sequentially consistent accesses only with fences.
    fn now(&self) -> usize {
        fence(SeqCst);
        let now = self.clock.load(SeqCst);
        fence(SeqCst);
        now
    }

    fn submit(&self, name: char) {
        if self.fault == Fault::QueuedOneByOne {
            return BOTH
                .chunks(1)
                .for_each(|one| self.queues.push_all(one, || [(name, 0)].into_iter()));
        }
        let _global_lock = self.global_lock.read();
        let early = (self.fault == Fault::EarlyClock).then(|| self.now());
        self.queues.push_all(&BOTH, || {
            [(name, early.unwrap_or_else(|| self.now())); 2].into_iter()
        });
    }

    /// Runs a read command on the stores `ids`. Returns its timestamp and what it saw in each store, or
    /// `None` if it must wait for the global lock.
    fn read(&self, ids: &[ShardId]) -> Option<(usize, Vec<History>)> {
        let latch = |id: &ShardId| self.stores[id.index()].lock().expect("no panic");
        let mut stores: Vec<_> = ids.iter().map(latch).collect();
        if ids.len() > 1 && self.fault != Fault::NoGlobalLockForUnits {
            // A command on several stores first drains their queues, so that it usually needs no global lock.
            for (id, store) in ids.iter().zip(&mut stores) {
                store.extend((0..self.queues.len(*id)).map_while(|_| self.queues.pop(*id)));
            }
        }
        let (now, mut global_lock) = (self.now(), None);
        if self.queues.has_parts(ids) {
            let try_global_lock = || {
                self.fault == Fault::NoGlobalLockForUnits || {
                    global_lock = self.global_lock.try_write().ok();
                    global_lock.is_some()
                }
            };
            for ((id, count), store) in self
                .queues
                .cut(ids, try_global_lock)?
                .into_iter()
                .zip(&mut stores)
            {
                store.extend((0..count).map(|_| self.queues.pop(id).expect("it was counted")));
            }
        }
        Some((now, stores.iter().map(|store| store.to_vec()).collect()))
    }

    fn read_one(&self, store: usize) -> History {
        let (_, mut seen) = self
            .read(&BOTH[store..=store])
            .expect("one store needs no global lock");
        seen.remove(0)
    }
}

fn explore(fault: Fault, scenario: fn(&Arc<Process>)) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(move || {
        scenario(&Arc::new(Process {
            queues: Queues::new(2),
            stores: [Mutex::new(Vec::new()), Mutex::new(Vec::new())],
            global_lock: RwLock::new(()),
            clock: AtomicUsize::new(0),
            fault,
        }));
    });
}

fn sender(process: &Arc<Process>, name: char) -> JoinHandle<()> {
    let process = Arc::clone(process);
    spawn(move || process.submit(name))
}

fn reads_store_by_store(process: &Arc<Process>) {
    let sender = sender(process, 'a');
    let (first, second) = (process.read_one(0), process.read_one(1));
    sender.join().expect("no panic");
    assert!(first.len() <= second.len(), "half a batch");
}

fn reads_both_stores(process: &Arc<Process>) {
    process.submit('a');
    let sender = sender(process, 'b');
    let read = process.read(&BOTH);
    sender.join().expect("no panic");
    assert!(
        read.is_none_or(|(_, seen)| seen[0] == seen[1]),
        "half a batch"
    );
}

fn two_senders(process: &Arc<Process>) {
    let senders = [sender(process, 'a'), sender(process, 'b')];
    process.read_one(1);
    senders
        .into_iter()
        .for_each(|of| of.join().expect("no panic"));
    assert_eq!(process.read_one(0).len(), 2);
    assert_eq!(process.read_one(0), process.read_one(1), "opposite orders");
}

fn clock_ticks(process: &Arc<Process>) {
    let sender = sender(process, 'a');
    process.clock.store(1, SeqCst);
    let (now, seen) = process
        .read(&BOTH[..1])
        .expect("one store needs no global lock");
    sender.join().expect("no panic");
    assert!(
        !seen[0].is_empty() || process.read_one(0)[0].1 >= now,
        "time runs backwards"
    );
}

/// Checks that a batch never joins an earlier commit group than a command that ran before it. The
/// clock stands in for the current commit group, because a batch reads both at the same point.
fn commit_group_closes_during_a_unit(process: &Arc<Process>) {
    let latch = process.stores[0].lock();
    let sender = sender(process, 'a');
    process.clock.store(1, SeqCst);
    let open = process.now();
    let looks = process.fault != Fault::IgnoredPins && process.queues.len(BOTH[0]) > 0;
    let pinned = looks.then(|| {
        process
            .queues
            .find(BOTH[0], |(_, commit_group)| Some(*commit_group))
    });
    let commit_group = pinned.flatten().map_or(open, |pinned| pinned.min(open));
    drop(latch);
    sender.join().expect("no panic");
    assert!(
        process.read_one(0)[0].1 >= commit_group,
        "commit groups run backwards"
    );
}

/// A batch is a group of pipelined requests that is queued for the shards of its keys, whereas a single command runs directly.
#[test]
fn a_batch_that_runs_after_a_command_is_never_logged_before_it() {
    explore(Fault::None, commit_group_closes_during_a_unit);
}

/// A batch is a group of pipelined requests that is queued for the shards of its keys, whereas a single command runs directly.
#[test]
#[should_panic(expected = "commit groups run backwards")]
fn the_model_detects_a_wrong_log_order_if_a_command_ignores_queued_batches() {
    explore(Fault::IgnoredPins, commit_group_closes_during_a_unit);
}

/// A batch is a group of pipelined requests that is queued for the shards of its keys, whereas a single command runs directly.
#[test]
fn a_batch_visible_on_one_shard_is_also_visible_on_the_other() {
    explore(Fault::None, reads_store_by_store);
}

/// A batch is a group of pipelined requests that is queued for the shards of its keys, whereas a single command runs directly.
#[test]
fn a_command_on_two_shards_sees_a_batch_on_both_or_on_neither() {
    explore(Fault::None, reads_both_stores);
}

/// A batch is a group of pipelined requests that is queued for the shards of its keys, whereas a single command runs directly.
#[test]
fn all_shards_run_each_batch_once_and_in_the_same_order() {
    explore(Fault::None, two_senders);
}

/// A batch is a group of pipelined requests that is queued for the shards of its keys, whereas a single command runs directly.
#[test]
fn a_batch_that_runs_after_a_command_never_sees_an_earlier_time() {
    explore(Fault::None, clock_ticks);
}

/// A batch is a group of pipelined requests that is queued for the shards of its keys, whereas a single command runs directly.
#[test]
#[should_panic(expected = "half a batch")]
fn loom_detects_a_half_visible_batch_if_it_is_queued_one_shard_at_a_time() {
    explore(Fault::QueuedOneByOne, reads_store_by_store);
}

/// A batch is a group of pipelined requests that is queued for the shards of its keys, whereas a single command runs directly.
#[test]
#[should_panic(expected = "opposite orders")]
fn loom_detects_shards_running_batches_in_opposite_orders_if_queueing_is_not_atomic() {
    explore(Fault::QueuedOneByOne, two_senders);
}

/// A batch is a group of pipelined requests that is queued for the shards of its keys, whereas a single command runs directly.
#[test]
#[should_panic(expected = "half a batch")]
fn the_model_detects_a_half_visible_batch_if_a_command_skips_the_global_lock() {
    explore(Fault::NoGlobalLockForUnits, reads_both_stores);
}

/// A batch is a group of pipelined requests that is queued for the shards of its keys, whereas a single command runs directly.
#[test]
#[should_panic(expected = "time runs backwards")]
fn the_model_detects_a_stale_time_if_a_batch_reads_the_clock_too_early() {
    explore(Fault::EarlyClock, clock_ticks);
}

/// A batch is a group of pipelined requests that is queued for the shards of its keys, whereas a single command runs directly.
#[test]
fn a_batch_cancelled_while_it_is_being_queued_leaves_nothing_in_the_queues() {
    explore(Fault::None, |process| {
        let sender = sender(process, 'a');
        process.queues.push_all(&BOTH, std::iter::empty);
        sender.join().expect("no panic");
        assert_eq!(BOTH.map(|id| process.queues.len(id)), [1, 1]);
    });
}
