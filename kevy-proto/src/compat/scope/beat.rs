//! The *beat*, which is the part of a heartbeat that carries each scope's term and lease holder, and its encoder.

use super::{Given, MoveId, Prefix, Term};
use crate::compat::election::{flag, frame};
use crate::election::fields::field;
use crate::election::{Announcement, NodeId};
use alloc::vec::Vec;
use bytes::{BufMut, BytesMut};

/// The scope state of a heartbeat, with its sender and its receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BeatEnvelope {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// A checksum of the sender's table of members.
    pub table: u32,
    /// The content.
    pub beat: Beat,
}

/// A member's election state for all scopes. The sender has stored all of it durably.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Beat {
    /// The heartbeat round number. It increases with each round, and starts at an arbitrary value after a restart.
    pub round: u64,
    /// The receiver's newest heartbeat round that the sender has seen. For each scope whose `holder` is the receiver, the sender promises
    /// to support no other holder for `down_after` from then.
    pub echo: Option<u64>,
    /// The sender has lost some or all of its stored state, and grants no lease for the scopes that it omits.
    pub blank: bool,
    /// The sender's state for each scope.
    pub words: Vec<Word>,
}

/// A member's election state for one scope.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Word {
    /// The scope's key prefix.
    pub prefix: Prefix,
    /// The newest term that the member knows.
    pub term: Term,
    /// The only member to which the sender grants the scope's lease in that term.
    pub holder: NodeId,
    /// Set if the member was the scope's writer in that term, and has permanently resigned.
    pub given: Option<Given>,
    /// The term up to which the member's copy of the scope is complete. It may be the current term.
    pub data: Option<Term>,
    /// The sender's role in this term.
    pub standing: Standing,
    /// The id of the move, if the sender is currently moving the scope to another member.
    pub moving: Option<MoveId>,
}

/// The role of a member in a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Standing {
    /// The member is not the scope's lease holder.
    Follows,
    /// The member asks for votes, because the previous lease holder is silent.
    Claims,
    /// The member asks for votes, because the writers of `given_up` and all earlier terms have resigned.
    Succeeds {
        /// The newest term that was given up.
        given_up: Term,
    },
    /// A majority has voted for the member in this term.
    Won,
}

pub(super) const KIND_BEAT: u8 = 64;

/// The wire tags of the fields. The first three mean the same in frames of the election.
pub(super) mod tag {
    pub(crate) const FROM: u8 = 1;
    pub(crate) const TO: u8 = 2;
    pub(crate) const TABLE: u8 = 3;
    pub(crate) const ROUND: u8 = 32;
    pub(crate) const ECHO: u8 = 33;
    pub(crate) const BLANK: u8 = 34;
    pub(crate) const WORD: u8 = 35;
    /// The sender's group id and client addresses. Earlier releases skip this field, as they do any unknown tag.
    pub(crate) const ANNOUNCEMENT: u8 = 36;
}

pub(super) mod standing {
    pub(crate) const FOLLOWS: u8 = 0;
    pub(crate) const CLAIMS: u8 = 1;
    pub(crate) const SUCCEEDS: u8 = 2;
    pub(crate) const WON: u8 = 3;
}

/// Whether `buffer` starts with a scope heartbeat and not an election frame. `None` if the kind byte has not arrived yet.
pub fn is_beat(buffer: &[u8]) -> Option<bool> {
    buffer.get(5).map(|kind| *kind == KIND_BEAT)
}

/// Appends a heartbeat frame with the terms and lease holders of all scopes.
pub fn encode_beat(envelope: &BeatEnvelope, out: &mut BytesMut) {
    let parties = (&envelope.from, &envelope.to, envelope.table);
    frame(out, KIND_BEAT, parties, |out| put_beat(out, &envelope.beat));
}

/// Like [`encode_beat`], and includes the sender's announcement (group id, client addresses and so on).
pub(super) fn encode_announcing_beat(
    envelope: &BeatEnvelope,
    own: &Announcement,
    out: &mut BytesMut,
) {
    let mut fields = BytesMut::new();
    own.put_fields(&mut fields);
    frame(
        out,
        KIND_BEAT,
        (&envelope.from, &envelope.to, envelope.table),
        |out| {
            field(out, tag::ANNOUNCEMENT, &fields);
            put_beat(out, &envelope.beat);
        },
    );
}

fn put_beat(out: &mut BytesMut, beat: &Beat) {
    field(out, tag::ROUND, &beat.round.to_le_bytes());
    if let Some(echo) = beat.echo {
        field(out, tag::ECHO, &echo.to_le_bytes());
    }
    flag(out, tag::BLANK, beat.blank);
    for word in &beat.words {
        put_word(out, word);
    }
}

fn put_word(out: &mut BytesMut, word: &Word) {
    out.put_u8(tag::WORD);
    let at = out.len();
    out.put_u16_le(0);
    put_short(out, word.prefix.as_bytes());
    out.put_u64_le(word.term.0);
    put_short(out, word.holder.as_bytes());
    put_optional(out, word.data.map(|term| term.0));
    put_optional(out, word.moving.map(|id| id.0));
    put_standing(out, word.standing);
    match &word.given {
        None => out.put_u8(0),
        Some(given) => {
            put_short(out, given.to.as_bytes());
            put_optional(out, given.by_move.map(|id| id.0));
        }
    }
    let length = (out.len() - at - 2) as u16;
    out[at..at + 2].copy_from_slice(&length.to_le_bytes());
}

fn put_standing(out: &mut BytesMut, standing: Standing) {
    match standing {
        Standing::Follows => out.put_u8(standing::FOLLOWS),
        Standing::Claims => out.put_u8(standing::CLAIMS),
        Standing::Won => out.put_u8(standing::WON),
        Standing::Succeeds { given_up } => {
            out.put_u8(standing::SUCCEEDS);
            out.put_u64_le(given_up.0);
        }
    }
}

fn put_short(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u8(bytes.len() as u8);
    out.put_slice(bytes);
}

fn put_optional(out: &mut BytesMut, number: Option<u64>) {
    out.put_u8(u8::from(number.is_some()));
    if let Some(number) = number {
        out.put_u64_le(number);
    }
}
