//! Access to values that are collections.

use super::entry::Entry;
use super::{Keyspace, Place};
use crate::value::{Collection, EncodingLimits};
use crate::{Effects, EventClasses};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Now;

#[inline]
fn collection_of<T: Collection>(entry: &Entry) -> Result<&T, ErrorReply> {
    match entry {
        Entry::Object(object) => object.collection().ok_or(ErrorReply::WrongType),
        Entry::String(_) => Err(ErrorReply::WrongType),
    }
}

impl Entry {
    /// The value, if it is a hash.
    #[inline]
    pub fn as_hash(&self) -> Option<&crate::value::Hash> {
        collection_of(self).ok()
    }
}

/// The memory limit divided by this number is not available to a single value.
const RESERVED_PART: u64 = 100;

impl Keyspace {
    /// The size limits of the compact encodings (listpack and intset).
    pub fn encoding_limits(&self) -> EncodingLimits {
        self.encoding_limits
    }

    /// The default parameters of new Bloom filters.
    #[cfg(feature = "bloom")]
    pub(crate) fn bloom_defaults(&self) -> crate::types::BloomDefaults {
        self.bloom_defaults
    }

    /// Sets the default parameters of new Bloom filters.
    pub fn set_bloom_defaults(&mut self, defaults: crate::types::BloomDefaults) {
        self.bloom_defaults = defaults;
    }

    /// Sets the most memory of all keys, which is 0 for no limit. JSON and Bloom commands refuse to make values that could never fit into it.
    pub fn set_memory_limit(&mut self, bytes: u64) {
        // A value shares the memory with its key, the tables, and the room that eviction keeps free.
        let limit = usize::try_from(bytes - bytes / RESERVED_PART)
            .ok()
            .filter(|bytes| *bytes > 0);
        self.memory_limit_bytes = limit.unwrap_or(usize::MAX);
    }

    /// The most memory that one request may give its values. What is replayed was accepted before, so it has no limit.
    #[cfg(any(feature = "bloom", feature = "json"))]
    #[inline]
    pub(crate) fn memory_limit_bytes(&self) -> usize {
        if self.is_replaying() {
            usize::MAX
        } else {
            self.memory_limit_bytes
        }
    }

    /// Sets the size limits of the compact encodings. An existing collection is converted when it
    /// is next changed.
    pub fn set_encoding_limits(&mut self, limits: EncodingLimits) {
        self.encoding_limits = EncodingLimits {
            hash_seed: self.seed,
            ..limits
        };
    }

    /// Reads the collection at `key`. Counts a keyspace hit or miss and updates the key's LRU or
    /// LFU data.
    ///
    /// # Errors
    /// [`ErrorReply::WrongType`] if the key holds something else.
    pub(crate) fn collection<T: Collection>(
        &mut self,
        key: &[u8],
        now: Now,
        effects: &mut Effects,
    ) -> Result<Option<&T>, ErrorReply> {
        self.lookup(key, now, effects)
            .map(collection_of)
            .transpose()
    }

    /// Reads a collection that the command is about to change. Its LRU or LFU data is updated by
    /// that change, not here.
    #[inline]
    pub(crate) fn collection_to_edit<T: Collection>(
        &mut self,
        key: &[u8],
        now: Now,
        effects: &mut Effects,
    ) -> Result<Option<&T>, ErrorReply> {
        let hash = self.locate(key);
        let place = self.live(hash, key, now, effects);
        place
            .and_then(|place| self.table.get(place))
            .map(collection_of)
            .transpose()
    }

    /// Returns the entry at `key` without checking expiry or updating LRU or LFU data. Commands use
    /// it to borrow several keys at once, after looking each of them up.
    pub fn held(&self, key: &[u8]) -> Option<&Entry> {
        self.table_at(self.table_id_of(key))?.get_by_key(key)
    }

    /// Changes the collection at `key`, if there is one. The key is deleted if `change` leaves it
    /// [vacant](Collection::is_vacant).
    ///
    /// # Errors
    /// [`ErrorReply::WrongType`] if the key holds something else.
    pub(crate) fn edit<T: Collection, R>(
        &mut self,
        key: &[u8],
        now: Now,
        effects: &mut Effects,
        change: impl FnOnce(&mut T, &EncodingLimits) -> R,
    ) -> Result<Option<R>, ErrorReply> {
        let hash = self.locate(key);
        match self.live(hash, key, now, effects) {
            Some(place) => self.edit_at(hash, place, now, change).map(Some),
            None => Ok(None),
        }
    }

