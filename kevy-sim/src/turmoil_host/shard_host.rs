//! What one shard of a simulated node sees of the world.

mod mesh;
mod messages;
mod storage;

use super::Process;
use super::capture::Capture;
use super::connecting;
use super::connection::Connection;
use super::ending::Ending;
use super::table::{Entry, Table};
use crate::jobs::Workers;
use crate::marks::Mark;
use crate::moving::Mover;
use crate::trace;
use crate::world::{simulated_time, sleep, spawn, timeout, yield_now};
use kevy_node::election::is_of_election;
use kevy_node::host::{
    Clock, ConnectionKind, Event, KeepAlive, Load, Peer, Received, Sent, Slot, Spread, Transport,
    WaitLimit,
};
use kevy_proto::ids::ShardId;
use kevy_proto::rng::Rng;
use kevy_proto::time::Now;
use std::cell::{Cell, RefMut};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

/// Turns in a row that a shard may take because it has work left, before simulated time goes on.
const TURNS_PER_MILLISECOND: u32 = 16;

/// The longest single sleep: a deadline further away is looked at again then.
const SLEEP_MAX: Duration = Duration::from_mins(1);

/// The host of one shard.
pub struct ShardHost {
    process: Rc<Process>,
    shard: ShardId,
    rng: Rng,
    /// Set if connections move in this simulation.
    mover: Option<Mover>,
    pub(super) workers: Workers,
    turns_in_a_row: u32,
    /// A queue of the mesh was full in this turn.
    was_refused: bool,
    /// Other shards owed it replies when this turn began.
    expects_messages: bool,
    /// What was said over connections of elections and is no whole message yet.
    said: BTreeMap<Slot, Capture>,
    /// Connections that are being made.
    connecting: Rc<Cell<usize>>,
}

impl Drop for ShardHost {
    fn drop(&mut self) {
        self.table().close();
    }
}

impl ShardHost {
    pub(super) fn archive(&self) -> Option<std::sync::Arc<kevy_log::history::Archive>> {
        self.process.archive.clone()
    }

    pub(super) fn group_memory(&self) -> &kevy_node::GroupMemory {
        &self.process.group_memory
    }

    pub(crate) fn new(process: Rc<Process>, shard: ShardId, rng: Rng) -> Self {
        Self {
            process,
            shard,
            mover: Mover::new(rng.clone().next_u64()),
            workers: Workers::new(rng.clone().next_u64()),
            rng,
            turns_in_a_row: 0,
            was_refused: false,
            expects_messages: false,
            said: BTreeMap::new(),
            connecting: Rc::default(),
        }
    }

    fn record(&self, event: trace::Event<'_>) {
        self.process.trace.record(simulated_time(), event);
    }

    /// Lets others run, and now and then stands still, as a shard whose core was taken away.
    async fn interleave(&mut self) {
        for _ in 0..self.rng.below(self.process.options.yields + 1) {
            yield_now().await;
        }
        let faults = self.process.options.faults;
        if self.rng.below(1000) < faults.pause_permille {
            let millis = 1 + self.rng.below(faults.pause_max.as_millis() as u64);
            let shard = self.shard.0;
            self.record(trace::Event::Paused { shard, millis });
            self.process.marks.meet(Mark::ShardPaused);
            sleep(Duration::from_millis(millis)).await;
        }
    }

    /// A shard that never waits must not stop time.
    async fn take_time(&mut self) {
        self.turns_in_a_row += 1;
        if self.turns_in_a_row >= TURNS_PER_MILLISECOND {
            self.turns_in_a_row = 0;
            sleep(Duration::from_millis(1)).await;
        } else if self.was_refused {
            // To try again before anything has happened would show nothing new.
            let bell = &self.process.inboxes[self.shard.index()].bell;
            let _ = timeout(Duration::from_millis(1), bell.rung()).await;
        } else {
            yield_now().await;
        }
    }

    fn collect(&mut self, events: &mut Vec<Event>) {
        let inbox = Rc::clone(&self.process.inboxes[self.shard.index()]);
        while let Some(arrival) = inbox.arrivals.borrow_mut().pop_front() {
            let peer = arrival.peer.clone();
            let slot = inbox.table.borrow_mut().insert(|slot| {
                let inbox = Rc::clone(&inbox);
                let connection =
                    Connection::start(slot, arrival, inbox, &self.process, &mut self.rng);
                if let ConnectionKind::Upstream(number) = peer.door {
                    self.process.upstream.add(self.shard, number, &connection);
                }
                Entry {
                    connection,
                    door: peer.door,
                    only_listens: false,
                    ending: Ending::default(),
                }
            });
            self.record(trace::Event::Connected {
                shard: self.shard.0,
                slot: slot.0,
            });
            events.push(Event::Connected { slot, peer });
        }
        inbox.collect(events);
    }

