//! Decodes the frames between members with scopes. A declared length alone never causes an allocation.

use super::beat_decode::announcement_in;
use super::link::{HEADER_BYTES, kind};
use super::{
    CopyStatus, Generation, Heartbeat, LINK_PREAMBLE, LinkFrame, MAX_CONTROL_FRAME_BYTES, Prefix,
    StreamPosition, Subscription, Term, decode_beat,
};
use crate::election::{Announcement, NodeId};
use crate::log::{Entries, Entry};
use alloc::string::String;
use bytes::{Buf, Bytes, BytesMut};

/// Why a connection cannot be read any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkFault {
    /// The peer speaks protocol version 1, or has no `scopes` setting.
    #[error(
        "the peer runs kevy 0.1.0 or has no [cluster] scopes. Give all members the same version and the same scopes"
    )]
    Version1,
    /// The connection does not begin with the preamble.
    #[error("the peer is not a kevy member of this version")]
    Preamble,
    /// A frame of this kind is too long.
    #[error("a frame of kind {0} is too long")]
    Length(u8),
    /// A frame of this kind is unknown or malformed.
    #[error("a frame of kind {0} is malformed")]
    Malformed(u8),
}

/// Consumes the preamble from `input`. Returns false if it is incomplete.
///
/// # Errors
/// If the connection begins with something else.
pub fn decode_link_preamble(input: &mut BytesMut) -> Result<bool, LinkFault> {
    match input.first_chunk() {
        None => Ok(false),
        Some(&LINK_PREAMBLE) => {
            input.advance(LINK_PREAMBLE.len());
            Ok(true)
        }
        Some([_, _, _, _, 1, _]) => Err(LinkFault::Version1),
        Some(_) => Err(LinkFault::Preamble),
    }
}

/// Consumes the next frame from `input`, if it is complete. Only `Keys` and `Records` frames with `is_stream` may exceed the size limit.
///
/// # Errors
/// If the bytes are malformed, whatever follows them.
pub fn decode_link_frame(
    input: &mut BytesMut,
    is_stream: bool,
) -> Result<Option<LinkFrame>, LinkFault> {
    let Some([kind, length @ ..]) = input.first_chunk::<HEADER_BYTES>().copied() else {
        return Ok(None);
    };
    let length = u64::from_le_bytes(length);
    let is_unlimited = is_stream && matches!(kind, kind::KEYS | kind::RECORDS);
    if !is_unlimited && length > MAX_CONTROL_FRAME_BYTES as u64 {
        return Err(LinkFault::Length(kind));
    }
    if ((input.len() - HEADER_BYTES) as u64) < length {
        return Ok(None);
    }
    input.advance(HEADER_BYTES);
    let mut body = Reader(input.split_to(length as usize).freeze());
    let frame = body.frame(kind).filter(|_| body.0.is_empty());
    frame.map(Some).ok_or(LinkFault::Malformed(kind))
}

/// The announcement that the next frame carries, if that is a heartbeat.
pub fn peek_announcement(input: &[u8]) -> Option<Announcement> {
    let (header, body) = input.split_at_checked(HEADER_BYTES)?;
    (header[0] == kind::HEARTBEAT).then(|| announcement_in(body))?
}

/// A cursor over a frame's body.
struct Reader(Bytes);

impl Reader {
    fn frame(&mut self, kind: u8) -> Option<LinkFrame> {
        Some(match kind {
            kind::HEARTBEAT => LinkFrame::Heartbeat(self.heartbeat()?),
            kind::SUBSCRIBE => LinkFrame::Subscribe(self.subscription()?),
            kind::START => LinkFrame::Start {
                position: self.position()?,
                generation: self.generation()?,
                is_full: self.flags::<1>()?[0],
            },
            kind::KEYS => LinkFrame::Keys(self.entries()?),
            kind::RECORDS => LinkFrame::Records(self.number()?, self.entries()?),
            kind::SYNCED => LinkFrame::Synced(self.number()?),
            kind::STANDBY => LinkFrame::Standby(self.generation()?),
            kind::ACK => LinkFrame::Ack {
                applied: self.number()?,
                durable: self.number()?,
            },
            kind::CREDIT => LinkFrame::Credit(self.number()?),
            kind::INGEST => LinkFrame::Ingest(self.rest()),
            kind::INGEST_REPLY => LinkFrame::IngestReply(match self.number()? {
                0 => Ok(()),
                _ => Err(self.text()?),
            }),
            kind::REFUSED => LinkFrame::Refused(self.text()?),
            _ => return None,
        })
    }

