//! Giving back memory that the shard no longer needs: buffers, and the gaps that eviction leaves in the heap.

use super::Shard;
use crate::store::Reclaimer;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How often buffers are given back, and for how long a client must have been idle to lose its own.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);
/// By which part of `maxmemory` the process must have outgrown it for strings to be compacted.
const FRAGMENTED_PART: u64 = 64;
/// The same for collections. Moving them all leaves gaps itself, and would make a heap worse that has few.
const VERY_FRAGMENTED_PART: u64 = 2;
/// A pass has helped if this part of the keys were on sparse pages.
const HELPFUL_PART: u64 = 32;
/// How many keys must be evicted between two passes of compaction, in eighths of the keys: at least, and at most.
const TURNOVER_EIGHTHS: (u64, u64) = (1, 8);

/// What a shard knows of its memory.
#[derive(Debug, Default)]
pub(super) struct Memory {
    next_release: Instant,
    /// Where the pass of compaction that is under way goes on.
    compaction: Option<u64>,
    /// How many keys had been evicted when the last pass began.
    evicted_before: u64,
    /// How many passes have begun since the heap last was compact, or one has helped. Each waits longer: something else may hold the memory.
    passes: u32,
    /// How many strings the last pass has found on sparse pages.
    sparse: u64,
    moves_collections: bool,
}

impl Memory {
    pub(super) fn is_compacting(&self) -> bool {
        self.compaction.is_some()
    }

    /// A heap that has just become very fragmented waits no longer for passes that have not helped.
    fn set_moves_collections(&mut self, is_very_fragmented: bool) {
        if is_very_fragmented && !self.moves_collections {
            self.passes = 0;
        }
        self.moves_collections = is_very_fragmented;
    }

    /// Begins a pass if one is due. So its cost stays in proportion to the evictions.
    fn plan_compaction(&mut self, is_fragmented: bool, keys: u64, evicted: u64) {
        if !is_fragmented {
            self.passes = 0;
            return;
        }
        if self.sparse > keys / HELPFUL_PART {
            self.passes = 0;
        }
        let (least, most) = TURNOVER_EIGHTHS;
        let eighths = (least + u64::from(self.passes)).min(most);
        // The counter may have been reset.
        let turnover = evicted.abs_diff(self.evicted_before);
        if !self.is_compacting() && turnover > keys * eighths / 8 {
            (self.compaction, self.evicted_before, self.sparse) = (Some(0), evicted, 0);
            self.passes = self.passes.saturating_add(1);
        }
    }
}

impl Shard {
    /// Lets the host free large values and return memory to the system.
    pub fn set_reclaimer(&mut self, reclaimer: Box<dyn Reclaimer>) {
        self.stores.set_reclaimer(reclaimer);
    }

    /// Gives back buffers that one large request or reply may have grown.
    pub(super) fn release_memory_if_due(&mut self) {
        let now = self.env.now().monotonic;
        if now < self.lifecycle.memory.next_release {
            return;
        }
        self.lifecycle.memory.next_release = now + RELEASE_INTERVAL;
        self.clients.release_idle_buffers(now, RELEASE_INTERVAL);
        self.stores.effects().shrink();
        if let Some(reclaimer) = self.stores.reclaimer() {
            reclaimer.collect();
        }
    }

    /// Looks whether this shard's store, which is latched, is to be compacted.
    pub(super) fn plan_compaction(&mut self) {
        let limit = self.env.settings().server.maxmemory;
        let reclaimer = self.stores.reclaimer().inspect(|of| of.note_limit(limit));
        let resident = reclaimer.map_or(0, Reclaimer::resident_bytes);
        let uncounted = self.env.config().process.startup_bytes + self.stores.foreign_bytes();
        let grown = resident.saturating_sub(uncounted);
        let exceeds = |part| limit > 0 && grown.saturating_sub(limit) > limit / part;
        let keyspace = &self.stores.own().keyspace;
        let (keys, evicted) = (keyspace.len() as u64, keyspace.stats().evicted);
        let memory = &mut self.lifecycle.memory;
        memory.set_moves_collections(exceeds(VERY_FRAGMENTED_PART));
        memory.plan_compaction(exceeds(FRAGMENTED_PART), keys, evicted);
    }

    /// Takes a step of the pass that is under way. Once a turn.
    pub(super) fn continue_compaction(&mut self) {
        if let Some(position) = self.lifecycle.memory.compaction {
            self.own_store();
            let memory = &mut self.lifecycle.memory;
            let (next, sparse) = self.stores.compact(position, memory.moves_collections);
            (memory.compaction, memory.sparse) = (next, memory.sparse + sparse);
            self.stores.release();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers of evictions, out of 4,000 among 800 keys, at which passes begin.
    fn passes(is_fragmented: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut memory = Memory::default();
        let begins = |evicted: &u64| {
            memory.plan_compaction(is_fragmented(*evicted), 800, *evicted);
            memory.compaction.take().is_some()
        };
        (0..4000).filter(begins).collect()
    }

    #[test]
    fn compaction_that_helps_stays_frequent() {
        let mut memory = Memory::default();
        let begins = |evicted: &u64| {
            memory.plan_compaction(true, 800, *evicted);
            memory
                .compaction
                .take()
                .inspect(|_| memory.sparse = 26)
                .is_some()
        };
        let passes: Vec<_> = (0..500).filter(begins).collect();
        assert_eq!(passes, [101, 202, 303, 404]);
    }

    #[test]
    fn a_heap_that_becomes_very_fragmented_is_compacted_soon() {
        let mut memory = Memory::default();
        let begins = |evicted: &u64| {
            memory.set_moves_collections(*evicted >= 1200);
            memory.plan_compaction(true, 800, *evicted);
            memory.compaction.take().is_some()
        };
        let passes: Vec<_> = (0..1500).filter(begins).collect();
        assert_eq!(passes, [101, 302, 603, 1004, 1200, 1401]);
    }

    #[test]
    fn compaction_that_does_not_help_becomes_rare() {
        assert_eq!(passes(|_| false), []);
        assert_eq!(
            passes(|_| true),
            [101, 302, 603, 1004, 1505, 2106, 2807, 3608]
        );
        assert_eq!(
            passes(|evicted| evicted % 1000 == 500),
            [500, 1500, 2500, 3500]
        );
    }
}
