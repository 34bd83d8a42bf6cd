//! Admits the jobs of all shards in the order of their arrival, within limits on their number and memory.
//!
//! A waiting request has shared nothing yet, so it costs only its session's input. Jobs that write the same key run one after the other,
//! since all but one would be computed in vain.

use super::task::{Inbox, News, Signals};
use kevy_proto::ids::{ConnectionId, ShardId};
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// Who waits for a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner {
    Client(ConnectionId),
    /// A replica that recomputes a value of its primary.
    Replica,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) jobs: usize,
    pub(super) shared_bytes: u64,
    /// What scripts may take together. One script may take more if it runs alone.
    pub(super) script_bytes: u64,
}

#[derive(Debug)]
pub(super) struct Entry {
    owner: Owner,
    shard: ShardId,
    inbox: Arc<Inbox>,
    /// The hashes of the keys that the job may write.
    written: Vec<u64>,
    shared_bytes: u64,
    /// The memory that a script has reserved for its Lua state and its writes, or 0 for any other job.
    script_bytes: u64,
    signals: Option<Arc<Signals>>,
}

impl Entry {
    pub(super) fn new(owner: Owner, shard: ShardId, inbox: Arc<Inbox>, written: Vec<u64>) -> Self {
        Self {
            owner,
            shard,
            inbox,
            written,
            shared_bytes: 0,
            script_bytes: 0,
            signals: None,
        }
    }

    pub(super) fn reserving(self, script_bytes: u64) -> Self {
        Self {
            script_bytes,
            ..self
        }
    }
}

/// The figures of `INFO`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct JobReport {
    pub(crate) running: usize,
    pub(crate) waiting: usize,
    pub(crate) shared_bytes: u64,
    pub(crate) script_bytes: u64,
    pub(crate) started: u64,
    pub(crate) conflicts: u64,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    is_full: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    running: Vec<Entry>,
    waiting: VecDeque<Entry>,
    started: u64,
    conflicts: u64,
}

impl State {
    fn shared_bytes(&self) -> u64 {
        self.running.iter().map(|entry| entry.shared_bytes).sum()
    }

    fn script_bytes(&self) -> u64 {
        self.running.iter().map(|entry| entry.script_bytes).sum()
    }

    /// Whether the reservation of `entry` fits beside those of the running scripts.
    fn has_room_for_script(&self, entry: &Entry, limits: Limits) -> bool {
        let others = self.script_bytes();
        others == 0 || others + entry.script_bytes <= limits.script_bytes
    }

    fn has_room(&self, limits: Limits) -> bool {
        self.running.len() < limits.jobs && self.shared_bytes() < limits.shared_bytes
    }

    /// Moves the waiting entries that may start to the end of `running`. None overtakes an earlier one that writes one of its keys, and no
    /// script overtakes one that waits for memory.
    fn admit(&mut self, limits: Limits) {
        if self.waiting.is_empty() || !self.has_room(limits) {
            return;
        }
        let written = self.running.iter().flat_map(|entry| &entry.written);
        let (mut taken, mut at): (BTreeSet<u64>, _) = (written.copied().collect(), 0);
        let mut admits_scripts = true;
        while at < self.waiting.len() && self.running.len() < limits.jobs {
            let entry = &self.waiting[at];
            let mut is_free = entry.written.iter().all(|key| !taken.contains(key));
            taken.extend(&entry.written);
            if is_free && entry.script_bytes > 0 {
                admits_scripts &= self.has_room_for_script(entry, limits);
                is_free = admits_scripts;
            }
            if is_free {
                self.running.extend(self.waiting.remove(at));
            } else {
                at += 1;
            }
        }
    }
}

impl Queue {
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Adds a request, and returns whether it is admitted at once.
    pub(super) fn enter(&self, entry: Entry, limits: Limits) -> bool {
        let mut state = self.state.lock();
        let mut earlier = state.running.iter().chain(&state.waiting);
        let meets = |other: &Entry| {
            other
                .written
                .iter()
                .any(|key| entry.written.binary_search(key).is_ok())
        };
        debug_assert!(entry.written.is_sorted());
        let fits = |it: &Entry| it.script_bytes == 0 || state.has_room_for_script(it, limits);
        let has_memory =
            entry.script_bytes == 0 || (fits(&entry) && state.waiting.iter().all(fits));
        let is_admitted = state.has_room(limits) && has_memory && !earlier.any(meets);
        if is_admitted {
            state.running.push(entry);
        } else {
            state.waiting.push_back(entry);
        }
        self.is_full.store(!state.has_room(limits), Relaxed);
        is_admitted
    }

    /// Records the start of a job. `entry` is added unless its owner was admitted.
    pub(super) fn begin(
        &self,
        entry: Entry,
        bytes: u64,
        signals: Option<Arc<Signals>>,
        limits: Limits,
    ) {
        let mut state = self.state.lock();
        let known = state
            .running
            .iter()
            .position(|other| other.owner == entry.owner);
        let at = known.unwrap_or_else(|| {
            state.running.push(entry);
            state.running.len() - 1
        });
        (state.running[at].shared_bytes, state.running[at].signals) = (bytes, signals);
        state.started += 1;
        self.is_full.store(!state.has_room(limits), Relaxed);
    }

