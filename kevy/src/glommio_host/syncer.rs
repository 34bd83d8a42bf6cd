//! The thread that syncs the log.
//!
//! `io_uring` also runs an fsync on a worker thread, but a shard sees its completion only by sleeping in glommio, which costs several
//! system calls per wake-up. This thread wakes the requesting shard through its eventfd instead, so the shard can stay in its own poller.
//! Any shard may take the result, because the requester may be in a slow command by then.

use super::mesh::Bell;
use super::page_cache;
use bytes::Bytes;
use kevy_log::{DiskFault, DiskTask};
use kevy_node::host::Event;
use rustix::process::getpid;
use rustix::thread::{sched_getaffinity, sched_setaffinity};
use std::fs::File;
use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

/// Lets the calling helper thread run on all of the process's cores, since its shard's core may be busy. Errors are ignored.
pub(super) fn leave_core_of_shard() {
    let _ = sched_getaffinity(Some(getpid())).map(|all| sched_setaffinity(None, &all));
}

/// How often the thread looks for pages to release. After each sync, that would delay the next.
const RELEASE_INTERVAL: Duration = Duration::from_millis(5);

/// A file to sync, the length to truncate it to first, and the handle that wakes the requesting shard.
type Request = (Arc<File>, Option<u64>, Bell);

/// The process-wide fsync thread. It exits once this and every [`Syncer`] are dropped.
#[derive(Debug, Default)]
pub(crate) struct SyncThread {
    /// The channel to the thread, once it is started. At most one sync is in flight.
    requests: Mutex<Option<Sender<Request>>>,
    outcome: Arc<Outcome>,
}

#[derive(Debug, Default)]
struct Outcome {
    result: Mutex<Option<io::Result<()>>>,
    has_result: AtomicBool,
    /// The number of fsync results that shards have consumed.
    taken: AtomicU64,
}

/// One shard's handle to the fsync thread.
pub(crate) struct Syncer {
    requests: Sender<Request>,
    outcome: Arc<Outcome>,
    bell: Bell,
    /// The value of `Outcome::taken` when this shard last requested an fsync. The fsync is pending until that value changes.
    began: Option<u64>,
}

/// The segment that was synced last, and the offset before which its pages have left the page cache.
#[derive(Default)]
struct Cached(Weak<File>, u64);

impl Cached {
    /// Releases the pages of earlier segments, and all but the latest of `file`, which replicas may still ask for.
    fn release_synced(&mut self, file: &Arc<File>) {
        if self.0.as_ptr() != Arc::as_ptr(file) {
            self.0
                .upgrade()
                .iter()
                .for_each(|old| page_cache::release(old));
            *self = Self(Arc::downgrade(file), 0);
        }
        let length = file.metadata().map_or(0, |file| file.len());
        if length >= self.1 + 2 * page_cache::KEPT_BYTES {
            self.1 = length - page_cache::KEPT_BYTES;
            page_cache::release_before(file, self.1);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Poisoning is ignored, because a panic ends the process.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SyncThread {
    fn start(&self) -> io::Result<Sender<Request>> {
        let mut known = lock(&self.requests);
        if let Some(requests) = &*known {
            return Ok(requests.clone());
        }
        let (requests, requested) = channel::<Request>();
        let outcome = Arc::clone(&self.outcome);
        let work = move || {
            leave_core_of_shard();
            let (mut cached, mut release_at) = (Cached::default(), Instant::now());
            for (file, length, bell) in requested {
                let truncated = length.map_or(Ok(()), |length| file.set_len(length));
                let result = truncated.and_then(|()| file.sync_data());
                let mut slot = lock(&outcome.result);
                *slot = Some(result);
                outcome.has_result.store(true, SeqCst);
                drop(slot);
                bell.ring();
                if release_at <= Instant::now() {
                    cached.release_synced(&file);
                    release_at = Instant::now() + RELEASE_INTERVAL;
                }
            }
        };
        std::thread::Builder::new()
            .name("log sync".into())
            .spawn(work)?;
        Ok(known.insert(requests).clone())
    }
}

impl Syncer {
    /// Starts the thread, unless another shard has. It wakes this shard through `bell` after each of its syncs.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub(crate) fn start(bell: Bell, thread: &SyncThread) -> io::Result<Self> {
        Ok(Self {
            requests: thread.start()?,
            outcome: Arc::clone(&thread.outcome),
            bell,
            began: None,
        })
    }

    /// Asks the fsync thread to flush `file`, without waiting for it. With a `length`, the file is truncated first.
    pub(crate) fn sync(&mut self, file: Arc<File>, length: Option<u64>) {
        self.began = Some(self.outcome.taken.load(SeqCst));
        self.requests
            .send((file, length, self.bell.clone()))
            .expect("the thread outlives this");
    }

    /// Whether an fsync that this shard requested is still pending.
    pub(crate) fn is_busy(&self) -> bool {
        self.began
            .is_some_and(|taken| taken == self.outcome.taken.load(SeqCst))
    }

    /// Takes the result of a finished sync, whichever shard started it.
    #[inline]
    pub(crate) fn poll(&mut self) -> Option<Event> {
        let outcome = &self.outcome;
        let mut slot = outcome
            .has_result
            .load(SeqCst)
            .then(|| lock(&outcome.result))?;
        let result = slot.take()?;
        outcome.has_result.store(false, SeqCst);
        outcome.taken.fetch_add(1, SeqCst);
        Some(Event::Disk {
            task: DiskTask::LogSync,
            result: result.map(|()| Bytes::new()).map_err(DiskFault::from),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::mesh::{Doorbell, mesh};
    use super::*;
    use mio::{Events, Poll, Token, Waker};

    #[test]
    fn a_finished_fsync_wakes_its_shard_and_any_shard_may_take_the_result() {
        let mut poll = Poll::new().unwrap();
        let waker = Waker::new(poll.registry(), Token(0)).unwrap();
        let doorbells: Arc<[Doorbell]> = Arc::new([Doorbell::new(waker)]);
        let (bell, thread) = (mesh::<()>(&doorbells)[0].bell(), SyncThread::default());
        let mut shards = [(); 2].map(|()| Syncer::start(bell.clone(), &thread).unwrap());
        // Syncing `/dev/null` fails, which covers the error path.
        for (file, succeeds, taker) in [
            (File::open("/dev/null"), false, 0),
            (tempfile::tempfile(), true, 1),
        ] {
            shards[0].sync(file.unwrap().into(), None);
            assert!(shards[0].is_busy());
            let mut rung = Events::with_capacity(1);
            poll.poll(&mut rung, Some(Duration::from_mins(1))).unwrap();
            assert!(!rung.is_empty());
            let Some(Event::Disk { task, result }) = shards[taker].poll() else {
                panic!("the sync has not ended");
            };
            assert_eq!((task, result.is_ok()), (DiskTask::LogSync, succeeds));
            assert!(!shards[0].is_busy() && shards[0].poll().is_none());
        }
    }
}
