//! Decodes the scope state in heartbeats, without trusting declared lengths.

use super::beat::{KIND_BEAT, standing, tag};
use super::{Beat, BeatEnvelope, Given, MAX_SCOPES, MoveId, Prefix, Standing, Term, Word};
use crate::election::fields::take_field;
use crate::election::{Announcement, FrameFault, MAX_FRAME_BYTES, NodeId, VERSION};
use alloc::vec::Vec;
use bytes::Buf;

/// The size of a frame's header: its length, version and kind.
const HEADER_BYTES: usize = 6;

/// Decodes the [`Beat`] frame at the start of `buffer`. Returns it with its length, or `None` if it is incomplete.
///
/// # Errors
/// If the bytes are malformed, whatever follows them.
pub fn decode_beat(buffer: &[u8]) -> Result<Option<(BeatEnvelope, usize)>, FrameFault> {
    let Some(header) = buffer.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let [a, b, c, d, version, kind] = *header;
    let length = u32::from_le_bytes([a, b, c, d]);
    let end = length as usize + 4;
    if !(HEADER_BYTES..=MAX_FRAME_BYTES).contains(&end) {
        return Err(FrameFault::Length(length));
    }
    if version != VERSION {
        return Err(FrameFault::Version(version));
    }
    if kind != KIND_BEAT {
        return Err(FrameFault::Value(kind));
    }
    let Some(fields) = buffer.get(HEADER_BYTES..end) else {
        return Ok(None);
    };
    Ok(Some((Fields::read(fields)?.envelope()?, end)))
}

/// Extracts the sender's announcement (group id, client addresses and so on) from the heartbeat at the start of `buffer`, if it is valid.
pub(super) fn announcement_in(buffer: &[u8]) -> Option<Announcement> {
    let end = u32::from_le_bytes(*buffer.first_chunk()?) as usize + 4;
    let mut rest = buffer.get(HEADER_BYTES..end)?;
    loop {
        if let (tag::ANNOUNCEMENT, fields) = (*rest.first()?, take_field(&mut rest)?) {
            return Announcement::of_fields(fields);
        }
    }
}

#[derive(Default)]
struct Fields {
    from: Option<NodeId>,
    to: Option<NodeId>,
    table: Option<[u8; 4]>,
    round: Option<[u8; 8]>,
    echo: Option<[u8; 8]>,
    blank: bool,
    words: Vec<Word>,
}

impl Fields {
    fn read(mut rest: &[u8]) -> Result<Self, FrameFault> {
        let mut fields = Self::default();
        while let Some(&tag) = rest.first() {
            let bytes = take_field(&mut rest).ok_or(FrameFault::Field(tag))?;
            fields.take(tag, bytes).ok_or(FrameFault::Value(tag))?;
        }
        Ok(fields)
    }

    /// Stores a field. Returns `None` if it is invalid or repeated.
    fn take(&mut self, tag: u8, bytes: &[u8]) -> Option<()> {
        match tag {
            tag::FROM => once(&mut self.from, NodeId::from_bytes(bytes).ok()),
            tag::TO => once(&mut self.to, NodeId::from_bytes(bytes).ok()),
            tag::TABLE => once(&mut self.table, bytes.try_into().ok()),
            tag::ROUND => once(&mut self.round, bytes.try_into().ok()),
            tag::ECHO => once(&mut self.echo, bytes.try_into().ok()),
            tag::BLANK => {
                self.blank = true;
                Some(())
            }
            tag::WORD => {
                // The limit allows one entry more than `MAX_SCOPES`, for the keys under no scope.
                let word = (self.words.len() <= MAX_SCOPES).then(|| word(bytes))??;
                self.words.push(word);
                Some(())
            }
            _ => Some(()),
        }
    }

    fn envelope(self) -> Result<BeatEnvelope, FrameFault> {
        let missing = FrameFault::Missing;
        Ok(BeatEnvelope {
            from: self.from.ok_or(missing(tag::FROM))?,
            to: self.to.ok_or(missing(tag::TO))?,
            table: u32::from_le_bytes(self.table.ok_or(missing(tag::TABLE))?),
            beat: Beat {
                round: u64::from_le_bytes(self.round.ok_or(missing(tag::ROUND))?),
                echo: self.echo.map(u64::from_le_bytes),
                blank: self.blank,
                words: self.words,
            },
        })
    }
}

/// Stores a value. Returns `None` if it is missing, or one was stored before.
fn once<T>(place: &mut Option<T>, value: Option<T>) -> Option<()> {
    let value = value?;
    place.replace(value).is_none().then_some(())
}

fn word(bytes: &[u8]) -> Option<Word> {
    let mut reader = Reader { rest: bytes };
    let word = Word {
        prefix: Prefix::from_bytes(reader.short()?).ok()?,
        term: Term(reader.number()?),
        holder: NodeId::from_bytes(reader.short()?).ok()?,
        data: reader.optional().ok()?.map(Term),
        moving: reader.optional().ok()?.map(MoveId),
        standing: reader.standing()?,
        given: reader.given().ok()?,
    };
    // Any remaining bytes were added by a newer kevy, and are ignored.
    Some(word)
}

