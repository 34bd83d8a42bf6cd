//! The writer's end of one stream.
//!
//! A full sync walks over the keys while writes go on. Before each step it sends the records so far, without the effects on keys
//! that the walk has not passed: those are read later, with the effects in them. So the copy is exact when the walk ends.
//!
//! A large value is sent in pieces, as it was at one offset. The records behind that offset wait until it has ended.
//!
//! The staging key of a `RENAME` is in the records only, so no walk finds it. A full sync cancels the stagings that are under way,
//! and sends all effects of later ones.

use crate::compat::context::Context;
use crate::keys::{Cursor, Keys, Name, entries_of, first_key, push_entry};
use crate::{Durability, LinkId};
use bytes::{Bytes, BytesMut};
use kevy_engine::Effects;
use kevy_engine::keyspace::{Transfer, TransferProgress, is_staging_key, key_of_staged_rename};
use kevy_proto::log::{Requests, push_effects, push_selected_effects};
use kevy_proto::pacing::SYNC_RESERVE_BYTES;
use kevy_proto::scope::{Generation, LinkFrame, MoveId, StreamPosition};
use kevy_scope::{Mutation, ScopeIndex};
use std::collections::VecDeque;

/// How often the pieces of one key begin. A value that is replaced again and again is then sent whole.
const ATTEMPTS: u32 = 3;

#[derive(Debug)]
pub(crate) struct Subscriber {
    link: LinkId,
    scope: ScopeIndex,
    stream: u64,
    phase: Phase,
    /// The walk of a full sync.
    cursor: Cursor,
    /// The offset of the last record that was sent, or needed no sending.
    sent: u64,
    /// Where the follower's copy was complete at first.
    base: u64,
    ack: Option<(u64, u64)>,
    /// The generation of which it is a standby, and the offset behind which that is still to be said.
    standby: Option<(Generation, Option<u64>)>,
    /// The moves whose frames were not answered yet.
    unanswered: VecDeque<MoveId>,
    /// What the full sync has sent, and in how many steps.
    keys: u64,
    bytes: u64,
    steps: u64,
    has_cancelled_stagings: bool,
    /// The last send has left no record behind.
    is_caught_up: bool,
    /// From the start of a full sync until the follower has caught up. At the edge of the backlog, the next write would drop it.
    has_reserve: bool,
    large: LargeKeys,
}

/// The large values that the walk has passed and that are not sent.
#[derive(Debug, Default)]
struct LargeKeys {
    /// More than one only if they have the same position in the walk.
    keys: Vec<Name>,
    /// Of the last of them.
    transfer: Option<Transfer>,
    attempts: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The follower offers its keys.
    Merging,
    /// They are being made durable.
    Merged(u64),
    /// It is to be told where the stream begins: at this offset, if that is still possible.
    Starting(Option<u64>),
    Scanning,
    Streaming,
}

/// Why a stream has ended.
#[derive(Debug)]
pub(super) enum End {
    /// The follower will connect again.
    Lost(String),
    /// It would end the same way again.
    Refused(String),
}

impl Subscriber {
    pub(super) fn new(
        link: LinkId,
        scope: ScopeIndex,
        stream: u64,
        resumes_at: Option<u64>,
        offers_keys: bool,
    ) -> Self {
        Self {
            link,
            scope,
            stream,
            cursor: Cursor::default(),
            phase: if offers_keys {
                Phase::Merging
            } else {
                Phase::Starting(resumes_at)
            },
            sent: 0,
            base: 0,
            ack: None,
            standby: None,
            unanswered: VecDeque::new(),
            keys: 0,
            bytes: 0,
            steps: 0,
            has_cancelled_stagings: false,
            is_caught_up: false,
            has_reserve: false,
            large: LargeKeys::default(),
        }
    }

    pub(super) fn end(self, cx: &mut Context) {
        cx.links.remove(self.link);
    }

    pub(crate) fn link(&self) -> LinkId {
        self.link
    }

    /// The applied and the durable offset, once the copy is complete.
    pub(crate) fn ack(&self) -> Option<(u64, u64)> {
        self.ack
    }

    pub(crate) fn has_sent(&self, offset: u64) -> bool {
        self.phase == Phase::Streaming && self.sent >= offset
    }

    /// Keys and bytes of the full sync so far.
    pub(crate) fn copied(&self) -> (u64, u64) {
        (self.keys, self.bytes)
    }

