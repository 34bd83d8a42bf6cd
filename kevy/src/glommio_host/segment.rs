//! Writes to the log with blocking system calls, because replies wait for these writes. `io_uring` would hand a write to a worker thread,
//! which costs more than the copy to the page cache, and may queue it after an fsync.

use super::syncer::SyncThread;
use kevy_node::log::{DiskAction, DiskOperation, DiskTask};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The segment of the log that was written last. All shards share its descriptor.
#[derive(Debug, Default)]
pub(crate) struct OpenSegment {
    open: Mutex<Option<Named>>,
    pub(super) sync_thread: SyncThread,
}

type Named = (Arc<str>, Arc<File>);

impl OpenSegment {
    /// Performs `operation` synchronously if it is a log write. Returns `None` for other operations, or if the file cannot be opened.
    pub(crate) fn write(
        &self,
        directory: &Path,
        operation: &DiskOperation,
    ) -> Option<io::Result<()>> {
        let (DiskTask::LogWrite, DiskAction::Write { offset, bytes }) =
            (operation.task, &operation.action)
        else {
            return None;
        };
        let mut open = self.lock();
        if open
            .as_ref()
            .is_none_or(|(name, _)| *name != operation.file)
        {
            let file = File::options()
                .write(true)
                .open(directory.join(&*operation.file));
            *open = Some((Arc::clone(&operation.file), file.ok()?.into()));
        }
        // The file is cloned so that the write runs without the lock, which another shard may need to start a sync.
        let file = Arc::clone(&open.as_ref()?.1);
        drop(open);
        Some(file.write_all_at(bytes, *offset))
    }

    /// Returns the open segment's file if `operation` is a log sync of that file.
    pub(crate) fn to_sync(&self, operation: &DiskOperation) -> Option<Arc<File>> {
        let open = (operation.task == DiskTask::LogSync).then(|| self.lock())?;
        let (name, file) = open.as_ref()?;
        (*name == operation.file).then(|| Arc::clone(file))
    }

    /// Closes the open segment if it has this name.
    pub(crate) fn close(&self, name: &str) {
        self.lock().take_if(|(open, _)| **open == *name);
    }

    pub(crate) fn close_any(&self) {
        self.lock().take();
    }

    fn lock(&self) -> MutexGuard<'_, Option<Named>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
