//! Puts the replies that each store has produced for a batch back in the order of each session's requests.

use super::part::{Part, Replies, fetch};
use super::{Batch, Pipeline, Reply, Request};
use crate::clients::WrittenAt;
use crate::clients::{Session, State};
use crate::jobs::reading::Read;
use crate::metrics::Route;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::executor::number;
use kevy_proto::command::Join;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Attachment, Encoder, RespVersion, reserve_rounded};
use smallvec::{SmallVec, smallvec};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many bytes of replies are prefetched. More would push the first out of the cache before they
/// are copied.
const FETCHED_BYTES: usize = 128 * 1024;

impl Shard {
    /// Accepts one store's replies to a batch, and answers the sessions that now have the replies of all their stores.
    pub(super) fn take_replies(&mut self, part: Box<Part>) {
        self.answer_callers(part);
        let submitted = &mut self.exec.batches.submitted;
        while submitted.pop_if(|last| last.is_none()).is_some() {}
    }

    fn answer_callers(&mut self, part: Box<Part>) {
        let (place, store) = (part.stamp.batch, part.store);
        let batch = self.exec.batches.submitted[place].take();
        let mut batch = batch.expect("a batch waits for all of its parts");
        if store != self.env.id() {
            fetch(&part.replies.ends);
            fetch(&part.replies.bytes[..part.replies.bytes.len().min(FETCHED_BYTES)]);
        }
        batch.parts[store.index()] = Some(part);
        batch.missing -= 1;
        if batch.recall.is_some() {
            let Some(ran) = self.take_back_scripts(batch) else {
                return;
            };
            batch = ran;
        } else if batch.missing == 0 && !batch.queries.is_empty() {
            let Some(merged) = self.merge_hits(batch) else {
                return;
            };
            batch = merged;
        }
        for at in 0..batch.part(store).callers.len() {
            let pipeline = batch.part(store).callers[at].pipeline;
            let time = batch.part(store).replies.times.get(at).copied();
            batch.pipelines[pipeline].time += time.unwrap_or_default();
            batch.pipelines[pipeline].missing -= 1;
            if batch.pipelines[pipeline].missing == 0 {
                let reads = batch.take_reads(pipeline);
                self.answer_pipeline(&batch, pipeline, reads);
            }
        }
        let batches = &mut self.exec.batches;
        if batch.missing > 0 {
            batches.submitted[place] = Some(batch);
        } else {
            batches.recycle(batch, &self.env);
        }
    }

    fn answer_pipeline(&mut self, batch: &Batch, number: usize, reads: Vec<(u32, Read)>) {
        let pipeline = &batch.pipelines[number];
        self.count_calls(batch, pipeline);
        let slot = self
            .clients
            .session_of(pipeline.connection)
            .map(|session| session.slot);
        let Some(mut session) = slot.and_then(|slot| self.clients.take_session(slot)) else {
            return;
        };
        if batch.replies(pipeline).any(|replies| replies.is_abandoned) {
            self.discard_output(&mut session);
            session.drain();
        } else if batch
            .replies(pipeline)
            .any(|replies| replies.overflowed.contains(&number))
        {
            session.overflow();
        } else if !reads.is_empty() {
            self.answer_with_reads(&mut session, (batch, pipeline), reads);
        } else {
            session
                .replies
                .complete_with(pipeline.reply_number, |out, attached| {
                    batch.write_replies(pipeline, (out, attached), |_, _| {});
                });
        }
        for replies in batch.replies(pipeline) {
            session
                .dependencies
                .merge_commits(replies.dependencies_of(number));
        }
        session.written_scopes.add(pipeline.scopes);
        if pipeline.has_written && self.may_forward(&session) {
            session.forwarded.note_write(WrittenAt::Here);
        }
        let last = batch.requests[pipeline.requests.end - 1];
        session.client.last_command = self.commands.all()[usize::from(last.index)].full_name;
        session.client.last_request = self.env.now().monotonic;
        session.client.requests += pipeline.requests.len() as u64;
        session.client.time += pipeline.time;
        if batch
            .replies(pipeline)
            .any(|replies| !replies.slow.is_empty())
        {
            self.report_timed_requests(&session, batch, pipeline);
        }
        if session.waits_for_shards() && !session.has_job {
            session.state = State::Open;
            // Pause a session that should move to another shard. It can move only between requests, and a busy pipeline would otherwise
            // always have some in flight.
            if pipeline.is_cut || session.is_leaving {
                self.end_slice(&mut session);
            }
        }
        self.exec.batches.released.push_back(session.slot);
        self.clients.put_session(session);
    }

