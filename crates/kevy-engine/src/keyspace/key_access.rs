//! A handle for reading and then changing a key with a single lookup.

mod modules;

use super::blob::{Blob, Parts};
use super::{Access, AccessTracking, Encoding, Entry, Expiry, Keyspace, StringMut, Value};
use super::{Object, StoredValue};
use crate::EventClasses;
use crate::deadline_index::RECORD_BYTES;
use crate::rdb::Decoded;
use crate::segmented::Place;
use alloc::boxed::Box;
use kevy_proto::resp::{Encoder, ErrorReply};
use kevy_proto::time::{Now, UnixMillis};

/// The approximate memory that a string entry takes in addition to its key and value.
const STRING_OVERHEAD_BYTES: usize = 32;

/// A handle to a key that may or may not exist. Its methods log nothing, so the command must log its own changes.
#[derive(Debug)]
pub struct KeyAccess<'a> {
    keyspace: &'a mut Keyspace,
    key: &'a [u8],
    hash: u64,
    place: Option<Place>,
    now: Now,
}

impl<'a> KeyAccess<'a> {
    #[inline]
    pub(super) fn new(
        keyspace: &'a mut Keyspace,
        key: &'a [u8],
        hash: u64,
        place: Option<Place>,
        now: Now,
    ) -> Self {
        Self {
            keyspace,
            key,
            hash,
            place,
            now,
        }
    }

    /// Whether the key is there.
    pub fn exists(&self) -> bool {
        self.place.is_some()
    }

    /// What the key holds.
    #[inline]
    pub fn entry(&self) -> Option<&Entry> {
        self.keyspace.table.get(self.place?)
    }

    /// Replies with the string that the key holds, or with null.
    ///
    /// # Errors
    /// [`ErrorReply::WrongType`] if it holds something else.
    #[inline]
    pub(crate) fn reply_string(&self, reply: &mut Encoder<'_>) -> Result<(), ErrorReply> {
        match self.entry() {
            Some(entry) => entry.reply_string(reply)?,
            None => reply.null(),
        }
        Ok(())
    }

    /// The string the key holds.
    ///
    /// # Errors
    /// [`ErrorReply::WrongType`] if it holds something else.
    #[inline]
    pub(crate) fn string(&self) -> Result<Option<&[u8]>, ErrorReply> {
        self.entry().map(Entry::string).transpose()
    }

    /// The key's deadline, if it exists and has one.
    pub(crate) fn expiry(&self) -> Option<UnixMillis> {
        self.entry()?.deadline()
    }

    /// Replaces any value with a string. A string of the same size is overwritten in place where
    /// possible.
    #[inline]
    pub(crate) fn set_string(&mut self, value: &[u8], expiry: Expiry) {
        self.set_encoded(value, Encoding::of_string(value), expiry);
    }

    /// Like `set_string`, but with an explicit encoding, as `INCRBYFLOAT` needs to match Redis.
    #[inline]
    pub(crate) fn set_encoded(&mut self, value: &[u8], encoding: Encoding, expiry: Expiry) {
        let keyspace = &mut *self.keyspace;
        let mut parts = Parts {
            key: self.key,
            value,
            encoding,
            deadline: match expiry {
                Expiry::At(at) => Some(at.0),
                Expiry::Never | Expiry::Keep => None,
            },
            clock: 0,
        };
        if self.place.is_some() {
            keyspace.note_written(self.hash, value.len());
        }
        let Some(entry) = self.place.and_then(|place| keyspace.table.get_mut(place)) else {
            let bytes = || STRING_OVERHEAD_BYTES + self.key.len() + value.len();
            parts.clock = keyspace.tracker.fresh(self.hash, bytes, self.now);
            let entry = Entry::String(Blob::new(parts, keyspace.large_value_bytes));
            self.place = Some(keyspace.insert(self.hash, entry));
            keyspace.note_event(EventClasses::NEW, "new", self.key);
            return;
        };
        let deadline = entry.deadline_ms();
        if expiry == Expiry::Keep {
            parts.deadline = deadline;
        }
        parts.clock = entry.clock();
        if let Entry::String(blob) = entry
            && blob.overwrite(parts)
        {
            if deadline != parts.deadline {
                // Overwriting a long string in place can add or remove its expiry. Adjust `used_bytes` for the record
                // that an expiring key has in the deadline index (`RECORD_BYTES`).
                keyspace.used_bytes += usize::from(parts.deadline.is_some()) * RECORD_BYTES;
                keyspace.used_bytes -= usize::from(deadline.is_some()) * RECORD_BYTES;
                keyspace.deadline_changed(self.hash, deadline, parts.deadline);
            }
            return;
        }
        let (bytes, part_deadline) = (entry.memory_bytes(), entry.part_deadline_ms());
        let new = Entry::String(Blob::new(parts, keyspace.large_value_bytes));
        let replaced = core::mem::replace(entry, new);
        keyspace.used_bytes = keyspace.used_bytes - bytes + entry.memory_bytes();
        keyspace.deadline_changed(self.hash, deadline, parts.deadline);
        keyspace.part_deadline_changed(self.hash, part_deadline, None);
        if !replaced.is_short_string() {
            keyspace.census.remove(&replaced);
            keyspace.discard(replaced);
        }
    }