    /// Changes the collection at `key`, creating it if needed. The key is deleted if `change`
    /// leaves it [vacant](Collection::is_vacant).
    ///
    /// # Errors
    /// [`ErrorReply::WrongType`] if the key holds something else.
    pub(crate) fn edit_or_create<T: Collection + Default, R>(
        &mut self,
        key: &[u8],
        now: Now,
        effects: &mut Effects,
        change: impl FnOnce(&mut T, &EncodingLimits) -> R,
    ) -> Result<R, ErrorReply> {
        let hash = self.locate(key);
        if let Some(place) = self.live(hash, key, now, effects) {
            return self.edit_at(hash, place, now, change);
        }
        let others_bytes = self.used_bytes;
        let place = self.insert(
            hash,
            Entry::of_value(key, T::default().into_value(), None, 0),
        );
        let bytes = Some(self.used_bytes - others_bytes);
        let (result, gone) = self.change_quietly(hash, place, bytes, change)?;
        if gone.is_none() {
            self.start_clock(hash, place, now);
            self.note_event(EventClasses::NEW, "new", key);
        }
        Ok(result)
    }

    /// Whether a write would find the key. Does not update its LRU or LFU data.
    pub(crate) fn is_live(&mut self, key: &[u8], now: Now, effects: &mut Effects) -> bool {
        let hash = self.locate(key);
        self.live(hash, key, now, effects).is_some()
    }

    /// Replaces the value at `key` with `collection` and clears its expiry; an empty collection
    /// deletes the key. An existing key counts as accessed. Returns whether the key exists
    /// afterwards.
    pub(crate) fn set_collection<T: Collection>(
        &mut self,
        key: &[u8],
        collection: T,
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        let before = self.replaced_type(key, now, effects);
        let hash = self.locate(key);
        let mut clock = None;
        if let Some(place) = self.live(hash, key, now, effects) {
            self.touch_for_write(hash, place, now);
            clock = self.table.get(place).map(Entry::clock);
            self.discard_at(hash, place);
        }
        if collection.is_vacant() {
            return false;
        }
        let entry = Entry::of_value(key, collection.into_value(), None, clock.unwrap_or(0));
        let place = self.insert(hash, entry);
        if clock.is_none() {
            self.start_clock(hash, place, now);
        }
        self.note_replaced(key, before);
        true
    }

    fn edit_at<T: Collection, R>(
        &mut self,
        hash: u64,
        place: Place,
        now: Now,
        change: impl FnOnce(&mut T, &EncodingLimits) -> R,
    ) -> Result<R, ErrorReply> {
        self.touch_for_write(hash, place, now);
        self.change_at(hash, place, change)
    }

    /// Changes the collection at `place` without updating its LRU or LFU data.
    pub(super) fn change_at<T: Collection, R>(
        &mut self,
        hash: u64,
        place: Place,
        change: impl FnOnce(&mut T, &EncodingLimits) -> R,
    ) -> Result<R, ErrorReply> {
        let (result, gone) = self.change_quietly(hash, place, None, change)?;
        if let Some(entry) = gone {
            self.events.note_emptied(entry.key());
            self.discard(entry);
        }
        Ok(result)
    }

    /// Like [`Keyspace::change_at`], but an emptied key causes no `del` event, and its entry is
    /// returned for the caller to discard. `bytes` is the entry's memory usage, if the caller knows
    /// it.
    fn change_quietly<T: Collection, R>(
        &mut self,
        hash: u64,
        place: Place,
        bytes: Option<usize>,
        change: impl FnOnce(&mut T, &EncodingLimits) -> R,
    ) -> Result<(R, Option<Entry>), ErrorReply> {
        let limits = self.encoding_limits;
        self.preserve(hash, place);
        let Some(entry) = self.table.get_mut(place) else {
            return Err(ErrorReply::WrongType);
        };
        let before = bytes.unwrap_or_else(|| entry.memory_bytes());
        let Entry::Object(object) = entry else {
            return Err(ErrorReply::WrongType);
        };
        if object.is_read_only() {
            // A write of the wrong type must leave the counted size as it is.
            object.collection::<T>().ok_or(ErrorReply::WrongType)?;
            object.unshare();
        }
        let collection = object.collection_mut::<T>().ok_or(ErrorReply::WrongType)?;
        let part_before = collection.next_deadline();
        let result = change(collection, &limits);
        collection.shrink_to_fit(&limits);
        let part_after = collection.next_deadline();
        let vacant = collection.is_vacant();
        object.repack();
        let after = entry.memory_bytes();
        self.used_bytes = (self.used_bytes + after).saturating_sub(before);
        self.part_deadline_changed(hash, part_before, part_after);
        if T::IS_COMPRESSIBLE {
            self.note_written(hash, after);
        }
        let gone = if vacant {
            self.unlink(hash, place)
        } else {
            None
        };
        Ok((result, gone))
    }
}
