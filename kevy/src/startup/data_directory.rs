//! Locks the data directory for one process. The kernel releases the lock when the process exits or crashes.

use super::StartError;
use kevy_log::fs::{DirectoryLock, LockFault};
use std::io;
use std::path::Path;

/// Makes `directory` if need be and locks it.
///
/// # Errors
/// [`StartError::DirectoryLocked`] if another process has it, [`StartError::Directory`] if the system refuses.
pub(crate) fn lock(directory: &Path) -> Result<DirectoryLock, StartError> {
    let path = directory.to_owned();
    DirectoryLock::take(directory).map_err(|fault| match fault {
        LockFault::Taken(pid) => StartError::DirectoryLocked { path, pid },
        LockFault::Io(error) => StartError::Directory { path, error },
    })
}

pub(crate) fn file_names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = directory.read_dir()?;
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_owner_at_a_time() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("new/data");
        let lock_held = lock(&directory).unwrap();
        let refused = lock(&directory).unwrap_err().to_string();
        let pid = std::process::id();
        assert!(
            refused.ends_with(&format!(
                "is used by another kevy (pid {pid}); stop it, or use another directory"
            )),
            "{refused}"
        );
        drop(lock_held);
        lock(&directory).unwrap();
    }
}
