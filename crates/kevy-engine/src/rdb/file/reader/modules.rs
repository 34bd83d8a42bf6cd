//! Reads the records that Redis's modules write: the keys of module types, and the definitions of search indexes.

use super::{FileReader, Record};
use crate::rdb::file::{Fault, KeyItem};
use crate::rdb::{Decoded, UnsupportedType, module};
use core::mem;

impl FileReader {
    #[cfg(feature = "search")]
    pub(super) fn indexes_in(
        &self,
        record: Record,
        length: usize,
    ) -> Option<alloc::vec::Vec<kevy_proto::resp::RequestBuffer>> {
        use super::Plain;
        use crate::search::{RDB_FIELD, decode, definitions_in};

        let mut reader = self.reader(self.start..self.start + length);
        if matches!(record, Record::Plain(Plain::ModuleAux)) {
            definitions_in(reader)
        } else if matches!(record, Record::Plain(Plain::Aux)) && *reader.string()? == *RDB_FIELD {
            decode(&reader.string()?).map(|request| alloc::vec![request])
        } else {
            None
        }
    }

    pub(super) fn is_at_module_type(&self, length: usize) -> bool {
        let mut reader = self.reader(self.start..self.start + length);
        let kind = reader
            .string()
            .and_then(|_| UnsupportedType::read(self.buffer[self.start], &mut reader));
        kind.is_some_and(UnsupportedType::is_module_type)
    }

    pub(super) fn module_key(&mut self, length: usize) -> Result<KeyItem<'_>, Fault> {
        let (offset, range) = (self.offset, self.start..self.start + length);
        let attributes = mem::take(&mut self.attributes);
        self.pass(length);
        let mut reader = self.reader(range.clone());
        let decoded = reader.string().zip(module::decode(&mut reader));
        let (key, stored) =
            decoded.ok_or_else(|| self.fault_in(Record::ModuleValue, range, offset))?;
        Ok(KeyItem {
            key,
            value: Decoded::Module(stored),
            deadline: attributes.deadline,
            idle_seconds: attributes.idle_seconds,
            frequency: attributes.frequency,
            offset,
        })
    }
}
