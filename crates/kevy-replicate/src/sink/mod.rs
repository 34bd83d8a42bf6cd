//! The replica's side of the stream.
//!
//! ```text
//! resting --> connecting --> greeting --+--> streaming <-------------------+
//!    ^                                  |        | FULLSYNC                | END, whole and right
//!    |                                  +--> awaiting snapshot --> loading-+
//!    +--- whatever goes wrong, from anywhere
//! ```
//!
//! The applied data is always the state of one history at one offset. Entries are accepted only in order, and with the
//! epoch that the history prescribes. A snapshot replaces everything atomically, once it is complete. A protocol
//! violation closes the connection, and any doubt about the common history forces a full sync.

mod config;
mod effect;
mod held;
mod message;
mod protection;
mod pushes;
mod staleness;
mod status;

pub use config::SinkConfig;
pub use effect::{SinkEffect, SinkReport};
pub use held::Incoming;
pub use status::SinkStatus;

use crate::LinkId;
use crate::backoff::Backoff;
use bytes::{Bytes, BytesMut};
use held::Held;
pub use kevy_proto::replication::Position;
use kevy_proto::replication::{Epoch, Handshake, Terms, push_ack};
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use message::Loading;
use pushes::Pushes;
use staleness::Staleness;
use std::collections::VecDeque;
use std::time::Duration;

/// A replica acknowledges its offset at least this often.
pub(crate) const ACK_INTERVAL: Duration = Duration::from_secs(1);
/// The buffer capacity for encoding one `REPLCONF ACK` without reallocating.
const ACK_BYTES: usize = 128;

/// Which upstreams a sink accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UpstreamFilter {
    /// The lowest epoch of a primary that is accepted.
    pub floor: Epoch,
    /// Set while this node has won an election, but must first fetch missing writes from a member that voted for it. Holds the
    /// epoch of that election.
    pub catch_up: Option<Epoch>,
}

#[derive(Debug)]
enum State {
    Stopped,
    Resting { until: Instant },
    Connecting { since: Instant },
    Handshaking { since: Instant },
    Streaming,
    AwaitingSnapshot(Terms),
    Loading(Box<Loading>),
}

/// The replica's side of the stream.
#[derive(Debug)]
pub struct Sink {
    config: SinkConfig,
    upstream_filter: UpstreamFilter,
    state: State,
    /// The applied position; `None` if the state needs a full sync.
    position: Option<Position>,
    /// The position of a copy that must not give way to a primary that lacks its writes.
    protected: Option<Position>,
    /// The position of the snapshot that the caller is installing.
    installing: Option<Position>,
    /// The caller has been told to install that snapshot.
    end_handed: bool,
    /// The offset of the last entry that was returned to the caller to apply.
    handed: u64,
    held: Held,
    durable: Option<u64>,
    link: LinkId,
    input: BytesMut,
    effects: VecDeque<SinkEffect>,
    backoff: Backoff,
    handshaking: Option<Bytes>,
    ack_due: bool,
    withholds_acks: bool,
    ack_limit: u64,
    ack_at: Instant,
    heard_at: Instant,
    progress_at: Instant,
    /// The primary's last known offset.
    primary_last: u64,
    /// The primary's client port.
    primary_port: Option<u16>,
    staleness: Staleness,
    epoch: Option<Epoch>,
    duplicates: u64,
    pushes: Pushes,
}

impl Sink {
    /// Creates a sink that connects at once. `position` is that of the local data: offset 0 for an empty keyspace, or
    /// `None` to force a full sync. `rng` adds jitter to reconnects.
    pub fn new(config: SinkConfig, position: Option<Position>, rng: Rng, now: Instant) -> Self {
        let mut held = Held::default();
        let offset = position.as_ref().map_or(0, |position| position.offset);
        held.restart(offset);
        Self {
            backoff: Backoff::new(config.reconnect_min, config.reconnect_max, rng),
            config,
            upstream_filter: UpstreamFilter::default(),
            state: State::Resting { until: now },
            position,
            protected: None,
            installing: None,
            end_handed: false,
            handed: offset,
            held,
            durable: None,
            link: LinkId(0),
            input: BytesMut::new(),
            effects: VecDeque::new(),
            handshaking: None,
            ack_due: false,
            withholds_acks: false,
            ack_limit: u64::MAX,
            ack_at: now,
            heard_at: now,
            progress_at: now,
            primary_last: 0,
            primary_port: None,
            staleness: Staleness::new(),
            epoch: None,
            duplicates: 0,
            pushes: Pushes::default(),
        }
    }

