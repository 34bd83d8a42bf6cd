//! The receiving end of one scope's replication stream.
//!
//! ```text
//! waiting --> ((spooling -->) installing -->) streaming
//!         --> merging
//! ```

use super::install::Install;
use super::lost::LostKeys;
use super::spool::SpoolWriter;
use super::{Upstream, note_progress};
use crate::group::Host;
use crate::group::context::{Context, RECORDS_BYTES, in_stream};
use crate::group::links::Role;
use crate::group::placement::{is_former_copy_needed, writer};
use crate::group::table::Selection;
use crate::keys::{entries_of, first_key};
use crate::{Durability, LinkId, Notice};
use bytes::Bytes;
use kevy_elect::mark;
use kevy_elect::scope::ScopeIndex;
use kevy_engine::keyspace::is_hidden_piece;
use kevy_proto::domain::{Contents, Frame, History, Position, Purpose, Spool, Subscription};
use kevy_proto::log::{Entries, Entry, Requests};
use kevy_proto::mutant;
use kevy_proto::time::{Instant, Now};
use std::collections::VecDeque;

#[derive(Debug)]
pub(super) struct Session {
    scope: ScopeIndex,
    upstream: Upstream,
    selection: Selection,
    link: LinkId,
    phase: Phase,
    /// Pending log flushes by number, each with the replication offset to acknowledge when it completes. Flow control bounds the queue's
    /// length.
    unflushed: VecDeque<(u64, u64)>,
    /// At most two pending log syncs by number, each with the replication position that it makes durable.
    unsynced: VecDeque<(u64, Position)>,
    applied: Option<u64>,
    sent_ack: Option<(u64, u64)>,
}

#[derive(Debug)]
enum Phase {
    Waiting,
    /// The full sync is written to a file, so that the old keys stay intact until all new ones have arrived.
    Spooling(SpoolWriter, LostKeys),
    /// The full sync is replacing the keys. Holds the time of the next progress report to the sender.
    Installing(Instant),
    Merging,
    Streaming,
}

/// Why a replication connection has ended.
#[derive(Debug)]
pub(super) enum End {
    Done,
    /// This member no longer needs the scope's keys, and can delete them because the writer and its followers have all their writes.
    Unwanted,
    Failed(String),
}

impl Session {
    pub(super) fn connect(cx: &mut Context, scope: ScopeIndex, upstream: Upstream) -> Self {
        let link = cx.links.connect(
            cx.router.peer_address(upstream.member),
            Role::Stream,
            cx.now,
        );
        let region = upstream.region.clone().unwrap_or_else(|| cx.all_of(scope));
        let subscription = Subscription {
            from: cx.own(),
            to: cx.peers().id(upstream.member),
            group: cx.group_checksum(),
            shape: cx.domain(scope).shape(),
            term: upstream.term,
            region: region.clone(),
            position: cx
                .copy(scope)
                .position()
                .filter(|_| upstream.region.is_none()),
            purpose: upstream.purpose,
        };
        cx.links.send(link, &Frame::Subscribe(subscription));
        let selection = Selection::new(cx.router.table(), region);
        Self {
            scope,
            upstream,
            selection,
            link,
            phase: Phase::Waiting,
            unflushed: VecDeque::new(),
            unsynced: VecDeque::new(),
            applied: None,
            sent_ack: None,
        }
    }

    pub(super) fn end(self, cx: &mut Context) {
        cx.release(self.link);
        cx.has_news = true;
        if let Phase::Spooling(spool, _) = self.phase {
            spool.discard(cx);
        }
    }

    pub(super) fn upstream(&self) -> &Upstream {
        &self.upstream
    }

    pub(super) fn is_started(&self) -> bool {
        !matches!(self.phase, Phase::Waiting)
    }

    pub(super) fn is_streaming(&self) -> bool {
        matches!(self.phase, Phase::Streaming)
    }

    fn is_unwanted(&self, cx: &Context) -> bool {
        self.upstream.purpose == Purpose::Follow
            && !cx.domain(self.scope).local().preferences.follows
            && !is_former_copy_needed(cx, self.scope)
    }

    /// Whether the writer is known to have every write of the local copy.
    fn has_nothing_to_save(&self) -> bool {
        self.is_streaming() || matches!(&self.phase, Phase::Spooling(_, lost) if !lost.has_any())
    }

