//! One store's share of a batch: what to run there, and later the replies.

use crate::store::Dependencies;
use bytes::{Bytes, BytesMut};
use kevy_member::Written;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::{Attachment, RespVersion, Span};
use kevy_proto::time::UnixMillis;
use std::time::Duration;

/// The largest reply buffer that is kept for reuse.
const KEPT_BYTES: usize = 256 * 1024;

/// It belongs to one shard at a time: the sender, then whoever runs it, then the sender again.
#[derive(Debug, Default)]
pub(crate) struct Part {
    pub(super) store: ShardId,
    pub(super) stamp: Stamp,
    /// The arguments of all steps, in order.
    pub(super) spans: Vec<Span>,
    /// The keys of all steps: the index of each in `spans`.
    pub(super) keys: Vec<u32>,
    pub(super) steps: Vec<Step>,
    pub(super) callers: Vec<Caller>,
    /// How many replies the steps make.
    pub(super) reply_count: usize,
    /// About how long it takes, in lookups.
    pub(super) cost: usize,
    pub(super) writes: bool,
    /// Some step is only a share of its unit, so the part cannot be refused.
    pub(super) has_shares: bool,
    /// Such a unit writes and has several stores.
    pub(super) needs_group: bool,
    pub(super) replies: Replies,
}

/// What is decided once for a batch.
#[derive(Clone, Debug, Default)]
pub(super) struct Stamp {
    pub(super) sender: ShardId,
    /// The batch's place in the sender's table.
    pub(super) batch: usize,
    /// The requests, as they arrived.
    pub(super) input: Bytes,
    pub(super) unix: UnixMillis,
    pub(super) group: Option<u64>,
    /// As [`Dependencies::view`].
    pub(super) view: Option<u64>,
    /// The records that are reserved for it in the feeds of scopes.
    pub(super) records: Written,
}

/// A request, with only those of its keys that are in the part's store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    /// The request's number in the batch.
    pub(super) request: u32,
    /// The command's number in the command table.
    pub(super) index: u16,
    pub(super) spans: u16,
    pub(super) keys: u16,
    pub(super) share: Share,
    /// Blocked clients may be served before it, and keys evicted.
    pub(super) begins_unit: bool,
}

/// How much of its unit a step is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Share {
    All,
    /// A command of a transaction, or the share of a request that has its first key.
    First,
    /// Another share of a request. It does not count as a call.
    Further,
}

/// The session of consecutive steps.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    /// The number of its pipeline in the batch.
    pub(super) pipeline: usize,
    pub(super) steps: usize,
    pub(super) connection: ConnectionId,
    pub(super) version: RespVersion,
    pub(super) database: u32,
    pub(super) no_touch: bool,
    pub(super) longest_reply_bytes: usize,
}

/// What came of a part.
#[derive(Debug, Default)]
pub(super) struct Replies {
    /// The process has stopped in the middle of a script. There are no replies, and nothing was logged.
    pub(super) is_abandoned: bool,
    pub(super) bytes: BytesMut,
    /// Where each reply ends in `bytes`. `MGET` makes one for each key.
    pub(super) ends: Vec<usize>,
    pub(super) attachments: Vec<Attachment>,
    pub(super) dependencies: Dependencies,
    /// The requests that did not run, in order.
    pub(super) refused: Vec<u32>,
    /// The requests for the slow log.
    pub(super) slow: Vec<(u32, Duration)>,
    /// The pipelines whose replies were cut at their output limit.
    pub(super) overflowed: Vec<usize>,
}

impl Part {
    #[inline]
    pub(super) fn key<'a>(&self, number: usize, input: &'a [u8]) -> &'a [u8] {
        let span = self.spans[self.keys[number] as usize];
        &input[span.start..span.start + span.length]
    }

    /// Empties it, and keeps its buffers.
    pub(super) fn clear(&mut self) {
        self.stamp = Stamp::default();
        self.spans.clear();
        self.keys.clear();
        self.steps.clear();
        self.callers.clear();
        (self.reply_count, self.cost) = (0, 0);
        (self.writes, self.has_shares, self.needs_group) = (false, false, false);
        let Replies {
            mut bytes,
            mut ends,
            ..
        } = std::mem::take(&mut self.replies);
        if bytes.capacity() <= KEPT_BYTES {
            bytes.clear();
            ends.clear();
            (self.replies.bytes, self.replies.ends) = (bytes, ends);
        }
    }
}

impl Replies {
    /// Ends the reply that was appended to `bytes`.
    #[inline]
    pub(super) fn end(&mut self) {
        self.ends.push(self.bytes.len());
    }

    #[inline]
    fn start(&self, number: usize) -> usize {
        number.checked_sub(1).map_or(0, |last| self.ends[last])
    }

    /// A reply without its attachments.
    #[inline]
    pub(super) fn get(&self, number: usize) -> &[u8] {
        &self.bytes[self.start(number)..self.ends[number]]
    }

    /// Appends a reply to a session's output.
    #[inline]
    pub(super) fn copy(&self, number: usize, out: &mut BytesMut, attached: &mut Vec<Attachment>) {
        if !self.attachments.is_empty() {
            self.share_attachments(number, out.len(), attached);
        }
        out.extend_from_slice(self.get(number));
    }

    #[cold]
    fn share_attachments(&self, number: usize, offset: usize, attached: &mut Vec<Attachment>) {
        let start = self.start(number);
        let first = |from| self.attachments.partition_point(|of| of.offset < from);
        let within = &self.attachments[first(start)..first(self.ends[number])];
        attached.extend(within.iter().map(|of| Attachment {
            offset: offset + of.offset - start,
            bytes: of.bytes.clone(),
        }));
    }
}
