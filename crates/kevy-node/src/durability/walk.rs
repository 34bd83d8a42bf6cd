//! A snapshot of all stores at one moment, for a file or for replicas.
//!
//! A snapshot begins with every store latched. Each shard then scans (*walks*) its own keys, a few in each turn, and queues compressed
//! commands that rebuild them. Shard 0 drains the queue as fast as the file or the replicas accept the data.

use super::Durability;
use crate::base::{Env, NodeEvent};
use crate::store::{Store, Stores, capacity_bytes};
use kevy_engine::Effects;
use kevy_engine::keyspace::SnapshotProgress;
use kevy_log::Compressor;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// The number of keys that one step serializes.
const ENTRIES_PER_STEP: usize = 64;
/// The snapshot's time budget per event-loop turn. It grows if turns are long anyway.
const TIME_PER_TURN: Duration = Duration::from_micros(300);
/// After a step for a snapshot file, the shard serves clients for this multiple of the step's duration.
const REST_FACTOR: u32 = 3;
/// When event-loop iterations are slow, the snapshot's time budget per iteration grows by at most this factor.
const STRETCH_MAX: u32 = 128;
/// The most snapshot steps, of a few keys each, that run within [`TIME_PER_TURN`].
const STEPS_PER_TURN: usize = 32;
/// A snapshot turns huge pages off while it runs. If the keys' memory grows by more than this (one huge page) meanwhile, it
/// stops doing so, since small pages would slow down lookups of the new keys.
const SMALL_PAGES_BYTES: usize = 2 * 1024 * 1024;
/// How many bytes of serialized keys may wait for shard 0, and how long a shard pauses its snapshot when there are more.
const QUEUED_BYTES: usize = 512 * 1024;
const FULL_REST: Duration = Duration::from_millis(1);
/// The number of buffers that are kept for reuse, and the largest size of one. A new buffer would be reallocated many times as it grows.
const SPARE: (usize, usize) = (16, 64 * 1024);
/// One shard at a time may take a step for each this many bytes of the memory limit, and at least two. A step needs about 2 MB.
const LIMIT_BYTES_PER_STEP: u64 = 128 << 20;
/// A store saves the old value of a key that changes before the snapshot has reached it. Under `maxmemory` these values are limited to
/// the keys' memory divided by the first number, but at least its share of the second in bytes. At the limit, writes wait.
const TIGHT_LIMIT: (usize, usize) = (256, 1024 * 1024);
/// The limit on old values kept for a snapshot when `maxmemory` is not set, in the form of `TIGHT_LIMIT`.
const LOOSE_LIMIT: (usize, usize) = (8, 32 * 1024 * 1024);
/// Removed values that a snapshot keeps may exceed the room for keys by that room divided by this number.
const RETAINED_PART: u64 = 64;

/// The state of the running snapshot that all shards share.
#[derive(Debug, Default)]
pub(crate) struct SharedWalk {
    /// Incremented under the queue's lock whenever a snapshot begins or ends, so it is odd while one runs.
    number: AtomicU64,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    steps: VecDeque<Effects>,
    bytes: usize,
    spare: Vec<Effects>,
    /// How many shards are taking a step, and the compressors that none of them uses.
    running: u64,
    compressors: Vec<Compressor>,
    /// How many stores the snapshot has not finished yet, and the number of keys in the finished ones.
    left: usize,
    keys: u64,
    is_gone: bool,
    /// The log is creating a new segment, and client writes wait for that. The snapshot's key scan pauses, so as not to slow it down.
    awaits_segment: bool,
    purpose: Purpose,
    spooling: Spooling,
    /// The memory that the keys used when the snapshot began.
    data_bytes: u64,
    /// The sum of `Walker::retained_bytes`.
    retained_bytes: u64,
}

/// The destination of a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Purpose {
    #[default]
    File,
    Replicas,
    /// Replicas of which at least one cannot read compressed blocks.
    PlainReplicas,
}

/// Whether a snapshot for replicas goes through a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Spooling {
    #[default]
    Never,
    /// The snapshot waits for the replicas, until a store keeps too many old values.
    Allowed,
    /// The snapshot waits only for the disk from now on.
    Begun,
}

/// Shard 0's handle to the running snapshot scan. Dropping it ends the scan.
#[derive(Debug)]
pub(crate) struct Walk(Arc<SharedWalk>);

