//! Enforces `maxmemory`, which is one limit for the process. Keys are evicted in batches, from one store at a time, once no value
//! is left to compress.

use crate::clients::Asker;
use crate::compression::Reserve;
use crate::exec::Intent;
use crate::exec::Unit;
use crate::shard::Shard;
use crate::store::compression_mode;
use crate::store::{Dependencies, Store};
use kevy_engine::compression::{Mode, STEP_BYTES};
use kevy_engine::keyspace::Policy;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;

/// Pipelines still run as parallel batches until the keys exceed `maxmemory` by `maxmemory` divided by this number. Such an excess arises
/// because a batch evicts only from the store that it is running on.
const OVERSHOOT_PART: u64 = 256;
/// The most steps of compression that run before one command: usually, and when writes have outrun it. Later commands run the rest.
const COMPRESSION_STEPS: (usize, usize) = (8, 256);
/// Writes have outrun compression once the excess has grown by `maxmemory` divided by this number.
const OUTRUN_PART: u64 = 16;
/// More effort in compression cannot make up for an excess of more than `maxmemory` divided by this number.
const RESERVE_PART: u64 = 8;
/// Writes have outrun eviction once the excess has grown by `maxmemory` divided by this number.
const OUTRUN_EVICTION_PART: u64 = 64;

impl Shard {
    /// Whether the keys that this node writes cost more than `maxmemory`, by estimate.
    #[inline]
    pub(crate) fn exceeds_maxmemory(&self) -> bool {
        !self.has_room_for(0)
    }

