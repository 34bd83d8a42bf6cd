//! The primary's side of Redis's replication protocol: one stream of commands for all replicas, which is kept as long as one of them
//! may need it.
//!
//! ```text
//! PSYNC -> sending the dump -> waiting for the first ACK -> streaming <-> away
//! ```

mod hello;
mod lags;
mod report;

pub use hello::ReplicaHello;
pub use lags::Lags;
pub use report::ReplicaReport;

use super::segment::{Segment, transaction};
use super::{TIMEOUT, request};
use bytes::{Buf, Bytes, BytesMut};
use kevy_proto::number::parse_i64;
use kevy_proto::resp::{Decoded, Decoder};
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How many replicas may be connected.
pub const MOST_REPLICAS: usize = 32;
/// Redis's default `repl-ping-replica-period`.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// After this long without writes, `REPLCONF GETACK` asks the replicas for their offsets. Unasked, they report only once a
/// second.
const QUIET: Duration = Duration::from_millis(20);
/// The longest request of a replica.
const REQUEST_BYTES: usize = 1024;
/// The prefix of every replication ID that kevy issues. The next digit records whether the replica supports hash field expiry.
const ID_PREFIX: &str = "6b657679";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Dumping,
    /// The RDB dump is sent, and the replica is loading it. No commands are sent until its first `ACK`, because bytes right after
    /// the dump would make it miss the EOF marker.
    Loading,
    Streaming,
    Away,
}

#[derive(Debug)]
struct Replica {
    connection: u64,
    address: (String, u16),
    state: State,
    sent: u64,
    acknowledged: u64,
    heard_at: Instant,
    modules: u32,
    knows_field_deadlines: bool,
}

/// For each set of Redis modules (a bit mask) whose commands are in the stream: the offset after the last such command. A replica without
/// those modules cannot apply the stream before it.
#[derive(Debug, Default)]
struct ModuleEnds(BTreeMap<u32, u64>);

impl ModuleEnds {
    /// Whether a replica with these modules can apply the stream from `offset` on.
    fn suffice(&self, modules: u32, offset: u64) -> bool {
        self.0
            .iter()
            .all(|(needed, end)| needed & !modules == 0 || *end <= offset)
    }
}

/// The command stream for Redis replicas, and their state. The stream grows by one transaction per *cut*, a point in
/// the write order that is consistent across all stores.
#[derive(Debug)]
pub struct Feed {
    /// The random digits of the replication ID.
    random: String,
    /// The retained stream in chunks, each with the offset of its first byte.
    chunks: VecDeque<(u64, Bytes)>,
    end: u64,
    /// The stream offset after the last write.
    writes_end: u64,
    /// The stream offset after the last write that changed a hash field's deadline. A replica without hash field expiry can only
    /// be served from here on.
    field_deadlines_end: u64,
    module_ends: ModuleEnds,
    /// For each store: its batches of commands that still wait for the matching batches of other stores.
    segments: Vec<VecDeque<Segment>>,
    /// For each transaction that is still being assembled: the pub/sub messages to send after it.
    cuts: VecDeque<BytesMut>,
    published: BytesMut,
    replicas: Vec<Replica>,
    appended_at: Instant,
    owes_question: bool,
}

impl Feed {
    /// An empty stream of the given number of stores.
    pub fn new(stores: u16, rng: &mut Rng, now: Instant) -> Self {
        Self {
            random: format!("{:016x}{:015x}", rng.next_u64(), rng.next_u64() >> 4),
            chunks: VecDeque::new(),
            end: 0,
            writes_end: 0,
            field_deadlines_end: 0,
            module_ends: ModuleEnds::default(),
            segments: (0..stores).map(|_| VecDeque::new()).collect(),
            cuts: VecDeque::new(),
            published: BytesMut::new(),
            replicas: Vec::new(),
            appended_at: now,
            owes_question: false,
        }
    }

    /// The replication ID. It encodes whether the replica supports hash field expiry.
    pub fn id(&self, has_field_deadlines: bool) -> String {
        format!(
            "{ID_PREFIX}{}{}",
            u8::from(has_field_deadlines),
            self.random
        )
    }

    /// The range of stream offsets that is still buffered.
    pub fn kept(&self) -> std::ops::Range<u64> {
        self.chunks.front().map_or(self.end, |(start, _)| *start)..self.end
    }

