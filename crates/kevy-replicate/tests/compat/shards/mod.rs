//! Randomized tests of a primary and a replica with one stream for each of three shards. Readers never see half of a
//! transaction, and the replica eventually has all entries.

mod steps;

use crate::world::{effects, part_of};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::{Epoch, History, HistoryId};
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use kevy_replicate::{
    LinkId, Position, Release, Sink, SinkConfig, SinkEffect, Source, SourceConfig, SourceEvent,
    Together, TransactionKey,
};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use steps::{Step, contained, settled_in, steps, transaction};

const SHARDS: u16 = 3;
const BRANCH: HistoryId = HistoryId(7);
const BACKLOG_BYTES: usize = 800;

struct Shard {
    source: Source,
    log: Vec<Bytes>,
    sink: Sink,
    state: Vec<Bytes>,
    persisted: (Option<Position>, Vec<Bytes>),
    /// The snapshot being sent. It ends only once the primary has logged its cross-shard transactions on all shards.
    pending: Option<(LinkId, BTreeSet<u64>)>,
    loading: Option<BytesMut>,
    link: Option<(LinkId, LinkId)>,
    to_replica: Vec<u8>,
}

struct Node {
    now: Instant,
    shards: Vec<Shard>,
    together: Together,
    /// Transactions that are about to be applied together, and the shards that have confirmed that they hold their parts.
    releasing: Option<(Release, Vec<ShardId>)>,
    /// The transaction parts that the primary has not logged yet.
    unlogged: Vec<Unlogged>,
    sequence: u64,
    links: u64,
    forced: usize,
    refused: usize,
    snapshots: usize,
    /// The persisted states of all shards are from the same consistent moment.
    is_whole: bool,
    has_crashed: bool,
    /// Counts the restarts in which one shard had lost its files.
    half_wiped: usize,
}

struct Unlogged {
    sequence: u64,
    settled_below: u64,
    shard: u16,
    with: Vec<u16>,
}

fn sink(shard: u16, position: Option<Position>, seed: u64, now: Instant) -> Sink {
    let config = SinkConfig {
        held_bytes: 600,
        ..SinkConfig::new("r1", Some((ShardId(shard), SHARDS)))
    };
    Sink::new(config, position, Rng::from_seed(seed), now)
}

