//! Under load, log entries are replicated in batches, unless clients wait for followers to acknowledge them.

use kevy_proto::pacing::Pacer;
use kevy_proto::time::Instant;
use std::time::Duration;

/// Sending is not delayed for this long after a client has waited for followers.
const URGENT_FOR: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(crate) struct Pacing {
    sent: u64,
    pacer: Pacer,
    paused_until: Option<Instant>,
    urgent_until: Instant,
}

impl Pacing {
    pub(crate) fn is_paused(&mut self, is_urgent: bool, now: Instant) -> bool {
        if is_urgent {
            self.urgent_until = now + URGENT_FOR;
        }
        self.paused_until
            .take_if(|until| is_urgent || *until <= now);
        self.paused_until.is_some()
    }

    /// Records that the stream was sent up to offset `end`, and starts a batching pause if sends are frequent.
    pub(crate) fn note_sent(&mut self, end: u64, now: Instant) {
        if end > std::mem::replace(&mut self.sent, end) && self.urgent_until <= now {
            self.pacer.note_send(now);
            self.paused_until = Some(self.pacer.ready_at()).filter(|at| now < *at);
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.paused_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_sent_to_followers_in_batches_under_load_unless_a_client_waits_for_replication() {
        let (mut pacer, now) = (Pacing::default(), Instant::default());
        pacer.note_sent(1, now);
        assert!(!pacer.is_paused(false, now));
        (2..9).for_each(|end| pacer.note_sent(end, now));
        assert!(pacer.is_paused(false, now));
        let now = pacer.deadline().unwrap();
        assert!(!pacer.is_paused(false, now));
        pacer.note_sent(9, now);
        assert!(!pacer.is_paused(true, now));
        pacer.note_sent(15, now);
        assert!(!pacer.is_paused(false, now));
    }
}
