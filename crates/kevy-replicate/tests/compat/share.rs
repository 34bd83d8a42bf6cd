//! A randomized test of three replica shards that each filter their keys from one stream. Readers never see half of an
//! entry, and the replica eventually has all data.

use bytes::{Bytes, BytesMut};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entries, Entry, key_of_effect, push_effects};
use kevy_proto::replication::{Epoch, History, HistoryId};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::rng::Rng;
use kevy_proto::slot::SlotMap;
use kevy_proto::time::Instant;
use kevy_replicate::{
    LinkId, Position, Share, Sink, SinkConfig, SinkEffect, Source, SourceConfig, SourceEvent,
    Together,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const SHARDS: u16 = 3;
const KEYS: u64 = 12;
const BACKLOG_BYTES: usize = 1500;

type State = BTreeMap<Vec<u8>, Vec<u8>>;

struct Shard {
    sink: Sink,
    state: State,
    /// The position and data that survive a restart.
    persisted: (Option<Position>, State),
    loading: Option<BytesMut>,
    /// The connection's ids on the replica's side and on the primary's.
    link: Option<(LinkId, LinkId)>,
}

struct World {
    now: Instant,
    rng: Rng,
    source: Source,
    /// The primary's keys and values.
    state: State,
    /// For each entry, the shards whose keys it changes.
    owners: Vec<BTreeSet<usize>>,
    shards: Vec<Shard>,
    together: Together,
    links: u64,
    releases: usize,
    snapshots: usize,
    continued: usize,
}

fn encode<'a>(requests: impl Iterator<Item = Vec<&'a [u8]>>) -> Bytes {
    let requests: Vec<_> = requests.map(RequestBuffer::from_slices).collect();
    let mut out = BytesMut::new();
    push_effects(&mut out, requests.iter().map(RequestBuffer::args));
    out.freeze()
}

fn carry_out(state: &mut State, payload: &[u8], share: Option<Share>) {
    for entry in Entries::of(payload) {
        let Ok(Entry::Effects(requests)) = entry else {
            panic!("{entry:?}");
        };
        let own = share.map(|share| share.own(&requests));
        let requests = own.as_ref().map_or(requests, |own| own.requests());
        requests.for_each(|args| match key_of_effect(args) {
            Some(key) => drop(state.insert(key.to_vec(), args.at(2).to_vec())),
            None => state.clear(),
        });
    }
}

