//! Keeps a start within `maxmemory` when the stored keys exceed it, and the policy evicts.
//!
//! The keys that do not fit are [set aside](Spill) until the whole log has been read. They then come back while the policy evicts, so it
//! chooses among all keys. The log is not open by then, so the evictions wait in another file. Shard 0 logs them once it serves, and
//! clients' writes wait for that, since a crash would otherwise replay them on the evicted values.

use crate::exec::Unit;
use crate::shard::Shard;
use crate::store::Dependencies;
use kevy_engine::Effects;
use kevy_engine::keyspace::Policy;
use kevy_engine::spill::{SpillFiles, SpillQueue};
use kevy_log::{Spill, keys_of};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Requests, split_effect};
use kevy_proto::resp::Args;

/// Loading may exceed `maxmemory` by that divided by the first number, plus the second. So a full cache restarts without a spill.
const SLACK: (u64, u64) = (32, 2 << 20);
/// The spills of all stores together have so many chains.
const CHAINS: usize = 1 << 18;
/// So many batches of evictions are logged in one event-loop iteration.
const BATCHES_PER_TURN: usize = 64;
/// How many chains come back from the spills in one turn, after which clients are answered.
const RESTORES_PER_TURN: usize = 256;

impl Shard {
    /// Gives the shard the temporary files with which a start and a snapshot keep within `maxmemory`. Call it before the event loop starts.
    pub fn set_spill_files(&mut self, files: &SpillFiles) {
        self.env.set_spill_files(files.clone());
        let settings = self.env.settings();
        // Replicas and members leave eviction to the server that writes.
        let is_writer = settings.replication.upstream.is_none() && settings.cluster.peers.is_none();
        if self.env.id() != ShardId(0) || !self.evicts() || !is_writer || !settings.persistence.aof
        {
            return;
        }
        for id in self.env.all_shards() {
            let spill = Spill::new(files.create(), CHAINS / usize::from(self.shards()));
            self.latch_alone(id).spill = Some(Box::new(spill));
        }
        self.stores.release();
        self.exec.unlogged_evictions = Some(Box::new(SpillQueue::new(files.create())));
    }

    fn evicts(&self) -> bool {
        let settings = &self.env.settings().server;
        settings.maxmemory > 0 && settings.maxmemory_policy != Policy::NoEviction
    }

    /// How much the keys may still grow while they are loaded, or by how much they have grown too far.
    fn room_for_loading(&self) -> i64 {
        let slack = self.env.settings().server.maxmemory / SLACK.0 + SLACK.1;
        self.room_bytes().saturating_add_unsigned(slack)
    }

    /// Gives the spill of the latched store `id`, if it has one, its share of the room that is left.
    pub(in crate::exec) fn set_spill_ceiling(&mut self, id: ShardId) {
        if self.stores.get(id).spill.is_none() {
            return;
        }
        self.stores.report(id);
        let share = self.room_for_loading() / i64::from(self.shards());
        let store = self.stores.get(id);
        if let Some(spill) = &mut store.spill {
            spill.set_ceiling((store.keyspace.used_bytes()).saturating_add_signed(share as isize));
        }
    }

    /// Brings the keys of an effect that needs several stores back into memory. All stores must be latched.
    pub(in crate::exec) fn fetch_spilled(&mut self, effect: Args<'_>) -> Result<(), String> {
        let (map, now, (database, request)) =
            (self.env.map(), self.env.now(), split_effect(effect));
        for id in self.env.all_shards() {
            self.set_spill_ceiling(id);
            let store = self.stores.get(id);
            let Some(spill) = &mut store.spill else {
                break;
            };
            let mut keys = keys_of(request);
            keys.retain(|key| map.owner_of_key(key) == id);
            spill.fetch(&mut store.keyspace, now, database, &keys)?;
        }
        Ok(())
    }

    /// Whether some of the loaded keys are not in memory. All stores must be latched.
    pub(crate) fn has_spilled(&mut self) -> bool {
        let mut ids = self.env.all_shards();
        ids.any(|id| (self.stores.get(id).spill.as_ref()).is_some_and(|spill| spill.is_used()))
    }

