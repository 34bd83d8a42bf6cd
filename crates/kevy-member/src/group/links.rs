//! Connections to other members: framing, flow control and timeouts.

use crate::Action;
use crate::LinkId;
use bytes::{Buf, BytesMut};
use kevy_proto::domain::{Frame, MAX_CONTROL_BYTES, PREAMBLE};
use kevy_proto::time::Instant;
use kevy_replicate::RateLimit;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The flow control window: the most bytes of entries that may be sent and not yet processed; one more frame of any length may follow.
const WINDOW_BYTES: u64 = 4 * 1024 * 1024;
/// The fixed cost of a frame on top of its entries, so that the window also bounds the number of
/// frames.
const FRAME_COST_BYTES: u64 = 256;
/// How many frames of a stream may wait to be processed.
const INBOX_FRAMES: usize = 64 * 1024;
/// Above this much unsent output, heartbeats and acknowledgements are skipped, since later ones supersede them.
const OUTPUT_BYTES: usize = 64 * 1024;

/// The longest frame from an identified member, which may hold the largest transaction.
const MAX_MEMBER_FRAME_BYTES: u64 = 1 << 36;
/// How many keep-alives an idle stream sends within its timeout.
const KEEPALIVES: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// An accepted connection whose peer has not identified itself yet.
    Unknown,
    /// Heartbeats come from the member at this index.
    From(usize),
    /// The connection carries this member's heartbeats to a peer. The peer answers on it only while this member is its guest.
    To,
    /// The connection carries a scope's replication stream, in either direction.
    Stream,
    /// The connection is closed once its output is sent.
    Closing,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
struct Link {
    /// The address that was dialled, or the host from which the connection was accepted.
    peer: String,
    role: Role,
    /// The protocol preamble, which starts each connection, has not arrived yet.
    is_new: bool,
    is_connected: bool,
    is_announced: bool,
    input: BytesMut,
    output: BytesMut,
    /// Frames of a stream that wait to be processed.
    inbox: VecDeque<Frame>,
    inbox_bytes: u64,
    /// The bytes that were sent, and for which the peer has not returned flow control credit yet.
    in_flight: u64,
    /// All the flow control credit that the peer has returned.
    credited: u64,
    /// Frames that wait for the flow control window to open. Senders check the window before producing more, so this holds at most the
    /// rest of one batch of frames, and any control frames after it.
    held: VecDeque<Frame>,
    /// `Keys` frames that await compression, and the frames after them. They are encoded in `drive`, when no store is locked.
    unencoded: Vec<Frame>,
    /// The bytes that were processed, and for which the peer has not got flow control credit yet.
    owed: u64,
    /// The credit that was returned early, to show that a long frame is arriving, and the length of `input` at the last credit.
    advanced: u64,
    partial_bytes: usize,
    is_credit_due: bool,
    heard_at: Instant,
    credited_at: Instant,
    /// Why the connection ended. The link is kept until its owner removes it, so that the inbox can still be processed.
    fault: Option<String>,
}

/// The connections of one member, in any kind of group.
#[derive(Debug)]
pub struct Links {
    by_id: BTreeMap<LinkId, Link>,
    last_id: u64,
    /// The maximum number of accepted connections whose peer has not identified itself.
    unknown_max: usize,
    /// Silence before this time does not count towards a connection's timeout.
    excused_until: Instant,
    faults: RateLimit,
    actions: VecDeque<Action>,
}

fn cost(frame: &Frame) -> u64 {
    frame
        .entry_bytes()
        .map_or(0, |bytes| bytes as u64 + FRAME_COST_BYTES)
}

impl Links {
    /// Creates an empty set that allows at most `unknown_max` accepted connections from unidentified peers.
    pub fn new(unknown_max: usize) -> Self {
        Self {
            by_id: BTreeMap::new(),
            last_id: 0,
            unknown_max,
            excused_until: Instant::default(),
            faults: RateLimit::default(),
            actions: VecDeque::new(),
        }
    }

    fn add(&mut self, peer: String, role: Role, now: Instant) -> LinkId {
        self.last_id += 1;
        let is_accepted = role == Role::Unknown;
        let preamble = if is_accepted { &[][..] } else { &PREAMBLE };
        let link = Link {
            peer,
            role,
            is_new: is_accepted,
            is_connected: is_accepted,
            is_announced: false,
            input: BytesMut::new(),
            output: BytesMut::from(preamble),
            inbox: VecDeque::new(),
            inbox_bytes: 0,
            in_flight: 0,
            credited: 0,
            held: VecDeque::new(),
            unencoded: Vec::new(),
            owed: 0,
            advanced: 0,
            partial_bytes: 0,
            is_credit_due: false,
            heard_at: now,
            credited_at: now,
            fault: None,
        };
        self.by_id.insert(LinkId(self.last_id), link);
        LinkId(self.last_id)
    }

