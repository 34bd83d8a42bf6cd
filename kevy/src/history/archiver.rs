//! The threads that delete and compress the old log files kept for `kevy restore`. Compression runs at idle
//! priority, so deletion has its own thread.

use super::compress::compress;
use super::{priority, time};
use kevy_log::at_once;
use kevy_log::fs::FileDisk;
use kevy_log::history::{Archive, Name};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, sync_channel};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

/// The interval between checks of file ages and free disk space.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The most threads that compress. Together they are about as fast as a disk.
const MOST_THREADS: usize = 4;
/// The delay before compression continues after a failure.
const RETRY_AFTER: Duration = Duration::from_mins(1);

/// Trims and compresses the retained log files in the background, until it is dropped.
pub(crate) struct Archiver {
    work: Arc<Work>,
    thread: Option<JoinHandle<()>>,
}

struct Work {
    directory: PathBuf,
    archive: Arc<Archive>,
    is_stopped: AtomicBool,
    is_compressing: AtomicBool,
}

impl Archiver {
    pub(crate) fn start(directory: &Path) -> io::Result<Self> {
        let (wake, woken) = sync_channel(1);
        let archive = Arc::new(Archive::new(move || _ = wake.try_send(())));
        let work = Arc::new(Work {
            directory: directory.into(),
            archive,
            is_stopped: AtomicBool::default(),
            is_compressing: AtomicBool::default(),
        });
        let shared = Arc::clone(&work);
        let thread = Some(
            Builder::new()
                .name("history".into())
                .spawn(move || shared.run(&woken))?,
        );
        Ok(Self { work, thread })
    }

    pub(crate) fn archive(&self) -> Arc<Archive> {
        Arc::clone(&self.work.archive)
    }
}

impl Drop for Archiver {
    /// Joins only the trimming thread. The compression threads have idle priority, and may not be scheduled for a long time.
    fn drop(&mut self) {
        self.work.is_stopped.store(true, SeqCst);
        self.work.archive.wake();
        _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Work {
    fn run(self: &Arc<Self>, woken: &Receiver<()>) {
        let (mut disk, mut warns_from) = (FileDisk::new(&self.directory), Instant::now());
        let size_of = |name: &str| {
            self.directory
                .join(name)
                .metadata()
                .map_or(0, |file| file.len())
        };
        while !self.is_stopped.load(SeqCst) {
            let space = rustix::fs::statvfs(&self.directory)
                .ok()
                .filter(|space| space.f_blocks > 0);
            let free_bytes = space.map_or(u64::MAX, |space| {
                space.f_bavail.saturating_mul(space.f_frsize)
            });
            let trimmed = at_once(
                self.archive
                    .trim(&mut disk, size_of, free_bytes, time::now()),
            );
            let is_idle = trimmed.is_ok() && self.archive.summary().bytes == 0;
            match trimmed {
                Ok(segments) => self.begin_compressing(segments),
                Err(fault) if warns_from <= Instant::now() => {
                    warns_from = Instant::now() + RETRY_AFTER;
                    tracing::warn!("Cannot trim the history: {fault}");
                }
                Err(_) => {}
            }
            _ = woken.recv_timeout(if is_idle { Duration::MAX } else { LOOK_EVERY });
        }
    }

    fn begin_compressing(self: &Arc<Self>, segments: Vec<Name>) {
        if segments.is_empty() || self.is_compressing.swap(true, SeqCst) {
            return;
        }
        let work = Arc::clone(self);
        if Builder::new()
            .name("compress".into())
            .spawn(move || work.compress_all(&segments))
            .is_err()
        {
            self.is_compressing.store(false, SeqCst);
        }
    }

    /// Compresses segments on several threads, newest first, because those will be retained longest.
    fn compress_all(&self, segments: &[Name]) {
        priority::run_only_when_idle();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let taken = AtomicUsize::new(0);
        let work = || {
            self.compress_each(std::iter::from_fn(|| {
                segments.iter().nth_back(taken.fetch_add(1, SeqCst))
            }));
        };
        std::thread::scope(|scope| {
            // A new thread inherits the scheduling class. If it cannot start, the others do its share.
            for _ in 1..cores.min(segments.len()).min(MOST_THREADS) {
                _ = Builder::new()
                    .name("compress".into())
                    .spawn_scoped(scope, work);
            }
            work();
        });
        self.is_compressing.store(false, SeqCst);
        self.archive.wake();
    }

    fn compress_each<'a>(&self, segments: impl Iterator<Item = &'a Name>) {
        for name in segments.take_while(|_| !self.is_stopped.load(SeqCst)) {
            match compress(&self.directory, *name, || !self.is_stopped.load(SeqCst)) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    tracing::warn!(
                        "Cannot compress {name}: {error}. Check the disk and its free space"
                    );
                    std::thread::sleep(RETRY_AFTER);
                }
                Ok(()) | Err(_) => {}
            }
        }
    }
}
