//! Decides which files the history keeps. It shrinks a snapshot at a time, since a segment is useless without an earlier snapshot.

use super::{Form, Name, Stamp};
use crate::SEGMENT_BYTES;
use std::time::Duration;

/// The [erasure period](Limits::erasure_period) where there is no history.
pub const ERASURE_PERIOD: Duration = Duration::from_hours(1);

/// Unless its size is configured, the history takes at most this part of the space that is free without it.
const PART_OF_FREE_SPACE: u64 = 4;
/// Unless its size is configured, the history leaves this part of the volume free.
const FREE_PART_OF_VOLUME: u64 = 5;
/// The maximum number of files in the history. Every startup and snapshot begins a segment, so files can be tiny.
pub(super) const MOST_FILES: usize = 10_000;
/// Old snapshots that can be rebuilt from the log are thinned out, so that about this many remain within each limit.
const STEPS: u64 = 4;

/// The retention limits of the history for point-in-time recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// How far back the history reaches; 0 turns it off.
    pub seconds: u64,
    /// The maximum size of the history. With 0, the limit is derived from the free space.
    pub bytes: u64,
    /// Files are removed only if the disk is nearly full.
    pub is_pinned: bool,
}

/// The space of the volume that holds the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// What the server can still write.
    pub free_bytes: u64,
    /// That, and what is used.
    pub total_bytes: u64,
}

/// The limit that has ended the history before `history-seconds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortfall {
    /// `history-max-size`, or its default.
    Size,
    /// The space that must stay free.
    Disk,
    /// The number of files.
    Files,
}

/// A retained file, with its size and, for a snapshot, its start time and data size.
#[derive(Clone, Copy, Debug)]
pub(super) struct File {
    pub(super) name: Name,
    pub(super) bytes: u64,
    pub(super) stamp: Option<Stamp>,
}

impl Limits {
    /// A deleted value is gone within three of these periods. A snapshot follows a write within one, the history keeps the earlier
    /// files for another, and a backlog keeps an entry for at most two. `None` while the history is pinned.
    pub fn erasure_period(self) -> Option<Duration> {
        match self.seconds {
            0 => Some(ERASURE_PERIOD),
            seconds => (!self.is_pinned).then(|| Duration::from_secs(seconds)),
        }
    }

    /// The time back to which the history should reach at `now`, in Unix milliseconds.
    pub(super) fn earliest(self, now: u64) -> u64 {
        now.saturating_sub(self.seconds.saturating_mul(1000))
    }
}

impl Space {
    /// A volume whose size is not known.
    pub const UNLIMITED: Self = Self {
        free_bytes: u64::MAX,
        total_bytes: u64::MAX,
    };
    /// A volume that has refused a write.
    pub(super) const FULL: Self = Self {
        free_bytes: 0,
        total_bytes: 0,
    };
}

impl Shortfall {
    /// All limits.
    pub const ALL: [Self; 3] = [Self::Size, Self::Disk, Self::Files];

    /// The value of `history_limited_by` in `INFO`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Size => "size",
            Self::Disk => "disk",
            Self::Files => "files",
        }
    }

    /// The reason, as a clause, and the remedy.
    pub fn explain(self) -> (&'static str, &'static str) {
        match self {
            Self::Size => (
                "it has reached history-max-size",
                "Raise that. If it is 0, the limit is a quarter of the free space",
            ),
            Self::Disk => (
                "the disk is nearly full",
                "Free some space. Unless history-max-size is set, the history leaves a fifth of the volume free",
            ),
            Self::Files => ("it has reached 10,000 files", "Take fewer snapshots"),
        }
    }
}

pub(super) fn awaits_compression(name: Name) -> bool {
    name.is_segment && name.form == Form::Kept
}

fn bytes_where(files: &[File], counts: impl Fn(Name) -> bool) -> u64 {
    files
        .iter()
        .filter(|file| counts(file.name))
        .map(|file| file.bytes)
        .sum()
}