    pub(super) fn connect(&mut self, address: String, role: Role, now: Instant) -> LinkId {
        let id = self.add(address.clone(), role, now);
        self.actions.push_back(Action::Connect(id, address));
        id
    }

    /// Opens a connection that sends nothing, to test whether `address` can be reached.
    pub fn probe(&mut self, address: String, now: Instant) -> LinkId {
        let id = self.connect(address, Role::To, now);
        self.by_id.entry(id).and_modify(|link| link.output.clear());
        id
    }

    /// Whether a [probe](Links::probe) has succeeded, once that is known.
    pub fn probe_result(&self, id: LinkId) -> Option<bool> {
        let is_connected = self.is_connected(id);
        (is_connected || self.fault(id).is_some()).then_some(is_connected)
    }

    /// Registers a connection accepted on the election port from the address `peer`. Closes the oldest unidentified one if there are
    /// too many.
    pub fn accept(&mut self, peer: &str, now: Instant) -> LinkId {
        let unknown = self.with_role(Role::Unknown);
        if unknown.len() >= self.unknown_max {
            self.remove(unknown[0]);
        }
        // The port differs at each attempt, so it would defeat the limit on repeated log lines.
        let host = peer.rsplit_once(':').map_or(peer, |(host, _)| host);
        self.add(host.into(), Role::Unknown, now)
    }

    fn with_role(&self, role: Role) -> Vec<LinkId> {
        let links = self.by_id.iter().filter(|(_, link)| link.role == role);
        links.map(|(id, _)| *id).collect()
    }

    /// Sets the role of a connection whose member has introduced itself, and drops that member's
    /// earlier heartbeat connections. Returns false if the connection already has a role.
    pub(super) fn set_role(&mut self, id: LinkId, role: Role) -> bool {
        let Some(link) = self
            .by_id
            .get_mut(&id)
            .filter(|link| link.role == Role::Unknown)
        else {
            return false;
        };
        link.role = role;
        if matches!(role, Role::From(_)) {
            let mut all = self.with_role(role);
            all.pop();
            all.into_iter().for_each(|older| self.remove(older));
        }
        true
    }

    /// Handles the completion of a connect. Returns false if the connection is no longer wanted.
    pub fn handle_connected(&mut self, id: LinkId) -> bool {
        let link = self.by_id.get_mut(&id).filter(|link| link.fault.is_none());
        link.map(|link| link.is_connected = true).is_some()
    }

    /// Buffers the bytes that a connection has received.
    pub fn handle_bytes(&mut self, id: LinkId, bytes: &[u8], now: Instant) {
        let link = self.by_id.get_mut(&id);
        if let Some(link) = link.filter(|link| link.role != Role::Closing) {
            link.input.extend_from_slice(bytes);
            link.heard_at = now;
        }
    }

    /// Decodes received bytes. A replication stream's frames go to its inbox. For other connections, returns the next frame.
    pub fn poll_frame(&mut self, id: LinkId) -> Option<Frame> {
        let link = self
            .by_id
            .get_mut(&id)
            .filter(|link| link.fault.is_none())?;
        let fault = match link.poll_frame() {
            Ok(frame) => return frame,
            Err(fault) => fault,
        };
        // A refused peer reconnects all the time, so its line must not be logged each time.
        let warning = format!(
            "Closing the election port's connection with {}: {fault}",
            link.peer
        );
        if self.faults.admits(&warning, link.heard_at) {
            tracing::warn!("{warning}");
        }
        self.fail(id, fault);
        None
    }

    /// Ends a connection. The reason is kept for the user of a stream to read.
    pub fn fail(&mut self, id: LinkId, reason: String) {
        let Some(link) = self.by_id.get_mut(&id) else {
            return;
        };
        if !matches!(link.role, Role::To | Role::Stream) {
            self.remove(id);
        } else if link.fault.is_none() {
            (link.fault, link.is_connected) = (Some(reason), false);
            (link.input, link.output) = (BytesMut::new(), BytesMut::new());
            self.actions.push_back(Action::Close(id));
        }
    }