    /// Starts the job that completes the replies of a pipeline with long reads.
    #[cold]
    fn answer_with_reads(
        &mut self,
        session: &mut Session,
        (batch, pipeline): (&Batch, &Pipeline),
        mut reads: Vec<(u32, Read)>,
    ) {
        reads.sort_unstable_by_key(|(start, _)| *start);
        let (mut bytes, mut attachments, mut gaps) =
            (BytesMut::new(), Vec::new(), reads.iter_mut().peekable());
        batch.write_replies(pipeline, (&mut bytes, &mut attachments), |start, offset| {
            if let Some((_, read)) = gaps.next_if(|(other, _)| *other == start) {
                read.offset = offset;
            }
        });
        debug_assert!(
            gaps.next().is_none(),
            "each read is a request of the pipeline"
        );
        let reads = reads.into_iter().map(|(_, read)| read).collect();
        self.start_reading(session, pipeline.reply_number, (bytes, attachments), reads);
    }

    fn count_calls(&mut self, batch: &Batch, pipeline: &Pipeline) {
        let has_refused = batch
            .replies(pipeline)
            .any(|replies| !replies.refused.is_empty());
        for alike in batch.requests[pipeline.requests.clone()]
            .chunk_by(|one, other| one.index == other.index)
        {
            let is_refused = |request: &&Request| {
                batch
                    .replies(pipeline)
                    .any(|replies| replies.refused.binary_search(&request.start).is_ok())
            };
            let refused = if has_refused {
                alike.iter().filter(is_refused).count()
            } else {
                0
            };
            let (index, calls) = (alike[0].index.into(), (alike.len() - refused) as u64);
            self.metrics.stats().count_calls(index, calls);
            // Batches do not execute `MULTI` and `EXEC` themselves, so their durations are recorded here, as zero.
            if matches!(alike[0].reply, Reply::Multi(_) | Reply::Exec) {
                self.metrics
                    .count_duration(&self.env, index, Duration::ZERO, calls);
            }
        }
        self.metrics.stats().transactions += pipeline.wide_units;
        let route = if batch.recall.is_some() {
            Route::Script
        } else {
            Route::Batched
        };
        self.metrics
            .stats()
            .routing
            .count(route, pipeline.requests.len() as u64);
    }

    /// Passes the requests that were timed one by one to the slow log and to `HOTKEYS`.
    #[cold]
    fn report_timed_requests(&mut self, session: &Session, batch: &Batch, pipeline: &Pipeline) {
        let mut slow = BTreeMap::<_, Duration>::new();
        // Batches do not execute `MULTI` itself, so it is added here. It enters the slow log only if the threshold is zero.
        for request in &batch.requests[pipeline.requests.clone()] {
            if matches!(request.reply, Reply::Multi(_)) {
                slow.insert(request.start as usize, Duration::ZERO);
            }
        }
        for timed in batch.replies(pipeline).map(|replies| &replies.slow) {
            let [first, end] = [pipeline.input.start, pipeline.input.end]
                .map(|offset| timed.partition_point(|(start, _)| (*start as usize) < offset));
            for (start, took) in &timed[first..end] {
                *slow.entry(*start as usize).or_default() += *took;
            }
        }
        let has_replies = batch
            .replies(pipeline)
            .all(|replies| !replies.is_abandoned && replies.overflowed.is_empty());
        let sizes =
            (self.metrics.counts_hot_keys() && has_replies).then(|| batch.reply_sizes(pipeline));
        for (at, request) in batch.requests[pipeline.requests.clone()].iter().enumerate() {
            let start = request.start as usize;
            let Some(took) = slow.get(&start) else {
                continue;
            };
            let mut spans = Vec::new();
            session
                .decoder
                .decode_whole(&batch.input, start, usize::MAX, &mut spans);
            let (args, client) = (Args::new(&batch.input, &spans), &session.client.name);
            self.metrics
                .log_slow(&self.env, &session.peer.address, client, args, *took);
            if let Some(sizes) = &sizes {
                self.count_for_keys(request.index.into(), args, *took, sizes[at]);
            }
        }
    }
}

impl Batch {
    /// The reply buffers of the stores that a pipeline has used.
    fn replies(&self, pipeline: &Pipeline) -> impl Iterator<Item = &Replies> {
        pipeline
            .cursors
            .iter()
            .map(|(store, _)| &self.part(*store).replies)
    }

    /// Takes the long reads of a pipeline whose stores have all replied.
    #[inline]
    fn take_reads(&mut self, pipeline: usize) -> Vec<(u32, Read)> {
        let (pipeline, mut reads) = (&self.pipelines[pipeline], Vec::new());
        for (store, _) in &pipeline.cursors {
            if let Some(part) = self.parts[store.index()]
                .as_mut()
                .filter(|part| !part.replies.reads.is_empty())
            {
                let is_own =
                    |(start, _): &mut (u32, Read)| pipeline.input.contains(&(*start as usize));
                reads.extend(part.replies.reads.extract_if(.., is_own));
            }
        }
        reads
    }