pub(super) fn history_bytes(files: &[File]) -> u64 {
    bytes_where(files, |name| name.form != Form::Live)
}

/// Selects the files to keep within `limits` and the disk's `space`. Also returns why files that are not too old yet are left out.
pub(super) fn select(
    all: &[File],
    limits: Limits,
    space: Space,
    now: u64,
) -> (Vec<File>, Option<Shortfall>) {
    let Some(live) = all.iter().rfind(|file| file.stamp.is_some()) else {
        return (all.to_vec(), None);
    };
    let available_bytes = match space {
        Space::FULL => 0,
        _ => space.free_bytes.saturating_add(history_bytes(all)),
    };
    // The disk must always keep room for the next snapshot, and for the segments until the next trimming.
    let mut spare_bytes = 2 * (live.bytes + SEGMENT_BYTES);
    if limits.bytes == 0 && !limits.is_pinned {
        spare_bytes = spare_bytes.max(space.total_bytes / FREE_PART_OF_VOLUME);
    }
    let room_bytes = available_bytes.saturating_sub(spare_bytes);
    let most_bytes = match limits.bytes {
        0 => available_bytes / PART_OF_FREE_SPACE,
        bytes => bytes,
    };
    let sizes = all.iter().filter_map(|file| Some(file.stamp?.data_bytes));
    let data_bytes = sizes.max().unwrap_or(0);
    let exceeded_by = |files: &[File]| {
        // Segments that await compression are about to shrink, so they do not count in full.
        let pending_bytes = bytes_where(files, awaits_compression).min(data_bytes);
        match history_bytes(files) {
            bytes if bytes > room_bytes => Some(Shortfall::Disk),
            _ if limits.is_pinned => None,
            bytes if bytes > most_bytes.saturating_add(pending_bytes) => Some(Shortfall::Size),
            _ => (files.len() > MOST_FILES).then_some(Shortfall::Files),
        }
    };
    let step_ms = limits.seconds.saturating_mul(1000) / STEPS;
    let mut files = thin(all, step_ms, most_bytes.min(room_bytes) / STEPS);
    let mut shortfall = None;
    for at in (0..files.len()).filter(|at| files[*at].stamp.is_some()) {
        let Some(next) = files[at + 1..].iter().find_map(|file| file.stamp) else {
            return (files.split_off(at), shortfall);
        };
        if limits.seconds > 0 && (limits.is_pinned || next.time > limits.earliest(now)) {
            match exceeded_by(&files[at..]) {
                None => return (files.split_off(at), shortfall),
                exceeded => shortfall = exceeded,
            }
        }
    }
    unreachable!("the live snapshot stays")
}

/// Omits each snapshot that can be rebuilt from the preceding log, if its neighbours are within `step_ms`, `step_bytes` and a step of
/// the number of files. A limit then removes one step of the history, and not all of it.
fn thin(all: &[File], step_ms: u64, step_bytes: u64) -> Vec<File> {
    let bases: Vec<_> = all
        .iter()
        .enumerate()
        .filter_map(|(at, file)| Some((at, file.stamp?)))
        .collect();
    let (mut before, mut needless) = (bases[0], Vec::new());
    for pair in bases[1..].windows(2) {
        let ((at, stamp), after) = (pair[0], pair[1]);
        let segments = all[before.0..at]
            .iter()
            .filter(|file| file.name.is_segment)
            .count() as u64;
        let is_reached = stamp.continues
            && before.1.time > 0
            && segments == all[at].name.number - all[before.0].name.number;
        let is_near = after.1.time.abs_diff(before.1.time) <= step_ms
            && bytes_where(&all[before.0..after.0], |name| name.is_segment) <= step_bytes
            && all[after.0].name.number - all[before.0].name.number <= MOST_FILES as u64 / STEPS;
        if is_reached && is_near {
            needless.push(at);
        } else {
            before = (at, stamp);
        }
    }
    all.iter()
        .enumerate()
        .filter(|(at, _)| !needless.contains(at))
        .map(|(_, file)| *file)
        .collect()
}
