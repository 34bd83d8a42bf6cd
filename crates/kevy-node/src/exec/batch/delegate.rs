//! Delegates pipelines of scripts that may use any key. Only one such script runs at a time, so under contention the
//! shards send them to shard 0, which keeps the keys in one core's cache.
//!
//! Such a batch has one pipeline and one part, and bypasses the stores' queues: each script is admitted when it runs.
//! Scripts that shard 0 does not run are returned to their session.

use super::collect::Kind;
use super::part::{Part, Replies};
use super::select::{FEWEST_REQUESTS, LONGEST_REQUEST_BYTES};
use super::{Batch, Pipelines};
use crate::clients::Session;
use crate::exec::Message;
use crate::exec::Unit;
use crate::exec::admit::admission::Allowed;
use crate::exec::parse::command_table::Class;
use crate::exec::parse::lookahead::Window;
use crate::exec::reply::reply_limit::ReplyLimit;
use crate::exec::request::{GLOBAL_LOCK_EXTENSION, TIME_SLICE};
use crate::metrics::Exclusive;
use crate::shard::Shard;
use kevy_engine::Command;
use kevy_engine::executor::is_whole;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Decoder};
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

const RUNNER: ShardId = ShardId(0);
/// How long a shard keeps sending scripts to shard 0 after one of its scripts had to wait for the global lock.
const DELEGATION_TIME: Duration = Duration::from_millis(100);

impl Shard {
    pub(crate) fn note_contended_script(&mut self) {
        self.exec.batches.delegates_until = self.env.now().monotonic + DELEGATION_TIME;
    }

    /// Sends the leading scripts among the decoded requests to shard 0, if that is worthwhile. Returns the
    /// offset in `input` where they end.
    #[inline(never)]
    pub(in crate::exec) fn delegate_scripts(
        &mut self,
        (session, decoder): (&mut Session, &Decoder),
        window: &mut Window,
        input: &[u8],
    ) -> Option<usize> {
        if self.env.id() == RUNNER
            || self.stores.has_global_lock()
            || !self.restrictions(session).allows_delegation()
        {
            return None;
        }
        let fewest = if self.env.forces_batch() {
            1
        } else if self.env.now().monotonic < self.exec.batches.delegates_until {
            FEWEST_REQUESTS
        } else {
            return None;
        };
        let mut selected = 0..select_scripts(window, input);
        let end = selected.end;
        let count = (selected
            .find(|at| self.is_slow_script(window.get(*at).command(), window.args(*at, input))))
        .unwrap_or(end);
        if count < fewest {
            return None;
        }
        self.submit_batch();
        let end = self.collect((session, decoder), window, input, count, Kind::Delegated);

        let mut batch = self.exec.batches.close().expect("it has the scripts");
        let mut part = batch.parts[RUNNER.index()].take().expect("it is not away");
        let place = self.exec.batches.free_place();
        (batch.missing, batch.recall) = (1, Some(Arc::default()));
        (part.stamp.sender, part.stamp.batch) = (self.env.id(), place);
        (part.stamp.input, part.stamp.recall) = (batch.input.clone(), batch.recall.clone());
        self.exec.batches.submitted[place] = Some(batch);
        self.metrics.stats().batches += 1;
        self.send(RUNNER, Message::Dispatch(Pipelines(part)));
        Some(end)
    }

    /// Cancels the scripts that this shard has sent to shard 0 and that have not started yet, so that a client cannot write after
    /// `CLIENT KILL`.
    pub(crate) fn recall_scripts(&self) {
        let batches = self.exec.batches.submitted.iter().flatten();
        for recall in batches.filter_map(|batch| batch.recall.as_ref()) {
            recall.store(true, SeqCst);
        }
    }

    /// On shard 0: runs the scripts that another shard has sent, until one would be refused or the time slice ends.
    pub(crate) fn run_delegated(&mut self, Pipelines(mut part): Pipelines) {
        if let (false, Some(recall)) = (self.exec.is_serving_while_busy, part.stamp.recall.take()) {
            let mut replies = take(&mut part.replies);
            self.metrics.start_stopwatch(&self.env);
            self.metrics.take_time();
            self.run_scripts(&part, &recall, &mut replies);
            self.metrics.settle_stopwatch(&self.env);
            replies.times.push(self.metrics.take_time());
            self.stores.release();
            part.replies = replies;
        }
        self.return_part(part);
    }

