//! Decodes the frames of a scope move. Declared lengths are checked against the input, and nothing is allocated.

use super::ingest::{
    HEAD_BYTES, INGEST_VERSION, ITEM_HEAD_BYTES, MAX_FRAME_OF_ITEMS_BYTES, MAX_ITEMS_PER_FRAME,
    NEVER, TAIL_BYTES, kind,
};
use super::{IngestFrame, Item, MoveId, Term};
use crate::election::NodeId;
use crate::log::checksum;
use crate::time::UnixMillis;

/// Why bytes are not a valid frame of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IngestFault {
    /// Too few bytes.
    #[error("the frame is truncated")]
    Short,
    /// The frame is of a version that is not understood.
    #[error("the frame has version {0}; this kevy supports {INGEST_VERSION}")]
    Version(u8),
    /// There is no such kind.
    #[error("unknown frame kind {0}")]
    Kind(u8),
    /// The checksum is wrong.
    #[error("the frame's checksum is wrong")]
    Checksum,
    /// A member's name is invalid.
    #[error("the frame has an invalid member id")]
    Name,
    /// Bytes remain after the declared number of items.
    #[error("the items do not fill the frame")]
    Items,
    /// More items than a frame may have, or none.
    #[error("a frame has 1 to {MAX_ITEMS_PER_FRAME} items, not {0}")]
    Count(u32),
    /// A frame with more than one item exceeds the size limit.
    #[error("a frame of several items has at most {MAX_FRAME_OF_ITEMS_BYTES} bytes, not {0}")]
    TooLong(usize),
    /// Something follows the frame's end.
    #[error("the frame has trailing bytes")]
    Trailing,
}

/// Decodes `bytes` as exactly one frame.
///
/// # Errors
/// If the bytes are not exactly one valid frame.
pub fn decode_ingest(bytes: &[u8]) -> Result<(MoveId, IngestFrame<'_>), IngestFault> {
    let Some((&version, _)) = bytes.split_first() else {
        return Err(IngestFault::Short);
    };
    if version != INGEST_VERSION {
        return Err(IngestFault::Version(version));
    }
    let (covered, sum) = bytes
        .split_last_chunk::<TAIL_BYTES>()
        .filter(|(covered, _)| covered.len() >= HEAD_BYTES)
        .ok_or(IngestFault::Short)?;
    if checksum(covered) != u32::from_le_bytes(*sum) {
        return Err(IngestFault::Checksum);
    }
    let mut reader = Reader {
        rest: &covered[2..],
    };
    let id = MoveId(reader.u64()?);
    let frame = match covered[1] {
        kind::BEGIN => IngestFrame::Begin {
            term: Term(reader.u64()?),
            from: reader.name()?,
            to: reader.name()?,
        },
        kind::ITEMS => return Ok((id, items(reader, bytes.len())?)),
        kind::SEAL => IngestFrame::Seal {
            frames: reader.u32()?,
            items: reader.u64()?,
            bytes: reader.u64()?,
        },
        kind::ABORT => IngestFrame::Abort,
        other => return Err(IngestFault::Kind(other)),
    };
    let whole = reader.rest.is_empty();
    whole.then_some((id, frame)).ok_or(IngestFault::Trailing)
}

fn items(mut reader: Reader<'_>, length: usize) -> Result<IngestFrame<'_>, IngestFault> {
    let (number, count) = (reader.u32()?, reader.u32()?);
    if !(1..=MAX_ITEMS_PER_FRAME).contains(&count) {
        return Err(IngestFault::Count(count));
    }
    if count > 1 && length > MAX_FRAME_OF_ITEMS_BYTES {
        return Err(IngestFault::TooLong(length));
    }
    let all = Items {
        count,
        bytes: reader.rest,
    };
    for _ in 0..count {
        reader.item()?;
    }
    let whole = reader.rest.is_empty();
    let frame = IngestFrame::Items { number, items: all };
    whole.then_some(frame).ok_or(IngestFault::Items)
}

/// The encoded items of a frame, already checked to be complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Items<'a> {
    count: u32,
    bytes: &'a [u8],
}

impl<'a> Items<'a> {
    /// The number of items.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// The encoded items.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Iterates over the items.
    pub fn iter(&self) -> impl Iterator<Item = Item<'a>> + use<'a> {
        items_in(self.bytes)
    }
}

/// Iterates over items encoded by [`put_item`](super::put_item), and stops at the first truncated one.
pub fn items_in(bytes: &[u8]) -> impl Iterator<Item = Item<'_>> {
    let mut reader = Reader { rest: bytes };
    core::iter::from_fn(move || reader.item().ok())
}

