//! Renames superseded files instead of removing them, to keep them for [point-in-time recovery](crate::history). Also
//! replaces closed segments with their compressed copies.

use super::Journal;
use crate::compressed::LEAST_LIVE_BYTES;
use crate::history::{Archive, CompressedCopy, Form, Head, Name, Stamp, empty_snapshot};
use crate::{DiskAction, DiskFault};
use std::io::ErrorKind;
use std::sync::Arc;

impl Journal {
    /// Sets the archive that retains superseded files for point-in-time recovery. Another thread removes them later.
    pub fn set_archive(&mut self, archive: Option<Arc<Archive>>) {
        archive.iter().for_each(|archive| archive.count_journal());
        self.archive = archive;
    }

    /// Records the snapshot's start time and the memory used by its keys. Call it before adding keys, unless [`Journal::defer_stamp`] was
    /// called.
    pub fn stamp_snapshot(&mut self, time: u64, data_bytes: u64) {
        self.keep_empty_beginning();
        let continues = self.is_continuous();
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.stamp(Stamp {
                time,
                data_bytes,
                continues,
            });
        }
    }

    /// Reserves space for the snapshot's time and size, so that [`Journal::stamp_snapshot`] can be called after the keys are added.
    pub fn defer_stamp(&mut self) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.defer_stamp();
        }
    }

    /// The extent of the files that a continuous backup may copy at `time`. `None` during a full sync, which may be rolled back.
    pub fn head(&self, time: u64) -> Option<Head> {
        let manifest = self.config.manifest;
        let snapshot = manifest.snapshot.map_or(0, |file| file.number);
        (!self.is_pinned()).then(|| Head {
            generation: self.config.files.generation,
            oldest_snapshot: self
                .archive
                .as_ref()
                .map_or(snapshot, |archive| archive.summary().oldest_snapshot),
            snapshot,
            segment: manifest.segments.1,
            position: self.synced(),
            time: if self.synced() == self.end() {
                time.saturating_sub(1)
            } else {
                0
            },
        })
    }
}

impl Journal {
    fn keeps_history(&self) -> bool {
        self.archive
            .as_ref()
            .is_some_and(|archive| archive.takes_files())
    }

    /// Wakes the background thread that compresses segments, if the segment just closed is long enough. At startup the thread is always
    /// woken, because the length of the previous run's last segment is unknown.
    pub(super) fn note_closed_segment(&self, bytes: u64) {
        if let Some(archive) = self
            .archive
            .as_ref()
            .filter(|_| bytes >= LEAST_LIVE_BYTES || !self.is_open)
        {
            archive.wake();
        }
    }

    /// Schedules the rename that replaces a segment with its compressed copy. Renames and removals share one queue, so this cannot bring
    /// back a removed segment. Nothing is renamed during a full sync, which may truncate or move the old segments.
    pub(super) fn install_compressed_copy(&mut self) {
        let Some(archive) = self.archive.as_ref().filter(|_| !self.is_pinned()) else {
            return;
        };
        let Some(CompressedCopy {
            segment,
            file,
            journals,
        }) = archive.take_copy()
        else {
            return;
        };
        let (first, last) = self.config.manifest.segments;
        let first = self
            .retention
            .index
            .first_segment()
            .map_or(first, |(number, _)| number.min(first));
        let is_own =
            journals == archive.journals() && segment.generation == self.config.files.generation;
        if is_own && (first..last).contains(&segment.number) {
            self.unneeded.push_back((
                file.into(),
                DiskAction::Rename {
                    to: segment.to_string(),
                },
            ));
        } else {
            self.remove(file.into());
        }
    }

    pub(super) fn remove(&mut self, file: Arc<str>) {
        self.unneeded.push_back((file, DiskAction::Remove));
    }

    /// Renames a file that a snapshot has replaced to `*.kept` if point-in-time recovery is on, and otherwise removes it. Files of an
    /// unfinished full sync are always removed, because a rollback would reuse their numbers.
    pub(super) fn retire(&mut self, file: Arc<str>) {
        match Name::parse(&file)
            .filter(|name| self.keeps_history() && self.survives_rollback(name.number))
        {
            Some(name) => {
                let to = name.with(Form::Kept).to_string();
                self.unneeded.push_back((file, DiskAction::Rename { to }));
            }
            None => self.remove(file),
        }
    }

    /// Schedules an empty snapshot for a log that began without keys. Without it, point-in-time recovery could not tell that log from one
    /// whose snapshot is lost.
    fn keep_empty_beginning(&mut self) {
        // Only a log with segment 1 is known to have started without keys. A log enabled by `CONFIG SET appendonly yes` has no
        // such segment.
        let has_first_segment = self.retention.index.first_segment() == Some((1, 0));
        if self.keeps_history() && has_first_segment && self.config.manifest.snapshot.is_none() {
            let name = Name::snapshot(self.config.files.generation, 1).with(Form::Kept);
            self.unneeded.push_back((
                name.to_string().into(),
                DiskAction::Replace(empty_snapshot()),
            ));
        }
    }

    /// Whether the empty snapshot from which point-in-time recovery starts is still unwritten. The first real snapshot must wait for it,
    /// or a crash would lose the history.
    pub(super) fn awaits_empty_beginning(&self) -> bool {
        self.unneeded
            .iter()
            .any(|(_, action)| matches!(action, DiskAction::Replace(_)))
    }

    /// Handles a completed rename or removal. A file that cannot be renamed is removed, and one that cannot be removed
    /// is left to the next start.
    pub(super) fn end_removal(&mut self, fault: Option<&DiskFault>) {
        self.is_removing = false;
        if let Some((file, DiskAction::Rename { .. })) = self.unneeded.pop_front()
            && fault.is_some_and(|fault| fault.kind != ErrorKind::NotFound)
        {
            self.remove(file);
        }
        if let Some(archive) = self.archive.as_ref().filter(|_| self.unneeded.is_empty()) {
            archive.wake();
        }
    }
}
