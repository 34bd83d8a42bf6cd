//! Drives the [`Sink`], the replica's protocol state machine, and applies the data that it receives.

use super::Replica;
use super::apply::{Snapshot, apply_entry};
use crate::KevyResult;
use crate::core::{Core, lock, random};
use kevy_log::Replayer;
use kevy_proto::replication::Capabilities;
use kevy_proto::rng::Rng;
use kevy_proto::time::{Instant, Now};
use kevy_replicate::{Incoming, LinkId, Position, RateLimit, Sink, SinkEffect, SinkReport};
use std::sync::atomic::Ordering;

pub(super) struct Follower<'a> {
    replica: &'a Replica,
    core: &'a Core,
    pub(super) sink: Sink,
    /// The id of the connection to the primary that the replication state machine (`sink`) has asked to open, if any.
    pub(super) link: Option<LinkId>,
    replayer: Replayer,
    snapshot: Option<Snapshot>,
    /// When the current connection, or its full sync, began.
    since: Instant,
    has_caught_up: bool,
    /// The offset of the last applied entry. It is kept even when the replication state machine discards its position to force a full
    /// sync.
    applied_offset: u64,
    refusals: RateLimit,
}

impl<'a> Follower<'a> {
    pub(super) fn new(replica: &'a Replica, core: &'a Core) -> Self {
        let (config, now) = (replica.sink_config.clone(), core.clock.monotonic());
        let mut sink = Sink::new(
            config,
            Some(Position::empty()),
            Rng::from_seed(random()),
            now,
        );
        let capabilities = Capabilities {
            publications: true,
            members: true,
            group: true,
            databases: true,
            blocks: true,
            derive: true,
            // The first echo tells at once how far the first sync has to go, and reads fail until then.
            echoes: true,
            ..Capabilities::default()
        };
        sink.set_capabilities(capabilities);
        Self {
            replica,
            core,
            sink,
            link: None,
            replayer: Replayer::default(),
            snapshot: None,
            since: now,
            has_caught_up: false,
            applied_offset: 0,
            refusals: RateLimit::default(),
        }
    }

    /// Performs the pending actions of the replication state machine (`sink`), delivers replicated pub/sub messages, and updates the
    /// replica's status.
    ///
    /// # Errors
    /// If the store is closed or broken.
    pub(super) fn advance(&mut self, now: Now) -> KevyResult<()> {
        while let Some(effect) = self.sink.poll_effect() {
            self.take_effect(effect, now)?;
        }
        if self.is_following() {
            self.deliver_publications();
        }
        self.report(now.monotonic);
        Ok(())
    }

    /// Drops the current connection, and reconnects to a new primary.
    ///
    /// # Errors
    /// As [`Follower::advance`].
    pub(super) fn retarget(&mut self, now: Now) -> KevyResult<()> {
        self.sink.forget_upstream();
        self.sink.retarget(now.monotonic);
        self.advance(now)
    }

    /// Delivers the primary's pub/sub messages to local subscribers, once the writes that preceded them are
    /// applied. `SPUBLISH` messages are skipped, since an embedded store has no shard channels.
    fn deliver_publications(&mut self) {
        let shown = self.sink.applied_in_branch();
        let is_shown = |branch, after: &[u64]| {
            shown.is_some_and(|(shown_branch, at)| {
                shown_branch == branch && after.iter().all(|wanted| at >= *wanted)
            })
        };
        while let Some(publications) = self.sink.poll_publications(is_shown) {
            for one in publications.iter().filter(|one| !one.sharded) {
                self.core.pubsub.publish(one.channel, one.message);
            }
        }
        let dropped = self.sink.take_dropped_publications();
        if dropped > 0 {
            self.replica.note_error(format!(
                "Dropped {dropped} published messages: the writes before them lag too far behind"
            ));
        }
    }

    /// Whether the data matches a known position in the replication stream, and no snapshot is being received.
    fn is_following(&self) -> bool {
        self.sink.position().is_some() && self.snapshot.is_none()
    }

    fn take_effect(&mut self, effect: SinkEffect, now: Now) -> KevyResult<()> {
        if let SinkEffect::Connect(_) | SinkEffect::Attached { full: true, .. } = effect {
            (self.since, self.has_caught_up) = (now.monotonic, false);
        }
        match effect {
            SinkEffect::Connect(link) => self.link = Some(link),
            SinkEffect::Disconnect(_) | SinkEffect::Report(SinkReport::Lost) => self.link = None,
            SinkEffect::Report(report @ SinkReport::Discarded { .. }) => tracing::warn!("{report}"),
            SinkEffect::Report(report @ (SinkReport::Refused(_) | SinkReport::UnknownPeer))
                if !self.refusals.admits(&report.to_string(), now.monotonic) =>
            {
                lock(&self.replica.state).info.last_error = Some(report.to_string());
            }
            SinkEffect::Report(report) => self.replica.note_error(report.to_string()),
            SinkEffect::Attached { .. } => lock(&self.replica.state).info.streams = 1,
            SinkEffect::Apply(entry) => self.apply(&entry, now.monotonic)?,
            SinkEffect::SnapshotBegin { .. } => self.snapshot = Some(Snapshot::new(self.core)),
            SinkEffect::SnapshotChunk(chunk) => {
                if let Some(snapshot) = &mut self.snapshot {
                    snapshot.take(&chunk, now);
                }
            }
            SinkEffect::SnapshotAbort => self.snapshot = None,
            SinkEffect::SnapshotEnd(position) => self.install(position.offset, now.monotonic)?,
        }
        Ok(())
    }

    fn apply(&mut self, entry: &Incoming, now: Instant) -> KevyResult<()> {
        // After an entry or a snapshot is rejected, the replication state machine still yields the later entries that it had buffered.
        // Skip them.
        if self.sink.position().is_none() {
            return Ok(());
        }
        if let Err(failure) = apply_entry(self.core, &mut self.replayer, &entry.requests())? {
            self.replica.note_error(failure);
            self.sink.doubt(now);
        } else {
            self.sink.applied(entry.offset);
            self.applied_offset = entry.offset;
        }
        Ok(())
    }

    fn install(&mut self, offset: u64, now: Instant) -> KevyResult<()> {
        let installed = match self.snapshot.take() {
            Some(snapshot) => snapshot.install(self.core)?,
            None => Err("it has no beginning".to_owned()),
        };
        if let Err(fault) = installed {
            tracing::error!("Cannot load the primary's snapshot: {fault}");
            self.sink.refuse_snapshot(now);
        } else {
            self.sink.installed(now);
            (self.has_caught_up, self.applied_offset) = (true, offset);
        }
        Ok(())
    }

    /// Updates the status that `Store::info` and `Store::wait_for_sync` report.
    fn report(&mut self, now: Instant) {
        let status = self.sink.status(now);
        let is_fresh = |age| age <= now.saturating_since(self.since);
        self.has_caught_up |= self.sink.staleness(now).is_some_and(is_fresh);
        let has_caught_up = self.has_caught_up && status.up && self.is_following();
        if self.has_caught_up {
            self.replica.has_copy.store(true, Ordering::Release);
        }
        let state = &mut *lock(&self.replica.state);
        if std::mem::replace(&mut state.has_caught_up, has_caught_up) != has_caught_up {
            self.replica.changed.notify_all();
        }
        let info = &mut state.info;
        info.applied_offset = self.applied_offset;
        info.lag_frames = (status.offset + status.lag_frames).saturating_sub(self.applied_offset);
        info.connected = usize::from(status.up || status.syncing);
        info.is_synced = self.sink.position().is_some() && (info.is_synced || has_caught_up);
    }
}
