//! A scope that another member writes: this member follows it, or deletes a copy that it does not need. Before it opens a scope
//! itself, it fetches the keys of removed prefixes.

mod fetch;
mod loading;
mod resync;
mod session;

use crate::compat::context::Context;
use crate::keys::Keys;
use crate::{Durability, LinkId};
use fetch::Fetching;
use kevy_proto::election::NodeId;
use kevy_proto::rng::Rng;
use kevy_proto::scope::{StreamPosition, Term};
use kevy_proto::time::Instant;
use kevy_replicate::Backoff;
use kevy_scope::ScopeIndex;
use resync::Resync;
pub(crate) use resync::SavedKeys;
use session::Session;

/// The longest wait between two connections to one writer, in heartbeats.
const BACKOFF_BEATS: u32 = 4;

#[derive(Debug)]
pub(crate) struct Follower {
    scope: ScopeIndex,
    /// What the keys are, if that is known. A restart forgets it.
    position: Option<StreamPosition>,
    task: Task,
    /// When the next connection may be made.
    connect_at: Instant,
    /// For the writer that was tried last.
    backoff: Option<((NodeId, Term), Backoff)>,
    /// When it last had everything, and an offset that the writer had at a later time.
    current_at: Option<Instant>,
    mark: Option<(u64, Instant)>,
    /// Why the last session ended: a reason that repeats is logged once.
    last_end: Option<String>,
    saved: Option<SavedKeys>,
}

#[derive(Debug)]
enum Task {
    Idle,
    Following(Box<Session>),
    Fetching(Box<Fetching>),
    /// Behind a barrier the keys are deleted, as by a full sync of none.
    Deleting(u64, Box<Resync>),
    /// The deletion is being made durable.
    Deleted(u64),
}

impl Follower {
    pub(crate) fn new(scope: ScopeIndex) -> Self {
        Self {
            scope,
            position: None,
            task: Task::Idle,
            connect_at: Instant::default(),
            backoff: None,
            current_at: None,
            mark: None,
            last_end: None,
            saved: None,
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.task, Task::Idle)
    }

    pub(crate) fn is_connected(&self) -> bool {
        matches!(&self.task, Task::Following(session) if session.is_started())
    }

    /// False from a restart until the next full sync is complete.
    pub(crate) fn has_position(&self) -> bool {
        self.position.is_some()
    }

    /// Keys and bytes of the full sync that is under way.
    pub(crate) fn loaded(&self) -> Option<(u64, u64)> {
        match &self.task {
            Task::Following(session) => session.loaded(),
            Task::Idle | Task::Fetching(_) | Task::Deleting(..) | Task::Deleted(_) => None,
        }
    }

    /// What the last resync has saved of this member's own keys.
    pub(crate) fn saved(&self) -> Option<&SavedKeys> {
        self.saved.as_ref()
    }

    /// This member begins to write the scope, or has ended: exchanges what the keys are.
    pub(crate) fn replace_position(
        &mut self,
        position: Option<StreamPosition>,
    ) -> Option<StreamPosition> {
        std::mem::replace(&mut self.position, position)
    }

    /// The reply to a frame of a move that came over `link`.
    pub(crate) fn reply_to_ingest(
        &mut self,
        cx: &mut Context,
        link: LinkId,
        reply: &Result<(), String>,
    ) {
        if let Task::Following(session) = &mut self.task {
            session.reply_to_ingest(cx, link, reply);
        }
    }

    /// `is_written`: this member's feed of the scope is still open.
    pub(crate) fn drive(&mut self, cx: &mut Context, is_written: bool) {
        let scope = self.scope;
        let is_needed =
            cx.ownership.wants_copy(scope) || cx.ownership.record(scope).holder == cx.own();
        match &mut self.task {
            Task::Following(session) => {
                let result = session.drive(cx);
                let applied = session.position().filter(|_| session.is_streaming());
                self.note_staleness(cx, applied);
                self.note_result(cx, result);
            }
            Task::Fetching(fetching) => {
                let result = fetching.drive(cx);
                self.note_result(cx, result);
            }
            Task::Deleting(..) | Task::Deleted(_) if is_needed => self.stop(cx),
            Task::Deleted(flush) if cx.flushes.is_done(Durability::Forced, *flush) => {
                cx.ownership.note_deleted(scope, cx.now);
                self.stop(cx);
            }
            Task::Idle | Task::Deleting(..) | Task::Deleted(_) => {}
        }
        if self.is_idle() && !is_written {
            self.begin_task(cx);
        }
        let is_lossless = cx.policy.min_replicas > 0 && self.position.is_some();
        let is_stale = cx
            .policy
            .max_staleness
            .is_some_and(|most| self.current_at.is_none_or(|at| at + most < cx.now));
        let offset = if is_written {
            cx.feeds.lock(scope).end()
        } else {
            self.position.map_or(0, |position| position.offset)
        };
        cx.ownership
            .note_progress(scope, offset, (is_lossless, is_stale), cx.now);
    }

