//! One store's share of a batch: what to run there, and later the replies.

use super::replay::Replay;
use super::select::LONGEST_REQUEST_BYTES;
use crate::clients::{Selection, Ticket};
use crate::jobs::reading::Read;
use crate::store::Dependencies;
use bytes::{Bytes, BytesMut};
use std::ops::Range;

use kevy_engine::search::Hits;
use kevy_log::clients::Client;
use kevy_log::commit_groups::Sender;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::{Attachment, ErrorReply, RespVersion, Span};
use kevy_proto::time::UnixMillis;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

/// The largest reply buffer that is kept for reuse.
const KEPT_BYTES: usize = 256 * 1024;

/// One store's share of a batch. It belongs to one shard at a time: the sender, then whoever runs
/// it, then the sender again.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Part {
    pub(super) store: ShardId,
    pub(super) stamp: Stamp,
    /// Set for other work than commands on keys, such as applying log entries.
    pub(super) internal_work: Option<InternalWork>,
    /// The arguments of all commands in `steps`, in order.
    pub(super) arguments: Vec<Argument>,
    pub(super) steps: Vec<Step>,
    pub(super) callers: Vec<Caller>,
    /// For each transaction with commands for this store: where its `MULTI` and its `EXEC` begin in the input.
    pub(super) transactions: Vec<Range<u32>>,
    /// How many replies there are beyond one for each command. `MGET` makes one for each key.
    pub(super) extra_replies: usize,
    /// The estimated cost in key lookups, beyond one for each command.
    pub(super) extra_cost: usize,
    /// Whether a request would hold up the sending shard, so that the store's own shard is worth waking even if it is inactive.
    pub(super) is_slow: bool,
    /// Whether there is a script with a loop, or a command that is known to traverse a large value.
    pub(super) may_take_long: bool,
    pub(super) writes: bool,
    /// Whether these pipelines also have requests for other stores, so that this store's requests cannot be refused alone.
    pub(super) has_shares: bool,
    /// Whether one of the pipelines writes and spans several stores, so that all its writes must be logged in one commit group.
    pub(super) needs_pin: bool,
    pub(super) replies: Replies,
}

/// Work other than commands on keys that can be queued for a store.
#[derive(Debug)]
pub(super) enum InternalWork {
    /// Moves the store's buffered commits to the stream for Redis replicas.
    Cut,
    Replay(Box<Replay>),
    /// Runs these search queries on the store. Unlike the other kinds of work, this returns a result to the shard that queued it.
    Search(Vec<Arc<super::search::Parsed>>),
}

/// The data of a batch that each store needs to run its share of the requests.
#[derive(Clone, Debug, Default)]
pub(super) struct Stamp {
    pub(super) sender: ShardId,
    /// The batch's index in the sender's table of submitted batches.
    pub(super) batch: usize,
    /// The requests, as they arrived.
    pub(super) input: Bytes,
    pub(super) unix: UnixMillis,
    /// Set if the batch's writes to several stores must form one log entry. It delays logging until all of them are committed.
    pub(super) pin: Option<Arc<Pin>>,
    /// Orders the batch's notifications and invalidations. Set only if some client can observe their order.
    pub(super) ticket: Option<Arc<Ticket>>,
    /// The version of the assignment of scopes (key prefixes) to members against which the requests were checked; see
    /// [`Dependencies::view`].
    pub(super) view: Option<u64>,
    /// For scripts that were sent to shard 0: setting this flag cancels those that have not begun.
    pub(super) recall: Option<Arc<AtomicBool>>,
}

/// Keeps the log from writing a commit group until all stores have added a batch's writes to it. The stores count down here, so
/// that only the last one updates the process-wide counter.
#[derive(Debug)]
pub(super) struct Pin {
    pub(super) commit_group: u64,
    /// How many stores have not committed their part of the batch.
    pub(super) missing: AtomicUsize,
}

/// A batched request, reduced to the keys that are in one store.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    /// Where the request begins in the input.
    pub(super) start: u32,
    /// The command's number in the command table.
    pub(super) index: u16,
    pub(super) arguments: u16,
    pub(super) share: Share,
    /// Whether the step starts a standalone command or a transaction. Only before such a step may blocked clients be
    /// served or keys evicted.
    pub(super) begins_unit: bool,
}

/// Where an argument lies within its request. It is small, because it goes from one core's cache to another's.
#[derive(Clone, Copy, Debug)]
pub(super) struct Argument {
    offset: u16,
    /// The length, combined with the flag [`Argument::KEY`].
    length: u16,
}

