//! Replies with gaps. Each gap belongs to a long read that has its place in the order of requests already, and that a worker fills in.

use super::task::{Clock, Signals, Worker};
use bytes::BytesMut;
use kevy_engine::keyspace::{Listing, Names, Scratch};
use kevy_engine::search::Search;
use kevy_engine::{Command, Context, Effects};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Attachment, Encoder, ErrorReply, RequestBuffer, RespVersion};
use kevy_proto::time::Now;
use std::sync::Arc;
use std::time::Duration;

const REPLACED: ErrorReply =
    ErrorReply::text("LOADING The keys were replaced by a full sync while they were listed");

/// A command whose reply is missing from a [`Reading`].
#[derive(Debug)]
pub(crate) struct Read {
    /// Where in the other replies its own belongs.
    pub(crate) offset: usize,
    pub(crate) version: RespVersion,
    pub(crate) source: Source,
    pub(crate) call: Call,
}

/// A command that has run as a job, for the statistics.
#[derive(Debug)]
pub(crate) struct Call {
    /// The command's number in the command table.
    pub(crate) index: usize,
    pub(crate) request: RequestBuffer,
    /// The hash under which the history knows the request, if its time cannot be estimated.
    pub(crate) hash: Option<u64>,
    pub(crate) took: Duration,
    pub(crate) reply_bytes: usize,
    pub(crate) error: Option<ErrorReply>,
}

#[derive(Debug)]
pub(crate) enum Source {
    Values(&'static Command, Box<Scratch>, Now),
    Names(NameList),
    /// A query, with the number of threads that it may use.
    Search(Box<Search>, usize),
}

/// The keys that `KEYS` or `SCAN` has found so far.
#[derive(Debug)]
pub(crate) struct NameList {
    pub(crate) listing: Listing,
    pub(crate) database: u32,
    /// The stores that have further names, the next one last.
    pub(crate) stores: Vec<ShardId>,
    /// `None` if a store has lost the listing.
    pub(crate) parts: Option<Vec<Names>>,
    /// The cursor that `SCAN` replies with.
    pub(crate) cursor: Option<u64>,
}

/// The replies to a command, a transaction or a batched pipeline.
#[derive(Debug)]
pub(crate) struct Reading {
    /// The number of the session's reply that this fills.
    pub(crate) number: u64,
    pub(crate) bytes: BytesMut,
    pub(crate) attachments: Vec<Attachment>,
    /// Ordered by offset.
    pub(crate) reads: Vec<Read>,
    /// The client's output limit.
    pub(crate) limit_bytes: usize,
    pub(crate) signals: Arc<Signals>,
}

/// A [`Reading`] without gaps.
#[derive(Debug)]
pub(crate) struct Completed {
    pub(crate) number: u64,
    /// `None` if the replies exceed the client's output limit.
    pub(crate) bytes: Option<BytesMut>,
    pub(crate) calls: Vec<Call>,
}

impl Read {
    pub(crate) fn shared_bytes(&self) -> usize {
        match &self.source {
            Source::Values(_, scratch, _) => scratch.shared_bytes(),
            Source::Names(_) | Source::Search(..) => 0,
        }
    }
}

impl Reading {
    pub(super) fn shared_bytes(&self) -> usize {
        self.reads.iter().map(Read::shared_bytes).sum()
    }

    /// The first read that cannot go on without a store, and that store. Its shard must then take a step of it.
    pub(crate) fn next_step(&mut self) -> Option<(&mut Read, ShardId)> {
        if self.signals.is_cancelled() {
            return None;
        }
        self.reads.iter_mut().find_map(|read| {
            let id = match &read.source {
                Source::Names(list) => list.stores.last().copied(),
                Source::Search(search, _) => search.shard_to_read(),
                Source::Values(..) => None,
            };
            Some((read, id?))
        })
    }

    /// Advances the queries until each has ended or needs a store.
    pub(super) fn compute_searches(&mut self, worker: &Worker, clock: Clock) {
        let is_cancelled = || self.signals.is_cancelled();
        for read in &mut self.reads {
            if let Source::Search(search, threads) = &mut read.source {
                let compute = || {
                    search.compute(&|chores| worker.run_chores(*threads, chores), &is_cancelled);
                };
                read.call.took += clock.time(compute).1;
            }
        }
    }

