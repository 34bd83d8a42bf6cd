//! Writes to a log by plain system calls, because replies wait for them. The ring would hand a write to a worker thread, which
//! costs more than the copy to the page cache, and may queue it behind a sync.

use kevy_node::log::{DiskAction, DiskOperation, DiskTask};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The segment of one shard's log that was written last. All shards share its descriptor.
#[derive(Debug, Default)]
pub(crate) struct OpenSegment(Mutex<Option<Named>>);

type Named = (Arc<str>, Arc<File>);

impl OpenSegment {
    /// Does `operation` if it is a write to the log, and its file can be opened.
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
        open.as_ref()
            .map(|(_, file)| file.write_all_at(bytes, *offset))
    }

    /// The file of `operation`, if that is a sync of the log and the file is the open one.
    pub(crate) fn to_sync(&self, operation: &DiskOperation) -> Option<Arc<File>> {
        let open = (operation.task == DiskTask::LogSync).then(|| self.lock())?;
        let (name, file) = open.as_ref()?;
        (*name == operation.file).then(|| Arc::clone(file))
    }

    /// Closes it if it has this name.
    pub(crate) fn close(&self, name: &str) {
        self.lock().take_if(|(open, _)| **open == *name);
    }

    pub(crate) fn close_any(&self) {
        self.lock().take();
    }

    fn lock(&self) -> MutexGuard<'_, Option<Named>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
