//! A replica's side of the stream: what its sink wants done.

use super::{NodeMessage, Replication, Role};
use crate::command_table::Handler;
use crate::events::NodeEvent;
use crate::exec::Waiting;
use crate::exec::key_of;
use crate::log::changes_libraries;
use crate::shard::Shard;
use crate::tracking::Asker;
use bytes::BytesMut;
use kevy_engine::Context;
use kevy_engine::keyspace::ExpiryMode;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entries, Entry, Requests, push_encoded_effects};
use kevy_proto::replication::Position;
use kevy_proto::resp::{Args, Encoder, RespVersion};
use kevy_replicate::{Incoming, SinkEffect, SinkReport};

/// How many entries are taken from the sink before they are applied.
const BATCH_ENTRIES: usize = 1024;

impl Shard {
    /// Does what the sink wants done, as far as locks allow.
    pub(super) fn take_effects(&mut self) {
        loop {
            let waiting = self.replication.as_ref().map_or(0, |r| r.pending.len());
            if waiting >= BATCH_ENTRIES {
                self.apply_pending();
                // Locks are in the way: reading goes no further than this.
                if self
                    .replication
                    .as_ref()
                    .is_none_or(|r| !r.pending.is_empty())
                {
                    return;
                }
            }
            let effect = self.replication.as_mut().and_then(|r| r.next_effect());
            let Some(effect) = effect else {
                return self.apply_pending();
            };
            self.take_effect(effect);
        }
    }

    pub(super) fn take_effect(&mut self, effect: SinkEffect) {
        self.emit(NodeEvent::Sink(&effect));
        match effect {
            SinkEffect::Connect(link) => {
                let shard = self.share().map_or(self.id, |_| ShardId(0));
                if let Some(replication) = &mut self.replication
                    && let Role::Replica(following) = &replication.role
                    && let Some(upstream) = &following.upstream
                {
                    let address = upstream.address_of(shard);
                    replication.connect(link, address);
                }
            }
            SinkEffect::Disconnect(link) => self.close_upstream(link),
            SinkEffect::Attached { history, full } => {
                if full {
                    tracing::info!(shard = self.id.0, "Full sync: the primary sends a snapshot");
                } else {
                    tracing::info!(
                        shard = self.id.0,
                        "Partial resync: continuing from this shard's offset"
                    );
                    self.adopt(&Position {
                        offset: self.applied_offset(),
                        history,
                    });
                }
            }
            SinkEffect::Apply(entry) => {
                if let Some(replication) = &mut self.replication {
                    replication.pending.push_back(entry);
                }
            }
            SinkEffect::Part(notice) => self.tell_node(NodeMessage::Part(notice)),
            SinkEffect::PartVoid(key) => self.tell_node(NodeMessage::Void(key)),
            SinkEffect::PartsForgotten => self.tell_node(NodeMessage::Forgotten),
            SinkEffect::Full => self.tell_node(NodeMessage::Full),
            SinkEffect::SnapshotBegin { .. } => self.begin_install(),
            SinkEffect::SnapshotChunk(chunk) => self.take_chunk(&chunk),
            SinkEffect::SnapshotEnd(position) => self.end_install(position),
            SinkEffect::SnapshotAbort => self.abort_install(),
            SinkEffect::Report(report) => match report.primary_shards() {
                Some(shards)
                    if !self.elects()
                        && !self.settings.replication.single_source
                        && self.adopt_shards(shards) => {}
                Some(_) | None => self.report_sink(&report),
            },
        }
    }

    /// The history of what is here is known better.
    fn adopt(&mut self, position: &Position) {
        if let Some(replication) = &mut self.replication {
            let Position { history, offset } = position.clone();
            replication.source.adopt(history, offset, false);
        }
        self.log_position();
        self.tell_node(NodeMessage::Position(position.clone()));
    }