    fn heartbeat(&mut self) -> Option<Heartbeat> {
        let (envelope, length) = decode_beat(&self.0).ok()??;
        self.0.advance(length);
        let words = envelope.beat.words.iter();
        let copies = words.map(|_| self.status()).collect::<Option<_>>()?;
        Some(Heartbeat { envelope, copies })
    }

    fn status(&mut self) -> Option<CopyStatus> {
        let [
            is_complete,
            is_serving,
            is_follower,
            is_candidate,
            is_free,
            is_loading,
            wants_back,
        ] = self.flags()?;
        Some(CopyStatus {
            newest: self.generation()?,
            complete: Some(self.generation()?).filter(|_| is_complete),
            offset: self.number()?,
            invited: match &self.short()?[..] {
                [] => None,
                name => Some(NodeId::from_bytes(name).ok()?),
            },
            is_serving,
            is_follower,
            is_candidate,
            is_free,
            is_loading,
            wants_back,
        })
    }

    fn subscription(&mut self) -> Option<Subscription> {
        let [has_position, offers_keys] = self.flags()?;
        Some(Subscription {
            from: NodeId::from_bytes(&self.short()?).ok()?,
            to: NodeId::from_bytes(&self.short()?).ok()?,
            tables: self.0.try_get_u32_le().ok()?,
            prefix: Prefix::from_bytes(&self.short()?).ok()?,
            term: Term(self.number()?),
            position: if has_position {
                Some(self.position()?)
            } else {
                None
            },
            offers_keys,
        })
    }

    /// Consumes the rest of the body, which must consist of valid `Effects` log entries.
    fn entries(&mut self) -> Option<Bytes> {
        let is_effects = |entry| matches!(entry, Ok(Entry::Effects(_)));
        Entries::of(&self.0).all(is_effects).then(|| self.rest())
    }

    fn position(&mut self) -> Option<StreamPosition> {
        Some(StreamPosition {
            stream: self.number()?,
            offset: self.number()?,
        })
    }

    fn generation(&mut self) -> Option<Generation> {
        Some(Generation {
            term: Term(self.number()?),
            number: self.number()?,
        })
    }

    fn flags<const COUNT: usize>(&mut self) -> Option<[bool; COUNT]> {
        let byte = self.0.try_get_u8().ok()?;
        Some(core::array::from_fn(|bit| byte >> bit & 1 == 1))
    }

    fn number(&mut self) -> Option<u64> {
        self.0.try_get_u64_le().ok()
    }

    fn short(&mut self) -> Option<Bytes> {
        let length = usize::from(self.0.try_get_u8().ok()?);
        (length <= self.0.len()).then(|| self.0.split_to(length))
    }

    /// Consumes the rest of the body as text. Control characters are rejected, because the text ends up in logs and error replies.
    fn text(&mut self) -> Option<String> {
        let text = String::from_utf8(self.rest().into()).ok()?;
        (!text.contains(char::is_control)).then_some(text)
    }

