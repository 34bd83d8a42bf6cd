//! The target directory of an import. A marker file exists during the import, so that the leftovers of a crash can be recognized.

use crate::startup::StartError;
use crate::transfer::TransferError;
use kevy_log::fs::{LOCK_FILE, create_private};
use kevy_log::{LAYOUT_FILE, TEMPORARY_SUFFIX, is_shard_file};
use kevy_node::durability::UNFINISHED_FILE as MARKER_FILE;
use std::fs;
use std::io;
use std::path::Path;

/// The files that may exist in a new volume, or in a directory that no server has written to.
const HARMLESS: [&str; 2] = [LOCK_FILE, "lost+found"];

/// What a directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contents {
    /// No kevy data files.
    NoData,
    /// The leftovers of an interrupted import.
    Interrupted,
    /// Log or snapshot files, but no `kevy.layout`.
    Orphans,
    /// A data directory.
    Data,
}

impl Contents {
    pub(super) fn of(directory: &Path) -> Result<Self, StartError> {
        let names = names(directory).map_err(fault(directory))?;
        let has = |wanted: &str| names.iter().any(|name| name == wanted);
        Ok(if has(LAYOUT_FILE) {
            Self::Data
        } else if has(MARKER_FILE) {
            Self::Interrupted
        } else if names.iter().any(|name| is_shard_file(name)) {
            Self::Orphans
        } else {
            Self::NoData
        })
    }
}

/// Refuses a directory that holds kevy's data, or other files unless `source` is among them.
pub(crate) fn refuse_used(directory: &Path, source: &Path) -> Result<(), TransferError> {
    let is_free = match Contents::of(directory)? {
        Contents::Interrupted => true,
        Contents::Orphans | Contents::Data => false,
        Contents::NoData => {
            let names = names(directory).map_err(fault(directory))?;
            let holds_source = match (source.canonicalize(), directory.canonicalize()) {
                (Ok(source), Ok(directory)) => source.parent() == Some(&directory),
                _ => false,
            };
            holds_source || names.iter().all(|name| HARMLESS.contains(&name.as_str()))
        }
    };
    if is_free {
        Ok(())
    } else {
        Err(TransferError::DirectoryUsed(directory.to_owned()))
    }
}

/// Runs `write` to fill `directory`, which must be locked and hold no kevy data. If it fails, its files are removed.
pub(super) fn make<T>(
    directory: &Path,
    write: impl FnOnce() -> Result<T, TransferError>,
) -> Result<T, TransferError> {
    create_private(&directory.join(MARKER_FILE))
        .and_then(|marker| marker.sync_all())
        .and_then(|()| remove_data(directory))
        .map_err(fault(directory))?;
    let made = write();
    // After a failed import, remove its files. If that fails too, keep the marker file, which identifies them as an unfinished
    // import.
    if made.is_ok() || remove_data(directory).is_ok() {
        remove_marker(directory);
    }
    made
}

/// Removes the marker of an unfinished import. A failure is harmless, because the marker is ignored once `kevy.layout` exists.
pub(super) fn remove_marker(directory: &Path) {
    let _ = fs::remove_file(directory.join(MARKER_FILE));
}

/// Removes what an import has written, durably.
fn remove_data(directory: &Path) -> io::Result<()> {
    let mut names = names(directory)?;
    // Remove `kevy.layout` first, so that a partly removed directory is not mistaken for valid data.
    names.sort_by_key(|name| name != LAYOUT_FILE);
    for name in names {
        let is_layout = name.strip_suffix(TEMPORARY_SUFFIX).unwrap_or(&name) == LAYOUT_FILE;
        if is_layout || is_shard_file(&name) {
            fs::remove_file(directory.join(name))?;
        }
    }
    kevy_log::fs::sync_directory(directory)
}

/// The file names in `directory`, or none if it does not exist.
fn names(directory: &Path) -> io::Result<Vec<String>> {
    if !directory.exists() {
        return Ok(Vec::new());
    }
    let entries = directory.read_dir()?;
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

fn fault(directory: &Path) -> impl Fn(io::Error) -> StartError {
    move |error| StartError::Directory {
        path: directory.to_owned(),
        error,
    }
}
