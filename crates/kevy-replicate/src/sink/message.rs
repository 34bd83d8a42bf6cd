//! Handles the messages that a replica receives from its primary.

use super::held::Class;
use super::protection::loss;
use super::{ACK_INTERVAL, Incoming, Position, Sink, SinkEffect, SinkReport, State};
use crate::LinkId;
use bytes::{Buf, Bytes};
use kevy_proto::mutant;
use kevy_proto::replication::{
    Answer, Continuity, EntryFrame, Epoch, History, PUSH_PREFIX, SnapshotDigest, SnapshotTotals,
    StreamFault, StreamMessage, Terms, decode_message,
};
use kevy_proto::time::Instant;

/// A snapshot on its way.
#[derive(Debug)]
pub(super) struct Loading {
    terms: Terms,
    offset: u64,
    digest: SnapshotDigest,
}

impl Sink {
    /// Handles bytes received from the primary.
    pub fn handle_bytes(&mut self, link: LinkId, bytes: &[u8], now: Instant) {
        if link != self.link || !self.is_open() || bytes.is_empty() {
            return;
        }
        self.heard_at = now;
        self.input.extend_from_slice(bytes);
        while self.is_open() {
            let taken = match self.input.first() {
                Some(&PUSH_PREFIX) => self.take_push(now),
                Some(_) | None => self.take_message(now),
            };
            match taken {
                Ok(true) => {}
                Ok(false) => break,
                Err(fault) => self.lose(SinkReport::Protocol(fault), now),
            }
        }
    }

    /// Handles the message at the start of the input; false if it is not all there.
    fn take_message(&mut self, now: Instant) -> Result<bool, StreamFault> {
        let Some((message, length)) = decode_message(&self.input, &self.config.limits)? else {
            return Ok(false);
        };
        let bytes = self.input.split_to(length).freeze();
        self.handle_message(message, &bytes, now);
        Ok(true)
    }

    fn is_open(&self) -> bool {
        match self.state {
            State::Stopped | State::Resting { .. } | State::Connecting { .. } => false,
            State::Handshaking { .. }
            | State::Streaming
            | State::AwaitingSnapshot(_)
            | State::Loading(_) => true,
        }
    }

    fn handle_message(&mut self, message: StreamMessage, bytes: &Bytes, now: Instant) {
        match (message, &self.state) {
            (StreamMessage::Answer(_), State::Handshaking { .. })
                if let Some(text) = self.stranger() =>
            {
                self.pushes.members = None;
                self.lose(SinkReport::Refused(text), now);
            }
            (message, _) if self.shows_old_primary(&message) => {
                self.lose(SinkReport::UnknownPeer, now);
            }
            (StreamMessage::Answer(Answer::Refused(text)), _) => {
                self.lose(SinkReport::Refused(text), now);
            }
            (StreamMessage::Answer(Answer::Full(terms)), _) => self.handle_full(terms, now),
            (StreamMessage::Answer(Answer::Continue(terms)), State::Handshaking { .. }) => {
                self.handle_continue(&terms, now);
            }
            (StreamMessage::Unknown, _) => {}
            (_, State::Handshaking { .. }) => self.lose(SinkReport::OutOfPlace, now),
            (StreamMessage::Ping { epoch, next_offset }, _) => {
                self.handle_ping(epoch, next_offset, now);
            }
            (StreamMessage::Entry(frame), State::Streaming) => {
                self.handle_entry(&frame, bytes, now);
            }
            (StreamMessage::SnapshotBegin { offset }, State::AwaitingSnapshot(_)) => {
                self.handle_begin(offset, now);
            }
            (StreamMessage::SnapshotChunk(at), State::Loading(_)) => {
                self.handle_chunk(bytes.slice(at), now);
            }
            (StreamMessage::SnapshotEnd { offset, totals }, State::Loading(_)) => {
                self.handle_end(offset, totals, now);
            }
            _ => self.lose(SinkReport::OutOfPlace, now),
        }
    }