    pub(super) fn is_scrubbed(&self) -> bool {
        self.process
            .disk
            .as_ref()
            .is_some_and(|disk| disk.is_scrubbed.get())
    }

    pub(super) fn seed_of_process(&self) -> u64 {
        self.process.options.seed
    }

    /// Shows each heartbeat that `bytes` complete to the checks.
    fn capture(&mut self, slot: Slot, bytes: &[u8]) {
        let Some(listen) = &self.process.hooks.on_election else {
            return;
        };
        let capture = self.said.entry(slot).or_default();
        for heartbeat in capture.heartbeats(bytes) {
            listen(&heartbeat, capture.gives_vote(&heartbeat));
        }
    }

    fn table(&self) -> RefMut<'_, Table> {
        self.process.inboxes[self.shard.index()].table.borrow_mut()
    }

    /// Gives a connection to a shard, where it may have another `door`. Returns its slot there.
    fn carry(&self, slot: Slot, to: ShardId, door: Option<ConnectionKind>) -> Option<Slot> {
        let inbox = &self.process.inboxes[to.index()];
        if inbox.table.borrow().is_closed() {
            return None;
        }
        let mut entry = self.table().remove(slot)?;
        entry.door = door.unwrap_or(entry.door);
        let new_slot = inbox.table.borrow_mut().insert(|new_slot| {
            entry.connection.move_to(Rc::clone(inbox), new_slot);
            entry
        });
        // The trace shows a move as the end on one shard and the beginning on the other.
        let (shard, slot) = (self.shard.0, slot.0);
        self.record(trace::Event::Closed { shard, slot });
        let (shard, slot) = (to.0, new_slot.0);
        self.record(trace::Event::Connected { shard, slot });
        Some(new_slot)
    }

    fn note_traffic(&mut self, slot: Slot) {
        if let Some(mover) = &mut self.mover {
            mover.note_traffic(slot);
        }
    }

    fn message_is_ready(&self) -> bool {
        let next = self.process.queues.next_delivery(self.shard);
        next.is_some_and(|at| at <= simulated_time())
    }

    /// Sleeps until the bell rings, the next message is ready, a job ends, or `patience` is over.
    async fn sleep(&self, patience: WaitLimit) {
        let clock = &self.process.clock;
        let until_deadline = clock.true_time_until(patience.deadline, self.process.now());
        let next = self.process.queues.next_delivery(self.shard);
        let next = next.into_iter().chain(self.workers.next_end()).min();
        let until_message = next.map(|at| at.saturating_sub(simulated_time()));
        let longest = until_deadline
            .min(until_message.unwrap_or(SLEEP_MAX))
            .min(SLEEP_MAX);
        let bell = &self.process.inboxes[self.shard.index()].bell;
        // Whether it was the bell or the time is seen by looking.
        let _ = timeout(longest, bell.rung()).await;
    }

    fn connection(&self, slot: Slot) -> Option<(Rc<Connection>, ConnectionKind)> {
        let mut table = self.table();
        table
            .get(slot)
            .map(|entry| (Rc::clone(&entry.connection), entry.door))
    }

    /// Shows a client's replies to whoever looks for acknowledgements.
    fn show_reply(&self, slot: Slot, bytes: &[u8]) {
        let mut table = self.table();
        if let (Some(entry), Some(look)) = (table.get(slot), &self.process.hooks.on_reply)
            && entry.door.is_for_clients()
            && !entry.only_listens
        {
            look(&entry.ending.join(bytes));
        }
    }
}

/// Whether `bytes` begin a reply to `CHANGES` that has events. Its seventh line is the name of their first field.
fn begins_changes(bytes: &[u8]) -> bool {
    bytes.starts_with(b"*2\r\n$") && bytes.split(|byte| *byte == b'\n').nth(6) == Some(b"id\r")
}

impl Clock for ShardHost {
    fn now(&self) -> Now {
        self.process.now()
    }
}

impl Transport for ShardHost {
    async fn wait(&mut self, patience: WaitLimit, events: &mut Vec<Event>) -> io::Result<()> {
        self.table().begin_turn();
        self.interleave().await;
        let is_over = |host: &Self| patience.none || host.now().monotonic >= patience.deadline;
        if is_over(self) {
            self.take_time().await;
        } else {
            self.turns_in_a_row = 0;
        }
        self.was_refused = false;
        self.expects_messages = patience.expects_messages;
        loop {
            // Whatever rang so far is seen now.
            self.process.inboxes[self.shard.index()].bell.silence();
            self.collect(events);
            let over = self.workers.finish() || is_over(self);
            if !events.is_empty() || over || self.message_is_ready() {
                break;
            }
            self.sleep(patience).await;
        }
        if self.process.stand_still(Some(self.shard)).await {
            self.collect(events);
        }
        let shard = self.shard.0;
        self.record(trace::Event::Turn { shard });
        Ok(())
    }

