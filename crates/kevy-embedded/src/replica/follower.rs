//! Drives a [`Sink`] for each of the primary's shards, and the [`Together`] that finds consistent cuts through their streams.

use super::Replica;
use super::apply::{Applier, empty_keyspace};
use crate::KevyResult;
use crate::core::{Core, lock, random};
use kevy_log::IncomingSnapshot;
use kevy_proto::election::MAX_SHARDS;
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Capabilities;
use kevy_proto::rng::Rng;
use kevy_proto::time::{Instant, Now};
use kevy_replicate::{
    Contained, Incoming, LinkId, Position, RateLimit, Release, Sink, SinkConfig, SinkEffect,
    SinkReport, Together,
};

pub(super) struct Follower<'a> {
    replica: &'a Replica,
    core: &'a Core,
    /// The primary's shard count. Until it is known there is only the first stream, which learns it.
    shards: Option<u16>,
    pub(super) streams: Vec<Stream>,
    together: Together,
    applier: Applier<'a>,
    /// Entries of this turn. The sinks' limits on what they hold bound it.
    batch: Vec<(ShardId, Incoming)>,
    refusals: RateLimit,
}

pub(super) struct Stream {
    pub(super) sink: Sink,
    /// The connection that the sink wants to have.
    pub(super) link: Option<LinkId>,
    snapshot: Option<IncomingSnapshot>,
    /// When the current connection, or its full sync, began.
    since: Instant,
    has_caught_up: bool,
    withholds_acks: bool,
}

impl<'a> Follower<'a> {
    pub(super) fn new(replica: &'a Replica, core: &'a Core) -> Self {
        let mut follower = Self {
            replica,
            core,
            shards: None,
            streams: Vec::new(),
            together: Together::new(1),
            applier: Applier::new(core, 1),
            batch: Vec::new(),
            refusals: RateLimit::default(),
        };
        follower.add_streams(1);
        follower
    }

    fn add_streams(&mut self, shards: u16) {
        let now = self.core.clock.monotonic();
        for index in self.streams.len() as u16..shards {
            let config = SinkConfig {
                shard: (index > 0).then_some((ShardId(index), shards)),
                ..self.replica.sink_config.clone()
            };
            // Keys that came by another shard count have no position in these streams.
            let position = self.shards.is_none().then(Position::empty);
            let mut sink = Sink::new(config, position, Rng::from_seed(random()), now);
            let mut capabilities = Capabilities::default();
            capabilities.publications = index == 0;
            capabilities.members = true;
            capabilities.group = true;
            capabilities.databases = true;
            capabilities.cuts = true;
            sink.set_capabilities(capabilities);
            self.streams.push(Stream {
                sink,
                link: None,
                snapshot: None,
                since: now,
                has_caught_up: false,
                withholds_acks: false,
            });
        }
    }

    fn adopt_shard_count(&mut self) {
        let shards = self.streams[0].sink.primary_shards().unwrap_or(1);
        let shards = shards.clamp(1, MAX_SHARDS as u16);
        if self.shards == Some(shards) {
            return;
        }
        if self.shards.is_some() {
            tracing::warn!("The primary now has {shards} shards; starting a full sync");
            self.streams.clear();
        }
        self.add_streams(shards);
        self.shards = Some(shards);
        self.together = Together::new(shards);
        self.applier = Applier::new(self.core, shards);
    }

    /// Does all that the bytes and the time handed to the sinks call for.
    ///
    /// # Errors
    /// If the store is closed or broken.
    pub(super) fn advance(&mut self, now: Now) -> KevyResult<()> {
        self.take_effects(now);
        self.together
            .set_syncing(self.streams.iter().any(|own| own.snapshot.is_some()));
        while let Some(release) = self.together.poll_release() {
            self.release(&release, now.monotonic);
            self.take_effects(now);
        }
        if !self.batch.is_empty() {
            let failures = self.applier.apply(&self.batch, self.is_consistent())?;
            self.batch.clear();
            for (id, failure) in failures {
                self.replica.note_error(failure);
                self.streams[id.index()].sink.doubt(now.monotonic);
                self.advance(now)?;
            }
        }
        if self.is_consistent() {
            self.applier.publish()?;
            self.deliver_publications();
        }
        self.report(now.monotonic);
        Ok(())
    }