    /// The next action for the caller to perform.
    pub fn poll_effect(&mut self) -> Option<SinkEffect> {
        if self.end_handed {
            return None;
        }
        if let Some(effect) = self.effects.pop_front() {
            self.end_handed = matches!(effect, SinkEffect::SnapshotEnd(_));
            return Some(effect);
        }
        let entry = self.held.pop()?;
        self.handed = entry.offset;
        Some(SinkEffect::Apply(entry))
    }

    /// Whether [`Sink::poll_transmit`] has bytes to send to the primary.
    pub fn has_output(&self) -> bool {
        self.handshaking.is_some() || self.ack_due || self.staleness.has_request()
    }

    /// The next bytes to send to the primary. Call it after draining the effects.
    pub fn poll_transmit(&mut self) -> Option<Bytes> {
        if let Some(handshaking) = self.handshaking.take() {
            return Some(handshaking);
        }
        if !self.has_output() {
            return None;
        }
        let mut out = BytesMut::with_capacity(ACK_BYTES);
        self.staleness.push_request(&mut out);
        if !std::mem::take(&mut self.ack_due) {
            return Some(out.freeze());
        }
        let offset = if self.withholds_acks {
            0
        } else {
            self.acknowledged().min(self.ack_limit)
        };
        push_ack(&mut out, offset, self.durable.map(|at| at.min(offset)));
        Some(out.freeze())
    }

    /// Sets whether acknowledgements are withheld. The primary then still hears that this replica is alive, but not its offset.
    pub fn withhold_acks(&mut self, withholds: bool) {
        self.withholds_acks = withholds;
        self.ack_due |= !withholds && matches!(self.state, State::Streaming);
    }

    /// Limits acknowledgements to `offset`, because later entries are not in the caller's log yet.
    pub fn limit_acks(&mut self, offset: u64) {
        self.ack_due |= offset > self.ack_limit && matches!(self.state, State::Streaming);
        self.ack_limit = offset;
    }

    /// The offset that may be acknowledged to the primary. It is 0 during a full sync.
    fn acknowledged(&self) -> u64 {
        match (&self.state, &self.position) {
            (State::Streaming, Some(position)) if self.installing.is_none() => position.offset,
            _ => 0,
        }
    }

    /// Whether the connection should be read. False while too much is waiting to be applied.
    pub fn wants_bytes(&self) -> bool {
        !self.end_handed && self.held.bytes() < self.config.held_bytes
    }

