//! Tracks when the replica last had all of its primary's writes.
//!
//! The primary reports its last offset, and the replica was up to date at the time of that report once it has applied the offset. A report
//! can wait in the network for long, so the replica dates it by the moment at which it asked for it. That needs no agreement between the
//! clocks. A stream reader has no bound on staleness and sends no requests, so it dates heartbeats by their arrival.

use super::{ACK_INTERVAL, Sink, State};
use bytes::BytesMut;
use kevy_proto::replication::Echo;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How many echoes a replica asks for within its bound on staleness.
const ECHOES_PER_BOUND: u32 = 4;
/// A replica is not ready until it has been up to date once, so it asks this often until then.
const INTERVAL_UNTIL_FRESH: Duration = Duration::from_millis(100);
const SHORTEST_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(super) struct Staleness {
    fresh_at: Option<Instant>,
    /// The oldest report whose offset is not applied yet, and its time.
    mark: Option<(u64, Instant)>,
    /// When the handshake was sent. A token is the number of microseconds since then.
    linked_at: Instant,
    /// When to ask for the next echo. It is `None` unless the primary has sent one on this connection.
    ask_at: Option<Instant>,
    unsent: Option<u64>,
    interval: Duration,
}

impl Staleness {
    pub(super) fn new() -> Self {
        Self {
            fresh_at: None,
            mark: None,
            linked_at: Instant::default(),
            ask_at: None,
            unsent: None,
            interval: ACK_INTERVAL,
        }
    }

    pub(super) fn begin_link(&mut self, now: Instant) {
        self.linked_at = now;
    }

    pub(super) fn end_link(&mut self) {
        (self.mark, self.ask_at, self.unsent) = (None, None, None);
    }

    /// Forgets the report that is not reached yet, because the stream starts anew.
    pub(super) fn restart_stream(&mut self) {
        self.mark = None;
    }

    /// Forgets when the replica was up to date, because a snapshot has replaced its data.
    pub(super) fn note_installed(&mut self) {
        self.fresh_at = None;
    }

    pub(super) fn note_applied(&mut self, offset: u64) {
        if let Some((_, at)) = self.mark.take_if(|(mark, _)| *mark <= offset) {
            self.fresh_at = self.fresh_at.max(Some(at));
        }
    }

    pub(super) fn has_echoes(&self) -> bool {
        self.ask_at.is_some()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.ask_at
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if self.ask_at.is_some_and(|at| at <= now) {
            let interval = match self.fresh_at {
                Some(_) => self.interval,
                None => self.interval.min(INTERVAL_UNTIL_FRESH),
            };
            self.ask_at = Some(now + interval);
            self.unsent = Some(now.saturating_since(self.linked_at).as_micros() as u64);
        }
    }

    pub(super) fn has_request(&self) -> bool {
        self.unsent.is_some()
    }

    pub(super) fn push_request(&mut self, out: &mut BytesMut) {
        if let Some(token) = self.unsent.take() {
            Echo::encode_request(token, out);
        }
    }
}

impl Sink {
    /// The time since this replica was last known to be up to date (`replica_max_staleness_ms`); `None` if it never was.
    pub fn staleness(&self, now: Instant) -> Option<Duration> {
        self.staleness.fresh_at.map(|at| now.saturating_since(at))
    }

    /// Makes the replica measure its staleness often enough to stay within `bound`. Zero means that there is no bound.
    pub fn set_staleness_bound(&mut self, bound: Duration) {
        self.staleness.interval = if bound.is_zero() {
            ACK_INTERVAL
        } else {
            (bound / ECHOES_PER_BOUND).clamp(SHORTEST_INTERVAL, ACK_INTERVAL)
        };
    }

    pub(super) fn take_echo(&mut self, echo: Echo, now: Instant) {
        if !(self.pushes.wanted.echoes && matches!(self.state, State::Streaming)) {
            return;
        }
        let staleness = &mut self.staleness;
        staleness.ask_at.get_or_insert(now);
        // The token of a faulty primary must not date its report in the future.
        let waited = now.saturating_since(staleness.linked_at);
        let asked_at = staleness.linked_at + Duration::from_micros(echo.token).min(waited);
        if let Some(last) = echo.last {
            self.primary_last = self.primary_last.max(last);
            self.take_report(last, asked_at);
        }
    }

    /// Records that the primary had no entry after `last` at the time `at`.
    pub(super) fn take_report(&mut self, last: u64, at: Instant) {
        if self.installing.is_none() && self.acknowledged() >= last {
            self.staleness.fresh_at = self.staleness.fresh_at.max(Some(at));
        } else {
            // Under load the newest report is always ahead, so the oldest one stays.
            self.staleness.mark.get_or_insert((last, at));
        }
    }
}
