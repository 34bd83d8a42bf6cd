//! Runs the batched requests that are queued for a latched store, and returns the replies to the shards that sent them.

use super::Pipelines;
use super::part::{Caller, InternalWork, Part, Replies, Share, Step, fetch};
use crate::clients::{Asker, notifies};
use crate::exec::Unit;
use crate::exec::jobs::JobKind;
use crate::exec::parse::command_table::Class;
use crate::exec::reply::reply_limit::ReplyLimit;
use crate::exec::run::keys::Call;
use crate::exec::{BATCH_KEYS, Message};
use crate::metrics::Failure;
use crate::shard::Shard;
use kevy_proto::command::Join;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion, Span};
use smallvec::SmallVec;
use std::mem::take;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

/// The clock is read after a session's commands if it has this many in a store. The time of fewer fast ones counts for a later session.
const TIMED_STEPS: usize = 4;

/// The progress through one store's commands (steps) of a batch.
#[derive(Default)]
struct Progress {
    /// The number of steps whose arguments have been unpacked.
    step: usize,
    argument: usize,
    /// The arguments of the steps that were unpacked last, and the index of the next step's first argument.
    spans: Vec<Span>,
    span: usize,
}

impl Unit {
    /// Makes the following commands run for the session that has sent them.
    pub(super) fn act_for(&mut self, caller: &Caller, limit: ReplyLimit) {
        self.no_touch = caller.no_touch;
        self.selection = caller.selection;
        self.asker = Asker {
            connection: Some(caller.connection),
            tracks: false,
        };
        self.reply_limit = limit;
    }
}

impl Shard {
    /// Runs the requests that shards have queued for store `id`. Returns false if another shard has locked it. Must not be called during
    /// a command.
    pub(crate) fn try_run_parts(&mut self, id: ShardId) -> bool {
        let is_latched = !self.env.is_contended(&[id]) && self.stores.try_latch(id);
        if is_latched {
            self.run_parts(id);
            self.stores.release();
        }
        is_latched
    }

    /// Runs the requests that are queued for store `id` now. Those that arrive meanwhile run after the caller's own command. The caller
    /// must hold the store's latch.
    #[inline]
    pub(in crate::exec) fn run_parts(&mut self, id: ShardId) {
        let count = self.shared.queues.len(id);
        if count > 0 {
            self.run_first_parts(id, count);
        }
    }

    /// Runs the first `count` groups of requests that are queued for store `id`. The time of the caller's own pending command
    /// advances to that of the latest group.
    #[inline(never)]
    pub(in crate::exec) fn run_first_parts(&mut self, id: ShardId, count: usize) {
        let unit = &mut Unit::default();
        let (held, mut latest) = (self.stores.narrow_to(id), self.env.now().unix);
        self.metrics.settle_stopwatch(&self.env);
        let own_time = self.metrics.take_time();
        for _ in 0..count {
            let Some(mut part) = self.next_part(id) else {
                break;
            };
            let ticket = part
                .stamp
                .ticket
                .as_ref()
                .map(|ticket| (Arc::clone(ticket), self.clients.put_mail_aside()));
            let internal_work = part.internal_work.take();
            match &internal_work {
                Some(InternalWork::Cut) => self.stores.cut_for_redis(&mut self.env, id),
                Some(InternalWork::Replay(replay)) => {
                    part.replies.dependencies = self.run_replay(id, replay);
                }
                Some(InternalWork::Search(queries)) => {
                    latest = latest.max(part.stamp.unix);
                    self.run_queries(unit, &mut part, queries);
                }
                None => {
                    latest = latest.max(part.stamp.unix);
                    self.run_part(unit, &mut part);
                }
            }
            let dependencies = &part.replies.dependencies;
            match ticket {
                Some((ticket, aside)) => self.clients.end_part(
                    (&mut self.env, &self.stores),
                    &ticket,
                    aside,
                    dependencies,
                ),
                None => self.post_mail(dependencies),
            }
            if matches!(internal_work, None | Some(InternalWork::Search(_))) {
                self.return_queued_part(part);
            }
        }
        self.metrics.set_time(own_time);
        self.env.set_unix(latest);
        self.stores.widen_to(&held);
    }

