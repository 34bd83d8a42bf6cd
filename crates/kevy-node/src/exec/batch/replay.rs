//! Applies logged effects on all cores: at the start, in a full sync or a reload, and from a primary's stream.
//!
//! Shard 0 groups the effects by store and queues each group as a batch part. Queued parts run before any read, so readers see a batch of
//! entries atomically. An effect that needs keys of several stores is applied with all of them latched.

use super::part::{InternalWork, Part};
use super::submit::OWNER_COST;
use crate::exec::Unit;
use crate::shard::Shard;
use crate::store::{Dependencies, Replacement, Store, Stores};
use kevy_engine::Keyspace;
use kevy_engine::keyspace::{ExpiryMode, is_hidden_piece};
use kevy_log::commit_groups::Records;
use kevy_log::routing::{Keyspaces, Route, route, with_loans};
use kevy_log::{Effect, Replayer, changes_libraries, prefetcher};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{DERIVE, Requests, key_of_effect, split_effect};
use kevy_proto::mutant;
use kevy_proto::resp::Args;
use kevy_replicate::Incoming;
use smallvec::SmallVec;

/// How many groups of replayed commands may be queued for one store. Beyond that, shard 0 helps to apply them.
const QUEUED_REPLAYS: usize = 4;
/// A replayed command of at least this size is applied directly, instead of being copied to a store's queue.
const LONG_EFFECT_BYTES: usize = 256 * 1024;

/// The keyspace that replayed effects are applied to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The live keys during the start, when no client reads them yet.
    Start,
    /// A second keyspace that will replace the live one.
    Beside(Replacement),
    /// The live keys of a replica. Clients are notified, and their reads wait until the commit group with this number is logged.
    Stream(u64),
}

/// Logged write commands (effects) to replay on one store.
#[derive(Debug)]
pub(super) struct Replay {
    target: Target,
    effects: Records,
}

/// Logged write commands (effects) that are grouped by the store of their keys, and not queued for it yet.
#[derive(Debug)]
pub(crate) struct Sorter {
    target: Target,
    by_store: Vec<Records>,
}

impl Target {
    pub(super) fn index(self) -> usize {
        match self {
            Self::Start => 0,
            Self::Stream(_) => 1,
            Self::Beside(why) => 2 + why as usize,
        }
    }

    fn keyspace(self, store: &mut Store) -> &mut Keyspace {
        match self {
            Self::Start | Self::Stream(_) => &mut store.keyspace,
            Self::Beside(why) => store
                .replacement(why)
                .as_mut()
                .expect("it was made under all latches"),
        }
    }
}

/// A shard that has latched all stores.
struct Latched<'a>(&'a mut Shard, Target);

impl Keyspaces for Latched<'_> {
    fn keyspace(&mut self, id: ShardId) -> &mut Keyspace {
        self.1.keyspace(self.0.stores.get(id))
    }
}

impl Sorter {
    pub(crate) fn new(target: Target) -> Self {
        Self {
            target,
            by_store: Vec::new(),
        }
    }

    /// Adds an encoded write command to those that store `id` has to replay.
    fn push(&mut self, id: ShardId, effect: &[u8]) {
        if self.by_store.len() <= id.index() {
            self.by_store.resize_with(id.index() + 1, Records::default);
        }
        self.by_store[id.index()].extend(Requests::encoded(1, effect));
    }
}

impl Shard {
    /// Groups loaded write commands by store, or applies them directly. The caller must then call [`Shard::queue_sorted`].
    pub(crate) fn sort_effects(&mut self, sorter: &mut Sorter, requests: &Requests<'_>) {
        let (map, target) = (self.env.map(), sorter.target);
        if map.shards() == 1 {
            // One store needs no grouping. Its replay skips `FUNCTION` effects, so those are applied here.
            requests.for_each(|effect| {
                if target == Target::Start && changes_libraries(effect) {
                    self.replay_libraries(target, effect);
                }
            });
            self.own_store();
            return self.apply_effects(ShardId(0), target, requests);
        }
        requests.walk(|effect, encoded| match route(map, effect) {
            // Replay `FUNCTION` only at startup: a reload keeps the libraries, and a full sync replaces them at its end.
            Route::Libraries if target != Target::Start => {}
            Route::Libraries => self.replay_libraries(target, effect),
            Route::One(id) if encoded.len() < LONG_EFFECT_BYTES => sorter.push(id, encoded),
            Route::Every => self
                .env
                .all_shards()
                .for_each(|id| sorter.push(id, encoded)),
            route @ (Route::One(_) | Route::Borrowing(_)) => {
                self.take_global_lock();
                self.push_sorted(sorter);
                self.latch_all();
                self.apply_routed(route, target, effect, encoded);
                self.stores.release();
            }
        });
    }

