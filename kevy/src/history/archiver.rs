//! The threads that delete the old log files kept for `kevy restore`, and compress closed segments. Compression runs at idle
//! priority, so deletion has its own thread.

use super::compress::{compress, replace, write_copy};
use super::time;
use crate::glommio_host::priority;
use kevy_log::fs::FileDisk;
use kevy_log::history::{Archive, CompressedCopy, Form, Name, Space};
use kevy_log::{TEMPORARY_SUFFIX, at_once};
use std::collections::BTreeSet;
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
/// Under a short `history-seconds`, there are this many checks in that time.
const LOOKS_PER_PERIOD: u32 = 4;
/// The maximum number of threads that compress log segments. Together they are about as fast as a disk.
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
        let mut tried = BTreeSet::new();
        while !self.is_stopped.load(SeqCst) {
            let journals = self.archive.journals();
            let trimmed = at_once(
                self.archive
                    .trim(&mut disk, size_of, self.space(), time::now()),
            );
            let is_busy = self.archive.is_log_busy();
            let summary = self.archive.summary();
            let is_empty =
                (summary.bytes, summary.shortfall, summary.backlog_start) == (0, None, None);
            let is_idle = trimmed.is_ok() && is_empty && !is_busy;
            match trimmed {
                Ok(_) if is_busy => {}
                Ok(segments) => self.begin_compressing(segments, journals, &mut tried),
                Err(fault) if warns_from <= Instant::now() => {
                    warns_from = Instant::now() + RETRY_AFTER;
                    tracing::warn!("Cannot trim the history: {fault}");
                }
                Err(_) => {}
            }
            let period = self.archive.erasure_period().unwrap_or(Duration::MAX);
            let pause = LOOK_EVERY.min(period / LOOKS_PER_PERIOD);
            _ = woken.recv_timeout(if is_idle { Duration::MAX } else { pause });
        }
    }

    fn space(&self) -> Space {
        let volume = rustix::fs::statvfs(&self.directory).ok();
        (volume.filter(|volume| volume.f_blocks > 0)).map_or(Space::UNLIMITED, |volume| {
            // As for `df`, the blocks that are reserved for root are no part of the volume.
            let blocks = volume.f_blocks.saturating_sub(volume.f_bfree) + volume.f_bavail;
            Space {
                free_bytes: volume.f_bavail.saturating_mul(volume.f_frsize),
                total_bytes: blocks.saturating_mul(volume.f_frsize),
            }
        })
    }

    /// Starts compressing log `segments` in the background, unless that is already running. A segment that the log still uses keeps its
    /// file name when compressed, so `tried` records which of those were already handled.
    fn begin_compressing(
        self: &Arc<Self>,
        mut segments: Vec<Name>,
        journals: u64,
        tried: &mut BTreeSet<(u64, Name)>,
    ) {
        if self.is_compressing.load(SeqCst) {
            return;
        }
        let live = segments
            .iter()
            .copied()
            .filter(|name| name.form == Form::Live);
        let earlier = std::mem::replace(tried, live.map(|name| (journals, name)).collect());
        // Only the log writer (journal) can swap in the compressed copy of a segment that is in use. Skip such segments while the data is
        // loading, when there is no writer yet, and if they were already tried.
        segments.retain(|name| {
            name.form != Form::Live || (journals > 0 && !earlier.contains(&(journals, *name)))
        });
        if segments.is_empty() {
            return;
        }
        self.is_compressing.store(true, SeqCst);
        let work = Arc::clone(self);
        if Builder::new()
            .name("compress".into())
            .spawn(move || work.compress_all(&segments, journals))
            .is_err()
        {
            self.is_compressing.store(false, SeqCst);
        }
    }

    /// Compresses log segments on several threads. Of those kept for `kevy restore`, the newest come first, because they will count
    /// against `history-max-size` the longest.
    fn compress_all(&self, segments: &[Name], journals: u64) {
        priority::run_only_when_idle();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let taken = AtomicUsize::new(0);
        let work = || {
            self.compress_each(
                journals,
                std::iter::from_fn(|| segments.iter().nth_back(taken.fetch_add(1, SeqCst))),
            );
        };
        std::thread::scope(|scope| {
            // The new threads inherit this thread's idle priority. If one cannot be spawned, the others do its share of the work.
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

    fn compress_each<'a>(&self, journals: u64, segments: impl Iterator<Item = &'a Name>) {
        for name in segments.take_while(|_| !self.is_stopped.load(SeqCst)) {
            match self.compress_one(*name, journals) {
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

    fn compress_one(&self, segment: Name, journals: u64) -> io::Result<()> {
        /// Makes the name of each temporary file unique. After the shards restart within this process, an older thread may still be
        /// compressing the same segment.
        static COPIES: AtomicUsize = AtomicUsize::new(0);
        let (directory, is_wanted) = (&self.directory, || !self.is_stopped.load(SeqCst));
        if segment.form != Form::Live {
            return compress(directory, segment, is_wanted);
        }
        let file = format!(
            "{segment}.{}.zst{TEMPORARY_SUFFIX}",
            COPIES.fetch_add(1, SeqCst)
        );
        if !write_copy(directory, segment, &file, is_wanted)? {
            return Ok(());
        }
        // If a snapshot has made the segment obsolete meanwhile, the log no longer uses it, so its file can be replaced right here.
        let kept = segment.with(Form::Kept);
        if directory.join(kept.to_string()).exists() && journals == self.archive.journals() {
            return replace(directory, kept, &file);
        }
        self.archive.offer(CompressedCopy {
            segment,
            file,
            journals,
        });
        Ok(())
    }
}
