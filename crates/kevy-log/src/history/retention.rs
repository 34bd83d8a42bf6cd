//! Decides which history files to delete. The history shrinks a snapshot at a time, since a segment is useless without
//! an earlier snapshot.

use super::{Form, Listing, Name, Stamp};
use crate::compressed::LEAST_LIVE_BYTES;
use crate::directory::perform;
use crate::{DirectoryFault, Disk, DiskAction, SEGMENT_BYTES};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Unless a size is configured, the files kept for point-in-time recovery may take space in proportion to the data, but always at
/// least this much.
const LEAST_BYTES: u64 = 1 << 30;
/// The maximum number of files in the history. Every startup and snapshot begins a segment, so files can be tiny.
const MOST_FILES: usize = 10_000;
/// A segment that is in use is compressed only while the disk has room for this many copies of it.
const ROOM_FACTOR: u64 = 8;
/// Old snapshots that can be rebuilt from the log are thinned out, so that about this many remain within the history's time and size
/// limits.
const STEPS: u64 = 4;

/// The retention limits of the history for point-in-time recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// How far back the history reaches; 0 turns it off.
    pub seconds: u64,
    /// The maximum size of the history. With 0, the limit is derived from the size of the data.
    pub bytes: u64,
}

/// The extent of the history after the last [`Archive::trim`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The earliest time that can be restored, in Unix milliseconds; 0 if it is not known yet.
    pub oldest_time: u64,
    /// The number of the oldest retained snapshot; 0 if there is none.
    pub oldest_snapshot: u64,
    /// The size of the files that only the history needs.
    pub bytes: u64,
}

/// The state shared between a journal and the thread that deletes old history files.
pub struct Archive {
    shared: Mutex<Shared>,
    /// Whether compressed copies of segments are waiting in `Shared::copies`. The journal checks this in every event-loop iteration, so
    /// it must be readable without the lock.
    has_copies: AtomicBool,
    wake: Box<dyn Fn() + Send + Sync>,
}

#[derive(Debug, Default)]
struct Shared {
    /// The retention limits. `None` while the log is switched off: no files are deleted then, because the directory may belong to
    /// another process.
    limits: Option<Limits>,
    needs_room: bool,
    summary: Summary,
    journals: u64,
    /// The log grows so fast that compression would take the disk's bandwidth from it.
    is_log_busy: bool,
    /// Compressed copies of segments that the journal has yet to rename over the originals; at most one per segment.
    copies: Vec<CompressedCopy>,
}

/// A durable, compressed copy of a segment that is still in use. Only the journal may put it in the segment's place, because
/// only the journal knows that it is not removing the segment at that moment.
#[derive(Debug)]
pub struct CompressedCopy {
    /// The segment that was compressed.
    pub segment: Name,
    /// The temporary name of the copy.
    pub file: String,
    /// The value of [`Archive::journals`] before the segment was listed. If the log has been switched off and on since, the segment's
    /// name may refer to other data, and this copy is discarded.
    pub journals: u64,
}

/// A retained file, with its size and, for a snapshot, its start time and data size.
#[derive(Clone, Copy, Debug)]
pub(super) struct File {
    pub(super) name: Name,
    pub(super) bytes: u64,
    pub(super) stamp: Option<Stamp>,
}