/// A cursor over encoded values. Reads fail at the end of the input.
struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn byte(&mut self) -> Option<u8> {
        self.rest.try_get_u8().ok()
    }

    fn number(&mut self) -> Option<u64> {
        self.rest.try_get_u64_le().ok()
    }

    fn short(&mut self) -> Option<&'a [u8]> {
        let length = self.byte()?;
        self.rest.split_off(..usize::from(length))
    }

    /// A value that may be absent.
    fn optional(&mut self) -> Result<Option<u64>, Unreadable> {
        match self.byte() {
            Some(0) => Ok(None),
            Some(1) => self.number().map(Some).ok_or(Unreadable),
            Some(_) | None => Err(Unreadable),
        }
    }

    fn standing(&mut self) -> Option<Standing> {
        match self.byte()? {
            standing::FOLLOWS => Some(Standing::Follows),
            standing::CLAIMS => Some(Standing::Claims),
            standing::WON => Some(Standing::Won),
            standing::SUCCEEDS => self.number().map(|term| Standing::Succeeds {
                given_up: Term(term),
            }),
            _ => None,
        }
    }

    fn given(&mut self) -> Result<Option<Given>, Unreadable> {
        let to = self.short().ok_or(Unreadable)?;
        if to.is_empty() {
            return Ok(None);
        }
        Ok(Some(Given {
            to: NodeId::from_bytes(to).map_err(|_| Unreadable)?,
            by_move: self.optional()?.map(MoveId),
        }))
    }
}

/// The input is truncated or malformed.
struct Unreadable;

#[cfg(test)]
mod tests {
    use super::super::{encode_beat, is_beat};
    use super::*;
    use crate::election::{Message, decode_frame};
    use bytes::BytesMut;
    use proptest::prelude::*;

    fn ids() -> impl Strategy<Value = NodeId> {
        "[a-z0-9-]{1,32}".prop_map(|name| NodeId::new(&name).unwrap())
    }

    fn terms() -> impl Strategy<Value = Term> {
        any::<u64>().prop_map(Term)
    }

    fn words() -> impl Strategy<Value = Word> {
        let standing = prop_oneof![
            Just(Standing::Follows),
            Just(Standing::Claims),
            Just(Standing::Won),
            terms().prop_map(|given_up| Standing::Succeeds { given_up }),
        ];
        let moves = || prop::option::of(any::<u64>().prop_map(MoveId));
        let given =
            prop::option::of((ids(), moves()).prop_map(|(to, by_move)| Given { to, by_move }));
        let prefix = "[a-z:é*|]{1,60}".prop_map(|text| Prefix::new(&text).unwrap());
        let data = prop::option::of(terms());
        (prefix, terms(), ids(), given, data, standing, moves()).prop_map(
            |(prefix, term, holder, given, data, standing, moving)| Word {
                prefix,
                term,
                holder,
                given,
                data,
                standing,
                moving,
            },
        )
    }

    fn envelopes() -> impl Strategy<Value = BeatEnvelope> {
        let words = prop::collection::vec(words(), 0..5);
        let head = (ids(), ids(), any::<u32>(), any::<u64>());
        (head, prop::option::of(any::<u64>()), any::<bool>(), words).prop_map(
            |((from, to, table, round), echo, blank, words)| BeatEnvelope {
                from,
                to,
                table,
                beat: Beat {
                    round,
                    echo,
                    blank,
                    words,
                },
            },
        )
    }

    fn encoded(envelope: &BeatEnvelope) -> BytesMut {
        let mut out = BytesMut::new();
        encode_beat(envelope, &mut out);
        out
    }

    #[test]
    fn the_longest_heartbeat_fits_in_a_frame() {
        let long = NodeId::new(&"n".repeat(32)).unwrap();
        let word = Word {
            prefix: Prefix::new(&"p".repeat(128)).unwrap(),
            term: Term(1),
            holder: long,
            given: Some(Given {
                to: long,
                by_move: Some(MoveId(1)),
            }),
            data: Some(Term(1)),
            standing: Standing::Succeeds { given_up: Term(1) },
            moving: Some(MoveId(1)),
        };
        let envelope = BeatEnvelope {
            from: long,
            to: long,
            table: 1,
            beat: Beat {
                round: 1,
                echo: Some(1),
                blank: true,
                words: alloc::vec![word; MAX_SCOPES],
            },
        };
        let bytes = encoded(&envelope);
        assert_eq!(decode_beat(&bytes), Ok(Some((envelope, bytes.len()))));
    }

    proptest! {
        #[test]
        fn a_heartbeat_round_trips_and_the_election_decoder_skips_it(envelope in envelopes()) {
            let bytes = encoded(&envelope);
            prop_assert_eq!(is_beat(&bytes), Some(true));
            let skipped = decode_frame(&bytes).unwrap().unwrap();
            prop_assert_eq!((skipped.0.message, skipped.1), (Message::Unknown, bytes.len()));
            prop_assert_eq!(decode_beat(&bytes), Ok(Some((envelope, bytes.len()))));
        }

        #[test]
        fn a_partial_heartbeat_waits_for_more_bytes(envelope in envelopes(), at in any::<prop::sample::Index>()) {
            let bytes = encoded(&envelope);
            prop_assert_eq!(decode_beat(&bytes[..at.index(bytes.len())]), Ok(None));
        }

        #[test]
        fn a_corrupted_heartbeat_causes_no_panic(
            envelope in envelopes(),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
        ) {
            let mut bytes = encoded(&envelope);
            let length = bytes.len();
            for (at, byte) in changes {
                bytes[at.index(length)] = byte;
            }
            if let Ok(Some((read, _))) = decode_beat(&bytes) {
                let again = encoded(&read);
                prop_assert_eq!(decode_beat(&again), Ok(Some((read, again.len()))));
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(Some((_, length))) = decode_beat(&bytes) {
                prop_assert!(length <= bytes.len());
            }
        }
    }
}
