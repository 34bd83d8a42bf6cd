//! Messages between shards: one bounded ring for each ordered pair of shards, and a wake-up handle (*doorbell*) per shard.
//!
//! Each ring has one producer and one consumer, so it is lock-free and ordered. A running shard checks for messages with one atomic load.
//! Only a shard that has announced that it sleeps is woken, through its poller ([`park`](super::park)). Decision record 0003 compares the
//! cost with the alternatives.

use super::park::{ParkFlag, Senders};
use crossbeam_utils::CachePadded;
use kevy_proto::ids::ShardId;
use mio::Waker;
use rtrb::{Consumer, Producer, RingBuffer};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The maximum capacity of the ring from one shard to another.
pub(crate) const MESSAGES_PER_PAIR: usize = 1024;
/// The total capacity of all rings into one shard. It bounds their memory when there are many shards.
pub(crate) const MESSAGES_PER_SHARD: usize = 8192;
/// The minimum capacity of the message queue between two shards, however many shards there are.
pub(crate) const FEWEST_MESSAGES_PER_PAIR: usize = 64;
/// The capacity with which a ring begins. Most pairs of many shards never need more.
const FIRST_SLOTS: usize = 4;
/// How many messages are received from one shard before the next shard's queue is served.
const MESSAGES_PER_PEER: usize = 32;

/// How many messages a ring holds when there are `shards` shards.
pub(crate) fn ring_capacity(shards: usize) -> usize {
    (MESSAGES_PER_SHARD / shards.max(1)).clamp(FEWEST_MESSAGES_PER_PAIR, MESSAGES_PER_PAIR)
}

/// Lets other threads wake a shard, and notify it of messages, signals and stop requests.
pub(crate) struct Doorbell {
    flag: ParkFlag,
    senders: CachePadded<Senders>,
    stop: AtomicBool,
    /// SIGTERM or SIGINT has arrived, and the shard has not handled it yet.
    signal: AtomicBool,
    /// A signal has started a shutdown, which has not been aborted.
    is_signalled: AtomicBool,
    /// A worker has left a result for the shard.
    has_ended_task: AtomicBool,
    waker: Waker,
}

impl Doorbell {
    /// Creates a handle that wakes a shard's poller through `waker`.
    pub(crate) fn new(waker: Waker) -> Self {
        Self {
            flag: ParkFlag::new(),
            senders: CachePadded::default(),
            stop: AtomicBool::new(false),
            signal: AtomicBool::new(false),
            is_signalled: AtomicBool::new(false),
            has_ended_task: AtomicBool::new(false),
            waker,
        }
    }

    /// Asks the shard to shut down without waiting for replicas. Works from any thread and at any time.
    ///
    /// # Errors
    /// If the write to the eventfd fails. The shard still notices the request within [`LONGEST_PARK`](super::LONGEST_PARK).
    pub(crate) fn request_stop(&self) -> io::Result<()> {
        self.stop.store(true, Ordering::SeqCst);
        self.waker.wake()
    }

    /// Whether the shard was asked to shut down.
    pub(crate) fn stop_requested(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Passes SIGTERM or SIGINT on to the shard.
    pub(crate) fn signal(&self) {
        self.is_signalled.store(true, Ordering::SeqCst);
        self.signal.store(true, Ordering::SeqCst);
        // This fails only if the eventfd's counter is full, and then the shard wakes anyway.
        let _ = self.waker.wake();
    }

    /// Whether a signal has come since the last call.
    pub(crate) fn take_signal(&self) -> bool {
        self.signal.load(Ordering::Relaxed) && self.signal.swap(false, Ordering::SeqCst)
    }

    /// Whether a shutdown started by SIGTERM or SIGINT is in progress.
    pub(crate) fn is_signalled(&self) -> bool {
        self.is_signalled.load(Ordering::SeqCst)
    }

    /// Forgets the signal, because its shutdown was aborted.
    pub(crate) fn forget_signal(&self) {
        self.is_signalled.store(false, Ordering::SeqCst);
    }

    pub(super) fn has_ended_task(&self) -> bool {
        self.has_ended_task.load(Ordering::SeqCst)
    }

    /// Whether a task has ended since the last call.
    pub(super) fn take_ended_task(&self) -> bool {
        self.has_ended_task() && self.has_ended_task.swap(false, Ordering::SeqCst)
    }

    /// The flag that tells senders whether the shard sleeps and must be woken.
    pub(crate) fn flag(&self) -> &ParkFlag {
        &self.flag
    }

    /// Wakes the shard if it sleeps; called after something was queued for it.
    fn ring_if_parked(&self) {
        if self.flag.must_ring() {
            // An eventfd refuses only when its counter is full: then it is readable and the shard wakes anyway.
            let _ = self.waker.wake();
        }
    }
}

/// A handle with which any thread can wake one shard.
#[derive(Clone)]
pub(crate) struct Bell {
    doorbells: Arc<[Doorbell]>,
    own: ShardId,
}

impl Bell {
    /// Wakes the shard, asleep or not.
    pub(crate) fn ring(&self) {
        // This fails only if the eventfd's counter is full, and then the shard wakes anyway.
        let _ = self.doorbells[self.own.index()].waker.wake();
    }

