//! Entries that are being moved to another keyspace or key.

use super::{Access, Entry, Keyspace};
use crate::Effects;
use crate::segmented::Place;
use crate::value::stream::times;
use kevy_proto::time::UnixMillis;

/// An entry outside any keyspace, with its database, key, value, expiry and LRU or LFU data.
#[derive(Clone, Debug)]
pub struct Detached {
    database: u32,
    pub(super) entry: Entry,
    /// The key's idle time or access frequency, in a form independent of the eviction policy. It overrides the LRU or LFU bits in
    /// `entry`, since the target keyspace may use another policy.
    access: Option<(Access, UnixMillis)>,
}

impl Detached {
    /// The key.
    pub fn key(&self) -> &[u8] {
        self.entry.key()
    }

    /// The database into which [`Keyspace::put`] inserts the entry; initially the database that it
    /// came from.
    pub fn database(&self) -> u32 {
        self.database
    }

    /// The same entry for another database.
    #[must_use]
    pub(crate) fn with_database(self, database: u32) -> Self {
        Self { database, ..self }
    }

    /// The detached entry.
    pub fn entry(&self) -> &Entry {
        &self.entry
    }

    /// When the key expires, if ever.
    pub fn deadline(&self) -> Option<UnixMillis> {
        self.entry.deadline()
    }

    /// The same value, expiry and LRU or LFU data under another key.
    #[must_use]
    pub fn with_key(self, key: &[u8]) -> Self {
        Self {
            entry: self.entry.with_key(key),
            ..self
        }
    }

    /// Emits the commands that rebuild this entry, whatever its key held before.
    pub fn emit_effects(&self, effects: &mut Effects) {
        if effects.wanted() {
            effects.in_database(self.database, |effects| self.entry.emit_effects(effects));
        }
    }

    /// Emits the stream consumer times and access data that follow a value in a snapshot file. The
    /// entry should come from [`Keyspace::take_with_access`].
    pub fn emit_access(&self, effects: &mut Effects) {
        let extras = |effects: &mut Effects| {
            times::emit(&self.entry, self.key(), effects);
            if let Some((access, _)) = self.access {
                access.emit(self.key(), effects);
            }
        };
        effects.in_database(self.database, extras);
    }
}

impl Keyspace {
    /// Like [`Keyspace::take`], but also decodes the idle time or frequency, for a file or a
    /// keyspace with another eviction policy.
    pub fn take_with_access(&mut self, key: &[u8], now: UnixMillis) -> Option<Detached> {
        let (mut taken, reader) = (self.take(key)?, self.access_reader(now));
        let access = reader.map_or(Access::Idle(0), |reader| reader.read(&taken.entry));
        taken.access = Some((access, now));
        Some(taken)
    }

    /// Removes and returns an entry, even if it has expired. Running snapshots and RDB dumps finish
    /// serializing it first.
    pub fn take(&mut self, key: &[u8]) -> Option<Detached> {
        let hash = self.locate(key);
        let place = self.find(hash, key)?;
        Some(Detached {
            database: self.database,
            entry: self.take_at(hash, place)?,
            access: None,
        })
    }

    pub(super) fn take_at(&mut self, hash: u64, place: Place) -> Option<Entry> {
        let mut entry = self.unlink(hash, place)?;
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.finish(&mut entry);
        }
        self.finish_for_dumps(&mut entry);
        Some(entry)
    }

    /// Deletes an entry, even if it has expired. Returns whether it existed.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        let hash = self.locate(key);
        let place = self.find(hash, key);
        place.is_some_and(|place| self.discard_at(hash, place))
    }

    /// Like [`Keyspace::put`], but the key counts as modified for least-recently-modified eviction.
    pub(crate) fn put_as_changed(&mut self, detached: Detached) {
        if self.is_lrm() {
            self.in_database(detached.database, |keyspace| {
                let hash = keyspace.locate(detached.entry.key());
                keyspace.note_write(hash);
            });
        }
        self.put(detached);
    }

    /// Inserts an entry into its database, replacing any entry with the same key.
    pub fn put(&mut self, detached: Detached) {
        let mut entry = detached.entry;
        if let Some((access, now)) = detached.access {
            entry.set_clock(self.tracker.restored(access, now));
        }
        self.in_database(detached.database, |keyspace| {
            let hash = keyspace.locate(entry.key());
            if let Some(place) = keyspace.find(hash, entry.key()) {
                keyspace.discard_at(hash, place);
            }
            keyspace.insert(hash, entry);
        });
    }

    /// Copies the entry at `from` under the name `to`, even if it has expired.
    pub fn copy_as(&self, from: &[u8], to: &[u8]) -> Option<Detached> {
        let entry = self.held(from)?.clone();
        Some(Detached {
            database: self.database,
            entry: entry.with_key(to),
            access: None,
        })
    }
}
