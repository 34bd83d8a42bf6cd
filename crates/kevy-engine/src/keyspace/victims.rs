//! Chooses the keys to evict: the least valuable ones in one large sample over all databases
//! (decision 0026).

use super::access::TICKS_PER_SECOND;
use super::tables::TableRef;
use super::{AccessReader, AccessTracking, Entry, Keyspace, Policy, TableId, Usage};
use crate::segmented::{Keyed, Place};
use alloc::vec::Vec;
use core::cmp::Reverse;
use kevy_proto::rng::Rng;
use kevy_proto::time::Now;

/// How many keys are chosen for eviction from one sample.
const VICTIMS: usize = 32;
/// For each victim, this multiple of `maxmemory-samples` keys is compared. Sampling adjacent keys is much cheaper than
/// random ones.
const SAMPLE_FACTOR: usize = 3;
/// When many sampled keys have about the same eviction score, up to one in this many of the sample is evicted at once.
/// Evicting all of the tied keys would leave no room to prefer the large ones.
const TIED_PART: usize = 5;
/// Under LRU, a key's size scales its idle time by at most `1 / SIZE_PART`, so size decides only
/// between keys of similar age.
const SIZE_PART: u32 = 5;
/// Caps the mean key size, so that weights stay within 32 bits.
const MOST_MEAN_BYTES: usize = 1 << 30;
/// Caps `maxmemory-samples`, since more samples hardly change the choice.
const MOST_SAMPLES: u32 = 64;
/// If few keys are evictable, a smaller sample is accepted after this many entries have been
/// scanned.
const SEARCHED_ENTRIES: usize = 16 * 1024;
/// A hash lookup costs about as much as scanning this many adjacent entries.
const LOOKUP_COST: usize = 8;

/// Keys to evict, in eviction order. The list is valid only until the keyspace is used for anything
/// else.
#[derive(Debug)]
pub struct Victims {
    /// The table and the hash of each victim.
    pub(super) keys: Vec<(TableId, u64)>,
    pub(super) policy: Policy,
    cut: i64,
    bar: i64,
}

impl Victims {
    /// The eviction score of the last victim. Keys with larger scores are evicted first.
    pub fn cut(&self) -> i64 {
        self.cut
    }

    /// The eviction score that another shard's victims must reach for that shard to evict in parallel with this one. It
    /// is more lenient than the last victim's score: with n victims, it is the score of about the 3n-th candidate in
    /// eviction order.
    pub fn bar(&self) -> i64 {
        self.bar
    }
}

#[derive(Clone, Copy)]
struct Candidate {
    score: i64,
    /// Breaks ties between equal scores: a higher weight is evicted first. See
    /// [`AccessReader::rank`].
    weight: u32,
    /// The index of its table in [`Sample::tables`].
    table: u32,
    place: Place,
}

impl Candidate {
    /// The sort key; the least is evicted first. It is one number, so that comparing needs no
    /// branches.
    #[inline]
    fn order(&self) -> Reverse<i128> {
        Reverse(i128::from(self.score) << 64 | i128::from(self.weight))
    }
}

struct Sample<'a> {
    /// The tables that this node owns, and their totals.
    tables: Vec<TableRef<'a>>,
    usage: Usage,
    policy: Policy,
    reader: AccessReader,
    mean_bytes: u32,
    /// How many keys may be evicted, and how many of them are to be compared.
    eligible: usize,
    wanted: usize,
    candidates: Vec<Candidate>,
}

impl Keyspace {
    /// How many keys `policy` may evict.
    pub fn count_evictable(&self, policy: Policy) -> usize {
        let own = self.own_usage();
        let keys = if policy.wants_expiry() {
            own.expiring
        } else {
            own.keys
        };
        keys * usize::from(policy != Policy::NoEviction)
    }

    fn compared_per_victim(&self, policy: Policy) -> usize {
        if !policy.ranks_by_use() && policy != Policy::VolatileTtl {
            return 1;
        }
        let usual = self.eviction_samples.clamp(1, MOST_SAMPLES) as usize * SAMPLE_FACTOR;
        if self.tracker.tiny.is_some() {
            // `allkeys-tinylfu` doubles the sample, because a key that is never used again stays
            // until it is sampled.
            usual * 2
        } else if policy.tracking() == AccessTracking::Lfu {
            // Plain LFU uses a smaller sample. A new key has a low counter and is evicted as soon as it is sampled, so
            // a large sample would leave new hot keys too little time to gain counts.
            (usual * 2 / 5).max(SAMPLE_FACTOR)
        } else {
            usual
        }
    }

    /// Samples the keys and returns those to evict; `None` if no key is evictable.
    pub fn sample_victims(&mut self, policy: Policy, now: Now) -> Option<Victims> {
        let eligible = Some(self.count_evictable(policy)).filter(|count| *count > 0)?;
        let per_victim = self.compared_per_victim(policy);
        let mut rng = Rng::from_seed(self.rng.next_u64());
        let wanted = eligible.min(VICTIMS * per_victim);
        let mut sample = Sample {
            tables: (self
                .tables()
                .filter(|table| !self.is_foreign_table(table.id)))
            .collect(),
            usage: self.own_usage(),
            policy,
            reader: self.tracker.reader(now.unix),
            mean_bytes: (self.used_bytes() / self.len()).min(MOST_MEAN_BYTES) as u32,
            eligible,
            wanted,
            candidates: Vec::with_capacity(wanted + wanted / 8),
        };
        let compared = sample.draw(per_victim, &mut rng);
        if per_victim == 1 {
            crate::segmented::draw_to_front(&mut sample.candidates, VICTIMS, &mut rng);
        } else {
            // Rotate the candidates randomly, so that table order does not break ties. A removal moves the newest key
            // into the freed table position, and that key would otherwise be evicted next.
            let first = rng.below(sample.candidates.len().max(1) as u64);
            sample.candidates.rotate_left(first as usize);
        }
        sample.worst(compared, per_victim)
    }
}