    /// The writer's heartbeats tell where its stream ends.
    fn note_staleness(&mut self, cx: &Context, applied: Option<StreamPosition>) {
        let Some(applied) = applied else {
            self.mark = None;
            return;
        };
        for mark in [self.mark.take(), cx.ownership.writer_offset(self.scope)]
            .into_iter()
            .flatten()
        {
            if mark.0 <= applied.offset {
                self.current_at = self.current_at.max(Some(mark.1));
            } else {
                self.mark.get_or_insert(mark);
            }
        }
    }

    fn begin_task(&mut self, cx: &mut Context) {
        let scope = self.scope;
        if cx.ownership.has_removed_prefixes(scope) {
            self.position = None;
        }
        if let Some(fetch) = cx.ownership.next_fetch(scope, cx.now) {
            if self.may_connect(cx, (fetch.source, fetch.term)) {
                let fetching = Fetching::connect(cx, scope, fetch);
                self.task = fetching.map_or(Task::Idle, |of| Task::Fetching(Box::new(of)));
            }
        } else if let Some(upstream) = cx.ownership.upstream(scope) {
            if self.may_connect(cx, upstream) && cx.ownership.may_subscribe(scope) {
                let session = Session::connect(cx, scope, upstream, self.position);
                self.task =
                    session.map_or(Task::Idle, |session| Task::Following(Box::new(session)));
            }
        } else if cx.ownership.has_unwanted_copy(scope) {
            tracing::info!(
                "Deleting this member's copy of scope '{}'",
                cx.prefix(scope)
            );
            cx.ownership.begin_following(scope, true, cx.now);
            self.position = None;
            let mut resync = Resync::new(cx, scope);
            resync.finish();
            self.task = Task::Deleting(cx.barriers.request(), Box::new(resync));
        }
    }

    fn may_connect(&mut self, cx: &mut Context, to: (NodeId, Term)) -> bool {
        if self.backoff.as_ref().is_none_or(|(tried, _)| *tried != to) {
            let (beat, rng) = (cx.timing().beat, Rng::from_seed(cx.rng.next_u64()));
            self.backoff = Some((to, Backoff::new(beat, beat * BACKOFF_BEATS, rng)));
            self.connect_at = cx.now;
        }
        self.connect_at <= cx.now
    }

    fn note_result(&mut self, cx: &mut Context, result: Result<(), String>) {
        if let Task::Following(session) = &mut self.task {
            self.position = session.position();
            self.saved = session.take_saved().or(self.saved.take());
            self.last_end.take_if(|_| session.is_started());
            if let Some((_, backoff)) = &mut self.backoff
                && session.is_streaming()
            {
                backoff.reset();
            }
        }
        let Err(reason) = result else { return };
        // Without a reason the writer has changed, and the next one is followed at once.
        if !reason.is_empty() {
            if let Some((_, backoff)) = &mut self.backoff {
                self.connect_at = cx.now + backoff.next();
            }
            if self.last_end.as_ref() != Some(&reason) {
                tracing::warn!(
                    "Stopped following scope '{}': {reason}",
                    cx.prefix(self.scope)
                );
            }
            self.last_end = Some(reason);
        }
        self.stop(cx);
    }

    fn stop(&mut self, cx: &mut Context) {
        let saved = match std::mem::replace(&mut self.task, Task::Idle) {
            Task::Following(session) => session.end(cx),
            Task::Fetching(fetching) => fetching.end(cx),
            Task::Deleting(_, resync) => resync.end(cx),
            Task::Idle | Task::Deleted(_) => None,
        };
        self.saved = saved.or(self.saved.take());
    }

    pub(crate) fn has_work(&self, cx: &Context) -> bool {
        match &self.task {
            Task::Following(session) => session.has_work(cx),
            Task::Fetching(fetching) => fetching.has_work(cx),
            Task::Deleting(barrier, resync) => {
                cx.barriers.has_passed(*barrier)
                    && cx.ownership.is_copy_saved(self.scope)
                    && !resync.is_waiting(cx)
            }
            Task::Idle | Task::Deleted(_) => false,
        }
    }

    /// One step, if it [has work](Self::has_work).
    pub(crate) fn work(&mut self, cx: &mut Context, keys: &mut Keys<'_>) {
        match &mut self.task {
            Task::Following(session) => {
                let result = session.work(cx, keys);
                keys.stores.commit();
                self.note_result(cx, result);
            }
            Task::Fetching(fetching) => {
                let result = fetching.work(cx, keys);
                keys.stores.commit();
                self.note_result(cx, result);
            }
            Task::Deleting(_, resync) => {
                resync.step(cx, keys);
                keys.stores.commit();
                if resync.is_over() {
                    self.stop(cx);
                    self.task = Task::Deleted(cx.flushes.request(Durability::Forced));
                }
            }
            Task::Idle | Task::Deleted(_) => {}
        }
    }
}