/// A cursor over a frame's body.
struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], IngestFault> {
        let split = self.rest.split_at_checked(length);
        let (bytes, rest) = split.ok_or(IngestFault::Short)?;
        self.rest = rest;
        Ok(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], IngestFault> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(IngestFault::Short)?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn u32(&mut self) -> Result<u32, IngestFault> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, IngestFault> {
        self.array().map(u64::from_le_bytes)
    }

    fn name(&mut self) -> Result<NodeId, IngestFault> {
        let [length] = self.array()?;
        let name = self.take(usize::from(length))?;
        NodeId::from_bytes(name).map_err(|_| IngestFault::Name)
    }

    fn item(&mut self) -> Result<Item<'a>, IngestFault> {
        debug_assert_eq!(ITEM_HEAD_BYTES, 4 + 4 + 8);
        let key_bytes = self.u32()? as usize;
        let payload_bytes = self.u32()? as usize;
        let deadline = self.array().map(i64::from_le_bytes)?;
        Ok(Item {
            key: self.take(key_bytes)?,
            deadline: (deadline != NEVER).then_some(UnixMillis(deadline)),
            payload: self.take(payload_bytes)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{put_item, put_items_frame};
    use super::*;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    type Owned = (Vec<u8>, Option<i64>, Vec<u8>);

    fn owned() -> impl Strategy<Value = Vec<Owned>> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..20);
        let deadline = prop::option::of(-5_i64..5);
        prop::collection::vec((bytes(), deadline, bytes()), 1..6)
    }

    fn frame_of(items: &[Owned]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (key, deadline, payload) in items {
            let deadline = deadline.map(UnixMillis);
            put_item(
                &mut bytes,
                &Item {
                    key,
                    deadline,
                    payload,
                },
            );
        }
        put_items_frame(MoveId(7), 3, items.len() as u32, &bytes)
    }

    fn resealed(mut bytes: Vec<u8>) -> Vec<u8> {
        let sum = checksum(&bytes);
        bytes.extend_from_slice(&sum.to_le_bytes());
        bytes
    }

    #[test]
    fn the_begin_seal_and_abort_frames_of_a_key_migration_round_trip() {
        let name = |name: &str| NodeId::new(name).unwrap();
        let frames = [
            IngestFrame::Begin {
                term: Term(5),
                from: name("a"),
                to: name("server-2"),
            },
            IngestFrame::Seal {
                frames: 1,
                items: 2,
                bytes: 3,
            },
            IngestFrame::Abort,
        ];
        for frame in frames {
            let bytes = frame.encode(MoveId(9));
            assert_eq!(decode_ingest(&bytes), Ok((MoveId(9), frame)));
        }
    }

    #[test]
    fn a_frame_that_announces_more_than_it_holds_is_refused() {
        let huge = |count: u32, key: u32| {
            let mut bytes = Vec::from([1, kind::ITEMS, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
            bytes.extend_from_slice(&count.to_le_bytes());
            bytes.extend_from_slice(&key.to_le_bytes());
            bytes.extend_from_slice(&[0xff; 12]);
            resealed(bytes)
        };
        assert_eq!(
            decode_ingest(&huge(u32::MAX, 1)),
            Err(IngestFault::Count(u32::MAX))
        );
        assert_eq!(decode_ingest(&huge(0, 1)), Err(IngestFault::Count(0)));
        assert_eq!(decode_ingest(&huge(1, u32::MAX)), Err(IngestFault::Short));
        let long = alloc::vec![(Vec::new(), None, alloc::vec![0; 700_000]); 2];
        let frame = frame_of(&long);
        assert_eq!(
            decode_ingest(&frame),
            Err(IngestFault::TooLong(frame.len()))
        );
        assert!(decode_ingest(&frame_of(&long[..1])).is_ok());
    }

    #[test]
    fn a_key_migration_frame_with_trailing_bytes_is_refused() {
        let mut bytes = frame_of(&[(Vec::new(), None, Vec::new())]);
        bytes.truncate(bytes.len() - 4);
        bytes.push(0);
        assert_eq!(decode_ingest(&resealed(bytes)), Err(IngestFault::Items));
        let mut bytes = IngestFrame::Abort.encode(MoveId(1));
        bytes.truncate(bytes.len() - 4);
        bytes.push(0);
        assert_eq!(decode_ingest(&resealed(bytes)), Err(IngestFault::Trailing));
        assert_eq!(decode_ingest(b""), Err(IngestFault::Short));
        assert_eq!(decode_ingest(b"\x02"), Err(IngestFault::Version(2)));
    }

    proptest! {
        #[test]
        fn keys_with_their_values_and_expiry_times_round_trip_through_a_migration_frame(items in owned()) {
            let bytes = frame_of(&items);
            let (id, frame) = decode_ingest(&bytes).unwrap();
            prop_assert_eq!(&frame.encode(id), &bytes);
            let IngestFrame::Items { number: 3, items: read } = frame else {
                return Err(TestCaseError::fail("no items"));
            };
            let read: Vec<Owned> = read
                .iter()
                .map(|item| (item.key.to_vec(), item.deadline.map(|at| at.0), item.payload.to_vec()))
                .collect();
            prop_assert_eq!(read, items);
        }

        #[test]
        fn a_damaged_frame_is_refused(items in owned(), at in any::<prop::sample::Index>(), bit in 0..8_u8) {
            let mut bytes = frame_of(&items);
            let at = at.index(bytes.len());
            prop_assert!(decode_ingest(&bytes[..at]).is_err());
            bytes[at] ^= 1 << bit;
            prop_assert!(decode_ingest(&bytes).is_err());
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..80), kind in 0..6_u8) {
            let _: Result<_, IngestFault> = decode_ingest(&bytes);
            if let [version, of, ..] = &mut bytes[..] {
                (*version, *of) = (1, kind);
            }
            let bytes = resealed(bytes);
            if let Ok((id, frame)) = decode_ingest(&bytes) {
                prop_assert_eq!(frame.encode(id), bytes);
            }
        }
    }
}
