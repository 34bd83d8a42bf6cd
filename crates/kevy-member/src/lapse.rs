//! A writer answers reads only under its lease, because another member may otherwise have acknowledged later writes.

use kevy_engine::Command;
use kevy_proto::command::Flags;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How long after the start of a lapse reads wait for the lease, before they are refused.
const LONGEST_WAIT: Duration = Duration::from_secs(2);

/// Whether a command may show keys without being a write, which has a check of its own.
pub fn is_read(command: &Command) -> bool {
    let has = |flag| command.flags.contains(flag);
    !command.is_write() && (has(Flags::READONLY) || has(Flags::RUNS_SCRIPT))
}

/// The time that a writer has been without its lease.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lapse {
    /// The lapse counts from when it was noticed, so that a process which was suspended has time to hear the others.
    since: Option<Instant>,
}

impl Lapse {
    /// Records whether the lease is missing at `now`.
    #[inline]
    pub fn note(&mut self, lacks_lease: bool, now: Instant) {
        self.since = lacks_lease.then(|| self.since.unwrap_or(now));
    }

    /// How much longer a read that lacks the lease at `now` waits for it.
    pub fn wait_left(self, now: Instant) -> Duration {
        (self.since.unwrap_or(now) + LONGEST_WAIT).saturating_since(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_wait_at_the_start_of_each_lapse_and_not_later() {
        let (mut lapse, at) = (Lapse::default(), |seconds| {
            Instant::default() + Duration::from_secs(seconds)
        });
        let notes = [(true, 10), (true, 11), (true, 30), (false, 31), (true, 32)];
        let waits = notes.map(|(lacks_lease, now)| {
            lapse.note(lacks_lease, at(now));
            lapse.wait_left(at(now)).as_secs()
        });
        assert_eq!(waits, [2, 1, 0, 2, 2]);
    }
}