impl Archive {
    /// `wake` is called when [`Archive::trim`] should run. The caller should also run it periodically while the history has files.
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self {
            shared: Mutex::default(),
            has_copies: AtomicBool::new(false),
            wake: Box::new(wake),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the thread that deletes the history files beyond the retention limits.
    pub fn wake(&self) {
        (self.wake)();
    }

    /// Sets the retention limits. `None` means that the log is switched off.
    pub fn set_limits(&self, limits: Option<Limits>) {
        let before = std::mem::replace(&mut self.lock().limits, limits);
        if before != limits {
            self.wake();
        }
    }

    /// The oldest restorable time and the size of the retained files, as of the last [`Archive::trim`].
    pub fn summary(&self) -> Summary {
        self.lock().summary
    }

    /// How many journals have used this archive. `CONFIG SET appendonly yes` starts another one.
    pub fn journals(&self) -> u64 {
        self.lock().journals
    }

    /// Whether compression should wait, because the log needs the disk.
    pub fn is_log_busy(&self) -> bool {
        self.lock().is_log_busy
    }

    /// Sets the result of [`Archive::is_log_busy`].
    pub fn set_log_busy(&self, is_busy: bool) {
        self.lock().is_log_busy = is_busy;
    }

    pub(crate) fn count_journal(&self) {
        self.lock().journals += 1;
        self.wake();
    }

    /// Hands the compressed copy of a segment to the journal, which renames it over the segment, or deletes it if it is outdated.
    pub fn offer(&self, copy: CompressedCopy) {
        let mut shared = self.lock();
        shared.copies.push(copy);
        self.has_copies.store(true, Relaxed);
    }

    pub(crate) fn take_copy(&self) -> Option<CompressedCopy> {
        let mut shared = self.has_copies.load(Relaxed).then(|| self.lock())?;
        self.has_copies.store(shared.copies.len() > 1, Relaxed);
        shared.copies.pop()
    }

    pub(crate) fn takes_files(&self) -> bool {
        let shared = self.lock();
        !shared.needs_room && shared.limits.is_some_and(|limits| limits.seconds > 0)
    }

    /// Asks the history to free space because the disk is full. Returns whether the request is new and there are files to delete.
    pub(crate) fn ask_for_room(&self) -> bool {
        let is_news = !std::mem::replace(&mut self.lock().needs_room, true);
        self.wake();
        is_news && self.summary().bytes > 0
    }

    /// Removes the files beyond the limits at the Unix millisecond `now`. Returns the closed segments that may need compression.
    ///
    /// # Errors
    /// If a file operation fails.
    pub async fn trim(
        &self,
        disk: &mut impl Disk,
        size_of: impl Fn(&str) -> u64,
        free_bytes: u64,
        now: u64,
    ) -> Result<Vec<Name>, DirectoryFault> {
        let Shared {
            limits: Some(limits),
            needs_room,
            ..
        } = *self.lock()
        else {
            return Ok(Vec::new());
        };
        let (listing, mut files) = (Listing::read(disk).await?, Vec::new());
        for (index, &name) in listing.names.iter().enumerate() {
            let is_base = !name.is_segment || (index == 0 && listing.begins_empty);
            let stamp = if is_base {
                Some(listing.stamp_at(disk, index).await)
            } else {
                None
            };
            files.push(File {
                name,
                bytes: size_of(&name.to_string()),
                stamp,
            });
        }
        let kept = select(
            &files,
            if needs_room {
                Limits::default()
            } else {
                limits
            },
            free_bytes,
            now,
        );
        let bytes = history_bytes(&kept);
        if bytes < history_bytes(&select(&files, limits, u64::MAX, now)) {
            tracing::warn!(
                "The disk is nearly full: removing old files of the history, so that `kevy restore` cannot go as far back. Free some space"
            );
        }
        // Delete the oldest files first. Otherwise a crash could leave the segments before and after a full sync without the snapshot
        // between them, and a restore would replay them as one history.
        let is_surplus = |name: &&Name| {
            name.form != Form::Live && kept.binary_search_by_key(*name, |file| file.name).is_err()
        };
        for name in listing
            .names
            .iter()
            .filter(is_surplus)
            .flat_map(|name| name.forms())
        {
            perform(disk, &name.to_string(), DiskAction::Remove).await?;
        }
        let mut shared = self.lock();
        shared.needs_room &= !needs_room;
        shared.summary = Summary {
            oldest_time: kept
                .first()
                .and_then(|file| file.stamp)
                .map_or(0, |stamp| stamp.time),
            oldest_snapshot: kept
                .iter()
                .find(|file| !file.name.is_segment)
                .map_or(0, |file| file.name.number),
            bytes,
        };
        let live = worth_compressing(&files, free_bytes);
        let superseded = kept.iter().filter(|file| awaits_compression(file.name));
        Ok(live.chain(superseded).map(|file| file.name).collect())
    }
}

// `Journal` holds an `Archive` and must stay unwind safe for API compatibility. `wake` is never called under the lock.
impl std::panic::RefUnwindSafe for Archive {}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.fmt(f)
    }
}

