//! Loads what a lookup will read into the processor's cache.
//!
//! A lookup is four dependent loads: the table segment, a slot of its index, the entry, and its
//! bytes. Running each step for many keys before the next step lets their cache misses overlap.

use super::{Entry, Keyspace};
use crate::Effects;
use crate::raw::prefetch;
use crate::segmented::{Place, SegmentedTable};
use kevy_proto::time::Now;

/// The prefetch distance during iteration: values are prefetched this many entries ahead, and keys
/// twice as far.
const ENTRIES_AHEAD: usize = 6;
/// How many bytes of a value to prefetch. The processor prefetches the rest of a longer value by itself.
const VALUE_BYTES: usize = 512;

/// Iterates over `entries`, and prefetches the keys and values of later ones.
pub(super) fn with_values(entries: &[Entry]) -> impl Iterator<Item = &Entry> {
    entries.iter().enumerate().map(|(at, entry)| {
        if let Some(later) = entries.get(at + 2 * ENTRIES_AHEAD) {
            crate::segmented::Keyed::prefetch_key(later);
        }
        let bytes = entries
            .get(at + ENTRIES_AHEAD)
            .and_then(flat_bytes)
            .unwrap_or_default();
        let bytes = &bytes[..bytes.len().min(VALUE_BYTES)];
        bytes
            .iter()
            .step_by(super::blob::CACHE_LINE_BYTES)
            .chain(bytes.last())
            .for_each(prefetch);
        entry
    })
}

/// The bytes of a string, a small hash or a small sorted set.
fn flat_bytes(entry: &Entry) -> Option<&[u8]> {
    match entry {
        Entry::String(blob) => Some(blob.value()),
        Entry::Object(_) if entry.compressed_kind().is_some() => None,
        Entry::Object(object) => (object
            .collection()
            .and_then(crate::value::Hash::packed_bytes))
        .or_else(|| {
            object
                .collection()
                .and_then(crate::value::SortedSet::packed_bytes)
        }),
    }
}

/// The state of a multi-step prefetch of one key into the CPU cache. It is only a hint, and the
/// keyspace must not change between the steps.
#[derive(Clone, Copy, Debug)]
pub struct Prefetch {
    hash: u64,
    place: Place,
    /// The prefix of the key's table.
    prefix: u32,
}

impl Keyspace {
    /// How many keys are prefetched together: somewhat more misses than a core can have outstanding.
    pub const PREFETCHED_KEYS: usize = 32;

    /// Runs all prefetch steps for the first [`Keyspace::PREFETCHED_KEYS`] keys.
    pub fn prefetch_keys<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let mut all = [Prefetch {
            hash: 0,
            place: Place::NOWHERE,
            prefix: 0,
        }; Self::PREFETCHED_KEYS];
        let mut count = 0;
        for (hint, key) in all.iter_mut().zip(keys) {
            *hint = self.prefetch_segment(key);
            count += 1;
        }
        let hints = &mut all[..count];
        hints.iter().for_each(|key| self.prefetch_slot(key));
        hints.iter_mut().for_each(|key| self.prefetch_entry(key));
        for key in hints {
            let table = self.table_to_prefetch(key.prefix);
            if table.get(key.place).is_some() {
                self.prefetch_bytes(key);
            } else {
                table.prefetch_vacancy(key.hash);
            }
        }
    }

    /// As [`Keyspace::prefetch_keys`], for keys that are about to be deleted.
    #[cfg(feature = "search")]
    pub(crate) fn prefetch_deletions(&self, keys: &[&[u8]]) {
        keys.iter().filter_map(|key| key.first()).for_each(prefetch);
        self.prefetch_keys(keys.iter().copied());
        let hashes = keys.iter().map(|key| self.table.hash(key));
        self.table.prefetch_removals(hashes);
    }

    /// The table of `prefix`, or the selected one if that has no keys.
    #[inline]
    fn table_to_prefetch(&self, prefix: u32) -> &SegmentedTable<Entry> {
        self.others
            .of_prefix(prefix)
            .map_or(&self.table, |table| &table.entries)
    }

    /// The first step: prefetches the key's segment.
    #[expect(
        clippy::inline_always,
        reason = "a result that goes through memory is read back slowly"
    )]
    #[inline(always)]
    pub fn prefetch_segment(&self, key: &[u8]) -> Prefetch {
        let (hash, prefix) = (self.table.hash(key), self.foreign.position(key));
        self.table_to_prefetch(prefix).prefetch_segment(hash);
        let place = Place::NOWHERE;
        Prefetch {
            hash,
            place,
            prefix,
        }
    }

    /// The second step: prefetches the slot of the segment's index.
    #[inline]
    pub fn prefetch_slot(&self, key: &Prefetch) {
        self.table_to_prefetch(key.prefix).prefetch_slot(key.hash);
    }

    /// The third step: prefetches the first entry whose tag bits match the hash. Keys are not
    /// compared, since that would stall on a cache miss.
    #[inline]
    pub fn prefetch_entry(&self, key: &mut Prefetch) {
        let place = self.table_to_prefetch(key.prefix).find(key.hash, |entry| {
            prefetch(entry);
            true
        });
        key.place = place.unwrap_or(Place::NOWHERE);
    }

    /// Like [`Keyspace::lookup`], but skips the table search if `hint` points at this key. A stale
    /// or wrong hint is harmless.
    #[inline]
    pub fn lookup_prefetched(
        &mut self,
        key: &[u8],
        hint: Option<&Prefetch>,
        now: Now,
        effects: &mut Effects,
    ) -> Option<&Entry> {
        // This lookup also serves requests that run without a `Context`, which would drop the values that earlier ones have expanded.
        self.drop_cached_values();
        let has_key = |hint: &&Prefetch| {
            self.select_table(self.table_id().with_prefix(hint.prefix));
            let entry = self.table.get(hint.place);
            entry.is_some_and(|entry| entry.key() == key && !self.is_hidden(entry, now))
        };
        let Some(hint) = hint.filter(has_key) else {
            return self.lookup(key, now, effects);
        };
        self.count(true);
        self.note_lookup(hint.hash, hint.place);
        self.touch(hint.place, now);
        self.table.get(hint.place)
    }

    /// The last step: prefetches the entry's bytes.
    #[inline]
    pub fn prefetch_bytes(&self, key: &Prefetch) {
        match self.table_to_prefetch(key.prefix).get(key.place) {
            Some(Entry::String(blob)) => blob.prefetch(),
            Some(Entry::Object(object)) => crate::raw::prefetch_both_ends(&**object),
            None => {}
        }
    }
}