    /// Queues a `PUBLISH` or `SPUBLISH` to follow the next transaction. Returns the total size of the queued messages.
    pub fn publish(&mut self, words: &[&[u8]]) -> usize {
        self.published.extend_from_slice(&request(words));
        self.published.len()
    }

    /// Starts to assemble a transaction. Every store must then [add](Self::add_segment) its writes up to the same point
    /// in the write order.
    pub fn begin_cut(&mut self) {
        self.cuts.push_back(std::mem::take(&mut self.published));
    }

    /// Adds one store's writes to its next transaction. Returns whether that completed the transaction, and the stream has grown.
    ///
    /// # Errors
    /// If the stores disagree about commands that they ran together, such as `FLUSHDB`. The stream must then end.
    ///
    /// # Panics
    /// If no cut has begun.
    pub fn add_segment(
        &mut self,
        store: usize,
        mut segment: Segment,
        now: Instant,
    ) -> Result<bool, &'static str> {
        segment.end_run();
        self.segments[store].push_back(segment);
        if self.segments.iter().any(VecDeque::is_empty) {
            return Ok(false);
        }
        let segments: Vec<_> = self
            .segments
            .iter_mut()
            .filter_map(VecDeque::pop_front)
            .collect();
        let published = self
            .cuts
            .pop_front()
            .expect("a cut begins before its segments come");
        let bytes = transaction(&segments, &published)
            .ok_or("the shards disagree about a command on whole databases")?;
        if bytes.is_empty() {
            return Ok(false);
        }
        self.append(bytes.into(), now);
        (self.writes_end, self.owes_question) = (self.end, true);
        for segment in segments.iter().filter(|segment| segment.modules() != 0) {
            self.module_ends.0.insert(segment.modules(), self.end);
        }
        if segments.iter().any(Segment::has_field_deadlines) {
            self.field_deadlines_end = self.end;
        }
        Ok(true)
    }

    fn append(&mut self, bytes: Bytes, now: Instant) {
        let start = self.end;
        (self.end, self.appended_at) = (start + bytes.len() as u64, now);
        self.chunks.push_back((start, bytes));
    }

    /// Whether another replica may connect.
    pub fn has_room(&self) -> bool {
        self.connected().count() < MOST_REPLICAS
    }

    /// Accepts a partial resync if possible, and returns the `+CONTINUE` reply.
    pub fn continue_for(&mut self, replica_hello: &ReplicaHello, now: Instant) -> Option<String> {
        let id = [false, true]
            .map(|has| self.id(has))
            .into_iter()
            .find(|id| id.as_bytes() == replica_hello.id)?;
        let knows = replica_hello.knows_field_deadlines == Some(true);
        let is_kept = |offset: &u64| (self.kept().start..=self.end).contains(offset);
        let offset = replica_hello.offset.filter(is_kept);
        let offset =
            offset.filter(|offset| self.module_ends.suffice(replica_hello.modules, *offset));
        let offset = offset.filter(|offset| knows || *offset >= self.field_deadlines_end)?;
        self.add(replica_hello, (State::Streaming, offset), knows, now);
        Some(format!("+CONTINUE {id}\r\n"))
    }

    /// Starts a full sync of a replica at the current end of the stream. Returns the reply to its `PSYNC`.
    ///
    /// # Panics
    /// If a cut is unfinished.
    pub fn begin_dump(
        &mut self,
        replica_hello: &ReplicaHello,
        has_field_deadlines: bool,
        now: Instant,
    ) -> String {
        assert!(self.cuts.is_empty(), "a dump begins at a cut");
        let knows = has_field_deadlines || replica_hello.knows_field_deadlines == Some(true);
        self.add(replica_hello, (State::Dumping, self.end), knows, now);
        format!("+FULLRESYNC {} {}\r\n", self.id(knows), self.end)
    }

    fn add(
        &mut self,
        replica_hello: &ReplicaHello,
        (state, offset): (State, u64),
        knows_field_deadlines: bool,
        now: Instant,
    ) {
        let is_full = self.replicas.len() >= 2 * MOST_REPLICAS;
        self.replicas.retain(|replica| {
            replica.state != State::Away || replica.address != replica_hello.address && !is_full
        });
        self.replicas.push(Replica {
            connection: replica_hello.connection,
            address: replica_hello.address.clone(),
            state,
            sent: offset,
            acknowledged: offset,
            heard_at: now,
            modules: replica_hello.modules,
            knows_field_deadlines,
        });
    }

    fn replica(&mut self, connection: u64) -> Option<&mut Replica> {
        self.replicas
            .iter_mut()
            .find(|replica| replica.connection == connection)
    }

    /// Records that the last byte of a replica's dump has been queued for sending.
    pub fn end_dump(&mut self, connection: u64, now: Instant) {
        if let Some(replica) = self
            .replica(connection)
            .filter(|replica| replica.state == State::Dumping)
        {
            (replica.state, replica.heard_at) = (State::Loading, now);
        }
    }

    /// Consumes the complete requests in a replica's input.
    ///
    /// # Errors
    /// If the input is malformed. The connection must then be closed.
    pub fn handle_input(
        &mut self,
        connection: u64,
        input: &mut BytesMut,
        now: Instant,
    ) -> Result<(), &'static str> {
        const MALFORMED: &str = "it sends something else than acknowledgements";
        let Some(replica) = self.replica(connection) else {
            return Ok(());
        };
        loop {
            let mut decoder = Decoder::new();
            let consumed = match decoder.decode(input).map_err(|_| MALFORMED)? {
                Decoded::Incomplete if input.len() > REQUEST_BYTES => return Err(MALFORMED),
                Decoded::Incomplete => return Ok(()),
                Decoded::Nothing { consumed } => consumed,
                Decoded::Request { consumed } => {
                    let args = decoder.args(input);
                    let is = |at, word: &[u8]| {
                        args.get(at)
                            .is_some_and(|argument| argument.eq_ignore_ascii_case(word))
                    };
                    if is(0, b"REPLCONF") && is(1, b"ACK") {
                        replica.acknowledge(args.get(2).and_then(parse_i64).ok_or(MALFORMED)?);
                    }
                    consumed
                }
            };
            replica.heard_at = now;
            input.advance(consumed);
        }
    }

    /// The next bytes to send to a replica, which may be empty.
    ///
    /// # Errors
    /// If the replica has timed out, lags too far or cannot apply the stream. The connection must then be closed.
    pub fn poll_transmit(
        &mut self,
        connection: u64,
        most_bytes: usize,
        now: Instant,
    ) -> Result<Bytes, &'static str> {
        let replica = self
            .replicas
            .iter_mut()
            .find(|replica| replica.connection == connection);
        let replica = replica.ok_or(
            "it has fallen too far behind. Raise the class replica of client-output-buffer-limit",
        )?;
        if !replica.knows_field_deadlines && replica.sent < self.field_deadlines_end {
            // Disconnect a replica that may not know hash field expiry. It would reject the whole transaction, and silently continue
            // without it.
            return Err("fields of hashes have got deadlines, which it may not know");
        } else if !self.module_ends.suffice(replica.modules, replica.sent) {
            return Err("a write needs a module, such as JSON or Bloom, which it may not have");
        } else if replica.state != State::Dumping && replica.heard_at + TIMEOUT <= now {
            return Err("it has been silent for a minute");
        } else if replica.state != State::Streaming || replica.sent == self.end {
            return Ok(Bytes::new());
        }
        let (start, chunk) = &self.chunks[self
            .chunks
            .partition_point(|(start, _)| *start <= replica.sent)
            - 1];
        let from = (replica.sent - start) as usize;
        let bytes = chunk.slice(from..chunk.len().min(from.saturating_add(most_bytes)));
        replica.sent += bytes.len() as u64;
        Ok(bytes)
    }

    /// Whether [`Self::poll_transmit`] has bytes.
    pub fn has_output(&self, connection: u64) -> bool {
        let lacks =
            |replica: &Replica| replica.state == State::Streaming && replica.sent < self.end;
        self.replicas
            .iter()
            .any(|replica| replica.connection == connection && lacks(replica))
    }

    /// Whether a replica has loaded its dump, or needed none.
    pub fn is_streaming(&self, connection: u64) -> bool {
        let is_it = |replica: &Replica| {
            replica.connection == connection && replica.state == State::Streaming
        };
        self.replicas.iter().any(is_it)
    }

    /// A replica's connection has ended.
    pub fn handle_closed(&mut self, connection: u64, now: Instant) {
        self.replicas
            .retain(|replica| replica.connection != connection || replica.state != State::Dumping);
        if let Some(replica) = self.replica(connection) {
            (replica.state, replica.heard_at) = (State::Away, now);
        }
    }

    /// Appends a due `PING` or `GETACK`, drops replicas that lag too far, and trims the buffer. Returns whether the stream has grown.
    pub fn handle_time(&mut self, lags: Lags, now: Instant) -> bool {
        let is_due = self.deadline().is_some_and(|at| at <= now);
        if is_due {
            let words: &[&[u8]] = if std::mem::take(&mut self.owes_question) {
                &[b"REPLCONF", b"GETACK", b"*"]
            } else {
                &[b"PING"]
            };
            self.append(request(words), now);
        }
        self.replicas.retain(|replica| match replica.state {
            State::Away => {
                self.end - replica.sent <= lags.away && now < replica.heard_at + lags.away_for
            }
            State::Dumping | State::Loading | State::Streaming => {
                self.end - replica.sent <= lags.connected
                    || lag_without_oversized(&self.chunks, replica.sent, lags.connected)
                        <= lags.connected
            }
        });
        // Sent bytes are kept until they are acknowledged, since a disconnect may lose them. The amount is capped for a
        // replica that never acknowledges.
        let needed = self
            .replicas
            .iter()
            .map(|replica| {
                replica
                    .acknowledged
                    .max(replica.sent.saturating_sub(lags.away))
            })
            .min();
        let is_needless = |(start, chunk): &mut (u64, Bytes)| {
            needed.is_none_or(|needed| *start + chunk.len() as u64 <= needed)
        };
        while self.chunks.pop_front_if(is_needless).is_some() {}
        is_due
    }

    /// When [`Self::handle_time`] must next send a `PING` or `GETACK`.
    pub fn deadline(&self) -> Option<Instant> {
        let pause = if self.owes_question {
            QUIET
        } else {
            PING_INTERVAL
        };
        self.connected().next().map(|_| self.appended_at + pause)
    }

    /// Whether no replica is connected or could resume this stream.
    pub fn is_unused(&self) -> bool {
        self.replicas.is_empty()
    }

    fn connected(&self) -> impl Iterator<Item = &Replica> {
        self.replicas
            .iter()
            .filter(|replica| replica.state != State::Away)
    }

    /// Reports on the connected replicas. `has_news` means that some writes are not in the stream yet.
    pub fn reports(&self, has_news: bool, now: Instant) -> Vec<ReplicaReport> {
        let waiting = u64::from(has_news || !self.cuts.is_empty());
        let report = |replica: &Replica| ReplicaReport {
            connection: replica.connection,
            address: replica.address.clone(),
            state: if replica.state == State::Streaming {
                "online"
            } else {
                "send_bulk"
            },
            offset: replica.acknowledged,
            lag_bytes: self.writes_end.saturating_sub(replica.acknowledged) + waiting,
            silence: now.saturating_since(replica.heard_at),
        };
        self.connected().map(report).collect()
    }
}

/// The bytes from offset `sent` on, less the first transaction that exceeds `limit` by itself. That one is in memory anyway, and no
/// replica could take it within the limit.
fn lag_without_oversized(chunks: &VecDeque<(u64, Bytes)>, sent: u64, limit: u64) -> u64 {
    let unsent = |(start, chunk): &(u64, Bytes)| {
        (start + chunk.len() as u64).saturating_sub(sent.max(*start))
    };
    let oversized = chunks
        .iter()
        .filter(|(_, chunk)| chunk.len() as u64 > limit);
    let spared = oversized.map(unsent).find(|bytes| *bytes > 0);
    chunks.iter().map(unsent).sum::<u64>() - spared.unwrap_or(0)
}

impl Replica {
    fn acknowledge(&mut self, offset: i64) {
        if matches!(self.state, State::Loading | State::Streaming) {
            let offset = u64::try_from(offset)
                .unwrap_or(0)
                .clamp(self.acknowledged, self.sent);
            (self.state, self.acknowledged) = (State::Streaming, offset);
        }
    }
}

#[cfg(test)]
mod tests;
