//! A thread that syncs one shard's log.
//!
//! The ring hands a sync to a worker thread as well, but its end is seen only by sleeping through glommio, which takes several
//! system calls for each wake-up. This thread rings the doorbell instead, so the shard keeps waiting in its own poller.

use super::mesh::Bell;
use super::segment::OpenSegment;
use bytes::Bytes;
use kevy_node::host::{Event, ProxySync};
use kevy_node::log::{DiskFault, DiskTask};
use rustix::process::getpid;
use rustix::thread::{sched_getaffinity, sched_setaffinity};
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::time::{Duration, Instant};

/// For how long after the start of a sync the shard may wait for nothing else.
const LONGEST_WAIT: Duration = Duration::from_millis(1);

/// For a thread that a shard has started: its core may be busy, so this one uses all of the process. Failing that it stays.
pub(super) fn leave_core_of_shard() {
    let _ = sched_getaffinity(Some(getpid())).map(|all| sched_setaffinity(None, &all));
}

/// The owner has one under way at most, and each shard one further.
#[derive(Debug)]
pub(super) enum Request {
    Own(Arc<File>),
    Proxy(Arc<File>, ProxySync),
}

/// The kernel reports lost pages only once, and only the owner can write them again.
#[derive(Default)]
struct Failures {
    unreported: Option<io::Error>,
    has_failed: bool,
}

impl Failures {
    fn sync_for_owner(&mut self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let result = self.unreported.take().map_or_else(sync, Err);
        self.has_failed = result.is_err();
        result
    }

    fn sync_for_other(&mut self, sync: impl FnOnce() -> io::Result<()>) -> bool {
        if !self.has_failed {
            self.unreported = sync().err();
            self.has_failed = self.unreported.is_some();
        }
        !self.has_failed
    }
}

/// The shard's end of its thread, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Syncer {
    requests: Arc<Sender<Request>>,
    results: Receiver<io::Result<()>>,
    /// When the sync under way began.
    began: Option<Instant>,
    /// Its result, if that was waited for.
    result: Option<io::Result<()>>,
}

impl Syncer {
    /// Starts the thread. It rings `bell` after each sync.
    ///
    /// # Errors
    /// If the process may not have another thread.
    pub(crate) fn start(bell: Bell, segment: &OpenSegment) -> io::Result<Self> {
        let (requests, requested) = channel();
        let requests = Arc::new(requests);
        segment.set_syncer(Arc::downgrade(&requests));
        let (done, results) = sync_channel(1);
        let work = move || {
            leave_core_of_shard();
            let mut failures = Failures::default();
            for request in requested {
                match request {
                    Request::Own(file) => {
                        if done
                            .send(failures.sync_for_owner(|| file.sync_data()))
                            .is_ok()
                        {
                            bell.ring();
                        }
                    }
                    Request::Proxy(file, request) => {
                        if failures.sync_for_other(|| file.sync_data()) {
                            request.complete();
                        }
                    }
                }
            }
        };
        std::thread::Builder::new()
            .name("log sync".into())
            .spawn(work)?;
        Ok(Self {
            requests,
            results,
            began: None,
            result: None,
        })
    }

    /// Begins to sync `file`. A log has one sync at a time.
    pub(crate) fn sync(&mut self, file: Arc<File>) {
        assert!(!self.is_busy(), "two syncs of one log");
        self.began = Some(Instant::now());
        self.requests
            .send(Request::Own(file))
            .expect("the thread outlives this");
    }

    /// Whether a sync is under way.
    pub(crate) fn is_busy(&self) -> bool {
        self.began.is_some()
    }

    /// Sleeps until the sync under way ends, if it does so within [`LONGEST_WAIT`] of its start.
    pub(crate) fn wait(&mut self) {
        if self.result.is_none()
            && let Some(began) = self.began
            && let Some(left) = LONGEST_WAIT.checked_sub(began.elapsed())
        {
            self.result = self.results.recv_timeout(left).ok();
        }
    }

    /// The end of the sync, once it has come.
    pub(crate) fn poll(&mut self) -> Option<Event> {
        self.began?;
        let result = self.result.take();
        let result = result.or_else(|| self.results.try_recv().ok())?;
        self.began = None;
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
    use std::time::Duration;

    #[test]
    fn a_sync_rings_the_doorbell_and_tells_how_it_ended() {
        let mut poll = Poll::new().unwrap();
        let waker = Waker::new(poll.registry(), Token(0)).unwrap();
        let doorbells: Arc<[Doorbell]> = Arc::new([Doorbell::new(waker)]);
        let mut syncer =
            Syncer::start(mesh::<()>(&doorbells)[0].bell(), &OpenSegment::default()).unwrap();
        // A device cannot be synced.
        let files = [File::open("/dev/null"), tempfile::tempfile()];
        for (file, succeeds) in files.into_iter().zip([false, true]) {
            syncer.sync(file.unwrap().into());
            assert!(syncer.is_busy());
            let mut rung = Events::with_capacity(1);
            poll.poll(&mut rung, Some(Duration::from_mins(1))).unwrap();
            assert!(!rung.is_empty());
            let Some(Event::Disk { task, result }) = syncer.poll() else {
                panic!("the sync has not ended");
            };
            assert_eq!((task, result.is_ok()), (DiskTask::LogSync, succeeds));
            assert!(!syncer.is_busy() && syncer.poll().is_none());
        }
    }

    #[test]
    fn a_failed_sync_for_another_shard_reaches_the_owner() {
        let (mut failures, works) = (Failures::default(), || Ok(()));
        assert!(!failures.sync_for_other(|| Err(io::Error::other("lost pages"))));
        assert!(!failures.sync_for_other(works));
        assert!(failures.sync_for_owner(works).is_err());
        assert!(!failures.sync_for_other(works));
        assert!(failures.sync_for_owner(works).is_ok());
        assert!(failures.sync_for_other(works));
    }
}