    /// The size of the reply to each request of a pipeline.
    fn reply_sizes(&self, pipeline: &Pipeline) -> Vec<usize> {
        let (mut out, mut attached, mut starts) = (BytesMut::new(), Vec::new(), Vec::new());
        self.write_replies(pipeline, (&mut out, &mut attached), |_, at| starts.push(at));
        starts.push(out.len());
        let mut sizes: Vec<_> = starts.windows(2).map(|of| of[1] - of[0]).collect();
        for Attachment { offset, bytes } in attached {
            sizes[starts.partition_point(|start| *start <= offset) - 1] += bytes.len();
        }
        sizes
    }

    /// Appends a pipeline's replies. Before each, `note` gets the offset of its request in the input, and its own in `out`.
    fn write_replies(
        &self,
        pipeline: &Pipeline,
        (out, attached): (&mut BytesMut, &mut Vec<Attachment>),
        mut note: impl FnMut(u32, usize),
    ) {
        /// The integers, status replies and array headers encoded here are the same in all RESP versions.
        const VERSION: RespVersion = RespVersion::V2;
        let mut cursors: SmallVec<[_; 8]> = smallvec![Cursor::default(); self.parts.len()];
        for (store, first) in &pipeline.cursors {
            cursors[store.index()] = Cursor::new(&self.part(*store).replies, *first);
        }
        if self.pipelines.len() == 1 {
            reserve_rounded(
                out,
                self.replies(pipeline)
                    .map(|replies| replies.bytes.len())
                    .sum(),
            );
        }
        let (cursors, mut sources) = (&mut cursors[..], &self.sources[pipeline.first_source..]);
        for request in &self.requests[pipeline.requests.clone()] {
            note(request.start, out.len());
            match request.reply {
                Reply::Whole(store) => cursors[store.index()].copy_next(out, attached),
                Reply::Joined(how, count) => {
                    let own: &[ShardId];
                    (own, sources) = sources.split_at(count.into());
                    if how == Join::ByPosition {
                        Encoder::new(out, VERSION).array(own.len());
                        for store in own {
                            cursors[store.index()].copy_next(out, attached);
                        }
                        continue;
                    }
                    let replies = own.iter().map(|store| cursors[store.index()].next());
                    if how == Join::Sum {
                        Encoder::new(out, VERSION).integer(replies.map(number).sum());
                    } else {
                        // An `MSET` that was split over several stores gets the same reply from each, so the last one is used.
                        out.extend_from_slice(replies.fold(&[], |_, reply| reply));
                    }
                }
                Reply::Multi(count) => {
                    let mut reply = Encoder::new(out, VERSION);
                    reply.simple("OK");
                    (0..count).for_each(|_| reply.simple("QUEUED"));
                    reply.array(count.into());
                }
                Reply::Exec => {}
            }
        }
    }
}

/// Reads one store's replies to a batch, in order.
#[derive(Clone, Default)]
struct Cursor<'a> {
    bytes: &'a [u8],
    /// The offset of the next reply in `bytes`. `ends` and `attachments` hold the unread items.
    start: usize,
    ends: std::slice::Iter<'a, usize>,
    attachments: &'a [Attachment],
}

impl<'a> Cursor<'a> {
    fn new(replies: &'a Replies, first: usize) -> Self {
        let start = first.checked_sub(1).map_or(0, |last| replies.ends[last]);
        let earlier = replies
            .attachments
            .partition_point(|attachment| attachment.offset < start);
        Self {
            bytes: &replies.bytes,
            start,
            ends: replies.ends[first..].iter(),
            attachments: &replies.attachments[earlier..],
        }
    }

    /// The next reply, without the large values that it shares with the keyspace.
    #[inline]
    fn next(&mut self) -> &'a [u8] {
        let end = *self.ends.next().expect("each step has replied");
        &self.bytes[std::mem::replace(&mut self.start, end)..end]
    }

    #[inline]
    fn copy_next(&mut self, out: &mut BytesMut, attached: &mut Vec<Attachment>) {
        out.extend_from_slice(self.next());
        if !self.attachments.is_empty() {
            self.attach(out.len(), attached);
        }
    }

    /// A reply refers to large values by offset instead of containing them. This adds those of the reply just copied to `attached`, with
    /// offsets adjusted to the output, in which the reply ends at `end`.
    #[cold]
    fn attach(&mut self, end: usize, attached: &mut Vec<Attachment>) {
        while let [first, rest @ ..] = self.attachments
            && first.offset < self.start
        {
            attached.push(Attachment {
                offset: end - (self.start - first.offset),
                bytes: first.bytes.clone(),
            });
            self.attachments = rest;
        }
    }
}
