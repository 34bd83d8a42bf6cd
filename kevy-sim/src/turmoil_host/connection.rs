//! One connection of a simulated node: two bounded buffers between the shard, which never waits, and two tasks that wait for
//! the network.

use super::Process;
use super::gray::Gray;
use super::table::Table;
use crate::marks::Mark;
use crate::world::{Bell, Task, rest_of_step, sleep, spawn, timeout};
use bytes::{Buf, BytesMut};
use kevy_node::host::{ConnectionKind, Event, Received, Sent, Slot};
use kevy_proto::rng::Rng;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use turmoil::net::TcpStream;
use turmoil::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

/// How long a closed connection goes on reading (and forgetting) what its peer sends, so that its last replies are not
/// overtaken by a reset.
const LINGER: Duration = Duration::from_secs(1);

/// How much is taken from the network at once. The shard does not see it: the reader goes on until there is no more, or no room.
const READ_BYTES: usize = 512;

/// The most that a segment holds, as on Ethernet.
const SEGMENT_BYTES: usize = 1460;
/// When a lost segment is sent again for the first time: Linux's least retransmission timeout.
const RETRANSMIT_AFTER: Duration = Duration::from_millis(200);
/// One of so many segments ends early, anywhere.
const CUT_ONE_IN: u64 = 8;

/// What waits for one shard.
#[derive(Default)]
pub(crate) struct Inbox {
    /// Rung whenever something was put in, here or in the mesh.
    pub(crate) bell: Bell,
    pub(crate) arrivals: RefCell<VecDeque<Arrival>>,
    ready: RefCell<VecDeque<(Rc<Connection>, Readiness)>>,
    shutdown_requested: Cell<bool>,
    /// Ends of operations on files.
    reports: RefCell<VecDeque<Event>>,
    pub(super) table: RefCell<Table>,
}

/// A connection that was accepted for a shard.
pub(crate) struct Arrival {
    pub(crate) stream: TcpStream,
    pub(crate) peer: kevy_node::host::Peer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Readiness {
    Readable,
    Writable,
}

impl Inbox {
    pub(crate) fn arrive(&self, arrival: Arrival) {
        self.arrivals.borrow_mut().push_back(arrival);
        self.bell.ring();
    }

    pub(crate) fn report(&self, event: Event) {
        self.reports.borrow_mut().push_back(event);
        self.bell.ring();
    }

    pub(crate) fn request_shutdown(&self) {
        self.shutdown_requested.set(true);
        self.bell.ring();
    }

    /// Moves everything that is ready to `events`.
    pub(crate) fn collect(&self, events: &mut Vec<Event>) {
        while let Some(report) = self.reports.borrow_mut().pop_front() {
            events.push(report);
        }
        while let Some((connection, readiness)) = self.ready.borrow_mut().pop_front() {
            let mut state = connection.state.borrow_mut();
            match readiness {
                Readiness::Readable => state.readable_queued = false,
                Readiness::Writable => state.writable_queued = false,
            }
            if state.closing || state.is_detached {
                continue;
            }
            let slot = connection.home.borrow().1;
            events.push(match readiness {
                Readiness::Readable => Event::Readable(slot),
                Readiness::Writable => Event::Writable(slot),
            });
        }
        if self.shutdown_requested.replace(false) {
            events.push(Event::ShutdownRequested);
        }
    }
}

/// One connection, as its shard sees it.
pub(crate) struct Connection {
    /// The inbox of its shard, and its slot there.
    home: RefCell<(Rc<Inbox>, Slot)>,
    buffer_bytes: usize,
    chunk_bytes: usize,
    state: RefCell<State>,
    /// Rung when there is room in the input, or nobody wants it any more.
    room: Bell,
    /// Rung when there is output where there was none, when it is full, or the connection is closing.
    work: Bell,
    /// Rung in place of the shard's, once the connection is detached.
    pub(super) news: Bell,
}

#[derive(Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "they are independent of each other, as those of a socket are"
)]
struct State {
    input: BytesMut,
    /// The peer has closed its side or is gone.
    input_ended: bool,
    output: BytesMut,
    /// Nothing can be sent any more.
    broken: bool,
    closing: bool,
    is_output_ended: bool,
    is_detached: bool,
    /// Nothing gets through any more, either way.
    severed: bool,
    wants_writable: bool,
    readable_queued: bool,
    writable_queued: bool,
}

/// What a shard's read or write came to, and whether it was cut short of what there was.
pub(crate) struct Moved<T> {
    pub(crate) outcome: T,
    pub(crate) was_cut: bool,
}

