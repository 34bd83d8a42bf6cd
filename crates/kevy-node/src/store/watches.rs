//! `WATCH`: tracks the connections that watch a store's keys, and whether those keys change before `EXEC`.
//!
//! A watcher is marked as *hit* once an effect names one of its keys. `EXEC` looks at the mark under the store's latch.

use super::data::{Store, exists, shrink};
use super::{DatabaseKey, KeyRef};
use foldhash::quality::FixedState;
use hashbrown::HashMap;
use kevy_proto::ids::ConnectionId;
use kevy_proto::time::Now;
use std::collections::BTreeSet;

/// The watched keys of one shard.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    by_key: HashMap<DatabaseKey, WatchedKey, FixedState>,
    by_connection: HashMap<ConnectionId, Watcher, FixedState>,
}

#[derive(Debug, Default)]
struct WatchedKey {
    /// Whether the key existed before the running command; only kept up to date for commands that
    /// empty the key space.
    existed: bool,
    /// The watchers whose `EXEC` this key has not failed yet, each with whether the key existed when its watch began.
    /// Invariant: not empty.
    watchers: BTreeSet<(bool, ConnectionId)>,
}

#[derive(Debug, Default)]
struct Watcher {
    /// The watched keys, each with whether it existed when the watch began.
    keys: Vec<(DatabaseKey, bool)>,
    hit: bool,
}

impl Watches {
    /// Whether nobody watches anything.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_connection.is_empty()
    }

    /// The number of keys that have not changed since some connection began to watch them.
    pub(crate) fn key_count(&self) -> usize {
        self.by_key.len()
    }

    pub(super) fn shrink(&mut self) {
        shrink(&mut self.by_key);
        shrink(&mut self.by_connection);
    }

    /// Adds a watch on a key that the connection does not watch yet.
    pub(crate) fn add(&mut self, connection: ConnectionId, key: KeyRef<'_>, exists: bool) {
        let watchers = &mut self.by_key.entry(key.owned()).or_default().watchers;
        watchers.insert((exists, connection));
        let watcher = self.by_connection.entry(connection).or_default();
        watcher.keys.push((key.owned(), exists));
    }

    pub(crate) fn remove(&mut self, connection: ConnectionId) {
        let Some(watcher) = self.by_connection.remove(&connection) else {
            return;
        };
        for (key, existed) in watcher.keys {
            if let Some(watched) = self.by_key.get_mut(&key) {
                watched.watchers.remove(&(existed, connection));
                if watched.watchers.is_empty() {
                    self.by_key.remove(&key);
                }
            }
        }
    }

    /// Marks the watchers of a changed key. Later changes of the key then cost nothing.
    pub(crate) fn hit(&mut self, key: KeyRef<'_>) {
        if let Some(watched) = self.by_key.remove(&key) {
            self.mark(watched.watchers);
        }
    }

    /// Handles a change of a stream's metadata. It fails only the watches that began before the stream existed.
    pub(crate) fn hit_beside_entries(&mut self, key: KeyRef<'_>) {
        let Some(watched) = self.by_key.get_mut(&key) else {
            return;
        };
        let others = watched.watchers.split_off(&(true, ConnectionId(0)));
        let hit = std::mem::replace(&mut watched.watchers, others);
        if watched.watchers.is_empty() {
            self.by_key.remove(&key);
        }
        self.mark(hit);
    }

    fn mark(&mut self, watchers: BTreeSet<(bool, ConnectionId)>) {
        for (_, connection) in watchers {
            if let Some(watcher) = self.by_connection.get_mut(&connection) {
                watcher.hit = true;
            }
        }
    }
}

impl Store {
    /// Whether a key that `connection` watches here has changed, or has expired by now.
    pub(crate) fn is_watch_hit(&mut self, connection: ConnectionId, now: Now) -> bool {
        self.watches
            .by_connection
            .get(&connection)
            .is_some_and(|watcher| {
                let mut keys = watcher.keys.iter();
                watcher.hit
                    || keys.any(|(key, existed)| {
                        *existed && !exists(&mut self.keyspace, key.borrowed(), now)
                    })
            })
    }

    /// Records which watched keys exist. Call it before whole databases are emptied or replaced.
    pub(crate) fn prepare_for_flush(&mut self, now: Now) {
        for (key, watched) in &mut self.watches.by_key {
            watched.existed = exists(&mut self.keyspace, key.borrowed(), now);
        }
    }

    /// Marks watchers after whole databases were emptied or replaced. A key that is missing both before and after has
    /// not changed.
    pub(crate) fn hit_replaced(&mut self, is_replaced: impl Fn(KeyRef<'_>) -> bool, now: Now) {
        for (key, watched) in &self.watches.by_key {
            if is_replaced(key.borrowed())
                && (watched.existed || exists(&mut self.keyspace, key.borrowed(), now))
            {
                for (_, connection) in &watched.watchers {
                    if let Some(watcher) = self.watches.by_connection.get_mut(connection) {
                        watcher.hit = true;
                    }
                }
            }
        }
    }
}
