//! Puts the replies of a batch's parts back in the order of each session's requests.

use super::part::{Part, Replies};
use super::{Batch, Pipeline};
use crate::clients::{Session, State};
use crate::exec::parse::command_table::{Class, CommandTable};
use crate::exec::reply::join::number;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::Join;
use kevy_proto::resp::{Args, Attachment, Encoder, RespVersion};
use smallvec::{SmallVec, smallvec};
use std::collections::BTreeMap;
use std::time::Duration;

impl Shard {
    /// Answers the sessions that have waited for this part alone.
    pub(super) fn take_replies(&mut self, part: Box<Part>) {
        let (place, store) = (part.stamp.batch, part.store);
        let batch = self.exec.batches.submitted[place].take();
        let mut batch = batch.expect("a batch waits for all of its parts");
        batch.parts[store.index()] = Some(part);
        batch.missing -= 1;
        for at in 0..batch.part(store).callers.len() {
            let pipeline = batch.part(store).callers[at].pipeline;
            batch.pipelines[pipeline].missing -= 1;
            if batch.pipelines[pipeline].missing == 0 {
                self.answer_pipeline(&batch, pipeline);
            }
        }
        let batches = &mut self.exec.batches;
        if batch.missing > 0 {
            batches.submitted[place] = Some(batch);
        } else {
            batches.recycle(batch);
            while batches.submitted.pop_if(|last| last.is_none()).is_some() {}
        }
    }

    fn answer_pipeline(&mut self, batch: &Batch, number: usize) {
        let pipeline = &batch.pipelines[number];
        self.count_calls(batch, pipeline);
        let slot = self
            .clients
            .session_of(pipeline.connection)
            .map(|of| of.slot);
        let Some(mut session) = slot.and_then(|slot| self.clients.take_session(slot)) else {
            return;
        };
        if batch.replies(pipeline).any(|of| of.is_abandoned) {
            self.discard_output(&mut session);
            session.drain();
        } else if batch
            .replies(pipeline)
            .any(|of| of.overflowed.contains(&number))
        {
            session.overflow();
        } else {
            session
                .replies
                .complete_with(pipeline.reply_number, |out, attached| {
                    batch.write_replies(pipeline, &self.commands, out, attached);
                });
        }
        for replies in batch.replies(pipeline) {
            session.dependencies.merge_commits(&replies.dependencies);
        }
        session.written_scopes.add(pipeline.scopes);
        let last = batch.requests[pipeline.requests.end - 1];
        session.client.last_command = self.commands.all()[usize::from(last.index)].full_name;
        session.client.last_request = self.env.now().monotonic;
        session.client.requests += pipeline.requests.len() as u64;
        if batch.replies(pipeline).any(|of| !of.slow.is_empty()) {
            self.log_slow_requests(&session, batch, pipeline);
        }
        if session.waits_for_shards() {
            session.state = State::Open;
            if pipeline.is_cut {
                self.end_slice(&mut session);
            }
        }
        self.exec.batches.released.push_back(session.slot);
        self.clients.put_session(session);
    }

    fn count_calls(&mut self, batch: &Batch, pipeline: &Pipeline) {
        let has_refused = batch.replies(pipeline).any(|of| !of.refused.is_empty());
        let is_refused = |at: usize| {
            batch
                .replies(pipeline)
                .any(|of| of.refused.binary_search(&(at as u32)).is_ok())
        };
        for at in pipeline
            .requests
            .clone()
            .filter(|at| !(has_refused && is_refused(*at)))
        {
            let index = usize::from(batch.requests[at].index);
            self.metrics.stats().count_call(index);
            // No part runs these.
            if matches!(self.commands.class(index), Class::Multi | Class::Exec) {
                self.metrics
                    .count_duration(&self.env, index, Duration::ZERO, 1);
            }
        }
        self.metrics.stats().transactions += pipeline.wide_units;
    }

    #[cold]
    fn log_slow_requests(&self, session: &Session, batch: &Batch, pipeline: &Pipeline) {
        let mut slow = BTreeMap::<_, Duration>::new();
        for (request, took) in batch.replies(pipeline).flat_map(|of| &of.slow) {
            *slow.entry(*request as usize).or_default() += *took;
        }
        for (request, took) in slow.range(pipeline.requests.clone()) {
            let (start, mut spans) = (batch.requests[*request].start as usize, Vec::new());
            session
                .decoder
                .decode_whole(&batch.input, start, usize::MAX, &mut spans);
            let (args, client) = (Args::new(&batch.input, &spans), &session.client.name);
            self.metrics
                .log_slow(&self.env, &session.peer.address, client, args, *took);
        }
    }
}

impl Batch {
    /// What came of the parts of a pipeline.
    fn replies(&self, pipeline: &Pipeline) -> impl Iterator<Item = &Replies> {
        pipeline
            .cursors
            .iter()
            .map(|(store, _)| &self.part(*store).replies)
    }

    fn write_replies(
        &self,
        pipeline: &Pipeline,
        commands: &CommandTable,
        out: &mut BytesMut,
        attached: &mut Vec<Attachment>,
    ) {
        /// What is encoded here is the same in all versions.
        const VERSION: RespVersion = RespVersion::V2;
        let mut cursors: SmallVec<[usize; 16]> = smallvec![0; self.parts.len()];
        for (store, first) in &pipeline.cursors {
            cursors[store.index()] = *first;
        }
        if self.pipelines.len() == 1 {
            out.reserve(self.replies(pipeline).map(|of| of.bytes.len()).sum());
        }
        let mut sources = self.sources[pipeline.first_source..].iter().map(|store| {
            let cursor = &mut cursors[store.index()];
            *cursor += 1;
            (&self.part(*store).replies, *cursor - 1)
        });
        for request in &self.requests[pipeline.requests.clone()] {
            let count = usize::from(request.count);
            let own = sources.by_ref().take(count);
            match commands.class(request.index.into()) {
                Class::Multi => {
                    let mut reply = Encoder::new(out, VERSION);
                    reply.simple("OK");
                    (0..count).for_each(|_| reply.simple("QUEUED"));
                    reply.array(count);
                }
                Class::Split(Join::ByPosition) => {
                    Encoder::new(out, VERSION).array(count);
                    own.for_each(|(replies, at)| replies.copy(at, out, attached));
                }
                Class::Split(Join::Sum) => {
                    let sum = own.map(|(replies, at)| number(replies.get(at))).sum();
                    Encoder::new(out, VERSION).integer(sum);
                }
                // The shares of an `MSET` all say the same.
                Class::Split(_)
                | Class::OneKey
                | Class::Together
                | Class::Script
                | Class::Exec
                | Class::Other => {
                    if let Some((replies, at)) = own.last() {
                        replies.copy(at, out, attached);
                    }
                }
            }
        }
    }
}