    /// Takes the oldest part of a batch from the queue of store `id`.
    #[inline]
    fn next_part(&self, id: ShardId) -> Option<Box<Part>> {
        let queues = &self.shared.queues;
        mutant!(self.env, OppositeOrders if id.0 % 2 == 1
            => return queues.take(id, |parts| parts.len().checked_sub(1)));
        queues.pop(id)
    }

    fn return_queued_part(&mut self, part: Box<Part>) {
        if part.is_long_work() {
            self.stores.end_long_work(part.store);
        }
        self.return_part(part);
    }

    pub(super) fn return_part(&mut self, part: Box<Part>) {
        if part.stamp.sender == self.env.id() {
            self.exec.batches.returned.push_back(part);
        } else {
            self.metrics.stats().foreign_parts += 1;
            self.send(part.stamp.sender, Message::Dispatched(Pipelines(part)));
        }
    }

    fn run_part(&mut self, unit: &mut Unit, part: &mut Part) {
        let (id, mut replies) = (part.store, take(&mut part.replies));
        replies.is_abandoned = self.stores.get(id).is_abandoned;
        self.env.set_unix(part.stamp.unix);
        unit.is_admitted = true;
        unit.admitted_view = part.stamp.view;
        self.metrics.start_stopwatch(&self.env);
        if part.stamp.sender != self.env.id() {
            fetch(&part.steps);
            fetch(&part.arguments);
            // Prefetch the input only with two stores. With more, most of it belongs to other stores' requests.
            if self.shards() == 2 {
                fetch(&part.stamp.input);
            }
        }
        let mut progress = Progress {
            spans: take(&mut self.exec.batches.spans),
            ..Progress::default()
        };
        for (at, caller) in part.callers.iter().enumerate() {
            let end = part
                .callers
                .get(at + 1)
                .map_or(part.steps.len(), |next| next.first_step);
            self.run_steps(
                unit,
                part,
                (caller, caller.first_step..end),
                &mut progress,
                &mut replies,
            );
            if end - caller.first_step >= TIMED_STEPS || end == part.steps.len() {
                self.metrics.settle_stopwatch(&self.env);
            }
            replies.times.push(self.metrics.take_time());
        }
        self.exec.batches.spans = progress.spans;
        replies.attachments = take(&mut self.exec.attachments);
        // If a shutdown interrupted these requests, never report them as committed. That keeps the batch's writes to other stores out of
        // the log too.
        if !replies.is_abandoned {
            self.serve_after(unit, part, part.steps.len());
            replies.dependencies = self.end_part(unit, id, part.pinned());
            if self.durability.has_log() && self.is_unsettled(id) {
                self.find_dependencies(unit, part, &mut replies);
            }
            self.unpin_part(part);
        }
        part.replies = replies;
    }

    /// Records that one store has committed its share of a batch's writes, or never will. Once all stores have, the writes can be logged
    /// together.
    fn unpin_part(&mut self, part: &Part) {
        if let Some(pin) = part.stamp.pin.as_ref().filter(|_| part.needs_pin)
            && pin.missing.fetch_sub(1, SeqCst) == 1
        {
            self.stores.unpin(pin.commit_group);
        }
    }

