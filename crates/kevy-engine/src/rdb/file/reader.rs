//! An incremental reader of RDB files.

mod modules;
mod vacant;

use super::super::unsupported::{ARRAY, MODULE_1, MODULE_2};
use super::super::{Kind, Reader, UnsupportedType, decode, payload};
use super::extent::{self, Extent, Part};
use super::fault::{Fault, FaultKind, ModuleId};
use super::item::{Item, KeyItem, Step, UnsupportedKey};
use super::{header, opcode};
use crate::rdb::stream;
use crate::value::EncodingLimits;
use crate::value::stream::times::ACTIVE_TIMES;
use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::mem;
use core::ops::Range;
use kevy_proto::time::UnixMillis;

/// The longest record that is read: key and value of one key, as they are written. All of it is in memory at once.
pub(crate) const LONGEST_RECORD_BYTES: u64 = 8 << 30;

/// The first version that ends with a checksum.
const CHECKSUM_SINCE: u16 = 5;
/// The capacity that the input buffer may retain between records.
const KEPT_BYTES: usize = 1 << 20;

/// Reads an RDB file incrementally. [`push`](Self::push) bytes, call [`next`](Self::next) until it
/// needs more, and call [`end`](Self::end) when the input is exhausted.
#[derive(Debug)]
pub struct FileReader {
    limits: EncodingLimits,
    /// Buffered input. The bytes before `start` have been consumed.
    buffer: Vec<u8>,
    start: usize,
    /// Where in the file `start` is.
    offset: u64,
    stage: Stage,
    /// The checksum of the bytes that have left the buffer.
    digest: crc_fast::Digest,
    attributes: Attributes,
    /// When each consumer of the next key, a stream, last received an entry. kevy saves these times in an auxiliary
    /// field before the key, because Redis 7.0's stream format has no place for them.
    active_times: Vec<u8>,
    /// The next stream's released entries and producers, which are saved in the same way.
    extension: Vec<u8>,
    version: u16,
    database: u64,
}

#[derive(Debug)]
enum Stage {
    /// Before the header.
    Header,
    /// Before a record.
    Between,
    /// In a record.
    Within(Record, Extent),
    /// After the end.
    Ended,
}

/// A record that is completely buffered.
#[derive(Clone, Copy)]
struct Arrived {
    record: Record,
    length: usize,
    /// Whether the record's collection has an element count of 0 ([`Extent::has_no_elements`]).
    empty: bool,
}

/// The kind of a record.
#[derive(Clone, Copy, Debug)]
enum Record {
    /// An attribute of the next key.
    Attribute(Attribute),
    /// A record that concerns no key.
    Plain(Plain),
    Key(Kind),
    /// A key with a module value that this reader cannot skip, so reading fails. The key and the module id are parsed
    /// for the error message.
    ModuleValue,
    /// A key of a module type or an array. Its value is skipped unless kevy has the type.
    Unsupported,
    End,
}

#[derive(Clone, Copy, Debug)]
enum Attribute {
    DeadlineSeconds,
    DeadlineMs,
    Idle,
    Frequency,
}

#[derive(Clone, Copy, Debug)]
enum Plain {
    Aux,
    Database,
    Sizes,
    SlotSizes,
    Function,
    ModuleAux,
}

/// A key's attributes, collected from the records that precede it.
#[derive(Clone, Copy, Debug, Default)]
struct Attributes {
    deadline: Option<UnixMillis>,
    idle_seconds: u32,
    frequency: Option<u8>,
}

impl FileReader {
    /// Creates a reader at the start of a file. `limits` determine the in-memory encoding of the
    /// values.
    pub fn new(limits: EncodingLimits) -> Self {
        Self {
            limits,
            buffer: Vec::new(),
            start: 0,
            offset: 0,
            stage: Stage::Header,
            digest: crc_fast::Digest::new(payload::CHECKSUM),
            attributes: Attributes::default(),
            active_times: Vec::new(),
            extension: Vec::new(),
            version: 0,
            database: 0,
        }
    }

