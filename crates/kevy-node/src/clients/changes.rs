//! Notifies the clients that watch, track or block on keys when those keys change.

use super::Clients;
use super::mail::{Address, Mail};
use super::tracking::Invalidation;
use crate::base::Env;
use crate::store::{KeyRef, Store, Stores, key_of};
use kevy_engine::keyspace::is_staging_key;
use kevy_engine::number::parse_i64;
use kevy_engine::{Command, Effects};
use kevy_proto::command::Flags;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::log::{Scoped, split_effect};
use kevy_proto::mutant;
use kevy_proto::resp::Args;

/// How many tracked keys one step invalidates after `tracking-table-max-keys` was lowered.
const VICTIMS_PER_STEP: usize = 1000;

impl Clients {
    /// Applies the current settings to store `id`. The caller must hold the store's latch.
    pub(crate) fn configure_store(&mut self, env: &Env, stores: &mut Stores, id: ShardId) {
        stores.get(id).configure(env.settings());
        self.shrink_tracking_table(env, stores, id, VICTIMS_PER_STEP);
    }

    /// Announces the recorded changes (effects) of store `id` to the clients that watch, track or block on
    /// their keys, and clears them. `cause` is the connection that made them.
    #[inline]
    pub(crate) fn announce_effects(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        id: ShardId,
        cause: Option<ConnectionId>,
    ) {
        let mut latched = stores.with_effects(id);
        if !latched.1.is_empty() && latched.0.is_observed() {
            self.note_effects(env, stores, |_| id, cause);
            latched = stores.with_effects(id);
        }
        self.clear_effects(env, latched);
    }

    /// Like [`Clients::announce_effects`], for a command that ran on store `host` with keys of several stores. Each change is announced
    /// to the clients that are registered in the store that owns the key.
    pub(crate) fn announce_effects_by_key(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        host: ShardId,
        cause: Option<ConnectionId>,
    ) {
        let is_observed = |id: &ShardId| stores.latched(*id).is_observed();
        if stores.held().iter().any(is_observed) {
            let map = env.map();
            self.note_effects(
                env,
                stores,
                |effect| key_of(effect).map_or(host, |key| map.owner_of_key(key)),
                cause,
            );
        }
        self.clear_effects(env, stores.with_effects(host));
    }

