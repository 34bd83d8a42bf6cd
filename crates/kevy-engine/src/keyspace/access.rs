//! When and how often a key was used: 26 bits per key, read by eviction and `OBJECT IDLETIME` and `OBJECT FREQ`.
//!
//! Under an LRU policy they are the time of the last access, in quarters of a second; under an LFU policy a logarithmic counter
//! that decays by the minute ([`lfu`]), as Redis documents them
//! (<https://redis.io/docs/latest/develop/reference/eviction/>). [`TinyLfu`] gives them a third meaning.

use super::tiny_lfu::{self, TinyLfu};
use super::{Entry, Keyspace, Place, Policy, lfu};
use crate::Effects;
use crate::number::parse_i64;
use alloc::boxed::Box;
use alloc::vec::Vec;
use kevy_proto::resp::Args;
use kevy_proto::rng::Rng;
use kevy_proto::time::{Now, UnixMillis};

pub(super) const CLOCK_BITS: u32 = 26;
pub(super) const CLOCK_MASK: u32 = (1 << CLOCK_BITS) - 1;
/// The resolution of the LRU clock. Whole seconds are too coarse for a cache that turns over in two
/// seconds.
pub(super) const TICKS_PER_SECOND: u32 = 4;
const MOST_IDLE_SECONDS: u32 = CLOCK_MASK / TICKS_PER_SECOND;
/// The counter of a new key under LFU, so that it is not evicted at once.
pub(super) const FIRST_COUNT: u8 = 5;
/// A key's stored access time wraps around, so a time slightly in the future (after a clock change, say) would look
/// very old. A time up to this many minutes in the future therefore counts as recent.
pub(super) const READING_MINUTES: u32 = 24 * 60;
/// Eviction prefers large keys, but ignores the size of keys used within this many LRU clock ticks. So many keys are
/// that recent that ranking them by size would make the cache swing between small and large keys, and fragment the
/// heap.
const RECENT_TICKS: u32 = TICKS_PER_SECOND;
/// Breaks ties in LFU eviction: a key that was used only once has its idle time multiplied by this factor, so it is evicted sooner than an
/// older key whose counter has decayed to the same value.
const NEW_KEY_FACTOR: u32 = 4;
/// The name of the `ACCESS key idle|freq number` record, which stores a key's LRU or LFU data after its value in a snapshot file.
const ACCESS: &[u8] = b"ACCESS";

/// Which eviction data is tracked for each key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AccessTracking {
    /// The time of the last access.
    #[default]
    Lru,
    /// The frequency of accesses.
    Lfu,
}

/// A key's idle time or access frequency, as stored in files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Seconds since the last access.
    Idle(u32),
    /// The logarithmic counter.
    Frequency(u8),
}

/// Decodes the LRU or LFU data of a keyspace's entries, relative to a fixed time.
#[derive(Clone, Copy, Debug)]
pub struct AccessReader {
    meaning: Meaning,
    now: UnixMillis,
}

#[derive(Clone, Copy, Debug)]
enum Meaning {
    Lru,
    Lfu { decay_minutes: u32 },
    TinyLfu { age: u32 },
}

/// Maintains each key's access clock: the 26 bits of LRU or LFU data that eviction reads.
#[derive(Clone, Debug)]
pub(super) struct Tracker {
    tracking: AccessTracking,
    log_factor: u32,
    decay_minutes: u32,
    /// The state of `allkeys-tinylfu`, if enabled. Invariant: set only under [`AccessTracking::Lfu`].
    pub(super) tiny: Option<Box<TinyLfu>>,
    /// Whether LRU or LFU tracking has been selected. A keyspace that only converts files has no eviction policy, so it
    /// switches to LFU when it loads the first key with an LFU counter.
    is_chosen: bool,
    /// Whether snapshots and RDB dumps store each key's idle time or frequency.
    pub(super) is_saved: bool,
    /// The database and hash of each key that the running command has opened for writing. Set only
    /// under a least-recently-modified (LRM) policy, where only changes count as accesses.
    written: Option<Vec<(super::TableId, u64)>>,
}

impl Default for Tracker {
    fn default() -> Self {
        Self {
            tracking: AccessTracking::Lru,
            log_factor: 10,
            decay_minutes: 1,
            tiny: None,
            is_chosen: false,
            is_saved: false,
            written: None,
        }
    }
}

