//! Out-of-band messages from a primary. They have no replication offset, and are not acknowledged.

use super::message::push_line;
use super::{Echo, LINE_END, Members, Publications, StreamFault};
use crate::group::Addressee;
use crate::number::parse_digits;
use alloc::string::ToString;
use bytes::{Bytes, BytesMut};

/// The first byte of a push. No other message begins with it.
pub const PUSH_PREFIX: u8 = b'>';

pub(super) const PUBLISH: &str = "publish";
pub(super) const MEMBERS: &str = "members";
pub(super) const ECHO: &str = "echo";
const GROUP: &str = "group";
const SYNC: &str = "sync";
const COMMIT: &str = "commit";

/// An out-of-band message in the replication stream. It does not advance the offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Push {
    /// Pub/sub messages that were published on the primary.
    Publications(Publications),
    /// The group's members and primary, as far as the sender knows them.
    Members(Members),
    /// The group identity that the replica must expect from now on. It precedes the handshake's answer, or follows once
    /// the group has an id.
    Group(Addressee),
    /// A kind that this version does not know.
    Unknown,
    /// The answer to a replica that measures its staleness.
    Echo(Echo),
    /// Whether replies wait for this replica's syncs from now on, so that it must not put them off.
    Sync(bool),
    /// The offset of the last entry that no power loss and no election can undo.
    Commit(u64),
}

impl Push {
    /// Parses an out-of-band message from the `kind` and `payload` that [`decode_push`](super::decode_push) has found.
    ///
    /// # Errors
    /// If the payload is malformed for its kind.
    pub fn parse(kind: &[u8], payload: Bytes) -> Result<Self, StreamFault> {
        let push = match core::str::from_utf8(kind) {
            Ok(PUBLISH) => Publications::parse(payload).map(Self::Publications),
            Ok(MEMBERS) => Members::parse(&payload).map(Self::Members),
            Ok(GROUP) => Addressee::parse(&payload).map(Self::Group),
            Ok(ECHO) => Echo::parse(&payload).map(Self::Echo),
            Ok(SYNC) => matches!(&payload[..], b"0" | b"1").then(|| Self::Sync(payload[0] == b'1')),
            Ok(COMMIT) => parse_digits(&payload).map(Self::Commit),
            Ok(_) | Err(_) => Some(Self::Unknown),
        };
        push.ok_or(StreamFault::Envelope)
    }
}

/// Appends a [`Push::Group`] message, which tells the replica its primary's group identity.
pub fn push_group(out: &mut BytesMut, group: Addressee) {
    let text = group.to_string();
    push_frame(out, GROUP, text.len(), |out| {
        out.extend_from_slice(text.as_bytes());
    });
}

/// Appends a [`Push::Sync`] message.
pub fn push_sync(out: &mut BytesMut, is_wanted: bool) {
    push_frame(out, SYNC, 1, |out| {
        out.extend_from_slice(if is_wanted { b"1" } else { b"0" });
    });
}

/// Appends a [`Push::Commit`] message.
pub fn push_commit(out: &mut BytesMut, offset: u64) {
    let mut digits = itoa::Buffer::new();
    let digits = digits.format(offset).as_bytes();
    push_frame(out, COMMIT, digits.len(), |out| {
        out.extend_from_slice(digits);
    });
}

/// Appends a push message. `write` must append exactly `length` bytes of payload.
pub(crate) fn push_frame(
    out: &mut BytesMut,
    kind: &str,
    length: usize,
    write: impl FnOnce(&mut BytesMut),
) {
    let kind_length = kind.len();
    push_line(
        out,
        format_args!(">2\r\n${kind_length}\r\n{kind}\r\n${length}"),
    );
    out.reserve(length + LINE_END.len());
    write(out);
    out.extend_from_slice(LINE_END);
}