    fn enter(&mut self, cx: &mut Context, phase: Phase) {
        (self.phase, cx.has_news) = (phase, true);
        if self.is_streaming() {
            self.await_flush(cx);
        }
    }

    pub(super) fn drive(
        &mut self,
        cx: &mut Context,
        install: &mut Option<Install>,
    ) -> Result<(), End> {
        self.take_control_frames(cx, install)?;
        match &mut self.phase {
            Phase::Spooling(spool, lost) => {
                let is_listed = lost.read(cx, self.scope, self.link);
                let failed =
                    |reason| End::Failed(format!("the full sync cannot be stored: {reason}"));
                if let Some(history) = spool
                    .drive(cx, self.link)
                    .map_err(failed)?
                    .filter(|_| is_listed)
                {
                    let spool = Spool {
                        shape: cx.domain(self.scope).shape(),
                        history,
                        must_save: lost.has_any(),
                    };
                    *install = Some(Install::from_spool(
                        cx,
                        self.scope,
                        self.selection.clone(),
                        &spool,
                        std::mem::take(lost),
                    ));
                    self.enter(cx, Phase::Installing(cx.now));
                }
            }
            Phase::Installing(_) if install.is_none() => {
                if cx
                    .copy(self.scope)
                    .contents()
                    .within(&self.selection.region)
                    .and_then(Contents::history)
                    .is_none()
                {
                    return Err(End::Failed("the full sync has failed".into()));
                }
                self.enter(cx, Phase::Streaming);
            }
            Phase::Installing(at)
                if *at <= cx.now
                    && install
                        .as_ref()
                        .is_some_and(|install| !install.needs_link()) =>
            {
                *at = cx.now + cx.timing().down_after;
                cx.links.send(self.link, &Frame::Sync);
            }
            Phase::Streaming => self.acknowledge(cx),
            Phase::Waiting | Phase::Installing(_) | Phase::Merging => {}
        }
        // Frames that were received before the writer died are still applied.
        let is_drained = cx.links.peek(self.link).is_none() || !self.is_streaming();
        match cx.links.fault(self.link).filter(|_| is_drained) {
            Some(fault) => Err(End::Failed(format!(
                "the connection to {} ended: {fault}",
                cx.peers().id(self.upstream.member)
            ))),
            None if self.has_nothing_to_save() && self.is_unwanted(cx) => {
                // The connection and the lease can both outlast the writer, which may have restarted without its data. So its latest
                // heartbeat must say that it still writes.
                let has_writer = writer(cx, self.scope).is_some();
                mark!(unwanted_copy_outlasts_its_writer if !has_writer && cx.domain(self.scope).leader(cx.peers()).is_some());
                if has_writer {
                    Err(End::Unwanted)
                } else {
                    Ok(())
                }
            }
            None => Ok(()),
        }
    }

    /// Handles control frames, and stops at the first frame that must be applied to the keys or spooled.
    fn take_control_frames(
        &mut self,
        cx: &mut Context,
        install: &mut Option<Install>,
    ) -> Result<(), End> {
        let sender = cx.peers().id(self.upstream.member);
        while let Some(frame) = cx.links.peek(self.link) {
            match (frame, &self.phase) {
                (Frame::Refused(reason), _) => {
                    return Err(End::Failed(format!("{sender} refused: {reason}")));
                }
                (Frame::Resume, Phase::Waiting) if cx.copy(self.scope).position().is_some() => {
                    tracing::info!(
                        "Following scope '{}' from {sender}: partial resync",
                        cx.prefix(self.scope)
                    );
                    cx.notice(Notice::Subscribed(self.scope, false));
                    self.enter(cx, Phase::Streaming);
                }
                (Frame::FullSync(history), Phase::Waiting | Phase::Streaming) => {
                    (self.unflushed, self.unsynced, self.applied) =
                        (VecDeque::new(), VecDeque::new(), None);
                    let phase = self.begin_full_sync(cx, history.clone().as_ref(), install)?;
                    self.enter(cx, phase);
                }
                (Frame::Synced(_), Phase::Merging) => {
                    cx.domain_mut(self.scope).note_merged();
                    return Err(End::Done);
                }
                (Frame::Sync, Phase::Streaming) => self.request_sync(cx, Durability::Forced),
                (Frame::Records(_), Phase::Streaming)
                | (Frame::Keys(_), Phase::Merging)
                | (_, Phase::Spooling(..) | Phase::Installing(_)) => break,
                _ => return Err(End::Failed(format!("{sender} sent an unexpected frame"))),
            }
            cx.links.pop(self.link);
        }
        Ok(())
    }