    /// Queues each store's share of the replayed commands for it. Leaves no latch held.
    pub(crate) fn queue_sorted(&mut self, sorter: &mut Sorter) {
        self.take_global_lock();
        let shares = self.push_sorted(sorter);
        self.stores.release();
        let most = self.env.affordable_per_shard(QUEUED_REPLAYS);
        for (id, _) in shares {
            if self.shared.queues.len(id) > most {
                // The queue is too long, so help to apply it. Take only the excess, or the store's own shard would sit idle.
                self.latch_while_serving(id);
                self.run_first_parts(id, self.shared.queues.len(id).saturating_sub(most));
                self.stores.release();
            }
            // Always wake the store's shard: even a single queued item may be a compressed block of many keys.
            self.env.wake(id);
        }
    }

    /// Queues the grouped effects as one batch, and returns each store's effect count. The caller must hold the global lock.
    fn push_sorted(&mut self, sorter: &mut Sorter) -> SmallVec<[(ShardId, u64); 8]> {
        let all = (0..).map(ShardId).zip(&sorter.by_store);
        let shares: SmallVec<_> = all
            .map(|(id, records)| (id, records.requests().len()))
            .filter(|(_, count)| *count > 0)
            .collect();
        let stores: SmallVec<[_; 8]> = shares.iter().map(|(id, _)| *id).collect();
        let is_stream = matches!(sorter.target, Target::Stream(_)) && !stores.is_empty();
        let mut part = |id: &ShardId, ticket| {
            let (target, effects) = (
                sorter.target,
                std::mem::take(&mut sorter.by_store[id.index()]),
            );
            let mut part = Part::for_internal_work(
                *id,
                InternalWork::Replay(Box::new(Replay { target, effects })),
            );
            part.stamp.ticket = ticket;
            part
        };
        self.shared.queues.push_all(&stores, || {
            let is_observed = is_stream && self.clients.observes_order(&self.env);
            let ticket = is_observed.then(|| {
                self.clients
                    .take_ticket(&self.stores, stores.len(), std::iter::empty())
            });
            stores.iter().map(move |id| part(id, ticket.clone()))
        });
        shares
    }

    /// Applies small groups of queued writes here, and wakes the stores' shards for the rest. Shard 0's own group runs later. While the
    /// replica `keeps_up`, shards without connections stay asleep, since reads would wait for them and miss the CPU cache.
    fn start_replays(&mut self, shares: &[(ShardId, u64)], keeps_up: bool) {
        for &(id, count) in shares.iter().filter(|(id, _)| *id != ShardId(0)) {
            let is_small = count < OWNER_COST as u64 && !self.env.forces_batch();
            let helps = is_small || (keeps_up && !self.env.is_active(id));
            if !(helps && self.try_run_parts(id)) {
                self.env.wake(id);
            }
        }
    }

    /// Takes the locks needed to apply the primary's entries. Returns false during a slow command or a reload.
    pub(crate) fn prepare_for_entries(
        &mut self,
        sorter: &mut Sorter,
        entries: &[Incoming],
    ) -> bool {
        let map = self.env.map();
        let mut needs_all = map.shards() == 1 || self.has_replayed();
        // Sort the effects by store. One that is long or needs several stores makes the whole batch run under all latches.
        for entry in entries {
            if needs_all {
                break;
            }
            entry
                .requests()
                .walk(|effect, encoded| match route(map, effect) {
                    Route::One(id) if encoded.len() < LONG_EFFECT_BYTES && !needs_all => {
                        sorter.push(id, encoded);
                    }
                    Route::One(_) | Route::Borrowing(_) | Route::Every | Route::Libraries => {
                        needs_all = true;
                    }
                });
        }
        self.stores.release();
        let is_ready = if needs_all {
            sorter.by_store.clear();
            self.try_latch_all()
        } else {
            // A store whose queue is too long has to be drained first, which bounds the queues.
            let mut stores = (0..sorter.by_store.len() as u16).map(ShardId);
            stores.all(|id| self.shared.queues.len(id) <= QUEUED_REPLAYS || self.try_run_parts(id))
                && self.stores.try_global_lock()
        };
        is_ready && !self.stores.is_store_claimed()
    }

