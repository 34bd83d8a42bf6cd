//! The input of `kevy log`, `restore` and `check`: a data directory, or the *tracks* of a backup. A track is a subdirectory with one
//! snapshot and the log that follows it. Nothing here writes or locks.

use super::Outcome;
use super::time::show;
use crate::transfer::Progress;
use kevy_log::fs::{FileDisk, read_fault, read_open};
use kevy_log::history::{Listing, Timeline};
use kevy_log::{DirectoryFault, Disk, DiskAction, DiskFault, DiskResult, at_once};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

/// The file that marks a directory as a backup, and stores the addresses of its servers.
pub(super) const BACKUP_FILE: &str = "kevy.backup";
/// The name prefix of a backup's subdirectories: `track-<unix ms>-<server>`.
pub(super) const TRACK_PREFIX: &str = "track-";
/// Up to this many files of a data directory are opened up front, so that they stay readable if its server deletes them.
const MOST_HELD_FILES: usize = 512;

pub(crate) fn is_backup(directory: &Path) -> bool {
    directory.join(BACKUP_FILE).exists()
}

/// The names of a backup's `track-*` subdirectories, oldest first.
pub(super) fn tracks(directory: &Path) -> io::Result<Vec<String>> {
    let entries = directory.read_dir()?.collect::<io::Result<Vec<_>>>()?;
    let names = entries
        .iter()
        .filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<_> = names
        .filter(|name| name.starts_with(TRACK_PREFIX))
        .collect();
    names.sort();
    Ok(names)
}

/// The snapshots and log segments of one server, from which its data can be restored.
pub(super) struct Source {
    /// The prefix of this source's positions in `kevy log`: empty for a data directory, or `<subdirectory>:` in a backup.
    pub(super) prefix: String,
    pub(super) listing: Listing,
    pub(super) files: Files,
}

pub(super) struct Files {
    pub(super) path: PathBuf,
    held: BTreeMap<String, File>,
    pub(super) progress: Option<Progress>,
}

impl Source {
    pub(super) fn open_all(directory: &Path) -> Outcome<Vec<Self>> {
        let mut sources = Vec::new();
        if is_backup(directory) {
            for track in tracks(directory)? {
                sources.push(Self::open(&directory.join(&track), format!("{track}:"), 0)?);
            }
        } else {
            sources.push(Self::open(directory, String::new(), MOST_HELD_FILES)?);
        }
        if sources.iter().all(|source| source.listing.names.is_empty()) {
            return Err(format!("{} has no log. Name the data directory of a server with the log on, or that of `kevy backup --follow`", directory.display()).into());
        }
        Ok(sources)
    }

    pub(super) fn open(path: &Path, prefix: String, most_held: usize) -> Outcome<Self> {
        let mut files = Files {
            path: path.into(),
            held: BTreeMap::new(),
            progress: None,
        };
        let mut listing =
            at_once(Listing::read(&mut files)).map_err(|fault| files.describe(&fault))?;
        if path
            .file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with(kevy_log::ASIDE_PREFIX))
        {
            listing.end_with_last_frame();
        }
        let names = listing
            .names
            .iter()
            .take(most_held)
            .map(ToString::to_string);
        files.held = names
            .filter_map(|name| Some((name.clone(), File::open(path.join(name)).ok()?)))
            .collect();
        Ok(Self {
            prefix,
            listing,
            files,
        })
    }

    /// The server in the name of a backup's subdirectory. It is empty for a data directory.
    pub(super) fn server(&self) -> &str {
        self.prefix.splitn(3, '-').nth(2).unwrap_or_default()
    }

    /// The earliest time that the source covers, and the time up to which it is known to be complete.
    pub(super) fn bounds(&mut self) -> (u64, u64) {
        at_once(self.listing.bounds(&mut self.files))
    }

    pub(super) fn warn_of_faults(&self, timeline: &Timeline) {
        for fault in timeline.faults.iter().chain(&timeline.torn_tail) {
            eprintln!("kevy: warning: {}", self.files.describe(fault));
        }
    }
}

impl Files {
    pub(super) fn describe(&self, fault: &DirectoryFault) -> String {
        // Reword the error, because its usual advice is meant for a server that cannot start.
        let what = if let DirectoryFault::Missing(name) = fault {
            format!("{name} is missing")
        } else {
            fault.to_string()
        };
        format!("{}: {what}", self.path.display())
    }
}

impl Disk for Files {
    async fn perform(&mut self, file: &str, action: DiskAction) -> DiskResult {
        let DiskAction::Read { offset, length } = action else {
            unreachable!("a source is only read");
        };
        let bytes = if let Some(held) = self.held.get(file) {
            read_open(held, file, offset, length).map_err(read_fault)?
        } else {
            FileDisk::new(&self.path).act(file, action)?
        };
        self.progress
            .iter_mut()
            .for_each(|progress| progress.advance(bytes.len() as u64, 0));
        Ok(bytes)
    }

    async fn list(&mut self) -> Result<Vec<String>, DiskFault> {
        FileDisk::new(&self.path).list().await
    }
}

/// Formats time ranges, merging those that overlap.
pub(super) fn show_ranges(mut ranges: Vec<(u64, u64)>) -> String {
    ranges.sort_unstable();
    ranges.dedup_by(|later, earlier| {
        let overlaps = later.0 <= earlier.1;
        if overlaps {
            earlier.1 = earlier.1.max(later.1);
        }
        overlaps
    });
    let texts: Vec<_> = ranges
        .iter()
        .map(|(from, to)| format!("{} to {}", show(*from), show(*to)))
        .collect();
    if texts.is_empty() {
        "nothing".into()
    } else {
        texts.join(", and ")
    }
}
