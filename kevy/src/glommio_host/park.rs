//! The protocol by which a shard sleeps without missing a message. It is kept small, so that it can be model-checked.
//!
//! A shard that polls its queues needs no wake-up, but a sleeping one does. Waking (*ringing*) is a system call, so a producer does it
//! only if the consumer has announced that it sleeps:
//!
//! * consumer: [`announce`](ParkFlag::announce) (swap, fence), **look at the queues once more**, then sleep until rung,
//!   then [`withdraw`](ParkFlag::withdraw);
//! * producer: queue the message, [`must_ring`](ParkFlag::must_ring) (fence, load, swap), ring if it says so.
//!
//! Of the two fences one comes first. If it is the consumer's, the producer sees the flag and rings; if it is the
//! producer's, the consumer sees the message. All writes are swaps, so that their order is plain to a model checker too.
//! `tests/park_model.rs` compiles this file against loom.

use super::sync::{AtomicBool, AtomicU64, fence};
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed, Release, SeqCst};

/// Whether a consumer sleeps. Shared between one consumer and any number of producers.
pub(crate) struct ParkFlag {
    parked: AtomicBool,
}

impl ParkFlag {
    /// Creates the flag for a consumer that is awake.
    pub(crate) fn new() -> Self {
        Self {
            parked: AtomicBool::new(false),
        }
    }

    /// The consumer is about to sleep. It must look at its queues once more after this, and must not sleep if it finds
    /// something.
    pub(crate) fn announce(&self) {
        self.parked.swap(true, AcqRel);
        fence(SeqCst);
    }

    /// The consumer is awake again.
    pub(crate) fn withdraw(&self) {
        self.parked.swap(false, AcqRel);
    }

    /// Called by a producer after it has queued a message. Returns whether to wake the consumer, which is true at most once per sleep.
    pub(crate) fn must_ring(&self) -> bool {
        fence(SeqCst);
        self.parked.load(Relaxed) && self.parked.swap(false, AcqRel)
    }
}

/// The producers whose queues may hold messages, so that the consumer never looks at idle ones. Producer `n` has bit `n % 64`.
#[derive(Default)]
pub(super) struct Senders(AtomicU64);

impl Senders {
    /// Called by a producer after it has queued a message, and before [`ParkFlag::must_ring`].
    pub(super) fn note(&self, producer: usize) {
        self.0.fetch_or(1 << (producer % 64), Release);
    }

    pub(super) fn any(&self) -> bool {
        self.0.load(Relaxed) != 0
    }

    /// Returns and clears the bits. The consumer then sees the messages that were queued before they were set.
    pub(super) fn take(&self) -> u64 {
        self.0.swap(0, Acquire)
    }
}