impl Node {
    fn new() -> Self {
        let now = Instant::from_nanos(1);
        let shard = |shard| {
            let config = SourceConfig {
                backlog_bytes: BACKLOG_BYTES,
                ..SourceConfig::new(ShardId(shard), SHARDS)
            };
            let mut source = Source::new(config, History::unknown(), 0);
            source.lead(BRANCH, Epoch(1));
            Shard {
                source,
                log: Vec::new(),
                sink: sink(shard, Some(Position::empty()), u64::from(shard), now),
                state: Vec::new(),
                persisted: (Some(Position::empty()), Vec::new()),
                pending: None,
                loading: None,
                link: None,
                to_replica: Vec::new(),
            }
        };
        Self {
            now,
            shards: (0..SHARDS).map(shard).collect(),
            together: Together::new(SHARDS),
            releasing: None,
            unlogged: Vec::new(),
            sequence: 0,
            links: 0,
            forced: 0,
            refused: 0,
            snapshots: 0,
            is_whole: true,
            has_crashed: false,
            half_wiped: 0,
        }
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Append(shard, padding) => self.log(*shard, effects(1, *padding)),
            Step::Begin(with) => {
                let (sequence, settled_below) = (self.sequence, self.settled_below());
                let parts = with.iter().map(|shard| Unlogged {
                    sequence,
                    settled_below,
                    shard: *shard,
                    with: with.clone(),
                });
                self.unlogged.extend(parts);
                self.sequence += 1;
            }
            Step::Log(at) => self.log_part(*at),
            Step::Carry(shard, bytes) => self.carry(*shard, *bytes),
            Step::Release => self.release(),
            Step::Cut(shard) => self.cut(*shard),
            Step::Persist(shard) => {
                let shard = &mut self.shards[usize::from(*shard)];
                shard.persisted = (shard.sink.position().cloned(), shard.state.clone());
                self.is_whole = false;
            }
            Step::PersistAll => self.persist_whole(),
            Step::CrashReplica => self.crash(),
            Step::CrashAndWipe(shard) => self.crash_and_wipe(*shard),
            Step::Pass(millis) => self.pass(*millis),
        }
    }

    fn log(&mut self, shard: u16, entry: Bytes) {
        let shard = &mut self.shards[usize::from(shard)];
        shard.source.append(entry.clone());
        shard.log.push(entry);
    }

    /// Logs one of the pending transaction parts, chosen by `at`.
    fn log_part(&mut self, at: usize) {
        if !self.unlogged.is_empty() {
            let part = self.unlogged.remove(at % self.unlogged.len());
            let entry = part_of(part.sequence, part.settled_below, &part.with);
            self.log(part.shard, entry);
        }
    }

    /// The number below which all transactions are logged on all of their shards.
    fn settled_below(&self) -> u64 {
        let in_flight = self.unlogged.iter().map(|part| part.sequence).min();
        in_flight.unwrap_or(self.sequence)
    }

    fn carry(&mut self, shard: u16, bytes: usize) {
        self.end_snapshot(shard);
        let lane = &mut self.shards[usize::from(shard)];
        let Some((source_link, sink_link)) = lane.link else {
            return self.drain(shard);
        };
        let wants: Vec<_> = lane.source.wants_snapshot().collect();
        for link in wants {
            let offset = lane.log.len() as u64;
            let mut snapshot = BytesMut::new();
            snapshot.put_u64(settled_in(&lane.log));
            snapshot.put_u64(offset);
            for entry in &lane.log {
                snapshot.put_u32(entry.len() as u32);
                snapshot.extend_from_slice(entry);
            }
            lane.source.snapshot_begin(link, offset).expect("wanted");
            let given = lane.source.snapshot_chunk(link, snapshot.freeze());
            given.expect("begun");
            let parts = lane.log.iter().filter_map(transaction);
            lane.pending = Some((link, parts.map(|(key, _)| key.id.sequence).collect()));
        }
        while let Some(more) = lane.source.poll_transmit(source_link, 1000) {
            lane.to_replica.extend_from_slice(&more);
            if lane.to_replica.len() > bytes {
                break;
            }
        }
        if lane.sink.wants_bytes() {
            let length = bytes.min(lane.to_replica.len());
            let bytes: Vec<_> = lane.to_replica.drain(..length).collect();
            lane.sink.handle_bytes(sink_link, &bytes, self.now);
        }
        self.drain(shard);
    }

    /// Ends a pending snapshot once all of its transactions are logged. Only then are the other shards' offsets meaningful.
    fn end_snapshot(&mut self, shard: u16) {
        let ends = self.shards.iter().map(|lane| lane.log.len() as u64);
        let ends: Vec<_> = ends.collect();
        let unlogged = &self.unlogged;
        let lane = &mut self.shards[usize::from(shard)];
        let is_logged = |(_, parts): &mut (LinkId, BTreeSet<u64>)| {
            !unlogged.iter().any(|part| parts.contains(&part.sequence))
        };
        if let Some((link, _)) = lane.pending.take_if(is_logged) {
            let mut end = BytesMut::new();
            ends.iter().for_each(|offset| end.put_u64(*offset));
            // The error is ignored: after a disconnect or a backlog overflow, no replica waits for this snapshot.
            let given = lane.source.snapshot_chunk(link, end.freeze());
            let _ = given.and_then(|()| lane.source.snapshot_end(link));
        }
    }

    fn drain(&mut self, shard: u16) {
        let id = ShardId(shard);
        while let Some(effect) = self.shards[id.index()].sink.poll_effect() {
            let lane = &mut self.shards[id.index()];
            match effect {
                SinkEffect::Connect(link) => self.connect(shard, link),
                SinkEffect::Disconnect(_) => self.disconnect(shard),
                SinkEffect::Apply(entry) => {
                    assert_eq!(entry.offset, lane.state.len() as u64 + 1);
                    lane.state.push(entry.payload);
                    lane.sink.applied(entry.offset);
                }
                SinkEffect::SnapshotBegin { .. } => lane.loading = Some(BytesMut::new()),
                SinkEffect::SnapshotChunk(chunk) => {
                    let loading = lane.loading.as_mut().expect("begun");
                    loading.extend_from_slice(&chunk);
                }
                SinkEffect::SnapshotEnd(_) => self.install(shard),
                SinkEffect::SnapshotAbort => lane.loading = None,
                SinkEffect::Part(notice) => self.together.handle_part(id, &notice),
                SinkEffect::PartVoid(key) => self.together.handle_void(id, key),
                SinkEffect::PartsForgotten => self.together.handle_forgotten(id),
                SinkEffect::Full => {
                    self.forced += 1;
                    self.together.handle_full(id);
                }
                SinkEffect::Attached { .. } | SinkEffect::Report(_) => {}
            }
        }
        if let Some(position) = self.shards[id.index()].sink.position() {
            self.together.handle_position(id, position);
        }
        self.acknowledge(shard);
    }

    fn acknowledge(&mut self, shard: u16) {
        let lane = &mut self.shards[usize::from(shard)];
        while let Some(bytes) = lane.sink.poll_transmit() {
            if let Some((link, _)) = lane.link {
                lane.source.handle_bytes(link, &bytes, self.now);
            }
        }
        while let Some(event) = lane.source.poll_event() {
            if let SourceEvent::Close { reason, .. } = event {
                panic!("{reason}");
            }
        }
    }

    fn install(&mut self, shard: u16) {
        self.snapshots += 1;
        let id = ShardId(shard);
        let lane = &mut self.shards[id.index()];
        let mut bytes = lane.loading.take().expect("begun").freeze();
        let (known, count) = (bytes.get_u64(), bytes.get_u64());
        lane.state.clear();
        for _ in 0..count {
            let length = bytes.get_u32() as usize;
            lane.state.push(bytes.split_to(length));
        }
        let others = (0..SHARDS).map(|shard| (ShardId(shard), bytes.get_u64()));
        let others: Vec<_> = others.collect();
        assert!(!bytes.has_remaining());
        let contained = contained(&lane.state, known, others);
        lane.sink.installed(self.now);
        self.together.handle_contained(id, &contained, Some(BRANCH));
    }

    /// Advances the two-phase apply of transactions. The shards first confirm that they hold the parts, and on the next
    /// call all apply them or none does.
    fn release(&mut self) {
        match self.releasing.take() {
            Some((release, keepers)) => self.conclude(&release, &keepers),
            None => {
                self.releasing = self.together.poll_release().map(|release| {
                    let has = |(shard, generation, up_to): &(ShardId, u64, u64)| {
                        let sink = &mut self.shards[shard.index()].sink;
                        sink.promise(*generation, *up_to).then_some(*shard)
                    };
                    let keepers = release.shards.iter().filter_map(has).collect();
                    (release, keepers)
                });
            }
        }
        (0..SHARDS).for_each(|shard| self.drain(shard));
    }

    fn conclude(&mut self, release: &Release, keepers: &[ShardId]) {
        if keepers.len() < release.shards.len() {
            self.refused += 1;
            for shard in self.together.call_off(release, keepers) {
                self.shards[shard.index()].sink.start_over(self.now);
            }
            return;
        }
        for (shard, _, up_to) in &release.shards {
            self.shards[shard.index()].sink.release(*up_to);
            self.together.handle_released(*shard, release);
        }
    }

    fn connect(&mut self, shard: u16, link: LinkId) {
        self.disconnect(shard);
        self.links += 1;
        let lane = &mut self.shards[usize::from(shard)];
        let source_link = LinkId(self.links);
        lane.source
            .handle_open(source_link, "127.0.0.1:9", self.now);
        lane.sink.handle_connected(link, self.now);
        lane.link = Some((source_link, link));
    }

    fn disconnect(&mut self, shard: u16) {
        let lane = &mut self.shards[usize::from(shard)];
        lane.to_replica.clear();
        if let Some((link, _)) = lane.link.take() {
            lane.source.handle_closed(link, self.now);
        }
    }

    fn cut(&mut self, shard: u16) {
        let link = self.shards[usize::from(shard)].link;
        self.disconnect(shard);
        if let Some((_, link)) = link {
            let lane = &mut self.shards[usize::from(shard)];
            lane.sink.handle_closed(link, self.now);
        }
        self.drain(shard);
    }

    /// Restarts the replica from each shard's persisted state.
    fn crash(&mut self) {
        (0..SHARDS).for_each(|shard| self.disconnect(shard));
        self.together = Together::new(SHARDS);
        self.releasing = None;
        self.has_crashed = true;
        for shard in 0..SHARDS {
            let lane = &mut self.shards[usize::from(shard)];
            let (position, state) = lane.persisted.clone();
            lane.sink = sink(shard, position, self.links, self.now);
            (lane.state, lane.loading) = (state, None);
            let contained = contained(&lane.state, 0, Vec::new());
            self.together
                .handle_contained(ShardId(shard), &contained, None);
        }
    }

    /// Persists the replica's state if it is consistent.
    fn persist_whole(&mut self) {
        let is_shown = self
            .shards
            .iter()
            .all(|lane| lane.sink.position().is_some());
        if is_shown && self.together.is_whole() && self.releasing.is_none() {
            for lane in &mut self.shards {
                lane.persisted = (lane.sink.position().cloned(), lane.state.clone());
            }
            self.is_whole = true;
        }
    }

    /// Crashes the replica and wipes one shard. As on a real node, the persisted state is consistent or has no
    /// position, and lists no transaction parts.
    fn crash_and_wipe(&mut self, wiped: u16) {
        if !self.is_whole {
            return self.crash();
        }
        self.half_wiped += 1;
        self.crash();
        self.together = Together::new(SHARDS);
        let lane = &mut self.shards[usize::from(wiped)];
        lane.sink = sink(wiped, None, self.links, self.now);
        lane.state.clear();
        lane.persisted = (None, Vec::new());
        self.is_whole = false;
    }

    fn pass(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
        for shard in 0..SHARDS {
            let lane = &mut self.shards[usize::from(shard)];
            lane.source.handle_timeout(self.now);
            lane.sink.handle_timeout(self.now);
            self.drain(shard);
        }
    }

    /// Asserts that each shard holds a prefix of its log, and that readers see no partial transaction.
    fn check(&self) {
        for lane in &self.shards {
            assert_eq!(lane.state[..], lane.log[..lane.state.len()]);
        }
        let is_known = self
            .shards
            .iter()
            .all(|lane| lane.sink.position().is_some());
        // Only a full buffer, a snapshot of one shard or a crash can leave half a transaction, and reads are refused then.
        let is_simple = self.forced == 0 && self.snapshots == 0 && !self.has_crashed;
        let is_shown = is_known && self.together.is_whole() && self.releasing.is_none();
        if !is_simple && !is_shown {
            return;
        }
        let seen: Vec<BTreeMap<_, _>> = self.shards.iter().map(parts_of).collect();
        for (key, with) in seen.iter().flatten() {
            let whole = with
                .iter()
                .all(|shard| seen[shard.index()].contains_key(key));
            assert!(whole, "half of {key:?} is visible");
        }
    }

    /// Logs, delivers and applies everything, until the replica has converged.
    fn heal(&mut self) {
        while !self.unlogged.is_empty() {
            self.log_part(0);
        }
        for _ in 0..80 {
            self.pass(250);
            for _ in 0..10 {
                (0..SHARDS).for_each(|shard| self.carry(shard, 1 << 20));
                self.release();
                self.release();
            }
            self.check();
            let same = self.shards.iter().all(|lane| lane.state == lane.log);
            if same && self.together.is_whole() {
                return;
            }
        }
        let lengths: Vec<_> = self
            .shards
            .iter()
            .map(|s| (s.state.len(), s.log.len()))
            .collect();
        panic!("{lengths:?} {:?}", self.together);
    }
}

