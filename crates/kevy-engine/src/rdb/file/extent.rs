//! Finds the end of an RDB record while its bytes arrive, by parsing only its structure and not its
//! values.
//!
//! Each header is parsed once, and the only state is a position in the record's small grammar. So
//! the work is linear in the input, however that is split.

use super::super::{Kind, Reader};
use alloc::vec::Vec;

/// An element of the grammar that describes an RDB record's layout.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    /// A length or another number.
    Number,
    /// A string in any RDB encoding.
    Text,
    /// A double as text.
    DoubleText,
    /// A fixed number of bytes.
    Bytes(u8),
    /// A count, followed by that many repetitions of these parts.
    Each(&'static [Part]),
    /// Module data: pairs of an opcode and a value, ended by opcode 0.
    ModuleData,
    /// A sequence of parts.
    All(&'static [Part]),
    /// A Redis array: the element count, a flag (0 or 1) with an optional cursor, and the elements,
    /// each preceded by its index.
    Array,
    /// A number that selects which of these part lists follows.
    OneOf(&'static [&'static [Part]]),
}

use Part::{All, Array, Bytes, DoubleText, Each, ModuleData, Number, OneOf, Text};

const ID: Part = Bytes(16);
const TIME: Part = Bytes(8);
const NODES: Part = Each(&[Text, Text]);
const PENDING: Part = Each(&[ID, TIME, Number]);
/// The layouts of a stream group's consumers, without and with their active times.
const CONSUMERS: Part = Each(&[Text, TIME, Each(&[ID])]);
const ACTIVE_CONSUMERS: Part = Each(&[Text, TIME, TIME, Each(&[ID])]);
/// The layout of a stream's nodes, length and last id. Since Redis 7.0, `COUNTERS` follows: the first id, the highest
/// deleted id and the number of entries ever added.
const ENTRIES: Part = All(&[NODES, Number, Number, Number]);
const COUNTERS: Part = All(&[Number; 5]);
const ACTIVE_GROUP: Part = All(&[Text, Number, Number, Number, PENDING, ACTIVE_CONSUMERS]);
const PRODUCERS: Part = All(&[
    Number,
    Number,
    Each(&[Text, Each(&[Text, Number, Number])]),
    Number,
    Number,
]);
/// The layout of one element of a Redis array: its index, then a string, an integer, a double or a short string.
const ARRAY_ELEMENT: &[Part] = &[Number, OneOf(&[&[Text], &[Bytes(8)], &[Bytes(8)], &[Text]])];

/// The layout of an RDB value of type `kind`.
pub(super) fn of_value(kind: Kind) -> &'static [Part] {
    match kind {
        Kind::String
        | Kind::HashZipmap
        | Kind::ListZiplist
        | Kind::SetIntset
        | Kind::SetListpack
        | Kind::SortedSetZiplist
        | Kind::SortedSetListpack
        | Kind::HashZiplist
        | Kind::HashDeadlinesListpackDraft
        | Kind::HashListpack => &[Text],
        Kind::List | Kind::Set | Kind::ListZiplists => &[Each(&[Text])],
        Kind::ListListpacks => &[Each(&[Number, Text])],
        Kind::Hash => &[Each(&[Text, Text])],
        Kind::HashDeadlines => &[TIME, Each(&[Number, Text, Text])],
        Kind::HashDeadlinesListpack => &[TIME, Text],
        Kind::SortedSet => &[Each(&[Text, Bytes(8)])],
        Kind::SortedSetText => &[Each(&[Text, DoubleText])],
        Kind::HashDeadlinesDraft => &[Each(&[Number, Text, Text])],
        Kind::HashDeadlinesValkey => &[Each(&[Text, Text, TIME])],
        Kind::Stream1 => &[ENTRIES, Each(&[Text, Number, Number, PENDING, CONSUMERS])],
        Kind::Stream2 => &[
            ENTRIES,
            COUNTERS,
            Each(&[Text, Number, Number, Number, PENDING, CONSUMERS]),
        ],
        Kind::Stream3 => &[ENTRIES, COUNTERS, Each(&[ACTIVE_GROUP])],
        Kind::Stream4 => &[ENTRIES, COUNTERS, Each(&[ACTIVE_GROUP]), PRODUCERS],
        Kind::Stream5 => &[
            ENTRIES,
            COUNTERS,
            Each(&[ACTIVE_GROUP, Each(&[ID])]),
            PRODUCERS,
        ],
    }
}

/// The data that may follow an opcode of a module: signed, unsigned, float, double, string.
const MODULE_DATA: [&[Part]; 5] = [&[Number], &[Number], &[Bytes(4)], &[Bytes(8)], &[Text]];

/// An invalid header: the record is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Malformed;

