//! The journal's part in the [history](crate::history): it renames superseded files in place of removing them.

use super::Journal;
use crate::history::{Archive, Form, Head, Name, Stamp, empty_snapshot};
use crate::{DiskAction, DiskFault};
use std::io::ErrorKind;
use std::sync::Arc;

#[doc(hidden)]
impl Journal {
    /// Leaves superseded files to the host, which removes them later.
    pub fn set_archive(&mut self, archive: Option<Arc<Archive>>) {
        self.archive = archive;
    }

    /// Says when the snapshot has begun, before it gets any keys, and how much memory they have.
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

    /// Lets [`Journal::stamp_snapshot`] follow the keys.
    pub fn defer_stamp(&mut self) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.defer_stamp();
        }
    }

    /// What a backup may copy at `time`. Returns `None` during a full sync, which may be rolled back.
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

    pub(super) fn remove(&mut self, file: Arc<str>) {
        self.unneeded.push_back((file, DiskAction::Remove));
    }

    /// Gives a superseded file to the history. A rollback would use the numbers of new files again, so those are removed.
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

    /// Schedules an empty snapshot for a log that began without keys. Without it, the history could not tell that log
    /// from one whose snapshot is lost.
    fn keep_empty_beginning(&mut self) {
        // A log that was switched on has no first segment, and did not begin without keys.
        let has_first_segment = self.retention.index.first_segment() == Some((1, 0));
        if self.keeps_history() && has_first_segment && self.config.manifest.snapshot.is_none() {
            let name = Name::snapshot(self.config.files.generation, 1).with(Form::Kept);
            self.unneeded.push_back((
                name.to_string().into(),
                DiskAction::Replace(empty_snapshot()),
            ));
        }
    }

    /// Whether the empty snapshot is still to be written. A crash would lose the history if the first real one counted before that.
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