const _: () = assert!(LONGEST_REQUEST_BYTES < Argument::KEY as usize);

impl Argument {
    const KEY: u16 = 1 << 15;

    #[inline]
    pub(super) fn new(span: Span, request_start: usize) -> Self {
        Self {
            offset: (span.start - request_start) as u16,
            length: span.length as u16,
        }
    }

    #[inline]
    pub(super) fn mark_as_key(&mut self) {
        self.length |= Self::KEY;
    }

    #[inline]
    pub(super) fn is_key(self) -> bool {
        self.length >= Self::KEY
    }

    #[inline]
    pub(super) fn span(self, step: Step) -> Span {
        Span {
            start: step.start as usize + usize::from(self.offset),
            length: usize::from(self.length & !Self::KEY),
        }
    }
}

/// Whether a step is a whole standalone command, or a fragment of a transaction or of a split multi-key command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Share {
    All,
    /// A command of a transaction, or the fragment of a split command that has its first key.
    First,
    /// A later fragment of a split command. It does not count as a call in the statistics.
    Further,
}

/// The state of the session that sent a run of consecutive commands in a batch.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    /// The number of its pipeline in the batch.
    pub(super) pipeline: usize,
    pub(super) first_step: usize,
    pub(super) connection: ConnectionId,
    pub(super) version: RespVersion,
    pub(super) selection: Selection,
    pub(super) no_touch: bool,
    /// Whether client tracking records the keys that the session reads.
    pub(super) tracks: bool,
    pub(super) longest_reply_bytes: usize,
    /// The client under which the pipeline's writes are logged, if it has any.
    pub(super) client: Option<Arc<Client>>,
    /// The number of a unit is this plus the offset at which the unit begins in the input.
    pub(super) unit_base: u32,
}

/// The results of running one store's part of a batch.
#[derive(Debug, Default)]
pub(super) struct Replies {
    /// The process has stopped in the middle of a script. There are no replies, and nothing was logged.
    pub(super) is_abandoned: bool,
    pub(super) bytes: BytesMut,
    /// Where each reply ends in `bytes`. `MGET` makes one for each key.
    pub(super) ends: Vec<usize>,
    pub(super) attachments: Vec<Attachment>,
    /// What all replies and notifications wait for.
    pub(super) dependencies: Dependencies,
    /// What the replies of each pipeline wait for, in the order of the pipelines. Empty if they are not told apart.
    pub(super) by_pipeline: Vec<(usize, Dependencies)>,
    /// The input offsets of the requests that were refused.
    pub(super) refused: Vec<u32>,
    /// The input offsets and durations of the requests for the slow log and `HOTKEYS`, in the order of the input.
    pub(super) slow: Vec<(u32, Duration)>,
    /// The pipelines whose replies were truncated at their output limit.
    pub(super) overflowed: Vec<usize>,
    /// The long reads, whose replies are empty here, with the input offsets of their requests.
    pub(super) reads: Vec<(u32, Read)>,
    /// What each search query has found in the store, and how long they took together.
    pub(super) hits: Vec<Result<Hits, ErrorReply>>,
    pub(super) search_time: Duration,
    /// How long the commands of each caller took.
    pub(super) times: Vec<Duration>,
}

impl Part {
    pub(super) fn for_internal_work(store: ShardId, internal_work: InternalWork) -> Box<Self> {
        Box::new(Self {
            store,
            internal_work: Some(internal_work),
            has_shares: true,
            ..Self::default()
        })
    }

    /// The commit group that these requests' writes must join, if they have to be logged together with writes to other stores.
    #[inline]
    pub(super) fn pinned(&self) -> Option<u64> {
        self.stamp
            .pin
            .as_ref()
            .filter(|_| self.needs_pin)
            .map(|pin| pin.commit_group)
    }

    /// Whether these requests flag their store as busy, so that writes that the log would wait for are not queued behind them. That is
    /// pointless if the log already waits for these requests themselves.
    pub(super) fn is_long_work(&self) -> bool {
        self.may_take_long && !self.needs_pin
    }