fn share(shard: usize) -> Share {
    Share {
        shard: ShardId(shard as u16),
        shards: SHARDS,
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::from_seed(seed);
        let now = Instant::from_nanos(1);
        let config = SourceConfig {
            backlog_bytes: BACKLOG_BYTES,
            ..SourceConfig::new(ShardId(0), 1)
        };
        let mut source = Source::new(config, History::unknown(), 0);
        source.lead(HistoryId(7), Epoch(0));
        let persisted = (Some(Position::empty()), State::new());
        let shards = (0..usize::from(SHARDS)).map(|index| Shard {
            sink: sink(index, persisted.0.clone(), rng.next_u64(), now),
            state: State::new(),
            persisted: persisted.clone(),
            loading: None,
            link: None,
        });
        Self {
            now,
            shards: shards.collect(),
            rng,
            source,
            state: State::new(),
            owners: Vec::new(),
            together: Together::new(SHARDS),
            links: 0,
            releases: 0,
            snapshots: 0,
            continued: 0,
        }
    }

    fn append(&mut self) {
        let number = self.owners.len() as u64 + 1;
        let value = number.to_string().into_bytes();
        let is_flush = self.rng.below(40) == 0;
        let count = 1 + self.rng.below(3);
        let keys: BTreeSet<Vec<u8>> = (0..count)
            .map(|_| format!("k{}", self.rng.below(KEYS)).into_bytes())
            .collect();
        let map = SlotMap::new(SHARDS);
        let owners = if is_flush {
            (0..usize::from(SHARDS)).collect()
        } else {
            keys.iter()
                .map(|key| map.owner_of_key(key).index())
                .collect()
        };
        let payload = if is_flush {
            encode([vec![&b"FLUSHALL"[..]]].into_iter())
        } else {
            encode(keys.iter().map(|key| vec![&b"SET"[..], key, &value]))
        };
        carry_out(&mut self.state, &payload, None);
        self.owners.push(owners);
        self.source.append(payload);
        self.take_events();
    }

    fn take_events(&mut self) {
        while let Some(event) = self.source.poll_event() {
            match event {
                SourceEvent::Close { link, .. } => self.close(|(_, theirs)| theirs == link),
                SourceEvent::Attached { continues, .. } => self.continued += usize::from(continues),
                SourceEvent::Forked { .. }
                | SourceEvent::FellOut { .. }
                | SourceEvent::SnapshotOutrun { .. }
                | SourceEvent::Acknowledged
                | SourceEvent::Detached { .. } => {}
            }
        }
    }

    fn close(&mut self, is_meant: impl Fn((LinkId, LinkId)) -> bool) {
        let mut closed = Vec::new();
        for shard in &mut self.shards {
            if let Some(link) = shard.link.take_if(|link| is_meant(*link)) {
                shard.sink.handle_closed(link.0, self.now);
                closed.push(link.1);
            }
        }
        for link in closed {
            self.source.handle_closed(link, self.now);
        }
        self.take_events();
    }

    /// Transfers up to `bytes` to a shard, and its pending output to the primary.
    fn carry(&mut self, index: usize, bytes: usize) {
        self.drive(index);
        let shard = &mut self.shards[index];
        let Some((ours, theirs)) = shard.link else {
            return;
        };
        while let Some(bytes) = shard.sink.poll_transmit() {
            self.source.handle_bytes(theirs, &bytes, self.now);
        }
        if shard.sink.wants_bytes()
            && let Some(bytes) = self.source.poll_transmit(theirs, bytes)
        {
            shard.sink.handle_bytes(ours, &bytes, self.now);
        }
        self.take_events();
        self.send_snapshots();
        self.drive(index);
    }

    fn send_snapshots(&mut self) {
        let wants: Vec<LinkId> = self.source.wants_snapshot().collect();
        for link in wants {
            let set = |(key, value)| vec![&b"SET"[..], key, value];
            let pairs = self.state.iter().map(|(k, v)| (&k[..], &v[..]));
            let state = encode(pairs.map(set));
            self.source
                .snapshot_begin(link, self.source.last_offset())
                .expect("as it was before");
            self.source
                .snapshot_chunk(link, state)
                .expect("as it was before");
            self.source.snapshot_end(link).expect("as it was before");
            self.snapshots += 1;
        }
    }

    /// Carries out the effects of a shard's sink.
    fn drive(&mut self, index: usize) {
        let id = ShardId(index as u16);
        while let Some(effect) = self.shards[index].sink.poll_effect() {
            let shard = &mut self.shards[index];
            match effect {
                SinkEffect::Connect(link) => {
                    self.links += 1;
                    let theirs = LinkId(self.links);
                    shard.link = Some((link, theirs));
                    shard.sink.handle_connected(link, self.now);
                    self.source.handle_open(theirs, "127.0.0.1:9", self.now);
                }
                SinkEffect::Disconnect(link) => self.close(|(ours, _)| ours == link),
                SinkEffect::Attached { full, .. } => {
                    let position = shard.sink.position().cloned();
                    if let Some(position) = position.filter(|_| !full) {
                        self.together.handle_position(id, &position);
                    }
                }
                SinkEffect::Apply(entry) => {
                    carry_out(&mut shard.state, &entry.payload, None);
                    shard.sink.applied(entry.offset);
                    if let Some(position) = shard.sink.position()
                        && self.together.awaits(id)
                    {
                        self.together.handle_position(id, position);
                    }
                }
                SinkEffect::Part(notice) => self.together.handle_part(id, &notice),
                SinkEffect::PartsForgotten => self.together.handle_forgotten(id),
                SinkEffect::Full => self.together.handle_full(id),
                SinkEffect::SnapshotBegin { .. } => shard.loading = Some(BytesMut::new()),
                SinkEffect::SnapshotChunk(chunk) => {
                    shard
                        .loading
                        .as_mut()
                        .expect("as it was before")
                        .extend_from_slice(&chunk);
                }
                SinkEffect::SnapshotEnd(position) => {
                    shard.state.clear();
                    let loaded = shard.loading.take().expect("as it was before");
                    carry_out(&mut shard.state, &loaded, Some(share(index)));
                    shard.sink.installed(self.now);
                    let tip = position.history.tip().map(|tip| tip.id);
                    let contained = share(index).contained(&position);
                    self.together.handle_contained(id, &contained, tip);
                    self.together.handle_position(id, &position);
                    self.ask_awaited();
                }
                SinkEffect::SnapshotAbort => shard.loading = None,
                SinkEffect::PartVoid(_) => panic!("nothing is void"),
                SinkEffect::Report(_) => {}
            }
        }
    }

    /// Checks whether the shards that must catch up with a snapshot have done so.
    fn ask_awaited(&mut self) {
        for (index, shard) in self.shards.iter().enumerate() {
            let id = ShardId(index as u16);
            if let Some(position) = shard.sink.position()
                && self.together.awaits(id)
            {
                self.together.handle_position(id, position);
            }
        }
    }

    /// Applies the entries that all affected shards have received.
    fn release(&mut self) {
        while let Some(release) = self.together.poll_release() {
            self.releases += 1;
            let mut keepers = Vec::new();
            for (shard, generation, up_to) in &release.shards {
                let sink = &mut self.shards[shard.index()].sink;
                keepers.extend(sink.promise(*generation, *up_to).then_some(*shard));
            }
            if keepers.len() == release.shards.len() {
                for (shard, _, up_to) in &release.shards {
                    self.shards[shard.index()].sink.release(*up_to);
                    self.together.handle_released(*shard, &release);
                }
            } else {
                for shard in self.together.call_off(&release, &keepers) {
                    self.shards[shard.index()].sink.start_over(self.now);
                }
            }
            (0..self.shards.len()).for_each(|index| self.drive(index));
        }
    }

    fn is_shown(&self) -> bool {
        let is_whole = |shard: &Shard| shard.loading.is_none() && shard.sink.position().is_some();
        self.together.is_whole() && self.shards.iter().all(is_whole)
    }

    /// Asserts that each entry is applied on all of its shards or on none.
    fn check(&self) {
        let offset = |shard: &usize| {
            self.shards[*shard]
                .sink
                .position()
                .expect("as it was before")
                .offset
        };
        for (number, owners) in self.owners.iter().enumerate() {
            let entry = number as u64 + 1;
            let have = owners.iter().filter(|shard| offset(shard) >= entry).count();
            assert!(have == 0 || have == owners.len(), "half of entry {entry}");
        }
    }

    fn step(&mut self) {
        let index = self.rng.below(u64::from(SHARDS)) as usize;
        match self.rng.below(100) {
            0..40 => self.append(),
            40..85 => {
                let bytes = 1 + self.rng.below(400) as usize;
                self.carry(index, bytes);
            }
            85..95 => self.release(),
            95 | 96 => {
                let link = self.shards[index].link;
                self.close(|other| Some(other) == link);
            }
            97 => self.restart(),
            _ => self.pass(),
        }
        if self.is_shown() {
            self.check();
            if self.rng.below(10) == 0 {
                for shard in &mut self.shards {
                    shard.persisted = (shard.sink.position().cloned(), shard.state.clone());
                }
            }
        }
    }

    fn pass(&mut self) {
        self.now = self.now + Duration::from_millis(self.rng.below(1500));
        self.source.handle_timeout(self.now);
        for shard in &mut self.shards {
            shard.sink.handle_timeout(self.now);
        }
        self.take_events();
        (0..self.shards.len()).for_each(|index| self.drive(index));
    }

    /// Restarts the replica from its persisted state.
    fn restart(&mut self) {
        self.close(|_| true);
        self.together = Together::new(SHARDS);
        for (index, shard) in self.shards.iter_mut().enumerate() {
            let (position, state) = shard.persisted.clone();
            shard.sink = sink(index, position, self.rng.next_u64(), self.now);
            (shard.state, shard.loading) = (state, None);
        }
    }

    fn is_settled(&self) -> bool {
        let last = self.source.last_offset();
        let has_all = |shard: &Shard| shard.sink.position().is_some_and(|p| p.offset == last);
        self.is_shown() && self.shards.iter().all(has_all)
    }
}