fn parts_of(lane: &Shard) -> BTreeMap<TransactionKey, BTreeSet<ShardId>> {
    let parts = lane.state.iter().filter_map(transaction);
    parts
        .map(|(key, with)| (key, with.into_iter().collect()))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]
    #[test]
    fn readers_never_see_half_of_a_cross_shard_transaction(steps in steps()) {
        let mut node = Node::new();
        for step in &steps {
            node.step(step);
            node.check();
        }
        node.heal();
        // A wiped shard must recover even though no new write reveals the progress of the other shards.
        for shard in 0..SHARDS {
            node.persist_whole();
            node.crash_and_wipe(shard);
            node.heal();
        }
    }
}

/// The random steps must produce full buffers, cancelled two-phase applies, and snapshots of single shards.
#[test]
fn the_random_test_reaches_full_buffers_cancelled_transactions_and_snapshots() {
    use proptest::strategy::ValueTree;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let (mut forced, mut refused, mut snapshots, mut half_wiped) = (0, 0, 0, 0);
    for _ in 0..200 {
        let mut node = Node::new();
        let steps = steps().new_tree(&mut runner).expect("steps").current();
        steps.iter().for_each(|step| node.step(step));
        forced += node.forced;
        refused += node.refused;
        snapshots += node.snapshots;
        half_wiped += node.half_wiped;
    }
    let seen = [forced, refused, snapshots, half_wiped];
    assert!(seen.iter().all(|count| *count > 5), "{seen:?}");
}