impl Tracker {
    /// The initial LRU or LFU data of a new key. The key's size is computed only if the policy needs it.
    #[inline]
    pub(super) fn fresh(&mut self, hash: u64, bytes: impl FnOnce() -> usize, now: Now) -> u32 {
        match (self.tracking, &mut self.tiny) {
            (AccessTracking::Lru, _) => ticks(now.unix),
            (AccessTracking::Lfu, None) => lfu::pack(FIRST_COUNT, now.unix),
            (AccessTracking::Lfu, Some(tiny)) => tiny.fresh(hash, bytes()),
        }
    }

    /// The updated LRU or LFU data of a key that is accessed now.
    #[inline]
    pub(super) fn touched(&mut self, entry: &Entry, now: Now, rng: &mut Rng) -> u32 {
        match self.tracking {
            AccessTracking::Lru if self.written.is_some() => entry.clock(),
            AccessTracking::Lru => ticks(now.unix),
            AccessTracking::Lfu => self.counted(entry, now.unix, rng),
        }
    }

    /// Under a least-recently-modified policy, keeps the running command from updating the modification time of the keys written so far.
    /// `RESTORE` needs this to preserve its `IDLETIME`.
    pub(super) fn forget_writes(&mut self) {
        self.written.iter_mut().for_each(Vec::clear);
    }

    /// Counts one access to `entry`, and returns its new LFU data. Under plain LFU, the chance of incrementing the
    /// counter falls as the counter rises.
    #[inline(never)]
    fn counted(&mut self, entry: &Entry, now: UnixMillis, rng: &mut Rng) -> u32 {
        let clock = entry.clock();
        if let Some(tiny) = &mut self.tiny {
            return tiny.touched(clock, entry.memory_bytes());
        }
        let count = lfu::read(clock, now, self.decay_minutes).count;
        let odds = u64::from(count.saturating_sub(FIRST_COUNT)) * u64::from(self.log_factor);
        let is_counted = rng.below(odds + 1) == 0;
        lfu::pack(count.saturating_add(is_counted.into()), now)
    }

    /// Encodes a loaded idle time or frequency as a key's LRU or LFU data. If the policy tracks the other kind, the key counts as new.
    pub(super) fn restored(&self, access: Access, now: UnixMillis) -> u32 {
        let (idle_seconds, count) = match access {
            Access::Idle(seconds) => (seconds.min(MOST_IDLE_SECONDS), FIRST_COUNT),
            Access::Frequency(count) => (0, count),
        };
        match self.meaning() {
            Meaning::Lru => ticks(now).wrapping_sub(idle_seconds * TICKS_PER_SECOND) & CLOCK_MASK,
            Meaning::Lfu { .. } => lfu::pack(count, now),
            Meaning::TinyLfu { age } => tiny_lfu::restored(count, age),
        }
    }

    pub(super) fn reader(&self, now: UnixMillis) -> AccessReader {
        let meaning = self.meaning();
        AccessReader { meaning, now }
    }

    fn meaning(&self) -> Meaning {
        let decay_minutes = self.decay_minutes;
        match (self.tracking, &self.tiny) {
            (AccessTracking::Lru, _) => Meaning::Lru,
            (AccessTracking::Lfu, None) => Meaning::Lfu { decay_minutes },
            (AccessTracking::Lfu, Some(tiny)) => Meaning::TinyLfu { age: tiny.age() },
        }
    }
}

impl AccessReader {
    /// Returns the idle time or frequency of `entry`. An access after `self.now` is treated as if
    /// it happened at `self.now`.
    pub(crate) fn read(&self, entry: &Entry) -> Access {
        let clock = entry.clock();
        match self.meaning {
            Meaning::Lru => {
                let idle = idle_seconds(clock, self.now);
                let is_later = idle > MOST_IDLE_SECONDS - READING_MINUTES * 60;
                Access::Idle(if is_later { 0 } else { idle })
            }
            Meaning::Lfu { decay_minutes } => {
                Access::Frequency(lfu::read(clock, self.now, decay_minutes).count)
            }
            Meaning::TinyLfu { age } => Access::Frequency(tiny_lfu::frequency(clock, age)),
        }
    }

    /// Converts a score from `rank` back to the key's idle time, in LRU clock ticks. Returns `None` unless the policy
    /// is LRU.
    #[inline]
    pub(super) fn idle_ticks(&self, score: i64) -> Option<u32> {
        matches!(self.meaning, Meaning::Lru).then(|| (score + unix_ticks(self.now)) as u32)
    }

