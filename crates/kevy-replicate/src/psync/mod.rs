//! The replica's side of Redis's replication protocol, for following a Redis or a Valkey. The primary's side is the [`Feed`].
//!
//! ```text
//! resting -> connecting -> greeting --+--> streaming <-------------------------+
//!    ^                                +--> awaiting -> loading -> installing --+
//!    +--- whatever goes wrong with the connection, from anywhere
//! ```
//!
//! The caller polls for [`Work`] when it can apply it. Until then up to [`INPUT_BYTES`] are buffered here, and the rest
//! stays in the socket.

mod feed;
mod handshake;
mod output;
mod protection;
mod segment;
mod status;
mod stream;
#[cfg(test)]
mod tests;
mod transfer;

pub use feed::{Feed, Lags, MOST_REPLICAS, ReplicaHello, ReplicaReport};
pub use handshake::{IDENTIFY, Identity, Login, identify};
pub use output::{Effect, Work};
pub use segment::Segment;
pub use status::{Offset, Progress, Status};
pub use stream::LONGEST_STEP_BYTES;

use crate::LinkId;
use crate::backoff::Backoff;
use crate::refusals::stranger;
use bytes::{Bytes, BytesMut};
use handshake::{Handshaking, Outcome};
use kevy_proto::group::Addressee;
use kevy_proto::resp::encode_request;
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use protection::Protection;
use std::collections::VecDeque;
use std::time::Duration;
use stream::{Parsed, Stream};
use transfer::Transfer;

/// How many bytes are read ahead of what is applied, unless one request or transaction is longer.
pub(crate) const INPUT_BYTES: usize = 1 << 20;
/// For how long the primary may be silent: Redis's default `repl-timeout`.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);
const HEARTBEAT: Duration = Duration::from_secs(1);
const RECONNECT_MIN: Duration = Duration::from_millis(100);
const RECONNECT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
enum State {
    Stopped,
    Halted,
    Resting(Instant),
    Connecting,
    Handshaking(Handshaking),
    /// The primary is preparing a snapshot at this offset.
    Awaiting(Offset),
    Loading(Offset, Transfer),
    Installing(Progress),
    Streaming(Stream),
}

/// Follows one primary.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
#[derive(Debug)]
pub struct Psync {
    state: State,
    /// The applied position. `None` before the first snapshot, and while one is loading.
    position: Option<Offset>,
    /// The primary's previous replication ID, and the offset at which it changed.
    former: Option<Offset>,
    /// The replication offset that is reached once the caller has applied the commands last returned by `poll_work`.
    handed: Option<u64>,
    /// The offset up to which the caller has logged the applied commands. Acknowledgements do not exceed it.
    logged_bytes: u64,
    /// The stream offset of the primary's last `REPLCONF GETACK`. Until the log reaches it, any progress is acknowledged at once.
    asked_bytes: u64,
    link: LinkId,
    /// Whether the connection is open. Buffered input is still applied after it has closed.
    is_open: bool,
    is_stopping: bool,
    /// The other server is known to be a Redis or a Valkey.
    is_identified: bool,
    /// The kevy group that this replica follows. If it is set, a Redis at the address is the wrong server.
    group: Option<Addressee>,
    /// Whether parsing needs more bytes, because `input` holds no complete RDB chunk, request or transaction. The socket is then
    /// read even beyond `INPUT_BYTES`.
    is_starved: bool,
    is_heartbeat_due: bool,
    input: BytesMut,
    effects: VecDeque<Effect>,
    backoff: Backoff,
    heard_at: Instant,
    heartbeat_at: Instant,
    /// When everything received was last applied.
    fresh_at: Option<Instant>,
    down_since: Option<Instant>,
    error: Option<String>,
    protection: Protection,
}

impl Psync {
    /// Creates a state machine that connects at once. Unless `is_identified`, it first sends `INFO` to tell a Redis from a kevy.
    pub fn new(is_identified: bool, rng: Rng, now: Instant) -> Self {
        Self {
            state: State::Resting(now),
            position: None,
            former: None,
            handed: None,
            logged_bytes: 0,
            asked_bytes: 0,
            link: LinkId(0),
            is_open: false,
            is_stopping: false,
            is_identified,
            group: None,
            is_starved: true,
            is_heartbeat_due: false,
            input: BytesMut::new(),
            effects: VecDeque::new(),
            backoff: Backoff::new(RECONNECT_MIN, RECONNECT_MAX, rng),
            heard_at: now,
            heartbeat_at: now,
            fresh_at: None,
            down_since: None,
            error: None,
            protection: Protection::default(),
        }
    }

