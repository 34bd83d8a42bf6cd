//! File I/O for systems on which glommio cannot run. Each shard has a helper thread that performs its operations in order.

use super::mesh::Bell;
use super::segment::OpenSegment;
use super::syncer::leave_core_of_shard;
use super::uncached;
use bytes::Bytes;
use kevy_log::fs::FileDisk;
use kevy_node::host::Event;
use kevy_node::log::{DiskAction, DiskFault, DiskOperation};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// A shard's handle to its disk thread, which exits when this is dropped. The queues are bounded because each
/// `DiskTask` has at most one operation in flight.
#[derive(Debug)]
pub(super) struct DiskThread {
    directory: PathBuf,
    segment: Arc<OpenSegment>,
    requests: Sender<Request>,
    ends: (Sender<Event>, Receiver<Event>),
    under_way: usize,
}

#[derive(Debug)]
enum Request {
    Perform(DiskOperation),
    PerformUncached(DiskOperation),
    CloseFiles,
}

impl DiskThread {
    /// Starts the thread. It wakes the shard through `bell` after each operation.
    pub(super) fn start(
        directory: &Path,
        segment: Arc<OpenSegment>,
        bell: Bell,
    ) -> io::Result<Self> {
        let ((requests, requested), ends) = (channel(), channel());
        let (path, done) = (directory.to_owned(), ends.0.clone());
        let work = move || {
            leave_core_of_shard();
            let mut disk = FileDisk::new(&path);
            for request in requested {
                let (task, result) = match request {
                    Request::Perform(of) => (of.task, disk.act(&of.file, of.action)),
                    Request::PerformUncached(of) => {
                        (of.task, uncached::perform(&path, &of.file, of.action))
                    }
                    Request::CloseFiles => {
                        disk = FileDisk::new(&path);
                        continue;
                    }
                };
                if done.send(Event::Disk { task, result }).is_ok() {
                    bell.ring();
                }
            }
        };
        std::thread::Builder::new()
            .name("disk".into())
            .spawn(work)?;
        Ok(Self {
            directory: directory.to_owned(),
            segment,
            requests,
            ends,
            under_way: 0,
        })
    }

    /// Starts an operation. [`DiskThread::collect`] delivers its result.
    pub(super) fn begin(&mut self, operation: DiskOperation) {
        self.under_way += 1;
        if let Some(written) = self.segment.write(&self.directory, &operation) {
            let result = written.map(|()| Bytes::new()).map_err(DiskFault::from);
            let task = operation.task;
            return (self.ends.0.send(Event::Disk { task, result })).expect("this has both ends");
        }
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
        self.send(Request::Perform(operation));
    }

    /// Starts an operation that bypasses the page cache, for the background checksum scrub.
    pub(super) fn begin_uncached(&mut self, operation: DiskOperation) {
        self.under_way += 1;
        self.send(Request::PerformUncached(operation));
    }

    /// Closes all cached file handles.
    pub(super) fn close_all(&self) {
        self.segment.close_any();
        self.send(Request::CloseFiles);
    }

    pub(super) fn is_busy(&self) -> bool {
        self.under_way > 0
    }

    /// Appends the results of completed operations to `events`.
    pub(super) fn collect(&mut self, events: &mut Vec<Event>) {
        while self.is_busy()
            && let Ok(end) = self.ends.1.try_recv()
        {
            self.under_way -= 1;
            events.push(end);
        }
    }

    fn send(&self, request: Request) {
        self.requests
            .send(request)
            .expect("the thread outlives this");
    }
}
