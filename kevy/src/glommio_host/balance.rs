//! Spreads clients evenly over the shards that accept.
//!
//! The kernel picks a listener by a hash of the addresses, which is uneven for tens of connections, and a Unix socket has one
//! listener. So the shard that accepts a connection hands it to the one with the fewest clients, before anything is read.

use super::mesh::Bell;
use crossbeam_utils::CachePadded;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// How many connections may wait for one shard. The shard that accepts further ones keeps them.
const MAX_WAITING: usize = 1024;

/// One shard's view of all that accept. `C` is a connection.
pub(crate) struct Balancer<C> {
    own: usize,
    shards: Arc<[CachePadded<Inbox<C>>]>,
}

struct Inbox<C> {
    /// Its clients, those that wait included.
    clients: Arc<AtomicUsize>,
    waiting: Mutex<Vec<(C, Assigned)>>,
    has_waiting: AtomicBool,
    bell: Bell,
}

/// A connection's place among the clients of a shard.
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
    /// One for each of the shards that these bells wake.
    pub(crate) fn for_shards(bells: impl Iterator<Item = Bell>) -> Vec<Self> {
        let inbox = |bell| Inbox {
            clients: Arc::default(),
            waiting: Mutex::default(),
            has_waiting: AtomicBool::new(false),
            bell,
        };
        let shards: Arc<[_]> = bells.map(inbox).map(CachePadded::new).collect();
        let balancer = |own| Self {
            own,
            shards: Arc::clone(&shards),
        };
        (0..shards.len()).map(balancer).collect()
    }

    /// Hands `connection` to the shard with the fewest clients. It comes back if that is this one.
    pub(crate) fn place(&self, connection: C) -> Option<(C, Assigned)> {
        let own = &self.shards[self.own];
        let others = self.shards.iter().cycle().skip(self.own);
        let clients = |inbox: &&CachePadded<Inbox<C>>| inbox.clients.load(Ordering::Relaxed);
        let chosen = others.take(self.shards.len()).min_by_key(clients);
        if let Some(chosen) = chosen.filter(|chosen| !std::ptr::eq(*chosen, own)) {
            let mut waiting = chosen
                .waiting
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            if waiting.len() < MAX_WAITING {
                waiting.push((connection, chosen.assign()));
                chosen.has_waiting.store(true, Ordering::SeqCst);
                drop(waiting);
                chosen.bell.ring();
                return None;
            }
        }
        Some((connection, own.assign()))
    }

    /// The connections that other shards have handed to this one.
    #[inline]
    pub(crate) fn take(&self) -> Vec<(C, Assigned)> {
        let own = &self.shards[self.own];
        if !own.has_waiting.load(Ordering::SeqCst) {
            return Vec::new();
        }
        let mut waiting = own.waiting.lock().unwrap_or_else(PoisonError::into_inner);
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
    fn connections_go_to_the_shard_with_the_fewest() {
        let all = balancers(16);
        let kept: Vec<_> = (0..32).filter_map(|number| all[0].place(number)).collect();
        let mut taken: Vec<_> = all.iter().map(Balancer::take).collect();
        assert_eq!((kept.len(), taken[0].len()), (2, 0));
        assert!(taken[1..].iter().all(|of| of.len() == 2));
        taken[5].pop();
        assert!(all[9].place(32).is_none());
        assert_eq!(all[5].take()[0].0, 32);
    }

    #[test]
    fn a_shard_that_takes_nothing_gets_a_bounded_number() {
        let all = balancers(2);
        let kept: Vec<_> = (0..3000)
            .filter_map(|number| all[0].place(number))
            .collect();
        assert_eq!(kept.len(), 3000 - MAX_WAITING);
    }
}
