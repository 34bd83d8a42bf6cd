//! Encodes election messages.

use super::{POSITION_BYTES, VERSION};
use crate::election::fields::field;
use crate::election::{Echo, Envelope, Message, NodeId, Positions, Refusal, Standing};
use crate::replication::Epoch;
use bytes::{BufMut, BytesMut};

/// The wire codes of the message kinds.
pub(super) mod kind {
    pub(crate) const HEARTBEAT: u8 = 1;
    pub(crate) const OFFER: u8 = 2;
    pub(crate) const ACCEPT: u8 = 3;
    pub(crate) const REFUSE: u8 = 4;
    pub(crate) const HANDOVER: u8 = 5;
    /// An announcement is not an election message, so its code is outside their range.
    pub(crate) const ANNOUNCE: u8 = 32;
}

/// The wire tags of the fields.
pub(super) mod tag {
    pub(crate) const FROM: u8 = 1;
    pub(crate) const TO: u8 = 2;
    pub(crate) const TABLE: u8 = 3;
    pub(crate) const EPOCH: u8 = 4;
    pub(crate) const STANDING: u8 = 5;
    pub(crate) const PRIMARY: u8 = 6;
    pub(crate) const ROUND: u8 = 7;
    pub(crate) const ECHO_ROUND: u8 = 8;
    pub(crate) const ECHO_PROMISE: u8 = 9;
    pub(crate) const RESIGNED: u8 = 10;
    pub(crate) const FREE: u8 = 11;
    pub(crate) const BLANK: u8 = 12;
    pub(crate) const POSITIONS: u8 = 13;
    pub(crate) const OFFERED: u8 = 14;
    pub(crate) const REASON: u8 = 15;
    pub(crate) const STREAM_PORT: u8 = 16;
    /// The highest tag.
    pub(crate) const LAST: u8 = STREAM_PORT;
}

/// Appends the frame of a message. Absent fields, false flags and zero epochs are omitted.
pub fn encode_frame(envelope: &Envelope, out: &mut BytesMut) {
    let parties = (&envelope.from, &envelope.to, envelope.table);
    frame(out, kind_of(&envelope.message), parties, |out| {
        message(out, &envelope.message);
    });
}

/// Appends a frame of `kind`: the fields that every frame has, and then those that `fields` appends.
pub(crate) fn frame(
    out: &mut BytesMut,
    kind: u8,
    (from, to, table): (&NodeId, &NodeId, u32),
    fields: impl FnOnce(&mut BytesMut),
) {
    let start = out.len();
    out.put_u32_le(0);
    out.put_u8(VERSION);
    out.put_u8(kind);
    id(out, tag::FROM, from);
    id(out, tag::TO, to);
    field(out, tag::TABLE, &table.to_le_bytes());
    fields(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
}

fn kind_of(message: &Message) -> u8 {
    match message {
        Message::Heartbeat(_) => kind::HEARTBEAT,
        Message::Offer(_) => kind::OFFER,
        Message::Accept(_) => kind::ACCEPT,
        Message::Refuse(_) => kind::REFUSE,
        Message::Handover(_) => kind::HANDOVER,
        Message::Unknown => 0,
    }
}

fn message(out: &mut BytesMut, message: &Message) {
    epoch(out, tag::EPOCH, message.epoch());
    match message {
        Message::Heartbeat(heartbeat) => {
            let standing = standing_code(heartbeat.standing);
            field(out, tag::STANDING, &[standing]);
            if let Some(primary) = &heartbeat.primary {
                id(out, tag::PRIMARY, primary);
            }
            field(out, tag::ROUND, &heartbeat.round.to_le_bytes());
            if let Some(last) = &heartbeat.echo {
                echo(out, last);
            }
            epoch(out, tag::RESIGNED, heartbeat.resigned);
            flag(out, tag::FREE, heartbeat.free);
            flag(out, tag::BLANK, heartbeat.blank);
            positions(out, &heartbeat.positions);
            if let Some(port) = heartbeat.stream_port {
                field(out, tag::STREAM_PORT, &port.to_le_bytes());
            }
        }
        Message::Offer(offer) => {
            epoch(out, tag::RESIGNED, offer.resigned);
            positions(out, &offer.positions);
        }
        Message::Accept(accept) => positions(out, &accept.positions),
        Message::Refuse(refuse) => {
            epoch(out, tag::OFFERED, refuse.offered);
            field(out, tag::REASON, &[reason_code(refuse.reason)]);
        }
        Message::Handover(_) | Message::Unknown => {}
    }
}

fn id(out: &mut BytesMut, tag: u8, id: &NodeId) {
    field(out, tag, id.as_bytes());
}

fn epoch(out: &mut BytesMut, tag: u8, epoch: Epoch) {
    if epoch != Epoch(0) {
        field(out, tag, &epoch.0.to_le_bytes());
    }
}

fn echo(out: &mut BytesMut, echo: &Echo) {
    field(out, tag::ECHO_ROUND, &echo.round.to_le_bytes());
    if let Some(promise) = echo.promise {
        field(out, tag::ECHO_PROMISE, &promise.0.to_le_bytes());
    }
}

pub(crate) fn flag(out: &mut BytesMut, tag: u8, set: bool) {
    if set {
        field(out, tag, &[]);
    }
}

fn positions(out: &mut BytesMut, positions: &Positions) {
    let shards = positions.shards();
    out.put_u8(tag::POSITIONS);
    out.put_u16_le((shards.len() * POSITION_BYTES) as u16);
    for shard in shards {
        out.put_u64_le(shard.epoch.0);
        out.put_u64_le(shard.offset);
    }
}

/// The roles, indexed by their wire code.
pub(super) const STANDINGS: [Standing; 5] = [
    Standing::Starting,
    Standing::Follower,
    Standing::Candidate,
    Standing::Elected,
    Standing::Primary,
];

fn standing_code(standing: Standing) -> u8 {
    match standing {
        Standing::Starting => 0,
        Standing::Follower => 1,
        Standing::Candidate => 2,
        Standing::Elected => 3,
        Standing::Primary => 4,
    }
}

/// The reasons for refusing a vote, indexed by their wire code.
pub(super) const REASONS: [Refusal; 6] = [
    Refusal::Stale,
    Refusal::Behind,
    Refusal::Voted,
    Refusal::HasPrimary,
    Refusal::Starting,
    Refusal::Blank,
];

fn reason_code(reason: Refusal) -> u8 {
    match reason {
        Refusal::Stale => 0,
        Refusal::Behind => 1,
        Refusal::Voted => 2,
        Refusal::HasPrimary => 3,
        Refusal::Starting => 4,
        Refusal::Blank => 5,
    }
}