    pub(super) fn role(&self, id: LinkId) -> Option<Role> {
        Some(self.by_id.get(&id)?.role)
    }

    pub(super) fn is_connected(&self, id: LinkId) -> bool {
        self.by_id.get(&id).is_some_and(|link| link.is_connected)
    }

    pub(super) fn fault(&self, id: LinkId) -> Option<&str> {
        self.by_id.get(&id)?.fault.as_deref()
    }

    /// Closes a replication stream that is no longer used. If the peer's request was refused, it stays open until the reason is sent.
    pub(super) fn release(&mut self, id: LinkId) {
        if self
            .by_id
            .get(&id)
            .is_some_and(|link| link.role != Role::Closing)
        {
            self.remove(id);
        }
    }

    /// Closes a connection, and forgets it.
    pub fn remove(&mut self, id: LinkId) {
        if self
            .by_id
            .remove(&id)
            .is_some_and(|link| link.fault.is_none())
        {
            self.actions.push_back(Action::Close(id));
        }
    }

    /// Sends `reason` to the peer, and then closes the connection.
    pub(super) fn refuse(&mut self, id: LinkId, reason: String) {
        if let Some(link) = self.by_id.get_mut(&id) {
            link.held.clear();
            link.encode_keys();
        }
        self.send(id, &Frame::Refused(reason));
        match self.by_id.get_mut(&id).filter(|link| link.is_connected) {
            Some(link) => (link.role, link.input) = (Role::Closing, BytesMut::new()),
            None => self.remove(id),
        }
    }

    pub(super) fn send(&mut self, id: LinkId, frame: &Frame) {
        if let Some(link) = self.by_id.get_mut(&id).filter(|link| link.fault.is_none()) {
            if link.held.is_empty() && link.admits(frame) {
                link.write(frame);
            } else {
                link.held.push_back(frame.clone());
            }
        }
    }

    /// Whether the connection is established and its output is not backed up.
    pub(super) fn is_draining(&self, id: LinkId) -> bool {
        let link = self.by_id.get(&id);
        link.is_some_and(|link| {
            link.is_connected && link.output.len() < OUTPUT_BYTES && link.held.is_empty()
        })
    }

    /// Whether flow control allows another frame of entries.
    pub(super) fn has_window(&self, id: LinkId, window_bytes: usize) -> bool {
        let (link, window) = (self.by_id.get(&id), WINDOW_BYTES.min(window_bytes as u64));
        link.is_some_and(|link| link.is_connected && link.in_flight < window)
    }

    /// About the bytes of entries that the peer has processed. It also grows while a long frame is on its way there.
    pub(super) fn credited(&self, id: LinkId) -> u64 {
        self.by_id.get(&id).map_or(0, |link| link.credited)
    }

    /// The next frame of a stream.
    pub(super) fn peek(&self, id: LinkId) -> Option<&Frame> {
        self.by_id.get(&id)?.inbox.front()
    }

    pub(super) fn pop(&mut self, id: LinkId) -> Option<Frame> {
        let link = self.by_id.get_mut(&id)?;
        let frame = link.inbox.pop_front()?;
        link.inbox_bytes -= cost(&frame);
        link.owed += cost(&frame);
        Some(frame)
    }

    /// As [`Links::pop`], but tells the sender promptly that it may send more. Normally an acknowledgement does that, but none will
    /// follow this frame.
    pub(super) fn pop_and_credit(&mut self, id: LinkId) -> Option<Frame> {
        self.by_id.get_mut(&id)?.is_credit_due = true;
        self.pop(id)
    }

    /// Keeps silence until `at` from timing connections out, because a member was busy with a slow
    /// command.
    pub fn excuse_silence(&mut self, at: Instant) {
        self.excused_until = self.excused_until.max(at);
    }

