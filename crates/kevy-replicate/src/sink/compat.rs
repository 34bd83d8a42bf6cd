//! Parts, cuts and shares, for a sink that is one of several under a [`Together`](crate::Together). kevy's own sinks meet none of them.

use super::held::{Class, Held};
use super::{Incoming, Sink, SinkEffect, SinkReport, State};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::replication::{CutRange, HistoryId};
use kevy_proto::time::Instant;
use std::collections::VecDeque;

/// The coordinator that stands for a cut.
const CUT: ShardId = ShardId(u16::MAX);
/// How many parts of transactions may wait for other shards' parts.
pub const MAX_HELD_PARTS: usize = 4096;
/// The limit on received entries that wait for the primary to mark a point at which all shards' streams are consistent (a cut).
/// Beyond it, the replica gives up and requests a full sync.
const UNCUT_BYTES: u64 = 4 << 30;

/// A transaction id that is unique across all runs of all primaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TransactionKey {
    /// The history branch in which the transaction was written.
    pub history: HistoryId,
    /// The transaction's id within that branch.
    pub id: TransactionId,
}

/// One shard's part of a transaction, or a consistency marker (cut), that waits for its counterparts on the other shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartNotice {
    /// The transaction or consistency marker that the part belongs to.
    pub key: TransactionKey,
    /// Its offset in this shard's stream.
    pub offset: u64,
    /// The shards that have parts, this one included.
    pub participants: Vec<ShardId>,
    /// Earlier transactions of the same coordinator are durable at all of their participants.
    pub settled_below: u64,
    /// Counts how often the receive buffer was reset, to tell this part from an earlier copy that was dropped; see
    /// [`Sink::release`].
    pub generation: u64,
}

/// What keeps buffered entries from being applied. With one stream per shard, entries wait for a *cut*: a marker of a point that is
/// consistent across all streams. In a stream without cuts, only the parts of cross-shard transactions wait.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    /// The transaction parts and consistency markers that wait for other shards, with their offsets.
    blocked: VecDeque<(u64, TransactionKey)>,
    /// The last offset that may be applied. Set only in a stream with consistency markers (cuts).
    released: Option<u64>,
    generation: u64,
    /// This shard has agreed with the other shards to apply the cross-shard transactions up to this offset, so it must keep their entries
    /// even after a disconnect.
    promised: Option<u64>,
    /// The caller was told that the buffer is full.
    full_reported: bool,
    /// The primary has disconnected. Entries up to its last consistency marker may still be applied until the next connection attempt.
    is_draining: bool,
}

impl Barriers {
    /// The barriers of a buffer that was emptied at `offset`.
    pub(super) fn restarted(&self, offset: u64) -> Self {
        Self {
            generation: self.generation + 1,
            released: self.released.map(|_| offset),
            ..Self::default()
        }
    }
}

impl Held {
    /// Up to which offset entries may be applied.
    pub(super) fn released_to(&self) -> u64 {
        let before_part = || {
            let first = self.barriers.blocked.front();
            first.map_or(self.received, |(offset, _)| offset - 1)
        };
        self.barriers.released.unwrap_or_else(before_part)
    }

    /// Whether more entries may be received. A buffer that waits for a cut grows beyond `limit_bytes`, since only the cut can empty it.
    pub(super) fn has_room(&self, limit_bytes: usize) -> bool {
        self.barriers.promised.is_none()
            && (self.bytes() < limit_bytes || self.lacks_cut())
            && self.barriers.blocked.len() < MAX_HELD_PARTS
    }

    pub(super) fn is_draining(&self) -> bool {
        self.barriers.is_draining
    }

    /// Sets whether a new connection's stream has cuts, which mark points that are consistent across shards.
    pub(super) fn expect_cuts(&mut self, has_cuts: bool) {
        self.barriers.released = has_cuts.then(|| self.released_to());
    }

    fn has_cuts(&self) -> bool {
        self.barriers.released.is_some()
    }

    /// Records a consistency marker after all entries received so far. Returns whether entries wait for it.
    fn push_cut(&mut self, key: TransactionKey) -> bool {
        let waits = self.released_to() < self.received;
        let blocked = &mut self.barriers.blocked;
        if waits
            && blocked
                .back()
                .is_none_or(|(offset, _)| *offset < self.received)
        {
            blocked.push_back((self.received, key));
        }
        waits
    }

    /// Whether no buffered entry can be applied until the next consistency marker arrives.
    fn lacks_cut(&self) -> bool {
        let next = self.queue.front();
        self.barriers.blocked.is_empty()
            && next.is_some_and(|entry| entry.offset > self.released_to())
    }

    fn release(&mut self, up_to: u64) {
        let barriers = &mut self.barriers;
        barriers.released = barriers
            .released
            .map(|before| before.max(up_to.min(self.received)));
        barriers.promised = None;
        while barriers
            .blocked
            .pop_front_if(|(at, _)| *at <= up_to)
            .is_some()
        {}
    }

    /// Marks this shard's buffered writes of transaction `id` as rolled back, after the primary has restarted without it. Returns the
    /// transaction if it was still waiting for other shards.
    fn void(&mut self, id: TransactionId, now: HistoryId) -> Option<TransactionKey> {
        let named = |(_, key): &(u64, TransactionKey)| key.id == id && key.history != now;
        let at = self.barriers.blocked.iter().rposition(named)?;
        let (offset, key) = self.barriers.blocked.remove(at)?;
        let entry = self.queue.iter_mut().find(|entry| entry.offset == offset)?;
        entry.void = true;
        Some(key)
    }

