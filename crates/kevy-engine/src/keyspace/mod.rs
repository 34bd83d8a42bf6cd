//! The keys of one shard: a table from key to entry, with absolute expiry.
//!
//! Every access takes the current time and treats an entry whose deadline has passed as absent (and removes it: lazy
//! expiry); [`Keyspace::expire_due`] removes the rest in the order of their deadlines (active expiry). Each removal by
//! expiry emits the effect `DEL key`; all other effects are the commands' business.
//!
//! A keyspace holds numbered databases. Key operations and scans use the
//! [selected](Keyspace::select) database. Sizes, expiry, eviction and snapshots cover all
//! databases.
//!
//! * Reading: [`Keyspace::lookup`], [`Keyspace::string`], [`Keyspace::peek`].
//! * Changing: [`Keyspace::lookup_for_write`] gives a [`KeyAccess`]: one hash and one probe for reading and writing a key.
//! * Moving: [`Keyspace::take`] and [`Keyspace::put`] carry an entry to another keyspace as it is.
//! * Walking: [`Keyspace::scan`], [`Keyspace::iter`], [`Keyspace::random_entry`].
//! * Keeping: [`Keyspace::begin_snapshot`], [`Keyspace::advance_snapshot`]; for one key [`Keyspace::begin_transfer`];
//!   as an RDB file [`Keyspace::begin_dump`].

mod access;
mod blob;
mod capture;
mod collections;
mod compaction;
pub(crate) mod compressed;
mod compressing;
mod databases;
mod derived;
mod detached;
mod dump;
mod entry;
mod events;
mod eviction;
mod exchange;
mod expiry;
mod foreign;
mod frontier;
mod garbage;
mod growable;
mod heat;
#[cfg_attr(not(feature = "search"), path = "no_indexing.rs")]
mod indexing;
mod key_access;
mod lending;
mod lfu;
mod object;
mod old_values;
mod overflow;
mod part_expiry;
mod policy;
mod prefetch;
mod rename;
mod scoped;
mod scratch;
mod search;
mod snapshot;
mod staging;
mod staging_name;
mod stored_value;
mod tables;
mod tiny_lfu;
mod transfer;
mod usage;
mod victims;
mod walk;

pub use access::{Access, AccessReader, AccessTracking};
pub use blob::Blob;
pub use compaction::Compaction;
pub use databases::DatabaseSize;
pub(crate) use derived::{Derivation, Reads};
pub use detached::Detached;
pub use dump::{DumpProgress, DumpReader};
pub use dump::{Listing, Names};
pub(crate) use entry::ValueRef;
pub use entry::{Encoding, Entry, Value};
pub use expiry::{Expiry, ExpiryMode};
pub use foreign::ForeignKeys;
pub use frontier::Walk;
pub use garbage::Garbage;
pub(crate) use garbage::LARGE_VALUE_BYTES;
pub use growable::StringMut;
#[cfg(feature = "search")]
pub(crate) use indexing::Reader;
pub use key_access::KeyAccess;
pub use lending::{Loan, Returned};
pub use object::Object;
pub use policy::Policy;
pub use prefetch::Prefetch;
pub use rename::RenameByName;
pub use scratch::Scratch;
pub use snapshot::SnapshotProgress;
pub use staging::Staging;
pub use staging_name::{is_staging_key, key_of_staged_rename, staging_destination};
pub(crate) use stored_value::StoredValue;
pub(crate) use tables::TableId;
pub(crate) use transfer::{HIDDEN, HIDDEN_AT};
pub use transfer::{Transfer, TransferProgress, is_full_piece, is_hidden_piece};
pub use usage::{KeyspaceStats, Usage};
pub use victims::Victims;
pub use walk::{Cursor, Partition, ScanStep};

use crate::Effects;
use crate::events::Events;
use crate::segmented::{Keyed, Place, SegmentedTable};
use crate::types::Census;
use crate::value::EncodingLimits;
use alloc::boxed::Box;
use alloc::vec::Vec;
use expiry::Deadlines;
use kevy_proto::resp::ErrorReply;
use kevy_proto::rng::Rng;
use kevy_proto::time::{Now, UnixMillis};
use snapshot::Snapshot;

