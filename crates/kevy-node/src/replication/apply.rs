//! A replica's side of the stream: what its sink wants done.

use super::config::followed_stream;
use super::events::Event;
use super::node::NodeMessage;
use super::{Context, Replication, Role};
use crate::base::{Env, Mutation, NodeEvent};
use crate::durability::Log;
use crate::store::{Dependencies, Waiting, key_of};
use kevy_engine::keyspace::{ExpiryMode, Keyspace, is_full_piece, is_hidden_piece};
use kevy_log::{Effect, Replayer, changes_libraries};
use kevy_proto::log::{Requests, push_encoded_effects, split_effect};
use kevy_proto::replication::Position;
use kevy_proto::resp::Args;
use kevy_replicate::{Incoming, Sink, SinkEffect, SinkReport};

/// How many entries are taken from the sink before they are applied.
const BATCH_ENTRIES: usize = 1024;
/// After how many bytes of entries a turn takes no further one. A piece of a large value counts as that many.
const BYTES_PER_TURN: usize = 64 * 1024;

/// How much of the stream this turn has taken.
#[derive(Debug, Default)]
pub(super) struct Budget {
    spent_bytes: usize,
    /// The sink may have entries that were left for the next turn.
    pub(super) is_behind: bool,
}

impl Replication {
    /// Does what the sink wants done. Returns true if it has stopped at a full batch, which has to be applied first.
    pub(crate) fn take_effects(&mut self, cx: &mut Context<'_>) -> bool {
        while self.pending.len() < BATCH_ENTRIES
            && self.may_take_entries(cx.env)
            && let Some(effect) = self.sink_mut().and_then(Sink::poll_effect)
        {
            self.take_effect(cx, effect);
        }
        self.budget.is_behind = !self.may_take_entries(cx.env);
        self.apply_pending(cx.env, cx.log);
        self.pending.len() >= BATCH_ENTRIES
    }

    /// A replica that stops following takes all that it has received.
    fn may_take_entries(&self, env: &Env) -> bool {
        let most_bytes = env.large_value_bytes().unwrap_or(BYTES_PER_TURN);
        self.budget.spent_bytes < most_bytes || self.is_stopping
    }

    pub(crate) fn begin_turn(&mut self) {
        self.budget.spent_bytes = 0;
    }

    /// Whether entries wait for a claim, or for the disk.
    pub(crate) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn take_effect(&mut self, cx: &mut Context<'_>, effect: SinkEffect) {
        cx.env.emit(NodeEvent::Sink(&effect));
        match effect {
            SinkEffect::Connect(link) => {
                if let Role::Replica(following) = &self.role
                    && let Some(upstream) = &following.upstream
                {
                    let address = if following.is_client_port {
                        upstream.to_string()
                    } else {
                        upstream.address_of(followed_stream(cx.env))
                    };
                    self.connect(link, address);
                }
            }
            SinkEffect::Disconnect(link) => self.close_upstream(cx.env, link),
            SinkEffect::Attached { history, full } => {
                if full {
                    tracing::info!(
                        shard = cx.env.id().0,
                        "Full sync: the primary sends a snapshot"
                    );
                } else {
                    tracing::info!(
                        shard = cx.env.id().0,
                        "Partial resync: continuing from this shard's offset"
                    );
                    if self.fetches_without_cuts(cx.env) {
                        self.tell_node(NodeMessage::Syncing);
                    }
                    self.adopt(
                        cx,
                        &Position {
                            offset: self.applied_offset(),
                            history,
                        },
                    );
                }
            }
            SinkEffect::Apply(mut entry) => {
                self.budget.spent_bytes += entry.payload.len();
                if is_full_piece(entry.requests()) {
                    self.budget.spent_bytes += BYTES_PER_TURN;
                    cx.stores.suspend_huge_pages();
                }
                entry.void |=
                    cx.env.is_mutant(Mutation::OverdrawnBudget) && !self.may_take_entries(cx.env);
                self.pending.push_back(entry);
            }
            SinkEffect::Part(notice) => self.tell_node(NodeMessage::Part(notice)),
            SinkEffect::PartVoid(key) => self.tell_node(NodeMessage::Void(key)),
            SinkEffect::PartsForgotten => self.tell_node(NodeMessage::Forgotten),
            SinkEffect::Full => self.tell_node(NodeMessage::Full),
            SinkEffect::SnapshotBegin { .. } => self.begin_install(cx.env),
            SinkEffect::SnapshotChunk(chunk) => self.take_chunk(cx.env, &chunk),
            SinkEffect::SnapshotEnd(position) => self.end_install(cx.env, position),
            SinkEffect::SnapshotAbort => self.abort_install(cx.env),
            SinkEffect::Report(report) => match report.primary_shards() {
                Some(shards)
                    if !cx.env.elects()
                        && !cx.env.settings().replication.single_source
                        && cx.env.can_adopt_shards(shards) =>
                {
                    self.events.push(Event::AdoptShards(shards));
                }
                None if self.links.is_unreachable && report == SinkReport::Lost => {}
                _ if matches!(report, SinkReport::Refused(_)) && !cx.env.logs_refusal(&report) => {}
                Some(_) | None => report_sink(cx.env.id().0, &report),
            },
        }
    }

