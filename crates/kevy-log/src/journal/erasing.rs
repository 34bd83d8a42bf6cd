//! Gets deleted values out of the log's files, however little is written: old writes call for a snapshot, and leave the backlog.

use super::Journal;
use kevy_proto::time::UnixMillis;
use std::time::Duration;

/// Tracks the writes that the snapshot lacks.
#[derive(Debug, Default)]
pub(super) struct Unsaved {
    /// The log position of the last write of this run.
    pub(super) last: Option<u64>,
    /// The position of a write, and the time at which the first one after the snapshot was noticed.
    pub(super) first: Option<(u64, UnixMillis)>,
}

impl Journal {
    /// Whether a write has waited `period` for a snapshot. Call this regularly, since a write's age counts from the next call.
    pub fn has_write_older_than(&mut self, period: Duration, now: UnixMillis) -> bool {
        let saved = self
            .config
            .manifest
            .snapshot
            .map_or(0, |file| file.position);
        let Unsaved { last, first } = &mut self.unsaved;
        let known = [*first, last.map(|position| (position, now))];
        *first = known
            .into_iter()
            .flatten()
            .find(|(position, _)| *position >= saved);
        first.is_some_and(|(_, time)| time.distance(now) >= period)
    }

    /// Drops the superseded segments that the archive has found too old for the backlog.
    pub fn expire_backlog(&mut self) {
        let archive = self.archive.as_ref().filter(|_| self.has_superseded());
        if let Some(start) = archive.and_then(|archive| archive.summary().backlog_start) {
            self.forget_backlog_before_segment(start.min(self.config.manifest.segments.0));
        }
    }
}