    fn begin_full_sync(
        &self,
        cx: &mut Context,
        theirs: Option<&History>,
        install: &mut Option<Install>,
    ) -> Result<Phase, End> {
        assert!(install.is_none(), "one full sync is installed at a time");
        let (scope, region, sender) = (
            self.scope,
            &self.selection.region,
            cx.peers().id(self.upstream.member),
        );
        if self.upstream.purpose == Purpose::Merge {
            tracing::info!(
                "Adding the keys of scope '{}' that {sender} has",
                cx.prefix(scope)
            );
            cx.set_contents(scope, region, &Contents::Unknown);
            return Ok(Phase::Merging);
        }
        // Check the sender's position again: after a power or disk loss, it may have less data than its last heartbeat reported.
        let old = cx
            .copy(scope)
            .contents()
            .zip(region, |contents, is_selected| {
                is_selected.then(|| contents.clone())
            });
        let own = old
            .values()
            .flatten()
            .filter_map(|contents| Some(contents.history()?.position()))
            .max();
        let is_better = |history: &&History| {
            self.upstream.purpose == Purpose::Follow || Some(history.position()) > own
        };
        let theirs = theirs
            .filter(is_better)
            .ok_or_else(|| End::Failed(format!("{sender} has no better copy")))?;
        let lost = LostKeys::find(
            cx,
            scope,
            old.values().flatten(),
            theirs,
            self.upstream.purpose,
        );
        if self.is_unwanted(cx) && !lost.has_any() {
            return Err(End::Unwanted);
        }
        tracing::info!(
            "Following scope '{}' from {sender}: full sync",
            cx.prefix(scope)
        );
        note_progress(cx, scope);
        let has_copy = own.is_some();
        mutant!(cx.config, SkipSpool, has_copy = false);
        if cx.config.has_disk && (has_copy || lost.has_any()) {
            return Ok(Phase::Spooling(SpoolWriter::new(cx, scope), lost));
        }
        *install = Some(Install::from_link(
            cx,
            scope,
            self.selection.clone(),
            self.link,
            theirs,
        ));
        Ok(Phase::Installing(cx.now))
    }

    /// Schedules an acknowledgement of the applied records, for when they are as durable as `appendfsync` requires.
    fn await_flush(&mut self, cx: &mut Context) {
        if let Some(position) = cx.copy(self.scope).position() {
            self.unflushed.push_back((
                cx.flushes.request(Durability::Acknowledged),
                position.offset,
            ));
        }
    }

    fn request_sync(&mut self, cx: &mut Context, kind: Durability) {
        // The oldest sync stays, so that frequent requests cannot keep the durable offset from advancing.
        self.unsynced.truncate(1);
        let position = cx.copy(self.scope).position();
        (self.unsynced).extend(position.map(|position| (cx.flushes.request(kind), position)));
    }

    fn acknowledge(&mut self, cx: &mut Context) {
        while let Some((_, offset)) = self
            .unflushed
            .pop_front_if(|(flush, _)| cx.flushes.is_done(Durability::Acknowledged, *flush))
        {
            self.applied = Some(offset);
        }
        let is_trusted = cx.domain(self.scope).ballot().is_trusted;
        while let Some((_, position)) = self
            .unsynced
            .pop_front_if(|(flush, _)| cx.flushes.is_done(Durability::Synced, *flush))
        {
            cx.copies[self.scope.index()].synced = Some(position);
            cx.has_news |= !is_trusted;
        }
        let (position, synced) = (cx.copy(self.scope).position(), cx.copy(self.scope).synced);
        if synced != position && self.unsynced.is_empty() {
            // A member counts in elections after a loss of data, and is ready after a start, only once it has synced. Force that, since
            // `appendfsync no` may never do it.
            let has_caught_up = cx.domain(self.scope).caught_up_at().is_some();
            self.request_sync(
                cx,
                if is_trusted && has_caught_up {
                    Durability::Synced
                } else {
                    Durability::Forced
                },
            );
        }
        let ack = self
            .applied
            .map(|applied| (applied, synced.map_or(0, |position| position.offset)));
        if let Some(((applied, durable), position)) = ack
            .zip(position)
            .filter(|_| ack != self.sent_ack && cx.links.is_draining(self.link))
        {
            assert!(
                applied <= position.offset,
                "a follower acknowledges only records that it has"
            );
            self.sent_ack = ack;
            cx.links.send(self.link, &Frame::Ack(applied, durable));
            let at = |offset| in_stream(Position { offset, ..position });
            cx.notice(Notice::Applied(self.scope, at(applied)));
            cx.notice(Notice::Synced(self.scope, at(durable)));
        }
    }