    /// Makes the key hold `value`, whatever it held.
    pub(crate) fn set_value(&mut self, value: Value, deadline: Option<UnixMillis>) {
        self.set_stored(StoredValue::Core(value), deadline);
    }

    /// Makes the key hold a value from an RDB file or a `DUMP` payload, whatever it held.
    pub fn set_loaded(&mut self, value: Decoded<'_>, deadline: Option<UnixMillis>) {
        match value {
            Decoded::Collection(value) => self.set_value(value, deadline),
            Decoded::Module(stored) => self.set_stored(StoredValue::Module(stored), deadline),
            Decoded::String(text) => {
                self.set_string(&text, deadline.map_or(Expiry::Never, Expiry::At));
            }
        }
    }

    fn set_stored(&mut self, value: StoredValue, deadline: Option<UnixMillis>) {
        self.remove();
        let keyspace = &mut *self.keyspace;
        let object = Object::new(self.key, value, deadline.map(|at| at.0), 0);
        let entry = Entry::Object(Box::new(object));
        let place = *self.place.insert(keyspace.insert(self.hash, entry));
        keyspace.start_clock(self.hash, place, self.now);
        keyspace.note_event(EventClasses::NEW, "new", self.key);
    }

    /// Sets or removes the key's deadline. Returns whether the key exists.
    pub(crate) fn set_expiry(&mut self, deadline: Option<UnixMillis>) -> bool {
        let keyspace = &mut *self.keyspace;
        let Some(entry) = self.place.and_then(|place| keyspace.table.get_mut(place)) else {
            return false;
        };
        let before = (entry.deadline_ms(), entry.memory_bytes());
        let after = deadline.map(|at| at.0);
        entry.set_deadline_ms(after);
        keyspace.used_bytes = keyspace.used_bytes - before.1 + entry.memory_bytes();
        keyspace.deadline_changed(self.hash, before.0, after);
        if before.0 == Some(super::HIDDEN_AT.0) {
            // The value has arrived in pieces, and is complete now.
            keyspace.note_written(self.hash, before.1);
        }
        true
    }

    /// Opens the string for writing and makes its encoding `raw`. A missing key becomes an empty
    /// string. If the string must be reallocated, it gets room for `more_bytes` more.
    ///
    /// # Errors
    /// [`ErrorReply::WrongType`] if the key holds something else.
    pub(crate) fn string_mut(mut self, more_bytes: usize) -> Result<StringMut<'a>, ErrorReply> {
        if self.place.is_none() {
            self.set_encoded(b"", Encoding::Raw, Expiry::Never);
        }
        let keyspace = self.keyspace;
        let place = self.place.ok_or(ErrorReply::NoSuchKey)?;
        keyspace.prepare_string(self.hash, place, more_bytes);
        let entry = keyspace.table.get_mut(place).ok_or(ErrorReply::NoSuchKey)?;
        let (used_bytes, large_bytes) = (&mut keyspace.used_bytes, keyspace.large_value_bytes);
        StringMut::new(entry, used_bytes, more_bytes, large_bytes)
    }

    /// Sets the key's idle time or access frequency (`RESTORE .. IDLETIME .. FREQ ..`).
    pub fn set_access(&mut self, idle_seconds: u32, frequency: Option<u8>) {
        let access = match self.keyspace.access_tracking() {
            AccessTracking::Lru => Access::Idle(idle_seconds),
            AccessTracking::Lfu => Access::of(idle_seconds, frequency),
        };
        let clock = self.keyspace.tracker.restored(access, self.now.unix);
        self.keyspace.tracker.forget_writes();
        let table = &mut self.keyspace.table;
        if let Some(entry) = self.place.and_then(|place| table.get_mut(place)) {
            entry.set_clock(clock);
        }
    }

    /// Queues a keyspace event for the key, if its class is enabled.
    #[inline]
    pub(crate) fn note_event(&mut self, class: EventClasses, name: &'static str) {
        self.keyspace.note_event(class, name, self.key);
    }

    /// Queues the events for a string that is about to replace the key's value, if it has one.
    #[inline]
    pub(crate) fn note_overwrite(&mut self) {
        if self.keyspace.wants_replacements()
            && let Some(before) = self.entry().map(Entry::type_name)
        {
            self.keyspace.note_replacement(self.key, before != "string");
        }
    }

    /// Queues a `keymiss` event if the key does not exist.
    #[inline]
    pub(crate) fn note_miss(&mut self) {
        if self.place.is_none() {
            self.keyspace.note_miss(self.key);
        }
    }

    /// Removes the key; says whether it was there.
    pub(crate) fn remove(&mut self) -> bool {
        let place = self.place.take();
        place.is_some_and(|place| self.keyspace.discard_at(self.hash, place))
    }
}
