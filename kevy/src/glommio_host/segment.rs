//! Writes to the log with blocking system calls, because replies wait for these writes. `io_uring` would hand a write to a worker thread,
//! which costs more than the copy to the page cache, and may queue it after an fsync.

use super::syncer::SyncThread;
use bytes::Bytes;
use kevy_log::{DiskAction, DiskFault, DiskOperation, DiskResult, DiskTask};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A shard leaves a longer write to another thread, and serves its clients meanwhile.
const SHORT_WRITE_BYTES: usize = 1024 * 1024;

/// The segments of the log that were written last. All shards share their descriptors.
#[derive(Debug, Default)]
pub(crate) struct OpenSegment {
    /// The newest segment comes first. The one before it is still synced after the first write to the newest.
    open: Mutex<[Option<Named>; 2]>,
    pub(super) sync_thread: SyncThread,
}

type Named = (Arc<str>, Arc<File>);

impl OpenSegment {
    /// As [`OpenSegment::write`], unless the write would hold up a shard.
    pub(crate) fn write_if_short(
        &self,
        directory: &Path,
        operation: &DiskOperation,
    ) -> Option<DiskResult> {
        let is_long = matches!(&operation.action, DiskAction::Write { bytes, .. } if bytes.len() > SHORT_WRITE_BYTES);
        (!is_long).then(|| self.write(directory, operation))?
    }

    /// Performs `operation` synchronously if it is a log write. Returns `None` for other operations, or if the file cannot be opened.
    pub(crate) fn write(&self, directory: &Path, operation: &DiskOperation) -> Option<DiskResult> {
        let (DiskTask::LogWrite, DiskAction::Write { offset, bytes }) =
            (operation.task, &operation.action)
        else {
            return None;
        };
        // The write runs without the lock, which another shard may need to start a sync.
        let file = self.find(&operation.file).or_else(|| {
            let path = directory.join(&*operation.file);
            let file = Arc::new(File::options().write(true).open(path).ok()?);
            let mut open = self.lock();
            open[1] = open[0].replace((Arc::clone(&operation.file), Arc::clone(&file)));
            Some(file)
        })?;
        let written = file.write_all_at(bytes, *offset);
        Some(written.map(|()| Bytes::new()).map_err(DiskFault::from))
    }

    /// Returns the segment's file if `operation` is a log sync of an open one.
    pub(crate) fn to_sync(&self, operation: &DiskOperation) -> Option<Arc<File>> {
        (operation.task == DiskTask::LogSync).then(|| self.find(&operation.file))?
    }

    fn find(&self, name: &str) -> Option<Arc<File>> {
        let open = self.lock();
        let (_, file) = open.iter().flatten().find(|(open, _)| **open == *name)?;
        Some(Arc::clone(file))
    }

    /// Closes the open segment that has this name, if there is one.
    pub(crate) fn close(&self, name: &str) {
        for open in &mut *self.lock() {
            open.take_if(|(open, _)| **open == *name);
        }
    }

    pub(crate) fn close_any(&self) {
        *self.lock() = [None, None];
    }

    fn lock(&self) -> MutexGuard<'_, [Option<Named>; 2]> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