impl Connection {
    /// Starts the tasks of `stream`.
    pub(crate) fn start(
        slot: Slot,
        Arrival { stream, peer }: Arrival,
        inbox: Rc<Inbox>,
        process: &Rc<Process>,
        rng: &mut Rng,
    ) -> Rc<Self> {
        let connection = Rc::new(Self {
            home: RefCell::new((inbox, slot)),
            buffer_bytes: process.options.socket_bytes,
            chunk_bytes: process.options.chunk_bytes,
            state: RefCell::default(),
            room: Bell::default(),
            work: Bell::default(),
            news: Bell::default(),
        });
        let (read_half, write_half) = stream.into_split();
        let is_of_client = matches!(peer.door, ConnectionKind::Main | ConnectionKind::Shard(_));
        let gray = (!is_of_client).then(|| Rc::clone(&process.upstream.gray));
        let reader = spawn(read(Rc::clone(&connection), read_half, gray));
        spawn(write(
            Rc::clone(process),
            Rc::clone(&connection),
            write_half,
            Rng::from_seed(rng.next_u64()),
            reader,
        ));
        connection
    }

    /// The shard reads, without waiting; at a seeded point the read is cut short although there is more.
    pub(crate) fn receive(
        self: &Rc<Self>,
        buffer: &mut [u8],
        rng: &mut Rng,
    ) -> Moved<(Received, usize)> {
        let mut state = self.state.borrow_mut();
        let there = state.input.len();
        if there == 0 {
            let outcome = if state.input_ended {
                Received::Closed
            } else {
                Received::Nothing
            };
            return Moved {
                outcome: (outcome, 0),
                was_cut: false,
            };
        }
        let count = there
            .min(buffer.len())
            .min(1 + rng.below(self.chunk_bytes as u64) as usize);
        buffer[..count].copy_from_slice(&state.input[..count]);
        consume(&mut state.input, count);
        self.room.ring();
        // A short read ends the shard's reading: what is left, bytes or the end, must announce itself again.
        if count < there || state.input_ended {
            self.queue(&mut state, Readiness::Readable);
        }
        Moved {
            outcome: (Received::Bytes(count), count),
            was_cut: count < there,
        }
    }

    /// The shard writes, without waiting; at a seeded point the write is cut short although there is room.
    pub(crate) fn send(self: &Rc<Self>, bytes: &[u8], rng: &mut Rng) -> Moved<Sent> {
        let mut state = self.state.borrow_mut();
        if state.broken || state.closing {
            return Moved {
                outcome: Sent::Closed,
                was_cut: false,
            };
        }
        let room = self.buffer_bytes.saturating_sub(state.output.len());
        let count = bytes
            .len()
            .min(room)
            .min(1 + rng.below(self.chunk_bytes as u64) as usize);
        state.output.extend_from_slice(&bytes[..count]);
        if state.output.len() == count || count == room {
            self.work.ring();
        }
        let was_cut = count < bytes.len();
        if was_cut && count < room {
            self.queue(&mut state, Readiness::Writable);
        } else if was_cut {
            state.wants_writable = true;
        }
        Moved {
            outcome: Sent::Bytes(count),
            was_cut,
        }
    }

    /// The shard is done with it. What was sent still goes out.
    pub(crate) fn close(&self) {
        let mut state = self.state.borrow_mut();
        state.closing = true;
        state.input.clear();
        self.room.ring();
        self.work.ring();
    }

    /// The shard sends nothing more, and goes on reading.
    pub(crate) fn end_output(&self) {
        self.state.borrow_mut().is_output_ended = true;
        self.work.ring();
    }

    /// The shard has left it to another task.
    pub(crate) fn detach(&self) {
        self.state.borrow_mut().is_detached = true;
    }

    /// It belongs to another shard from now on, whose poller reports it if there is something to read.
    pub(super) fn move_to(self: &Rc<Self>, inbox: Rc<Inbox>, slot: Slot) {
        let (former, _) = self.home.replace((inbox, slot));
        (former.ready.borrow_mut()).retain(|(other, _)| !Rc::ptr_eq(other, self));
        let mut state = self.state.borrow_mut();
        (
            state.readable_queued,
            state.writable_queued,
            state.wants_writable,
        ) = (false, false, false);
        if !state.input.is_empty() || state.input_ended {
            self.queue(&mut state, Readiness::Readable);
        }
    }

    /// Ends it, as a router does that forgets it: what is under way is lost, and both sides are told.
    pub(crate) fn sever(self: &Rc<Self>) {
        let mut state = self.state.borrow_mut();
        state.severed = true;
        state.input.clear();
        state.output.clear();
        (state.input_ended, state.broken) = (true, true);
        self.room.ring();
        self.work.ring();
        self.queue(&mut state, Readiness::Readable);
        self.queue(&mut state, Readiness::Writable);
    }

    fn queue(self: &Rc<Self>, state: &mut State, readiness: Readiness) {
        if state.is_detached {
            return self.news.ring();
        }
        let queued = match readiness {
            Readiness::Readable => &mut state.readable_queued,
            Readiness::Writable => &mut state.writable_queued,
        };
        if std::mem::replace(queued, true) {
            return;
        }
        let entry = (Rc::clone(self), readiness);
        let (inbox, _) = &*self.home.borrow();
        inbox.ready.borrow_mut().push_back(entry);
        inbox.bell.ring();
    }

    /// Waits until there is room for input.
    async fn has_room(&self) -> usize {
        loop {
            let room = {
                let state = self.state.borrow();
                if state.closing || state.severed {
                    return self.buffer_bytes;
                }
                self.buffer_bytes.saturating_sub(state.input.len())
            };
            if room > 0 {
                return room;
            }
            self.room.rung().await;
        }
    }