    /// Sets the kevy group that this replica follows. While one is set, a server that turns out to be a Redis is refused.
    pub fn set_group(&mut self, group: Option<Addressee>) {
        self.group = group;
    }

    /// Whether this is the connection that the state machine has asked for.
    pub fn awaits(&self, link: LinkId) -> bool {
        link == self.link && matches!(self.state, State::Connecting)
    }

    /// Starts the handshake on the [awaited](Self::awaits) connection.
    pub fn handle_connected(&mut self, login: &Login<'_>, now: Instant) {
        let (asks_info, from) = (self.protection.is_on, self.position.as_ref());
        let handshaking = Handshaking::new(login, self.is_identified, asks_info, from);
        self.protection.begin_link();
        (self.state, self.is_open, self.heard_at) = (State::Handshaking(handshaking), true, now);
    }

    /// Handles bytes received from the primary.
    pub fn handle_bytes(&mut self, link: LinkId, bytes: &[u8], now: Instant) {
        if link != self.link || !self.is_open {
            return;
        }
        (self.heard_at, self.is_starved) = (now, false);
        self.input.extend_from_slice(bytes);
        if let Err(reason) = self.read_handshake(now) {
            self.fail(reason, now);
        }
    }

    /// Consumes the handshake replies, and the snapshot's header if one follows.
    fn read_handshake(&mut self, now: Instant) -> Result<(), String> {
        while let State::Handshaking(handshaking) = &mut self.state {
            match handshaking.advance(&mut self.input)? {
                None => return Ok(()),
                Some(Outcome::IsRedis)
                    if let Some(text) = self.group.and_then(|group| stranger(group, None)) =>
                {
                    return Err(text);
                }
                Some(Outcome::IsRedis) => self.is_identified = true,
                Some(Outcome::IsKevy(port_base)) => {
                    self.leave(State::Stopped, now);
                    self.effects.push_back(Effect::IsKevy(port_base));
                }
                Some(Outcome::Info(reply)) => {
                    self.protection.take_info(&reply, self.position.as_ref())?;
                }
                Some(Outcome::Full(offset)) if self.refuse_unknown_process(&offset.id, now) => {}
                Some(Outcome::Full(offset)) => {
                    self.protection.accept(&offset.id);
                    self.state = State::Awaiting(offset);
                    self.effects.push_back(Effect::FullSync);
                }
                Some(Outcome::Continue(id)) => {
                    let position = self.position.as_mut();
                    let position = position.ok_or("it continues what was not asked for")?;
                    if let Some(id) = id.filter(|id| *id != position.id) {
                        self.former = Some(position.clone());
                        position.id = id;
                    }
                    self.protection.accept(&position.id);
                    self.effects.push_back(Effect::PartialSync);
                    self.begin_streaming(now);
                }
            }
        }
        if let State::Awaiting(offset) = &self.state
            && let Some(transfer) = Transfer::begin(&mut self.input)?
        {
            self.state = State::Loading(offset.clone(), transfer);
        }
        Ok(())
    }

    fn begin_streaming(&mut self, now: Instant) {
        self.state = State::Streaming(Stream::default());
        // Send an acknowledgement at once: after a diskless transfer, the primary sends nothing until it gets one.
        (self.is_heartbeat_due, self.is_starved) = (true, false);
        (self.heard_at, self.error, self.asked_bytes) = (now, None, 0);
        self.backoff.reset();
    }

    /// A connection has ended, or could not be made.
    pub fn handle_closed(&mut self, link: LinkId, reason: &str, now: Instant) {
        if link != self.link || !(self.is_open || self.awaits(link)) {
            return;
        }
        self.is_open = false;
        match self.state {
            State::Loading(..) | State::Installing(_) | State::Streaming(_) => {
                self.is_starved = false;
            }
            State::Connecting | State::Handshaking(_) | State::Awaiting(_) => {
                self.fail(reason.into(), now);
            }
            State::Stopped | State::Halted | State::Resting(_) => {}
        }
    }