/// Selects the segments to compress among those that recovery or replicas still need. They must be closed and long, but small compared
/// with the free disk space, so that the temporary copy cannot fill the disk.
fn worth_compressing(files: &[File], free_bytes: u64) -> impl Iterator<Item = &File> {
    let sizes = LEAST_LIVE_BYTES..free_bytes / ROOM_FACTOR;
    // Skip the last file, which is the segment that is still being written.
    let closed = files.iter().rev().skip(1);
    closed.filter(move |file| {
        file.name.is_segment && file.name.form == Form::Live && sizes.contains(&file.bytes)
    })
}

fn awaits_compression(name: Name) -> bool {
    name.is_segment && name.form == Form::Kept
}

fn bytes_where(files: &[File], counts: impl Fn(Name) -> bool) -> u64 {
    files
        .iter()
        .filter(|file| counts(file.name))
        .map(|file| file.bytes)
        .sum()
}

fn history_bytes(files: &[File]) -> u64 {
    bytes_where(files, |name| name.form != Form::Live)
}

/// Selects the files to keep within `limits` and the free disk space.
pub(super) fn select(all: &[File], limits: Limits, free_bytes: u64, now: u64) -> Vec<File> {
    let Some((live, live_stamp)) = all.iter().rev().find_map(|file| Some((file, file.stamp?)))
    else {
        return all.to_vec();
    };
    // The limit uses the peak size of the data. Otherwise an accidental `FLUSHALL` would shrink the history that can undo it.
    let peak_bytes = all
        .iter()
        .filter_map(|file| Some(file.stamp?.data_bytes))
        .max()
        .unwrap_or(0);
    let most_bytes = match limits.bytes {
        0 => LEAST_BYTES.max(peak_bytes.saturating_add(peak_bytes - live_stamp.data_bytes)),
        bytes => bytes,
    };
    let window_ms = limits.seconds.saturating_mul(1000);
    // The disk must keep room for the next snapshot, and for the segments until the next trimming.
    let room_bytes = free_bytes
        .saturating_add(history_bytes(all))
        .saturating_sub(2 * (live.bytes + SEGMENT_BYTES));
    let fits = |files: &[File]| {
        // Segments that await compression are about to shrink, so they do not count in full.
        let pending_bytes = bytes_where(files, awaits_compression).min(peak_bytes);
        let next_time = files[1..]
            .iter()
            .find_map(|file| file.stamp)
            .map_or(u64::MAX, |stamp| stamp.time);
        limits.seconds > 0
            && next_time > now.saturating_sub(window_ms)
            && files.len() <= MOST_FILES
            && history_bytes(files) <= room_bytes.min(most_bytes.saturating_add(pending_bytes))
    };
    let mut files = thin(all, window_ms / STEPS, most_bytes / STEPS);
    let first = (0..files.len()).find(|at| {
        files[*at].name == live.name || (files[*at].stamp.is_some() && fits(&files[*at..]))
    });
    files.split_off(first.expect("the live snapshot stays"))
}

/// Omits each snapshot that can be rebuilt from the preceding log, if its neighbours are within `step_ms` and `step_bytes`.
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
            && bytes_where(&all[before.0..after.0], |name| name.is_segment) <= step_bytes;
        // Keep a snapshot that records a peak in the size of the data, since the size limit depends on it.
        let is_peak = stamp.data_bytes / 2
            > before
                .1
                .data_bytes
                .max(after.1.data_bytes)
                .max(LEAST_BYTES / 4);
        if is_reached && is_near && !is_peak {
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
