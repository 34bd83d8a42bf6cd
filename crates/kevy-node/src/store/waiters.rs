//! The clients that wait for keys of a store, in the order of their arrival.

use super::data::shrink;
use super::ordered_keys::OrderedKeys;
use super::{DatabaseKey, KeyRef};
use crate::base::HangUpProbe;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use kevy_engine::commands::{claims_idle_entries, has_idle_entries};
use kevy_engine::keyspace::Entry;
use kevy_engine::{Awaited, Command, Keyspace, WaiterKind};
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::{Args, RequestBuffer, RespVersion};
use kevy_proto::time::Now;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The request of a blocked client, shared by its session and the stores of its keys.
#[derive(Debug)]
pub(crate) struct BlockedRequest {
    pub(crate) connection: ConnectionId,
    /// The client and the unit under which the request's writes are logged.
    pub(crate) client: Arc<kevy_log::clients::Client>,
    pub(crate) unit_number: u32,
    /// The shard of the session, which does not move while it waits.
    pub(crate) home: ShardId,
    pub(crate) command: &'static Command,
    pub(crate) request: RequestBuffer,
    pub(crate) version: RespVersion,
    pub(crate) database: u32,
    pub(crate) no_touch: bool,
    pub(crate) awaited: Awaited,
    /// The stores of all its keys.
    pub(crate) stores: Vec<ShardId>,
    pub(crate) needs: Needs,
    /// Set if serving the client takes something away. Its own shard may be too busy to notice that it has gone.
    pub(crate) hang_up: Option<HangUpProbe>,
    /// Cleared by whoever serves or cancels it, so that exactly one of the two happens.
    pub(crate) is_waiting: Mutex<bool>,
}

/// The locks needed to serve a blocked client. A waiter that needs the global lock or more is called *ordered*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Needs {
    /// Only the one store that has all of the waiter's keys.
    Store,
    /// The global lock, for a pop whose keys lie in several stores. The other stores need no latch: their
    /// keys stay empty while the client waits, because writing them takes that lock too.
    GlobalLock,
    AllStores,
}

/// The waiters of one store.
#[derive(Debug)]
pub(crate) struct Waiters {
    next_place: u64,
    /// Invariant: no queue is empty.
    queues: HashMap<DatabaseKey, Queue, FixedState>,
    by_connection: HashMap<ConnectionId, Registered, FixedState>,
    ordered_keys: Arc<OrderedKeys>,
    /// The number of keys awaited by `XREADGROUP`, whose clients must be unblocked if the key is deleted.
    keys_of_consumers: usize,
    /// The connections blocked in `XREADGROUP .. CLAIM`.
    claimers: BTreeSet<ConnectionId>,
}

/// The waiters of one key, by kind and in arrival order. If the first of a kind cannot be served,
/// none of that kind can.
#[derive(Debug, Default)]
struct Queue {
    /// Invariant: no inner map is empty.
    by_kind: HashMap<WaiterKind, BTreeMap<u64, Arc<BlockedRequest>>, FixedState>,
    /// How many of the blocked clients need each level of locking ([`Needs`]) to be served.
    by_needs: [u32; 3],
    consumers: usize,
}

#[derive(Debug)]
struct Registered {
    kind: WaiterKind,
    place: u64,
    keys: Vec<DatabaseKey>,
    waiter: Arc<BlockedRequest>,
}

