//! Copies one server's log into *tracks*. A track is a backup subdirectory with one snapshot and the log segments that follow it.

use super::report;
use crate::history::compress::compress;
use crate::history::remote::Remote;
use crate::history::source::{Source, TRACK_PREFIX, tracks};
use crate::history::{Outcome, time};
use kevy_log::at_once;
use kevy_log::fs::{FileDisk, create_private_directory, sync_directory};
use kevy_log::history::{Followed, Form, Head, Listing, Track};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The temporary name of a backup subdirectory (*track*) until its snapshot is complete, and again while it is being deleted.
const UNFINISHED: &str = "unfinished.tmp";
/// `(divisor, maximum in ms)`: once a backup subdirectory is older than `min(--keep / divisor, maximum)`, a new one is started at the
/// server's next snapshot. That lets old data expire, since subdirectories can only be deleted whole.
const TRACK_AGE: (u64, u64) = (4, 6 * 3600 * 1000);

pub(super) struct Copier {
    directory: PathBuf,
    /// The server's name, sanitized for use in directory names.
    server: String,
    remote: Remote,
    /// The name and the state of the backup subdirectory that is being appended to.
    track: Option<(String, Track)>,
    /// The log segments with a number below this have been compressed.
    compressed: u64,
}

/// Parses the name of a backup subdirectory into its creation time and its server.
fn parse_name(name: &str) -> Option<(u64, &str)> {
    let (time, server) = name.strip_prefix(TRACK_PREFIX)?.split_once('-')?;
    Some((time.parse().ok()?, server))
}

impl Copier {
    pub(super) fn new(directory: &Path, server: &str, remote: Remote) -> Outcome<Self> {
        let server = server.replace(
            |letter: char| !(letter.is_ascii_alphanumeric() || "._".contains(letter)),
            "-",
        );
        let newest = tracks(directory)?
            .into_iter()
            .rfind(|name| parse_name(name).is_some_and(|(_, origin)| origin == server));
        let track = newest.and_then(|name| {
            let resumed = at_once(Track::resume(&mut FileDisk::new(&directory.join(&name))));
            Some((
                name.clone(),
                resumed
                    .inspect_err(|fault| {
                        report(&format!("warning: cannot continue {name}: {fault}"));
                    })
                    .ok()??,
            ))
        });
        Ok(Self {
            directory: directory.into(),
            server,
            remote,
            track,
            compressed: 0,
        })
    }

    pub(super) fn catch_up(&mut self, keep_ms: u64) -> Outcome<()> {
        let head = self.remote.head()?;
        let Some((name, track)) = &mut self.track else {
            self.begin_track(head, head.oldest_snapshot)?;
            return self.catch_up(keep_ms);
        };
        let path = self.directory.join(&*name);
        let is_old = parse_name(name).is_some_and(|(since, _)| {
            time::now().abs_diff(since) > (keep_ms / TRACK_AGE.0).min(TRACK_AGE.1)
        });
        let next = match at_once(track.follow(&mut FileDisk::new(&path), &mut self.remote, head))? {
            Followed::CaughtUp => {
                Some(head.snapshot).filter(|newest| is_old && *newest > track.snapshot())
            }
            Followed::Ended(snapshot) => {
                report(&format!(
                    "warning: the server's log does not continue {name}. Its log was switched off and on, its data was replaced by a full sync, a restore or a repair, \
                     or the next segment is damaged or has left its history. The backup goes on from a snapshot, and lacks the states in between"
                ));
                Some(snapshot)
            }
        };
        let growing = track.last_segment().number;
        if let Some(snapshot) = next {
            self.begin_track(head, snapshot)?;
            compress_before(&path, u64::MAX)?;
        } else if std::mem::replace(&mut self.compressed, growing) != growing {
            compress_before(&path, growing)?;
        }
        Ok(())
    }

    fn begin_track(&mut self, head: Head, snapshot: u64) -> Outcome<()> {
        let unfinished = clear_unfinished(&self.directory)?;
        create_private_directory(&unfinished)?;
        let track = match at_once(Track::begin(
            &mut FileDisk::new(&unfinished),
            &mut self.remote,
            head.generation,
            snapshot,
        )) {
            // Copying an older snapshot failed although the server still answers. The file may be damaged, since the server does not
            // verify old snapshots in the background, so retry with the newest.
            Err(_) if snapshot != head.snapshot && self.remote.head().is_ok() => {
                return self.begin_track(head, head.snapshot);
            }
            begun => begun?,
        };
        // The new directory's name must sort after the previous one, even if the clock went back.
        let last = tracks(&self.directory)?
            .iter()
            .filter_map(|name| Some(parse_name(name)?.0))
            .max()
            .unwrap_or(0);
        let name = format!(
            "{TRACK_PREFIX}{:013}-{}",
            time::now().max(last.saturating_add(1)),
            self.server
        );
        fs::rename(unfinished, self.directory.join(&name))?;
        sync_directory(&self.directory)?;
        report(&format!("began {name}"));
        (self.track, self.compressed) = (Some((name, track)), 0);
        Ok(())
    }
}

fn compress_before(track: &Path, number: u64) -> Outcome<()> {
    let names = at_once(Listing::read(&mut FileDisk::new(track)))?.names;
    let mut complete = names
        .into_iter()
        .filter(|name| name.form == Form::Live && name.number < number);
    Ok(complete.try_for_each(|name| compress(track, name, || true))?)
}

/// Deletes any leftover temporary directory, and returns its path for reuse.
fn clear_unfinished(directory: &Path) -> io::Result<PathBuf> {
    match fs::remove_dir_all(directory.join(UNFINISHED)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(directory.join(UNFINISHED)),
    }
}

/// Deletes the backup subdirectories that end more than `keep_ms` before the newest does. Measuring from the newest data means that
/// nothing expires while copying is stalled, and that one wrong clock cannot cause a deletion.
pub(super) fn remove_expired(directory: &Path, keep_ms: u64) -> Outcome<()> {
    let end_of = |name: String| {
        Ok((
            Source::open(&directory.join(&name), String::new())?
                .bounds()
                .1,
            name,
        ))
    };
    let ends = tracks(directory)?
        .into_iter()
        .map(end_of)
        .collect::<Outcome<Vec<_>>>()?;
    let newest = ends
        .iter()
        .map(|(end, _)| *end)
        .max()
        .unwrap_or(0)
        .min(time::now());
    for (end, name) in ends {
        let begun = parse_name(&name).map_or(u64::MAX, |(time, _)| time);
        if end.max(begun) < newest.saturating_sub(keep_ms) {
            fs::rename(directory.join(&name), clear_unfinished(directory)?)?;
            clear_unfinished(directory)?;
            report(&format!("removed {name}, which is older than --keep"));
        }
    }
    Ok(())
}
