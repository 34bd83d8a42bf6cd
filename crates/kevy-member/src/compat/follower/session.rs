//! The follower's end of one stream.
//!
//! ```text
//! (offering ->) waiting -> preparing -> (full sync ->) streaming
//! ```

use super::loading::Loading;
use super::resync::{Resync, SavedKeys};
use crate::compat::context::{Context, RECORDS_BYTES};
use crate::compat::links::Role;
use crate::keys::{Cursor, Keys, entries_of};
use crate::{Durability, LinkId, Notice};
use bytes::Bytes;
use kevy_engine::keyspace::is_full_piece;
use kevy_proto::election::NodeId;
use kevy_proto::resp::ErrorReply;
use kevy_proto::scope::{Generation, LinkFrame, MoveId, StreamPosition, Subscription, Term};
use kevy_scope::{Ingest, ScopeIndex};
use std::collections::VecDeque;

#[derive(Debug)]
pub(super) struct Session {
    scope: ScopeIndex,
    upstream: (NodeId, Term),
    link: LinkId,
    phase: Phase,
    /// How far the stream is applied; before it has started, what the keys were.
    position: Option<StreamPosition>,
    /// The keys are the state at `position`, and that survives a crash.
    is_complete: bool,
    /// The flush behind which the copy is complete, as of a generation.
    completing: Option<(u64, Generation)>,
    /// Offsets that are acknowledged behind a flush.
    unflushed: VecDeque<(u64, u64)>,
    unsynced: Option<(u64, u64)>,
    /// The applied and durable offsets to acknowledge, and what was sent of them.
    ack: (Option<u64>, u64),
    sent_ack: Option<(u64, u64)>,
    ingesting: Option<Ingesting>,
    saved: Option<SavedKeys>,
}

#[derive(Debug)]
enum Phase {
    /// This member's keys are sent to the writer, from there on; then an empty frame.
    Offering(Cursor),
    Waiting,
    /// Nothing may change before this barrier has passed, and the state of the copy is saved.
    Preparing(u64),
    Loading(Box<Loading>),
    Streaming,
}

/// A frame of a move that is not answered yet. Later frames wait, so that answers keep their order.
#[derive(Clone, Copy, Debug)]
enum Ingesting {
    Sealing(MoveId, u64),
    Answering,
}

impl Session {
    pub(super) fn connect(
        cx: &mut Context,
        scope: ScopeIndex,
        (holder, term): (NodeId, Term),
        position: Option<StreamPosition>,
    ) -> Option<Self> {
        let member = cx.router.membership().index_of(&holder)?;
        let address = cx.router.peer_address(member);
        let link = cx.links.connect(address, Role::Stream, cx.now);
        let offers_keys = cx.ownership.must_offer(scope);
        let subscription = Subscription {
            from: cx.own(),
            to: holder,
            tables: cx.tables_for(member, cx.ownership.prefixes_checksum_of(&holder)),
            prefix: cx.router.table().scope(scope).prefix.clone(),
            term,
            position,
            offers_keys,
        };
        cx.links.send(link, &LinkFrame::Subscribe(subscription));
        Some(Self {
            scope,
            upstream: (holder, term),
            link,
            phase: if offers_keys {
                Phase::Offering(Cursor::default())
            } else {
                Phase::Waiting
            },
            position,
            is_complete: true,
            completing: None,
            unflushed: VecDeque::new(),
            unsynced: None,
            ack: (None, 0),
            sent_ack: None,
            ingesting: None,
            saved: None,
        })
    }

    pub(super) fn end(self, cx: &mut Context) -> Option<SavedKeys> {
        cx.links.release(self.link);
        match self.phase {
            Phase::Loading(loading) => loading.resync.end(cx),
            Phase::Offering(_) | Phase::Waiting | Phase::Preparing(_) | Phase::Streaming => None,
        }
    }

    pub(super) fn is_started(&self) -> bool {
        !matches!(self.phase, Phase::Offering(_) | Phase::Waiting)
    }

    /// What the keys are, if they are a complete copy.
    pub(super) fn position(&self) -> Option<StreamPosition> {
        self.position.filter(|_| self.is_complete)
    }

    pub(super) fn loaded(&self) -> Option<(u64, u64)> {
        let Phase::Loading(loading) = &self.phase else {
            return None;
        };
        Some((loading.keys, loading.bytes))
    }

    pub(super) fn take_saved(&mut self) -> Option<SavedKeys> {
        self.saved.take()
    }

    pub(super) fn is_streaming(&self) -> bool {
        matches!(self.phase, Phase::Streaming)
    }

