//! Reads keys of every type. The public [`Item::Key`] cannot hold module types such as JSON.

use super::{Arrived, FileReader, Record};
use crate::rdb::file::{Fault, Item, Step};
use crate::rdb::{Loaded, UnsupportedType, module};
use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::mem;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::UnixMillis;

/// The result of [`FileReader::next_of_any_type`].
#[derive(Debug)]
pub enum KeyStep<'a> {
    /// A key of a type that kevy has.
    Key(LoadedKey<'a>),
    /// The requests that create search indexes, from a file of kevy or of Redis.
    Indexes(Vec<RequestBuffer>),
    /// Any other step. It is never an [`Item::Key`].
    Other(Step<'a>),
}

/// A key of an RDB file.
#[derive(Debug)]
#[non_exhaustive]
pub struct LoadedKey<'a> {
    /// Its name.
    pub key: Cow<'a, [u8]>,
    /// What the key holds.
    pub value: Loaded<'a>,
    /// The key's deadline, which may have passed.
    pub deadline: Option<UnixMillis>,
    /// Seconds since it was used.
    pub idle_seconds: u32,
    /// The key's LFU counter, if the file has one.
    pub frequency: Option<u8>,
}

impl FileReader {
    /// As [`FileReader::next`], but also decodes the values of [module types](crate::types). Keys of
    /// types that kevy lacks are reported as [`Item::Unsupported`].
    ///
    /// # Errors
    /// If the file is corrupt.
    #[doc(hidden)]
    pub fn next_of_any_type(&mut self) -> Result<KeyStep<'_>, Fault> {
        self.passes_unsupported = true;
        let arrived = self.advance()?;
        if let Some(Arrived {
            record: Record::Unsupported,
            length,
            ..
        }) = arrived
            && self.is_at_module_type(length)
        {
            return self.module_key(length).map(KeyStep::Key);
        }
        #[cfg(feature = "search")]
        if let Some(Arrived { record, length, .. }) = arrived
            && let Some(requests) = self.indexes_in(record, length)
        {
            self.pass(length);
            return Ok(KeyStep::Indexes(requests));
        }
        Ok(match self.step(arrived)? {
            Step::Item(Item::Key(item)) => KeyStep::Key(LoadedKey {
                key: item.key,
                value: item.value.into(),
                deadline: item.deadline,
                idle_seconds: item.idle_seconds,
                frequency: item.frequency,
            }),
            step @ (Step::Item(_) | Step::NeedsMore | Step::Ended) => KeyStep::Other(step),
        })
    }

    #[cfg(feature = "search")]
    fn indexes_in(&self, record: Record, length: usize) -> Option<Vec<RequestBuffer>> {
        use super::Plain;
        use crate::search::{RDB_FIELD, decode, definitions_in};

        let mut reader = self.reader(self.start..self.start + length);
        if matches!(record, Record::Plain(Plain::ModuleAux)) {
            definitions_in(reader)
        } else if matches!(record, Record::Plain(Plain::Aux)) && *reader.string()? == *RDB_FIELD {
            decode(&reader.string()?).map(|request| Vec::from([request]))
        } else {
            None
        }
    }

    fn is_at_module_type(&self, length: usize) -> bool {
        let mut reader = self.reader(self.start..self.start + length);
        let kind = reader
            .string()
            .and_then(|_| UnsupportedType::read(self.buffer[self.start], &mut reader));
        kind.is_some_and(UnsupportedType::is_module_type)
    }

    fn module_key(&mut self, length: usize) -> Result<LoadedKey<'_>, Fault> {
        let (offset, range) = (self.offset, self.start..self.start + length);
        let attributes = mem::take(&mut self.attributes);
        self.pass(length);
        let mut reader = self.reader(range.clone());
        let decoded = reader.string().zip(module::decode(&mut reader));
        let (key, stored) =
            decoded.ok_or_else(|| self.fault_in(Record::ModuleValue, range, offset))?;
        Ok(LoadedKey {
            key,
            value: Loaded::of_module(stored),
            deadline: attributes.deadline,
            idle_seconds: attributes.idle_seconds,
            frequency: attributes.frequency,
        })
    }
}