    /// The last entry that is applied here.
    pub(super) fn applied_offset(&self) -> u64 {
        let sink = self.replication.as_ref().and_then(|r| r.sink());
        let position = sink.and_then(|sink| sink.position());
        position.map_or(0, |position| position.offset)
    }

    // ---- entries -------------------------------------------------------------------------------------------------

    /// Applies what may be applied, at once or when nobody has locks that it would undercut.
    pub(super) fn apply_pending(&mut self) {
        let is_faulty = self.log_fault().is_some();
        let Some(replication) = &mut self.replication else {
            return;
        };
        if replication.pending.is_empty() || replication.is_apply_queued || is_faulty {
            return;
        }

        replication.is_apply_queued = true;
        self.claim(Waiting::Apply);
    }

    /// Nobody else has locks: applies what waits.
    pub(crate) fn apply_granted(&mut self) {
        if let Some(replication) = &mut self.replication {
            replication.is_apply_queued = false;
            self.apply_all_pending();
        }
    }

    pub(super) fn apply_all_pending(&mut self) {
        let Some(replication) = &mut self.replication else {
            return;
        };
        let pending = std::mem::take(&mut replication.pending);
        let Some(last) = pending.back().map(|entry| entry.offset) else {
            return;
        };
        self.own_store()
            .keyspace
            .set_expiry_mode(ExpiryMode::Ignore);
        for entry in &pending {
            self.carry_out_entry(entry);
            self.log_as_effects(entry);
            self.mirror(entry);
        }
        self.end_applying(last);
    }

    /// What was applied can be seen, and is told.
    pub(super) fn end_applying(&mut self, last: u64) {
        self.restore_expiry_mode();
        self.note_logged_directly();
        self.flush_mail();
        self.mark_applied(last);
        if let Some(replication) = &mut self.replication
            && let Some(sink) = replication.sink_mut()
        {
            sink.applied(last);
        }
        let is_hidden = self.replication.as_ref().is_some_and(|r| !r.is_shown);
        if is_hidden {
            self.tell_position();
        }
    }

    /// Tells the node how far this shard is: it waits for it.
    pub(super) fn tell_position(&mut self) {
        let sink = self.replication.as_ref().and_then(|r| r.sink());
        if let Some(position) = sink.and_then(|sink| sink.position()).cloned() {
            self.tell_node(NodeMessage::Position(position));
        }
    }

    /// Does what an entry says to the keys.
    pub(super) fn carry_out_entry(&mut self, entry: &Incoming) {
        if entry.void {
            return;
        }
        let is_observed = self.latches.get(self.id).is_observed();
        self.effects.want(is_observed);
        self.asker = Asker::default();
        let mut failed = None;
        with_requests(entry, |requests| {
            if let Some(durability) = &mut self.durability {
                durability.note_keys(requests);
            }
            requests.for_each(|args| {
                if !self.carry_out_request(args) {
                    failed.get_or_insert_with(|| String::from_utf8_lossy(args.at(0)).into_owned());
                }
            });
        });
        self.announce_effects(self.id);
        if let Some(name) = failed {
            self.emit(NodeEvent::EntryRejected(entry.offset));
            tracing::error!(
                shard = self.id.0,
                "Cannot apply entry {} of the primary's stream ({name}); requesting a full sync",
                entry.offset
            );
            let now = self.now.monotonic;
            if let Some(replication) = &mut self.replication
                && let Some(sink) = replication.sink_mut()
            {
                sink.doubt(now);
                replication.is_diverged = true;
            }
        }
    }

    fn carry_out_request(&mut self, args: Args<'_>) -> bool {
        if changes_libraries(args) {
            return self.replay_libraries(args);
        }
        if key_of(args).is_none() {
            self.latches.get(self.id).prepare_for_flush(self.now);
            self.invalidate_all_caches();
        }
        let mut reply = BytesMut::new();
        match self.commands.find(args).map(|found| found.handler) {
            Ok(Handler::Engine(command)) => Context {
                keyspace: &mut self.latches.get(self.id).keyspace,
                reply: Encoder::new(&mut reply, RespVersion::V2),
                effects: &mut self.effects,
                now: self.now,
                wait: None,
            }
            .run(command, args)
            .is_ok(),
            Ok(Handler::Node(_)) | Err(_) => false,
        }
    }

