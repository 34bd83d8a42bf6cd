//! Decodes election messages, without trusting the lengths that they announce.

use super::encode::{REASONS, STANDINGS, kind, tag};
use super::{MAX_FRAME_BYTES, POSITION_BYTES, VERSION};
use crate::election::fields::take_field;
use crate::election::{
    Accept, Echo, Envelope, Handover, Heartbeat, Message, NodeId, Offer, Positions, Refuse,
    ShardPosition,
};
use crate::replication::Epoch;
use bytes::Buf;

/// The size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;
/// The size of the version and kind bytes that start a frame's body.
const BODY_HEADER_BYTES: usize = 2;

/// Why bytes are not a valid frame. The connection cannot be read any further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameFault {
    /// The frame is longer than allowed, or too short to be one.
    #[error("an election frame has an invalid length of {0} bytes")]
    Length(u32),
    /// The frame is of a version that this member does not understand.
    #[error("an election frame has version {0}; this kevy supports {VERSION}")]
    Version(u8),
    /// A field ends beyond the frame.
    #[error("field {0} of an election frame is truncated")]
    Field(u8),
    /// A field has an invalid value, or occurs twice.
    #[error("field {0} of an election frame has an invalid value")]
    Value(u8),
    /// A required field is missing.
    #[error("an election frame lacks field {0}")]
    Missing(u8),
}

/// Decodes the frame at the start of `buffer`. Returns it with its length, or `None` if it is incomplete.
///
/// # Errors
/// If the bytes are malformed, whatever follows them.
pub fn decode_frame(buffer: &[u8]) -> Result<Option<(Envelope, usize)>, FrameFault> {
    let Some(length) = buffer.first_chunk().map(|bytes| u32::from_le_bytes(*bytes)) else {
        return Ok(None);
    };
    let end = LENGTH_BYTES + length as usize;
    if end > MAX_FRAME_BYTES || (length as usize) < BODY_HEADER_BYTES {
        return Err(FrameFault::Length(length));
    }
    let version = buffer.get(LENGTH_BYTES);
    if let Some(version) = version.filter(|version| **version != VERSION) {
        return Err(FrameFault::Version(*version));
    }
    let Some(body) = buffer.get(LENGTH_BYTES..end) else {
        return Ok(None);
    };
    let fields = Fields::read(&body[BODY_HEADER_BYTES..])?;
    Ok(Some((fields.envelope(body[1])?, end)))
}

/// The field values of a frame, indexed by tag. Unknown tags are skipped.
struct Fields<'a>([Option<&'a [u8]>; tag::LAST as usize + 1]);

impl<'a> Fields<'a> {
    fn read(mut rest: &'a [u8]) -> Result<Self, FrameFault> {
        let mut fields = Self([None; tag::LAST as usize + 1]);
        while let Some(&tag) = rest.first() {
            let bytes = take_field(&mut rest).ok_or(FrameFault::Field(tag))?;
            if let Some(place) = fields.0.get_mut(usize::from(tag))
                && place.replace(bytes).is_some()
            {
                return Err(FrameFault::Value(tag));
            }
        }
        Ok(fields)
    }

    fn envelope(&self, kind: u8) -> Result<Envelope, FrameFault> {
        Ok(Envelope {
            from: required(tag::FROM, self.id(tag::FROM)?)?,
            to: required(tag::TO, self.id(tag::TO)?)?,
            table: u32::from_le_bytes(required(tag::TABLE, self.array(tag::TABLE)?)?),
            message: self.message(kind)?,
        })
    }

    fn message(&self, kind: u8) -> Result<Message, FrameFault> {
        let epoch = self.epoch(tag::EPOCH)?;
        Ok(match kind {
            kind::HEARTBEAT => Message::Heartbeat(self.heartbeat(epoch)?),
            kind::OFFER => Message::Offer(Offer {
                epoch,
                resigned: self.epoch(tag::RESIGNED)?,
                positions: self.positions()?,
            }),
            kind::ACCEPT => Message::Accept(Accept {
                epoch,
                positions: self.positions()?,
            }),
            kind::REFUSE => Message::Refuse(Refuse {
                epoch,
                offered: self.epoch(tag::OFFERED)?,
                reason: self.one_of(tag::REASON, &REASONS)?,
            }),
            kind::HANDOVER => Message::Handover(Handover { epoch }),
            _ => Message::Unknown,
        })
    }