    /// The sender of the writes of `step`, whose command has this name. `None` if its pipeline logs none.
    #[inline]
    pub(super) fn sender<'a>(
        &self,
        caller: &'a Caller,
        step: Step,
        command: &'static str,
    ) -> Option<Sender<'a>> {
        let transactions = if step.share == Share::All {
            &[]
        } else {
            &self.transactions[..]
        };
        let begun = transactions.partition_point(|it| it.start < step.start);
        let transaction = transactions[..begun]
            .last()
            .filter(|it| it.end > step.start);
        let start = transaction.map_or(step.start, |it| it.start);
        Some(Sender {
            client: caller.client.as_ref()?,
            command,
            number: (step.share != Share::All).then(|| caller.unit_base.wrapping_add(start)),
            is_transaction: transaction.is_some(),
        })
    }

    /// Estimates the part's running time, in key lookups.
    pub(super) fn cost(&self) -> usize {
        self.steps.len() + self.extra_cost
    }

    pub(super) fn keys<'a>(&self, input: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let steps = self
            .steps
            .iter()
            .flat_map(|step| std::iter::repeat_n(*step, step.arguments.into()));
        let keys = self
            .arguments
            .iter()
            .zip(steps)
            .filter(|(argument, _)| argument.is_key());
        keys.map(|(key, step)| key.span(step))
            .map(|span| &input[span.start..][..span.length])
    }

    /// Empties the part, keeping its buffers for reuse.
    pub(super) fn clear(&mut self) {
        (self.stamp, self.internal_work) = (Stamp::default(), None);
        // Prefetch the buffers for writing: another core read them last, and this one is about to fill them again.
        kevy_engine::prefetch_for_write(&self.arguments);
        kevy_engine::prefetch_for_write(&self.steps);
        self.arguments.clear();
        self.steps.clear();
        self.callers.clear();
        self.transactions.clear();
        (self.extra_replies, self.extra_cost) = (0, 0);
        (self.is_slow, self.may_take_long) = (false, false);
        (self.writes, self.has_shares, self.needs_pin) = (false, false, false);
        let Replies {
            mut bytes,
            mut ends,
            mut by_pipeline,
            mut times,
            ..
        } = std::mem::take(&mut self.replies);
        if bytes.capacity() <= KEPT_BYTES {
            bytes.clear();
            ends.clear();
            by_pipeline.clear();
            times.clear();
            (self.replies.by_pipeline, self.replies.times) = (by_pipeline, times);
            (self.replies.bytes, self.replies.ends) = (bytes, ends);
        }
    }
}

impl Replies {
    /// What the replies of pipeline `number` wait for.
    pub(super) fn dependencies_of(&self, number: usize) -> &Dependencies {
        let found = (self.by_pipeline).binary_search_by_key(&number, |(pipeline, _)| *pipeline);
        found.map_or(&self.dependencies, |at| &self.by_pipeline[at].1)
    }

    /// Prefetches the buffer space for the next few replies, since another core read it last.
    pub(super) fn prefetch_room(&mut self) {
        const AHEAD: usize = 2 * kevy_engine::Keyspace::PREFETCHED_KEYS;
        const FIRST_GUESS_BYTES: usize = 32;
        const MOST_BYTES: usize = 8 * 1024;
        let each = self
            .bytes
            .len()
            .checked_div(self.ends.len())
            .unwrap_or(FIRST_GUESS_BYTES);
        let (bytes, ends) = (
            self.bytes.spare_capacity_mut(),
            self.ends.spare_capacity_mut(),
        );
        kevy_engine::prefetch_for_write(&bytes[..bytes.len().min(AHEAD * each).min(MOST_BYTES)]);
        kevy_engine::prefetch_for_write(&ends[..ends.len().min(AHEAD)]);
    }

    /// Ends the reply that was appended to `bytes`.
    #[inline]
    pub(super) fn end(&mut self) {
        self.ends.push(self.bytes.len());
    }
}

/// Prefetches data written by another core by reading each cache line. In one tight loop the cache misses overlap.
pub(super) fn fetch<T: Copy>(items: &[T]) {
    const LINE_BYTES: usize = 64;
    for item in items.iter().step_by(LINE_BYTES / size_of::<T>()) {
        std::hint::black_box(*item);
    }
}

impl super::Queues {
    /// The earliest commit group that cannot be logged until requests queued for `store` have run. The caller must hold the
    /// store's latch.
    #[inline]
    pub(in crate::exec) fn first_pinned(&self, store: ShardId) -> Option<u64> {
        (self.len(store) > 0).then(|| self.find(store, |part| part.pinned()))?
    }

    /// The sequence number, in the order of notifications, of the first batch queued for `store` that has such a number. The caller must
    /// hold the store's latch.
    pub(in crate::exec) fn first_ticket(&self, store: ShardId) -> Option<u64> {
        (self.len(store) > 0)
            .then(|| self.find(store, |part| Some(part.stamp.ticket.as_ref()?.number)))?
    }
}