    /// Returns the eviction score and weight of `entry`; higher values are evicted sooner. Scores
    /// are comparable across times and keyspaces.
    ///
    /// The weight is the entry's size, since evicting large keys frees the same memory with fewer
    /// evictions. It is `mean_bytes` if the key was used too recently to be distinguished from a
    /// hot key. Under LFU it grows with the idle time.
    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    pub(super) fn rank(&self, entry: &Entry, mean_bytes: u32) -> (i64, u32) {
        let clock = entry.clock();
        let bytes = || entry.memory_bytes().try_into().unwrap_or(u32::MAX);
        match self.meaning {
            Meaning::Lru => {
                let idle = ticks(self.now).wrapping_sub(clock) & CLOCK_MASK;
                // The access time can be in the future if another shard's clock is ahead, or if
                // this shard's clock was set back.
                let is_later = idle > CLOCK_MASK - READING_MINUTES * 60 * TICKS_PER_SECOND;
                let idle = if is_later { 0 } else { idle };
                let weight = if idle < RECENT_TICKS {
                    mean_bytes
                } else {
                    bytes()
                };
                (i64::from(idle) - unix_ticks(self.now), weight)
            }
            Meaning::Lfu { decay_minutes } => {
                let read = lfu::read(clock, self.now, decay_minutes);
                let is_new = read.count == FIRST_COUNT && read.idle_minutes == 0;
                // Count a new key as idle for a minute. An older key whose LFU counter has decayed to the same value was used at least
                // twice, and must not be evicted before the new key.
                let idle = i64::from(read.idle_minutes + u32::from(is_new));
                let score = idle - self.now.0 / 60_000 - (i64::from(read.count) << 32);
                let bytes = if is_new {
                    mean_bytes.saturating_mul(NEW_KEY_FACTOR)
                } else {
                    bytes()
                };
                (score, bytes.saturating_mul(u32::from(read.idle_ticks) + 1))
            }
            Meaning::TinyLfu { age } => (
                -i64::from(tiny_lfu::weight(clock, age)) - i64::from(age),
                bytes(),
            ),
        }
    }
}

impl Access {
    /// Builds the access data from the fields of an RDB record or the options of `RESTORE`. A
    /// frequency takes precedence.
    pub fn of(idle_seconds: u32, frequency: Option<u8>) -> Self {
        frequency.map_or(Self::Idle(idle_seconds), Self::Frequency)
    }

    /// Whether this equals a new key's access data, so that files can omit it.
    fn is_that_of_new_key(self) -> bool {
        matches!(self, Self::Idle(0) | Self::Frequency(FIRST_COUNT))
    }

    pub(super) fn emit(self, key: &[u8], effects: &mut Effects) {
        let (kind, number) = match self {
            _ if self.is_that_of_new_key() => return,
            Self::Idle(seconds) => (b"idle", seconds),
            Self::Frequency(count) => (b"freq", count.into()),
        };
        let mut digits = itoa::Buffer::new();
        effects.emit(&[ACCESS, key, kind, digits.format(number).as_bytes()]);
    }

    /// Parses an `ACCESS` request of a snapshot into its key and access data. Returns `None` for other requests.
    #[inline]
    pub fn parse(request: Args<'_>) -> Option<(&[u8], Self)> {
        if request.len() != 4 || request.at(0) != ACCESS {
            return None;
        }
        let access = match (request.at(2), parse_i64(request.at(3))?) {
            (b"idle", seconds) => Self::Idle(seconds.try_into().ok()?),
            (b"freq", count) => Self::Frequency(count.try_into().ok()?),
            _ => return None,
        };
        Some((request.at(1), access))
    }
}

impl Keyspace {
    /// Whether the keyspace tracks access times (LRU) or frequencies (LFU).
    pub(crate) fn access_tracking(&self) -> AccessTracking {
        self.tracker.tracking
    }

    /// Switches between LRU and LFU tracking, as `maxmemory-policy` requires.
    pub fn set_access_tracking(&mut self, tracking: AccessTracking) {
        (self.tracker.tracking, self.tracker.is_chosen) = (tracking, true);
        self.set_tiny_lfu(self.tracker.tiny.is_some());
    }

