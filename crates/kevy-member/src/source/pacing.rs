//! Under load, records are sent in batches: each send costs every follower a write to its logs and an acknowledgement.

use kevy_proto::time::Instant;
use std::time::Duration;

/// The pause after a send of several records.
const SEND_INTERVAL: Duration = Duration::from_millis(2);

/// For so long after a client has waited for followers there are no pauses.
const URGENT_FOR: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct Pacer {
    sent: u64,
    paused_until: Option<Instant>,
    urgent_until: Instant,
}

impl Pacer {
    pub(super) fn is_paused(&mut self, is_urgent: bool, now: Instant) -> bool {
        if is_urgent {
            self.urgent_until = now + URGENT_FOR;
        }
        self.paused_until
            .take_if(|until| is_urgent || *until <= now);
        self.paused_until.is_some()
    }

    /// The records up to `end` go out now.
    pub(super) fn note_sent(&mut self, end: u64, now: Instant) {
        if end > std::mem::replace(&mut self.sent, end) + 1 && self.urgent_until <= now {
            self.paused_until = Some(now + SEND_INTERVAL);
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.paused_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_load_that_nobody_waits_for_is_paced() {
        let (mut pacer, now) = (Pacer::default(), Instant::default());
        pacer.note_sent(1, now);
        assert!(!pacer.is_paused(false, now));
        pacer.note_sent(5, now);
        assert!(pacer.is_paused(false, now));
        let now = pacer.deadline().unwrap();
        assert!(!pacer.is_paused(false, now));
        pacer.note_sent(9, now);
        assert!(!pacer.is_paused(true, now));
        pacer.note_sent(15, now);
        assert!(!pacer.is_paused(false, now));
    }
}
