//! The clients that wait for keys of a store, in the order of their arrival.

use super::ordered_slots::OrderedSlots;
use super::{DatabaseKey, KeyRef};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use kevy_engine::commands::{claims_idle_entries, has_idle_entries};
use kevy_engine::keyspace::Entry;
use kevy_engine::{Awaited, Command, Keyspace};
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::{RequestBuffer, RespVersion};
use kevy_proto::time::Now;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The request of a blocked client, shared by its session and the stores of its keys.
#[derive(Debug)]
pub(crate) struct BlockedRequest {
    pub(crate) connection: ConnectionId,
    pub(crate) command: &'static Command,
    pub(crate) request: RequestBuffer,
    pub(crate) version: RespVersion,
    pub(crate) database: u32,
    pub(crate) no_touch: bool,
    pub(crate) awaited: Awaited,
    /// The stores of all its keys.
    pub(crate) stores: Vec<ShardId>,
    /// Only a unit that holds all stores serves it, for example because it has several.
    pub(crate) is_ordered: bool,
    /// Cleared by whoever serves or cancels it, so that exactly one of the two happens.
    pub(crate) is_waiting: Mutex<bool>,
}

/// The waiters of one store.
#[derive(Debug)]
pub(crate) struct Waiters {
    next_place: u64,
    /// Invariant: no queue is empty.
    queues: HashMap<DatabaseKey, BTreeMap<u64, Arc<BlockedRequest>>, FixedState>,
    by_connection: HashMap<ConnectionId, Registered, FixedState>,
    /// How many are [`BlockedRequest::is_ordered`].
    ordered: usize,
    ordered_slots: Arc<OrderedSlots>,
    /// How many read for a consumer group, and so must hear that their key is gone.
    consumers: usize,
    /// Those that also claim idle entries.
    claimers: BTreeSet<ConnectionId>,
}

#[derive(Debug)]
struct Registered {
    place: u64,
    keys: Vec<DatabaseKey>,
    waiter: Arc<BlockedRequest>,
}

impl Waiters {
    pub(super) fn new(ordered_slots: Arc<OrderedSlots>) -> Self {
        Self {
            next_place: 0,
            queues: HashMap::default(),
            by_connection: HashMap::default(),
            ordered: 0,
            ordered_slots,
            consumers: 0,
            claimers: BTreeSet::new(),
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_connection.is_empty()
    }

    /// Whether serving a waiter may need the permit and other stores.
    #[inline]
    pub(crate) fn has_ordered(&self) -> bool {
        self.ordered > 0
    }

    pub(crate) fn is_awaited(&self, key: KeyRef<'_>) -> bool {
        self.queues.contains_key(&key)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &DatabaseKey> {
        self.queues.keys()
    }

    /// How many keys are waited for, and how many of them by somebody who must hear that the key is gone.
    pub(crate) fn key_counts(&self) -> (usize, usize) {
        let has_consumer = |queue: &&BTreeMap<u64, Arc<BlockedRequest>>| {
            queue
                .values()
                .any(|waiter| waiter.awaited == Awaited::Group)
        };
        let by_consumers = match self.consumers {
            0 => 0,
            _ => self.queues.values().filter(has_consumer).count(),
        };
        (self.queues.len(), by_consumers)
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
        let registered = self
            .by_connection
            .entry(waiter.connection)
            .or_insert_with(|| {
                self.next_place += 1;
                self.ordered += usize::from(waiter.is_ordered);
                self.consumers += usize::from(waiter.awaited == Awaited::Group);
                if waiter.awaited == Awaited::Group && claims_idle_entries(waiter.request.args()) {
                    self.claimers.insert(waiter.connection);
                }
                Registered {
                    place: self.next_place,
                    keys: Vec::new(),
                    waiter: Arc::clone(waiter),
                }
            });
        debug_assert!(
            Arc::ptr_eq(&registered.waiter, waiter),
            "an earlier wait was removed"
        );
        if waiter.is_ordered {
            self.ordered_slots.add(key);
        }
        let key = KeyRef::new(waiter.database, key);
        registered.keys.push(key.owned());
        let queue = self.queues.entry(key.owned()).or_default();
        queue.insert(registered.place, Arc::clone(waiter));
    }

    pub(crate) fn remove(&mut self, connection: ConnectionId) {
        let Some(Registered {
            place,
            keys,
            waiter,
        }) = self.by_connection.remove(&connection)
        else {
            return;
        };
        self.ordered -= usize::from(waiter.is_ordered);
        self.consumers -= usize::from(waiter.awaited == Awaited::Group);
        self.claimers.remove(&connection);
        for key in keys {
            if waiter.is_ordered {
                self.ordered_slots.remove(&key.key);
            }
            if let Some(queue) = self.queues.get_mut(&key) {
                queue.remove(&place);
                if queue.is_empty() {
                    self.queues.remove(&key);
                }
            }
        }
    }

    /// The first waiter behind `place` that has a use for what `key` holds, and its place. Places begin at 1.
    pub(crate) fn next(
        &self,
        key: KeyRef<'_>,
        entry: Option<&Entry>,
        place: u64,
    ) -> Option<(u64, Arc<BlockedRequest>)> {
        if entry.is_none() && self.consumers == 0 {
            return None;
        }
        let mut behind = self.queues.get(&key)?.range(place + 1..);
        let (place, waiter) =
            behind.find(|(_, waiter)| waiter.awaited.suits(entry, waiter.request.args()))?;
        Some((*place, Arc::clone(waiter)))
    }
}
