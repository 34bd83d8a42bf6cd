//! The connection to the target of a move, at the port of its clients: requests in order, and their replies.

use super::address;
use super::control::Control;
use super::sending::Sending;
use crate::base::{Env, Slot};
use bytes::{Buf, BytesMut};
use kevy_proto::election::NodeId;
use kevy_proto::resp::encode_request;
use kevy_proto::scope::MoveId;
use kevy_scope::ScopeIndex;
use std::collections::VecDeque;

/// Numbers of connections for moves have this bit and none above it.
const MOVE: u64 = 1 << 61;
/// The longest reply that is read.
const MAX_REPLY_BYTES: usize = 64 * 1024;

/// Whether a connection that was asked for with this number is one for a move.
pub(crate) fn is_of_move(number: u64) -> bool {
    number >> 61 == 1
}

/// The connection to the target.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) id: MoveId,
    pub(super) number: u64,
    pub(super) slot: Option<Slot>,
    pub(super) output: BytesMut,
    input: BytesMut,
    /// For each request that was not answered: whether the answer is waited for.
    unanswered: VecDeque<bool>,
    awaits_writable: bool,
    is_announced: bool,
    /// It is closed once everything is sent.
    pub(super) is_closing: bool,
}

impl Link {
    fn new(id: MoveId, number: u64) -> Self {
        Self {
            id,
            number,
            slot: None,
            output: BytesMut::new(),
            input: BytesMut::new(),
            unanswered: VecDeque::new(),
            awaits_writable: false,
            is_announced: false,
            is_closing: false,
        }
    }
}

impl Sending {
    /// The next connection to be made.
    pub(super) fn poll_connect(&mut self) -> Option<(u64, String)> {
        self.connects.pop_front()
    }

    fn link_at(&mut self, slot: Slot) -> Option<&mut Link> {
        self.link.as_mut().filter(|link| link.slot == Some(slot))
    }
}

impl Control {
    /// Sends a frame to the target.
    pub(super) fn transmit_frame(
        &mut self,
        env: &mut Env,
        id: MoveId,
        (to, scope): (NodeId, ScopeIndex),
        frame: &[u8],
        awaited: bool,
    ) {
        let prefix = self.prefix_of(scope).to_owned();
        let address = address(&self.membership, &to);
        let sending = &mut self.sending;
        if sending.link.as_ref().is_none_or(|link| link.id != id) {
            if !awaited {
                // Nobody is there to be told.
                return;
            }
            sending.next_number += 1;
            let number = MOVE | sending.next_number;
            let old = sending.link.replace(Link::new(id, number));
            sending.connects.push_back((number, address));
            if let Some(slot) = old.and_then(|link| link.slot) {
                env.sockets().close(slot);
            }
        }
        if let Some(link) = self.sending.link.as_mut() {
            let words = [&b"MOVE-SCOPE-INGEST"[..], prefix.as_bytes(), frame];
            encode_request(words, &mut link.output);
            link.unanswered.push_back(awaited);
        }
        self.announce_move_link(env);
    }

    fn announce_move_link(&mut self, env: &mut Env) {
        if let Some(link) = self.sending.link.as_mut()
            && let Some(slot) = link.slot
            && !link.output.is_empty()
            && !link.awaits_writable
            && !link.is_announced
        {
            link.is_announced = true;
            env.sockets().announce(slot);
        }
    }

    /// Whether a connection is for a move.
    pub(crate) fn is_move_link(&self, slot: Slot) -> bool {
        let link = self.sending.link.as_ref();
        link.is_some_and(|link| link.slot == Some(slot))
    }

    /// The next connection to a target that is to be made.
    pub(crate) fn poll_move_connect(&mut self) -> Option<(u64, String)> {
        self.sending.poll_connect()
    }

    /// The connection to a target is there.
    pub(crate) fn move_connected(&mut self, env: &mut Env, slot: Slot, number: u64) {
        let link = self.sending.link.as_mut();
        match link.filter(|link| link.number == number) {
            Some(link) => {
                link.slot = Some(slot);
                self.announce_move_link(env);
            }
            None => env.sockets().close(slot),
        }
    }

    /// It could not be made, or is lost.
    pub(crate) fn move_link_lost(&mut self, env: &mut Env, number: u64, reason: &str) {
        let now = env.clock();
        let sending = &mut self.sending;
        let Some(link) = sending.link.take_if(|link| link.number == number) else {
            return;
        };
        if link.unanswered.contains(&true) {
            let text = format!("the target cannot be reached: {reason}");
            self.ownership.handle_ingest_reply(link.id, Err(text), now);
        }
        if let Some(slot) = link.slot {
            env.sockets().close(slot);
        }
        self.carry_out_scope_effects(env);
    }

    pub(crate) fn move_link_closed(&mut self, env: &mut Env, slot: Slot) {
        let number = self.sending.link_at(slot).map(|link| link.number);
        match number {
            Some(number) => self.move_link_lost(env, number, "it closed the connection"),
            None => env.sockets().close(slot),
        }
    }

    /// Replies of the target came.
    pub(crate) fn move_link_bytes(&mut self, env: &mut Env, slot: Slot, bytes: &[u8]) {
        if let Some(link) = self.sending.link_at(slot) {
            link.input.extend_from_slice(bytes);
        }
        while let Some((id, is_awaited, reply)) = self.next_move_reply(slot) {
            if is_awaited {
                let now = env.clock();
                self.ownership.handle_ingest_reply(id, reply, now);
                self.carry_out_scope_effects(env);
            }
        }
        let is_too_long = self
            .sending
            .link_at(slot)
            .is_some_and(|link| link.input.len() > MAX_REPLY_BYTES);
        if is_too_long {
            self.move_link_closed(env, slot);
        }
    }

    fn next_move_reply(&mut self, slot: Slot) -> Option<(MoveId, bool, Result<(), String>)> {
        let link = self.sending.link_at(slot)?;
        let end = link.input.windows(2).position(|two| two == b"\r\n")?;
        let text = link.input.split_to(end);
        link.input.advance(2);
        let is_awaited = link.unanswered.pop_front().unwrap_or(false);
        let reply = match text.split_first() {
            Some((b'+', _)) => Ok(()),
            Some((b'-', error)) => Err(String::from_utf8_lossy(error).into_owned()),
            Some(_) | None => Err("ERR the target's reply is not valid RESP".into()),
        };
        Some((link.id, is_awaited, reply))
    }

    pub(crate) fn move_link_output(&self, slot: Slot) -> &[u8] {
        let link = self.sending.link.as_ref();
        link.filter(|link| link.slot == Some(slot))
            .map_or(&[], |link| &link.output)
    }

    pub(crate) fn move_link_sent(&mut self, env: &mut Env, slot: Slot, count: usize) {
        let mut ends = None;
        if let Some(link) = self.sending.link_at(slot) {
            link.output.advance(count);
            link.awaits_writable = !link.output.is_empty();
            ends = (link.is_closing && link.output.is_empty()).then_some(link.number);
        }
        if let Some(number) = ends {
            self.move_link_lost(env, number, "it is over");
        }
    }

    pub(crate) fn move_link_is_due(&mut self, slot: Slot) -> bool {
        let link = self.sending.link_at(slot);
        link.is_some_and(|link| {
            link.is_announced = false;
            !link.awaits_writable && !link.output.is_empty()
        })
    }
}