/// The result of polling a running snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Walked {
    /// One chunk of serialized keys was passed to the callback.
    Step,
    Nothing,
    /// The snapshot is complete, and has this many keys.
    Complete(u64),
    /// All keys were removed, so the snapshot is obsolete.
    Gone,
}

/// One shard's state for snapshotting its own store.
#[derive(Debug, Default)]
pub(super) struct Walker {
    /// The value of `SharedWalk::number` at this shard's last step. A change means that a snapshot has begun or ended.
    seen: u64,
    /// When the shard takes its next step, if its store is part of a running snapshot.
    due: Option<Instant>,
    last_turn: Duration,
    /// The memory that the store's keys used when the snapshot began.
    used_bytes_before: usize,
    /// The snapshot's key scan is paused, because the queue was full, too many shards were taking steps, or the log was creating a segment.
    is_paused: bool,
    /// The memory of the removed values that the store keeps for the snapshot, as of the last step.
    retained_bytes: u64,
    /// The store keeps too many old values for the snapshot, so writes must wait.
    is_full: bool,
    /// The shard's counter of work for clients when it last advanced the snapshot. If it has not changed, the shard is idle.
    served: u64,
}

/// The time and steps that a snapshot may use in one event-loop iteration.
#[derive(Debug)]
pub(crate) struct WalkBudget {
    began: Instant,
    time: Duration,
    steps_left: usize,
    /// The shard has served no client since it last advanced the snapshot.
    is_idle: bool,
}

impl Walk {
    /// Passes the snapshot's next chunk of serialized keys to `take`, if one is queued.
    pub(crate) fn poll(&self, take: impl FnOnce(&Effects)) -> Walked {
        let mut queue = self.0.queue.lock();
        if queue.is_gone {
            return Walked::Gone;
        }
        let Some(mut effects) = queue.steps.pop_front() else {
            return if queue.left == 0 {
                Walked::Complete(queue.keys)
            } else {
                Walked::Nothing
            };
        };
        let bytes = effects.encoded().bytes().len();
        queue.bytes -= bytes;
        drop(queue);
        take(&effects);
        effects.clear();
        let mut queue = self.0.queue.lock();
        if queue.spare.len() < SPARE.0 && bytes <= SPARE.1 {
            queue.spare.push(effects);
        }
        Walked::Step
    }

    pub(crate) fn set_awaits_segment(&self, awaits: bool) {
        self.0.queue.lock().awaits_segment = awaits;
    }

    pub(crate) fn data_bytes(&self) -> u64 {
        self.0.queue.lock().data_bytes
    }

    pub(crate) fn allow_spooling(&self, env: &Env) {
        self.0.queue.lock().spooling = if env.forces_spooling() {
            Spooling::Begun
        } else {
            Spooling::Allowed
        };
    }

    /// Whether keys change so much faster than the replicas take the snapshot that it must no longer wait for them.
    pub(crate) fn is_spooling(&self) -> bool {
        self.0.queue.lock().spooling == Spooling::Begun
    }

    pub(crate) fn has_steps(&self) -> bool {
        !self.0.queue.lock().steps.is_empty()
    }

    /// Whether the snapshot will queue no more keys, because all stores are done or it is obsolete.
    pub(crate) fn is_over(&self) -> bool {
        let queue = self.0.queue.lock();
        queue.is_gone || queue.left == 0
    }
}

impl Drop for Walk {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        self.0.number.fetch_add(1, SeqCst);
        *queue = Queue::default();
    }
}

impl SharedWalk {
    /// Begins a snapshot of the store `only`, or of all stores. The caller must hold the latches of all stores.
    pub(crate) fn begin(
        self: &Arc<Self>,
        env: &mut Env,
        stores: &mut Stores,
        only: Option<ShardId>,
        purpose: Purpose,
    ) -> Walk {
        let shared = Arc::clone(self);
        let mut queue = shared.queue.lock();
        let number = shared.number.fetch_add(1, SeqCst) + 1;
        assert!(number % 2 == 1, "one walk runs at a time");
        debug_assert!(
            queue.left == 0 && queue.steps.is_empty(),
            "the previous snapshot reset the queue when it ended"
        );
        queue.purpose = purpose;
        for id in env
            .all_shards()
            .filter(|id| only.is_none_or(|only| only == *id))
        {
            let store = stores.get(id);
            // Discard any state left from the previous snapshot: the store's shard may not have noticed yet that it ended.
            store.keyspace.abandon_snapshot();
            store.keyspace.set_spill_files(env.spill_files());
            queue.data_bytes += store.keyspace.used_bytes() as u64;
            if purpose == Purpose::File {
                store.keyspace.begin_file_snapshot(env.now().unix);
            } else {
                store.keyspace.begin_snapshot();
                // Include the graphs of vector indexes only for replicas that accept compressed blocks. Those are kevy servers and
                // embedded stores; other consumers of the stream expect nothing but commands.
                store
                    .keyspace
                    .set_saving_graphs(purpose == Purpose::Replicas);
            }
            store.walk = number;
            queue.left += 1;
            env.wake(id);
        }
        drop(queue);
        Walk(shared)
    }