    /// Applies the primary's entries, logged here in `commit_group`, after [`Shard::prepare_for_entries`]. Leaves no latch held.
    pub(crate) fn apply_entries(
        &mut self,
        mut sorter: Sorter,
        entries: &[Incoming],
        commit_group: u64,
    ) {
        sorter.target = Target::Stream(commit_group);
        if !self.stores.is_exclusive() {
            mutant!(self.env, ShardAhead => self.delay_first_share(&mut sorter.by_store));
            let shares = self.push_sorted(&mut sorter);
            self.stores.release();
            let keeps_up = self
                .replication
                .as_ref()
                .is_some_and(|replication| !replication.is_behind_budget());
            return self.start_replays(&shares, keeps_up);
        }
        self.begin_unit();
        let (map, target) = (self.env.map(), sorter.target);
        for requests in entries.iter().map(Incoming::requests) {
            if map.shards() == 1 {
                self.apply_effects(ShardId(0), target, &requests);
            } else {
                requests.walk(|effect, encoded| {
                    self.apply_routed(route(map, effect), target, effect, encoded);
                });
            }
        }
        self.announce_routed(target);
        self.end_unit(&mut Unit::default(), &mut Dependencies::default());
        self.stores.release();
    }

    /// Applies one logged write. The caller must hold the latches of all stores. Clients are notified later, by
    /// [`Shard::announce_routed`], because the next log record may supply the name of this write's keyspace event.
    fn apply_routed(&mut self, route: Route, target: Target, effect: Args<'_>, encoded: &[u8]) {
        let (map, requests) = (self.env.map(), Requests::encoded(1, encoded));
        match route {
            Route::One(id) => self.carry_out_effects(id, target, &requests),
            Route::Libraries => self.replay_libraries(target, effect),
            Route::Every => {
                self.announce_routed(target);
                for id in self.env.all_shards() {
                    self.apply_effects(id, target, &requests);
                }
            }
            Route::Borrowing(host) => {
                // This write uses keys of several stores. If it is a rename, send the pending keyspace events first, or the new key's
                // event in another store could overtake them. If it is a `DERIVE`, which computes one key from others, keep them pending:
                // the next log record may supply its event's name.
                let is_rename = split_effect(effect).1.at(0) != DERIVE;
                if is_rename {
                    self.announce_routed(target);
                }
                if let Err(request) = self.fetch_spilled(effect) {
                    self.note_replay_fault(target, request);
                }
                // Borrowed keys must not be set aside in the host's spill.
                let spill = self.stores.get(host).spill.take();
                with_loans(&mut Latched(self, target), (map, host), effect, |latched| {
                    latched.0.carry_out_effects(host, target, &requests);
                });
                self.stores.get(host).spill = spill;
                if let Target::Stream(commit_group) = target {
                    for id in kevy_log::routing::lenders(map, effect) {
                        self.stores.show(id, Some(requests), commit_group);
                    }
                }
                if is_rename {
                    self.announce_routed(target);
                }
            }
        }
    }

    /// Notifies clients of the changes that [`Shard::apply_routed`] has made in any store.
    fn announce_routed(&mut self, target: Target) {
        if matches!(target, Target::Stream(_)) {
            for id in self.env.all_shards() {
                self.clients
                    .announce_effects_by_key(&self.env, &mut self.stores, id, None);
                self.stores.get(id).keyspace.begin_entry();
            }
        }
    }

    /// Replays one queued group of logged writes on store `id`. The caller must hold the store's latch.
    pub(super) fn run_replay(&mut self, id: ShardId, replay: &Replay) -> Dependencies {
        // Keyspace events are ordered by store number, as the writes within a log entry are.
        self.clients.advance_position(id.0.into());
        self.apply_effects(id, replay.target, &replay.effects.requests());
        self.end_part(&mut Unit::default(), id, None)
    }

    /// Replays writes on store `id`, which the caller must have locked. For writes from the primary, it also notifies clients.
    fn apply_effects(&mut self, id: ShardId, target: Target, requests: &Requests<'_>) {
        self.carry_out_effects(id, target, requests);
        if matches!(target, Target::Stream(_)) {
            self.clients
                .announce_effects(&self.env, &mut self.stores, id, None);
            self.stores.get(id).keyspace.begin_entry();
        }
    }

    fn carry_out_effects(&mut self, id: ShardId, target: Target, requests: &Requests<'_>) {
        // Expiry is off during a replay: a key that existed when the effect was made must still
        // exist.
        let keyspace = target.keyspace(self.stores.get(id));
        let mode = keyspace.expiry_mode();
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        let before = keyspace.used_bytes();
        let applied = match target {
            Target::Stream(commit_group) => {
                let applied = self.carry_out_received(id, commit_group, requests);
                let after = self.stores.get(id).keyspace.used_bytes();
                self.compress_after_replay(id, after.saturating_sub(before));
                applied
            }
            Target::Start | Target::Beside(_) => {
                self.set_spill_ceiling(id);
                let (store, now) = (self.stores.get(id), self.env.now());
                let mut spill = store.spill.take();
                let keyspace = target.keyspace(store);
                keyspace.set_loading(true);
                let applied = match &mut spill {
                    Some(spill) => kevy_log::replay_spilling(keyspace, now, requests, spill),
                    None => kevy_log::replay(keyspace, now, requests),
                };
                keyspace.set_loading(false);
                if target == Target::Beside(Replacement::FullSync) {
                    let memory = &self.shared.streams.sync_memory;
                    memory.note_loaded(before, keyspace.used_bytes());
                }
                store.spill = spill;
                self.set_spill_ceiling(id);
                applied
            }
        };
        target.keyspace(self.stores.get(id)).set_expiry_mode(mode);
        if let Err(request) = applied {
            self.note_replay_fault(target, request);
        }
    }

