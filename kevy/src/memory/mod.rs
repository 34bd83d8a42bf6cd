//! The heap of the process, and the thread that frees large values and returns unused memory to the system.

mod allocator;
mod huge_pages;
mod shared_heap;
mod thread_cache;

use crate::startup::usage::anonymous_bytes;
use huge_pages::HugePages;
pub(crate) use huge_pages::allow_huge_pages;
use kevy_node::host::{Garbage, Reclaimer};
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The capacity of the lazy-free queue. When it is full, a shard frees values itself.
const GARBAGE_QUEUE_VALUES: usize = 4096;
/// The longest interval between measurements of the resident size, and the interval between decisions on huge pages.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How often unused memory goes back to the system.
const PURGE_INTERVAL: Duration = Duration::from_millis(250);
/// The purge interval while the resident size is near `maxmemory` or above it. With the usual one, freed buffers would stay resident too long.
const TIGHT_PURGE_INTERVAL: Duration = Duration::from_millis(25);
const TIGHT_MARGIN_BYTES: u64 = 48 << 20;
/// The purge interval while the resident size grows well beyond `maxmemory`. Each purge is followed by a measurement, and those pace
/// compaction. It costs about a tenth of the throughput, because buffers must be faulted in again.
const URGENT_PURGE_INTERVAL: Duration = Duration::from_millis(5);
/// That interval applies for a [`LOOK_INTERVAL`] after the resident size has grown by this many bytes from one measurement to the next,
/// if it exceeds `maxmemory` by a fraction of it, plus a number of bytes.
const URGENT_GROWTH_BYTES: u64 = 512 << 10;
const URGENT_EXCESS: (u64, u64) = (8, 4 << 20);

/// Memory [is short](is_short) below this much for each shard.
const AMPLE_SHARD_BYTES: u64 = 12 << 20;

/// Whether a full cache of blocks and an executor for each shard would take much of `limit_bytes`, where 0 means no limit.
pub(crate) fn is_short(limit_bytes: u64, shards: u16) -> bool {
    shards > 2 && (1..AMPLE_SHARD_BYTES * u64::from(shards)).contains(&limit_bytes)
}

/// A shard's handle to the lazy-free thread, which exits when the last handle is dropped.
#[derive(Clone, Debug)]
pub(crate) struct BackgroundReclaimer {
    queue: SyncSender<Garbage>,
    shards: u16,
    shared: Arc<Shared>,
}

/// The state shared between the lazy-free thread and the shards.
#[derive(Debug, Default)]
struct Shared {
    resident_bytes: AtomicU64,
    /// `maxmemory`.
    limit_bytes: AtomicU64,
    huge_pages: Mutex<HugePages>,
    /// A shard has suspended huge pages since the background thread last checked.
    has_suspension: AtomicBool,
}

impl Shared {
    fn huge_pages(&self) -> MutexGuard<'_, HugePages> {
        let locked = self.huge_pages.lock();
        locked.unwrap_or_else(PoisonError::into_inner)
    }

    /// Measures the resident size. Returns whether it has grown, and is well beyond `maxmemory`.
    fn measure(&self) -> bool {
        let (bytes, limit_bytes) = (anonymous_bytes(), self.limit_bytes.load(Relaxed));
        bytes > self.resident_bytes.swap(bytes, Relaxed) + URGENT_GROWTH_BYTES
            && limit_bytes > 0
            && bytes.saturating_sub(limit_bytes) > limit_bytes / URGENT_EXCESS.0 + URGENT_EXCESS.1
    }

    fn purge_interval(&self) -> Duration {
        if (1..self.resident_bytes.load(Relaxed) + TIGHT_MARGIN_BYTES)
            .contains(&self.limit_bytes.load(Relaxed))
        {
            TIGHT_PURGE_INTERVAL
        } else {
            PURGE_INTERVAL
        }
    }
}

impl BackgroundReclaimer {
    /// Configures the allocator and starts the lazy-free thread. Call this before any other thread starts.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub(crate) fn start(shards: u16) -> io::Result<Self> {
        allocator::configure();
        let (queue, queued) = sync_channel(GARBAGE_QUEUE_VALUES);
        let shared = Arc::default();
        let for_thread = Arc::clone(&shared);
        std::thread::Builder::new()
            .name("lazy free".into())
            .spawn(move || reclaim(&queued, &for_thread, shards))?;
        Ok(Self {
            queue,
            shards,
            shared,
        })
    }
}

fn reclaim(queued: &Receiver<Garbage>, shared: &Shared, shards: u16) {
    allocator::reclaim_pages(false);
    let start = Instant::now();
    let (mut next_look, mut purged, mut urgent_until) = (start, start, start);
    loop {
        let interval = if purged < urgent_until {
            URGENT_PURGE_INTERVAL
        } else {
            shared.purge_interval()
        };
        match queued.recv_timeout(interval.min(LOOK_INTERVAL)) {
            Ok(garbage) => drop(garbage),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        let now = Instant::now();
        if now >= purged + interval {
            purged = now;
            allocator::purge();
        }
        if (now == purged || now >= next_look) && shared.measure() {
            urgent_until = now + LOOK_INTERVAL;
        }
        if now >= next_look {
            next_look = now + LOOK_INTERVAL;
            let resident_bytes = shared.resident_bytes.load(Relaxed);
            let limit_bytes = shared.limit_bytes.load(Relaxed);
            let mut huge_pages = shared.huge_pages();
            huge_pages.adjust(resident_bytes, limit_bytes, shards);
            // Allow huge pages again if no shard has asked to suspend them since the last check. The `huge_pages` lock is held,
            // so a request that arrives right now takes effect after this `resume`, and is not undone by it.
            if !shared.has_suspension.swap(false, Relaxed) {
                huge_pages.resume();
            }
        }
    }
}

impl Reclaimer for BackgroundReclaimer {
    fn free(&self, garbage: Garbage) {
        // If the queue is full, the garbage is freed on this thread.
        let _ = self.queue.try_send(garbage);
    }

    fn collect(&self) {
        allocator::collect(self.shared.limit_bytes.load(Relaxed), self.shards);
    }

    fn purge(&self) {
        allocator::purge();
    }

    fn discard(&self, buffer: &mut [u8]) {
        allocator::discard(buffer);
    }

    fn resident_bytes(&self) -> u64 {
        self.shared.resident_bytes.load(Relaxed)
    }

    fn is_on_sparse_page(&self, bytes: &[u8]) -> bool {
        allocator::is_on_sparse_page(bytes)
    }

    fn note_limit(&self, limit_bytes: u64) {
        self.shared.limit_bytes.store(limit_bytes, Relaxed);
    }

    fn suspend_huge_pages(&self) {
        if !self.shared.has_suspension.swap(true, Relaxed) {
            self.shared.huge_pages().suspend();
        }
    }
}
