//! The clients that wait for keys of a store, in the order of their arrival.

use super::data::shrink;
use super::ordered_slots::OrderedSlots;
use super::{DatabaseKey, KeyRef};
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
    queues: HashMap<DatabaseKey, Queue, FixedState>,
    by_connection: HashMap<ConnectionId, Registered, FixedState>,
    /// How many are [`BlockedRequest::is_ordered`].
    ordered: usize,
    ordered_slots: Arc<OrderedSlots>,
    /// How many keys are awaited for a consumer group, whose readers must hear that the key is gone.
    keys_of_consumers: usize,
    /// The readers that claim idle entries.
    claimers: BTreeSet<ConnectionId>,
}

/// The waiters of one key by their places, for each kind of them. What is of no use to the first of a kind is to none.
#[derive(Debug, Default)]
struct Queue {
    /// Invariant: none is empty.
    by_kind: Vec<(WaiterKind, BTreeMap<u64, Arc<BlockedRequest>>)>,
    consumers: usize,
}

impl Queue {
    fn position(&self, kind: &WaiterKind) -> Option<usize> {
        self.by_kind.iter().position(|(of, _)| of == kind)
    }
}

#[derive(Debug)]
struct Registered {
    kind: WaiterKind,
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

    /// Whether serving a waiter may need the permit and other stores.
    #[inline]
    pub(crate) fn has_ordered(&self) -> bool {
        self.ordered > 0
    }

    pub(crate) fn is_awaited(&self, key: KeyRef<'_>) -> bool {
        self.queues.contains_key(&key)
    }

    /// Whether an effect on a key may be of use to a waiter.
    pub(crate) fn awaits(&self, key: KeyRef<'_>, effect: Args<'_>) -> bool {
        self.queues
            .get(&key)
            .is_some_and(|queue| match effect.at(0) {
                b"XACK" | b"XDEL" | b"XTRIM" => false,
                b"XGROUP" | b"XCLAIM" => queue.consumers > 0,
                _ => true,
            })
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &DatabaseKey> {
        self.queues.keys()
    }

    /// How many keys are waited for, and how many of them by somebody who must hear that the key is gone.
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
        let registered = self
            .by_connection
            .entry(waiter.connection)
            .or_insert_with(|| {
                self.next_place += 1;
                self.ordered += usize::from(waiter.is_ordered);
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
        let at = queue.position(&registered.kind).unwrap_or_else(|| {
            // Most keys have waiters of only one kind.
            queue.by_kind.reserve_exact(queue.by_kind.is_empty().into());
            queue
                .by_kind
                .push((registered.kind.clone(), BTreeMap::new()));
            queue.by_kind.len() - 1
        });
        let (_, alike) = &mut queue.by_kind[at];
        if alike.insert(registered.place, Arc::clone(waiter)).is_none()
            && waiter.awaited == Awaited::Group
        {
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
        self.ordered -= usize::from(waiter.is_ordered);
        self.claimers.remove(&connection);
        for key in keys {
            if waiter.is_ordered {
                self.ordered_slots.remove(&key.key);
            }
            if let Some(queue) = self.queues.get_mut(&key)
                && let Some(at) = queue.position(&kind)
                && queue.by_kind[at].1.remove(&place).is_some()
            {
                if queue.by_kind[at].1.is_empty() {
                    queue.by_kind.swap_remove(at);
                }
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

    /// The first waiter behind `place` that has a use for what `key` holds, and its place. Places begin at 1.
    pub(crate) fn next(
        &self,
        key: KeyRef<'_>,
        entry: Option<&Entry>,
        (place, now): (u64, Now),
    ) -> Option<(u64, Arc<BlockedRequest>)> {
        let kinds = self.queues.get(&key)?.by_kind.iter();
        let suited = kinds.filter(|(kind, _)| kind.suits(entry, now));
        let firsts = suited.filter_map(|(_, alike)| alike.range(place + 1..).next());
        let (place, waiter) = firsts.min_by_key(|(place, _)| **place)?;
        Some((*place, Arc::clone(waiter)))
    }
}