    pub(super) fn complete(self, clock: Clock) -> Completed {
        let (mut out, mut calls, mut copied) = (BytesMut::new(), Vec::new(), 0);
        let mut attachments = self.attachments.iter().peekable();
        let mut copy_up_to = |end: usize, out: &mut BytesMut| {
            while let Some(attachment) = attachments.next_if(|attachment| attachment.offset < end) {
                out.extend_from_slice(&self.bytes[copied..attachment.offset]);
                out.extend_from_slice(&attachment.bytes);
                copied = attachment.offset;
            }
            out.extend_from_slice(&self.bytes[copied..end]);
            copied = end;
        };
        let mut fits = !self.signals.is_cancelled();
        for Read {
            offset,
            version,
            source,
            mut call,
        } in self.reads
        {
            if fits {
                copy_up_to(offset, &mut out);
                let start = out.len();
                let reply = Encoder::new(&mut out, version).with_limit(self.limit_bytes);
                let ((result, is_over_limit), took) =
                    clock.time(|| source.reply(&call.request, reply));
                (call.took, call.error, fits) = (call.took + took, result.err(), !is_over_limit);
                call.reply_bytes = out.len().saturating_sub(start);
            }
            calls.push(call);
        }
        if fits {
            copy_up_to(self.bytes.len(), &mut out);
        }
        Completed {
            number: self.number,
            bytes: fits.then_some(out),
            calls,
        }
    }
}

impl Source {
    /// Writes the reply, which may be an error, and returns whether it has exceeded the encoder's limit.
    fn reply(
        self,
        request: &RequestBuffer,
        mut reply: Encoder<'_>,
    ) -> (Result<(), ErrorReply>, bool) {
        match self {
            Self::Values(command, mut scratch, now) => {
                let effects = &mut Effects::off();
                let mut context = Context::new(scratch.keyspace(), reply, effects, now);
                (
                    context.run(command, request.args()),
                    context.reply.is_over_limit(),
                )
            }
            Self::Search(search, _) => {
                let result = search.reply(&mut reply);
                let result = result.inspect_err(|error| reply.error(error));
                (result, reply.is_over_limit())
            }
            Self::Names(NameList { parts: None, .. }) => {
                reply.error(&REPLACED);
                (Err(REPLACED), false)
            }
            Self::Names(NameList {
                parts: Some(parts),
                cursor,
                ..
            }) => {
                if let Some(cursor) = cursor {
                    reply.array(2);
                    reply.bulk_integer(cursor as i64);
                }
                reply.array(parts.iter().map(|names| names.count).sum());
                parts
                    .into_iter()
                    .for_each(|names| reply.raw(&names.encoded));
                (Ok(()), reply.is_over_limit())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_engine::Keyspace;

    fn read(offset: usize, line: &str) -> Read {
        let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
        let command = kevy_log::COMMANDS.find(request.args()).unwrap();
        let scratch = Box::new(Scratch::like(&mut Keyspace::new(1)));
        let call = Call {
            index: 0,
            request,
            hash: None,
            took: Duration::ZERO,
            reply_bytes: 0,
            error: None,
        };
        Read {
            offset,
            version: RespVersion::V2,
            source: Source::Values(command, scratch, Now::default()),
            call,
        }
    }

    fn reading(limit_bytes: usize) -> Reading {
        Reading {
            number: 7,
            bytes: BytesMut::from(&b"$1\r\n\r\n+OK\r\n"[..]),
            attachments: vec![Attachment {
                offset: 4,
                bytes: "v".into(),
            }],
            reads: vec![
                read(0, "HGETALL k"),
                read(6, "LRANGE k 0 x"),
                read(6, "BITCOUNT k"),
            ],
            limit_bytes,
            signals: Arc::default(),
        }
    }

    #[test]
    fn each_read_fills_its_gap_among_the_other_replies() {
        let completed = reading(usize::MAX).complete(Clock::default());
        let expected =
            "*0\r\n$1\r\nv\r\n-ERR value is not an integer or out of range\r\n:0\r\n+OK\r\n";
        assert_eq!(completed.bytes.unwrap(), expected);
        let failed: Vec<_> = completed
            .calls
            .iter()
            .map(|call| call.error.is_some())
            .collect();
        assert_eq!(failed, [false, true, false]);
    }

    #[test]
    fn replies_beyond_the_output_limit_are_dropped() {
        assert!(reading(8).complete(Clock::default()).bytes.is_none());
    }
}