    /// Changes while the follower gets on.
    pub(crate) fn progress(&self) -> (u64, Option<u64>) {
        (self.steps, self.ack.map(|(applied, _)| applied))
    }

    /// Behind which offset records may still be needed, also after a reconnection.
    pub(super) fn resumes_at(&self) -> Option<u64> {
        match self.phase {
            Phase::Merging | Phase::Merged(_) => None,
            Phase::Starting(offset) => offset,
            Phase::Scanning => Some(self.sent),
            Phase::Streaming => Some(self.ack.map_or(self.base, |(applied, _)| applied)),
        }
    }

    /// Behind which offset it needs records beyond the backlog's limit, and how many bytes of them it may have.
    pub(super) fn reserve(&mut self, is_in_use: bool) -> Option<(u64, usize)> {
        self.has_reserve &= is_in_use || self.ack.is_none() || !self.is_caught_up;
        let offset = self.resumes_at().filter(|_| self.has_reserve)?;
        Some((offset, SYNC_RESERVE_BYTES + self.bytes as usize))
    }

    /// Sends a frame of a move, behind the records so far.
    pub(crate) fn send_ingest(&mut self, cx: &mut Context, id: MoveId, frame: Vec<u8>) {
        self.unanswered.push_back(id);
        cx.links.send(self.link, &LinkFrame::Ingest(frame.into()));
    }

    /// Tells the follower, behind the record `offset`, that it is a standby.
    pub(super) fn make_standby(&mut self, cx: &mut Context, generation: Generation, offset: u64) {
        if self.ack.is_some() && self.standby.is_none_or(|(of, _)| of != generation) {
            self.standby = Some((generation, Some(offset)));
        }
        if let Some((generation, after)) = &mut self.standby
            && after.take_if(|after| *after <= self.sent).is_some()
        {
            cx.links.send(self.link, &LinkFrame::Standby(*generation));
        }
    }

    /// Makes a standby sync its log now: it does so each time that it is told that it is one.
    pub(super) fn request_sync(&self, cx: &mut Context) {
        if let Some((generation, None)) = self.standby
            && cx.links.is_draining(self.link)
        {
            cx.links.send(self.link, &LinkFrame::Standby(generation));
        }
    }

    pub(super) fn drive(
        &mut self,
        cx: &mut Context,
        generation: Generation,
        is_paused: bool,
    ) -> Result<(), End> {
        self.take_frames(cx)?;
        if let Some(fault) = cx.links.fault(self.link) {
            return Err(End::Lost(fault.to_owned()));
        }
        match self.phase {
            Phase::Merged(flush) if cx.flushes.is_done(Durability::Forced, flush) => {
                self.start(cx, generation, None);
            }
            Phase::Starting(offset) => self.start(cx, generation, offset),
            Phase::Merging | Phase::Merged(_) | Phase::Scanning | Phase::Streaming => {}
        }
        if is_paused && self.is_caught_up {
            return Ok(());
        }
        self.is_caught_up = false;
        while self.phase == Phase::Streaming && cx.has_window(self.link) {
            let entries = match &self.take_records(cx)?[..] {
                [] => {
                    self.is_caught_up = true;
                    break;
                }
                [record] => record.clone(),
                records => records.concat().into(),
            };
            cx.links
                .send(self.link, &LinkFrame::Records(self.sent, entries));
        }
        Ok(())
    }

    fn take_frames(&mut self, cx: &mut Context) -> Result<(), End> {
        while !(self.phase == Phase::Merging
            && matches!(cx.links.peek(self.link), Some(LinkFrame::Keys(_))))
        {
            match cx.links.pop(self.link) {
                None => break,
                Some(LinkFrame::Ack { applied, durable })
                    if self.has_sent(applied.max(durable)) =>
                {
                    self.ack = Some((applied, durable));
                }
                Some(LinkFrame::IngestReply(reply))
                    if let Some(id) = self.unanswered.pop_front() =>
                {
                    cx.ownership.handle_ingest_reply(id, reply, cx.now);
                }
                Some(LinkFrame::Refused(reason)) => return Err(End::Refused(reason)),
                Some(_) => return Err(End::Lost("it sent an unexpected frame".into())),
            }
        }
        Ok(())
    }