    /// Closes silent connections, returns flow control credit, and emits `Action::Send`. Call it after all frames are queued.
    pub fn drive(&mut self, down_after: Duration, now: Instant) {
        let mut silent = Vec::new();
        for (id, link) in self
            .by_id
            .iter_mut()
            .filter(|(_, link)| link.fault.is_none())
        {
            let is_one_way = link.role == Role::To && link.is_connected;
            if !is_one_way && link.heard_at.max(self.excused_until) + down_after <= now {
                silent.push(*id);
                continue;
            }
            link.encode_keys();
            // Return flow control credit if much is owed, if it is urgent or can share a packet with other output, or as a keep-alive.
            let is_due = link.owed >= WINDOW_BYTES / 8
                || (link.owed > 0 && (link.is_credit_due || !link.output.is_empty()))
                || link.credited_at + down_after / KEEPALIVES <= now;
            if link.role == Role::Stream && is_due {
                Frame::Credit(link.next_credit()).encode(&mut link.output);
                (link.credited_at, link.is_credit_due) = (now, false);
            }
            if link.is_connected && !link.is_announced && !link.output.is_empty() {
                link.is_announced = true;
                self.actions.push_back(Action::Send(*id));
            }
        }
        for id in silent {
            self.fail(id, "it timed out".into());
        }
    }

    /// The bytes waiting to be sent on a connection.
    pub fn output(&self, id: LinkId) -> &[u8] {
        self.by_id.get(&id).map_or(&[], |link| &link.output)
    }

    /// Removes `count` sent bytes from the output of a connection.
    pub fn handle_sent(&mut self, id: LinkId, count: usize) {
        let Some(link) = self.by_id.get_mut(&id).filter(|link| link.fault.is_none()) else {
            return;
        };
        link.output.advance(count);
        link.is_announced = !link.output.is_empty();
        if link.role == Role::Closing && link.output.is_empty() {
            self.remove(id);
        }
    }

    /// The next connect, send or close action for the host.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub(super) fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }
}

impl Link {
    /// Whether flow control allows sending `frame` now.
    fn admits(&self, frame: &Frame) -> bool {
        cost(frame) == 0 || self.in_flight < WINDOW_BYTES
    }

    fn write(&mut self, frame: &Frame) {
        self.in_flight += cost(frame);
        if matches!(frame, Frame::Keys(_)) || !self.unencoded.is_empty() {
            self.unencoded.push(frame.clone());
        } else {
            frame.encode(&mut self.output);
        }
    }

    fn encode_keys(&mut self) {
        for mut frame in self.unencoded.drain(..) {
            if let Frame::Keys(entries) = &frame
                && let Some(data) = kevy_log::compress_entries(entries)
            {
                frame = Frame::CompressedKeys(data.into());
            }
            frame.encode(&mut self.output);
        }
    }

    /// The credit to return now. While a long frame is still arriving, it is one byte in advance, so that the sender sees progress.
    fn next_credit(&mut self) -> u64 {
        let repaid = self.owed.min(self.advanced);
        let credit = std::mem::take(&mut self.owed) - repaid;
        let before = std::mem::replace(&mut self.partial_bytes, self.input.len());
        let early = credit == 0 && self.input.len() > before.max(FRAME_COST_BYTES as usize);
        self.advanced = self.advanced - repaid + u64::from(early);
        credit + u64::from(early)
    }

    fn take_credit(&mut self, bytes: u64) {
        self.in_flight = self.in_flight.saturating_sub(bytes);
        self.credited = self.credited.wrapping_add(bytes);
        while self.held.front().is_some_and(|frame| self.admits(frame))
            && let Some(frame) = self.held.pop_front()
        {
            self.write(&frame);
        }
    }

    fn poll_frame(&mut self) -> Result<Option<Frame>, String> {
        if self.is_new {
            self.is_new =
                !Frame::decode_preamble(&mut self.input).map_err(|fault| fault.to_string())?;
        }
        let is_stream = self.role == Role::Stream;
        let most_bytes = match self.role {
            Role::Stream | Role::From(_) | Role::To => MAX_MEMBER_FRAME_BYTES,
            Role::Unknown | Role::Closing => MAX_CONTROL_BYTES,
        };
        while !self.is_new
            && let Some(mut frame) =
                Frame::decode(&mut self.input, most_bytes).map_err(|fault| fault.to_string())?
        {
            if !is_stream {
                return Ok(Some(frame));
            }
            if let Frame::Credit(bytes) = frame {
                self.take_credit(bytes);
                continue;
            }
            if let Frame::CompressedKeys(data) = &frame {
                let entries =
                    kevy_log::expand_entries(data).ok_or("compressed keys are damaged")?;
                frame = Frame::Keys(entries.into());
            }
            let is_over = cost(&frame) > 0 && self.inbox_bytes >= WINDOW_BYTES + self.advanced;
            if is_over || self.inbox.len() >= INBOX_FRAMES {
                return Err("the peer ignores flow control".into());
            }
            self.inbox_bytes += cost(&frame);
            self.inbox.push_back(frame);
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests;