    fn receive_bytes(&mut self, slot: Slot, buffer: &mut [u8]) -> Received {
        let mut rng = self.rng.clone();
        let Some((connection, _)) = self.connection(slot) else {
            return Received::Closed;
        };
        self.note_traffic(slot);
        let moved = connection.receive(buffer, &mut rng);
        self.rng = rng;
        if moved.was_cut {
            self.process.marks.meet(Mark::PartialRead);
        }
        let (shard, slot) = (self.shard.0, slot.0);
        let (outcome, count) = moved.outcome;
        match outcome {
            Received::Bytes(_) => self.record(trace::Event::Received {
                shard,
                slot,
                bytes: &buffer[..count],
            }),
            Received::Closed => {
                self.record(trace::Event::Ended { shard, slot });
                if self.expects_messages {
                    self.process.marks.meet(Mark::ClosedMidTransaction);
                }
            }
            Received::Nothing => {}
        }
        outcome
    }

    fn send_bytes(&mut self, slot: Slot, bytes: &[u8]) -> Sent {
        let mut rng = self.rng.clone();
        let Some((connection, door)) = self.connection(slot) else {
            return Sent::Closed;
        };
        self.note_traffic(slot);
        let moved = connection.send(bytes, &mut rng);
        if (bytes.starts_with(b"*3\r\n$9\r\nsubscribe\r\n") || begins_changes(bytes))
            && let Some(entry) = self.table().get(slot)
        {
            entry.only_listens = true;
        }
        let is_of_election =
            matches!(door, ConnectionKind::Upstream(number) if is_of_election(number));
        self.rng = rng;
        if moved.was_cut {
            self.process.marks.meet(Mark::PartialWrite);
        }
        if let Sent::Bytes(count) = moved.outcome {
            self.record(trace::Event::Sent {
                shard: self.shard.0,
                slot: slot.0,
                bytes: &bytes[..count],
            });
            self.show_reply(slot, &bytes[..count]);
            if let (ConnectionKind::Upstream(_), Some(listen)) =
                (door, self.process.upstream.on_heartbeat.get())
            {
                self.said
                    .entry(slot)
                    .or_default()
                    .heartbeats(&bytes[..count])
                    .iter()
                    .for_each(listen);
            } else if is_of_election {
                self.capture(slot, &bytes[..count]);
            }
        }
        moved.outcome
    }

    fn end_output(&mut self, slot: Slot) {
        if let Some((connection, _)) = self.connection(slot) {
            connection.end_output();
        }
    }

    fn close(&mut self, slot: Slot) {
        let Some(Entry {
            connection, door, ..
        }) = self.table().remove(slot)
        else {
            return;
        };
        connection.close();
        self.said.remove(&slot);
        if door.is_for_clients() {
            let connected = self.process.connected.get();
            self.process.connected.set(connected.saturating_sub(1));
        }
        self.record(trace::Event::Closed {
            shard: self.shard.0,
            slot: slot.0,
        });
    }

    fn keep_alive(&mut self, slot: Slot, link: KeepAlive) {
        let entry = self.table().remove(slot);
        if let Some(Entry { connection, .. }) = entry {
            connection.detach();
            let (process, rng) = (
                Rc::clone(&self.process),
                Rng::from_seed(self.rng.next_u64()),
            );
            spawn(super::gray::keep_alive(process, connection, link, rng));
        }
    }

    fn balance(&mut self, _: Load, leaving: &mut Vec<Slot>) -> Option<Spread> {
        let size = (self.process.options.shards, self.table().slots());
        self.mover.as_mut()?.balance(size, leaving)
    }

    fn move_connection(&mut self, slot: Slot) -> Option<(ShardId, Slot)> {
        let to = ShardId((self.mover.as_mut()?).destination(self.process.options.accept_shards));
        if to == self.shard {
            return None;
        }
        let new_slot = self.carry(slot, to, None)?;
        self.process.marks.note_move();
        Some((to, new_slot))
    }

    fn pass_on(&mut self, slot: Slot, to: ShardId, peer: Peer) {
        match self.carry(slot, to, Some(peer.door)) {
            Some(slot) => self.process.inboxes[to.index()].report(Event::Connected { slot, peer }),
            None => self.close(slot),
        }
    }

    fn connect(&mut self, number: u64, address: &str) {
        let inbox = &self.process.inboxes[self.shard.index()];
        match self.process.look_up(address) {
            Ok(found) => connecting::connect(inbox, &self.connecting, number, &found.to_string()),
            Err(error) => {
                let reason = format!("{address}: {error}");
                inbox.report(Event::NotConnected { number, reason });
            }
        }
    }

    fn stop_accepting(&mut self) {
        self.process.stop_accepting();
    }
}