    fn start(&mut self, cx: &mut Context, generation: Generation, offset: Option<u64>) {
        let feed = cx.feeds.lock(self.scope);
        let offset = offset.filter(|offset| feed.continues(*offset));
        self.sent = offset.unwrap_or(feed.end());
        self.base = self.sent;
        self.has_reserve = offset.is_none();
        self.phase = offset.map_or(Phase::Scanning, |_| Phase::Streaming);
        let start = LinkFrame::Start {
            position: StreamPosition {
                stream: self.stream,
                offset: self.sent,
            },
            generation,
            is_full: offset.is_none(),
        };
        cx.links.send(self.link, &start);
    }

    /// The next records, which count as sent.
    fn take_records(&mut self, cx: &Context) -> Result<Vec<Bytes>, End> {
        let feed = cx.feeds.lock(self.scope);
        if !feed.continues(self.sent) {
            let reason = "it fell behind by more than [replication] replication_buffer_size";
            return Err(End::Refused(reason.into()));
        }
        let records = feed.read(self.sent, cx.records_bytes());
        self.sent += records.len() as u64;
        Ok(records)
    }

    pub(super) fn has_work(&self, cx: &Context, is_writable: bool) -> bool {
        match self.phase {
            Phase::Merging => {
                is_writable && matches!(cx.links.peek(self.link), Some(LinkFrame::Keys(_)))
            }
            Phase::Scanning => cx.has_window(self.link),
            Phase::Merged(_) | Phase::Starting(_) | Phase::Streaming => false,
        }
    }

    /// One step, if it [has work](Self::has_work). The caller commits.
    pub(super) fn work(&mut self, cx: &mut Context, keys: &mut Keys<'_>) -> Result<(), End> {
        match self.phase {
            Phase::Scanning => self.scan(cx, keys),
            _ if let Some(LinkFrame::Keys(entries)) = cx.links.pop_and_credit(self.link) => {
                self.merge(cx, keys, &entries)
            }
            Phase::Merging | Phase::Merged(_) | Phase::Starting(_) | Phase::Streaming => Ok(()),
        }
    }

    fn scan(&mut self, cx: &mut Context, keys: &mut Keys<'_>) -> Result<(), End> {
        if !std::mem::replace(&mut self.has_cancelled_stagings, true) {
            if !cx.is_mutant(Mutation::KeepStagingsInSync) {
                keys.cancel_stagings();
            }
            // No key was sent yet, so the records so far have nothing for the follower.
            self.sent = cx.feeds.lock(self.scope).end();
        } else if let Some(transfer) = self.large.transfer.take() {
            self.send_piece(cx, keys, transfer, Effects::on());
        } else if !self.send_records(cx, keys)? {
            return Ok(());
        } else if let Some(key) = self.large.keys.last().cloned() {
            self.begin_large(cx, keys, &key);
        } else {
            let (entries, count) = keys.read(
                &mut self.cursor,
                cx.frame_bytes(),
                Some(&mut self.large.keys),
            );
            self.keys += count;
            self.send_keys(cx, entries);
        }
        self.steps += 1;
        if self.cursor.is_at_end() && self.large.keys.is_empty() {
            (self.phase, self.base) = (Phase::Streaming, self.sent);
            cx.links.send(self.link, &LinkFrame::Synced(self.sent));
        }
        Ok(())
    }

    /// Sends the records so far, with the effects on keys that were sent. Returns whether the next keys may be read.
    fn send_records(&mut self, cx: &mut Context, keys: &mut Keys<'_>) -> Result<bool, End> {
        // From here on no record of that store can be added.
        match self.large.keys.last() {
            Some(key) => _ = keys.keyspace_of(key),
            None => self.cursor.lock(keys.stores),
        }
        let end = cx.feeds.lock(self.scope).end();
        while self.sent < end && cx.has_window(self.link) {
            let mut entries = BytesMut::new();
            for record in self.take_records(cx)? {
                for requests in entries_of(&record) {
                    if !cx.is_mutant(Mutation::SkipRecordsInSync) {
                        self.select_effects(keys, &requests, &mut entries);
                    }
                }
            }
            cx.links
                .send(self.link, &LinkFrame::Records(self.sent, entries.freeze()));
        }
        Ok(self.sent >= end && cx.has_window(self.link))
    }

