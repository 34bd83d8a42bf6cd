//! A replica's handshake, the primary's answer, and the replica's later requests.

use super::decode::{StreamFault, word};
use super::message::push_line;
use super::{Capabilities, Epoch, History, HistoryId, VERSION};
use crate::number::parse_digits;
use crate::resp::{Args, encode_request};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::BytesMut;
use core::fmt;

/// The longest name of a replica.
pub const MAX_REPLICA_ID_BYTES: usize = 64;
const MAX_HOST_BYTES: usize = 255;
/// The longest text of an error that is kept.
const MAX_TEXT_BYTES: usize = 512;

/// Whether a replica may announce this host. It appears in a line of `INFO`, so it must not contain that line's separators.
pub fn is_announced_host(host: &[u8]) -> bool {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b",=".contains(byte);
    (1..=MAX_HOST_BYTES).contains(&host.len()) && host.iter().all(is_plain)
}

/// The `REPLICATE` request with which a replica opens a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handshake {
    /// The last entry the replica has applied; 0 says that its key space is empty.
    pub from: u64,
    /// The replica's name in visible ASCII, which identifies it across reconnections.
    pub id: String,
    /// The election epoch of the replica's data at offset `from`.
    pub epoch: Option<Epoch>,
    /// The replication id of the replica's data at offset `from`.
    pub history: Option<HistoryId>,
    /// How many shards the replica has.
    pub shards: Option<u16>,
    /// The shard that this connection is for.
    pub shard: Option<u16>,
    /// The replica requests a full sync regardless of `from`, because the history of its data is unknown.
    pub full: bool,
    /// The host under which the replica wants to be listed, in place of the address that it connects from.
    pub host: Option<String>,
    /// The replica's client port.
    pub port: Option<u16>,
    /// The sender has won the election of this epoch, and asks a voter for the entries that it lacks.
    pub catch_up: Option<Epoch>,
    /// Which version of the protocol the replica speaks.
    pub version: u32,
}

/// A request from a replica to its primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerRequest {
    /// The handshake, which is the first request.
    Replicate(Handshake),
    /// `REPLCONF ACK`, which reports the replica's progress.
    Ack {
        /// The offset of the last applied entry.
        offset: u64,
        /// The offset of the last entry that is durable on the replica, if reported.
        durable: Option<u64>,
    },
    /// An empty request or an unknown `REPLCONF` option. It gets no reply.
    Ignored,
}

/// Why a replica's request is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestFault {
    /// The replication port does not accept this command.
    #[error("this port is for replicas: REPLICATE FROM <offset> ID <name>")]
    Command,
    /// A required argument is missing, or an option has no value.
    #[error("REPLICATE needs FROM <offset> ID <name>, then name-value pairs")]
    Shape,
    /// A value is no number, or out of range.
    #[error("a number is malformed or out of range")]
    Number,
    /// The name is empty, too long, or has other characters than visible ASCII.
    #[error("ID must be 1 to 64 visible ASCII characters")]
    Id,
}

/// The parameters that a primary sends when it accepts a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    /// The primary's current election epoch.
    pub epoch: Epoch,
    /// For a partial resync, the offset that was requested. For a full sync, the primary's current offset.
    pub offset: u64,
    /// How many shards the primary has, if it says so.
    pub shards: Option<u16>,
    /// The primary's replication history, if reported.
    pub history: Option<History>,
    /// The port of its clients, if it says so.
    pub port: Option<u16>,
}

/// The primary's answer to a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Entries follow, from the one after the offset asked for.
    Continue(Terms),
    /// A snapshot follows, then entries.
    Full(Terms),
    /// The handshake is refused, and the connection ends.
    Refused(String),
}

impl Handshake {
    /// Creates a handshake that resumes at offset `from`, with no optional fields.
    pub fn new(id: &str, from: u64) -> Self {
        Self {
            from,
            id: id.into(),
            epoch: None,
            history: None,
            shards: None,
            shard: None,
            full: false,
            host: None,
            port: None,
            catch_up: None,
            version: VERSION,
        }
    }

    /// Appends the request.
    pub fn encode(&self, out: &mut BytesMut) {
        self.encode_with(Capabilities::default(), out);
    }