    /// Runs one session's batched commands on the store of `part`, and appends their replies.
    fn run_steps(
        &mut self,
        unit: &mut Unit,
        part: &Part,
        (caller, steps): (&Caller, Range<usize>),
        at: &mut Progress,
        replies: &mut Replies,
    ) {
        let (id, input) = (part.store, &part.stamp.input[..]);
        // Do not evict keys for a `CLIENT TRACKING` client: the resulting invalidations could not be ordered among its replies.
        let mut may_evict =
            part.writes && !caller.tracks && self.env.settings().server.maxmemory > 0;
        let mut limit = ReplyLimit {
            bytes: caller
                .longest_reply_bytes
                .saturating_add(replies.bytes.len()),
            is_exceeded: false,
        };
        unit.act_for(caller, limit);
        self.want_effects(id);
        if part.is_slow && steps.start == 0 {
            self.announce_part_if_long(unit, part);
        }
        // If no client has to be notified of changes, the writes of many commands are buffered for the log in one go.
        let store = self.stores.get(id);
        let defers_effects = !(store.is_observed() || store.keyspace.has_stagings());
        let is_observed = part.stamp.ticket.is_some()
            && (caller.tracks || store.is_observed() || notifies(&self.env));
        for (number, step) in steps.clone().zip(&part.steps[steps]) {
            if replies.is_abandoned {
                break;
            }
            let is_short = step.begins_unit && may_evict && self.exceeds_maxmemory_with(id);
            // Serving blocked clients and evicting keys overwrite the current client's state, such as its database, so it is set again
            // afterwards.
            if is_short || (step.begins_unit && self.clients.has_ready_keys()) {
                limit = take(&mut unit.reply_limit);
                self.serve_after(unit, part, number);
                self.clients.advance_position(step.start);
                may_evict &= !is_short || self.make_room_in(unit, id);
                unit.act_for(caller, limit);
                self.want_effects(id);
            }
            if number == at.step {
                self.record_any_effects(unit, id, part.writes);
                if part.stamp.sender != self.env.id() {
                    replies.prefetch_room();
                }
                self.unpack_steps(unit, part, at);
            }
            let spans = &at.spans[at.span..][..step.arguments.into()];
            at.span += spans.len();
            if is_observed {
                self.run_observed_step(unit, (part, caller), (*step, spans), replies);
            } else {
                self.run_step(
                    unit,
                    (id, defers_effects),
                    *step,
                    (input, spans, caller.version),
                    replies,
                );
            }
            if caller.client.is_some() {
                self.set_sender_of_step(part, caller, *step);
            }
        }

        self.record_any_effects(unit, id, part.writes);
        if take(&mut unit.reply_limit).is_exceeded {
            replies.overflowed.push(caller.pipeline);
        }
    }

    /// Names the sender of the writes that `step` has just made, including those that are not staged yet.
    #[inline]
    fn set_sender_of_step(&mut self, part: &Part, caller: &Caller, step: Step) {
        let (store, effects) = self.stores.with_effects(part.store);
        let (staged, pending) = (&mut store.log.staged, effects.len() as u64);
        let command = self.commands.all()[usize::from(step.index)].full_name;
        if staged.lacks_sender(pending)
            && self.durability.has_log()
            && let Some(sender) = part.sender(caller, step, command)
        {
            staged.set_sender(sender, pending);
        }
    }