    /// Whether only a primary before release 0.2.1 would send this message now.
    fn shows_old_primary(&self, message: &StreamMessage) -> bool {
        match message {
            // Such a primary may have a stream for each shard.
            StreamMessage::Answer(Answer::Refused(text)) => text.contains("shard count mismatch"),
            StreamMessage::Answer(Answer::Continue(terms) | Answer::Full(terms)) => {
                terms.shards.is_some_and(|shards| shards != 1)
            }
            // A later primary begins to stream with an echo. Without echoes, a server would never count as up to date.
            StreamMessage::Entry(_) | StreamMessage::Ping { .. } => {
                self.pushes.wanted.echoes
                    && matches!(self.state, State::Streaming)
                    && !self.staleness.has_echoes()
            }
            StreamMessage::SnapshotBegin { .. }
            | StreamMessage::SnapshotChunk(_)
            | StreamMessage::SnapshotEnd { .. }
            | StreamMessage::Unknown => false,
        }
    }

    /// Whether the epoch in the primary's handshake reply is acceptable. If not, the link is dropped.
    fn fits(&mut self, terms: &Terms, now: Instant) -> bool {
        let is_outdated =
            self.upstream_filter.catch_up.is_none() && terms.epoch < self.upstream_filter.floor;
        if is_outdated {
            let (epoch, floor) = (terms.epoch, self.upstream_filter.floor);
            self.lose(SinkReport::Outdated { epoch, floor }, now);
        }
        !is_outdated
    }

    fn begin_link(&mut self, terms: &Terms, now: Instant) {
        self.epoch = Some(terms.epoch);
        self.primary_last = terms.offset;
        self.primary_port = terms.port;
        self.progress_at = now;
        self.ack_at = now + ACK_INTERVAL;
        self.staleness.restart_stream();
    }

    /// Handles a partial resync, after checking the primary's history against the local position.
    fn handle_continue(&mut self, terms: &Terms, now: Instant) {
        if !self.fits(terms, now) {
            return;
        }
        let Some(position) = &mut self.position else {
            return self.lose(SinkReport::HistoryMismatch, now);
        };
        let history = terms.history.clone().unwrap_or_default();
        // Equal offsets are not enough: the primary's history must also contain this position.
        let fits = terms.offset == position.offset
            && (history.is_unknown()
                || judge(&history, position, u64::MAX) == Continuity::Continues)
            && history.tip().is_none_or(|tip| tip.epoch == terms.epoch);
        mutant!(self.config, IgnoreEpochs, fits = true);
        if !fits {
            return self.distrust(SinkReport::HistoryMismatch, now);
        }
        position.history = history.clone();
        self.begin_link(terms, now);
        self.state = State::Streaming;
        self.ack_due = true;
        self.effects.push_back(SinkEffect::Attached {
            history,
            full: false,
        });
    }

    /// Handles the start of a full sync. The old state stays until the snapshot is complete.
    fn handle_full(&mut self, terms: Terms, now: Instant) {
        if !self.fits(&terms, now) {
            return;
        }
        // A later full sync on the same connection comes from the same history.
        if matches!(self.state, State::Handshaking { .. })
            && let Some(how) = self.protected.as_ref().and_then(|copy| loss(copy, &terms))
        {
            return self.lose(SinkReport::LostData(how), now);
        }
        if self.installing.is_some() {
            // A new full sync cannot start while the previous one's snapshot is being installed, so drop the link and reconnect
            // later.
            return self.lose(SinkReport::OutOfPlace, now);
        }
        if matches!(self.state, State::Loading(_)) {
            self.effects.push_back(SinkEffect::SnapshotAbort);
        }
        self.begin_link(&terms, now);
        let history = terms.history.clone().unwrap_or_default();
        let found = self
            .position
            .as_ref()
            .map(|here| (judge(&history, here, terms.offset), here.offset));
        if let Some((Continuity::Forked { common }, offset)) = found {
            let entries = offset - common;
            self.report(SinkReport::Discarded { common, entries });
        }
        self.ack_due = true;
        self.state = State::AwaitingSnapshot(terms);
        let full = true;
        self.effects
            .push_back(SinkEffect::Attached { history, full });
    }