    fn heartbeat(&self, epoch: Epoch) -> Result<Heartbeat, FrameFault> {
        let promise = self.number(tag::ECHO_PROMISE)?.map(Epoch);
        let echo = self.number(tag::ECHO_ROUND)?;
        Ok(Heartbeat {
            epoch,
            standing: self.one_of(tag::STANDING, &STANDINGS)?,
            primary: self.id(tag::PRIMARY)?,
            round: required(tag::ROUND, self.number(tag::ROUND)?)?,
            echo: echo.map(|round| Echo { round, promise }),
            resigned: self.epoch(tag::RESIGNED)?,
            free: self.0[usize::from(tag::FREE)].is_some(),
            blank: self.0[usize::from(tag::BLANK)].is_some(),
            positions: self.positions()?,
            stream_port: self.array(tag::STREAM_PORT)?.map(u16::from_le_bytes),
        })
    }

    fn array<const N: usize>(&self, tag: u8) -> Result<Option<[u8; N]>, FrameFault> {
        let bytes = self.0[usize::from(tag)].map(<[u8; N]>::try_from);
        bytes.transpose().map_err(|_| FrameFault::Value(tag))
    }

    fn number(&self, tag: u8) -> Result<Option<u64>, FrameFault> {
        Ok(self.array(tag)?.map(u64::from_le_bytes))
    }

    /// Reads the election epoch in field `tag`. A missing field means 0, since the encoder omits that value.
    fn epoch(&self, tag: u8) -> Result<Epoch, FrameFault> {
        Ok(Epoch(self.number(tag)?.unwrap_or_default()))
    }

    fn id(&self, tag: u8) -> Result<Option<NodeId>, FrameFault> {
        let id = self.0[usize::from(tag)].map(NodeId::from_bytes);
        id.transpose().map_err(|_| FrameFault::Value(tag))
    }

    fn one_of<T: Copy>(&self, tag: u8, values: &[T]) -> Result<T, FrameFault> {
        let [code] = required(tag, self.array(tag)?)?;
        let value = values.get(usize::from(code));
        value.copied().ok_or(FrameFault::Value(tag))
    }

    fn positions(&self) -> Result<Positions, FrameFault> {
        let bytes = required(tag::POSITIONS, self.0[usize::from(tag::POSITIONS)])?;
        let (shards, rest) = bytes.as_chunks::<POSITION_BYTES>();
        let shards = shards.iter().map(|bytes| {
            let mut bytes = &bytes[..];
            ShardPosition {
                epoch: Epoch(bytes.get_u64_le()),
                offset: bytes.get_u64_le(),
            }
        });
        let positions = Positions::new(shards.collect());
        let positions = positions.ok().filter(|_| rest.is_empty());
        positions.ok_or(FrameFault::Value(tag::POSITIONS))
    }
}