    /// Appends the effects of one write on keys that were sent, and on staging keys.
    fn select_effects(&self, keys: &mut Keys<'_>, requests: &Requests<'_>, entries: &mut BytesMut) {
        let mut was_sent =
            |key: &Name| self.cursor.has_passed(keys.stores, key) && !self.large.keys.contains(key);
        let mut unused = Effects::on();
        push_selected_effects(entries, requests, |effect| {
            let Some(name) = Name::of_effect(effect) else {
                return false;
            };
            match key_of_staged_rename(effect) {
                // The walk will find the value under its new name.
                Some(to) if !was_sent(&Name::new(name.database, to)) => {
                    unused.in_database(name.database, |of| of.emit(&[b"DEL", &name.key]));
                    false
                }
                Some(_) | None => is_staging_key(&name.key) || was_sent(&name),
            }
        });
        if !unused.is_empty() {
            push_effects(entries, unused.iter());
        }
    }

    fn send_keys(&mut self, cx: &mut Context, entries: BytesMut) {
        self.bytes += entries.len() as u64;
        if !entries.is_empty() {
            cx.links.send(self.link, &LinkFrame::Keys(entries.freeze()));
        }
    }

    /// Sends the first piece of a key that was large when the walk passed it, or else all of it.
    fn begin_large(&mut self, cx: &mut Context, keys: &mut Keys<'_>, name: &Name) {
        let (keyspace, key) = (keys.keyspace_of(name), &*name.key);
        let (mut effects, mut entries) = (name.effects(), BytesMut::new());
        self.large.attempts += 1;
        if self.large.attempts <= ATTEMPTS
            && keyspace.has_pieces(key)
            && let Some(transfer) = keyspace.begin_transfer(key, &mut effects)
        {
            let mut deletion = name.effects();
            deletion.emit(&[b"DEL", key]);
            push_effects(&mut entries, deletion.iter());
            self.send_keys(cx, entries);
            return self.send_piece(cx, keys, transfer, effects);
        }
        if let Some(entry) = keyspace.held(key) {
            push_entry(&mut entries, entry, &mut effects);
            self.keys += 1;
        }
        self.send_keys(cx, entries);
        self.large.pop();
    }

    /// Sends the next piece, behind `effects`.
    fn send_piece(
        &mut self,
        cx: &mut Context,
        keys: &mut Keys<'_>,
        mut transfer: Transfer,
        mut effects: Effects,
    ) {
        let progress = keys
            .keyspace_of(&Name::of_transfer(&transfer))
            .advance_transfer(&mut transfer, &mut effects);
        match progress {
            TransferProgress::Running => transfer.emit_hiding(&mut effects),
            TransferProgress::Complete => {
                if cx.is_mutant(Mutation::SkipLastPiece) {
                    effects.clear();
                }
                transfer.emit_deadline(&mut effects);
                self.keys += 1;
                self.large.pop();
            }
            // The records that wait might not fit the part that was sent. They are left out, and the key is read again.
            TransferProgress::Lost => effects.in_database(transfer.database(), |effects| {
                effects.emit(&[b"DEL", transfer.key()]);
            }),
        }
        let mut entries = BytesMut::new();
        push_effects(&mut entries, effects.iter());
        self.bytes += entries.len() as u64;
        cx.links
            .send(self.link, &LinkFrame::Records(self.sent, entries.freeze()));
        if progress == TransferProgress::Running {
            self.large.transfer = Some(transfer);
        } else {
            cx.links
                .send(self.link, &LinkFrame::Records(self.sent, Bytes::new()));
        }
    }

    /// Adds the offered keys that the scope lacks. They are durable before the follower replaces its own.
    fn merge(&mut self, cx: &mut Context, keys: &mut Keys<'_>, entries: &[u8]) -> Result<(), End> {
        self.steps += 1;
        if entries.is_empty() {
            self.phase = Phase::Merged(cx.flushes.request(Durability::Forced));
        }
        for requests in entries_of(entries) {
            if keys.get(&first_key(&requests)).is_none() {
                let applied = keys.apply(&requests);
                applied.map_err(|name| End::Refused(format!("it offered an invalid {name}")))?;
            }
        }
        Ok(())
    }
}

impl LargeKeys {
    /// The last one is sent.
    fn pop(&mut self) {
        self.keys.pop();
        self.attempts = 0;
    }
}