/// The progress of the search for a record's end.
#[derive(Clone, Debug)]
pub(super) struct Extent {
    frames: Vec<Frame>,
    /// The record's length as known so far. Some of these bytes may not have arrived yet.
    passed: u64,
    /// The first element count read from the record, such as a set's size. It is used to detect empty collections.
    first_count: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Frame {
    parts: &'static [Part],
    at: usize,
    /// The repetitions left, including the current one; at least 1.
    rounds: u64,
}

impl Frame {
    fn new(parts: &'static [Part], rounds: u64) -> Self {
        Self {
            parts,
            at: 0,
            rounds,
        }
    }
}

impl Extent {
    /// Starts measuring a record that consists of one type byte followed by all of `parts`, in
    /// order.
    pub(super) fn new(parts: &[&'static [Part]]) -> Self {
        Self {
            frames: parts.iter().rev().map(|p| Frame::new(p, 1)).collect(),
            passed: 1,
            first_count: None,
        }
    }

    /// A lower bound on the record's length.
    pub(super) fn at_least(&self) -> u64 {
        self.passed
    }

    /// Whether the first element count in the record is 0, as for an empty list, set or hash.
    /// Counts inside a packed encoding, such as a listpack, are not read.
    pub(super) fn has_no_elements(&self) -> bool {
        self.first_count == Some(0)
    }

    /// Continues parsing the record at the start of `bytes`. Returns its length once all of it has
    /// arrived.
    pub(super) fn advance(&mut self, bytes: &[u8]) -> Result<Option<usize>, Malformed> {
        while let Some(frame) = self.frames.last_mut() {
            let Some(&part) = frame.parts.get(frame.at) else {
                frame.at = 0;
                debug_assert!(frame.rounds > 0, "empty lists get no frame");
                frame.rounds -= 1;
                if frame.rounds == 0 {
                    self.frames.pop();
                }
                continue;
            };
            let rest = usize::try_from(self.passed)
                .ok()
                .and_then(|passed| bytes.get(passed..));
            let Some(rest) = rest.filter(|rest| !rest.is_empty()) else {
                return Ok(None);
            };
            if !self.pass(part, rest)? {
                return Ok(None);
            }
        }
        let length = usize::try_from(self.passed).ok();
        Ok(length.filter(|length| *length <= bytes.len()))
    }

    /// Skips `part`, which is at the start of `rest`. Returns false if too few bytes have arrived
    /// to know its length.
    fn pass(&mut self, part: Part, rest: &[u8]) -> Result<bool, Malformed> {
        let (length, inside) = match part {
            Number => (number(rest)?.map(|(_, length)| length), None),
            Text => (text(rest)?, None),
            DoubleText => (Some(double_text(rest)), None),
            Bytes(count) => (Some(count.into()), None),
            Each(parts) => match number(rest)? {
                None => (None, None),
                Some((count, length)) => {
                    self.first_count.get_or_insert(count);
                    (Some(length), Some(Frame::new(parts, count)))
                }
            },
            All(parts) => (Some(0), Some(Frame::new(parts, 1))),
            Array => array_header(rest)?
                .map(|(count, length)| (length, Frame::new(ARRAY_ELEMENT, count)))
                .unzip(),
            OneOf(choices) => match number(rest)? {
                None => (None, None),
                Some((place, length)) => {
                    let parts = choices.get(place as usize).ok_or(Malformed)?;
                    (Some(length), Some(Frame::new(parts, 1)))
                }
            },
            ModuleData => match number(rest)? {
                None => (None, None),
                Some((0, length)) => (Some(length), None),
                Some((datum, length)) => {
                    let parts = MODULE_DATA.get((datum - 1) as usize);
                    let datum = Frame::new(parts.ok_or(Malformed)?, 1);
                    return Ok(self.enter(length, datum));
                }
            },
        };
        let Some(length) = length else {
            return Ok(false);
        };
        if let Some(frame) = self.frames.last_mut() {
            frame.at += 1;
        }
        self.passed = self.passed.saturating_add(length);
        self.frames
            .extend(inside.filter(|inside| inside.rounds > 0));
        Ok(true)
    }

    /// Skips `length` header bytes and starts parsing the nested sequence `frame`. The enclosing sequence resumes afterwards.
    fn enter(&mut self, length: u64, frame: Frame) -> bool {
        self.passed = self.passed.saturating_add(length);
        self.frames.push(frame);
        true
    }
}

/// A number and how many bytes it takes, if they have arrived.
fn number(bytes: &[u8]) -> Result<Option<(u64, u64)>, Malformed> {
    let Some(first) = bytes.first() else {
        return Ok(None);
    };
    let length: usize = match first {
        0x00..=0x3f => 1,
        0x40..=0x7f => 2,
        0x80 => 5,
        0x81 => 9,
        0x82..=0xff => return Err(Malformed),
    };
    let Some(bytes) = bytes.get(..length) else {
        return Ok(None);
    };
    let number = Reader::new(bytes).length().ok_or(Malformed)?;
    Ok(Some((number, length as u64)))
}

/// The number of elements of an array and how many bytes precede them, if these have arrived.
fn array_header(bytes: &[u8]) -> Result<Option<(u64, u64)>, Malformed> {
    let Some((count, length)) = number(bytes)? else {
        return Ok(None);
    };
    let cursor_bytes = match &bytes[length as usize..] {
        [] => None,
        [0, ..] => Some(0),
        [1, cursor @ ..] => number(cursor)?.map(|(_, length)| length),
        _ => return Err(Malformed),
    };
    Ok(cursor_bytes.map(|cursor| (count, length + 1 + cursor)))
}

/// The encoded size of a string, or `None` if its header is incomplete.
fn text(bytes: &[u8]) -> Result<Option<u64>, Malformed> {
    match bytes.first() {
        None => Ok(None),
        Some(0xc0) => Ok(Some(2)),
        Some(0xc1) => Ok(Some(3)),
        Some(0xc2) => Ok(Some(5)),
        Some(0xc3) => packed(&bytes[1..]),
        Some(_) => {
            let whole = |(count, header): (u64, u64)| header.saturating_add(count);
            Ok(number(bytes)?.map(whole))
        }
    }
}

/// How many bytes a compressed string takes. Its first byte is not in `bytes`.
fn packed(bytes: &[u8]) -> Result<Option<u64>, Malformed> {
    let Some((count, first)) = number(bytes)? else {
        return Ok(None);
    };
    let rest = bytes.get(first as usize..).unwrap_or_default();
    let second = number(rest)?;
    Ok(second.map(|(_, second)| count.saturating_add(1 + first + second)))
}

/// The length of the textual double at the start of `bytes`, which must not be empty.
fn double_text(bytes: &[u8]) -> u64 {
    match bytes.first() {
        Some(&length @ 0..=252) => 1 + u64::from(length),
        Some(253..=255) | None => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(parts: &[&'static [Part]], bytes: &[u8]) -> Result<Option<usize>, Malformed> {
        let mut whole = Extent::new(parts);
        let at_once = whole.advance(bytes);
        let mut extent = Extent::new(parts);
        let mut in_bytes = Ok(None);
        for end in 1..=bytes.len() {
            in_bytes = extent.advance(&bytes[..end]);
            if in_bytes != Ok(None) {
                break;
            }
        }
        assert_eq!(at_once, in_bytes);
        at_once
    }

    #[test]
    fn record_length_is_found_for_each_element_of_the_rdb_grammar() {
        assert_eq!(found(&[&[Text]], b"\0\x03abcd"), Ok(Some(5)));
        assert_eq!(found(&[&[Text]], b"\0\xc1abcd"), Ok(Some(4)));
        assert_eq!(found(&[&[Text]], b"\0\xc3\x02\x40\x40abcd"), Ok(Some(7)));
        assert_eq!(
            found(&[&[Text], &[Each(&[Text])]], b"\0\x01k\0x"),
            Ok(Some(4))
        );
        assert_eq!(
            found(&[&[Each(&[Number, Text])]], b"\0\x02\x01\x01a\x02\0"),
            Ok(Some(7))
        );
        assert_eq!(
            found(&[&[DoubleText, DoubleText]], b"\0\xff\x02ab"),
            Ok(Some(5))
        );
        assert_eq!(
            found(&[&[ModuleData]], b"\0\x02\x07\x05\x01a\x03ffff\0x"),
            Ok(Some(12))
        );
        assert_eq!(found(&[&[TIME]], b"\x01234567"), Ok(None));
    }

    #[test]
    fn the_minimum_size_of_an_rdb_record_is_known_from_its_length_prefix_alone() {
        let mut extent = Extent::new(&[&[Text]]);
        assert_eq!(extent.advance(b"\0\x81\0\0\x01\0\0\0\0\0"), Ok(None));
        assert_eq!(extent.at_least(), 10 + (1 << 40));
        let mut extent = Extent::new(&[&[Text, Text]]);
        assert_eq!(
            extent.advance(b"\0\x81\xff\xff\xff\xff\xff\xff\xff\xff"),
            Ok(None)
        );
        assert_eq!(extent.at_least(), u64::MAX);
    }

    #[test]
    fn invalid_rdb_length_prefixes_and_module_opcodes_are_rejected() {
        assert_eq!(found(&[&[Text]], b"\0\xc4"), Err(Malformed));
        assert_eq!(found(&[&[Number]], b"\0\xc0"), Err(Malformed));
        assert_eq!(found(&[&[ModuleData]], b"\0\x06"), Err(Malformed));
    }
}