fn required<T>(tag: u8, value: Option<T>) -> Result<T, FrameFault> {
    value.ok_or(FrameFault::Missing(tag))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::*;
    use alloc::vec::Vec;
    use bytes::BytesMut;
    use proptest::prelude::*;

    fn ids() -> impl Strategy<Value = NodeId> {
        "[!-+.-<>?A-{}~-]{1,32}".prop_map(|name| NodeId::new(&name).unwrap())
    }

    fn positions() -> impl Strategy<Value = Positions> {
        let shard = (any::<u64>(), any::<u64>()).prop_map(|(epoch, offset)| ShardPosition {
            epoch: Epoch(epoch),
            offset,
        });
        prop::collection::vec(shard, 1..5).prop_map(|shards| Positions::new(shards).unwrap())
    }

    fn epochs() -> impl Strategy<Value = Epoch> {
        prop_oneof![Just(0), Just(7), any::<u64>()].prop_map(Epoch)
    }

    fn heartbeats() -> impl Strategy<Value = Message> {
        let echo = (any::<u64>(), prop::option::of(epochs()))
            .prop_map(|(round, promise)| Echo { round, promise });
        let flags = (
            any::<bool>(),
            any::<bool>(),
            any::<u64>(),
            any::<Option<u16>>(),
        );
        let parts = (
            epochs(),
            prop::sample::select(&STANDINGS[..]),
            prop::option::of(ids()),
            prop::option::of(echo),
            epochs(),
            flags,
            positions(),
        );
        parts.prop_map(
            |(epoch, standing, primary, echo, resigned, flags, positions)| {
                let (free, blank, round, stream_port) = flags;
                Message::Heartbeat(Heartbeat {
                    epoch,
                    standing,
                    primary,
                    round,
                    echo,
                    resigned,
                    free,
                    blank,
                    positions,
                    stream_port,
                })
            },
        )
    }

    fn messages() -> impl Strategy<Value = Message> {
        let offer = (epochs(), epochs(), positions()).prop_map(|(epoch, resigned, positions)| {
            Message::Offer(Offer {
                epoch,
                resigned,
                positions,
            })
        });
        let accept = (epochs(), positions())
            .prop_map(|(epoch, positions)| Message::Accept(Accept { epoch, positions }));
        let refuse = (epochs(), epochs(), prop::sample::select(&REASONS[..]));
        let refuse = refuse.prop_map(|(epoch, offered, reason)| {
            Message::Refuse(Refuse {
                epoch,
                offered,
                reason,
            })
        });
        let handover = epochs().prop_map(|epoch| Message::Handover(Handover { epoch }));
        prop_oneof![heartbeats(), offer, accept, refuse, handover]
    }

    fn envelopes() -> impl Strategy<Value = Envelope> {
        (ids(), ids(), any::<u32>(), messages()).prop_map(|(from, to, table, message)| Envelope {
            from,
            to,
            table,
            message,
        })
    }

    fn encoded(envelope: &Envelope) -> BytesMut {
        let mut out = BytesMut::new();
        encode_frame(envelope, &mut out);
        out
    }

    fn handover() -> Envelope {
        Envelope {
            from: NodeId::new("a").unwrap(),
            to: NodeId::new("b").unwrap(),
            table: 0x0403_0201,
            message: Message::Handover(Handover { epoch: Epoch(9) }),
        }
    }

    /// Prefixes `body` with its length.
    fn frame(body: &[u8]) -> Vec<u8> {
        let mut frame = (body.len() as u32).to_le_bytes().to_vec();
        frame.extend_from_slice(body);
        frame
    }

    #[test]
    fn a_frame_encodes_to_the_expected_bytes() {
        let bytes = b"\x1c\0\0\0\x01\x05\x01\x01\0a\x02\x01\0b\x03\x04\0\x01\x02\x03\x04\x04\x08\0\x09\0\0\0\0\0\0\0";
        assert_eq!(&encoded(&handover())[..], bytes);
    }

    #[test]
    fn unknown_fields_and_kinds_are_skipped_and_newer_versions_refused() {
        let bytes = encoded(&handover());
        let mut more = bytes[4..].to_vec();
        more.extend_from_slice(b"\xff\x03\0new\x63\0\0");
        let read = decode_frame(&frame(&more)).unwrap().unwrap().0;
        assert_eq!(read, handover());
        more[1] = 99;
        let read = decode_frame(&frame(&more)).unwrap().unwrap().0;
        assert_eq!(read.message, Message::Unknown);
        more[0] = 2;
        assert_eq!(decode_frame(&frame(&more)), Err(FrameFault::Version(2)));
        assert_eq!(
            decode_frame(&frame(&more)[..5]),
            Err(FrameFault::Version(2)),
            "said as soon as it is known"
        );
    }

    #[test]
    fn malformed_frames_are_rejected_and_a_valid_length_waits_for_its_body() {
        let faults: &[(&[u8], FrameFault)] = &[
            (b"\xff\xff\xff\xff", FrameFault::Length(u32::MAX)),
            (b"\xfd\x7f\0\0", FrameFault::Length(0x7ffd)),
            (b"\0\0\0\0", FrameFault::Length(0)),
            (b"\x01\0\0\0", FrameFault::Length(1)),
            (b"\x04\0\0\0\x01\x05\x01\x09", FrameFault::Field(1)),
            (b"\x05\0\0\0\x01\x05\x01\x09\0", FrameFault::Field(1)),
            (b"\x05\0\0\0\x01\x05\x01\0\0", FrameFault::Value(1)),
            (b"\x02\0\0\0\x01\x05", FrameFault::Missing(1)),
        ];
        for (bytes, fault) in faults {
            assert_eq!(decode_frame(bytes), Err(*fault), "{}", bytes.escape_ascii());
        }
        assert_eq!(decode_frame(b"\xfc\x7f\0\0\x01"), Ok(None));
        let mut twice = encoded(&handover())[4..].to_vec();
        twice.extend_from_slice(b"\x02\x01\0b");
        assert_eq!(decode_frame(&frame(&twice)), Err(FrameFault::Value(2)));
    }

    #[test]
    fn the_largest_election_heartbeat_fits_in_a_frame() {
        let id = NodeId::new(&"x".repeat(MAX_NODE_ID_BYTES)).unwrap();
        let epoch = Epoch(u64::MAX);
        let envelope = Envelope {
            from: id,
            to: id,
            table: u32::MAX,
            message: Message::Heartbeat(Heartbeat {
                epoch,
                standing: Standing::Primary,
                primary: Some(id),
                round: u64::MAX,
                echo: Some(Echo {
                    round: u64::MAX,
                    promise: Some(epoch),
                }),
                resigned: epoch,
                free: true,
                blank: true,
                positions: Positions::empty(MAX_SHARDS as u16),
                stream_port: Some(u16::MAX),
            }),
        };
        let bytes = encoded(&envelope);
        assert!(bytes.len() <= MAX_FRAME_BYTES / 2 + 1024, "{}", bytes.len());
        assert_eq!(decode_frame(&bytes), Ok(Some((envelope, bytes.len()))));
    }

    proptest! {
        #[test]
        fn a_frame_round_trips(envelope in envelopes(), next in envelopes()) {
            let mut bytes = encoded(&envelope);
            let length = bytes.len();
            encode_frame(&next, &mut bytes);
            prop_assert_eq!(decode_frame(&bytes), Ok(Some((envelope, length))));
            prop_assert_eq!(decode_frame(&bytes[length..]), Ok(Some((next, bytes.len() - length))));
        }

        #[test]
        fn a_partial_frame_waits_for_more_bytes(envelope in envelopes(), at in any::<prop::sample::Index>()) {
            let bytes = encoded(&envelope);
            prop_assert_eq!(decode_frame(&bytes[..at.index(bytes.len())]), Ok(None));
        }

        #[test]
        fn decoding_a_corrupted_election_frame_does_not_panic(
            envelope in envelopes(),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        ) {
            let mut bytes = encoded(&envelope);
            let length = bytes.len();
            for (at, byte) in changes {
                bytes[at.index(length)] = byte;
            }
            if let Ok(Some((read, length))) = decode_frame(&bytes) {
                prop_assert!(length <= bytes.len());
                let again = encoded(&read);
                prop_assert_eq!(decode_frame(&again), Ok(Some((read, again.len()))));
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(Some((_, length))) = decode_frame(&bytes) {
                prop_assert!(length <= bytes.len());
            }
            if let Ok(Some((_, length))) = decode_frame(&frame(&bytes)) {
                prop_assert_eq!(length, bytes.len() + 4);
            }
        }
    }
}
