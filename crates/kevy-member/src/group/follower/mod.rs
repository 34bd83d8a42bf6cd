//! Handles a scope that this member does not write: replicates it, catches up after winning an election, or deletes unneeded keys.

mod install;
mod lost;
mod resync;
mod session;
mod spool;

pub(super) use spool::file_of as spool_file;

use super::Host;
use super::context::Context;
use install::Install;
use kevy_elect::group::Duty;
use kevy_elect::scope::ScopeIndex;
use kevy_proto::domain::{Position, Purpose, Regions, RoleName, SavedKeys};
use kevy_proto::rng::Rng;
use kevy_proto::time::{Instant, Now};
use kevy_replicate::Backoff;
use session::{End, Session};

/// The longest delay before reconnecting to a member, in heartbeat intervals.
const BACKOFF_HEARTBEATS: u32 = 4;

#[derive(Debug)]
pub(super) struct Follower {
    scope: ScopeIndex,
    session: Option<Session>,
    /// The full sync that is being applied. If it was spooled to a file, it continues after the connection ends.
    install: Option<Install>,
    /// The upstream that was tried last, and when it may be tried again.
    backoff: Option<(Upstream, Backoff, Instant)>,
    current_at: Option<Instant>,
    mark: Option<(Position, Instant)>,
    /// Why the last replication connection failed. A reason that repeats is logged once.
    last_fault: Option<String>,
    saved: Vec<SavedKeys>,
}

/// The member from which a follower replicates.
#[derive(Clone, Debug, PartialEq)]
struct Upstream {
    member: usize,
    term: u64,
    purpose: Purpose,
    /// The keys to fetch, or `None` for the whole scope.
    region: Option<Regions<bool>>,
}

impl Upstream {
    fn of(cx: &Context, scope: ScopeIndex) -> Option<Self> {
        let (domain, term) = (cx.domain(scope), cx.domain(scope).term());
        match domain.duty() {
            // Connect to the writer even if this member no longer replicates the scope. Its leftover keys may be deleted only once the
            // writer and its followers are known to have all their writes.
            Duty::Follow(member)
                if domain.local().preferences.follows || !cx.copy(scope).is_empty() =>
            {
                Some(Self {
                    member,
                    term,
                    purpose: Purpose::Follow,
                    region: None,
                })
            }
            Duty::Fetch(fetch) => {
                let region = Some(fetch.region.clone()).filter(|region| region.only().is_none());
                Some(Self {
                    member: fetch.from,
                    term,
                    purpose: fetch.purpose,
                    region,
                })
            }
            Duty::Follow(_) | Duty::Wait | Duty::Ready | Duty::Open | Duty::Write => None,
        }
    }
}

impl Follower {
    pub(super) fn new(scope: ScopeIndex) -> Self {
        Self {
            scope,
            session: None,
            install: None,
            backoff: None,
            current_at: None,
            mark: None,
            last_fault: None,
            saved: Vec::new(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.session.is_none() && self.install.is_none()
    }

    pub(super) fn is_connected(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_started)
    }

    pub(super) fn is_streaming(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_streaming)
    }

    /// Whether a full sync is under way.
    pub(super) fn is_loading(&self) -> bool {
        self.install.is_some() || (self.is_connected() && !self.is_streaming())
    }

    /// The number of keys and bytes that the current full sync has loaded.
    pub(super) fn loaded(&self) -> Option<(u64, u64)> {
        self.install.as_ref().map(Install::loaded)
    }

    /// The files of unreplicated keys that resyncs have saved in this run.
    pub(super) fn saved(&self) -> &[SavedKeys] {
        &self.saved
    }

    /// Whether this member has caught up with a writer since it started.
    pub(super) fn has_been_current(&self) -> bool {
        self.current_at.is_some()
    }

    /// When this member last had all of the writer's log entries.
    pub(super) fn current_at(&self) -> Option<Instant> {
        self.current_at
    }

    /// Whether the local copy of the scope lags behind its writer by more than `replica_max_staleness_ms`.
    pub(super) fn is_stale(&self, cx: &Context) -> bool {
        cx.policy
            .max_staleness
            .is_some_and(|most| self.current_at.is_none_or(|at| at + most < cx.now))
    }