    /// Appends the request, including the optional `capabilities`.
    pub fn encode_with(&self, capabilities: Capabilities, out: &mut BytesMut) {
        let mut words = alloc::vec![
            String::from("REPLICATE"),
            String::from("FROM"),
            format!("{}", self.from),
            String::from("ID"),
            self.id.clone(),
            String::from("VERSION"),
            format!("{}", self.version),
        ];
        let mut pair = |key: &str, value: Option<String>| {
            words.extend(value.into_iter().flat_map(|value| [key.into(), value]));
        };
        pair("EPOCH", self.epoch.map(|epoch| format!("{epoch}")));
        pair("HISTORY", self.history.map(|id| format!("{id}")));
        pair("SHARDS", self.shards.map(|shards| format!("{shards}")));
        pair("SHARD", self.shard.map(|shard| format!("{shard}")));
        pair("SYNC", self.full.then(|| "full".into()));
        pair("HOST", self.host.clone());
        pair("PORT", self.port.map(|port| format!("{port}")));
        pair("CATCHUP", self.catch_up.map(|epoch| format!("{epoch}")));
        pair("CAPA", capabilities.names());
        pair("MEMBER", capabilities.member.map(|id| format!("{id}")));
        pair("TO", capabilities.addressee.map(|to| format!("{to}")));
        let words: Vec<_> = words.iter().map(String::as_bytes).collect();
        encode_request(words, out);
    }

    fn parse(pairs: Args<'_>) -> Result<Self, RequestFault> {
        let mut handshake = Self::new("", 0);
        handshake.version = 1;
        let (mut from, mut named) = (false, false);
        let words: Vec<_> = pairs.iter().collect();
        for pair in words.chunks(2) {
            let [key, value] = pair else {
                return Err(RequestFault::Shape);
            };
            from |= key.eq_ignore_ascii_case(b"FROM");
            named |= key.eq_ignore_ascii_case(b"ID");
            handshake.take(key, value)?;
        }
        if from && named {
            Ok(handshake)
        } else {
            Err(RequestFault::Shape)
        }
    }

    fn take(&mut self, key: &[u8], value: &[u8]) -> Result<(), RequestFault> {
        match &key.to_ascii_uppercase()[..] {
            b"FROM" => self.from = offset(value)?,
            b"ID" => self.id = replica_id(value)?,
            b"EPOCH" => self.epoch = Some(Epoch(offset(value)?)),
            // An invalid id is treated as an unknown history.
            b"HISTORY" => self.history = HistoryId::parse(value),
            b"SHARDS" => self.shards = Some(parse_digits(value).ok_or(RequestFault::Number)?),
            b"SHARD" => self.shard = Some(parse_digits(value).ok_or(RequestFault::Number)?),
            b"SYNC" => self.full = value.eq_ignore_ascii_case(b"full"),
            b"HOST" if is_announced_host(value) => {
                self.host = Some(String::from_utf8_lossy(value).into());
            }
            b"PORT" => self.port = Some(parse_digits(value).ok_or(RequestFault::Number)?),
            b"CATCHUP" => self.catch_up = Some(Epoch(offset(value)?)),
            b"VERSION" => self.version = parse_digits(value).ok_or(RequestFault::Number)?,
            _ => {}
        }
        Ok(())
    }
}

fn offset(value: &[u8]) -> Result<u64, RequestFault> {
    word(value).map_err(|_| RequestFault::Number)
}

fn replica_id(value: &[u8]) -> Result<String, RequestFault> {
    let sound =
        (1..=MAX_REPLICA_ID_BYTES).contains(&value.len()) && value.iter().all(u8::is_ascii_graphic);
    let text = core::str::from_utf8(value).ok().filter(|_| sound);
    text.map(Into::into).ok_or(RequestFault::Id)
}

