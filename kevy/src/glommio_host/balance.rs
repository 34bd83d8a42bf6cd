//! Distributes connections among the shards that accept clients, and counts each shard's clients.
//!
//! The kernel picks a listener by a hash of the addresses, and a Unix socket has one listener. So the shard that accepts a connection
//! hands it to the active shard with the fewest clients, before anything is read. Connections that move later take the same way.

use super::mesh::Bell;
use crossbeam_utils::CachePadded;
use kevy_node::host::Slot;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The capacity of a shard's queue of connections handed over by other shards. When it is full, a connection stays on its current shard.
const MAX_WAITING: usize = 1024;

/// One shard's handle to the connection inboxes of all accepting shards. `C` is the connection type.
pub(crate) struct Balancer<C> {
    own: usize,
    /// The number of shards, counted from shard 0, that get connections.
    targets: usize,
    shards: Arc<[CachePadded<Inbox<C>>]>,
}

struct Inbox<C> {
    /// The shard's number of clients, including those that wait in this inbox.
    clients: Arc<AtomicUsize>,
    waiting: Mutex<Vec<(C, Assigned)>>,
    has_waiting: AtomicBool,
    slots: Slots,
    bell: Bell,
}

/// Allocates indexes in a shard's connection table. It is shared, so that another shard can reserve one for a connection that it
/// moves. It holds the freed indexes, and the lowest index that was never used.
#[derive(Clone, Debug, Default)]
pub(super) struct Slots(Arc<Mutex<(Vec<Slot>, u32)>>);

impl Slots {
    pub(super) fn take(&self) -> Slot {
        let (free, unused) = &mut *lock(&self.0);
        free.pop().unwrap_or_else(|| {
            *unused += 1;
            Slot(*unused - 1)
        })
    }

    pub(super) fn give_back(&self, slots: impl IntoIterator<Item = Slot>) {
        lock(&self.0).0.extend(slots);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A guard that counts a connection among a shard's clients until it is dropped.
#[derive(Debug)]
pub(crate) struct Assigned(Arc<AtomicUsize>);

impl Drop for Assigned {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<C> Inbox<C> {
    fn assign(&self) -> Assigned {
        self.clients.fetch_add(1, Ordering::Relaxed);
        Assigned(Arc::clone(&self.clients))
    }
}

impl<C> Balancer<C> {
    /// Creates one balancer per shard. `bells` has each shard's wake-up handle.
    pub(crate) fn for_shards(bells: impl Iterator<Item = Bell>) -> Vec<Self> {
        let inbox = |bell| Inbox {
            clients: Arc::default(),
            waiting: Mutex::default(),
            has_waiting: AtomicBool::new(false),
            slots: Slots::default(),
            bell,
        };
        let shards: Arc<[_]> = bells.map(inbox).map(CachePadded::new).collect();
        let balancer = |own| Self {
            own,
            targets: shards.len(),
            shards: Arc::clone(&shards),
        };
        (0..shards.len()).map(balancer).collect()
    }

    /// From now on only the first `count` shards get connections.
    pub(super) fn set_targets(&mut self, count: usize) {
        self.targets = count.min(self.shards.len());
    }

    pub(super) fn is_target(&self, shard: usize) -> bool {
        shard < self.targets
    }

    pub(super) fn own(&self) -> usize {
        self.own
    }

    pub(super) fn slots(&self, shard: usize) -> &Slots {
        &self.shards[shard].slots
    }

    pub(super) fn clients(&self, shard: usize) -> usize {
        self.shards[shard].clients.load(Ordering::Relaxed)
    }

    /// The active shard with the fewest clients. Ties go to this shard, and then to the following ones.
    pub(super) fn emptiest(&self) -> usize {
        let targets = (self.own..self.own + self.targets).map(|shard| shard % self.targets);
        let emptiest = targets.min_by_key(|shard| self.clients(*shard));
        emptiest.expect("there is always a target")
    }

    /// Sends `connection` to the active shard with the fewest clients. Returns it if that is this shard, or if that shard's inbox is full.
    pub(crate) fn place(&self, connection: C) -> Option<(C, Assigned)> {
        let (to, mut kept) = (self.emptiest(), Some(connection));
        if to != self.own {
            self.send(to, || kept.take());
        }
        kept.map(|connection| (connection, self.shards[self.own].assign()))
    }

    /// Queues the result of `connection` for shard `to`, and wakes that shard. The closure is not called if the inbox is full.
    pub(super) fn send(&self, to: usize, connection: impl FnOnce() -> Option<C>) {
        let inbox = &self.shards[to];
        let mut waiting = lock(&inbox.waiting);
        if waiting.len() < MAX_WAITING
            && let Some(connection) = connection()
        {
            waiting.push((connection, inbox.assign()));
            inbox.has_waiting.store(true, Ordering::SeqCst);
            drop(waiting);
            inbox.bell.ring();
        }
    }

    /// The connections that other shards have handed to this one.
    #[inline]
    pub(crate) fn take(&self) -> Vec<(C, Assigned)> {
        let own = &self.shards[self.own];
        if !own.has_waiting.load(Ordering::SeqCst) {
            return Vec::new();
        }
        let mut waiting = lock(&own.waiting);
        own.has_waiting.store(false, Ordering::SeqCst);
        std::mem::take(&mut *waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::super::mesh::{Doorbell, MeshPort, mesh};
    use super::super::network::DOORBELL;
    use super::*;
    use mio::{Poll, Waker};

    fn balancers(shards: usize) -> Vec<Balancer<u32>> {
        let waker = |_| Waker::new(Poll::new().unwrap().registry(), DOORBELL).unwrap();
        let doorbells: Arc<[_]> = (0..shards).map(waker).map(Doorbell::new).collect();
        Balancer::for_shards(mesh::<()>(&doorbells).iter().map(MeshPort::bell))
    }

    #[test]
    fn connections_go_to_the_shard_with_the_fewest_clients() {
        let all = balancers(16);
        let kept: Vec<_> = (0..32).filter_map(|number| all[0].place(number)).collect();
        let mut taken: Vec<_> = all.iter().map(Balancer::take).collect();
        assert_eq!((kept.len(), taken[0].len()), (2, 0));
        assert!(taken[1..].iter().all(|taken| taken.len() == 2));
        taken[5].pop();
        assert!(all[9].place(32).is_none());
        assert_eq!(all[5].take()[0].0, 32);
    }

    #[test]
    fn an_inactive_shard_hands_on_every_connection_that_it_accepts() {
        let mut all = balancers(4);
        all[3].set_targets(2);
        assert!((0..6).all(|number| all[3].place(number).is_none()));
        let clients: Vec<_> = (0..4).map(|shard| all[0].clients(shard)).collect();
        assert_eq!(clients, [3, 3, 0, 0]);
    }

    #[test]
    fn the_queue_of_connections_for_a_stalled_shard_is_bounded() {
        let all = balancers(2);
        let kept: Vec<_> = (0..3000)
            .filter_map(|number| all[0].place(number))
            .collect();
        assert_eq!(kept.len(), 3000 - MAX_WAITING);
    }
}