/// The longest string that a command may make unless it is set otherwise, in bytes: Redis's default `proto-max-bulk-len`.
pub(crate) const LONGEST_STRING_BYTES: usize = 512 * 1024 * 1024;
/// The maximum string length during replay, unless `proto-max-bulk-len` is higher. The log may have
/// been written under a higher limit than the current one.
const LONGEST_REPLAYED_BYTES: usize = 4 << 30;

impl Keyed for Entry {
    #[inline]
    fn key(&self) -> &[u8] {
        Self::key(self)
    }

    #[inline]
    fn prefetch_key(&self) {
        match self {
            Self::String(blob) => blob.prefetch(),
            Self::Object(object) => crate::raw::prefetch(&**object),
        }
    }
}

/// The keys of one shard.
#[derive(Debug)]
pub struct Keyspace {
    /// The selected [table](tables), to which `table`, both deadline indexes, `census`, `used_bytes` and `snapshot` belong.
    database: u32,
    prefix: u32,
    others: tables::Others,
    /// The configured number of databases.
    database_count: u32,
    table: SegmentedTable<Entry>,
    deadlines: Deadlines,
    /// The earliest field deadline of each hash that has expiring fields.
    part_deadlines: Deadlines,
    census: Census,
    stats: KeyspaceStats,
    rng: Rng,
    seed: u64,
    partition: Partition,
    tracker: access::Tracker,
    touching: bool,
    expiry_mode: ExpiryMode,
    foreign: ForeignKeys,
    /// See [`Keyspace::set_exempt_bytes`].
    exempt_bytes: usize,
    indexing: indexing::Indexing,
    active_expire: bool,
    /// The sum of the entries' [`Entry::memory_bytes`].
    used_bytes: usize,
    encoding_limits: EncodingLimits,
    bloom_defaults: crate::types::BloomDefaults,
    events: Events,
    /// See [`Keyspace::set_memory_limit`].
    memory_limit_bytes: usize,
    longest_string_bytes: usize,
    longest_replayed_bytes: usize,
    sorts_sets: bool,
    eviction_samples: u32,
    /// The running snapshot's progress in the selected table. `None` if no snapshot is running, or it has finished this table.
    snapshot: Option<Box<Snapshot>>,
    /// The state of the running snapshot that all tables share, or `None` if no snapshot is running.
    capture: Option<Box<capture::Capture>>,
    dumps: Vec<dump::Dump>,
    flushed: dump::Flushed,
    spill_files: Option<crate::spill::SpillFiles>,
    bin: garbage::Bin,
    rename_by_name: RenameByName,
    deriving: derived::Deriving,
    scoped: scoped::Form,
    large_value_bytes: usize,
    stagings: Option<Box<staging::Stagings>>,
    /// The keys temporarily moved here from other shards for the running command.
    borrowed: Vec<lending::Borrowed>,
    compression: Option<Box<compressing::Compression>>,
}

impl Keyspace {
    /// Creates an empty, unsharded keyspace. `seed` determines hashing and all random choices, so
    /// behaviour is reproducible.
    pub fn new(seed: u64) -> Self {
        Self::with_partition(seed, Partition::default())
    }

    /// Creates an empty keyspace for one of several shards.
    pub fn with_partition(seed: u64, partition: Partition) -> Self {
        Self {
            database: 0,
            prefix: 0,
            others: tables::Others::default(),
            database_count: 1,
            table: SegmentedTable::new(seed),
            deadlines: Deadlines::default(),
            part_deadlines: Deadlines::default(),
            census: Census::default(),
            stats: KeyspaceStats::default(),
            rng: Rng::from_seed(seed),
            seed,
            partition,
            tracker: access::Tracker::default(),
            touching: true,
            expiry_mode: ExpiryMode::default(),
            foreign: ForeignKeys::default(),
            exempt_bytes: 0,
            indexing: indexing::Indexing::default(),
            active_expire: true,
            used_bytes: 0,
            bloom_defaults: crate::types::BloomDefaults::default(),
            encoding_limits: EncodingLimits {
                hash_seed: seed,
                ..EncodingLimits::default()
            },
            events: Events::default(),
            memory_limit_bytes: usize::MAX,
            longest_string_bytes: LONGEST_STRING_BYTES,
            longest_replayed_bytes: LONGEST_REPLAYED_BYTES,
            sorts_sets: false,
            eviction_samples: eviction::DEFAULT_SAMPLES,
            snapshot: None,
            capture: None,
            dumps: Vec::new(),
            spill_files: None,
            flushed: dump::Flushed::default(),
            bin: garbage::Bin::default(),
            rename_by_name: RenameByName::default(),
            deriving: derived::Deriving::default(),
            scoped: scoped::Form::default(),
            large_value_bytes: LARGE_VALUE_BYTES,
            stagings: None,
            borrowed: Vec::new(),
            compression: None,
        }
    }