impl Waiters {
    pub(super) fn new(ordered_keys: Arc<OrderedKeys>) -> Self {
        Self {
            next_place: 0,
            queues: HashMap::default(),
            by_connection: HashMap::default(),
            ordered_keys,
            keys_of_consumers: 0,
            claimers: BTreeSet::new(),
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_connection.is_empty()
    }

    pub(super) fn shrink(&mut self) {
        shrink(&mut self.queues);
        shrink(&mut self.by_connection);
    }

    /// The locks needed to serve all waiters of a key.
    pub(crate) fn needs(&self, key: KeyRef<'_>) -> Needs {
        let counts = self
            .queues
            .get(&key)
            .map(|queue| queue.by_needs)
            .unwrap_or_default();
        [Needs::AllStores, Needs::GlobalLock]
            .into_iter()
            .find(|needs| counts[*needs as usize] > 0)
            .unwrap_or(Needs::Store)
    }

    /// Whether a blocking pop waits for this key, and also for keys of other stores.
    pub(crate) fn has_wide_pops(&self, key: KeyRef<'_>) -> bool {
        self.queues
            .get(&key)
            .is_some_and(|queue| queue.by_needs[Needs::GlobalLock as usize] > 0)
    }

    /// Removes the waiters of this store, `id`, that were served from another one.
    pub(crate) fn remove_served(&mut self, id: ShardId) {
        for connection in self.ordered_keys.take_served(id) {
            if self
                .by_connection
                .get(&connection)
                .is_some_and(|registered| !*registered.waiter.is_waiting.lock())
            {
                self.remove(connection);
            }
        }
    }

    /// Whether an effect on a key may unblock one of its waiters.
    pub(crate) fn awaits(&self, key: KeyRef<'_>, effect: Args<'_>) -> bool {
        self.queues
            .get(&key)
            .is_some_and(|queue| match effect.at(0) {
                b"XACK" | b"XDEL" | b"XTRIM" => false,
                b"XGROUP" => self.awaits_group(queue, effect.at(3)),
                b"XCLAIM" => self.awaits_group(queue, effect.at(2)),
                _ => true,
            })
    }

    /// Whether a consumer of `group` may be in the queue. Without this filter, each read by one group would check the
    /// waiters of all other groups.
    fn awaits_group(&self, queue: &Queue, group: &[u8]) -> bool {
        let has_plain_reader = || {
            let words: [&[u8]; 7] = [b"XREADGROUP", b"GROUP", group, b"c", b"STREAMS", b"k", b">"];
            queue
                .by_kind
                .contains_key(&Awaited::Group.kind(RequestBuffer::from_slices(words).args()))
        };
        queue.consumers > 0
            && (queue.by_kind.len() == 1 || !self.claimers.is_empty() || has_plain_reader())
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &DatabaseKey> {
        self.queues.keys()
    }

    /// Returns the number of awaited keys, and how many of them have a waiter that must be unblocked if the key is deleted.
    pub(crate) fn key_counts(&self) -> (usize, usize) {
        (self.queues.len(), self.keys_of_consumers)
    }

    /// The keys at which an entry may have become idle enough for a waiting `XREADGROUP .. CLAIM`.
    pub(crate) fn keys_to_claim_from(
        &self,
        keyspace: &mut Keyspace,
        now: Now,
    ) -> BTreeSet<DatabaseKey> {
        let mut keys = BTreeSet::new();
        for registered in self
            .claimers
            .iter()
            .filter_map(|id| self.by_connection.get(id))
        {
            let args = registered.waiter.request.args();
            keyspace.select(registered.waiter.database);
            let is_due = |key: &&DatabaseKey| {
                keyspace
                    .held(&key.key)
                    .is_some_and(|entry| has_idle_entries(entry, args, now))
            };
            keys.extend(registered.keys.iter().filter(is_due).cloned());
        }
        keys
    }

    /// Queues `waiter` for one of its keys.
    pub(crate) fn add(&mut self, waiter: &Arc<BlockedRequest>, key: &[u8]) {
        // Remove any leftover entry of this connection's previous blocking command, which a key in another store has served.
        if self
            .by_connection
            .get(&waiter.connection)
            .is_some_and(|registered| !Arc::ptr_eq(&registered.waiter, waiter))
        {
            self.remove(waiter.connection);
        }
        let registered = self
            .by_connection
            .entry(waiter.connection)
            .or_insert_with(|| {
                self.next_place += 1;
                if waiter.awaited == Awaited::Group && claims_idle_entries(waiter.request.args()) {
                    self.claimers.insert(waiter.connection);
                }
                Registered {
                    kind: waiter.awaited.kind(waiter.request.args()),
                    place: self.next_place,
                    keys: Vec::new(),
                    waiter: Arc::clone(waiter),
                }
            });

        if waiter.needs > Needs::Store {
            self.ordered_keys.add(key);
        }
        let key = KeyRef::new(waiter.database, key);
        registered.keys.push(key.owned());
        let queue = self.queues.entry(key.owned()).or_default();
        let alike = queue.by_kind.entry(registered.kind.clone()).or_default();
        let is_new = alike.insert(registered.place, Arc::clone(waiter)).is_none();
        queue.by_needs[waiter.needs as usize] += u32::from(is_new);
        if is_new && waiter.awaited == Awaited::Group {
            self.keys_of_consumers += usize::from(queue.consumers == 0);
            queue.consumers += 1;
        }
    }

    pub(crate) fn remove(&mut self, connection: ConnectionId) {
        let Some(Registered {
            kind,
            place,
            keys,
            waiter,
        }) = self.by_connection.remove(&connection)
        else {
            return;
        };
        self.claimers.remove(&connection);
        for key in keys {
            if waiter.needs > Needs::Store {
                self.ordered_keys.remove(&key.key);
            }
            if let Some(queue) = self.queues.get_mut(&key)
                && let Some(alike) = queue.by_kind.get_mut(&kind)
                && alike.remove(&place).is_some()
            {
                if alike.is_empty() {
                    queue.by_kind.remove(&kind);
                }
                queue.by_needs[waiter.needs as usize] -= 1;
                if waiter.awaited == Awaited::Group {
                    queue.consumers -= 1;
                    self.keys_of_consumers -= usize::from(queue.consumers == 0);
                }
                if queue.by_kind.is_empty() {
                    self.queues.remove(&key);
                }
            }
        }
    }

    /// The kinds of waiters that the value of `key` could serve, ordered by the arrival of their first waiter.
    pub(crate) fn suited(
        &self,
        key: KeyRef<'_>,
        entry: Option<&Entry>,
        now: Now,
    ) -> BTreeMap<u64, WaiterKind> {
        let kinds = self
            .queues
            .get(&key)
            .into_iter()
            .flat_map(|queue| &queue.by_kind);
        let suited = kinds.filter(|(kind, _)| kind.suits(entry, now));
        suited
            .filter_map(|(kind, alike)| Some((*alike.keys().next()?, kind.clone())))
            .collect()
    }

    /// Returns the oldest waiter among the `suited` kinds that the key's current value can still serve, and advances `suited` past it.
    pub(crate) fn next(
        &self,
        suited: &mut BTreeMap<u64, WaiterKind>,
        key: KeyRef<'_>,
        entry: Option<&Entry>,
        now: Now,
    ) -> Option<Arc<BlockedRequest>> {
        let (place, kind) =
            std::iter::from_fn(|| suited.pop_first()).find(|(_, kind)| kind.suits(entry, now))?;
        let mut alike = self.queues.get(&key)?.by_kind.get(&kind)?.range(place..);
        let (_, waiter) = alike.next()?;
        suited.extend(alike.next().map(|(place, _)| (*place, kind)));
        Some(Arc::clone(waiter))
    }
}