    /// Makes the shard take a turn, in which it finds the result of a task.
    pub(super) fn end_task(&self) {
        let doorbell = &self.doorbells[self.own.index()];
        doorbell.has_ended_task.store(true, Ordering::SeqCst);
        doorbell.ring_if_parked();
    }
}

/// What a ring holds.
enum Slot<M> {
    Message(M),
    /// The small first ring has filled up, and all later messages are in this one.
    Successor(Box<Consumer<Slot<M>>>),
}

/// One shard's endpoints of the message queues to and from all shards.
pub(crate) struct MeshPort<M> {
    own: ShardId,
    outgoing: Vec<Producer<Slot<M>>>,
    incoming: Vec<Consumer<Slot<M>>>,
    doorbells: Arc<[Doorbell]>,
    /// The senders whose rings may hold messages. The first is being drained.
    to_visit: VecDeque<usize>,
    taken_of_current: usize,
}

/// Builds the message queues between the shards with these wake-up handles. Returns one endpoint per shard, in order.
pub(crate) fn mesh<M>(doorbells: &Arc<[Doorbell]>) -> Vec<MeshPort<M>> {
    let shards = doorbells.len();
    let mut writers: Vec<Vec<_>> = (0..shards).map(|_| Vec::with_capacity(shards)).collect();
    let mut readers: Vec<Vec<_>> = (0..shards).map(|_| Vec::with_capacity(shards)).collect();
    for writer in &mut writers {
        for reader in &mut readers {
            let (producer, consumer) = RingBuffer::new(FIRST_SLOTS);
            writer.push(producer);
            reader.push(consumer);
        }
    }
    (0..)
        .zip(writers.into_iter().zip(readers))
        .map(|(index, (outgoing, incoming))| MeshPort {
            own: ShardId(index),
            outgoing,
            incoming,
            doorbells: Arc::clone(doorbells),
            to_visit: VecDeque::new(),
            taken_of_current: 0,
        })
        .collect()
}

impl<M> MeshPort<M> {
    /// How many shards the process has.
    pub(crate) fn shards(&self) -> usize {
        self.doorbells.len()
    }

    /// Queues `message` for shard `to`, and wakes that shard if it sleeps.
    ///
    /// # Errors
    /// Gives the message back if the ring is full.
    pub(crate) fn send(&mut self, to: ShardId, message: M) -> Result<(), M> {
        let Some(ring) = self.outgoing.get_mut(to.index()) else {
            return Err(message);
        };
        if ring.buffer().capacity() == FIRST_SLOTS && ring.slots() == 1 {
            let (producer, consumer) = RingBuffer::new(ring_capacity(self.doorbells.len()));
            let linked = ring.push(Slot::Successor(Box::new(consumer)));
            assert!(linked.is_ok(), "the last slot is kept for the successor");
            *ring = producer;
        }
        if ring.is_full() {
            return Err(message);
        }
        // Only this shard fills the ring, so it still has room.
        _ = ring.push(Slot::Message(message));
        let doorbell = &self.doorbells[to.index()];
        doorbell.senders.note(self.own.index());
        doorbell.ring_if_parked();
        Ok(())
    }

    /// Receives the next message, serving the senders round-robin.
    pub(crate) fn receive(&mut self) -> Option<(ShardId, M)> {
        while self.has_messages() {
            let Some(&from) = self.to_visit.front() else {
                self.begin_round();
                continue;
            };
            if self.taken_of_current == MESSAGES_PER_PEER {
                // This sender has used its quota. Flag it again, so that the next round revisits it.
                self.doorbell().senders.note(from);
            } else if let Ok(slot) = self.incoming[from].pop() {
                match slot {
                    Slot::Message(message) => {
                        self.taken_of_current += 1;
                        return Some((ShardId(from as u16), message));
                    }
                    Slot::Successor(ring) => self.incoming[from] = *ring,
                }
                continue;
            }
            self.to_visit.pop_front();
            self.taken_of_current = 0;
        }
        None
    }

    fn begin_round(&mut self) {
        let mut senders = self.doorbell().senders.take();
        while senders != 0 {
            let first = senders.trailing_zeros() as usize;
            self.to_visit
                .extend((first..self.incoming.len()).step_by(64));
            senders &= senders - 1;
        }
    }