    /// All streams connect anew, to another primary. That can continue only from a state that the last one had.
    ///
    /// # Errors
    /// As [`Follower::advance`].
    pub(super) fn retarget(&mut self, now: Now) -> KevyResult<()> {
        let is_consistent = self.is_consistent();
        for Stream { sink, .. } in &mut self.streams {
            if !is_consistent {
                sink.doubt(now.monotonic);
            }
            sink.forget_upstream();
            sink.retarget(now.monotonic);
        }
        self.together = Together::new(self.streams.len() as u16);
        self.advance(now)
    }

    /// Hands the store's subscribers what was published after writes that readers see now. A store has no shard channels.
    fn deliver_publications(&mut self) {
        let sinks = self.streams.iter().map(|stream| &stream.sink);
        let shown: Vec<_> = sinks.map(Sink::applied_in_branch).collect();
        let is_shown = |branch, after: &[u64]| {
            let mut pairs = shown.iter().zip(after);
            pairs.all(|(shown, wanted)| shown.is_some_and(|(of, at)| of == branch && at >= *wanted))
        };
        let sink = &mut self.streams[0].sink;
        while let Some(publications) = sink.poll_publications(is_shown) {
            for one in publications.iter().filter(|one| !one.sharded) {
                self.core.pubsub.publish(one.channel, one.message);
            }
        }
        let dropped = sink.take_dropped_publications();
        if dropped > 0 {
            self.replica.note_error(format!(
                "Dropped {dropped} published messages: the writes before them lag too far behind"
            ));
        }
    }

    /// Whether readers may see the state after all entries that the sinks have handed out.
    fn is_consistent(&self) -> bool {
        let is_known = |own: &Stream| own.sink.position().is_some() && own.snapshot.is_none();
        self.streams.iter().all(is_known) && self.together.is_whole()
    }

    fn release(&mut self, release: &Release, now: Instant) {
        let promises = |&(id, generation, up_to): &(ShardId, u64, u64)| {
            let sink = &mut self.streams[id.index()].sink;
            sink.promise(generation, up_to).then_some(id)
        };
        let kept: Vec<ShardId> = release.shards.iter().filter_map(promises).collect();
        if kept.len() < release.shards.len() {
            for id in self.together.call_off(release, &kept) {
                self.streams[id.index()].sink.start_over(now);
            }
            return;
        }
        for &(id, _, up_to) in &release.shards {
            self.streams[id.index()].sink.release(up_to);
            self.together.handle_released(id, release);
        }
    }

    fn take_effects(&mut self, now: Now) {
        // The first stream's effects can change the number of streams.
        let mut id = ShardId(0);
        while let Some(stream) = self.streams.get_mut(id.index()) {
            match stream.sink.poll_effect() {
                Some(effect) => self.take_effect(id, effect, now),
                None => id.0 += 1,
            }
        }
        (0..id.0).for_each(|index| self.tell_position(ShardId(index)));
    }

    fn tell_position(&mut self, id: ShardId) {
        if let Some(position) = self.streams[id.index()].sink.position() {
            self.together.handle_position(id, position);
        }
    }

