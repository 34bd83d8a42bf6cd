//! Batches the sending of entries that no client waits for, because each send costs every replica a log write and an acknowledgement.

use kevy_proto::pacing::Pacer;
use kevy_proto::time::Instant;

/// Unsent entries of this total size are sent without waiting for the interval.
pub(super) const SEND_BYTES: u64 = 256 * 1024;

/// Decides up to which offset the stream may be sent.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    pacer: Pacer,
    /// The offset and log position of the last entry that was released for sending.
    released: (u64, u64),
    /// Until when new entries are held back.
    rests_until: Option<Instant>,
}

impl Pacing {
    /// Returns the last offset that may be sent to replicas now. All entries up to `offset`, which end at log `position`, are ready, but
    /// up to `most_bytes` of them may be delayed so that they share a send.
    pub(super) fn release(
        &mut self,
        (offset, position): (u64, u64),
        most_bytes: u64,
        now: Instant,
    ) -> u64 {
        let is_due =
            now >= self.pacer.ready_at() || position.saturating_sub(self.released.1) >= most_bytes;
        // Release new entries only when a send is due, but apply a lower `offset` at once. It decreases when a failed fsync makes logged
        // entries unsafe to send.
        if offset < self.released.0 || (offset > self.released.0 && is_due) {
            self.released = (offset, position);
            self.pacer.note_send(now);
        }
        self.rests_until = Some(self.pacer.ready_at()).filter(|at| *at > now && most_bytes > 0);
        self.released.0
    }

    /// When the batching delay ends, and [`Pacing::release`] must be called again. Until then, other shards need not wake shard 0 when
    /// they log new entries.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.rests_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::pacing::SEND_INTERVAL;

    #[test]
    fn entries_for_replicas_are_sent_at_intervals_unless_they_are_large_or_a_client_waits() {
        let (mut pacing, now) = (Pacing::default(), Instant::default());
        let sent = (1..=20).map(|offset| pacing.release((offset, offset), SEND_BYTES, now));
        assert_eq!(sent.max(), Some(8));
        assert_eq!(pacing.deadline(), Some(now + SEND_INTERVAL));
        assert_eq!(pacing.release((21, 21), 0, now), 21);
        assert_eq!(pacing.release((22, 22), SEND_BYTES, now), 21);
        assert_eq!(pacing.release((23, 21 + SEND_BYTES), SEND_BYTES, now), 23);
        assert_eq!(pacing.release((22, 22), SEND_BYTES, now), 22);
        assert_eq!(
            pacing.release((24, 24), SEND_BYTES, now + SEND_INTERVAL),
            24
        );
    }
}