    /// Whether this elected member fetches from a voter. Its shards do so one by one, so the state is hidden until all are done.
    pub(super) fn fetches_without_cuts(&self, env: &Env) -> bool {
        env.has_cuts()
            && self
                .sink()
                .is_some_and(|sink| sink.aim().catch_up.is_some())
    }

    /// The history of what is here is known better.
    fn adopt(&mut self, cx: &mut Context<'_>, position: &Position) {
        let Position { history, offset } = position.clone();
        self.source.adopt(history, offset, false);
        self.log_position(cx.env, cx.log);
        self.tell_node(NodeMessage::Position(position.clone()));
    }

    /// The last entry that is applied here.
    fn applied_offset(&self) -> u64 {
        let sink = self.sink();
        let position = sink.and_then(|sink| sink.position());
        position.map_or(0, |position| position.offset)
    }

    /// Applies what may be applied, at once or when nobody has locks that it would undercut.
    pub(super) fn apply_pending(&mut self, env: &Env, log: &Log) {
        let is_faulty = log.fault().is_some();
        let must_hide = || self.fetches_without_cuts(env) && !self.is_hidden_everywhere;
        if self.pending.is_empty() || self.is_apply_queued || is_faulty || must_hide() {
            return;
        }

        self.is_apply_queued = true;
        self.events.push(Event::Claim(Waiting::Apply));
    }

    /// Nobody else has locks: applies what waits.
    pub(crate) fn apply_granted(&mut self, cx: &mut Context<'_>) {
        self.is_apply_queued = false;
        self.apply_all_pending(cx);
    }

    fn apply_all_pending(&mut self, cx: &mut Context<'_>) {
        let pending = Vec::from(std::mem::take(&mut self.pending));
        if pending.is_empty() {
            return;
        }
        for requests in self.carry_out_entries(cx, &pending) {
            cx.log
                .append(cx.env, |out| push_encoded_effects(out, &requests));
        }
        self.end_applying(cx, pending);
    }

    /// What was applied can be seen, and is told.
    pub(super) fn end_applying(&mut self, cx: &mut Context<'_>, entries: Vec<Incoming>) {
        cx.stores.own().keyspace.set_expiry_mode(ExpiryMode::Hide);
        let Some(last) = entries.last().map(|entry| entry.offset) else {
            return;
        };
        let shown = cx.stores.own().log.shown();
        let is_hidden = entries.iter().all(|of| is_hidden_piece(of.requests()));
        cx.log.note_entries(entries);
        cx.log.note_logged_directly(cx.env, cx.stores);
        if is_hidden {
            cx.stores.own().log.hide_behind(shown);
        }
        cx.clients
            .post_all_mail(cx.env, cx.stores, &Dependencies::default());
        self.mark_applied(cx.log, last);
        if let Some(sink) = self.sink_mut() {
            sink.applied(last);
        }
        if !self.is_shown {
            self.tell_position();
        }
    }