    pub(super) fn has_work(&self, cx: &Context) -> bool {
        matches!(
            (cx.links.peek(self.link), &self.phase),
            (Some(Frame::Records(_)), Phase::Streaming) | (Some(Frame::Keys(_)), Phase::Merging)
        )
    }

    /// Applies a bounded amount of received data. Call it only if [`Self::has_work`], and commit the changed keys afterwards.
    pub(super) fn work(
        &mut self,
        cx: &mut Context,
        host: &mut dyn Host,
        now: Now,
    ) -> Result<(), End> {
        if !self.is_streaming()
            && let Some(Frame::Keys(entries)) = cx.links.pop_and_credit(self.link)
        {
            let mut keys = self.selection.keys(host, now);
            let mut add = |requests| {
                if keys.get(&first_key(&requests)).is_none() {
                    keys.apply(&requests)
                } else {
                    Ok(())
                }
            };
            return entries_of(&entries)
                .try_for_each(&mut add)
                .map_err(|name| End::Failed(format!("a {name} cannot be applied")));
        }
        let mut bytes = 0;
        while bytes < RECORDS_BYTES
            && self.has_work(cx)
            && let Some(Frame::Records(records)) = cx.links.pop(self.link)
        {
            bytes += records.iter().map(|(_, entry)| entry.len()).sum::<usize>();
            let entries = parse(cx.copy(self.scope).position(), &records)
                .ok_or_else(|| End::Failed("a record is malformed or out of order".into()))?;
            // Short records are applied together, so that the cache misses of their keys overlap. A piece of a large value stays
            // alone, because reads need not wait until it is logged.
            let mut first = 0;
            for batch in
                entries.chunk_by(|one, next| !(is_hidden_piece(*one) || is_hidden_piece(*next)))
            {
                let records = &records[first..][..batch.len()];
                self.apply(cx, host, (records[0].0, batch), now)?;
                cx.log_records(self.scope, host, records);
                first += batch.len();
            }
        }
        cx.trim_tail(self.scope, &[]);
        self.await_flush(cx);
        Ok(())
    }

    fn apply(
        &self,
        cx: &mut Context,
        host: &mut dyn Host,
        (position, entries): (Position, &[Requests<'_>]),
        now: Now,
    ) -> Result<(), End> {
        self.selection
            .keys(host, now)
            .apply_all(entries)
            .map_err(|name| {
                cx.set_contents(
                    self.scope,
                    &self.selection.region,
                    &Contents::Loading(position.branch),
                );
                cx.log_contents(self.scope, host);
                cx.notice(Notice::Diverged(self.scope));
                End::Failed(format!(
                    "the writer's {name} cannot be applied, so a full sync follows"
                ))
            })
    }
}

/// The writes of each record. `None` unless each is one entry, and their offsets follow `last` without a gap.
fn parse(mut last: Option<Position>, records: &[(Position, Bytes)]) -> Option<Vec<Requests<'_>>> {
    let mut parsed = Vec::with_capacity(records.len());
    for (position, entry) in records {
        let is_next = last.replace(*position)?.offset.checked_add(1) == Some(position.offset);
        let mut entries = Entries::of(entry);
        let (Some(Ok(Entry::Effects(requests))), None, true) =
            (entries.next(), entries.next(), is_next)
        else {
            return None;
        };
        parsed.push(requests);
    }
    Some(parsed)
}