impl PeerRequest {
    /// Reads a request.
    ///
    /// # Errors
    /// If the request is not a valid request of a replica.
    pub fn parse(args: Args<'_>) -> Result<Self, RequestFault> {
        if args.is_empty() {
            return Ok(Self::Ignored);
        }
        let command = args.at(0);
        if command.eq_ignore_ascii_case(b"REPLICATE") {
            return Handshake::parse(args.skip(1)).map(Self::Replicate);
        }
        if !command.eq_ignore_ascii_case(b"REPLCONF") {
            return Err(RequestFault::Command);
        }
        if !args.get(1).is_some_and(|w| w.eq_ignore_ascii_case(b"ACK")) {
            return Ok(Self::Ignored);
        }
        let durable = args.get(3).is_some_and(|w| w.eq_ignore_ascii_case(b"FACK"));
        let durable = args.get(4).filter(|_| durable).map(offset).transpose()?;
        Ok(Self::Ack {
            offset: offset(args.get(2).ok_or(RequestFault::Shape)?)?,
            durable,
        })
    }
}

impl Answer {
    /// Appends the answer's line. An error text is cut at its first line break, so that it cannot
    /// inject a message.
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Continue(terms) => terms.encode("ACK", out),
            Self::Full(terms) => terms.encode("FULLSYNC", out),
            Self::Refused(text) => {
                let text = text.lines().next().unwrap_or_default();
                push_line(out, format_args!("-{text}"));
            }
        }
    }

    pub(super) fn continues(
        epoch: &[u8],
        offset: &[u8],
        pairs: &[&[u8]],
    ) -> Result<Self, StreamFault> {
        Terms::parse(epoch, offset, pairs).map(Self::Continue)
    }

    pub(super) fn full(epoch: &[u8], offset: &[u8], pairs: &[&[u8]]) -> Result<Self, StreamFault> {
        Terms::parse(epoch, offset, pairs).map(Self::Full)
    }

    pub(super) fn refused(text: &[u8]) -> Self {
        let text = &text[..text.len().min(MAX_TEXT_BYTES)];
        Self::Refused(String::from_utf8_lossy(text).into_owned())
    }
}

impl Terms {
    fn encode(&self, word: &str, out: &mut BytesMut) {
        let mut line = format!("+{word} {} {}", self.epoch, self.offset);
        let mut pair = |key: &str, value: &dyn fmt::Display| {
            // Writing to a string cannot fail.
            let _ = fmt::Write::write_fmt(&mut line, format_args!(" {key} {value}"));
        };
        if let Some(shards) = &self.shards {
            pair("SHARDS", shards);
        }
        if let Some(history) = &self.history {
            pair("HISTORY", history);
        }
        if let Some(port) = &self.port {
            pair("PORT", port);
        }
        push_line(out, format_args!("{line}"));
    }