    /// Reads a key, counts a keyspace hit or miss, and updates the key's LRU or LFU data. The
    /// result borrows only from the keyspace.
    #[inline]
    pub fn lookup(&mut self, key: &[u8], now: Now, effects: &mut Effects) -> Option<&Entry> {
        let place = self.counted(key, now, effects)?;
        self.touch(place, now);
        self.table.get(place)
    }

    /// Reads a key without updating its LRU or LFU data, as `TTL`, `TYPE` and `EXISTS` do. Counts a
    /// keyspace hit or miss.
    pub(crate) fn peek(&mut self, key: &[u8], now: Now, effects: &mut Effects) -> Option<&Entry> {
        let place = self.counted(key, now, effects)?;
        self.table.get(place)
    }

    /// As [`Keyspace::peek`], but a missing key causes no `keymiss` event.
    pub(crate) fn inspect(
        &mut self,
        key: &[u8],
        now: Now,
        effects: &mut Effects,
    ) -> Option<&Entry> {
        let place = self.visible(key, now, effects);
        self.count(place.is_some());
        self.table.get(place?)
    }

    /// Reads a string like [`Keyspace::lookup`].
    ///
    /// # Errors
    /// [`ErrorReply::WrongType`] if the key holds something else.
    #[inline]
    pub fn string(
        &mut self,
        key: &[u8],
        now: Now,
        effects: &mut Effects,
    ) -> Result<Option<&[u8]>, ErrorReply> {
        self.lookup(key, now, effects)
            .map(Entry::string)
            .transpose()
    }