    /// Drops the entries that still wait for other shards, except those that this shard has promised to
    /// apply. Returns whether the other shards must be told.
    fn drop_unreleased(&mut self) -> bool {
        let kept = self.released_to().max(self.barriers.promised.unwrap_or(0));
        self.truncate(kept);
        let barriers = &mut self.barriers;
        barriers.generation += 1;
        let waited = barriers.blocked.len();
        barriers.blocked.retain(|(offset, _)| *offset <= kept);
        barriers.blocked.len() < waited || self.has_cuts()
    }
}

impl Sink {
    /// Whether this sink applies its stream without regard to other shards, as all of kevy's own do.
    pub(super) fn is_alone(&self) -> bool {
        !self.has_cuts()
    }

    pub(super) fn hold_for_other_shards(
        &mut self,
        entry: Incoming,
        class: Class,
        history: HistoryId,
        now: Instant,
    ) {
        match class {
            _ if self.held.lacks_cut() && self.held.bytes() as u64 > UNCUT_BYTES => {
                self.distrust(SinkReport::Doubted, now);
            }
            Class::Plain => self.held.push(entry),
            Class::Part { .. } if self.has_cuts() => self.held.push(entry),
            Class::Part {
                id,
                settled_below,
                participants,
            } => {
                let (key, offset) = (TransactionKey { history, id }, entry.offset);
                self.held.push(entry);
                self.held.barriers.blocked.push_back((offset, key));
                self.effects.push_back(SinkEffect::Part(PartNotice {
                    key,
                    offset,
                    participants,
                    settled_below,
                    generation: self.held.barriers.generation,
                }));
            }
            Class::Skipped => self.distrust(SinkReport::AppliedIsSkipped, now),
            Class::Dropped(transactions) => {
                self.held.push(entry);
                for id in transactions {
                    self.handle_void(id, history, now);
                }
            }
        }
    }

    /// Leaves a closed connection that carried cuts, but keeps the entries that its last cut may still release. Returns whether it did.
    pub(super) fn drain_cuts(&mut self, now: Instant) -> bool {
        let drains = matches!(self.state, State::Streaming) && self.has_cuts();
        if drains {
            let until = now + self.backoff.next();
            self.leave_link(State::Resting { until });
            self.held.barriers.is_draining = true;
        }
        drains
    }

    pub(super) fn forget_held(&mut self) {
        if self.held.drop_unreleased() {
            self.effects.push_back(SinkEffect::PartsForgotten);
        }
        let barriers = &mut self.held.barriers;
        (barriers.full_reported, barriers.is_draining) = (false, false);
    }

    /// All others of the parts up to `up_to` are there. Returns whether these are, too; not if this shard's entries were dropped
    /// since: `generation` is that of the notice. If so they stay until [`Sink::release`] or [`Sink::start_over`], also without the
    /// connection that they came by: either all shards let theirs go, or none.
    pub fn promise(&mut self, generation: u64, up_to: u64) -> bool {
        let current = generation == self.held.barriers.generation && up_to <= self.held.received;
        if current {
            self.held.barriers.promised = Some(up_to);
        }
        current
    }

    /// All shards have promised their parts, these up to `up_to`: they may be applied.
    pub fn release(&mut self, up_to: u64) {
        self.held.release(up_to);
        self.held.barriers.full_reported = false;
        self.report_full();
    }

    /// Other shards lack their parts of what was promised, or is held here: forgets what waits, and asks for it anew.
    pub fn start_over(&mut self, now: Instant) {
        self.held.barriers.promised = None;
        match self.state {
            State::Streaming => self.lose(SinkReport::CalledOff, now),
            State::Stopped
            | State::Resting { .. }
            | State::Connecting { .. }
            | State::Handshaking { .. }
            | State::AwaitingSnapshot(_)
            | State::Loading(_) => self.forget_held(),
        }
    }

    pub(super) fn report_full(&mut self) {
        if !self.wants_bytes()
            && !self.held.barriers.blocked.is_empty()
            && !self.held.barriers.full_reported
        {
            self.held.barriers.full_reported = true;
            self.effects.push_back(SinkEffect::Full);
        }
    }

    pub(super) fn take_cut(&mut self, cut: CutRange, now: Instant) {
        let fits = self.has_cuts()
            && matches!(self.state, State::Streaming)
            && cut.offset == self.held.received;
        let Some(history) = self.stream_branch().filter(|_| fits) else {
            return self.lose(SinkReport::OutOfPlace, now);
        };
        let key = TransactionKey {
            history,
            id: TransactionId {
                coordinator: CUT,
                sequence: cut.last,
            },
        };
        // A notice without participants says that no entry waits.
        let participants = self.held.push_cut(key).then_some(CUT).into_iter().collect();
        self.effects.push_back(SinkEffect::Part(PartNotice {
            key,
            offset: cut.offset,
            participants,
            settled_below: cut.first,
            generation: self.held.barriers.generation,
        }));
    }

    /// Whether the last connection carried cuts. A snapshot from it is [`Contained::before_cut`](crate::Contained::before_cut).
    pub fn has_cuts(&self) -> bool {
        self.held.has_cuts()
    }

    fn handle_void(&mut self, id: TransactionId, history: HistoryId, now: Instant) {
        if !matches!(self.state, State::Streaming) {
            return;
        }
        match self.held.void(id, history) {
            Some(key) => self.effects.push_back(SinkEffect::PartVoid(key)),
            None => self.distrust(SinkReport::AppliedIsVoid(id), now),
        }
    }
}