    /// Handles the timers that have expired.
    pub fn handle_time(&mut self, now: Instant) {
        if matches!(self.state, State::Resting(until) if until <= now) {
            self.link.0 += 1;
            self.state = State::Connecting;
            self.effects.push_back(Effect::Connect(self.link));
        }
        if !self.is_open || now < self.heartbeat_at {
            return;
        }
        (self.heartbeat_at, self.is_heartbeat_due) = (now + HEARTBEAT, true);
        if !self.wants_bytes() || matches!(self.state, State::Installing(_)) {
            // This replica has stopped reading, so the silence does not count as a timeout.
            self.heard_at = now;
        } else if self.heard_at + TIMEOUT <= now {
            self.fail(format!("it was silent for {} s", TIMEOUT.as_secs()), now);
        }
    }

    /// When [`Self::handle_time`] must next run, to reconnect or to send a heartbeat.
    pub fn deadline(&self) -> Option<Instant> {
        if let State::Resting(until) = self.state {
            return Some(until);
        }
        self.is_open.then_some(self.heartbeat_at)
    }

    /// Whether the socket should be read now.
    pub fn wants_bytes(&self) -> bool {
        self.is_starved || self.input.len() < INPUT_BYTES
    }

    /// Whether a snapshot is arriving, so that [`Self::poll_work`] returns its chunks rather than commands.
    pub fn is_loading(&self) -> bool {
        matches!(self.state, State::Loading(..))
    }

    /// Whether [`Self::poll_work`] may return a snapshot chunk or commands to apply.
    pub fn has_work(&self) -> bool {
        !self.is_starved && matches!(self.state, State::Loading(..) | State::Streaming(_))
    }

    /// The next snapshot chunk or commands to apply.
    pub fn poll_work(&mut self, now: Instant) -> Option<Work> {
        let work = match &mut self.state {
            State::Loading(offset, transfer) => {
                let work = transfer.next(&mut self.input);
                (self.position, self.former) = (None, None);
                if matches!(work, Some(Work::SnapshotEnd)) {
                    (self.position, self.logged_bytes) = (Some(offset.clone()), offset.bytes);
                    self.protection.written_bytes = offset.bytes;
                    self.state = State::Installing(transfer.progress());
                }
                work
            }
            State::Streaming(_) => self.poll_stream(now),
            State::Stopped
            | State::Halted
            | State::Resting(_)
            | State::Connecting
            | State::Handshaking(_)
            | State::Awaiting(_)
            | State::Installing(_) => return None,
        };
        if work.is_none() && self.has_work() {
            self.is_starved = true;
            if self.is_stopping {
                self.leave(State::Stopped, now);
            } else if !self.is_open {
                self.fail("it closed the connection".into(), now);
            }
        }
        work
    }

    fn poll_stream(&mut self, now: Instant) -> Option<Work> {
        let (State::Streaming(stream), Some(position)) = (&mut self.state, &mut self.position)
        else {
            return None;
        };
        loop {
            match stream.next(&mut self.input) {
                Ok(Some(Parsed {
                    requests,
                    bytes,
                    wants_ack,
                })) => {
                    if wants_ack {
                        self.asked_bytes = position.bytes + bytes;
                    }
                    if !requests.is_empty() {
                        self.handed = Some(position.bytes + bytes);
                        return Some(Work::Requests(requests));
                    }
                    position.bytes += bytes;
                }
                Ok(None) => {
                    self.fresh_at = Some(self.heard_at);
                    return None;
                }
                // Stop for good on invalid input, since a partial resync would bring the same bytes again.
                Err(reason) => {
                    self.halt(reason, now);
                    return None;
                }
            }
        }
    }

    /// Confirms that the caller has applied what [`Self::poll_work`] last returned, and advances the replication offset.
    pub fn applied(&mut self) {
        if let (Some(bytes), Some(position)) = (self.handed.take(), &mut self.position) {
            (position.bytes, self.protection.written_bytes) = (bytes, bytes);
        }
    }

    /// The offset that is applied, if there is one.
    pub fn applied_bytes(&self) -> Option<u64> {
        self.position.as_ref().map(|position| position.bytes)
    }

    /// Records that the caller has logged everything up to this offset.
    pub fn logged(&mut self, bytes: u64) {
        self.is_heartbeat_due |= self.logged_bytes < self.asked_bytes.min(bytes);
        self.logged_bytes = bytes;
    }

    /// Starts streaming after the caller has installed the snapshot. Does nothing in other states.
    pub fn installed(&mut self, now: Instant) {
        if matches!(self.state, State::Installing(_)) {
            self.begin_streaming(now);
        }
    }

