//! Paces the scrub, which checks the files in the background. Damaged files are replaced by a snapshot from memory.

use super::{Durability, SaveKind};
use crate::base::{Env, NodeEvent};
use kevy_log::{DiskOperation, DiskResult, Scrub, ScrubEvent};
use parking_lot::Mutex;
use std::time::Duration;

/// Before each pass over the files, the background check pauses for as long as its rate limit takes to allow this many bytes. Otherwise
/// it would reread small files all the time.
const PAUSE_BYTES: u64 = 64 * 1024 * 1024;

/// Statistics of the background file check (scrub) since startup.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScrubReport {
    pub(crate) read_bytes: u64,
    pub(crate) passes: u64,
    pub(crate) damaged_files: u64,
    /// No snapshot has replaced the damaged file yet.
    pub(crate) is_damaged: bool,
}

pub(super) type SharedScrubs = Mutex<ScrubReport>;

#[derive(Debug)]
pub(super) struct Scrubbing {
    scrub: Scrub,
    /// Whether a damaged file was found that no snapshot has replaced yet.
    is_damaged: bool,
}

impl Scrubbing {
    pub(super) fn new() -> Self {
        let mut scrub = Scrub::default();
        scrub.pause(PAUSE_BYTES);
        Self {
            scrub,
            is_damaged: false,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.scrub.is_busy()
    }
}

impl Durability {
    /// Grants the background file check its read budget for `interval`, and requests a snapshot if it has
    /// found a damaged file. Called by the cron.
    pub(crate) fn pace_scrub(&mut self, env: &Env, interval: Duration) {
        // Check files only while the log is fully on. While it is being switched on or off,
        // `kevy.layout` does not describe them.
        let counts = !self.saves_dumps() && !self.is_closing();
        let Scrubbing { scrub, is_damaged } = &mut self.scrubbing;
        let log = (self.is_owner && counts)
            .then(|| self.shared.log.lock())
            .flatten();
        let log = log.filter(|log| log.is_serving);
        let rate = u128::from(env.settings().persistence.scrub_rate);
        let bytes = (rate * interval.as_millis()).div_ceil(1000);
        scrub.grant(if log.is_some() {
            u64::try_from(bytes).unwrap_or(u64::MAX)
        } else {
            0
        });
        let damaged = log.filter(|log| scrub.needs_snapshot(&log.journal));
        if *is_damaged && damaged.is_none() {
            *is_damaged = false;
            self.shared.scrubs.lock().is_damaged = false;
            tracing::warn!("A snapshot has replaced the damaged file");
        }
        if let Some(mut log) = damaged
            && !log.is_saving()
            && log.journal.allows_automatic_snapshot(env.now().monotonic)
        {
            log.want_snapshot(SaveKind::Rewrite, None);
        }
    }

    /// The next disk operation of the background file check (scrub), if one is due.
    #[inline]
    pub(crate) fn poll_scrub(&mut self) -> Option<DiskOperation> {
        if !self.scrubbing.scrub.is_due() || self.is_closing() || self.is_reading_backlog {
            return None;
        }
        // `DEBUG RELOAD` uses the same `DiskTask` as this check, so the two cannot run together.
        let log = self.shared.log.lock().filter(|log| !log.is_reloading())?;
        self.scrubbing.scrub.poll(&log.journal)
    }

    /// Whether a disk operation of the background file check (scrub) is under way.
    pub(crate) fn is_scrubbing(&self) -> bool {
        self.scrubbing.is_busy()
    }

    /// Handles a completed disk operation of the background file check, and reports any damage that it has found.
    pub(crate) fn handle_scrub(&mut self, env: &Env, result: &DiskResult) {
        let Scrubbing { scrub, is_damaged } = &mut self.scrubbing;
        let mut log = self.shared.log.lock();
        let journal = log.as_ref().map(|log| &log.journal);
        let news = scrub.handle(journal, result);
        if let ScrubEvent::Damaged(damage) = &news {
            env.emit(NodeEvent::DamageFound);
            tracing::error!(
                "The scrub has found damage: {damage}. The file is replaced from memory. Check the disk"
            );
        }
        let mut report = self.shared.scrubs.lock();
        report.read_bytes += result.as_ref().map_or(0, |bytes| bytes.len() as u64);
        report.damaged_files += u64::from(matches!(news, ScrubEvent::Damaged(_)));
        if !*is_damaged && journal.is_some_and(|journal| scrub.needs_snapshot(journal)) {
            *is_damaged = true;
            report.is_damaged = true;
            if let Some(log) = &mut log {
                log.journal.retain_no_present_segment();
            }
        }
        if news == ScrubEvent::Passed {
            report.passes += 1;
            scrub.pause(PAUSE_BYTES);
        }
    }

    pub(crate) fn scrub_report(&self) -> ScrubReport {
        self.shared.scrubs.lock().clone()
    }
}