    fn parse(epoch: &[u8], offset: &[u8], pairs: &[&[u8]]) -> Result<Self, StreamFault> {
        let mut terms = Self {
            epoch: Epoch(word(epoch)?),
            offset: word(offset)?,
            shards: None,
            history: None,
            port: None,
        };
        for pair in pairs.chunks(2) {
            match pair {
                [b"SHARDS", shards] => {
                    terms.shards = Some(parse_digits(shards).ok_or(StreamFault::Number)?);
                }
                [b"HISTORY", history] => {
                    terms.history = Some(History::parse(history).ok_or(StreamFault::Number)?);
                }
                [b"PORT", port] => {
                    terms.port = Some(parse_digits(port).ok_or(StreamFault::Number)?);
                }
                _ => {}
            }
        }
        Ok(terms)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{StreamLimits, StreamMessage, decode_message, push_ack};
    use super::*;
    use crate::resp::{Decoded, Decoder, RequestBuffer};
    use proptest::prelude::*;

    fn parse(words: &str) -> Result<PeerRequest, RequestFault> {
        let words = RequestBuffer::from_slices(words.split(' ').map(str::as_bytes));
        PeerRequest::parse(words.args())
    }

    fn read(bytes: &[u8]) -> PeerRequest {
        let mut decoder = Decoder::new();
        let outcome = decoder.decode(bytes);
        let consumed = bytes.len();
        assert_eq!(outcome, Ok(Decoded::Request { consumed }));
        PeerRequest::parse(decoder.args(bytes)).expect("a request")
    }

    #[test]
    fn the_replicate_handshake_requires_only_its_from_and_id_options() {
        let expected = Handshake {
            version: 1,
            ..Handshake::new("r1", 7)
        };
        let expected = PeerRequest::Replicate(expected);
        assert_eq!(parse("REPLICATE FROM 7 ID r1"), Ok(expected.clone()));
        assert_eq!(
            parse("replicate id r1 from 7 later thing"),
            Ok(expected.clone())
        );
        assert_eq!(parse("REPLICATE FROM 7 ID r1 HISTORY short"), Ok(expected));
    }

    #[test]
    fn an_invalid_handshake_is_refused() {
        assert_eq!(parse("REPLICATE"), Err(RequestFault::Shape));
        assert_eq!(parse("REPLICATE FROM 7"), Err(RequestFault::Shape));
        assert_eq!(
            parse("REPLICATE FROM 7 ID r EPOCH"),
            Err(RequestFault::Shape)
        );
        assert_eq!(parse("REPLICATE FROM -7 ID r"), Err(RequestFault::Number));
        assert_eq!(
            parse("REPLICATE FROM 7 ID r SHARDS 70000"),
            Err(RequestFault::Number)
        );
        assert_eq!(parse("REPLICATE FROM 7 ID \u{fc}"), Err(RequestFault::Id));
        let long = format!("REPLICATE FROM 7 ID {}", "x".repeat(65));
        assert_eq!(parse(&long), Err(RequestFault::Id));
        assert_eq!(parse("GET k"), Err(RequestFault::Command));
        assert_eq!(parse("REPLCONF ACK"), Err(RequestFault::Shape));
        assert_eq!(parse("REPLCONF ACK x"), Err(RequestFault::Number));
        assert_eq!(parse("REPLCONF GETACK *"), Ok(PeerRequest::Ignored));
    }

    #[test]
    fn a_handshake_error_reply_is_truncated_at_its_first_line_break() {
        let mut out = BytesMut::new();
        Answer::Refused("ERR no\r\n+ACK 1 1".into()).encode(&mut out);
        assert_eq!(&out[..], b"-ERR no\r\n");
    }

    fn answers() -> impl Strategy<Value = Answer> {
        let number = 0..=(i64::MAX as u64);
        let terms = (
            number.clone(),
            number,
            any::<Option<u16>>(),
            any::<Option<u128>>(),
        );
        (terms, any::<bool>()).prop_map(|((epoch, offset, shards, id), full)| {
            let terms = Terms {
                epoch: Epoch(epoch),
                offset,
                shards,
                history: id.map(|id| History::begin(HistoryId(id), Epoch(epoch), offset)),
                port: shards,
            };
            if full {
                Answer::Full(terms)
            } else {
                Answer::Continue(terms)
            }
        })
    }

    proptest! {
        #[test]
        fn a_handshake_round_trips(
            from in 0..=(i64::MAX as u64), id in "[!-~]{1,64}", epoch in 0..=(i64::MAX as u64), history in any::<Option<u128>>(),
            shards in any::<Option<u16>>(), shard in any::<Option<u16>>(), full in any::<bool>(), port in any::<Option<u16>>(),
        ) {
            let handshake = Handshake {
                from, id, epoch: Some(Epoch(epoch)), history: history.map(HistoryId), shards, shard, full, port,
                host: full.then(|| "kevy.example".into()), catch_up: port.map(|port| Epoch(port.into())), version: VERSION,
            };
            let mut out = BytesMut::new();
            handshake.encode(&mut out);
            prop_assert_eq!(read(&out), PeerRequest::Replicate(handshake));
        }

        #[test]
        fn a_handshake_reply_round_trips(answer in answers()) {
            let mut out = BytesMut::new();
            answer.encode(&mut out);
            let read = decode_message(&out, &StreamLimits::default());
            prop_assert_eq!(read, Ok(Some((StreamMessage::Answer(answer), out.len()))));
        }

        #[test]
        fn an_acknowledgement_round_trips(offset in 0..=(i64::MAX as u64), durable in prop::option::of(0..=(i64::MAX as u64))) {
            let mut out = BytesMut::new();
            push_ack(&mut out, offset, durable);
            prop_assert_eq!(read(&out), PeerRequest::Ack { offset, durable });
        }
    }
}
