//! Parts, cuts and shares, for a sink that is one of several under a [`Together`](crate::Together). kevy's own sinks meet none of them.

use super::held::Class;
use super::{Incoming, PartNotice, Sink, SinkEffect, SinkReport, State, TransactionKey};
use crate::Share;
use crate::compat::CUT;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::replication::{CutRange, HistoryId};
use kevy_proto::time::Instant;

impl Sink {
    /// All others of the parts up to `up_to` are there. Returns whether these are, too; not if this shard's entries were dropped
    /// since: `generation` is that of the notice. If so they stay until [`Sink::release`] or [`Sink::start_over`], also without the
    /// connection that they came by: either all shards let theirs go, or none.
    pub fn promise(&mut self, generation: u64, up_to: u64) -> bool {
        let current = generation == self.held.generation && up_to <= self.held.received;
        if current {
            self.held.promise(up_to);
        }
        current
    }

    /// All shards have promised their parts, these up to `up_to`: they may be applied.
    pub fn release(&mut self, up_to: u64) {
        self.held.release(up_to);
        self.held.full_reported = false;
        self.report_full();
    }

    /// Other shards lack their parts of what was promised, or is held here: forgets what waits, and asks for it anew.
    pub fn start_over(&mut self, now: Instant) {
        self.held.forget_promise();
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
        if !self.wants_bytes() && self.held.blocked_parts() > 0 && !self.held.full_reported {
            self.held.full_reported = true;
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
            generation: self.held.generation,
        }));
    }

    /// Whether the last connection carried cuts. A snapshot from it is [`Contained::before_cut`](crate::Contained::before_cut).
    pub fn has_cuts(&self) -> bool {
        self.held.has_cuts()
    }

    pub(super) fn handle_void(&mut self, id: TransactionId, history: HistoryId, now: Instant) {
        if !matches!(self.state, State::Streaming) {
            return;
        }
        match self.held.void(id, history) {
            Some(key) => self.effects.push_back(SinkEffect::PartVoid(key)),
            None => self.distrust(SinkReport::AppliedIsVoid(id), now),
        }
    }
}

impl Class {
    /// The class of an entry of a stream that tells of all keys, cut down to what concerns `share`.
    pub(super) fn shared(self, share: Share, entry: &mut Incoming) -> Self {
        match self {
            // A stream of its own has no transactions that could be torn: whatever this is, what is here is in doubt.
            Self::Skipped => return Self::Skipped,
            Self::Dropped(transactions) if !transactions.is_empty() => return Self::Skipped,
            Self::Plain | Self::Part { .. } | Self::Dropped(_) => {}
        }
        share.cut(entry);
        // Every entry waits for all shards, so that none runs ahead.
        if share.shards > 1 {
            // What comes behind it on this shard says that everything before it is here.
            Self::Part {
                id: Share::transaction(entry.offset),
                settled_below: entry.offset,
                participants: (0..share.shards).map(ShardId).collect(),
            }
        } else {
            Self::Plain
        }
    }
}
