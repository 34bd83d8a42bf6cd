//! Releases memory that the shard no longer needs, by shrinking buffers and defragmenting the heap.

use super::Shard;
use super::compaction::{Compactor, Heap};
use crate::store::Reclaimer;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How often buffers are released, and how long a client must be idle before its buffers are.
pub(super) const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

/// A shard's state for releasing buffers and for compaction.
#[derive(Debug, Default)]
pub(super) struct Memory {
    next_release: Instant,
    compactor: Compactor,
    pub(super) compression: super::compressing::Schedule,
    /// The memory that this shard last added to the process-wide total, which is compared with the resident size to estimate
    /// fragmentation.
    published_bytes: u64,
    /// The resident size, and the number of urgent passes in the process, when this shard last planned compaction.
    seen: (u64, u64),
}

impl Memory {
    /// When the next step of compaction or compression is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        Instant::earliest(&[self.compactor.deadline(), self.compression.next_step])
    }
}

impl Shard {
    /// Lets the host free large values and return memory to the system.
    pub fn set_reclaimer(&mut self, reclaimer: Box<dyn Reclaimer>) {
        self.stores.set_reclaimer(reclaimer);
    }

    /// Tells the shard the memory limit of the server's container.
    pub fn set_container_bytes(&mut self, bytes: Option<u64>) {
        self.env.set_container_bytes(bytes);
    }

    /// Shrinks the buffers that a large request or reply may have grown.
    pub(super) fn release_memory_if_due(&mut self) {
        let now = self.env.now().monotonic;
        if now < self.lifecycle.memory.next_release {
            return;
        }
        self.lifecycle.memory.next_release = now + RELEASE_INTERVAL;
        self.clients
            .release_idle_buffers(&self.env, RELEASE_INTERVAL);
        self.stores.effects().shrink();
        self.exec.release_buffers();
        self.scripts.release_forgotten();
        if let Some(reclaimer) = self.stores.reclaimer() {
            reclaimer.collect();
        }
    }

    /// Decides whether to start defragmenting this shard's store. The caller must hold the store's latch.
    pub(super) fn plan_compaction(&mut self) {
        let Some(reclaimer) = self.stores.reclaimer() else {
            return;
        };
        reclaimer.note_limit(self.env.memory_limit_bytes().unwrap_or(0));
        let resident = reclaimer.resident_bytes();
        let scripting = self.scripts.scripting_report();
        // The shards share the sources of scripts, so only one counts them.
        let source_bytes = usize::from(self.env.id().index() == 0) * scripting.script_bytes;
        let store = self.stores.own();
        let bytes = store.keyspace.used_bytes()
            + store.tracking.heap_bytes()
            + self.clients.buffers().all
            + scripting.lua_bytes
            + source_bytes;
        let before = std::mem::replace(&mut self.lifecycle.memory.published_bytes, bytes as u64);
        self.stores.publish_held_bytes(before, bytes as u64);
        self.plan_pass(resident);
    }

    /// Plans compaction between crons, once the process has outgrown `maxmemory`. Fast writes can open gaps of tens of megabytes from
    /// one cron to the next.
    #[inline(never)]
    fn watch_resident_size(&mut self) {
        let Some(resident) = self.stores.reclaimer().map(Reclaimer::resident_bytes) else {
            return;
        };
        if resident > self.env.settings().server.maxmemory
            && self.stores.has_joined()
            && self.lifecycle.memory.seen != (resident, self.stores.urgent_passes())
        {
            self.plan_pass(resident);
        }
    }

    fn plan_pass(&mut self, resident: u64) {
        let (limit, now) = (
            self.env.settings().server.maxmemory,
            self.env.now().monotonic,
        );
        let uncounted = self.stores.foreign_bytes() + self.env.unreserved_shard_bytes();
        let heap = Heap {
            grown: resident.saturating_sub(self.env.config().process.startup_bytes),
            held: self.stores.held_bytes(),
            limit: (limit > 0).then(|| limit.saturating_add(uncounted)),
        };
        let (memory, urgent_passes) = (&mut self.lifecycle.memory, self.stores.urgent_passes());
        let (_, passes_before) = std::mem::replace(&mut memory.seen, (resident, urgent_passes));
        if self.env.settings().memory.active_defrag && !self.durability.is_starting() {
            // A page holds keys of many stores, and is free only when all have left it. So all shards join an urgent pass.
            if passes_before != urgent_passes {
                memory.compactor.join(now);
            }
            if memory.compactor.plan(heap, now) {
                self.stores.count_urgent_pass();
                memory.seen.1 += 1;
                (self.env.other_shards()).for_each(|shard| self.env.wake(shard));
            }
        } else {
            memory.compactor = Compactor::default();
        }
        self.metrics.stats().compaction.is_running = memory.compactor.deadline().is_some();
        self.exec
            .limit_write_rate(memory.compactor.is_behind(), now);
    }

    /// Runs the next step of the compaction pass, if one is due. Called once per event-loop iteration.
    pub(super) fn continue_compaction(&mut self) {
        if self.env.settings().server.maxmemory > 0 {
            self.watch_resident_size();
        }
        let now = self.env.now().monotonic;
        let Some(mut pass) = self.lifecycle.memory.compactor.due_pass(now) else {
            return;
        };
        if self.durability.is_walk_congested() || self.stores.admission_elsewhere().is_congested {
            return self.lifecycle.memory.compactor.yield_to_snapshot(now);
        }
        let keyspace_bytes = self.own_store().keyspace.used_bytes() as u64;
        let (began, inspected_before) = (self.env.time_at_work(), pass.inspected_bytes());
        let has_more = self.stores.compact(&mut pass);
        self.stores.release();
        let took = self.env.time_at_work().saturating_sub(began);
        let compactor = &mut self.lifecycle.memory.compactor;
        compactor.note_yield(pass.moved_bytes(), pass.inspected_bytes(), has_more);
        compactor.note_progress(
            (pass.inspected_bytes() - inspected_before) * u64::from(self.env.shards()),
        );
        if has_more {
            compactor.note_step(pass, now, took);
        } else {
            compactor.note_end(now, pass.moved_bytes(), keyspace_bytes);
        }
        self.exec.limit_write_rate(compactor.is_behind(), now);
        let (stats, (moved, stayed)) = (&mut self.metrics.stats().compaction, pass.step_counts());
        (stats.is_running, stats.time) = (has_more, stats.time + took);
        (stats.moved, stats.stayed) = (stats.moved + moved as u64, stats.stayed + stayed as u64);
    }
}