    /// Finds a key, which may be missing, to read and then change it: one hash and one probe for both.
    #[inline]
    pub fn lookup_for_write<'a>(
        &'a mut self,
        key: &'a [u8],
        now: Now,
        effects: &mut Effects,
    ) -> KeyAccess<'a> {
        let hash = self.locate(key);
        let place = self.live(hash, key, now, effects);
        if let Some(place) = place {
            self.preserve(hash, place);
            self.touch_for_write(hash, place, now);
        }
        KeyAccess::new(self, key, hash, place, now)
    }

    /// Replaces any value at `key` with a string. Logs only a `DEL` if the old value had expired; the caller must log the write.
    #[inline]
    pub fn set_string(
        &mut self,
        key: &[u8],
        value: &[u8],
        expiry: Expiry,
        now: Now,
        effects: &mut Effects,
    ) {
        self.lookup_for_write(key, now, effects)
            .set_string(value, expiry);
    }

    /// Write access to a string's bytes; a missing key becomes an empty string. From then on its encoding is raw.
    ///
    /// # Errors
    /// [`ErrorReply::WrongType`] if the key holds something else.
    pub fn string_mut<'a>(
        &'a mut self,
        key: &'a [u8],
        now: Now,
        effects: &mut Effects,
    ) -> Result<StringMut<'a>, ErrorReply> {
        self.lookup_for_write(key, now, effects).string_mut(0)
    }

    /// Removes a key; says whether it was there.
    pub fn remove(&mut self, key: &[u8], now: Now, effects: &mut Effects) -> bool {
        let hash = self.locate(key);
        let place = self.live(hash, key, now, effects);
        place.is_some_and(|place| self.discard_at(hash, place))
    }

    /// Sets or removes a key's deadline. Returns whether the key exists.
    pub fn set_expiry(
        &mut self,
        key: &[u8],
        deadline: Option<UnixMillis>,
        now: Now,
        effects: &mut Effects,
    ) -> bool {
        self.lookup_for_write(key, now, effects)
            .set_expiry(deadline)
    }

    /// Removes every key of every database, and cancels any running snapshot. Settings, statistics
    /// and the hash seed are unchanged.
    pub fn clear(&mut self) {
        self.discard_all();
    }

    /// The number of keys in all databases, including expired ones that are not removed yet.
    pub fn len(&self) -> usize {
        self.table.len() + self.others.total().keys
    }

    /// Whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Counters since the start.
    pub fn stats(&self) -> KeyspaceStats {
        self.stats
    }

    /// Sets the counters back to zero (`CONFIG RESETSTAT`).
    pub fn reset_stats(&mut self) {
        self.stats = KeyspaceStats::default();
    }

    /// An estimate of the memory that the keys and their search indexes take.
    pub fn used_bytes(&self) -> usize {
        let history = self.tracker.tiny.as_ref();
        self.used_bytes
            + self.others.total().bytes
            + self.index_bytes()
            + history.map_or(0, |history| history.memory_bytes())
    }

    /// This keyspace's shard index and the number of shards.
    #[cfg(feature = "search")]
    pub(crate) fn partition(&self) -> Partition {
        self.partition
    }

    /// Sets whether accesses update the keys' LRU or LFU data (`CLIENT NO-TOUCH`).
    pub fn set_touching(&mut self, touching: bool) {
        self.touching = touching;
    }

    /// The longest string that a command may make, in bytes.
    pub(crate) fn longest_string_bytes(&self) -> usize {
        match self.expiry_mode {
            ExpiryMode::Remove | ExpiryMode::Hide => self.longest_string_bytes,
            ExpiryMode::Ignore => self.longest_string_bytes.max(self.longest_replayed_bytes),
        }
    }

    /// Applies `proto-max-bulk-len` to replayed commands too, so that fuzzers do not allocate huge strings.
    pub fn limit_replayed_strings(&mut self) {
        self.longest_replayed_bytes = 0;
    }

    /// Sets the maximum length of a string that a command may create (`proto-max-bulk-len`).
    pub fn set_longest_string(&mut self, bytes: usize) {
        self.longest_string_bytes = bytes;
    }

    /// Makes `SORT` sort a set even with a constant `BY` pattern, as Redis does in scripts.
    pub fn set_sorts_sets(&mut self, sorts: bool) {
        self.sorts_sets = sorts;
    }

    pub(crate) fn sorts_sets(&self) -> bool {
        self.sorts_sets
    }

    /// Changes how many keys are compared to find the one to evict (`maxmemory-samples`).
    pub fn set_eviction_samples(&mut self, samples: u32) {
        self.eviction_samples = samples;
    }

    /// The keyspace's random number generator.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// Inserts an entry into the selected table. Its key must not exist yet.
    fn insert(&mut self, hash: u64, mut entry: Entry) -> Place {
        debug_assert_eq!(self.table_id_of(entry.key()), self.table_id());
        self.leave_out(hash, entry.key());
        self.indexing.note_change(self.table_id(), &entry);
        self.note_inserted(hash, &mut entry);
        self.used_bytes += entry.memory_bytes();
        self.census.add(&entry);
        if let Some(deadline) = entry.deadline_ms() {
            self.deadlines.add(deadline, hash);
        }
        if let Some(deadline) = entry.part_deadline_ms() {
            self.part_deadlines.add(deadline, hash);
        }
        self.table.insert(hash, entry)
    }

    /// Removes an entry from the table. A snapshot may still need it, so the caller must not drop
    /// it: call `discard`, rename it, or let the snapshot finish writing it.
    fn unlink(&mut self, hash: u64, place: Place) -> Option<Entry> {
        let mut entry = self.table.remove(hash, place)?;
        self.indexing.note_change(self.table_id(), &entry);
        if !self.dumps.is_empty() {
            self.unlink_from_dumps(hash, &mut entry);
        }
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.write_removed(hash, &mut entry);
        }
        self.used_bytes -= entry.memory_bytes();
        self.census.remove(&entry);
        if let Some(deadline) = entry.deadline_ms() {
            self.deadlines.remove(deadline, hash);
        }
        self.part_deadline_changed(hash, entry.part_deadline_ms(), None);
        Some(entry)
    }
}

/// Whether `entry` has expired. As in Redis, that is strictly after its deadline.
#[inline]
fn is_due(entry: &Entry, now: Now) -> bool {
    entry
        .deadline_ms()
        .is_some_and(|deadline| now.unix.0 > deadline)
}