impl Sample<'_> {
    /// Samples the candidates. Returns the number of keys that they were chosen from.
    fn draw(&mut self, per_victim: usize, rng: &mut Rng) -> usize {
        let Usage { keys, expiring, .. } = self.usage;
        if self.policy == Policy::VolatileTtl {
            self.take_deadlines(VICTIMS * SAMPLE_FACTOR, |_| true);
            return self.wanted;
        }
        // If few keys have an expiry, a `volatile-*` policy finds them faster in the deadline index than in the table.
        // Compare the two costs: the index has no random access, so it needs a full pass plus a lookup per candidate.
        let by_deadlines = expiring + self.wanted * LOOKUP_COST;
        if self.policy.wants_expiry() && by_deadlines < self.wanted * keys / self.eligible {
            let (salt, share) = (
                rng.next_u64() as u32,
                ((self.wanted as u64) << 32) / self.eligible as u64,
            );
            self.take_deadlines(usize::MAX, |lot| u64::from(lot.wrapping_add(salt)) < share);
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
        for table in 0..self.tables.len() {
            self.tables[table]
                .entries
                .visit_sample(chance, rng, |place, entry| {
                    self.take(table as u32, place, entry);
                });
        }
    }

    /// Takes up to `most` eviction candidates from each table's deadline index. `selects` samples them by a number derived from the
    /// key's hash.
    fn take_deadlines(&mut self, most: usize, selects: impl Fn(u32) -> bool) {
        for table in 0..self.tables.len() {
            let TableRef {
                entries, deadlines, ..
            } = self.tables[table];
            let selected = deadlines.iter().filter(|record| selects(record.lot()));
            let places = selected.filter_map(|record| record.find(entries, Entry::deadline_ms));
            for (place, entry) in places
                .take(most)
                .filter_map(|(_, at)| Some((at, entries.get(at)?)))
            {
                self.take(table as u32, place, entry);
            }
        }
    }

    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    fn take(&mut self, table: u32, place: Place, entry: &Entry) {
        if self.policy.wants_expiry() && entry.deadline_ms().is_none() {
            return;
        }
        let (score, weight) = if self.policy.ranks_by_use() {
            self.reader.rank(entry, self.mean_bytes)
        } else if self.policy == Policy::VolatileTtl {
            (entry.deadline_ms().map_or(0, i64::saturating_neg), 0)
        } else {
            (0, 0)
        };
        self.candidates.push(Candidate {
            score,
            weight,
            table,
            place,
        });
    }

    /// Partially sorts the first `among` candidates, so that those before `index` are better victims. Returns the score
    /// at `index`.
    fn select(&mut self, index: usize, among: usize) -> i64 {
        let first = &mut self.candidates[..among];
        first
            .select_nth_unstable_by_key(index, Candidate::order)
            .1
            .score
    }

    /// Rescores the `near` oldest candidates by idle time and size. The new scores are comparable
    /// only with each other.
    fn weigh_by_size(&mut self, near: usize) {
        let (reader, mean) = (self.reader, self.mean_bytes);
        let (least, most) = (mean - mean / (SIZE_PART + 1), mean + mean / SIZE_PART);
        for of in &mut self.candidates[..near] {
            // Idle times are truncated to whole LRU clock ticks, so add half a tick for the average error.
            let half_ticks = 2 * reader.idle_ticks(of.score).unwrap_or(0) + 1;
            of.score = i64::from(half_ticks) * i64::from(of.weight.clamp(least, most));
        }
    }

    /// Picks the keys to evict from the sample: one in every `per_victim` of the `compared` keys, or more if the next candidates rank
    /// about the same. Also computes [`Victims::bar`].
    fn worst(mut self, compared: usize, per_victim: usize) -> Option<Victims> {
        let len = Some(self.candidates.len()).filter(|len| *len > 0)?;
        let count = compared.div_ceil(per_victim).min(len);
        let near = (compared * SAMPLE_FACTOR / per_victim).clamp(count, len);
        let (bar, cut) = (self.select(near - 1, len), self.select(count - 1, near));
        let idle = |score| {
            self.reader
                .idle_ticks(score)
                .filter(|_| self.policy.ranks_by_use())
        };
        let most = match idle(cut).zip(idle(bar)) {
            Some((oldest, youngest)) => {
                self.weigh_by_size(near);
                match oldest {
                    _ if oldest - youngest > oldest / 3 + 1 => count,
                    // Even the victims were used within the last second, so eviction speed matters more than accuracy. Take more victims
                    // per sample.
                    ..TICKS_PER_SECOND => near,
                    _ => near.min(2 * count),
                }
            }
            None if cut == bar => near,
            None => count,
        };
        let count = (compared / TIED_PART).clamp(count, most);
        debug_assert!(count <= near, "victims come from the selected candidates");
        self.select(count - 1, near);
        self.candidates[..count].sort_unstable_by_key(Candidate::order);
        let victims = &self.candidates[..count];
        let entry = |candidate: &Candidate| {
            let table = &self.tables[candidate.table as usize];
            Some((table, table.entries.get(candidate.place)?))
        };
        (victims.iter().filter_map(entry)).for_each(|(_, entry)| entry.prefetch_key());
        let name = |candidate: &Candidate| {
            entry(candidate).map(|(table, entry)| (table.id, table.entries.hash(entry.key())))
        };
        Some(Victims {
            keys: victims.iter().filter_map(name).collect(),
            policy: self.policy,
            cut,
            bar,
        })
    }
}
