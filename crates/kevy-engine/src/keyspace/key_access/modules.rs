//! How the commands of [module types](crate::types) read and change their values.
#![cfg_attr(
    not(feature = "all-types"),
    allow(dead_code, reason = "only the commands of module types use this")
)]

use super::KeyAccess;
use crate::keyspace::{Entry, Object, StoredValue};
use crate::types::{ModuleValue, Stored};
use alloc::boxed::Box;
use kevy_proto::resp::ErrorReply;

impl Entry {
    /// The value, or `WrongType` if it is no `T`.
    pub(crate) fn module_value<T: ModuleValue>(&self) -> Result<&T, ErrorReply> {
        self.module()
            .and_then(Stored::downcast)
            .ok_or(ErrorReply::WrongType)
    }
}

impl KeyAccess<'_> {
    /// The key's value if it exists, or `WrongType` if that is no `T`.
    pub(crate) fn module_value<T: ModuleValue>(&self) -> Result<Option<&T>, ErrorReply> {
        self.entry().map(Entry::module_value).transpose()
    }

    /// Changes the key's value if it exists, and accounts for its new size.
    pub(crate) fn edit_module_value<T: ModuleValue, R>(
        &mut self,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<Option<R>, ErrorReply> {
        let keyspace = &mut *self.keyspace;
        let Some(entry) = self.place.and_then(|place| keyspace.table.get_mut(place)) else {
            return Ok(None);
        };
        if let Entry::Object(object) = entry
            && object.is_read_only()
            && object.module().is_some()
        {
            let before = object.heap_bytes();
            object.unshare();
            keyspace.used_bytes = keyspace.used_bytes - before + object.heap_bytes();
        }
        if let Entry::Object(object) = entry
            && let Some(StoredValue::Module(stored)) = object.value_mut()
            && let Some(value) = stored.downcast_mut::<T>()
        {
            let before = value.heap_bytes();
            let result = change(value);
            let after = value.heap_bytes();
            keyspace.used_bytes = keyspace.used_bytes - before + after;
            keyspace.note_written(self.hash, after);
            Ok(Some(result))
        } else {
            Err(ErrorReply::WrongType)
        }
    }

    /// Makes the key hold `value`. An existing key keeps its deadline and its LRU or LFU data.
    pub(crate) fn set_module_value(&mut self, value: impl ModuleValue) {
        let value = StoredValue::Module(Stored::new(value));
        let Some(old) = self.entry() else {
            return self.set_stored(value, None);
        };
        let object = Object::new(self.key, value, old.deadline_ms(), old.clock());
        self.remove();
        let entry = Entry::Object(Box::new(object));
        self.place = Some(self.keyspace.insert(self.hash, entry));
    }
}