    /// Tells the node how far this shard is: it waits for it.
    pub(super) fn tell_position(&mut self) {
        let sink = self.sink();
        if let Some(position) = sink.and_then(|sink| sink.position()).cloned() {
            self.tell_node(NodeMessage::Position(position));
        }
    }

    /// Applies entries to the keys, and returns their effects.
    pub(super) fn carry_out_entries<'a>(
        &mut self,
        cx: &mut Context<'_>,
        entries: &'a [Incoming],
    ) -> Vec<Requests<'a>> {
        cx.stores.own().keyspace.set_expiry_mode(ExpiryMode::Ignore);
        let all: Vec<_> = entries.iter().map(Incoming::requests).collect();
        let (mut keys, mut count) = (
            all.iter().flat_map(|requests| requests.first_arguments()),
            0_usize,
        );
        for (entry, requests) in entries.iter().zip(&all) {
            self.carry_out_entry(cx, entry.offset, requests, |keyspace| {
                if count.is_multiple_of(Keyspace::PREFETCHED_KEYS) {
                    keyspace.prefetch_keys(&mut keys);
                }
                count += 1;
            });
            // For replicas of this node, should it become a primary.
            self.source
                .mirror(entry.offset, entry.epoch, entry.payload.clone());
        }
        drop(keys);
        all
    }

    fn carry_out_entry(
        &mut self,
        cx: &mut Context<'_>,
        offset: u64,
        requests: &Requests<'_>,
        mut before_each: impl FnMut(&Keyspace),
    ) {
        let is_observed = cx.stores.own().is_observed();
        cx.stores.effects().want(is_observed);

        let mut failed = None;
        cx.stores.own().keyspace.begin_entry();
        requests.for_each(|args| {
            before_each(&cx.stores.own().keyspace);
            if !Self::carry_out_request(cx, args, &mut self.replayer) {
                let name = split_effect(args).1.at(0);
                failed.get_or_insert_with(|| String::from_utf8_lossy(name).into_owned());
            }
        });
        cx.clients
            .announce_effects(cx.env, cx.stores, cx.env.id(), None);
        if let Some(name) = failed {
            cx.env.emit(NodeEvent::EntryRejected(offset));
            tracing::error!(
                shard = cx.env.id().0,
                "Cannot apply entry {offset} of the primary's stream ({name}); requesting a full sync"
            );
            let now = cx.env.now().monotonic;
            if let Some(sink) = self.sink_mut() {
                sink.doubt(now);
                self.is_diverged = true;
            }
        }
    }

    fn carry_out_request(cx: &mut Context<'_>, args: Args<'_>, replayer: &mut Replayer) -> bool {
        if changes_libraries(args) {
            return cx.scripts.replay_libraries(args);
        }
        if key_of(args).is_none() {
            if cx.env.is_mutant(Mutation::SkippedSwap) && args.at(0) == b"SWAPDB" {
                return true;
            }
            cx.stores.own().prepare_for_flush(cx.env.now());
            cx.clients.invalidate_all_caches(cx.env);
        }
        let (store, effects) = cx.stores.with_effects(cx.env.id());
        if store.keyspace.has_stagings() {
            // Left from this node's time as the primary.
            store.keyspace.note_for_stagings(args);
        }
        let (database, request) = split_effect(args);
        let keyspace = store.database(database);
        keyspace.take_label(request)
            || Effect::parse(args)
                .and_then(|effect| replayer.apply_effect(keyspace, effects, effect, cx.env.now()))
                .is_ok()
    }
}

fn report_sink(shard: u16, report: &SinkReport) {
    if let SinkReport::ShardsMismatch { primary, replica } = report {
        tracing::error!(
            shard,
            "The primary has {primary} streams, but this replica expects {replica}. Set [server] threads = {primary}, or [replication] single_source"
        );
    } else if matches!(report, SinkReport::Refused(why) if why.contains("unknown command")) {
        tracing::warn!(
            shard,
            "{report}. If upstream names a port for clients, write it as redis://host:port"
        );
    } else if matches!(report, SinkReport::Lost | SinkReport::CalledOff) {
        tracing::info!(shard, "{report}");
    } else {
        tracing::warn!(shard, "{report}");
    }
}