    /// Logs an entry as one of this shard alone.
    fn log_as_effects(&mut self, entry: &Incoming) {
        let (now, epoch) = (self.now.monotonic, self.epoch);
        let Some(durability) = &mut self.durability else {
            return;
        };
        with_requests(entry, |requests| {
            durability
                .journal
                .append(now, epoch, |out| push_encoded_effects(out, requests));
        });
    }

    /// Keeps an entry for replicas of this node, should it become a primary.
    pub(super) fn mirror(&mut self, entry: &Incoming) {
        if let Some(replication) = &mut self.replication {
            let payload = entry.payload.clone();
            replication
                .source
                .mirror(entry.offset, entry.epoch, payload);
        }
    }

    fn report_sink(&self, report: &SinkReport) {
        let shard = self.id.0;
        let resume = |why: &str| tracing::warn!(shard, "Resyncing with the primary: {why}");
        match report {
            SinkReport::Lost => tracing::info!(shard, "Lost the connection to the primary"),
            SinkReport::CalledOff => tracing::info!(
                shard,
                "Another shard lost parts of cross-shard transactions; requesting them again on all shards"
            ),
            SinkReport::Discarded { common, entries } => tracing::warn!(
                shard,
                "{entries} entries after offset {common} are not in the primary's history and are discarded"
            ),
            SinkReport::Outdated { epoch, floor } => tracing::warn!(
                shard,
                "Not following a primary of the outdated epoch {epoch}; waiting for epoch {floor} or later"
            ),
            SinkReport::ShardsMismatch { primary, replica } => tracing::error!(
                shard,
                "The primary has {primary} streams, but this replica expects {replica}. Set [server] threads = {primary}, or [replication] single_source"
            ),
            SinkReport::Refused(why) => {
                tracing::warn!(shard, "the primary refuses this replica: {why}");
            }
            SinkReport::Silent => resume("it does not answer. Check the primary and the network"),
            SinkReport::Stalled => resume("it has more entries, but sends none"),
            SinkReport::Protocol(fault) => resume(&format!(
                "{fault}. Check that upstream is its replication port"
            )),
            SinkReport::OutOfPlace => resume("it sent an unexpected message"),
            SinkReport::OffsetGap { expected, got } => {
                resume(&format!("it sent offset {got} in place of {expected}"));
            }
            SinkReport::EpochMismatch => resume("an entry's epoch does not match its history"),
            SinkReport::HistoryMismatch => resume("its history differs from this replica's"),
            SinkReport::SnapshotDamaged => resume("its snapshot failed the checksum"),
            SinkReport::Entry(fault) => resume(&format!(
                "an entry cannot be read ({fault}). Check that both run the same version"
            )),
            SinkReport::AppliedIsVoid(_) | SinkReport::AppliedIsSkipped => {
                resume("it has rolled back writes that were applied here");
            }
            SinkReport::Doubted => resume("its entries could not be applied here"),
        }
    }
}

impl Replication {
    fn next_effect(&mut self) -> Option<SinkEffect> {
        self.sink_mut()?.poll_effect()
    }
}

/// Hands the requests of an entry to `take`. Whatever the entry is it is handed once, so that it counts one.
pub(super) fn with_requests(entry: &Incoming, mut take: impl FnMut(&Requests<'_>)) {
    match Entries::of(&entry.payload).next() {
        Some(Ok(Entry::Effects(requests) | Entry::Part(_, requests))) if !entry.void => {
            take(&requests);
        }
        _ => take(&Requests::none()),
    }
}
