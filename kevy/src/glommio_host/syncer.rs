//! The thread that syncs the log.
//!
//! The ring hands a sync to a worker thread as well, but its end is seen only by sleeping through glommio, which takes several
//! system calls for each wake-up. This thread rings the doorbell of the shard that has asked, so that shard keeps waiting in its own
//! poller. Any shard may take the result, because the one that has asked may be in a slow command by then.

use super::mesh::Bell;
use bytes::Bytes;
use kevy_node::host::Event;
use kevy_node::log::{DiskFault, DiskTask};
use rustix::process::getpid;
use rustix::thread::{sched_getaffinity, sched_setaffinity};
use std::fs::File;
use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// For how long after the start of a sync the shard may wait for nothing else.
const LONGEST_WAIT: Duration = Duration::from_millis(1);

/// Lets a thread that a shard has started run on all of the process's cores, since the shard's may be busy. A failure is ignored.
pub(super) fn leave_core_of_shard() {
    let _ = sched_getaffinity(Some(getpid())).map(|all| sched_setaffinity(None, &all));
}

/// A file to sync, and the doorbell of the shard that has asked.
type Request = (Arc<File>, Bell);

/// The thread of the process, which ends once this and every [`Syncer`] are dropped.
#[derive(Debug, Default)]
pub(crate) struct SyncThread {
    /// The log has one sync at a time.
    requests: Mutex<Option<Sender<Request>>>,
    outcome: Arc<Outcome>,
}

#[derive(Debug, Default)]
struct Outcome {
    result: Mutex<Option<io::Result<()>>>,
    has_result: AtomicBool,
    ended: Condvar,
    /// The shard that has asked sleeps on `ended`, so it needs no doorbell. This changes only under the lock of `result`.
    is_awaited: AtomicBool,
    /// How many results the shards have taken.
    taken: AtomicU64,
}

/// One shard's end of the thread.
pub(crate) struct Syncer {
    requests: Sender<Request>,
    outcome: Arc<Outcome>,
    bell: Bell,
    /// When this shard last began a sync, and how many results had been taken before.
    began: Option<(Instant, u64)>,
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
            for (file, bell) in requested {
                let result = file.sync_data();
                let mut slot = lock(&outcome.result);
                *slot = Some(result);
                outcome.has_result.store(true, SeqCst);
                let is_awaited = outcome.is_awaited.swap(false, SeqCst);
                drop(slot);
                if is_awaited {
                    outcome.ended.notify_one();
                } else {
                    bell.ring();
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
    /// Starts the thread, unless another shard has. It rings `bell` after each sync of this shard that ends outside of [`Syncer::wait`].
    ///
    /// # Errors
    /// If the process may not have another thread.
    pub(crate) fn start(bell: Bell, thread: &SyncThread) -> io::Result<Self> {
        Ok(Self {
            requests: thread.start()?,
            outcome: Arc::clone(&thread.outcome),
            bell,
            began: None,
        })
    }

    /// Begins to sync `file`.
    pub(crate) fn sync(&mut self, file: Arc<File>) {
        self.began = Some((Instant::now(), self.outcome.taken.load(SeqCst)));
        self.requests
            .send((file, self.bell.clone()))
            .expect("the thread outlives this");
    }

    /// Whether a sync of this shard is under way.
    pub(crate) fn is_busy(&self) -> bool {
        self.began
            .is_some_and(|(_, taken)| taken == self.outcome.taken.load(SeqCst))
    }

    /// Sleeps until this shard's sync ends, if it does so within [`LONGEST_WAIT`] of its start.
    /// The doorbell does not ring then, so the shard must call [`Syncer::poll`] before it sleeps again.
    pub(crate) fn wait(&mut self) {
        if let Some((began, _)) = self.began.filter(|_| self.is_busy())
            && let Some(left) = LONGEST_WAIT.checked_sub(began.elapsed())
        {
            self.wait_at_most(left);
        }
    }

    fn wait_at_most(&self, timeout: Duration) {
        let outcome = &self.outcome;
        let is_running = |result: &mut Option<_>| result.is_none() && self.is_busy();
        let mut slot = lock(&outcome.result);
        if is_running(&mut slot) {
            outcome.is_awaited.store(true, SeqCst);
            let waited = outcome.ended.wait_timeout_while(slot, timeout, is_running);
            let (_slot, waited) = waited.unwrap_or_else(PoisonError::into_inner);
            if waited.timed_out() {
                outcome.is_awaited.store(false, SeqCst);
            }
        }
    }

    /// The end of any shard's sync, once it has come.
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
    fn a_sync_rings_the_doorbell_and_any_shard_may_take_its_result() {
        let mut poll = Poll::new().unwrap();
        let waker = Waker::new(poll.registry(), Token(0)).unwrap();
        let doorbells: Arc<[Doorbell]> = Arc::new([Doorbell::new(waker)]);
        let (bell, thread) = (mesh::<()>(&doorbells)[0].bell(), SyncThread::default());
        let mut shards = [(); 2].map(|()| Syncer::start(bell.clone(), &thread).unwrap());
        // A device cannot be synced.
        for (file, succeeds, taker) in [
            (File::open("/dev/null"), false, 0),
            (tempfile::tempfile(), true, 1),
        ] {
            shards[0].sync(file.unwrap().into());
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

    #[test]
    fn the_doorbell_rings_only_if_the_shard_has_stopped_waiting_for_the_sync() {
        let mut poll = Poll::new().unwrap();
        let waker = Waker::new(poll.registry(), Token(0)).unwrap();
        let doorbells: Arc<[Doorbell]> = Arc::new([Doorbell::new(waker)]);
        let (bell, thread) = (mesh::<()>(&doorbells)[0].bell(), SyncThread::default());
        let mut shard = Syncer::start(bell, &thread).unwrap();
        // The test passes each request on, and so decides when its sync can end.
        let (requests, held) = channel();
        let to_thread = std::mem::replace(&mut shard.requests, requests);
        let (file, mut rung) = (
            Arc::new(tempfile::tempfile().unwrap()),
            Events::with_capacity(1),
        );

        shard.sync(Arc::clone(&file));
        std::thread::scope(|scope| {
            scope.spawn(|| shard.wait_at_most(Duration::from_mins(1)));
            while !thread.outcome.is_awaited.load(SeqCst) {
                std::thread::yield_now();
            }
            to_thread.send(held.recv().unwrap()).unwrap();
        });
        poll.poll(&mut rung, Some(Duration::ZERO)).unwrap();
        assert!(rung.is_empty() && shard.poll().is_some());

        shard.sync(file);
        shard.wait_at_most(Duration::ZERO);
        to_thread.send(held.recv().unwrap()).unwrap();
        poll.poll(&mut rung, Some(Duration::from_mins(1))).unwrap();
        assert!(!rung.is_empty() && shard.poll().is_some());
    }
}