    fn take_effect(&mut self, id: ShardId, effect: SinkEffect, now: Now) {
        let stream = &mut self.streams[id.index()];
        if let SinkEffect::Connect(_) | SinkEffect::Attached { full: true, .. } = effect {
            (stream.since, stream.has_caught_up) = (now.monotonic, false);
        }
        match effect {
            SinkEffect::Connect(link) => stream.link = Some(link),
            SinkEffect::Disconnect(_) | SinkEffect::Report(SinkReport::Lost) => stream.link = None,
            SinkEffect::Report(report @ SinkReport::Discarded { .. }) => tracing::warn!("{report}"),
            SinkEffect::Report(report @ SinkReport::Refused(_))
                if !self.refusals.admits(&report.to_string(), now.monotonic) =>
            {
                lock(&self.replica.state).info.last_error = Some(report.to_string());
            }
            SinkEffect::Report(report) => self.replica.note_error(report.to_string()),
            SinkEffect::Attached { .. } => {
                if id == ShardId(0) {
                    self.adopt_shard_count();
                }
                self.tell_position(id);
            }
            SinkEffect::Apply(entry) => {
                // The batch is applied in this turn, before any acknowledgement is sent.
                stream.sink.applied(entry.offset);
                self.batch.push((id, entry));
            }
            SinkEffect::Part(notice) => self.together.handle_part(id, &notice),
            SinkEffect::PartVoid(key) => self.together.handle_void(id, key),
            SinkEffect::PartsForgotten => self.together.handle_forgotten(id),
            SinkEffect::Full => self.together.handle_full(id),
            SinkEffect::SnapshotBegin { .. } => {
                stream.snapshot = Some(IncomingSnapshot::new(empty_keyspace()));
            }
            SinkEffect::SnapshotChunk(chunk) => {
                if let Some(snapshot) = &mut stream.snapshot {
                    snapshot.take(&chunk, now, |_| true);
                }
            }
            SinkEffect::SnapshotAbort => stream.snapshot = None,
            SinkEffect::SnapshotEnd(position) => self.install(id, &position, now.monotonic),
        }
    }

    fn install(&mut self, id: ShardId, position: &Position, now: Instant) {
        let stream = &mut self.streams[id.index()];
        let received = stream.snapshot.take().map(IncomingSnapshot::finish);
        match received.unwrap_or_else(|| Err("it has no beginning".to_owned())) {
            Ok(snapshot) => {
                stream.sink.installed(now);
                stream.has_caught_up = true;
                self.applier.replace(id, snapshot.keyspace);
                let branch = position.history.tip().map(|tip| tip.id);
                let contained = if stream.sink.has_cuts() {
                    Contained::before_cut()
                } else {
                    Contained::of_snapshot(branch, snapshot.run, snapshot.reached)
                };
                self.together.handle_contained(id, &contained, branch);
                self.tell_position(id);
            }
            Err(fault) => {
                tracing::error!("Cannot load the primary's snapshot: {fault}");
                stream.sink.refuse_snapshot(now);
            }
        }
    }

    /// Tells the primary and the store's users about what readers see, not about what is staged.
    fn report(&mut self, now: Instant) {
        let (mut offset, mut primary_offset, mut connected) = (0, 0, 0);
        let (mut has_caught_up, mut is_known) = (true, true);
        for (id, stream) in (0..).map(ShardId).zip(&mut self.streams) {
            let withholds = self.applier.has_staged(id);
            if std::mem::replace(&mut stream.withholds_acks, withholds) != withholds {
                stream.sink.withhold_acks(withholds);
            }
            let status = stream.sink.status(now);
            offset = status.offset.saturating_add(offset);
            primary_offset = (status.offset + status.lag_frames).saturating_add(primary_offset);
            connected += usize::from(status.up || status.syncing);
            let is_fresh = |age| age <= now.saturating_since(stream.since);
            stream.has_caught_up |= stream.sink.staleness(now).is_some_and(is_fresh);
            has_caught_up &= stream.has_caught_up && status.up;
            is_known &= stream.sink.position().is_some();
        }
        let is_visible = self.is_consistent();
        let state = &mut *lock(&self.replica.state);
        has_caught_up &= is_visible || state.has_caught_up;
        if std::mem::replace(&mut state.has_caught_up, has_caught_up) != has_caught_up {
            self.replica.changed.notify_all();
        }
        let info = &mut state.info;
        if is_visible {
            info.applied_offset = offset;
        }
        info.lag_frames = primary_offset.saturating_sub(info.applied_offset);
        info.streams = self.shards.map_or(0, usize::from);
        info.connected = connected;
        info.is_synced = is_known && (info.is_synced || has_caught_up);
    }
}
