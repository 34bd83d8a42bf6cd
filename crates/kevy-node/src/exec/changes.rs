//! What follows from a command's effects: they are staged for the log, and whoever watches, caches or waits for their keys
//! hears of them.

use super::Mail;
use crate::shard::Shard;
use crate::tracking::Invalidation;
use bytes::Bytes;
use kevy_engine::Command;
use kevy_proto::command::Flags;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::Args;
use std::collections::BTreeMap;

/// Changed keys with their causes, by listener and prefix. As in Redis, each prefix gets one message for a whole pipeline.
pub(super) type Broadcasts = BTreeMap<(ConnectionId, Bytes), BTreeMap<Bytes, Option<ConnectionId>>>;

impl Shard {
    /// Stages and announces the effects collected, which concern the store `id`.
    #[inline]
    pub(crate) fn record_effects(&mut self, id: ShardId) {
        if !self.effects.is_empty() && self.durability.is_some() {
            let log = &mut self.latches.get(id).log;
            self.effects.iter().for_each(|effect| log.stage(effect));
        }
        self.announce_effects(id);
    }

    /// As [`Shard::record_effects`], for effects that get into the log in another way.
    #[inline]
    pub(crate) fn announce_effects(&mut self, id: ShardId) {
        if !self.effects.is_empty() && self.latches.get(id).is_observed() {
            let effects = std::mem::take(&mut self.effects);
            effects
                .noticed()
                .for_each(|effect| self.note_effect(id, effect));
            self.effects = effects;
        }
        self.clear_effects(id);
    }

    /// As [`Shard::record_effects`], after a command for which `host` borrowed entries.
    pub(super) fn record_effects_by_key(&mut self, host: ShardId) {
        if !self.effects.is_empty() {
            let (effects, map) = (std::mem::take(&mut self.effects), self.map);
            let store_of = |effect| key_of(effect).map_or(host, |key| map.owner_of_key(key));
            if self.durability.is_some() {
                effects
                    .iter()
                    .for_each(|effect| self.latches.get(store_of(effect)).log.stage(effect));
            }
            effects
                .noticed()
                .for_each(|effect| self.note_effect(store_of(effect), effect));
            self.effects = effects;
        }
        self.clear_effects(host);
    }

    #[inline]
    fn clear_effects(&mut self, id: ShardId) {
        let store = self.latches.get(id);
        store.count_changes(self.effects.take_changes());
        self.effects.clear();
        if store.keyspace.has_events() {
            let events = store.keyspace.take_events();
            self.notify(events);
        }
    }

    fn note_effect(&mut self, id: ShardId, effect: Args<'_>) {
        let Some(key) = key_of(effect) else {
            return self.note_emptied(id);
        };
        let store = self.latches.get(id);
        if store.waiters.is_awaited(key) {
            self.exec.blocking.note_ready(id, key);
        }
        if is_beside_entries(effect) {
            return store.watches.hit_beside_entries(key);
        }
        store.watches.hit(key);
        if store.tracking.is_idle() {
            return;
        }
        let cause = self.asker.connection;
        for (listener, prefix) in store.tracking.listeners(key) {
            let changed = self
                .exec
                .broadcasts
                .entry((listener, prefix.clone()))
                .or_default();
            changed.insert(Bytes::copy_from_slice(key), cause);
        }
        self.invalidate_readers(id, key, cause);
    }

    /// All keys of a store are gone, or were replaced.
    pub(crate) fn note_emptied(&mut self, id: ShardId) {
        let store = self.latches.get(id);
        store.watches.hit_all_that_existed();
        store.tracking.forget_readers();
        store
            .waiters
            .keys()
            .for_each(|key| self.exec.blocking.note_ready(id, key));
    }

    /// Tells every client that tracks keys to forget all of them.
    pub(crate) fn invalidate_all_caches(&mut self) {
        for id in (0..self.shards()).map(ShardId) {
            self.mail(id, Mail::Invalidation(Invalidation::Everything));
        }
    }

    /// Remembers the keys that `command` has read for the connection at work.
    pub(super) fn remember_reads(&mut self, command: &Command, args: Args<'_>) {
        let Some(reader) = self
            .asker
            .connection
            .filter(|_| command.flags.contains(Flags::READONLY))
        else {
            return;
        };
        let mut positions = Vec::new();
        command.keys.positions(args, &mut positions);
        for key in positions.into_iter().map(|position| args.at(position)) {
            let id = self.map.owner_of_key(key);
            self.latches.get(id).tracking.add_reader(key, reader);
            self.shrink_tracking_table(id);
        }
    }

    /// Invalidates keys until a store remembers no more than its share of `tracking-table-max-keys`.
    pub(crate) fn shrink_tracking_table(&mut self, id: ShardId) {
        let (limit, shards) = (
            self.settings.server.tracking_table_max_keys,
            u64::from(self.shards()),
        );
        let share = limit / shards + u64::from(u64::from(id.0) < limit % shards);
        while limit > 0
            && let Some(key) = self.latches.get(id).tracking.victim_above(share as usize)
        {
            self.invalidate_readers(id, &key, None);
        }
    }

    fn invalidate_readers(&mut self, id: ShardId, key: &[u8], cause: Option<ConnectionId>) {
        let Some((key, readers)) = self.latches.get(id).tracking.take_readers(key) else {
            return;
        };
        let mut by_shard: BTreeMap<ShardId, Vec<ConnectionId>> = BTreeMap::new();
        for reader in readers {
            if self.redirect_invalidation(reader, &[(key.clone(), cause)], false) {
                continue;
            }
            by_shard
                .entry(reader.shard(self.shards()))
                .or_default()
                .push(reader);
        }
        for (shard, readers) in by_shard {
            let key = key.clone();
            self.mail(
                shard,
                Mail::Invalidation(Invalidation::Key {
                    key,
                    readers,
                    cause,
                }),
            );
        }
    }

    /// Tells those who listen for prefixes what has changed.
    pub(super) fn mail_broadcasts(&mut self) {
        while let Some(((listener, _), keys)) = self.exec.broadcasts.pop_first() {
            let keys: Vec<_> = keys.into_iter().collect();
            if self.redirect_invalidation(listener, &keys, true) {
                continue;
            }
            self.mail(
                listener.shard(self.shards()),
                Mail::Invalidation(Invalidation::Broadcast { listener, keys }),
            );
        }
    }
}

/// Whether an effect concerns what a stream knows beside its entries: its consumer groups and its last id. As in Redis that is
/// no change to those who watch the key.
fn is_beside_entries(effect: Args<'_>) -> bool {
    matches!(effect.at(0), b"XGROUP" | b"XCLAIM" | b"XACK" | b"XSETID")
}

/// The key that an effect concerns. `FLUSHALL` has none.
pub(crate) fn key_of(effect: Args<'_>) -> Option<&[u8]> {
    effect.get(if matches!(effect.at(0), b"XGROUP" | b"PFDEBUG") {
        2
    } else {
        1
    })
}
