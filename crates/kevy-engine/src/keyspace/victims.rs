//! Finds the keys that a policy would miss least: the worst of one large sample over all databases (decision 0026).

use super::expiry::Deadlines;
use super::{AccessReader, AccessTracking, Entry, EvictionPolicy, Keyspace};
use crate::segmented::{Keyed, Place, SegmentedTable};
use alloc::vec::Vec;
use core::cmp::Reverse;
use kevy_proto::rng::Rng;
use kevy_proto::time::Now;

/// How many victims one sample yields.
const VICTIMS: usize = 32;
/// So many times `maxmemory-samples` keys are compared for each. A key in a run costs a fraction of a random one.
const SAMPLE_FACTOR: usize = 3;
/// Victims of equal scores are at most this part of a sample, so that their sizes still decide.
const TIED_PART: usize = 5;
/// Under LRU, a size changes how long a key counts as idle by at most this part. So it decides only between keys of a similar age.
const SIZE_PART: u32 = 5;
/// More samples hardly change the choice.
const MOST_SAMPLES: u32 = 64;
/// Where few keys may go, a smaller sample will do once so many entries were looked at.
const SEARCHED_ENTRIES: usize = 16 * 1024;
/// A lookup costs about as much as looking at so many entries in runs.
const LOOKUP_COST: usize = 8;

/// Keys to be evicted, the worst first. They are valid until the keyspace is used otherwise.
#[derive(Debug)]
pub struct Victims {
    /// Database and hash.
    pub(super) keys: Vec<(u32, u64)>,
    pub(super) policy: EvictionPolicy,
    cut: i64,
    bar: i64,
}

impl Victims {
    /// The score of the last. The larger a score, the sooner its key goes.
    pub fn cut(&self) -> i64 {
        self.cut
    }

    /// A score that three times as many keys reach. Victims of other keyspaces that reach it are as good as these.
    pub fn bar(&self) -> i64 {
        self.bar
    }
}

#[derive(Clone, Copy)]
struct Candidate {
    score: i64,
    /// Of keys that were used alike the largest go first, since fewer of them make the same room. 0 stands for their mean.
    bytes: u32,
    /// Under LFU they count so many times, by the key's idle time.
    size_factor: u8,
    database: u32,
    place: Place,
}

struct Sample<'a> {
    keyspace: &'a Keyspace,
    policy: EvictionPolicy,
    reader: AccessReader,
    has_foreign_keys: bool,
    /// How many keys may go, and how many of them are to be compared.
    eligible: usize,
    wanted: usize,
    candidates: Vec<Candidate>,
}

impl Keyspace {
    /// How many keys `policy` may evict.
    pub fn evictable_len(&self, policy: EvictionPolicy) -> usize {
        let own = self.own_usage();
        let keys = if policy.wants_expiry() {
            own.expiring
        } else {
            own.keys
        };
        keys * usize::from(policy != EvictionPolicy::NoEviction)
    }

    fn compared_per_victim(&self, policy: EvictionPolicy) -> usize {
        if !policy.ranks_by_use() && policy != EvictionPolicy::VolatileTtl {
            return 1;
        }
        let usual = self.eviction_samples.clamp(1, MOST_SAMPLES) as usize * SAMPLE_FACTOR;
        if self.tracker.tiny.is_some() {
            // Keys that will not be used again stay until a sample meets them.
            usual * 2
        } else if policy.tracking() == AccessTracking::Lfu {
            // A new key goes with the first sample that meets it. Larger samples leave a new hot set too little time to be counted.
            (usual * 2 / 5).max(SAMPLE_FACTOR)
        } else {
            usual
        }
    }

    /// None if no key may go, which takes no search.
    pub fn choose_victims(&mut self, policy: EvictionPolicy, now: Now) -> Option<Victims> {
        let eligible = Some(self.evictable_len(policy)).filter(|count| *count > 0)?;
        let per_victim = self.compared_per_victim(policy);
        let mut rng = Rng::from_seed(self.rng.next_u64());
        let wanted = eligible.min(VICTIMS * per_victim);
        let mut sample = Sample {
            keyspace: self,
            policy,
            reader: self.tracker.reader(now.unix),
            has_foreign_keys: self.own_usage().keys < self.len(),
            eligible,
            wanted,
            candidates: Vec::with_capacity(wanted + wanted / 8),
        };
        let compared = sample.draw(per_victim, &mut rng);
        if per_victim == 1 {
            crate::segmented::draw_to_front(&mut sample.candidates, VICTIMS, &mut rng);
        }
        sample.worst(compared, per_victim)
    }
}

