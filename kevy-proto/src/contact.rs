//! Tracks the keep-alive pings exchanged with a peer. Pings extend a primary's lease, and its followers' promises to vote for nobody else
//! meanwhile, but never revive an expired lease or promise.

use crate::time::Instant;
use core::time::Duration;

/// The latest unbroken series of keep-alives in each direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// When the peer's first and last pings arrived.
    pub(crate) heard: Option<(Instant, Instant)>,
    pub(crate) echoed: Option<Echoes>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Echoes {
    /// Identifies the peer's current process by a time at which it was running. A restarted peer has forgotten its promise not to vote,
    /// so its echoes start a new series.
    pub(crate) run: Instant,
    pub(crate) first_received: Instant,
    pub(crate) last_sent: Instant,
}

impl Contact {
    /// Records a ping from the peer. Call this before echoing the ping.
    pub fn hear(&mut self, down_after: Duration, now: Instant) {
        let series = self.heard.filter(|(_, last)| now < *last + down_after);
        self.heard = Some((series.map_or(now, |(first, _)| first), now));
    }

    /// Records that the peer has echoed the ping sent at `sent_at`. `run` identifies the peer's process by the time it was first heard.
    pub fn echo(&mut self, run: Instant, sent_at: Instant, lease: Duration, now: Instant) {
        let series =
            (self.echoed).filter(|series| series.run == run && now < series.last_sent + lease);
        self.echoed = Some(Echoes {
            run,
            first_received: series.map_or(now, |series| series.first_received),
            last_sent: series.map_or(sent_at, |series| series.last_sent.max(sent_at)),
        });
    }

    /// When the peer's last ping came.
    pub fn heard_at(&self) -> Option<Instant> {
        self.heard.map(|(_, last)| last)
    }

    /// The send time of the latest ping that the peer has echoed.
    pub fn echoed_at(&self) -> Option<Instant> {
        self.echoed.map(|series| series.last_sent)
    }
}