    fn note_effects(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        store_of: impl Fn(Args<'_>) -> ShardId,
        cause: Option<ConnectionId>,
    ) {
        let effects = std::mem::take(stores.effects());
        effects
            .noticed()
            .for_each(|effect| self.note_effect(env, stores, store_of(effect), effect, cause));
        *stores.effects() = effects;
    }

    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    fn clear_effects(&mut self, env: &Env, (store, effects): (&mut Store, &mut Effects)) {
        store.count_changes(effects.take_changes());
        effects.clear();
        if store.keyspace.has_events() {
            let events = store.keyspace.take_events_with_databases();
            self.notify(env, events);
        }
    }

    fn note_effect(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        id: ShardId,
        effect: Args<'_>,
        cause: Option<ConnectionId>,
    ) {
        let (database, effect) = split_effect(effect);
        let Some(key) = key_of(effect) else {
            let scoped = Scoped::parse(effect);
            let request = scoped.map_or(effect, Scoped::request);
            let is_named = |database: u32, at| parse_i64(request.at(at)) == Some(database.into());
            return self.note_replaced(env, stores, id, |key| {
                let is_in_database = match request.at(0) {
                    b"FLUSHDB" => key.database == database,
                    b"SWAPDB" => is_named(key.database, 1) || is_named(key.database, 2),
                    _ => true,
                };
                is_in_database && scoped.is_none_or(|scoped| scoped.selects(key.key))
            });
        };
        self.note_changed(env, stores, (id, KeyRef::new(database, key)), effect, cause);
        if effect.at(0) == b"RENAME" {
            let to = KeyRef::new(database, effect.at(2));
            self.note_changed(
                env,
                stores,
                (env.map().owner_of_key(to.key), to),
                effect,
                cause,
            );
        }
    }

    fn note_changed(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        (id, key): (ShardId, KeyRef<'_>),
        effect: Args<'_>,
        cause: Option<ConnectionId>,
    ) {
        let store = stores.get(id);
        let is_awaited = store.waiters.awaits(key, effect);
        mutant!(env, MissedWakeUp if effect.at(0) == b"XADD", is_awaited = false);
        if is_awaited {
            self.blocking.note_ready(id, key, self.post.position.offset);
        }
        if is_beside_entries(effect) {
            return store.watches.hit_beside_entries(key);
        }
        store.watches.hit(key);
        mutant!(env, SkippedInvalidation => return);
        if store.tracking.is_idle() || is_staging_key(key.key) {
            return;
        }

        // As in Redis, client tracking ignores the database number.
        let key = key.key;
        for (prefix, listeners) in store.tracking.listeners(key) {
            self.broadcasts
                .entry(prefix.clone())
                .or_default()
                .add(key, cause, listeners);
        }
        self.invalidate_readers(stores, id, key, cause);
    }

    /// Updates watchers, tracked keys and blocked clients after whole databases or scopes of a store were flushed or replaced.
    pub(crate) fn note_replaced(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        id: ShardId,
        is_replaced: impl Fn(KeyRef<'_>) -> bool,
    ) {
        let store = stores.get(id);
        store.hit_replaced(&is_replaced, env.now());
        store.tracking.forget_readers();
        let awaited = store
            .waiters
            .keys()
            .filter(|key| is_replaced(key.borrowed()));
        awaited.for_each(|key| self.blocking.note_ready(id, key.borrowed(), 0));
    }

    /// Tells every client that tracks keys to forget all of them.
    pub(crate) fn invalidate_all_caches(&mut self, env: &Env) {
        for id in (0..env.shards()).map(ShardId) {
            self.mail(
                Address::Shard(id),
                Mail::Invalidation(Invalidation::Everything),
            );
        }
    }

    /// Records the keys that `command` has read, so that the `CLIENT TRACKING` client `reader` gets an invalidation when they change.
    pub(crate) fn remember_reads(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        command: &Command,
        args: Args<'_>,
        reader: Option<ConnectionId>,
    ) {
        let Some(reader) = reader.filter(|_| command.flags.contains(Flags::READONLY)) else {
            return;
        };
        let mut positions = Vec::new();
        command.keys.positions(args, &mut positions);
        for key in positions.into_iter().map(|position| args.at(position)) {
            let id = env.map().owner_of_key(key);
            stores.get(id).tracking.add_reader(key, reader);
            self.shrink_tracking_table(env, stores, id, 1);
        }
    }

    /// Does a bounded amount of work to shrink this shard's `CLIENT TRACKING` table. Returns whether more
    /// work remains. The caller must have latched the shard's store.
    pub(crate) fn tend_tracking_table(&mut self, env: &Env, stores: &mut Stores) -> bool {
        let has_victims = self.shrink_tracking_table(env, stores, env.id(), VICTIMS_PER_STEP);
        stores.own().tracking.shrink() || has_victims
    }

    /// Invalidates up to `most` keys while a store exceeds its share of `tracking-table-max-keys`. Returns whether it may still exceed it.
    fn shrink_tracking_table(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        id: ShardId,
        most: usize,
    ) -> bool {
        let (limit, shards) = (
            env.settings().server.tracking_table_max_keys,
            u64::from(env.shards()),
        );
        let share = limit / shards + u64::from(u64::from(id.0) < limit % shards);
        limit > 0
            && (0..most).all(|_| {
                let victim = stores.get(id).tracking.victim_above(share as usize);
                victim
                    .inspect(|key| self.invalidate_readers(stores, id, key, None))
                    .is_some()
            })
    }

    fn invalidate_readers(
        &mut self,
        stores: &mut Stores,
        id: ShardId,
        key: &[u8],
        cause: Option<ConnectionId>,
    ) {
        let Some((key, mut readers)) = stores.get(id).tracking.take_readers(key) else {
            return;
        };
        let keys = [(key.clone(), cause)];
        readers.retain(|reader| !self.redirect_invalidation(*reader, &keys, false));
        if !readers.is_empty() {
            let invalidation = Invalidation::Key {
                key,
                readers,
                cause,
            };
            self.mail(Address::Readers, Mail::Invalidation(invalidation));
        }
    }
}

/// Whether an effect changes only a stream's consumer groups or last id. As in Redis, that does not trigger `WATCH`.
fn is_beside_entries(effect: Args<'_>) -> bool {
    matches!(effect.at(0), b"XGROUP" | b"XCLAIM" | b"XACK" | b"XSETID")
}