impl Sample<'_> {
    /// Returns how many keys the candidates are the worst of.
    fn draw(&mut self, per_victim: usize, rng: &mut Rng) -> usize {
        let (keys, expiring) = (self.keyspace.len(), self.keyspace.expires_len());
        if self.policy == EvictionPolicy::VolatileTtl && self.eligible == expiring {
            self.take_deadlines(VICTIMS * SAMPLE_FACTOR, |_| true);
            return self.wanted;
        }
        // The deadlines have no random access: all are passed, and some looked up.
        let by_deadlines = expiring + self.wanted * LOOKUP_COST;
        if self.policy.wants_expiry() && by_deadlines < self.wanted * keys / self.eligible {
            let (salt, share) = (
                rng.next_u64() as u32,
                ((self.wanted as u64) << 32) / self.eligible as u64,
            );
            self.take_deadlines(usize::MAX, |hash| {
                u64::from((hash as u32).wrapping_add(salt)) < share
            });
        }
        let step = (self.wanted * keys / self.eligible).min(SEARCHED_ENTRIES);
        let (mut searched, least) = (0, self.wanted.min(per_victim).div_ceil(SAMPLE_FACTOR));
        while self.candidates.len() < least && searched < keys {
            self.take_entries((step, keys), rng);
            searched += step;
        }
        if self.candidates.is_empty() {
            self.take_entries((1, 1), rng);
        }
        self.candidates.len()
    }

    fn take_entries(&mut self, chance: (usize, usize), rng: &mut Rng) {
        for (database, table, _) in self.keyspace.tables() {
            table.visit_sample(chance, rng, |place, entry| {
                self.take(database, place, entry);
            });
        }
    }

    /// Takes the first `most` of each database whose hashes are selected.
    fn take_deadlines(&mut self, most: usize, selects: impl Fn(u64) -> bool) {
        for (database, table, deadlines) in self.keyspace.tables() {
            let selected = deadlines.iter().filter(|(_, hash)| selects(*hash));
            let places = selected.filter_map(|deadline| Deadlines::find(table, deadline));
            for (place, entry) in places
                .take(most)
                .filter_map(|at| Some((at, table.get(at)?)))
            {
                self.take(database, place, entry);
            }
        }
    }

    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    fn take(&mut self, database: u32, place: Place, entry: &Entry) {
        if (self.policy.wants_expiry() && entry.deadline_ms().is_none())
            || (self.has_foreign_keys && self.keyspace.is_foreign(entry.key()))
        {
            return;
        }
        let (score, bytes, size_factor) = if self.policy.ranks_by_use() {
            let rank = self.reader.rank(entry);
            let is_exempt = rank.is_too_recent;
            let bytes = if is_exempt { 0 } else { entry.memory_bytes() };
            (rank.score, bytes, rank.size_factor)
        } else if self.policy == EvictionPolicy::VolatileTtl {
            (entry.deadline_ms().map_or(0, i64::saturating_neg), 0, 0)
        } else {
            (0, 0, 0)
        };
        self.candidates.push(Candidate {
            score,
            bytes: bytes.try_into().unwrap_or(u32::MAX),
            size_factor,
            database,
            place,
        });
    }

    /// Of the candidates that are ranked by size, and at least 1.
    fn mean_bytes(&self) -> u32 {
        if !self.policy.ranks_by_use() {
            return 1;
        }
        let sizes = self.candidates.iter().map(|of| u64::from(of.bytes));
        let (sum, count) = sizes.fold((0, 0), |(sum, count), bytes| {
            (sum + bytes, count + u64::from(bytes > 0))
        });
        (sum / count.max(1)).max(1) as u32
    }

    /// Under LRU, orders the `near` candidates that reach `bar` by idle time and size. Says whether it has.
    fn weigh_by_size(&mut self, near: usize, bar: i64, mean: u32) -> bool {
        let reader = self.reader;
        if !self.policy.ranks_by_use() || reader.ranked_idle_seconds(bar).is_none() {
            return false;
        }
        let (least, most) = (
            mean - mean / (SIZE_PART + 1),
            mean.saturating_add(mean / SIZE_PART),
        );
        self.candidates[..near].sort_unstable_by_key(|of| {
            // A key's idle time is half a second more than its clock says, on average.
            let half_seconds = 2 * reader.ranked_idle_seconds(of.score).unwrap_or(0) + 1;
            Reverse((
                half_seconds * u64::from(of.bytes.clamp(least, most)),
                of.bytes,
            ))
        });
        true
    }

    /// Takes one victim for each `per_victim` of `compared` keys. Three times as many set the bar.
    fn worst(mut self, compared: usize, per_victim: usize) -> Option<Victims> {
        let last = self.candidates.len().checked_sub(1)?;
        let count = compared.div_ceil(per_victim).min(last + 1);
        let near = (compared * SAMPLE_FACTOR / per_victim).clamp(count, last + 1);
        let mean = self.mean_bytes();
        let rank = |of: &Candidate| {
            let bytes = if of.bytes == 0 { mean } else { of.bytes };
            Reverse((of.score, u64::from(bytes) * u64::from(of.size_factor)))
        };
        let bar = self
            .candidates
            .select_nth_unstable_by_key(near - 1, rank)
            .1
            .score;
        let cut = self.candidates[..near]
            .select_nth_unstable_by_key(count - 1, rank)
            .1
            .score;
        let count = if self.weigh_by_size(near, bar, mean) {
            count
        } else {
            // Where many keys are as bad as the last victim, as in a cache that turns over within seconds, one sample yields more.
            let most = if cut == bar { near } else { count };
            self.candidates[..most].sort_unstable_by_key(rank);
            (compared / TIED_PART).clamp(count, most)
        };
        let victims = &self.candidates[..count];
        let entry = |of: &Candidate| -> Option<(&SegmentedTable<Entry>, &Entry)> {
            let table = self.keyspace.table_of(of.database)?;
            Some((table, table.get(of.place)?))
        };
        (victims.iter().filter_map(entry)).for_each(|(_, entry)| entry.prefetch_key());
        let name =
            |of: &Candidate| entry(of).map(|(table, entry)| (of.database, table.hash(entry.key())));
        Some(Victims {
            keys: victims.iter().filter_map(name).collect(),
            policy: self.policy,
            cut,
            bar,
        })
    }
}