    /// Whether the keys could grow by `bytes` without exceeding `maxmemory`.
    #[inline]
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        self.env.settings().server.maxmemory == 0
            || self.excess_bytes(self.stores.own_bytes() + bytes) == 0
    }

    /// Whether the keys exceed `maxmemory`, counting growth of store `id` that is not in the shared total yet. The caller must hold that
    /// store's latch.
    #[inline]
    pub(in crate::exec) fn exceeds_maxmemory_with(&self, id: ShardId) -> bool {
        self.excess_bytes(self.stores.own_bytes_with(id)) > 0
    }

    #[inline]
    fn excess_bytes(&self, dataset_bytes: u64) -> u64 {
        (self.charged_bytes(dataset_bytes)).saturating_sub(self.env.settings().server.maxmemory)
    }

    /// About how much the keys may still grow. It is negative if they exceed `maxmemory`.
    pub(in crate::exec) fn room_bytes(&self) -> i64 {
        match self.env.settings().server.maxmemory {
            0 => i64::MAX,
            limit => {
                limit.min(i64::MAX as u64) as i64
                    - self.charged_bytes(self.stores.own_bytes()) as i64
            }
        }
    }

    #[inline]
    fn charged_bytes(&self, dataset_bytes: u64) -> u64 {
        // Count the store's own size, so that even an empty server exceeds a `maxmemory` of a few
        // bytes, as Redis does.
        size_of::<Store>() as u64
            + self.env.shard_reserve_bytes()
            + self.footprint_bytes(dataset_bytes)
    }

    /// The bytes that eviction still has to free, including some headroom below the limit.
    fn wanted_bytes(&self, dataset_bytes: u64) -> u64 {
        let limit_bytes = self.env.settings().server.maxmemory;
        self.excess_bytes(dataset_bytes + Policy::headroom_bytes(limit_bytes))
    }

    /// Whether pipelined writes may still run on several stores in parallel although `maxmemory` is exceeded. Each store then evicts its
    /// own keys as it goes.
    pub(in crate::exec) fn may_evict_in_parts(&self) -> bool {
        let fewest = self.env.tuning().fewest_evictable_keys;
        self.stores.evictable_keys() >= fewest * u64::from(self.shards())
            && self.excess_bytes(self.stores.own_bytes())
                <= self.env.settings().server.maxmemory / OVERSHOOT_PART
    }

    /// Evicts keys from store `id` between the commands of a batch. Returns false if another store should evict instead.
    #[inline(never)]
    pub(in crate::exec) fn make_room_in(&mut self, unit: &mut Unit, id: ShardId) -> bool {
        if self.compresses() {
            let has_room = self.compress_in(id, COMPRESSION_STEPS.0);
            if has_room || self.store_to_compress().is_some() {
                return has_room;
            }
        }
        let mut evicted = 0;
        while evicted < self.most_evictions()
            && self.wanted_bytes(self.stores.own_bytes_with(id)) > 0
        {
            match self
                .stores
                .may_evict_from(id)
                .then(|| self.evict_batch(unit, id, false))
            {
                Some(count @ 1..) => evicted += count,
                Some(0) | None => return false,
            }
        }
        true
    }

    /// Whether `maxmemory` is set, with a policy that may find nothing to evict.
    pub(in crate::exec) fn may_run_out_of_memory(&self) -> bool {
        let policy = self.env.settings().server.maxmemory_policy;
        self.env.settings().server.maxmemory > 0
            && (policy == Policy::NoEviction || policy.wants_expiry())
    }

    /// Whether `maxmemory` is exceeded and no key can be evicted. Growth of store `id` that is not in the shared total yet counts too.
    /// The caller must hold that store's latch.
    pub(in crate::exec) fn has_run_out_of_memory(&mut self, id: ShardId) -> bool {
        let is_short = |shard: &Self| {
            shard.may_run_out_of_memory()
                && shard.exceeds_maxmemory_with(id)
                && shard.stores.evictable_keys() == 0
        };
        if !is_short(self) || !self.compresses() {
            return is_short(self);
        }
        self.compress_step(id);
        is_short(self) && self.store_to_compress().is_none()
    }

    fn compresses(&self) -> bool {
        compression_mode(self.env.settings()) != Mode::Off
    }

    /// Runs one step of compression in the latched store `id`. Returns false if the store had nothing to do.
    fn compress_step(&mut self, id: ShardId) -> bool {
        let had_backlog = self.stores.compress_for_room(id);
        if self.has_used_enough_reserve() {
            self.give_up_reserve();
        }
        had_backlog
    }

    /// Whether the reserve is in use, and has made as much room as eviction would.
    pub(crate) fn has_used_enough_reserve(&self) -> bool {
        self.stores.dictionaries().reserve() == Reserve::InUse
            && self.wanted_bytes(self.stores.own_bytes()) == 0
    }

    /// Gives up the rest of the reserve, unless the indexes of the loaded data may still need it. New keys would fill any more room
    /// that it made, and would then not fit after the next load.
    pub(crate) fn give_up_reserve(&self) {
        if self.shared.index_builds.is_last_complete() {
            self.stores.dictionaries().hold_reserve(false);
        }
    }

    /// Runs up to this many steps of compression in the latched store `id` while memory is short. Returns whether there is room.
    fn compress_in(&mut self, id: ShardId, mut steps: usize) -> bool {
        while self.wanted_bytes(self.stores.own_bytes_with(id)) > 0 {
            if steps == 0 || !self.compress_step(id) {
                return false;
            }
            steps -= 1;
        }
        true
    }

    /// Makes up for replicated writes that have added `bytes` to the latched store `id`, as far as compression can. A replica evicts nothing,
    /// so this is what keeps a burst of the stream within `maxmemory`.
    #[inline]
    pub(in crate::exec) fn compress_after_replay(&mut self, id: ShardId, bytes: usize) {
        if self.compresses() && self.env.settings().server.maxmemory > 0 {
            self.compress_in(id, (2 * bytes).div_ceil(STEP_BYTES));
        }
    }

    /// A store that can make room by compressing values. If there is none, this first tries to get better dictionaries.
    fn store_to_compress(&self) -> Option<ShardId> {
        let find = || self.stores.store_to_compress();
        let after_training = || {
            self.stores.dictionaries().hurry();
            find()
        };
        // A replica keeps the reserve for its promotion, since it evicts and refuses nothing before.
        let with_reserve = || {
            let most_bytes = self.env.settings().server.maxmemory / RESERVE_PART;
            if !self.writes_nothing() && self.excess_bytes(self.stores.own_bytes()) <= most_bytes {
                self.stores.dictionaries().use_reserve();
            }
            find()
        };
        find().or_else(after_training).or_else(with_reserve)
    }

    /// Compresses a bounded number of values while `maxmemory` is exceeded. Returns whether that may still make enough room, so that
    /// nothing must be evicted or refused yet.
    fn compress_for_room(&mut self) -> bool {
        let before = self.wanted_bytes(self.stores.own_bytes());
        let least = self
            .exec
            .least_excess_bytes
            .map_or(before, |least| least.min(before));
        self.exec.least_excess_bytes = Some(least);
        let tolerated = least + self.env.settings().server.maxmemory / OUTRUN_PART;
        let mut wanted = before;
        for step in 0..COMPRESSION_STEPS.1 {
            if step >= COMPRESSION_STEPS.0 && wanted <= tolerated {
                return true;
            }
            let Some(id) = self.store_to_compress() else {
                return false;
            };
            self.latch_alone(id);
            self.compress_step(id);
            self.stores.release();
            wanted = self.wanted_bytes(self.stores.own_bytes());
            if wanted == 0 {
                self.exec.least_excess_bytes = None;
                return false;
            }
        }
        // A scan of many keys may find nothing for a long time, and writes must not take all memory meanwhile.
        wanted < before
    }

    fn most_evictions(&self) -> usize {
        evictions_per_command(self.env.settings().memory.maxmemory_eviction_tenacity).max(1)
    }

    /// Evicts a bounded number of keys and returns how many, or 1 if it has compressed values instead and more are left.
    /// Returns `None` if `maxmemory` is exceeded and no key is evictable.
    #[cold]
    pub(crate) fn evict(&mut self) -> Option<usize> {
        if self.compresses() && !self.durability.is_starting() && self.compress_for_room() {
            return Some(1);
        }
        // Sampling one store's keys may show that another store has better keys to evict, which takes another pass. The passes are
        // bounded, because other shards could keep changing that choice.
        let (mut evicted, mut passes) = (0, 0);
        while evicted < self.most_evictions() && passes <= 4 * u32::from(self.shards()) {
            // Replicas leave eviction to their primary. During loading, later entries of the log
            // may need any key. A snapshot that is behind would have to keep the evicted values.
            if self.wanted_bytes(self.stores.own_bytes()) == 0
                || self.durability.is_starting()
                || self.clients.has_pause()
                || self.writes_nothing()
                || self.durability.is_walk_congested()
                || self.stores.admission_elsewhere().is_congested
            {
                break;
            }
            let Some(id) = self.stores.store_to_evict_from() else {
                return (!self.exceeds_maxmemory()).then_some(evicted);
            };
            self.latch_alone(id);
            if !self.begin_unit() || self.is_closed() || self.refusal(Intent::Write).is_some() {
                self.stores.release();
                break;
            }
            let unit = &mut Unit::default();
            let count = self.evict_batch(unit, id, passes > 2 * u32::from(self.shards()));
            self.end_unit(unit, &mut Dependencies::default());
            self.stores.release();
            evicted += count;
            passes = if count == 0 { passes + 1 } else { 0 };
        }
        self.pace_writes(evicted >= self.most_evictions());
        Some(evicted)
    }

    /// Makes writes wait if they add more than eviction frees, as large values do in a cache of small ones. An excess that does not grow,
    /// as after `maxmemory` was lowered, holds up nobody.
    fn pace_writes(&mut self, is_unfinished: bool) {
        let limit = self.env.settings().server.maxmemory;
        let excess = self.excess_bytes(self.stores.own_bytes());
        let before = self.exec.eviction_backlog.filter(|(of, _)| *of == limit);
        let least = before.map_or(excess, |(_, least)| least.min(excess));
        self.exec.eviction_backlog = is_unfinished.then_some((limit, least));
        if is_unfinished && excess - least > limit / OUTRUN_EVICTION_PART {
            self.exec.pacing.pause(self.env.now().monotonic);
        }
    }

    /// Samples the keys of store `id` and evicts the best candidates, unless another store has better ones. `is_forced` evicts
    /// regardless. The caller must hold the store's latch.
    fn evict_batch(&mut self, unit: &mut Unit, id: ShardId, is_forced: bool) -> usize {
        let policy = self.env.settings().server.maxmemory_policy;
        mutant!(self.env, EvictsAnyKey, policy = Policy::AllKeysRandom);
        let victims = self.stores.sample_victims(id, policy, self.env.now());
        let bytes = self.wanted_bytes(self.stores.own_bytes());
        mutant!(self.env, NeverEvicts => return 0);
        let is_due = bytes > 0 && (is_forced || self.stores.may_evict_from(id));
        let Some(victims) = victims.filter(|_| is_due) else {
            return 0;
        };
        unit.asker = Asker::default();
        let (store, effects) = self.stores.with_effects(id);
        let is_logged = self.durability.has_log();
        mutant!(self.env, UnloggedEviction, is_logged = false);
        effects.want(store.is_observed() || is_logged);
        let count = store.keyspace.evict_victims(&victims, bytes, effects);
        self.record_effects(unit, id);
        self.stores.note_evicted(id, count);
        count
    }
}

/// The most keys that are evicted before one command runs. Later commands evict the rest.
fn evictions_per_command(tenacity: u32) -> usize {
    const DEFAULT: u32 = 10;
    match tenacity {
        0..DEFAULT => 100 * tenacity as usize,
        DEFAULT..100 => (1000.0 * 1.15_f64.powi((tenacity - DEFAULT) as i32)) as usize,
        _ => usize::MAX,
    }
}