    /// # Errors
    /// Why the session is over; an empty text if this member has just no use for it any more.
    pub(super) fn drive(&mut self, cx: &mut Context) -> Result<(), String> {
        if cx.ownership.upstream(self.scope) != Some(self.upstream) {
            return Err(String::new());
        }
        // Only a full sync makes one copy of them and the rest.
        if self.position.is_some() && cx.ownership.has_removed_prefixes(self.scope) {
            self.position = None;
            return Err(String::new());
        }
        loop {
            if let Phase::Preparing(barrier) = self.phase
                && cx.barriers.has_passed(barrier)
                && cx.ownership.is_copy_saved(self.scope)
            {
                self.begin_applying(cx);
            }
            if !self.take_control_frame(cx)? {
                break;
            }
        }
        self.note_flushes(cx);
        // What has come from a writer that died is still worth applying.
        let is_drained = cx.links.peek(self.link).is_none() && self.completing.is_none();
        match cx.links.fault(self.link) {
            Some(fault) if is_drained || !matches!(self.phase, Phase::Streaming) => Err(format!(
                "the connection to {} ended: {fault}",
                self.upstream.0
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Takes the next frame unless it has entries, or has to wait. Returns whether it did.
    fn take_control_frame(&mut self, cx: &mut Context) -> Result<bool, String> {
        let is_ready = match &self.phase {
            Phase::Offering(_) | Phase::Waiting => true,
            Phase::Preparing(_) => false,
            Phase::Loading(loading) => loading.resync.takes_frames() && !self.has_entries(cx),
            Phase::Streaming => self.ingesting.is_none() && !self.has_entries(cx),
        };
        let Some(frame) = is_ready.then(|| cx.links.pop(self.link)).flatten() else {
            return Ok(false);
        };
        match (frame, &mut self.phase) {
            (LinkFrame::Refused(reason), _) => {
                return Err(format!("{} refused: {reason}", self.upstream.0));
            }
            (
                LinkFrame::Start {
                    position,
                    generation,
                    is_full,
                },
                Phase::Waiting,
            ) if is_full || self.position.is_some() => {
                if !cx
                    .ownership
                    .accept_generation(self.scope, generation, cx.now)
                {
                    return Err(format!("{} has been replaced", self.upstream.0));
                }
                cx.ownership.begin_following(self.scope, is_full, cx.now);
                cx.notice(Notice::Subscribed(self.scope, is_full));
                let (prefix, writer) = (cx.prefix(self.scope), self.upstream.0);
                let kind = if is_full {
                    "full sync"
                } else {
                    "partial resync"
                };
                tracing::info!("Following scope '{prefix}' from {writer}: {kind}");
                (self.position, self.is_complete) = (Some(position), !is_full);
                self.phase = Phase::Preparing(cx.barriers.request());
            }
            (LinkFrame::Synced(offset), Phase::Loading(loading)) => {
                loading.resync.finish();
                self.advance(offset);
            }
            (LinkFrame::Standby(generation), Phase::Streaming) => {
                self.completing = Some((cx.flushes.request(Durability::Forced), generation));
            }
            (LinkFrame::Ingest(frame), Phase::Streaming) if self.is_complete => {
                self.ingest(cx, &frame);
            }
            _ => return Err(format!("{} sent an unexpected frame", self.upstream.0)),
        }
        Ok(true)
    }

    fn has_entries(&self, cx: &Context) -> bool {
        match cx.links.peek(self.link) {
            Some(LinkFrame::Records(..)) => true,
            Some(LinkFrame::Keys(_)) => matches!(self.phase, Phase::Loading(_)),
            Some(_) | None => false,
        }
    }

    fn begin_applying(&mut self, cx: &mut Context) {
        if self.is_complete {
            self.phase = Phase::Streaming;
            self.await_flush(cx);
        } else {
            self.phase = Phase::Loading(Loading::new(Resync::new(cx, self.scope)));
        }
    }

    fn advance(&mut self, offset: u64) {
        self.position = self.position.map(|old| StreamPosition { offset, ..old });
    }

    /// What is applied so far is acknowledged once it is safe.
    fn await_flush(&mut self, cx: &mut Context) {
        if let Some(position) = self.position {
            let flush = cx.flushes.request(Durability::Acknowledged);
            self.unflushed.push_back((flush, position.offset));
        }
    }

    fn note_flushes(&mut self, cx: &mut Context) {
        let is_done = |kind, flush| cx.flushes.is_done(kind, flush);
        while let Some((_, offset)) = self
            .unflushed
            .pop_front_if(|(flush, _)| is_done(Durability::Acknowledged, *flush))
        {
            self.ack.0 = Some(offset);
        }
        if let Some((_, offset)) = self
            .unsynced
            .take_if(|(flush, _)| is_done(Durability::Synced, *flush))
        {
            self.ack.1 = offset;
        }
        let completed = self
            .completing
            .take_if(|(flush, _)| is_done(Durability::Forced, *flush));
        if let Some(Ingesting::Sealing(id, flush)) = self.ingesting
            && is_done(Durability::Forced, flush)
        {
            self.ingesting = Some(Ingesting::Answering);
            cx.ownership.handle_sealed(id, Ok(()), cx.now);
        }
        if let Some((_, generation)) = completed {
            cx.ownership.note_complete(self.scope, generation, cx.now);
            self.is_complete = true;
        }
        let (Some(position), (Some(applied), durable)) = (self.position(), self.ack) else {
            return;
        };
        if durable < applied && self.unsynced.is_none() {
            self.unsynced = Some((cx.flushes.request(Durability::Synced), applied));
        }
        let is_due = self.sent_ack != Some((applied, durable)) && cx.links.is_draining(self.link);
        if is_due {
            self.sent_ack = Some((applied, durable));
            cx.links
                .send(self.link, &LinkFrame::Ack { applied, durable });
            let offset = applied;
            cx.notice(Notice::Applied(
                self.scope,
                StreamPosition { offset, ..position },
            ));
        }
    }

    /// A step of a move to this member. Its keys are here already: all records came before this frame.
    fn ingest(&mut self, cx: &mut Context, frame: &[u8]) {
        let prefix = cx.router.table().scope(self.scope).prefix.clone();
        self.ingesting = Some(Ingesting::Answering);
        match cx
            .ownership
            .handle_ingest(prefix.as_bytes(), frame, self.link.0, cx.now)
        {
            Ingest::Replied => {}
            Ingest::Seal { id, .. } => {
                self.ingesting = Some(Ingesting::Sealing(
                    id,
                    cx.flushes.request(Durability::Forced),
                ));
            }
            Ingest::Stage { id, .. } => {
                let reason = "keys travel in the scope's stream".to_owned();
                cx.ownership
                    .handle_staged(id, Err((Vec::new(), reason)), cx.now);
            }
        }
    }

    pub(super) fn reply_to_ingest(
        &mut self,
        cx: &mut Context,
        link: LinkId,
        reply: &Result<(), String>,
    ) {
        if link == self.link {
            self.ingesting = None;
            cx.links.send(link, &LinkFrame::IngestReply(reply.clone()));
        }
    }

    pub(super) fn has_work(&self, cx: &Context) -> bool {
        match &self.phase {
            _ if cx.ownership.upstream(self.scope) != Some(self.upstream) => false,
            Phase::Offering(_) => cx.has_window(self.link),
            Phase::Waiting | Phase::Preparing(_) => false,
            Phase::Loading(loading) => loading.has_work(cx, self.link),
            Phase::Streaming => self.has_entries(cx),
        }
    }

    /// One step, if it [has work](Self::has_work). The caller commits.
    pub(super) fn work(&mut self, cx: &mut Context, keys: &mut Keys<'_>) -> Result<(), String> {
        let applied = match &mut self.phase {
            Phase::Offering(cursor) => {
                if cursor.is_at_end() {
                    cx.links.send(self.link, &LinkFrame::Keys(Bytes::new()));
                    self.phase = Phase::Waiting;
                    return Ok(());
                }
                let (entries, count) = keys.read(cursor, cx.frame_bytes(), None);
                if count > 0 {
                    cx.links.send(self.link, &LinkFrame::Keys(entries.freeze()));
                }
                Ok(())
            }
            Phase::Loading(_)
                if cx.ownership.is_move_target(self.scope) && !keys.stores.has_room() =>
            {
                let reason = ErrorReply::OutOfMemory.to_string();
                cx.links.refuse(self.link, reason.clone());
                return Err(reason);
            }
            Phase::Loading(loading) => {
                let loaded = loading.work(cx, keys, self.link);
                if loading.resync.is_over() {
                    self.end_loading(cx);
                }
                loaded
            }
            Phase::Streaming => self.apply_records(cx, keys),
            Phase::Waiting | Phase::Preparing(_) => Ok(()),
        };
        applied.map_err(|name| {
            self.is_complete = false;
            cx.ownership.begin_following(self.scope, true, cx.now);
            cx.notice(Notice::Diverged(self.scope));
            format!("the writer's {name} cannot be applied, so a full sync follows")
        })
    }

    fn end_loading(&mut self, cx: &mut Context) {
        if let Phase::Loading(loading) = std::mem::replace(&mut self.phase, Phase::Streaming) {
            let (keys, prefix) = (loading.keys, cx.prefix(self.scope));
            tracing::info!("The full sync of scope '{prefix}' is done: {keys} keys");
            self.saved = loading.resync.end(cx);
        }
        self.completing = Some((
            cx.flushes.request(Durability::Forced),
            Generation::default(),
        ));
        self.await_flush(cx);
    }

    fn apply_records(&mut self, cx: &mut Context, keys: &mut Keys<'_>) -> Result<(), String> {
        let (mut bytes, mut has_piece) = (0, false);
        while bytes < RECORDS_BYTES
            && !has_piece
            && self.has_entries(cx)
            && let Some(LinkFrame::Records(offset, entries)) = cx.links.pop(self.link)
        {
            let records: Vec<_> = entries_of(&entries).collect();
            keys.apply_all(&records)?;
            has_piece = records.into_iter().any(is_full_piece);
            self.advance(offset);
            bytes += entries.len() + 1;
        }
        self.await_flush(cx);
        Ok(())
    }
}