    pub(super) fn drive(&mut self, cx: &mut Context) {
        if let Some(install) = self.install.take_if(|install| !install.drive(cx)) {
            self.end_install(cx, install);
        }
        let upstream = Upstream::of(cx, self.scope);
        if let Some(session) = &mut self.session {
            let is_wanted = Some(session.upstream()) == upstream.as_ref();
            let result = if is_wanted {
                session.drive(cx, &mut self.install)
            } else {
                Err(End::Done)
            };
            self.note_result(cx, result);
        }
        if self.is_idle() {
            self.install = Install::resume(cx, self.scope);
        }
        if self.is_idle()
            && let Some(upstream) = Upstream::of(cx, self.scope)
            && self.may_connect(cx, &upstream)
        {
            self.session = Some(Session::connect(cx, self.scope, upstream));
        }
        self.note_staleness(cx);
    }

    /// Updates `current_at` by comparing the local position with the positions in the writer's heartbeats.
    fn note_staleness(&mut self, cx: &mut Context) {
        let before = (self.is_stale(cx), self.has_been_current());
        let writer = self
            .session
            .as_ref()
            .filter(|session| session.is_streaming())
            .map(|session| session.upstream().member);
        let newest = writer.and_then(|writer| {
            // A writer that is cut off from the majority says that it is a follower. Its position is then no longer the latest.
            cx.status(self.scope, writer)
                .filter(|status| status.role == RoleName::Writer)?
                .copies
                .outer()
                .position
                .zip(cx.domain(self.scope).heard_after(writer))
        });
        for (position, at) in [self.mark.take().filter(|_| writer.is_some()), newest]
            .into_iter()
            .flatten()
        {
            if Some(position) <= cx.copy(self.scope).position() {
                self.current_at = self.current_at.max(Some(at));
            } else {
                // Keep waiting for the oldest of the writer's positions that is not reached yet. Under load the newest would always be
                // ahead.
                self.mark.get_or_insert((position, at));
            }
        }
        cx.has_news |= before != (self.is_stale(cx), self.has_been_current());
    }

    fn may_connect(&mut self, cx: &mut Context, upstream: &Upstream) -> bool {
        self.backoff.take_if(|(tried, ..)| tried != upstream);
        let (.., at) = self.backoff.get_or_insert_with(|| {
            let (beat, rng) = (cx.timing().beat, Rng::from_seed(cx.rng.next_u64()));
            (
                upstream.clone(),
                Backoff::new(beat, beat * BACKOFF_HEARTBEATS, rng),
                cx.now,
            )
        });
        *at <= cx.now && !cx.peers().is_down(upstream.member)
    }

    fn note_result(&mut self, cx: &mut Context, result: Result<(), End>) {
        let Err(end) = result else { return };
        let was_streaming = self.is_streaming();
        if let Some(session) = self.session.take() {
            session.end(cx);
        }
        if let Some(install) = self.install.take_if(|install| install.needs_link()) {
            self.end_install(cx, install);
        }
        match end {
            End::Done => {}
            End::Unwanted => self.install = Some(Install::deletion(cx, self.scope)),
            End::Failed(reason) => {
                if let Some((_, backoff, at)) = &mut self.backoff {
                    if was_streaming {
                        backoff.reset();
                    }
                    *at = cx.now + backoff.next();
                }
                if was_streaming || self.last_fault.as_ref() != Some(&reason) {
                    tracing::warn!(
                        "Stopped following scope '{}': {reason}",
                        cx.prefix(self.scope)
                    );
                }
                self.last_fault = Some(reason);
            }
        }
    }

    fn end_install(&mut self, cx: &mut Context, install: Install) {
        self.saved.extend(install.end(cx));
        self.saved.retain(|file| cx.storage.saved().contains(file));
        cx.has_news = true;
    }

    pub(super) fn has_work(&self, cx: &Context) -> bool {
        match (&self.install, &self.session) {
            (Some(install), _) => install.has_work(cx),
            (None, Some(session)) => {
                session.has_work(cx)
                    && Upstream::of(cx, self.scope).as_ref() == Some(session.upstream())
            }
            (None, None) => false,
        }
    }

    /// Applies and commits a bounded amount of replicated data. Call it only if [`Self::has_work`].
    pub(super) fn work(&mut self, cx: &mut Context, host: &mut dyn Host, now: Now) {
        debug_assert!(
            self.has_work(cx),
            "keys are applied only for the present upstream"
        );
        if let Some(install) = &mut self.install {
            install.work(cx, host, now);
        } else if let Some(session) = &mut self.session {
            let result = session.work(cx, host, now);
            self.note_result(cx, result);
        }
        host.commit();
        note_progress(cx, self.scope);
    }
}

/// If this member has won an election and is catching up, resets the catch-up timeout.
fn note_progress(cx: &mut Context, scope: ScopeIndex) {
    if cx.domain(scope).leads() {
        let now = cx.now;
        cx.domain_mut(scope).note_progress(now);
    }
}