    /// Applies effects from the primary's stream. The error is the command name of the first one that failed.
    fn carry_out_received(
        &mut self,
        id: ShardId,
        commit_group: u64,
        requests: &Requests<'_>,
    ) -> Result<(), String> {
        let is_lending = self.stores.is_exclusive() && self.shards() > 1;
        let (store, effects) = self.stores.with_effects(id);
        effects.want(store.is_observed() || is_lending);
        // Make reads of these keys wait until the writes are logged. Chunks of a large value that is being renamed are exempt, since
        // clients cannot see them before the `RENAME`.
        if !is_hidden_piece(*requests) {
            self.stores.show(id, Some(*requests), commit_group);
        }
        let (mut prefetch, mut applied) = (prefetcher(*requests), Ok(()));
        let (mut replayer, has_replayed) = (Replayer::default(), self.has_replayed());
        requests.for_each(|effect| {
            prefetch(&self.stores.latched(id).keyspace);
            if key_of_effect(effect).is_none()
                && !self.prepare_for_keyless(id, commit_group, effect)
            {
                return;
            }
            if has_replayed && self.apply_replayed(id, effect) {
                return;
            }
            if !apply_received(
                &mut self.stores,
                id,
                effect,
                (&mut replayer, self.env.now()),
            ) && applied.is_ok()
            {
                applied = Err(String::from_utf8_lossy(split_effect(effect).1.at(0)).into_owned());
            }
        });
        applied
    }

    /// Prepares for a replicated flush or `SWAPDB`, or applies a `FUNCTION` change. Returns whether the store must still run it.
    #[cold]
    fn prepare_for_keyless(&mut self, id: ShardId, commit_group: u64, effect: Args<'_>) -> bool {
        if changes_libraries(effect) {
            self.replay_libraries(Target::Stream(commit_group), effect);
            return false;
        }
        let store = self.stores.get(id);
        store.prepare_for_flush(self.env.now());
        // A flush of key prefixes (scopes) need not record each key: on a replica, recorded changes only serve to notify clients.
        store.keyspace.allow_scoped_effects(true);
        if id == ShardId(0) && !kevy_proto::log::changes_indexes(effect) {
            self.clients.invalidate_all_caches(&self.env);
        }
        mutant!(self.env, SkippedSwap if effect.at(0) == b"SWAPDB" => return false);
        true
    }

    fn replay_libraries(&mut self, target: Target, effect: Args<'_>) {
        mutant!(self.env, StaleLibrary
            if target == Target::Start && self.scripts.scripting_report().libraries > 0
            => return);
        if !self.scripts.replay_libraries(effect) {
            self.note_replay_fault(target, "FUNCTION LOAD".into());
        }
    }

    /// Applies the log effects that are still queued at the stores. Returns `target`'s key count, or the
    /// request that failed. All stores stay latched.
    pub(crate) fn finish_replays(&mut self, target: Target) -> Result<u64, String> {
        self.latch_all();
        let ids = self.env.all_shards();
        let keys: usize = ids
            .map(|id| target.keyspace(self.stores.get(id)).len())
            .sum();
        self.take_replay_fault(target).map_or(Ok(keys as u64), Err)
    }

    /// Creates an empty replacement keyspace in every store. All stores stay latched.
    pub(crate) fn begin_replacements(&mut self, why: Replacement) {
        self.latch_all();
        self.take_replay_fault(Target::Beside(why));
        self.stores.drop_replacements(&self.env, why);
        self.stores.create_replacements(&mut self.env, why);
    }
}

/// Applies one write from the primary to a store. Returns whether it succeeded.
#[inline]
fn apply_received(
    stores: &mut Stores,
    id: ShardId,
    effect: Args<'_>,
    (replayer, now): (&mut Replayer, kevy_proto::time::Now),
) -> bool {
    let (store, effects) = stores.with_effects(id);
    if store.keyspace.has_stagings() {
        // A large `RENAME` begun while this node was the primary may still be copying its value, and must learn of changes to it.
        store.keyspace.note_for_stagings(effect);
    }
    let (database, request) = split_effect(effect);
    let keyspace = store.database(database);
    keyspace.take_label(request)
        || Effect::parse(effect)
            .and_then(|effect| replayer.apply_effect(keyspace, effects, effect, now))
            .is_ok()
}