    fn arrived(self: &Rc<Self>, bytes: &[u8]) {
        let mut state = self.state.borrow_mut();
        if !state.closing && !state.severed {
            state.input.extend_from_slice(bytes);
            self.queue(&mut state, Readiness::Readable);
        }
    }

    fn ended(self: &Rc<Self>) {
        let mut state = self.state.borrow_mut();
        state.input_ended = true;
        self.queue(&mut state, Readiness::Readable);
    }

    fn broke(self: &Rc<Self>) {
        let mut state = self.state.borrow_mut();
        state.broken = true;
        state.output.clear();
        self.queue(&mut state, Readiness::Writable);
    }

    /// Waits for output and moves some of it to `piece`; false once the connection is closing and everything is out.
    async fn next_output(self: &Rc<Self>, piece: &mut Vec<u8>, rng: &mut Rng) -> bool {
        loop {
            {
                let mut state = self.state.borrow_mut();
                if !state.output.is_empty() {
                    self.take_output(&mut state, piece, rng);
                    return true;
                }
                if state.closing || state.is_output_ended || state.severed {
                    return false;
                }
            }
            self.work.rung().await;
            // What is written within a step leaves at its end anyway: together, as a kernel would send it, unless room is needed.
            if self.state.borrow().output.len() < self.buffer_bytes {
                let _ = timeout(rest_of_step(), self.work.rung()).await;
            }
        }
    }

    /// Sends one piece, which turmoil takes as a whole or not at all. A writer that waits for room is not woken when its peer
    /// resets the connection, as a kernel would wake it: so it gives up some time after the peer's end.
    async fn send_piece(&self, half: &mut OwnedWriteHalf, piece: &[u8]) -> io::Result<()> {
        loop {
            if let Ok(sent) = timeout(LINGER, half.write_all(piece)).await {
                return sent;
            }
            if self.state.borrow().input_ended {
                return Err(io::Error::from(io::ErrorKind::BrokenPipe));
            }
        }
    }

    fn take_output(self: &Rc<Self>, state: &mut State, piece: &mut Vec<u8>, rng: &mut Rng) {
        let count = segment_bytes(state.output.len(), rng);
        state.output[..count].clone_into(piece);
        consume(&mut state.output, count);
        if std::mem::take(&mut state.wants_writable) {
            self.queue(state, Readiness::Writable);
        }
    }
}

/// How many of `waiting` bytes, at least one, go into the next segment. Each segment has a latency of its own, and a cut link loses
/// those behind it: so a message may arrive up to any of its bytes.
pub(crate) fn segment_bytes(waiting: usize, rng: &mut Rng) -> usize {
    let most = waiting.min(SEGMENT_BYTES);
    if rng.below(CUT_ONE_IN) == 0 {
        1 + rng.below(most as u64) as usize
    } else {
        most
    }
}

/// Takes bytes off the front. A buffer that is emptied, as most are, keeps its room.
fn consume(buffer: &mut BytesMut, count: usize) {
    if count == buffer.len() {
        buffer.clear();
    } else {
        buffer.advance(count);
    }
}

/// Waits for as long as a segment is lost and sent again. All that is behind it waits, too; other connections overtake it.
async fn retransmit(process: &Process, rng: &mut Rng) {
    let mut after = RETRANSMIT_AFTER;
    while rng.below(1000) < process.hooks.loss_permille.get() {
        process.marks.meet(Mark::SegmentLost);
        sleep(after).await;
        after *= 2;
    }
}

/// Receives for a connection. `gray` is given if it leads to another server, so that its bandwidth may be limited.
async fn read(connection: Rc<Connection>, mut half: OwnedReadHalf, gray: Option<Rc<Gray>>) {
    let mut buffer = [0; READ_BYTES];
    loop {
        let room = connection.has_room().await;
        let most = room.min(READ_BYTES);
        match half.read(&mut buffer[..most]).await {
            Ok(0) => return connection.ended(),
            Err(_) => {
                connection.broke();
                return connection.ended();
            }
            Ok(count) => {
                if let Some(rate) = gray.as_ref().and_then(|gray| gray.bandwidth.get()) {
                    sleep(Duration::from_millis((count as u64 * 1000).div_ceil(rate))).await;
                }
                connection.arrived(&buffer[..count]);
            }
        }
    }
}

async fn write(
    process: Rc<Process>,
    connection: Rc<Connection>,
    mut half: OwnedWriteHalf,
    mut rng: Rng,
    reader: Task,
) {
    let mut piece = Vec::new();
    while connection.next_output(&mut piece, &mut rng).await {
        retransmit(&process, &mut rng).await;
        if connection.send_piece(&mut half, &piece).await.is_err() {
            connection.broke();
            break;
        }
    }
    // An error here means that the peer is gone already: nothing is left to say to it.
    let _ = half.shutdown().await;
    sleep(LINGER).await;
    if connection.state.borrow().closing {
        reader.abort();
    }
}
