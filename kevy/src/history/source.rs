//! The input of `kevy log`, `restore` and `check`: a data directory, or the *tracks* of a backup. A track is a subdirectory with one
//! snapshot and the log that follows it. Nothing here writes or locks.

use super::Outcome;
use super::time::show;
use crate::transfer::Progress;
use kevy_log::fs::{FileDisk, read_fault, read_open};
use kevy_log::history::{Form, Listing, Name, Timeline, verify_snapshots};
use kevy_log::{DirectoryFault, Disk, DiskAction, DiskFault, DiskResult, LoadReason, at_once};
use kevy_proto::log::{FrameFault, SEGMENT_HEADER_BYTES, SegmentFault};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The file that marks a directory as a backup, and stores the addresses of its servers.
pub(super) const BACKUP_FILE: &str = "kevy.backup";
/// The name prefix of a backup's subdirectories: `track-<unix ms>-<server>`.
pub(super) const TRACK_PREFIX: &str = "track-";
/// The snapshots and up to this many segments of a data directory are opened up front, so that they stay readable if its server deletes
/// them.
const MOST_HELD_SEGMENTS: usize = 512;
/// How often a data directory is listed at most, while its server renames and deletes the listed files.
const MOST_LISTINGS: usize = 100;

pub(crate) fn is_backup(directory: &Path) -> bool {
    // An unfinished copy may lack the file.
    directory.join(BACKUP_FILE).exists() || tracks(directory).is_ok_and(|tracks| !tracks.is_empty())
}

/// The names of a backup's `track-*` subdirectories, oldest first.
pub(super) fn tracks(directory: &Path) -> io::Result<Vec<String>> {
    let entries = directory.read_dir()?.collect::<io::Result<Vec<_>>>()?;
    let names = entries
        .iter()
        .filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<_> = names
        .filter(|name| name.starts_with(TRACK_PREFIX) && !name.contains(char::is_control))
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
                sources.push(Self::open(&directory.join(&track), format!("{track}:"))?);
            }
        } else {
            sources.push(Self::hold(directory)?);
        }
        for source in &mut sources {
            at_once(source.listing.ignore_outdated_progress(&mut source.files));
        }
        if sources.iter().all(|source| source.listing.names.is_empty()) {
            return Err(format!("{} has no log. Name the data directory of a server with the log on, or that of `kevy backup --follow`", directory.display()).into());
        }
        Ok(sources)
    }

    /// Opens a directory whose server may be running.
    fn hold(path: &Path) -> Outcome<Self> {
        let mut source = Self::open(path, String::new())?;
        for _ in 0..MOST_LISTINGS {
            let (names, mut segments) = (&source.listing.names, 0);
            let wanted = names.iter().filter(|name| {
                segments += usize::from(name.is_segment);
                !name.is_segment || segments <= MOST_HELD_SEGMENTS
            });
            let open = |name: &Name| {
                Some((
                    name.to_string(),
                    File::open(path.join(name.to_string())).ok()?,
                ))
            };
            let held: Vec<_> = wanted.map(open).collect();
            let numbers = names
                .iter()
                .filter(|name| name.is_segment)
                .map(|name| name.number);
            let is_whole = held.iter().all(Option::is_some)
                && numbers
                    .clone()
                    .zip(numbers.skip(1))
                    .all(|(one, next)| next == one + 1);
            source.files.held = held.into_iter().flatten().collect();
            if is_whole {
                break;
            }
            // A file is really missing only if the listing stays the same.
            let again = Self::open(path, String::new())?;
            if again.listing.names == source.listing.names {
                break;
            }
            source = again;
        }
        Ok(source)
    }

    pub(super) fn open(path: &Path, prefix: String) -> Outcome<Self> {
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

    /// Treats the segments of a backup that are only half copied as not copied yet, with a warning.
    pub(super) fn skip_unfinished_segments(&mut self) {
        let (path, is_backup) = (&self.files.path, !self.prefix.is_empty());
        let is_unfinished = |name: &Name| {
            let file = path.join(name.to_string());
            let is_unfinished =
                is_backup && name.is_segment && is_cut_short(&file, name.form).unwrap_or(false);
            if is_unfinished {
                let shown = file.display().to_string().replace(char::is_control, "?");
                eprintln!("kevy: warning: {shown} lacks its end, and is ignored");
            }
            is_unfinished
        };
        self.listing.names.retain_mut(|name| {
            if !is_unfinished(name) {
                return true;
            }
            // The copy may still have the segment from when it was growing.
            let was_live = std::mem::replace(name, name.with(Form::Live)).form == Form::Live;
            !was_live && path.join(name.to_string()).exists() && !is_unfinished(name)
        });
    }

    /// Drops each server's newest tracks if their snapshots are not completely copied, with a warning.
    pub(super) fn skip_unfinished_tracks(sources: &mut Vec<Self>) -> Outcome<()> {
        let mut whole = Vec::new();
        for at in (0..sources.len()).rev() {
            let source = &mut sources[at];
            let server = source.server().to_owned();
            if source.prefix.is_empty()
                || source.listing.names.is_empty()
                || whole.contains(&server)
            {
                continue;
            }
            let lacks_snapshot = (source.listing.names.first()).is_none_or(|name| name.is_segment)
                || at_once(verify_snapshots(&mut source.files, &source.listing))
                    .iter()
                    .any(is_early_end);
            if lacks_snapshot {
                let track = sources.remove(at).prefix;
                eprintln!(
                    "kevy: warning: {track} its snapshot is missing or lacks its end, so any writes that only this track has are left out"
                );
            } else {
                whole.push(server);
            }
        }
        if sources.iter().all(|source| source.listing.names.is_empty()) {
            return Err("no track has a whole snapshot. Finish the copy".into());
        }
        Ok(())
    }

    pub(super) fn warn_of_faults(&self, timeline: &Timeline) {
        for fault in timeline.faults.iter().chain(&timeline.torn_tail) {
            eprintln!("kevy: warning: {}", self.files.describe(fault));
        }
    }
}

fn is_early_end(fault: &DirectoryFault) -> bool {
    matches!(fault, DirectoryFault::Load(fault) if matches!(
        fault.reason,
        LoadReason::Header(SegmentFault::Short) | LoadReason::Damaged(FrameFault::Short) | LoadReason::Incomplete
    ))
}

/// Whether a segment is too short to be used. Of one that is not compressed, any beginning with a header can be.
fn is_cut_short(path: &Path, form: Form) -> io::Result<bool> {
    let file = File::open(path)?;
    if form != Form::Compressed {
        return Ok(file.metadata()?.len() < SEGMENT_HEADER_BYTES as u64);
    }
    kevy_log::compressed::is_cut_short(|offset, length| {
        let mut bytes = vec![0; length];
        let count = file.read_at(&mut bytes, offset)?;
        bytes.truncate(count);
        Ok(bytes.into())
    })
}

impl Files {
    pub(super) fn describe(&self, fault: &DirectoryFault) -> String {
        // Reword the error, because its usual advice is meant for a server that cannot start.
        let what = if let DirectoryFault::Missing(name) = fault {
            format!("{name} is missing")
        } else {
            fault.to_string()
        };
        format!("{}: {what}", self.path.display()).replace(char::is_control, "?")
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