    /// Tracks the access data that `policy` needs, and has it saved in snapshots if the policy
    /// ranks keys by use.
    pub fn set_policy(&mut self, policy: Policy) {
        self.set_access_tracking(policy.tracking());
        self.tracker.is_saved = policy.ranks_by_use();
        self.set_tiny_lfu(policy == Policy::AllKeysTinyLfu);
        self.tracker.written = policy.is_lrm().then(Vec::new);
    }

    /// Sets `lfu-log-factor` and `lfu-decay-time`. With 0 minutes, counters never fall.
    pub fn set_lfu_rates(&mut self, log_factor: u32, decay_minutes: u32) {
        (self.tracker.log_factor, self.tracker.decay_minutes) = (log_factor, decay_minutes);
    }

    /// Turns the counting scheme of `allkeys-tinylfu` on or off; it requires [`AccessTracking::Lfu`]. While it is on, the caller must poll
    /// [`Keyspace::take_ageing`] to decay the counts.
    pub(crate) fn set_tiny_lfu(&mut self, is_on: bool) {
        let is_on = is_on && self.tracker.tracking == AccessTracking::Lfu;
        self.tracker.tiny = is_on.then(|| self.tracker.tiny.take().unwrap_or_default());
    }

    #[inline]
    pub(crate) fn is_lrm(&self) -> bool {
        self.tracker.written.is_some()
    }

    /// Updates an entry's eviction data for a command that may change the entry.
    #[expect(
        clippy::inline_always,
        reason = "the call costs more than the usual path"
    )]
    #[inline(always)]
    pub(super) fn touch_for_write(&mut self, hash: u64, place: Place, now: Now) {
        if self.is_lrm() {
            self.note_write(hash);
        } else {
            self.touch(place, now);
        }
    }

    /// Under a least-recently-modified policy, records that the running command may change the
    /// entry with `hash`.
    #[inline(never)]
    pub(super) fn note_write(&mut self, hash: u64) {
        let id = self.table_id();
        if let Some(written) = &mut self.tracker.written {
            written.push((id, hash));
        }
    }

    /// Finishes a command under a least-recently-modified policy. If the command changed anything,
    /// `changed_at` becomes the access time of every key that it opened for writing.
    pub(crate) fn settle_writes(&mut self, changed_at: Option<Now>) {
        let written = self.tracker.written.as_mut().map(core::mem::take);
        let Some(now) = changed_at else { return };
        for (id, hash) in written.into_iter().flatten() {
            self.in_table(id, |Self { table, .. }| {
                let place = table.find(hash, |entry| table.hash(entry.key()) == hash);
                if let Some(entry) = place.and_then(|place| table.get_mut(place)) {
                    entry.set_clock(ticks(now.unix));
                }
            });
        }
    }

    /// A decoder of the keys' LRU or LFU data for a snapshot or RDB file, or `None` if that data is not saved in files.
    pub fn access_reader(&self, now: UnixMillis) -> Option<AccessReader> {
        self.tracker.is_saved.then(|| self.tracker.reader(now))
    }

    /// Initializes a new collection's LRU or LFU data, after its first elements have been added.
    pub(super) fn start_clock(&mut self, hash: u64, place: Place, now: Now) {
        if let Some(entry) = self.table.get_mut(place) {
            entry.set_clock(self.tracker.fresh(hash, || entry.memory_bytes(), now));
        }
    }

    pub(crate) fn has_tiny_lfu(&self) -> bool {
        self.tracker.tiny.is_some()
    }

    /// The LFU counter of a key, or `None` if frequency is not tracked.
    pub(crate) fn frequency_of(&self, key: &[u8], now: UnixMillis) -> Option<u8> {
        match self.tracker.reader(now).read(self.held(key)?) {
            Access::Frequency(count) => Some(count),
            Access::Idle(_) => None,
        }
    }

    /// Sets the idle time or frequency of an existing key from a file.
    pub fn restore_access(&mut self, key: &[u8], access: Access, now: UnixMillis) {
        if !self.tracker.is_chosen && matches!(access, Access::Frequency(_)) {
            self.begin_counting(now);
        }
        self.tracker.is_saved |= !self.tracker.is_chosen && access != Access::Idle(0);
        let clock = self.tracker.restored(access, now);
        if let Some(entry) = self.held_mut(key) {
            entry.set_clock(clock);
        }
    }

    /// Switches to LFU tracking when the file being loaded turns out to have LFU counters. The keys loaded so far had
    /// none, so they get the counter of a new key.
    fn begin_counting(&mut self, now: UnixMillis) {
        self.set_access_tracking(AccessTracking::Lfu);
        self.tracker.is_saved = true;
        for (database, key) in self.keys_where(|_, _| true) {
            let access = Access::Frequency(FIRST_COUNT);
            self.in_database(database, |keyspace| {
                keyspace.restore_access(&key, access, now);
            });
        }
    }
}