    fn run_scripts(&mut self, part: &Part, recall: &AtomicBool, replies: &mut Replies) {
        let end = self.metrics.last_reading() + TIME_SLICE + GLOBAL_LOCK_EXTENSION;
        let (caller, mut arguments, mut spans) =
            (&part.callers[0], part.arguments.iter(), Vec::new());
        let limit = ReplyLimit {
            bytes: caller.longest_reply_bytes,
            is_exceeded: false,
        };
        let unit = &mut Unit::default();
        for step in &part.steps {
            spans.clear();
            spans.extend(
                arguments
                    .by_ref()
                    .take(step.arguments.into())
                    .map(|argument| argument.span(*step)),
            );
            let args = Args::new(&part.stamp.input, &spans);
            let command = self.commands.found(step.index.into()).on_keys();
            // The scripts that do not run here go back to their session.
            if !self.admit_script(caller.selection.database, command, args) || recall.load(SeqCst) {
                break;
            }
            self.metrics
                .stats()
                .routing
                .count_exclusive(Exclusive::Script);
            unit.act_for(caller, limit);
            unit.unix_micros = None;
            self.run_step(
                unit,
                (RUNNER, false),
                *step,
                (&part.stamp.input, &spans, caller.version),
                replies,
            );
            replies.is_abandoned = self.exec.is_stopped;
            if take(&mut unit.reply_limit).is_exceeded {
                replies.overflowed.push(caller.pipeline);
            }
            if let Some(mut sender) = part.sender(caller, *step, command.name) {
                sender.number = Some(caller.unit_base.wrapping_add(step.start));
                self.set_sender(unit, sender);
            }
            self.end_unit(unit, &mut replies.dependencies);
            if !replies.overflowed.is_empty() || self.metrics.last_reading() > end {
                break;
            }
        }
    }

    /// Locks all stores for a script that another shard has sent. Returns false if the script would be refused or have to wait, which is
    /// left to the sending shard.
    fn admit_script(&mut self, database: u32, command: &Command, args: Args<'_>) -> bool {
        (!self.exceeds_maxmemory() || self.evict().is_some())
            && self.acquire_all(&[]).is_ok()
            && self.begin_unit()
            && self.admits_batches()
            && self.allowed() == Allowed::Writes
            && self.admit_keys(command, args).is_ok()
            && self.foresee_renames(database, command, args).is_empty()
    }

    /// Handles a batch of scripts that shard 0 has returned. Those that did not run go back to their session. Returns the batch with the
    /// rest, or `None` if none ran.
    pub(super) fn take_back_scripts(&mut self, mut batch: Batch) -> Option<Batch> {
        let replies = &batch.part(RUNNER).replies;
        let (count, scopes) = (replies.ends.len(), replies.dependencies.scopes());
        if count == 0 {
            self.hand_back(batch);
            return None;
        }
        let pipeline = &mut batch.pipelines[0];
        (pipeline.requests.end, pipeline.scopes) = (count, scopes);
        if let Some(next) = batch.requests.get(count)
            && let Some(session) = self.clients.session_of(pipeline.connection)
        {
            session.put_back(&batch.input[next.start as usize..]);
        }
        Some(batch)
    }
}

/// Counts the leading decoded requests that are scripts which shard 0 can run, and assigns them to that shard.
pub(super) fn select_scripts(window: &mut Window, input: &[u8]) -> usize {
    let is_selected = |at: &usize| {
        let request = window.get(*at);
        request.traits.class == Class::Script
            && request.end - request.start <= LONGEST_REQUEST_BYTES
            && is_whole(request.command().keys, window.args(*at, input))
    };
    let count = (0..window.len()).take_while(is_selected).count();
    (0..count).for_each(|at| window.locate(at, RUNNER));
    count
}