    /// When [`Sink::handle_timeout`] wants to be called next.
    pub fn deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Stopped => None,
            State::Resting { until } => self.is_settled().then_some(*until),
            State::Connecting { since } | State::Handshaking { since } => {
                Some(*since + self.config.handshake_timeout)
            }
            State::Streaming | State::AwaitingSnapshot(_) | State::Loading(_) => {
                let silent = self.heard_at + self.config.link_timeout;
                let stalled = self.progress_at + self.config.stall_timeout;
                let at = self.ack_at.min(silent).min(stalled);
                Instant::earliest(&[Some(at), self.staleness.deadline()])
            }
        }
    }

    /// Handles the timers that have expired.
    pub fn handle_timeout(&mut self, now: Instant) {
        match &self.state {
            State::Stopped => {}
            State::Resting { until } => {
                // Reconnect only once all received entries are applied, because the handshake asks to resume from the applied offset.
                if *until <= now && self.is_settled() {
                    self.connect(now);
                }
            }
            State::Connecting { since } | State::Handshaking { since } => {
                if *since + self.config.handshake_timeout <= now {
                    self.lose(SinkReport::Silent, now);
                }
            }
            State::Streaming | State::AwaitingSnapshot(_) | State::Loading(_) => {
                self.keep_alive(now);
            }
        }
    }

    /// Whether all buffered entries are applied. Only then is the next handshake's offset known.
    fn is_settled(&self) -> bool {
        let applied = self.position.as_ref().map(|position| position.offset);
        self.installing.is_none()
            && self.held.received == self.handed
            && applied.is_none_or(|applied| applied == self.handed)
    }

    fn connect(&mut self, now: Instant) {
        self.link = LinkId(self.link.0 + 1);
        self.state = State::Connecting { since: now };
        self.pushes.begin_link();
        self.effects.push_back(SinkEffect::Connect(self.link));
    }

    fn keep_alive(&mut self, now: Instant) {
        if !self.wants_bytes() || self.installing.is_some() {
            // This replica is busy or has stopped reading, so the primary's silence does not count as a timeout.
            (self.heard_at, self.progress_at) = (now, now);
        }
        if self.heard_at + self.config.link_timeout <= now {
            return self.lose(SinkReport::Silent, now);
        }
        if self.progress_at + self.config.stall_timeout <= now {
            return self.lose(SinkReport::Stalled, now);
        }
        self.staleness.handle_timeout(now);
        if self.ack_at <= now {
            self.ack_at = now + ACK_INTERVAL;
            self.ack_due = true;
        }
    }

    /// Queues the handshake on a new connection.
    pub fn handle_connected(&mut self, link: LinkId, now: Instant) {
        if link != self.link || !matches!(self.state, State::Connecting { .. }) {
            return;
        }
        self.state = State::Handshaking { since: now };
        self.staleness.begin_link(now);
        let mut out = BytesMut::new();
        self.handshake().encode_with(self.pushes.wanted, &mut out);
        self.handshaking = Some(out.freeze());
    }

    /// Sets the address under which the primary lists this replica, from the next connection on.
    pub fn set_announced(&mut self, (host, port): (Option<&str>, u16)) {
        (self.config.host, self.config.port) = (host.map(Into::into), Some(port));
    }

    fn handshake(&self) -> Handshake {
        let offset = self.position.as_ref().map_or(0, |position| position.offset);
        let branch = self.position.as_ref();
        let branch = branch.and_then(|position| position.history.branch_at(offset));
        Handshake {
            epoch: branch.map(|branch| branch.epoch),
            history: branch.map(|branch| branch.id),
            // One stream of one asks for all keys, and not for the view of the port's shard.
            shards: Some(1),
            shard: Some(0),
            full: self.position.is_none(),
            host: self.config.host.clone(),
            port: self.config.port,
            catch_up: self.upstream_filter.catch_up,
            ..Handshake::new(&self.config.id, offset)
        }
    }

    /// The connection could not be made, or is gone.
    pub fn handle_closed(&mut self, link: LinkId, now: Instant) {
        let open = !matches!(self.state, State::Stopped | State::Resting { .. });
        if link == self.link && open {
            self.end_link(now);
            self.report(SinkReport::Lost);
        }
    }

    /// Reports `why`, closes the connection, and schedules a reconnect.
    fn lose(&mut self, why: SinkReport, now: Instant) {
        self.report(why);
        self.effects.push_back(SinkEffect::Disconnect(self.link));
        self.end_link(now);
    }

    /// As [`Sink::lose`], and forgets the position to force a full sync.
    fn distrust(&mut self, why: SinkReport, now: Instant) {
        self.lose(why, now);
        self.position = None;
    }

    fn end_link(&mut self, now: Instant) {
        let wait = self.backoff.next();
        self.leave(State::Resting { until: now + wait });
    }

    fn leave(&mut self, next: State) {
        let left = std::mem::replace(&mut self.state, next);
        if matches!(left, State::Loading(_)) {
            self.effects.push_back(SinkEffect::SnapshotAbort);
        }
        self.input.clear();
        (self.handshaking, self.ack_due) = (None, false);
        self.epoch = None;
        self.staleness.end_link();
    }

    /// Sets which upstreams are accepted. To be followed by [`Sink::retarget`].
    pub fn set_upstream_filter(&mut self, upstream_filter: UpstreamFilter) {
        self.upstream_filter = upstream_filter;
    }

    /// Reconnects immediately, because the primary's address has changed.
    pub fn retarget(&mut self, now: Instant) {
        if !matches!(self.state, State::Stopped | State::Resting { .. }) {
            self.effects.push_back(SinkEffect::Disconnect(self.link));
        }
        self.backoff.reset();
        self.leave(State::Resting { until: now });
    }

    /// Stops replicating. Received entries are still returned, and after them [`Sink::position`] is final.
    pub fn stop(&mut self) {
        if !matches!(self.state, State::Stopped | State::Resting { .. }) {
            self.effects.push_back(SinkEffect::Disconnect(self.link));
        }
        self.leave(State::Stopped);
    }

    /// Records that all entries up to `offset` are applied and visible to readers.
    pub fn applied(&mut self, offset: u64) {
        debug_assert!(
            offset <= self.handed,
            "what was not given out is not applied"
        );
        let Some(position) = &mut self.position else {
            return;
        };
        // Acknowledged offsets are capped at `ack_limit`, the last entry in this replica's log. If the previous offset had
        // already reached the cap, another acknowledgement would tell the primary nothing new.
        let is_news = std::mem::replace(&mut position.offset, offset) < self.ack_limit;
        self.staleness.note_applied(offset);
        self.ack_due |= is_news && matches!(self.state, State::Streaming);
    }

    /// Everything up to `offset` is durable here.
    pub fn durable(&mut self, offset: u64) {
        self.ack_due |= matches!(self.state, State::Streaming) && self.durable != Some(offset);
        self.durable = Some(offset);
    }

    /// Resumes streaming after the caller has replaced the old data with the snapshot.
    pub fn installed(&mut self, now: Instant) {
        let Some(position) = self.installing.take() else {
            return;
        };
        self.end_handed = false;
        self.staleness.note_installed();
        self.staleness.note_applied(position.offset);
        self.durable = self.durable.map(|_| 0);
        self.position = Some(position);
        self.ack_due |= matches!(self.state, State::Streaming);
        self.progress_at = now;
    }

    fn report(&mut self, report: SinkReport) {
        self.effects.push_back(SinkEffect::Report(report));
    }

    /// Forces a full sync, because the caller could not apply an entry.
    pub fn doubt(&mut self, now: Instant) {
        self.distrust(SinkReport::Doubted, now);
    }

    /// Makes the next sync a full one, without disturbing the snapshot that is arriving.
    pub fn forget_position(&mut self) {
        self.position = None;
    }

    /// Rejects a complete snapshot that the caller cannot install. The old data stays, and another full sync is requested.
    pub fn refuse_snapshot(&mut self, now: Instant) {
        self.installing = None;
        self.end_handed = false;
        self.distrust(SinkReport::SnapshotDamaged, now);
        // Wait the maximum delay before reconnecting. The snapshot was rejected despite a correct checksum, so the next one will
        // probably fail too, and each costs the primary a scan of all keys.
        self.state = State::Resting {
            until: now + self.config.reconnect_max,
        };
    }

    /// Gives up a snapshot that is arriving or has been handed over, because the caller has no room for it, and connects again at `until`.
    /// It does nothing in between, when only the snapshot's end is still to be polled.
    pub fn decline_snapshot(&mut self, until: Instant) {
        if std::mem::take(&mut self.end_handed) {
            (self.installing, self.position) = (None, None);
        } else if !matches!(self.state, State::Loading(_)) {
            return;
        }
        if !matches!(self.state, State::Stopped) {
            self.stop();
            self.state = State::Resting { until };
        }
    }

    /// Postpones the next attempt to connect, if the sink is waiting for one.
    pub fn postpone(&mut self, to: Instant) {
        if let State::Resting { until } = &mut self.state {
            *until = to;
        }
    }

    /// Whether this is the connection that the sink has asked for.
    pub fn awaits(&self, link: LinkId) -> bool {
        link == self.link && matches!(self.state, State::Connecting { .. })
    }

    /// The applied position, to be stored with the data; `None` if its history is unknown.
    pub fn position(&self) -> Option<&Position> {
        self.position.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_that_cannot_be_applied_is_requested_again_only_after_the_longest_backoff() {
        let (config, now) = (SinkConfig::new("replica"), Instant::default());
        let retry_at = now + config.reconnect_max;
        let mut sink = Sink::new(config, None, Rng::from_seed(1), now);
        sink.refuse_snapshot(now);
        assert_eq!(sink.deadline(), Some(retry_at));
    }
}