/// The number of second boundaries crossed since the access time in an LRU `clock`.
#[inline]
pub(super) fn idle_seconds(clock: u32, now: UnixMillis) -> u32 {
    (ticks(now) / TICKS_PER_SECOND).wrapping_sub(clock / TICKS_PER_SECOND) & MOST_IDLE_SECONDS
}

#[inline]
fn ticks(now: UnixMillis) -> u32 {
    unix_ticks(now) as u32 & CLOCK_MASK
}

#[inline]
fn unix_ticks(now: UnixMillis) -> i64 {
    now.0 / i64::from(1000 / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Expiry;
    use Access::{Frequency, Idle};

    fn at(seconds: i64) -> Now {
        let unix = UnixMillis(1_700_000_040_000 + seconds * 1000);
        Now {
            unix,
            ..Now::default()
        }
    }

    /// A keyspace whose key `k` was set and then read `reads` times, all at second 0.
    fn used(policy: Policy, (log_factor, decay): (u32, u32), reads: usize) -> Keyspace {
        let (mut keyspace, effects) = (Keyspace::new(1), &mut Effects::off());
        keyspace.set_policy(policy);
        keyspace.set_lfu_rates(log_factor, decay);
        keyspace.set_string(b"k", b"v", Expiry::Never, at(0), effects);
        (0..reads).for_each(|_| _ = keyspace.lookup(b"k", at(0), effects));
        keyspace
    }

    fn read(keyspace: &Keyspace, key: &[u8], seconds: i64) -> Access {
        let reader = keyspace.access_reader(at(seconds).unix).unwrap();
        reader.read(keyspace.held(key).unwrap())
    }

    #[test]
    fn idle_time_counts_from_the_last_access() {
        let mut keyspace = used(Policy::AllKeysLru, (10, 1), 0);
        assert_eq!(read(&keyspace, b"k", 12), Idle(12));
        assert_eq!(read(&keyspace, b"k", -60), Idle(0));
        keyspace.restore_access(b"k", Idle(100), at(0).unix);
        assert_eq!(read(&keyspace, b"k", 1), Idle(101));
        keyspace.restore_access(b"k", Idle(190 * 86_400), at(0).unix);
        assert_eq!(read(&keyspace, b"k", 1), Idle(190 * 86_400 + 1));
    }

    #[test]
    fn a_higher_lfu_log_factor_makes_the_access_counter_grow_more_slowly() {
        let count = |factor| match read(&used(Policy::AllKeysLfu, (factor, 1), 200), b"k", 0) {
            Frequency(count) => count,
            Idle(_) => panic!("it counts"),
        };
        assert_eq!(count(0), 205);
        assert!((20..32).contains(&count(1)), "{}", count(1));
        assert!((9..15).contains(&count(10)), "{}", count(10));
    }

    #[test]
    fn the_lfu_counter_falls_by_one_per_lfu_decay_time() {
        for (decay, left) in [(0, 25), (1, 19), (3, 23), (7, 25)] {
            let keyspace = used(Policy::AllKeysLfu, (0, decay), 20);
            assert_eq!(read(&keyspace, b"k", 360), Frequency(left));
            assert_eq!(read(&keyspace, b"k", -360), Frequency(25));
        }
    }

    #[test]
    fn imported_idle_times_and_frequencies_are_kept_without_an_eviction_policy() {
        let mut keyspace = Keyspace::new(1);
        for key in [b"a", b"b"] {
            keyspace.set_string(key, b"v", Expiry::Never, at(0), &mut Effects::off());
        }
        keyspace.restore_access(b"a", Idle(0), at(0).unix);
        assert!(keyspace.access_reader(at(0).unix).is_none());
        keyspace.restore_access(b"b", Frequency(40), at(0).unix);
        let both = [b"a", b"b"].map(|key| read(&keyspace, key, 0));
        assert_eq!(both, [Frequency(5), Frequency(40)]);
    }
}
