//! Records in an idle log that its last frame is durable.
//!
//! Recovery takes an invalid frame for a torn tail, unless a later frame says that it had been synced. Without such a frame, a flipped bit
//! in the last acknowledged write would pass unnoticed.

use super::Journal;
use super::health::Stall;
use kevy_proto::log::push_dropped;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How long the log must be idle. On a busier one, the next write's frame serves the purpose.
const IDLE_FOR: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Confirming {
    /// Where the last frame ends that holds nothing worth confirming.
    skipped: u64,
    idle: Stall,
}

impl Confirming {
    pub(super) fn skip_to(&mut self, position: u64) {
        self.skipped = position;
    }
}

impl Journal {
    /// Appends a frame without effect, if the log has been durable to its end for a while. Call this at least once a second.
    pub fn confirm_if_idle(&mut self, now: Instant) {
        // Only the last segment can be torn, so the frames of earlier ones need no confirmation.
        let confirmed = self.confirming.skipped.max(self.writer.segment_start());
        let is_settled = self.is_open && !self.is_closed && !self.writer.is_rolling();
        let end =
            Some(self.end()).filter(|end| is_settled && *end > confirmed && *end == self.synced());
        if self.confirming.idle.lasts(end, IDLE_FOR, now) {
            // The frame repeats the last timestamp, so that it does not look like a later write.
            let (run, timestamp) = (self.config.run, self.writer.timestamp());
            self.append(now, timestamp, |out| push_dropped(out, run, &[]));
            self.confirming.skip_to(self.writer.end());
        }
    }
}