fn sink(index: usize, position: Option<Position>, seed: u64, now: Instant) -> Sink {
    let config = SinkConfig {
        share: Some(share(index)),
        held_bytes: 600,
        ..SinkConfig::new(&format!("r-{index}"), Some((ShardId(0), 1)))
    };
    Sink::new(config, position, Rng::from_seed(seed), now)
}

#[test]
fn a_replica_with_several_shards_applies_each_entry_atomically_and_converges_with_its_primary() {
    let (mut releases, mut snapshots, mut continued) = (0, 0, 0);
    for seed in 0..300 {
        let mut world = World::new(seed);
        for _ in 0..600 {
            world.step();
        }
        let mut rounds = 0;
        while !world.is_settled() {
            world.pass();
            for index in (0..usize::from(SHARDS)).cycle().take(60) {
                world.carry(index, 400);
                world.release();
            }
            rounds += 1;
            assert!(rounds < 100, "seed {seed} does not come to an end");
        }
        world.check();
        let mut all = State::new();
        for shard in &world.shards {
            all.extend(shard.state.clone());
        }
        assert_eq!(all, world.state, "seed {seed}");
        releases += world.releases;
        snapshots += world.snapshots;
        continued += world.continued;
    }
    // The test proves little unless each of these cases occurred often.
    assert!(releases > 3000 && snapshots > 300 && continued > 300);
}