    /// Appends the next bytes of the file. Unread bytes accumulate in memory, so drain the
    /// available items first.
    pub fn push(&mut self, bytes: &[u8]) {
        // Checksum all consumed bytes at once, since many small updates are slow.
        self.digest.update(&self.buffer[..self.start]);
        self.buffer.drain(..mem::take(&mut self.start));
        if self.buffer.is_empty() {
            self.buffer.shrink_to(KEPT_BYTES);
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Where in the file the next record begins.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// The capacity of the input buffer.
    #[cfg(test)]
    pub(crate) fn held_bytes(&self) -> usize {
        self.buffer.capacity()
    }

    /// Checks that the file is complete, once there is no more input.
    ///
    /// # Errors
    /// [`FaultKind::Truncated`] if the file has not ended.
    pub fn end(&self) -> Result<(), Fault> {
        match self.stage {
            Stage::Ended => Ok(()),
            Stage::Header | Stage::Between | Stage::Within(..) => {
                Err(self.fault(FaultKind::Truncated))
            }
        }
    }

    /// The unconsumed input. After the RDB preamble of an append-only file, this is the start of
    /// the commands.
    pub fn rest(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// Reads the next item of the file. After an error, further calls may return the same error or another.
    ///
    /// # Errors
    /// If the file is corrupt.
    #[expect(
        clippy::should_implement_trait,
        reason = "an item borrows from the reader, which no iterator can give"
    )]
    pub fn next(&mut self) -> Result<Step<'_>, Fault> {
        match (self.advance()?, &self.stage) {
            (
                Some(Arrived {
                    record,
                    length,
                    empty,
                }),
                _,
            ) => self.item(record, length, empty).map(Step::Item),
            (None, Stage::Header) => self.header(),
            (None, Stage::Ended) => Ok(Step::Ended),
            (None, Stage::Between | Stage::Within(..)) => Ok(Step::NeedsMore),
        }
    }

    /// Consumes key attributes, and returns the record after them once all of it is buffered.
    fn advance(&mut self) -> Result<Option<Arrived>, Fault> {
        loop {
            match &mut self.stage {
                Stage::Header | Stage::Ended => return Ok(None),
                Stage::Between => {
                    let Some(&first) = self.buffer.get(self.start) else {
                        return Ok(None);
                    };
                    let (record, extent) = self.begin(first)?;
                    self.stage = Stage::Within(record, extent);
                }
                Stage::Within(record, extent) => {
                    let record = *record;
                    let end = extent.advance(&self.buffer[self.start..]);
                    let (at_least, empty) = (extent.at_least(), extent.has_no_elements());
                    if at_least > LONGEST_RECORD_BYTES {
                        return Err(self.fault(FaultKind::TooLong(at_least)));
                    }
                    let Some(length) = end.map_err(|_| self.damage(record))? else {
                        return Ok(None);
                    };
                    if let Record::Attribute(attribute) = record {
                        self.take_attribute(attribute, length)?;
                    } else {
                        return Ok(Some(Arrived {
                            record,
                            length,
                            empty,
                        }));
                    }
                }
            }
        }
    }