    fn handle_ping(&mut self, epoch: Option<Epoch>, next_offset: Option<u64>, now: Instant) {
        if epoch.is_some_and(|epoch| Some(epoch) != self.epoch) {
            return self.lose(SinkReport::EpochMismatch, now);
        }
        let Some(last) = next_offset.and_then(|next| next.checked_sub(1)) else {
            return;
        };
        if !matches!(self.state, State::Streaming) {
            // No entries arrive while the primary prepares a snapshot, so let its heartbeats reset the stall timeout.
            if matches!(self.state, State::AwaitingSnapshot(_)) {
                self.progress_at = now;
            }
            return;
        }
        if last < self.held.received {
            return self.distrust(SinkReport::HistoryMismatch, now);
        }
        self.primary_last = last;
        self.backoff.reset();
        if last == self.held.received {
            self.progress_at = now;
        }
        if !self.pushes.wanted.echoes {
            self.take_report(last, now);
        }
    }

    fn handle_entry(&mut self, frame: &EntryFrame, bytes: &Bytes, now: Instant) {
        let (expected, got) = (self.held.received + 1, frame.offset);
        if got < expected {
            self.duplicates += 1;
            return;
        }
        // Entries are missing before this one. Reconnect without forcing a full sync, since the data applied so far is still
        // valid.
        if got > expected {
            return self.lose(SinkReport::OffsetGap { expected, got }, now);
        }
        let history = self.stream_history();
        let branch = history.and_then(|history| history.branch_of_entry(got));
        let branch_epoch = branch.map(|branch| branch.epoch);
        let told = frame.epoch;
        // The entry's election epoch contradicts the history that the primary announced. The local data may be wrong, so force a full
        // sync.
        if told.is_some() && branch_epoch.is_some() && told != branch_epoch {
            return self.distrust(SinkReport::EpochMismatch, now);
        }
        let entry = Incoming {
            offset: got,
            epoch: told.or(branch_epoch).unwrap_or_default(),
            payload: bytes.slice(frame.payload.clone()),
        };
        self.progress_at = now;
        self.backoff.reset();
        self.primary_last = self.primary_last.max(got);
        match Class::of(&entry.payload) {
            Ok(Class::Plain) => self.held.push(entry),
            Ok(Class::Part) => self.doubt(now),
            Ok(Class::Rollback) => self.distrust(SinkReport::RolledBack, now),
            Err(fault) => self.lose(SinkReport::Entry(fault), now),
        }
    }

    /// The history that incoming entries belong to. While a snapshot is being installed, that is the snapshot's history.
    pub(super) fn stream_history(&self) -> Option<&History> {
        let position = self.installing.as_ref().or(self.position.as_ref());
        position.map(|position| &position.history)
    }

    fn handle_begin(&mut self, offset: u64, now: Instant) {
        let State::AwaitingSnapshot(terms) = &self.state else {
            return;
        };
        let history = terms.history.as_ref();
        if history.is_some_and(|history| history.branch_at(offset).is_none()) {
            return self.lose(SinkReport::HistoryMismatch, now);
        }
        self.progress_at = now;
        self.state = State::Loading(Box::new(Loading {
            terms: terms.clone(),
            offset,
            digest: SnapshotDigest::new(),
        }));
        self.effects.push_back(SinkEffect::SnapshotBegin { offset });
    }

    fn handle_chunk(&mut self, chunk: Bytes, now: Instant) {
        self.progress_at = now;
        if let State::Loading(loading) = &mut self.state {
            loading.digest.add(&chunk);
        }
        if chunk.has_remaining() {
            self.effects.push_back(SinkEffect::SnapshotChunk(chunk));
        }
    }

    /// Verifies a complete snapshot before it may replace the local state.
    fn handle_end(&mut self, offset: u64, totals: SnapshotTotals, now: Instant) {
        let State::Loading(loading) = &self.state else {
            return;
        };
        if loading.offset != offset || loading.digest.totals() != totals {
            return self.lose(SinkReport::SnapshotDamaged, now);
        }
        let position = Position {
            history: loading.terms.history.clone().unwrap_or_default(),
            offset,
        };
        self.state = State::Streaming;
        self.held.restart(offset);
        self.handed = offset;
        self.installing = Some(position.clone());
        self.progress_at = now;
        self.backoff.reset();
        self.effects.push_back(SinkEffect::SnapshotEnd(position));
    }
}

/// How `position` relates to the history of a primary which has reached `last`.
fn judge(history: &History, position: &Position, last: u64) -> Continuity {
    let branch = position.history.branch_at(position.offset);
    let (id, epoch) = (branch.map(|b| b.id), branch.map(|b| b.epoch));
    history.judge(id, epoch, position.offset, last)
}