    /// Returns a handle with which other threads can wake this shard.
    pub(crate) fn bell(&self) -> Bell {
        Bell {
            doorbells: Arc::clone(&self.doorbells),
            own: self.own,
        }
    }

    /// Whether a message may be queued. It is false from when [`MeshPort::receive`] returns `None` until the next message is sent.
    pub(crate) fn has_messages(&self) -> bool {
        !self.to_visit.is_empty() || self.doorbell().senders.any()
    }

    /// The handle through which other threads wake this shard.
    pub(crate) fn doorbell(&self) -> &Doorbell {
        &self.doorbells[self.own.index()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mio::{Events, Poll, Token};
    use std::time::Duration;

    fn ports(shards: usize) -> (Vec<Poll>, Vec<MeshPort<u64>>) {
        let polls: Vec<_> = (0..shards).map(|_| Poll::new().unwrap()).collect();
        let doorbells = polls
            .iter()
            .map(|poll| Doorbell::new(Waker::new(poll.registry(), Token(0)).unwrap()))
            .collect();
        (polls, mesh(&doorbells))
    }

    #[test]
    fn every_shard_can_send_to_every_shard() {
        let (_polls, mut ports) = ports(3);
        for from in 0..3_u16 {
            for to in 0..3_u16 {
                let message = u64::from(from) * 10 + u64::from(to);
                ports[usize::from(from)].send(ShardId(to), message).unwrap();
            }
        }
        for (to, port) in (0..).zip(&mut ports) {
            let mut received: Vec<_> = std::iter::from_fn(|| port.receive()).collect();
            received.sort_unstable();
            let expected: Vec<_> = (0..3_u16)
                .map(|from| (ShardId(from), u64::from(from) * 10 + to))
                .collect();
            assert_eq!(received, expected);
            assert!(!port.has_messages());
        }
    }

    #[test]
    fn sending_to_a_full_shard_queue_returns_the_message() {
        let (_polls, mut ports) = ports(2);
        for number in 0..(FIRST_SLOTS - 1 + ring_capacity(2)) as u64 {
            ports[0].send(ShardId(1), number).unwrap();
        }
        assert_eq!(ports[0].send(ShardId(1), 7777), Err(7777));
        for number in 0..FIRST_SLOTS as u64 {
            assert_eq!(ports[1].receive(), Some((ShardId(0), number)));
        }
        assert_eq!(ports[0].send(ShardId(1), 7777), Ok(()));
    }

    #[test]
    fn a_busy_peer_does_not_starve_another() {
        let (_polls, mut ports) = ports(3);
        for number in 0..100 {
            ports[0].send(ShardId(2), number).unwrap();
        }
        ports[1].send(ShardId(2), 555).unwrap();
        let position = (0..100).find(|_| ports[2].receive() == Some((ShardId(1), 555)));
        assert!(position.unwrap() <= MESSAGES_PER_PEER);
    }

    #[test]
    fn the_queues_between_shards_stay_small_with_many_shards() {
        assert_eq!(ring_capacity(1), MESSAGES_PER_PAIR);
        assert_eq!(ring_capacity(64), 128);
        assert_eq!(ring_capacity(1000), FEWEST_MESSAGES_PER_PAIR);
    }

    /// Each side parks whenever its inbox is empty, so every message needs a wake-up that must not be lost. `window`
    /// messages are in flight: small windows park for each, large ones sometimes.
    fn bounce(window: u64, rounds: u64) {
        let (polls, ports) = ports(2);
        std::thread::scope(|scope| {
            for ((index, mut poll), mut port) in (0_u16..).zip(polls).zip(ports) {
                scope.spawn(move || {
                    let peer = ShardId(1 - index);
                    let mut events = Events::with_capacity(8);
                    if index == 0 {
                        (0..window).for_each(|_| port.send(peer, 0).unwrap());
                    }
                    let mut received = 0;
                    while received < window * rounds {
                        while let Some((_, round)) = port.receive() {
                            received += 1;
                            if round + 1 < 2 * rounds {
                                port.send(peer, round + 1).unwrap();
                            }
                        }
                        port.doorbell().flag().announce();
                        if !port.has_messages() && received < window * rounds {
                            // A lost wake-up shows as a timeout: nothing else ends this sleep.
                            poll.poll(&mut events, Some(Duration::from_secs(20)))
                                .unwrap();
                            assert!(!events.is_empty(), "window {window}: a wake-up was lost");
                        }
                        port.doorbell().flag().withdraw();
                    }
                });
            }
        });
    }

    #[test]
    fn no_wake_up_is_lost_in_thousands_of_sleeps_at_any_load() {
        for (window, rounds) in [(1, 4000), (2, 2000), (8, 1000), (64, 300), (500, 50)] {
            bounce(window, rounds);
        }
    }
}