    /// Prepares for [`Shard::restore_spilled`], once all files are read. All stores must be latched.
    pub(crate) fn begin_restoring(&mut self) {
        if self.has_spilled() {
            tracing::info!(
                "The stored keys exceed maxmemory, so some are evicted while they are loaded"
            );
        } else {
            self.exec.unlogged_evictions = None;
        }
    }

    /// Brings back some of the keys that were set aside, and evicts to make room. Returns whether none is left. All stores must be
    /// latched. The error describes a command that has failed.
    pub(crate) fn restore_spilled(&mut self) -> Result<bool, String> {
        let mut steps = 0;
        while steps < RESTORES_PER_TURN {
            let before = steps;
            // The stores take turns, so that each one's samples stand for all its keys.
            for id in self.env.all_shards() {
                let store = self.stores.get(id);
                let Some(mut spill) = store.spill.take() else {
                    continue;
                };
                store.keyspace.set_loading(true);
                let has_restored = spill.restore_next(&mut store.keyspace, self.env.now());
                store.keyspace.set_loading(false);
                if has_restored? {
                    (store.spill, steps) = (Some(spill), steps + 1);
                    if self.exceeds_room_for_loading(id) {
                        self.evict_while_loading();
                    }
                }
            }
            if steps == before {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether keys must be evicted for those that were loaded into the latched store `id`.
    pub(super) fn exceeds_room_for_loading(&mut self, id: ShardId) -> bool {
        self.evicts() && {
            self.stores.report(id);
            self.room_for_loading() < 0 && self.stores.evictable_keys() > 0
        }
    }

    /// Evicts what loading has added beyond its room. All stores must be latched.
    pub(super) fn evict_while_loading(&mut self) {
        let (policy, mut passes) = (self.env.settings().server.maxmemory_policy, 0);
        // A sample may show that another store has better keys to evict, which takes another pass.
        while self.room_for_loading() < 0
            && let Some(id) = self.stores.store_to_evict_from()
            && let Some(victims) = self.stores.sample_victims(id, policy, self.env.now())
        {
            passes += 1;
            if passes <= 2 * self.shards() && !self.stores.may_evict_from(id) {
                continue;
            }
            let mut effects = Effects::on();
            effects.want_causes();
            let keyspace = &mut self.stores.get(id).keyspace;
            let count = keyspace.evict_victims(&victims, SLACK.1 / 16, &mut effects);
            // Nobody listens yet, and large values must not wait for the thread that frees them.
            drop((keyspace.take_events(), keyspace.take_garbage()));
            self.stores.note_evicted(id, count);
            if let Some(queue) = &mut self.exec.unlogged_evictions {
                let requests = effects.encoded();
                queue.push([id.0.into(), requests.len()], requests.bytes());
            }
            if count == 0 {
                break;
            }
            passes = 0;
        }
    }

    pub(crate) fn has_unlogged_evictions(&self) -> bool {
        self.exec.unlogged_evictions.is_some()
    }

    /// Whether [`Shard::log_evictions`] has work that it can do now.
    #[inline]
    pub(crate) fn may_log_evictions(&self) -> bool {
        self.has_unlogged_evictions()
            && !self.durability.is_starting()
            && !self.durability.is_log_congested()
            && !self.durability.has_log_fault()
            && !self.is_shutting_down()
    }

    /// Logs some of the evictions of the start, and lets clients write after the last.
    #[cold]
    pub(crate) fn log_evictions(&mut self) {
        let Some(mut queue) = self.exec.unlogged_evictions.take() else {
            return;
        };
        for _ in 0..BATCHES_PER_TURN {
            let (id, count, bytes) = match queue.pop() {
                Ok(Some(([id, count], bytes))) => (ShardId(id as u16), count, bytes),
                Ok(None) => return self.durability.hold_writes_for_evictions(false),
                Err(what) => return self.env.fail(format!("cannot log an eviction {what}")),
            };
            self.latch_all();
            self.begin_unit();
            let effects = self.stores.effects();
            effects.want(true);
            Requests::encoded(count, &bytes).for_each(|effect| effects.emit_again(effect));
            let unit = &mut Unit::default();
            self.record_effects(unit, id);
            self.end_unit(unit, &mut Dependencies::default());
            self.stores.release();
        }
        self.exec.unlogged_evictions = Some(queue);
    }
}
