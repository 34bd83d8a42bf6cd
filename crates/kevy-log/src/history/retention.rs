//! Deletes the history's files that are beyond its [limits](super::selection).

use super::reader::FrameReader;
use super::selection::{File, awaits_compression, history_bytes, select};
use super::{Form, Limits, Listing, Name, Shortfall, Space};
use crate::compressed::LEAST_LIVE_BYTES;
use crate::directory::perform;
use crate::{DirectoryFault, Disk, DiskAction};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// A segment that is in use is compressed only while the disk has room for this many copies of it.
const ROOM_FACTOR: u64 = 8;

/// The extent of the history after the last [`Archive::trim`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The earliest time that can be restored, in Unix milliseconds; 0 if it is not known yet.
    pub oldest_time: u64,
    /// The number of the oldest retained snapshot; 0 if there is none.
    pub oldest_snapshot: u64,
    /// The size of the files that only the history needs.
    pub bytes: u64,
    /// Why the history does not reach back as far as it should, if files were removed early.
    pub shortfall: Option<Shortfall>,
    /// The number of the oldest segment that is young enough for the backlog. `None` if no superseded segment can become too old.
    pub backlog_start: Option<u64>,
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

    /// The [erasure period](Limits::erasure_period) of the current limits.
    pub fn erasure_period(&self) -> Option<Duration> {
        self.lock().limits?.erasure_period()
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
        space: Space,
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
        let listing = Listing::read(disk).await?;
        let files = describe(disk, &listing, size_of).await;
        let (kept, shortfall) = select(
            &files,
            limits,
            if needs_room { Space::FULL } else { space },
            now,
        );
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
        let backlog_start = backlog_start(disk, &files, limits, now).await;
        let mut shared = self.lock();
        shared.needs_room &= !needs_room;
        let oldest = kept.first().and_then(|file| file.stamp);
        let (oldest_time, earlier) = (
            oldest.map_or(0, |stamp| stamp.time),
            shared.summary.shortfall,
        );
        // The history stays short until the removed files would have been too old anyway.
        let is_short = limits.seconds > 0 && oldest_time > limits.earliest(now);
        if let Some(shortfall) = shortfall.filter(|new| Some(*new) != earlier) {
            let (why, remedy) = shortfall.explain();
            tracing::warn!(
                "The history goes back only {} s, although history-seconds is {}, because {why}. Older mistakes cannot be undone. {remedy}",
                now.saturating_sub(oldest_time) / 1000,
                limits.seconds
            );
        }
        shared.summary = Summary {
            oldest_time,
            shortfall: shortfall.or(earlier.filter(|_| is_short)),
            oldest_snapshot: kept
                .iter()
                .find(|file| !file.name.is_segment)
                .map_or(0, |file| file.name.number),
            bytes: history_bytes(&kept),
            backlog_start,
        };
        let live = worth_compressing(&files, space.free_bytes);
        let superseded = kept.iter().filter(|file| awaits_compression(file.name));
        Ok(live.chain(superseded).map(|file| file.name).collect())
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shared.fmt(f)
    }
}

/// The listed files with their sizes, and with the stamps of those from which a restore can begin.
async fn describe(
    disk: &mut impl Disk,
    listing: &Listing,
    size_of: impl Fn(&str) -> u64,
) -> Vec<File> {
    let mut files = Vec::new();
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
    files
}

/// Finds [`Summary::backlog_start`]. A segment is too old two erasure periods after its first write. The times are read from the files,
/// so that a restart does not make them young again.
async fn backlog_start(
    disk: &mut impl Disk,
    files: &[File],
    limits: Limits,
    now: u64,
) -> Option<u64> {
    let snapshot = files.iter().rposition(|file| file.stamp.is_some())?;
    let names = files[..snapshot].iter().map(|file| file.name);
    let superseded: Vec<_> = names
        .filter(|name| name.is_segment && name.form == Form::Live)
        .collect();
    let mut start = superseded.first()?.number;
    let oldest = now.saturating_sub(2 * limits.erasure_period()?.as_millis() as u64);
    for name in superseded {
        let Ok(mut reader) = FrameReader::open(disk, name).await else {
            continue;
        };
        match reader.first_write_time(disk).await {
            Some(time) if time > oldest => break,
            Some(_) => start = name.number + 1,
            None => {}
        }
    }
    Some(start)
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
