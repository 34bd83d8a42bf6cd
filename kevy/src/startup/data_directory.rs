//! The data directory belongs to one process: a lock that the kernel lets go of when the process dies, however it dies. Its owner can
//! set the data aside.

use super::StartError;
use kevy_log::fs::{DirectoryLock, LockFault};
use kevy_log::{CHECKPOINT_FILE, LAYOUT_FILE, is_shard_file};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Begins the names of the directories that [`set_aside`] makes.
pub(crate) const ASIDE_PREFIX: &str = "kevy.replaced.";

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

/// Moves the files `first`, and then the log, into a new directory within the locked one. Returns that, unless there was nothing to move.
pub(crate) fn set_aside(directory: &Path, first: &[&str]) -> io::Result<Option<PathBuf>> {
    let mut steps = [const { Vec::new() }; 3];
    for name in file_names(directory)? {
        // The layout last: until then a crash leaves a log that is known to lack files.
        let step = match &*name {
            LAYOUT_FILE => 2,
            name if name == CHECKPOINT_FILE || is_shard_file(name) => 1,
            name if first.contains(&name) => 0,
            _ => continue,
        };
        steps[step].push(name);
    }
    if steps.iter().all(Vec::is_empty) {
        return Ok(None);
    }
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let aside = directory.join(format!("{ASIDE_PREFIX}{}", since.as_millis()));
    fs::create_dir(&aside)?;
    for names in steps {
        for name in names {
            fs::rename(directory.join(&name), aside.join(name))?;
        }
        File::open(&aside)?.sync_all()?;
        File::open(directory)?.sync_all()?;
    }
    Ok(Some(aside))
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
                "is used by another kevy (pid {pid}); stop it, or give another --dir"
            )),
            "{refused}"
        );
        drop(lock_held);
        lock(&directory).unwrap();
    }
}