    fn rest(&mut self) -> Bytes {
        core::mem::take(&mut self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::{FrameFault, decode_frame};
    use crate::log::push_effects;
    use crate::resp::RequestBuffer;
    use crate::scope::{Beat, BeatEnvelope, Standing, Word, encode_beat};
    use alloc::vec;
    use alloc::vec::Vec;

    fn heartbeat() -> Heartbeat {
        let (from, to) = (NodeId::new("a").unwrap(), NodeId::new("b").unwrap());
        let word = Word {
            prefix: Prefix::new("p:").unwrap(),
            term: Term(2),
            holder: from,
            given: None,
            data: None,
            standing: Standing::Won,
            moving: None,
        };
        let beat = Beat {
            round: 1,
            echo: None,
            blank: false,
            words: vec![word],
        };
        let copy = CopyStatus {
            complete: Some(Generation::default()),
            offset: 9,
            invited: Some(to),
            is_serving: true,
            wants_back: true,
            ..CopyStatus::default()
        };
        let table = 5;
        Heartbeat {
            envelope: BeatEnvelope {
                from,
                to,
                table,
                beat,
            },
            copies: vec![copy],
        }
    }

    fn frames() -> Vec<LinkFrame> {
        let mut entries = BytesMut::new();
        let request = RequestBuffer::from_slices([&b"DEL"[..], b"p:1"]);
        push_effects(&mut entries, [request.args()].into_iter());
        let (entries, heartbeat) = (entries.freeze(), heartbeat());
        let position = StreamPosition {
            stream: 7,
            offset: 8,
        };
        let generation = Generation {
            term: Term(1),
            number: 2,
        };
        vec![
            LinkFrame::Subscribe(Subscription {
                from: heartbeat.envelope.from,
                to: heartbeat.envelope.to,
                tables: 3,
                prefix: Prefix::new("p:").unwrap(),
                term: Term(4),
                position: Some(position),
                offers_keys: false,
            }),
            LinkFrame::Heartbeat(heartbeat),
            LinkFrame::Start {
                position,
                generation,
                is_full: true,
            },
            LinkFrame::Keys(entries.clone()),
            LinkFrame::Records(3, entries),
            LinkFrame::Synced(4),
            LinkFrame::Standby(generation),
            LinkFrame::Ack {
                applied: 6,
                durable: 5,
            },
            LinkFrame::Credit(1),
            LinkFrame::Ingest(Bytes::from_static(b"frame")),
            LinkFrame::IngestReply(Ok(())),
            LinkFrame::IngestReply(Err("ERR no".into())),
            LinkFrame::Refused("why".into()),
        ]
    }

    #[test]
    fn each_frame_is_read_back_once_it_is_whole() {
        for frame in frames() {
            let mut bytes = BytesMut::new();
            frame.encode(&mut bytes);
            for cut in 0..bytes.len() {
                let mut part = BytesMut::from(&bytes[..cut]);
                assert_eq!(decode_link_frame(&mut part, true), Ok(None));
            }
            assert_eq!(decode_link_frame(&mut bytes, true), Ok(Some(frame)));
            assert!(bytes.is_empty());
        }
    }

    #[test]
    fn an_oversized_frame_between_members_is_accepted_only_for_key_data_on_a_replication_stream() {
        let header = |kind| BytesMut::from(&[kind, 0, 0, 0, 1, 0, 0, 0, 0][..]);
        assert_eq!(decode_link_frame(&mut header(kind::KEYS), true), Ok(None));
        for (kind, is_stream) in [(kind::KEYS, false), (kind::INGEST, true)] {
            let read = decode_link_frame(&mut header(kind), is_stream);
            assert_eq!(read, Err(LinkFault::Length(kind)));
        }
    }

    #[test]
    fn peers_with_protocol_versions_1_and_2_refuse_each_other() {
        let mut old = BytesMut::new();
        encode_beat(&heartbeat().envelope, &mut old);
        assert_eq!(decode_link_preamble(&mut old), Err(LinkFault::Version1));
        assert_eq!(decode_beat(&LINK_PREAMBLE), Err(FrameFault::Version(2)));
        assert_eq!(decode_frame(&LINK_PREAMBLE), Err(FrameFault::Version(2)));
    }
}
