//! Schedules the background steps that compress this shard's values (`value-compression`).

use super::Shard;
use crate::store::{compression_mode, set_compression};
use kevy_engine::compression::{Mode, Urgency};
use kevy_member::health::Readiness;
use kevy_proto::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// After a step the shard waits a multiple of its duration: the first number if all of the step was useful, and up to the second if less
/// was. So values that do not compress take next to no time from clients.
const PAUSE_FACTORS: (u32, u32) = (3, 100);
/// A step may have seemed long only because the thread lost its core, so the pause has a limit.
const LONGEST_PAUSE: Duration = Duration::from_millis(20);
/// Without a memory limit, this much may be spent in each cron on making values plain.
const UNLIMITED_SPARE_BYTES: u64 = 64 << 20;
/// A full cache may spend `maxmemory` divided by this number in each cron on making hot values plain, and evicts for it.
const FULL_CACHE_PART: u64 = 1024;
/// After compression is turned off, values stay compressed as far as needed to keep the limit divided by this number free.
const FREE_PART: u64 = 8;
/// Under a memory limit, the keys may outgrow it by the limit divided by this number in each cron, before commands compress values
/// themselves. Values that are used often may take as much while memory is short.
const PLAIN_PART: u64 = 32;
/// How often the dictionaries without values are looked for.
const UNUSED_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// When the next step is due, while the store has a backlog.
    pub(super) next_step: Option<Instant>,
    next_look: Instant,
}

impl Shard {
    /// Does the periodic work of compression. The caller must hold the latch of this shard's store.
    pub(super) fn plan_compression(&mut self) {
        let (now, mode) = (
            self.env.now().monotonic,
            compression_mode(self.env.settings()),
        );
        let dictionaries = Arc::clone(self.stores.dictionaries());
        let schedule = &mut self.lifecycle.memory.compression;
        if mode == Mode::Off && !dictionaries.was_used() {
            return;
        }
        if self.env.id().0 == 0 && now >= schedule.next_look {
            schedule.next_look = now + UNUSED_INTERVAL;
            dictionaries.drop_unused();
        }
        if self.env.id().0 == 0 {
            self.review_reserve();
        }
        let spare_bytes = self.spare_bytes(mode) / u64::from(self.shards());
        let share = |bytes: u64| (bytes / u64::from(self.shards())) as usize;
        let plain_bytes = (self.env.memory_limit_bytes()).map(|limit| share(limit / PLAIN_PART));
        let plain_bytes = plain_bytes.unwrap_or(usize::MAX);
        let keyspace = &mut self.stores.own().keyspace;
        set_compression(keyspace, &dictionaries, mode);
        keyspace.limit_plain_values(
            plain_bytes.saturating_add(spare_bytes as usize),
            plain_bytes,
        );
        dictionaries.count_expansions(keyspace.tend_compression(now, spare_bytes as usize));
        let next_step = self.lifecycle.memory.compression.next_step;
        self.schedule_compression(next_step.unwrap_or(now));
    }

    /// Holds the reserve of compression for data that was loaded or replicated, until that data has been seen to fit.
    fn review_reserve(&self) {
        let limit = self.env.settings().server.maxmemory;
        // The readiness is that of the last cron, which has also begun to watch the builds of indexes if the loading is over.
        if self.writes_nothing() || *self.readiness() == Readiness::Loading {
            self.stores.dictionaries().hold_reserve(true);
        } else if self.has_room_for(limit / FREE_PART / 2) || self.has_used_enough_reserve() {
            self.give_up_reserve();
        }
    }

    /// How much memory all shards together may spend on making values plain, until their next crons.
    fn spare_bytes(&self, mode: Mode) -> u64 {
        let Some(limit) = self.env.memory_limit_bytes() else {
            return UNLIMITED_SPARE_BYTES * u64::from(self.shards());
        };
        let used = self.footprint_bytes(self.stores.held_bytes()) + self.env.shard_reserve_bytes();
        // Half of the room is left to the writes of the same time.
        let room = |limit: u64| limit.saturating_sub(used) / 2;
        if mode == Mode::Off {
            room(limit - limit / FREE_PART)
        } else if self.stores.evictable_keys() > 0 && !self.writes_nothing() {
            room(limit).max(limit / FULL_CACHE_PART)
        } else {
            room(limit)
        }
    }

    /// Runs the next step of compression, if one is due. Called once per event-loop iteration.
    #[inline]
    pub(super) fn continue_compression(&mut self) {
        let next_step = self.lifecycle.memory.compression.next_step;
        if next_step.is_some_and(|due| self.env.now().monotonic >= due) {
            self.run_compression_step();
        }
    }

    #[inline(never)]
    fn run_compression_step(&mut self) {
        // A step would draw on the reserve, which the cron has not given up yet.
        if self.has_used_enough_reserve() {
            let due = self.env.now().monotonic + LONGEST_PAUSE;
            self.lifecycle.memory.compression.next_step = Some(due);
            return;
        }
        self.own_store();
        let began = self.env.time_at_work();
        let useful = (self.stores.own().keyspace).continue_compression(Urgency::Background) as u32;
        let took = self.env.time_at_work().saturating_sub(began);
        let factor = (PAUSE_FACTORS.0 * 100 / useful.max(1)).min(PAUSE_FACTORS.1);
        let pause = (took * factor).min(LONGEST_PAUSE);
        self.schedule_compression(self.env.now().monotonic + took + pause);
        self.stores.release();
    }

    /// Plans a step for `due` if the latched store has a backlog, publishes its memory, and starts a training that waits.
    fn schedule_compression(&mut self, due: Instant) {
        let backlog = (self.stores.own().keyspace).compression_backlog(Urgency::Background);
        let next_step = &mut self.lifecycle.memory.compression.next_step;
        let was_busy = std::mem::replace(next_step, (backlog > 0).then_some(due)).is_some();
        if self.env.settings().server.maxmemory > 0 {
            self.stores.report(self.env.id());
        }
        let dictionaries = self.stores.dictionaries();
        if was_busy != (backlog > 0) {
            dictionaries.note_busy(!was_busy);
        }
        if let Some(training) = dictionaries.poll_training(self.env.now().monotonic) {
            self.jobs.start_training(dictionaries, training);
        }
    }
}