    /// Finds the arguments of the next few batched commands, and prefetches their keys.
    #[inline(never)]
    fn unpack_steps(&mut self, unit: &Unit, part: &Part, at: &mut Progress) {
        let mut keys = SmallVec::<[&[u8]; 2 * BATCH_KEYS]>::new();
        at.spans.clear();
        at.span = 0;
        while keys.len() < BATCH_KEYS
            && let Some(step) = part.steps.get(at.step)
        {
            for argument in &part.arguments[at.argument..][..step.arguments.into()] {
                let span = argument.span(*step);
                at.spans.push(span);
                if argument.is_key() {
                    keys.push(&part.stamp.input[span.start..][..span.length]);
                }
            }
            at.argument += usize::from(step.arguments);
            at.step += 1;
        }
        self.prefetch_in(unit, part.store, &keys);
    }

    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    pub(super) fn run_step(
        &mut self,
        unit: &mut Unit,
        (id, defers_effects): (ShardId, bool),
        step: Step,
        (input, spans, version): (&[u8], &[Span], RespVersion),
        replies: &mut Replies,
    ) {
        let index = usize::from(step.index);
        let (class, command) = (
            self.commands.class(index),
            self.commands.found(index).on_keys(),
        );
        // These are closures so that each branch builds the arguments in place. Copying a struct right after writing it would stall the
        // processor.
        let (args, may_attach) = (|| Args::new(input, spans), self.exec.allows_attachments);
        let call = || Call {
            command,
            args: args(),
            version,
            may_attach,
        };
        self.metrics.measure(&self.env, index, spans.len());
        if class == Class::Split(Join::ByPosition) {
            self.reply_strings(
                unit,
                id,
                args().skip(1).iter(),
                call(),
                &mut replies.bytes,
                |end| {
                    replies.ends.push(end);
                },
            );
        } else {
            if class == Class::Script {
                // Check memory before each script, since a batch's size does not bound what scripts allocate. Within a
                // transaction, which is admitted as a whole, there is no check.
                unit.is_out_of_memory =
                    step.share == Share::All && unit.is_admitted && self.has_run_out_of_memory(id);
                self.run_script(unit, command, args(), version, &mut replies.bytes);
                replies.is_abandoned = self.stores.latched(id).is_abandoned;
                if unit.is_admitted && self.may_run_out_of_memory() {
                    self.stores.report(id);
                }
            } else if self.commands.traits(index).job == JobKind::Read {
                if self.run_read_step(unit, (id, step), call(), replies) {
                    return replies.end();
                }
            } else {
                let out = &mut replies.bytes;
                let ran = if defers_effects {
                    self.call_engine(unit, id, call(), out)
                } else {
                    self.run_and_record(unit, id, call(), out)
                };
                if let Err(error) = ran {
                    self.metrics.count_failed(&error);
                }
            }
            replies.end();
        }
        self.end_step(step, replies);
    }

    /// Runs a batched read whose cost grows with its values. Returns true if it is long, and leaves its reply to a job.
    #[inline(never)]
    fn run_read_step(
        &mut self,
        unit: &mut Unit,
        (id, step): (ShardId, Step),
        call: Call<'_>,
        replies: &mut Replies,
    ) -> bool {
        let found = self.commands.found(step.index.into());
        let length = self.assess(unit, found, call.args, Some(id));
        if (replies.reads.is_empty()
            || self.may_hold_more(unit, replies.reads.iter().map(|(_, read)| read)))
            && let Some(read) = self.defer_read(unit, (found, length), call, (Some(id), 0))
        {
            replies.reads.push((step.start, read));
            return true;
        }
        let ran = self.run_timed(length, |shard| {
            shard.run_and_record(unit, id, call, &mut replies.bytes)
        });
        if let Err(error) = ran {
            self.metrics.count_failed(&error);
        }
        false
    }

    #[inline]
    pub(super) fn end_step(&mut self, step: Step, replies: &mut Replies) {
        if step.share == Share::Further {
            self.metrics.note_further_share();
        } else {
            self.metrics.note_run();
        }
        if self.metrics.is_measurement_due()
            && let Some(took) = self.metrics.settle_stopwatch(&self.env)
            && (crate::metrics::is_slow(&self.env, took) || self.metrics.counts_hot_keys())
        {
            replies.slow.push((step.start, took));
        }
    }

    #[cold]
    fn refuse_step(&mut self, step: Step, error: &ErrorReply, replies: &mut Replies) {
        self.metrics
            .stats()
            .count_command_error(step.index.into(), Failure::Rejected, error);
        Encoder::new(&mut replies.bytes, RespVersion::V2).error(error);
        replies.end();
        replies.refused.push(step.start);
    }

    /// Refuses the batched requests queued behind a slow script, except those whose pipelines may already have run in other stores.
    pub(crate) fn refuse_parts(&mut self, error: &ErrorReply) {
        for id in self.stores.held().to_vec() {
            while let Some(mut part) = self
                .shared
                .queues
                .take(id, |parts| parts.iter().position(|part| !part.has_shares))
            {
                for step in &part.steps {
                    self.refuse_step(*step, error, &mut part.replies);
                }
                self.unpin_part(&part);
                if let Some(ticket) = &part.stamp.ticket {
                    self.clients.count_part(&mut self.env, &self.stores, ticket);
                }
                self.return_queued_part(part);
            }
        }
    }
}