    /// Stops replicating, because the caller cannot apply the last snapshot chunk or commands. The link stays down until
    /// [`Self::restart`].
    pub fn halt(&mut self, reason: String, now: Instant) {
        self.leave(State::Halted, now);
        self.effects.push_back(Effect::Halted(reason.clone()));
        self.error = Some(reason);
    }

    /// Forgets the stream position, because the caller has discarded the snapshot.
    pub fn forget_position(&mut self) {
        (self.position, self.former) = (None, None);
    }

    /// Reconnects for a full sync, after the caller has failed to apply received data for a temporary reason.
    pub fn retry(&mut self, reason: String, now: Instant) {
        self.forget_position();
        self.fail(reason, now);
    }

    /// Whether the whole snapshot has been polled, and [`Self::installed`] is awaited.
    pub fn is_installing(&self) -> bool {
        matches!(self.state, State::Installing(_))
    }

    /// Disconnects. Complete requests that were already received can still be polled.
    pub fn stop(&mut self, now: Instant) {
        if matches!(self.state, State::Streaming(_)) {
            self.disconnect();
            (self.is_stopping, self.is_starved) = (true, false);
        } else if !self.is_halted() {
            self.leave(State::Stopped, now);
        }
    }

    /// Whether the link has stopped, and everything that was applied is logged.
    pub fn is_at_rest(&self) -> bool {
        matches!(self.state, State::Stopped | State::Halted)
            && self
                .applied_bytes()
                .is_none_or(|bytes| bytes <= self.logged_bytes)
    }

    /// Whether the link has stopped at data that cannot be applied.
    pub fn is_halted(&self) -> bool {
        matches!(self.state, State::Halted)
    }

    /// Whether the other server has turned out to be a Redis or a Valkey.
    pub fn is_identified(&self) -> bool {
        self.is_identified
    }

    /// Reconnects to a server that is known to be a Redis or a Valkey. Requests a full sync if `anew` is set, or after a halt.
    pub fn restart(&mut self, anew: bool, now: Instant) {
        if anew || self.is_halted() {
            (self.position, self.former) = (None, None);
        }
        (self.is_identified, self.error) = (true, None);
        self.backoff.reset();
        self.leave(State::Resting(now), now);
    }

    /// Connects again after [`Self::stop`].
    pub fn resume(&mut self, now: Instant) {
        if matches!(self.state, State::Stopped) {
            self.leave(State::Resting(now), now);
        }
    }

    fn fail(&mut self, reason: String, now: Instant) {
        let until = now + self.backoff.next();
        self.leave(State::Resting(until), now);
        if self.error.as_ref() != Some(&reason) {
            self.effects.push_back(Effect::Failed(reason.clone()));
            self.error = Some(reason);
        }
    }

    fn leave(&mut self, next: State, now: Instant) {
        self.disconnect();
        if matches!(self.state, State::Streaming(_)) {
            self.down_since = Some(now);
        }
        (self.state, self.input, self.handed) = (next, BytesMut::new(), None);
        (self.is_stopping, self.is_starved) = (false, true);
    }

    fn disconnect(&mut self) {
        if std::mem::take(&mut self.is_open) {
            self.effects.push_back(Effect::Disconnect(self.link));
        }
    }

    /// The next action for the caller to perform.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// The next bytes to send.
    pub fn poll_transmit(&mut self) -> Option<Bytes> {
        let is_due = self.is_open && std::mem::take(&mut self.is_heartbeat_due);
        match (&mut self.state, &self.position) {
            (State::Handshaking(_), _) if self.protection.is_judging() => None,
            (State::Handshaking(handshaking), _) => handshaking.poll_transmit(),
            // Send a newline while loading, or a primary that has finished sending would time this replica out.
            (State::Loading(..) | State::Installing(_), _) if is_due => {
                Some(Bytes::from_static(b"\n"))
            }
            (State::Streaming(_), Some(position)) if is_due => {
                let bytes = position.bytes.min(self.logged_bytes).to_string();
                Some(request(&[b"REPLCONF", b"ACK", bytes.as_bytes()]))
            }
            _ => None,
        }
    }
}

fn request(words: &[&[u8]]) -> Bytes {
    let mut encoded = BytesMut::new();
    encode_request(words.iter().copied(), &mut encoded);
    encoded.freeze()
}