    /// Raises the reservation of a running script to `bytes`. Returns false if that does not fit, and the script must start again alone.
    pub(super) fn reserve(&self, owner: Owner, bytes: u64, most_bytes: u64) -> bool {
        let mut state = self.state.lock();
        let all = state.script_bytes();
        let Some(entry) = state.running.iter_mut().find(|entry| entry.owner == owner) else {
            return true;
        };
        let (own, others) = (entry.script_bytes, all - entry.script_bytes);
        let fits = bytes <= own || others == 0 || others + bytes <= most_bytes;
        if fits {
            entry.script_bytes = own.max(bytes);
        }
        fits
    }

    /// Removes the owner's entry, if it has one. Returns the shards whose requests are admitted in its place, and which must be woken.
    pub(super) fn leave(&self, owner: Owner, limits: Limits) -> Vec<ShardId> {
        let mut state = self.state.lock();
        state.running.retain(|entry| entry.owner != owner);
        state.waiting.retain(|entry| entry.owner != owner);
        let before = state.running.len();
        state.admit(limits);
        self.is_full.store(!state.has_room(limits), Relaxed);
        let admitted = &state.running[before..];
        for entry in admitted {
            entry.inbox.push(entry.owner, News::Admitted);
        }
        admitted.iter().map(|entry| entry.shard).collect()
    }

    pub(super) fn kill_script(&self, is_function: bool) -> bool {
        let state = self.state.lock();
        let mut signals = state
            .running
            .iter()
            .filter_map(|entry| entry.signals.as_ref());
        signals.any(|signals| signals.kill_if_busy(is_function))
    }

    pub(super) fn count_conflict(&self) {
        self.state.lock().conflicts += 1;
    }

    pub(super) fn report(&self) -> JobReport {
        let state = self.state.lock();
        JobReport {
            running: state.running.len(),
            waiting: state.waiting.len(),
            shared_bytes: state.shared_bytes(),
            script_bytes: state.script_bytes(),
            started: state.started,
            conflicts: state.conflicts,
        }
    }

    pub(super) fn reset_stats(&self) {
        let mut state = self.state.lock();
        (state.started, state.conflicts) = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        jobs: 2,
        shared_bytes: 100,
        script_bytes: 100,
    };

    fn owner(number: u16) -> Owner {
        Owner::Client(ConnectionId(number.into()))
    }

    /// An entry whose shard has the number of its owner.
    fn entry(number: u16, written: &[u64]) -> Entry {
        Entry::new(
            owner(number),
            ShardId(number),
            Arc::default(),
            written.to_vec(),
        )
    }

    #[test]
    fn requests_beyond_the_limit_start_in_the_order_of_their_arrival() {
        let queue = Queue::default();
        let admitted = [0, 1, 2, 3, 4].map(|number| queue.enter(entry(number, &[]), LIMITS));
        assert_eq!(admitted, [true, true, false, false, false]);
        assert!(queue.is_full() && queue.leave(owner(2), LIMITS).is_empty());
        assert_eq!(queue.leave(owner(1), LIMITS), [ShardId(3)]);
        assert_eq!(queue.leave(owner(0), LIMITS), [ShardId(4)]);
    }

    #[test]
    fn writers_of_a_key_take_turns_without_holding_up_others() {
        let queue = Queue::default();
        assert!(queue.enter(entry(0, &[1]), LIMITS));
        assert!(!queue.enter(entry(1, &[1, 2]), LIMITS));
        assert!(!queue.enter(entry(2, &[2]), LIMITS));
        assert!(queue.enter(entry(3, &[3]), LIMITS));
        assert!(queue.leave(owner(3), LIMITS).is_empty());
        assert_eq!(queue.leave(owner(0), LIMITS), [ShardId(1)]);
        assert_eq!(queue.leave(owner(1), LIMITS), [ShardId(2)]);
    }

    #[test]
    fn scripts_run_together_only_within_their_memory_and_in_the_order_of_their_arrival() {
        let (queue, limits) = (Queue::default(), Limits { jobs: 9, ..LIMITS });
        let enter = |number, bytes| queue.enter(entry(number, &[]).reserving(bytes), limits);
        assert!(enter(0, 40) && enter(1, 40));
        assert!(queue.reserve(owner(0), 60, 100) && !queue.reserve(owner(1), 41, 100));
        assert!(queue.leave(owner(1), limits).is_empty());
        assert!(!enter(1, 100) && !enter(2, 1) && enter(3, 0));
        assert_eq!(queue.leave(owner(0), limits), [ShardId(1)]);
        assert!(queue.reserve(owner(1), 500, 100));
        assert_eq!(queue.report().script_bytes, 500);
        assert_eq!(queue.leave(owner(1), limits), [ShardId(2)]);
    }

    #[test]
    fn no_job_starts_beside_those_that_share_too_much() {
        let queue = Queue::default();
        queue.begin(entry(0, &[]), 1000, None, LIMITS);
        assert!(queue.is_full() && !queue.enter(entry(1, &[]), LIMITS));
        assert_eq!(queue.leave(owner(0), LIMITS), [ShardId(1)]);
        assert_eq!(queue.report().shared_bytes, 0);
    }
}