    fn end_step(
        &self,
        number: u64,
        effects: Effects,
        (progress, retained_bytes): (SnapshotProgress, u64),
        compressor: Option<Compressor>,
    ) {
        let mut queue = self.queue.lock();
        // Drop these keys if their snapshot has ended while they were being serialized.
        if self.number.load(SeqCst) != number {
            return;
        }
        queue.running -= 1;
        queue.compressors.extend(compressor);
        queue.bytes += effects.encoded().bytes().len();
        queue.steps.push_back(effects);
        match progress {
            SnapshotProgress::Running => {}
            SnapshotProgress::Complete(keys) => {
                (queue.left, queue.keys) = (queue.left - 1, queue.keys + keys);
                queue.retained_bytes -= retained_bytes;
            }
            SnapshotProgress::Gone => queue.is_gone = true,
        }
    }
}

impl Durability {
    pub(crate) fn walks(&self) -> Arc<SharedWalk> {
        Arc::clone(&self.shared.walk)
    }

    /// When this shard must next advance the snapshot of its store.
    #[inline]
    pub(crate) fn walk_deadline(&self) -> Option<Instant> {
        let has_changed = self.shared.walk.number.load(SeqCst) != self.walker.seen;
        has_changed.then(Instant::default).or(self.walker.due)
    }

    /// Whether the snapshot needs a step now. A paused one is checked in every event-loop iteration, because writes may have filled the
    /// store's buffer.
    #[inline]
    pub(crate) fn is_walk_due(&self, now: Instant) -> bool {
        self.walker.is_paused || self.walk_deadline().is_some_and(|at| at <= now)
    }

    /// Whether the snapshot has buffered so much that writes must wait.
    #[inline]
    pub(crate) fn is_walk_congested(&self) -> bool {
        self.walker.is_full
    }

    pub(crate) fn note_turn(&mut self, took: Duration) {
        self.walker.last_turn = took;
    }

    /// Computes the snapshot's time budget for this turn. It grows with the length of turns, so that load cannot starve
    /// the snapshot. `served` changes whenever the shard works for a client.
    pub(crate) fn walk_budget(&mut self, env: &Env, served: u64) -> WalkBudget {
        let cycle = TIME_PER_TURN * (1 + REST_FACTOR);
        let stretch = (self.walker.last_turn.div_duration_f32(cycle) as u32).clamp(1, STRETCH_MAX);
        WalkBudget {
            is_idle: std::mem::replace(&mut self.walker.served, served) == served,
            began: env.clock(),
            time: TIME_PER_TURN * stretch,
            steps_left: STEPS_PER_TURN * stretch as usize,
        }
    }

