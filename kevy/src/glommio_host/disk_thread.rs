//! File I/O on helper threads: bulk writes, and all other operations on systems where glommio cannot run.
//!
//! Each kind of operation has a thread of its own, so that a vote does not queue behind the sync of a snapshot.

use super::mesh::Bell;
use super::segment::OpenSegment;
use super::syncer::leave_core_of_shard;
use super::{page_cache, uncached};
use kevy_log::fs::FileDisk;
use kevy_log::{DiskAction, DiskOperation, DiskResult, DiskTask, TEMPORARY_SUFFIX};
use kevy_node::host::Event;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// How often a thread without work closes the files that it no longer needs. Another thread may have removed one, which frees its space
/// only then.
const OPEN_FOR: Duration = Duration::from_secs(1);

/// A shard's handle to its disk threads, which start on demand and exit when this is dropped. The queues are bounded because each
/// `DiskTask` has at most one operation in flight.
pub(super) struct DiskThreads {
    directory: PathBuf,
    segment: Arc<OpenSegment>,
    bell: Bell,
    by_task: BTreeMap<DiskTask, Sender<Request>>,
    ends: (Sender<Event>, Receiver<Event>),
    under_way: usize,
    /// The result of a log write that the shard has performed itself.
    written: Option<Event>,
}

#[derive(Debug)]
enum Request {
    Perform(DiskOperation),
    PerformUncached(DiskOperation),
}

/// Whether `operation` writes or syncs a large file that is not read back: a snapshot, or an RDB file that is being saved.
pub(super) fn is_bulk(operation: &DiskOperation) -> bool {
    matches!(
        operation.action,
        DiskAction::Write { .. } | DiskAction::Sync
    ) && (operation.task == DiskTask::Snapshot || operation.file.ends_with(TEMPORARY_SUFFIX))
}

impl DiskThreads {
    /// The threads wake the shard through `bell` after each operation.
    pub(super) fn new(directory: &Path, segment: Arc<OpenSegment>, bell: Bell) -> Self {
        Self {
            directory: directory.to_owned(),
            segment,
            bell,
            by_task: BTreeMap::new(),
            ends: channel(),
            under_way: 0,
            written: None,
        }
    }

    /// Performs `operation` at once if it is a short write to the log, and otherwise returns it.
    pub(super) fn write_short(&mut self, operation: DiskOperation) -> Option<DiskOperation> {
        let Some(result) = self.segment.write_if_short(&self.directory, &operation) else {
            return Some(operation);
        };
        let task = operation.task;
        self.written = Some(Event::Disk { task, result });
        None
    }

    /// Starts an operation. [`DiskThreads::collect`] delivers its result.
    pub(super) fn begin(&mut self, operation: DiskOperation) {
        // A rename or removal changes which file a name refers to, so close the cached handle of the log segment if it has either
        // name.
        if let DiskAction::Rename { to } = &operation.action {
            self.segment.close(to);
        }
        if matches!(
            operation.action,
            DiskAction::Remove | DiskAction::Rename { .. }
        ) {
            self.segment.close(&operation.file);
        }
        self.send(operation.task, Request::Perform(operation));
    }

    /// Starts an operation that bypasses the page cache, for the background checksum scrub.
    pub(super) fn begin_uncached(&mut self, operation: DiskOperation) {
        self.send(operation.task, Request::PerformUncached(operation));
    }

    /// Closes all cached file handles, by ending the threads once they have finished their work.
    pub(super) fn close_all(&mut self) {
        self.segment.close_any();
        self.by_task.clear();
    }

    pub(super) fn is_busy(&self) -> bool {
        self.under_way > 0
    }

    /// Appends the results of completed operations to `events`.
    #[inline]
    pub(super) fn collect(&mut self, events: &mut Vec<Event>) {
        events.extend(self.written.take());
        while self.is_busy()
            && let Ok(end) = self.ends.1.try_recv()
        {
            self.under_way -= 1;
            events.push(end);
        }
    }

    fn send(&mut self, task: DiskTask, request: Request) {
        self.under_way += 1;
        match self.thread_of(task) {
            Ok(requests) => requests.send(request).expect("the thread outlives this"),
            Err(error) => {
                let result = Err(error.into());
                (self.ends.0.send(Event::Disk { task, result })).expect("this has both ends");
            }
        }
    }

    fn thread_of(&mut self, task: DiskTask) -> io::Result<&mut Sender<Request>> {
        let vacant = match self.by_task.entry(task) {
            Entry::Occupied(thread) => return Ok(thread.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };
        let (requests, requested) = channel();
        let worker = Worker {
            disk: FileDisk::new(&self.directory),
            directory: self.directory.clone(),
            segment: Arc::clone(&self.segment),
        };
        let (done, bell) = (self.ends.0.clone(), self.bell.clone());
        let work = move || worker.run(&requested, &done, &bell);
        std::thread::Builder::new()
            .name("disk".into())
            .spawn(work)?;
        Ok(vacant.insert(requests))
    }
}

/// The state of one thread.
struct Worker {
    disk: FileDisk,
    directory: PathBuf,
    segment: Arc<OpenSegment>,
}

impl Worker {
    fn run(mut self, requested: &Receiver<Request>, done: &Sender<Event>, bell: &Bell) {
        leave_core_of_shard();
        loop {
            let timeout = self.disk.open_file().map_or(Duration::MAX, |_| OPEN_FOR);
            let (task, result) = match requested.recv_timeout(timeout) {
                Ok(Request::Perform(of)) => (of.task, self.perform(of)),
                Ok(Request::PerformUncached(of)) => (
                    of.task,
                    uncached::perform(&self.directory, &of.file, of.action),
                ),
                Err(RecvTimeoutError::Timeout) => {
                    self.disk.close();
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => return,
            };
            if done.send(Event::Disk { task, result }).is_ok() {
                bell.ring();
            }
        }
    }

    fn perform(&mut self, operation: DiskOperation) -> DiskResult {
        if let Some(result) = self.segment.write(&self.directory, &operation) {
            return result;
        }
        let is_bulk = is_bulk(&operation);
        let written = if let DiskAction::Write { offset, bytes } = &operation.action {
            Some((*offset, offset + bytes.len() as u64))
        } else {
            None
        };
        // A new file may have the name of the one that is still open, which another thread has renamed or removed.
        if let Some((0, _)) = written {
            self.disk.close();
        }
        let result = self.disk.act(&operation.file, operation.action);
        let step = |offset: u64| offset / page_cache::KEPT_BYTES;
        match (self.disk.open_file().filter(|_| is_bulk), written) {
            // Writing back as the file grows also keeps its final sync short, which would hold up the log's.
            (Some(file), Some((start, end))) if step(start) != step(end) => {
                page_cache::release_before(file, end);
            }
            (Some(file), None) => {
                page_cache::release(file);
                self.disk.close();
            }
            (Some(_) | None, _) => {}
        }
        result
    }
}
