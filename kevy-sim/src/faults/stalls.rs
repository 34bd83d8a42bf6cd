//! When the simulator kept a node from syncing its log. Only that widens what a power loss may cost under `everysec`.

use std::cell::Cell;
use std::time::Duration;

/// What a power loss may cost under `everysec` on a healthy disk.
const WINDOW: Duration = Duration::from_secs(2);
/// An operation that takes longer is not that of a healthy disk.
const HEALTHY_LATENCY: Duration = Duration::from_millis(100);
/// When a node retries a failed operation.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The start and the end of the last series of stalls with less than [`WINDOW`] between them.
#[derive(Debug, Default)]
pub(crate) struct Stalls(Cell<Option<(Duration, Duration)>>);

impl Stalls {
    pub(crate) fn note(&self, from: Duration, span: Duration) {
        let (start, end) = self.recent(from).unwrap_or((from, from));
        self.0.set(Some((start, end.max(from + span))));
    }

    pub(crate) fn note_operation(&self, at: Duration, latency: Duration, fails: bool) {
        if fails {
            self.note(at, latency + RETRY_AFTER);
        } else if latency > HEALTHY_LATENCY {
            self.note(at, latency);
        }
    }

    /// Writes acknowledged before this moment must be synced by `now`.
    pub(crate) fn synced_before(&self, now: Duration) -> Duration {
        let start = self.recent(now).map_or(now, |(start, _)| start);
        start.saturating_sub(WINDOW)
    }

    pub(crate) fn is_healthy_since(&self, since: Duration) -> bool {
        self.0.get().is_none_or(|(_, end)| end <= since)
    }

    fn recent(&self, now: Duration) -> Option<(Duration, Duration)> {
        self.0.get().filter(|(_, end)| now < *end + WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_stalls_widen_the_window() {
        let (stalls, s) = (Stalls::default(), Duration::from_secs);
        stalls.note_operation(s(9), HEALTHY_LATENCY, false);
        assert_eq!(stalls.synced_before(s(10)), s(8));
        stalls.note(s(10), s(3));
        stalls.note_operation(s(14), s(0), true);
        assert_eq!(stalls.synced_before(s(16)), s(8));
        assert_eq!(stalls.synced_before(s(17)), s(15));
    }
}