    /// Serializes the next keys of this shard's store for the snapshot. The caller must hold the store's latch, and this releases it.
    /// Returns whether another step may follow in this event-loop iteration.
    pub(crate) fn take_step(
        &mut self,
        env: &mut Env,
        stores: &mut Stores,
        walk_budget: &mut WalkBudget,
    ) -> bool {
        let (shared, walker, store) = (&self.shared.walk, &mut self.walker, stores.own());
        let (used_bytes, mut queue) = (store.keyspace.used_bytes(), shared.queue.lock());
        let number = shared.number.load(SeqCst);
        if std::mem::replace(&mut walker.seen, number) != number {
            (walker.used_bytes_before, walker.retained_bytes) = (used_bytes, 0);
        }
        if store.walk != number || number == 0 {
            drop(queue);
            walker.leave(store);
            return false;
        }
        // Pause the scan while its output cannot be written. The store still buffers the old values
        // of keys that clients change, so `is_full` makes writes wait once that buffer reaches its
        // limit.
        let most_running = (env.memory_limit_bytes())
            .map_or(u64::MAX, |limit| (limit / LIMIT_BYTES_PER_STEP).max(2));
        walker.is_paused =
            queue.awaits_segment || queue.bytes >= QUEUED_BYTES || queue.running >= most_running;
        let has_full_buffer = walker.is_paused && is_at_limit(env, store);
        let retained_bytes = store.keyspace.snapshot_retained_bytes() as u64;
        queue.retained_bytes += retained_bytes;
        queue.retained_bytes -= std::mem::replace(&mut walker.retained_bytes, retained_bytes);
        // Writes may wait for the disk, but never for a replica.
        walker.is_full = (queue.purpose == Purpose::File || queue.spooling != Spooling::Never)
            && (has_full_buffer || (retained_bytes > 0 && lacks_room(env, stores, &queue)));
        if walker.is_full && queue.spooling == Spooling::Allowed {
            queue.spooling = Spooling::Begun;
            env.wake(ShardId(0));
        }
        if walker.is_paused {
            walker.due = Some(env.clock() + FULL_REST);
            return false;
        }
        let (mut effects, purpose) = (queue.spare.pop().unwrap_or_else(Effects::on), queue.purpose);
        let mut compressor = queue.compressors.pop();
        queue.running += 1;
        drop(queue);
        // Suspend huge pages only if the keyspace is not growing. Snapshots are frequent while it is being filled, and small pages would
        // slow its lookups down.
        if used_bytes <= walker.used_bytes_before + SMALL_PAGES_BYTES {
            stores.suspend_huge_pages();
        }
        let progress = stores
            .own()
            .keyspace
            .advance_snapshot(ENTRIES_PER_STEP, &mut effects);
        env.emit_if(NodeEvent::SnapshotInPieces, || {
            stores.own().keyspace.is_snapshot_in_pieces()
        });
        let is_running = matches!(progress, SnapshotProgress::Running);
        if !is_running {
            walker.leave(stores.own());
        }
        stores.release();
        if purpose != Purpose::PlainReplicas {
            compressor = compressor.or_else(Compressor::new);
            compressor
                .iter_mut()
                .for_each(|compressor| compressor.compress(&mut effects, env.id(), env.shards()));
        }
        shared.end_step(number, effects, (progress, retained_bytes), compressor);
        env.wake(ShardId(0));
        is_running
            && walker.pace(
                env,
                walk_budget,
                purpose == Purpose::File && !walk_budget.is_idle && !walker.is_full,
            )
    }
}

impl Walker {
    fn leave(&mut self, store: &mut Store) {
        if std::mem::take(&mut store.walk) != 0 {
            store.keyspace.abandon_snapshot();
        }
        (self.due, self.is_paused, self.is_full) = (None, false, false);
    }

    /// Counts one step of the snapshot's key scan. Returns whether the time budget of this event-loop iteration allows another.
    fn pace(&mut self, env: &Env, walk_budget: &mut WalkBudget, rests: bool) -> bool {
        let clock = env.clock();
        let took = clock.saturating_since(walk_budget.began);
        // Cap the pause between snapshot steps. A step is slow if it writes many saved values of changed keys, and as many would pile up
        // again during a long pause.
        let rest = took.min(2 * walk_budget.time) * REST_FACTOR;
        self.due = Some(if rests && took >= walk_budget.time {
            clock + rest
        } else {
            Instant::default()
        });
        walk_budget.steps_left -= 1;
        took < walk_budget.time && walk_budget.steps_left > 0
    }
}

fn is_at_limit(env: &Env, store: &Store) -> bool {
    let (part, least_bytes) = match env.settings().server.maxmemory {
        0 => LOOSE_LIMIT,
        _ => TIGHT_LIMIT,
    };
    let least_bytes = least_bytes / usize::from(env.shards().max(2));
    store.keyspace.snapshot_backlog_bytes() >= least_bytes.max(store.keyspace.used_bytes() / part)
}

/// Whether new keys have taken the room of values that are gone from the keyspace, but that the snapshot still keeps. Removing a large
/// value does not make writes wait by itself, since that needs no more memory.
fn lacks_room(env: &Env, stores: &Stores, queue: &Queue) -> bool {
    let (limit, foreign) = (env.settings().server.maxmemory, stores.foreign_bytes());
    let capacity = capacity_bytes(limit - env.shard_reserve_bytes(), true);
    // The keys may have exceeded the limit from the start, as on a replica.
    let room = capacity.saturating_add(foreign).max(queue.data_bytes);
    let bytes = stores.own_bytes() + foreign + queue.retained_bytes;
    limit > 0 && bytes.saturating_sub(room) > room / RETAINED_PART
}