    fn header(&mut self) -> Result<Step<'_>, Fault> {
        let version = header::version(self.rest()).map_err(|kind| self.fault(kind))?;
        let Some(version) = version else {
            return Ok(Step::NeedsMore);
        };
        self.version = version;
        self.pass(header::BYTES);
        Ok(Step::Item(Item::Version(version)))
    }

    /// Identifies the record that begins with the byte `first`.
    fn begin(&self, first: u8) -> Result<(Record, Extent), Fault> {
        const KEY: &[Part] = &[Part::Text];
        let (record, parts): (Record, &'static [Part]) = match first {
            opcode::AUX => (Record::Plain(Plain::Aux), &[Part::Text, Part::Text]),
            opcode::DATABASE => (Record::Plain(Plain::Database), &[Part::Number]),
            opcode::SIZES => (Record::Plain(Plain::Sizes), &[Part::Number, Part::Number]),
            opcode::SLOT_INFO => (
                Record::Plain(Plain::SlotSizes),
                &[Part::Number, Part::Number, Part::Number],
            ),
            opcode::FUNCTION => (Record::Plain(Plain::Function), &[Part::Text]),
            opcode::MODULE_AUX => (
                Record::Plain(Plain::ModuleAux),
                &[Part::Number, Part::ModuleData],
            ),
            opcode::DEADLINE_SECONDS => (
                Record::Attribute(Attribute::DeadlineSeconds),
                &[Part::Bytes(4)],
            ),
            opcode::DEADLINE_MS => (Record::Attribute(Attribute::DeadlineMs), &[Part::Bytes(8)]),
            opcode::IDLE => (Record::Attribute(Attribute::Idle), &[Part::Number]),
            opcode::FREQUENCY => (Record::Attribute(Attribute::Frequency), &[Part::Bytes(1)]),
            opcode::END if self.version < CHECKSUM_SINCE => (Record::End, &[]),
            opcode::END => (Record::End, &[Part::Bytes(8)]),
            MODULE_2 => (
                Record::Unsupported,
                &[Part::Text, Part::Number, Part::ModuleData],
            ),
            ARRAY => (Record::Unsupported, &[Part::Text, Part::Array]),
            MODULE_1 => (Record::ModuleValue, &[Part::Text, Part::Number]),
            _ => {
                let unknown = || self.fault(FaultKind::UnknownRecord(first));
                let kind = Kind::in_version(first, self.version).ok_or_else(unknown)?;
                let extent = Extent::new(&[KEY, extent::of_value(kind)]);
                return Ok((Record::Key(kind), extent));
            }
        };
        Ok((record, Extent::new(&[parts])))
    }

    /// Consumes a record of `length` bytes that sets the next key's deadline, idle time or
    /// frequency.
    fn take_attribute(&mut self, attribute: Attribute, length: usize) -> Result<(), Fault> {
        let mut reader = self.reader(self.start..self.start + length);
        let mut all = self.attributes;
        let understood = match attribute {
            Attribute::DeadlineSeconds => reader.array().map(|bytes| {
                let seconds = i64::from(i32::from_le_bytes(bytes));
                all.deadline = Some(UnixMillis(seconds * 1000));
            }),
            Attribute::DeadlineMs => reader.array().map(|bytes| {
                all.deadline = Some(UnixMillis(i64::from_le_bytes(bytes)));
            }),
            Attribute::Idle => reader.length().map(|seconds| {
                all.idle_seconds = u32::try_from(seconds).unwrap_or(u32::MAX);
            }),
            Attribute::Frequency => reader.byte().map(|count| all.frequency = Some(count)),
        };
        understood.ok_or_else(|| self.fault(FaultKind::Damaged))?;
        self.attributes = all;
        self.pass(length);
        Ok(())
    }

    /// Consumes and decodes a record of `length` bytes that is not a key attribute.
    fn item(&mut self, record: Record, length: usize, empty: bool) -> Result<Item<'_>, Fault> {
        #[cfg(feature = "search")]
        if let Some(requests) = self.indexes_in(record, length) {
            self.pass(length);
            return Ok(Item::Indexes(requests));
        }
        let offset = self.offset;
        let range = self.start..self.start + length;
        let item = match record {
            Record::Unsupported if self.is_at_module_type(length) => {
                return self.module_key(length).map(Item::Key);
            }
            Record::End => return self.last(length),
            Record::Key(kind) => {
                let attributes = mem::take(&mut self.attributes);
                let extras = (
                    mem::take(&mut self.extension),
                    mem::take(&mut self.active_times),
                );
                self.pass(length);
                let mut reader = self.reader(range.clone());
                match self.key(kind, reader.clone(), attributes, offset) {
                    Some(mut key) => stream::restore_extras(&mut key.value, &extras.0, &extras.1)
                        .map(|()| Item::Key(key)),
                    None if kind.stream_format().is_some() => None,
                    None if empty || vacant::is_vacant(kind, reader.clone()) => {
                        reader.string().map(Item::EmptyKey)
                    }
                    None => None,
                }
            }
            Record::Plain(record) => {
                self.pass(length);
                if let Plain::Database = record {
                    self.database = self.reader(range.clone()).length().unwrap_or_default();
                }
                if let Plain::Aux = record
                    && let Some(Item::Aux { name, value }) =
                        plain(record, self.reader(range.clone()))
                {
                    match &*name {
                        ACTIVE_TIMES => self.active_times = value.into_owned(),
                        stream::EXTENSION => self.extension = value.into_owned(),
                        _ => {}
                    }
                }
                plain(record, self.reader(range.clone()))
            }
            Record::Unsupported => {
                let deadline = mem::take(&mut self.attributes).deadline;
                self.pass(length);
                let mut reader = self.reader(range.clone());
                reader.string().and_then(|key| {
                    Some(Item::Unsupported(UnsupportedKey {
                        key,
                        kind: UnsupportedType::read(self.buffer[range.start], &mut reader)?,
                        deadline,
                        offset,
                        database: self.database,
                    }))
                })
            }
            Record::Attribute(_) | Record::ModuleValue => None,
        };
        item.ok_or_else(|| self.fault_in(record, range, offset))
    }

    fn key<'a>(
        &'a self,
        kind: Kind,
        mut reader: Reader<'a>,
        attributes: Attributes,
        offset: u64,
    ) -> Option<KeyItem<'a>> {
        let key = reader.string()?;
        let value = decode(kind, &mut reader, &self.limits)?;
        let Attributes {
            deadline,
            idle_seconds,
            frequency,
        } = attributes;
        reader.rest().is_empty().then_some(KeyItem {
            key,
            value,
            deadline,
            idle_seconds,
            frequency,
            offset,
        })
    }

    /// Reads the end-of-file record, which has `length` bytes.
    fn last(&mut self, length: usize) -> Result<Item<'_>, Fault> {
        let mut digest = self.digest;
        digest.update(&self.buffer[..=self.start]);
        let found = digest.finalize();
        let sum = self.reader(self.start..self.start + length).array();
        let expected = u64::from_le_bytes(sum.unwrap_or_default());
        if expected != 0 && expected != found {
            return Err(self.fault(FaultKind::Checksum { expected, found }));
        }
        self.pass(length);
        self.stage = Stage::Ended;
        Ok(Item::End {
            checked: expected != 0,
        })
    }

    /// A reader over the body of a record, after its type byte.
    fn reader(&self, record: Range<usize>) -> Reader<'_> {
        Reader::new(&self.buffer[record.start + 1..record.end])
    }

    /// Consumes `length` bytes, which are a record or the header.
    fn pass(&mut self, length: usize) {
        self.start += length;
        self.offset += length as u64;
        self.stage = Stage::Between;
    }

    fn fault(&self, kind: FaultKind) -> Fault {
        Fault {
            offset: self.offset,
            key: None,
            kind,
        }
    }

    /// The fault for a record with an invalid header.
    fn damage(&self, record: Record) -> Fault {
        self.fault_in(record, self.start..self.buffer.len(), self.offset)
    }

    fn fault_in(&self, record: Record, range: Range<usize>, offset: u64) -> Fault {
        let mut reader = self.reader(range);
        let (key, kind) = match record {
            Record::Key(kind) => (reader.string(), FaultKind::DamagedValue(kind)),
            Record::ModuleValue => {
                let key = reader.string();
                let module = key.is_some().then(|| reader.length()).flatten();
                let module = module.map(ModuleId);
                (key, FaultKind::ModuleValue(module))
            }
            Record::Unsupported => (reader.string(), FaultKind::Damaged),
            Record::Attribute(_) | Record::Plain(_) | Record::End => (None, FaultKind::Damaged),
        };
        Fault {
            offset,
            key: key.map(Cow::into_owned),
            kind,
        }
    }
}

/// Decodes a record that does not belong to a key.
fn plain(record: Plain, mut reader: Reader<'_>) -> Option<Item<'_>> {
    Some(match record {
        Plain::Aux => Item::Aux {
            name: reader.string()?,
            value: reader.string()?,
        },
        Plain::Database => Item::Database(reader.length()?),
        Plain::Sizes => Item::Sizes {
            keys: reader.length()?,
            with_deadline: reader.length()?,
        },
        Plain::SlotSizes => Item::SlotSizes {
            slot: reader.length()?,
            keys: reader.length()?,
            with_deadline: reader.length()?,
        },
        Plain::Function => Item::Function(reader.string()?),
        Plain::ModuleAux => Item::ModuleAux(ModuleId(reader.length()?)),
    })
}
