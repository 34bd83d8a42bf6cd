//! A member's state for one scope. It writes, replicates or supplies the keys, as the election directs.

use super::Host;
use super::context::{Context, in_stream};
use super::follower::Follower;
use super::handover::Handover;
use super::placement::{self, Intent};
use super::source::{Source, Subscriber};
use crate::{Action, Durability, LinkId, Notice};
use bytes::BytesMut;
use kevy_elect::group::Duty;
use kevy_elect::scope::{Event, ScopeIndex};
use kevy_proto::domain::{Contents, History, Position, Purpose, RoleName, Subscription};
use kevy_proto::election::NodeId;
use kevy_proto::log::{Requests, push_encoded_effects};
use kevy_proto::time::{Instant, Now};

#[derive(Debug)]
pub(super) struct Scope {
    pub(super) index: ScopeIndex,
    pub(super) intent: Intent,
    pub(super) follower: Follower,
    /// Set while this member is the writer, from the first record of its term until the last.
    pub(super) term: Option<Term>,
    pub(super) handover: Option<Handover>,
    /// The replication stream over which an election winner fetches this member's newer keys.
    supply: Option<Subscriber>,
    /// An elected fallback starts its term only when a client writes. `stood_in` is the last term in which this member waited for such a
    /// write, and `written_in` the last in which one arrived.
    stood_in: u64,
    written_in: u64,
    /// The scope has had an election winner since this member started.
    pub(super) has_had_winner: bool,
}

/// A term in which this member writes.
#[derive(Debug)]
pub(super) struct Term {
    pub(super) source: Source,
    pub(super) changes: Changes,
    /// The member whose `maxmemory` budget the scope's keys are charged to. While this member only stands in, that is the configured
    /// writer.
    pub(super) share: Option<NodeId>,
    /// The number of the log sync that makes the term's first entry durable.
    flush: u64,
    /// Set when this member stops being the writer. Identifies the wait until no thread can still acknowledge writes of this term.
    closing: Option<u64>,
    /// Set if this member only passes the scope on after a change of `scopes`. Holds the next writer, and the time until which clients are
    /// told to retry their writes.
    pub(super) in_transit: Option<(NodeId, Instant)>,
}

/// Whether the keys of a scope may be changed. The states follow each other in a cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Changes {
    /// Nobody changes the keys, and all earlier changes are in the log and the replication stream.
    Stopped,
    /// Clients, expiry and eviction change the keys.
    Allowed,
    /// New writes are refused, but earlier commands may still be running. The number identifies the wait for them to finish.
    Quiescing(u64),
    /// Nobody changes the keys, but the last commits may not be logged yet.
    Draining,
}

impl Scope {
    pub(super) fn new(index: ScopeIndex) -> Self {
        Self {
            index,
            intent: Intent::default(),
            follower: Follower::new(index),
            term: None,
            handover: None,
            supply: None,
            stood_in: 0,
            written_in: 0,
            has_had_winner: false,
        }
    }

    pub(super) fn source(&self) -> Option<&Source> {
        self.term.as_ref().map(|term| &term.source)
    }

    pub(super) fn supply(&self) -> Option<&Subscriber> {
        self.supply.as_ref()
    }

    /// This member's term as the writer, if clients, expiry and eviction can currently change the keys.
    pub(super) fn changing_term(&self) -> Option<&Term> {
        self.term
            .as_ref()
            .filter(|term| matches!(term.changes, Changes::Allowed | Changes::Quiescing(_)))
    }

    /// Whether this member has stopped leading, but writes of its term may still be running. No later term is stored until they end.
    pub(super) fn is_closing(&self, cx: &Context) -> bool {
        let domain = cx.domain(self.index);
        self.source()
            .is_some_and(|source| source.start().term != domain.term() || !domain.leads())
    }

    fn should_write(&self, cx: &Context) -> bool {
        cx.domain(self.index).role() == RoleName::Writer
            && cx.domain(self.index).handover().is_none()
    }

    /// Whether this member was elected as the fallback, and waits for a client's write before it starts its term.
    pub(super) fn is_standing_in(&self, cx: &Context) -> bool {
        cx.domain(self.index).leads() && self.stood_in == cx.domain(self.index).term()
    }

    pub(super) fn note_first_write(&mut self, cx: &Context) {
        self.written_in = cx.domain(self.index).term();
    }

    /// Accepts another member's request to replicate or fetch the scope, or returns the reason for refusing. `member` is `None` for a
    /// guest.
    pub(super) fn subscribe(
        &mut self,
        cx: &mut Context,
        member: Option<usize>,
        link: LinkId,
        request: Subscription,
    ) -> Result<(), &'static str> {
        let domain = cx.domain(self.index);
        let is_served = request.term == domain.term()
            && domain.role() == RoleName::Writer
            && request.region.only() == Some(&true);
        if request.purpose == Purpose::Follow {
            let term = self
                .term
                .as_mut()
                .filter(|_| is_served)
                .ok_or("it does not write the scope now")?;
            term.source
                .subscribe(cx, member, Subscriber::new(link, self.index, request));
        } else if member.is_none() || !self.can_supply(cx, &request) {
            return Err("it cannot supply these keys now");
        } else {
            self.intent.note_fetched();
            if let Some(old) = self
                .supply
                .replace(Subscriber::new(link, self.index, request))
            {
                cx.release(old.link());
            }
        }
        Ok(())
    }

    /// Whether an election winner can fetch the requested keys: they share one replication state, and will not change in its term.
    fn can_supply(&self, cx: &Context, request: &Subscription) -> bool {
        let (domain, contents) = (
            cx.domain(self.index),
            cx.copy(self.index).contents().within(&request.region),
        );
        let is_still = domain.term() == request.term
            && domain.duty() == Duty::Wait
            && self.term.is_none()
            && self.follower.is_idle();
        is_still && matches!(contents, Some(Contents::Whole(_) | Contents::Unknown))
    }

    /// Does all pending work that needs no access to the keyspace.
    pub(super) fn drive(&mut self, cx: &mut Context) {
        if self.term.is_some() {
            self.drive_term(cx);
        } else {
            self.follower.drive(cx);
        }
        if cx.domain(self.index).duty() == Duty::Ready && self.follower.is_idle() && !cx.has_news {
            self.decide_opening(cx);
        }
        if let Some(mut supply) = self.supply.take() {
            if self.can_supply(cx, supply.request()) && supply.drive(cx, false).is_ok() {
                self.supply = Some(supply);
            } else {
                cx.release(supply.link());
            }
        }
    }

    /// Decides whether this election winner starts its term now. A fallback waits for a client's write, so that until
    /// then the last writer can return without losing any of its writes.
    fn decide_opening(&mut self, cx: &mut Context) {
        let (scope, domain) = (self.index, cx.domain(self.index));
        let is_fallback = cx.row(scope).fallback == Some(cx.own())
            && !placement::is_moved_here(cx, scope)
            && !self.intent.is_forced();
        let last = domain
            .in_sync()
            .map(|set| set.writer)
            .filter(|writer| *writer != cx.own());
        let Some(last) = last.filter(|_| is_fallback && self.written_in != domain.term()) else {
            return cx.domain_mut(scope).begin_opening();
        };
        match cx
            .status_by_id(scope, &last)
            .and_then(|status| status.preferences.priority)
        {
            None => {
                cx.has_news |=
                    std::mem::replace(&mut self.stood_in, domain.term()) != domain.term();
            }
            Some(priority)
                if self.is_standing_in(cx)
                    && Some(priority) < domain.local().preferences.priority =>
            {
                tracing::info!("Handing scope '{}' back to {last}", cx.prefix(scope));
                cx.report(Event::GaveBack { scope, to: last });
                cx.domain_mut(scope).resign();
            }
            // The last writer is up, but has lost its data or could not be elected, so do not wait for it.
            Some(_) => cx.domain_mut(scope).begin_opening(),
        }
    }

    fn drive_term(&mut self, cx: &mut Context) {
        let (scope, is_closing, should_write) =
            (self.index, self.is_closing(cx), self.should_write(cx));
        let Some(term) = &mut self.term else { return };
        assert!(
            term.closing.is_none() || is_closing,
            "a term that has ended is never resumed"
        );
        if term.changes == Changes::Allowed && !should_write {
            (term.changes, cx.has_news) = (Changes::Quiescing(cx.barriers.request()), true);
        }
        if is_closing {
            term.source.disconnect(cx);
            // Closing the replication queue releases the replies that wait for followers. So first wait until every thread knows that
            // this member may no longer acknowledge writes.
            let barrier = *term.closing.get_or_insert_with(|| cx.barriers.request());
            if term.changes == Changes::Stopped && cx.barriers.has_passed(barrier) {
                cx.feeds.close(scope);
                cx.actions.push_back(Action::Acknowledged);
                cx.trim_tail(scope, &[]);
                (self.term, cx.has_news) = (None, true);
            }
        } else if cx.domain(scope).role() == RoleName::Writer {
            term.source.drive(cx);
        } else if cx.domain(scope).duty() == Duty::Open
            && cx.flushes.is_done(Durability::Forced, term.flush)
        {
            let (followers, placement) = (
                placement::first_followers(cx, scope),
                placement::placement(cx, scope),
            );
            let (domain, peers) = cx.group.domain_mut(scope.index());
            domain.open(peers, term.source.start(), followers, placement);
            cx.has_news = true;
        }
    }

    /// The next state of [`Term::changes`], if that transition must enable or disable expiry and eviction for the scope.
    pub(super) fn due_changes(&self, cx: &Context) -> Option<Changes> {
        match self.term.as_ref()?.changes {
            Changes::Stopped if self.should_write(cx) => Some(Changes::Allowed),
            Changes::Quiescing(barrier) if cx.barriers.has_passed(barrier) => {
                Some(Changes::Draining)
            }
            Changes::Stopped | Changes::Allowed | Changes::Quiescing(_) | Changes::Draining => None,
        }
    }

    fn is_opening_due(&self, cx: &Context) -> bool {
        self.term.is_none() && cx.domain(self.index).duty() == Duty::Open
    }

    pub(super) fn has_work(&self, cx: &Context, may_write: bool) -> bool {
        cx.copy(self.index).is_unlogged()
            || self.due_changes(cx).is_some()
            || self
                .term
                .as_ref()
                .is_some_and(|term| term.changes == Changes::Draining || term.source.has_work(cx))
            || self
                .supply
                .as_ref()
                .is_some_and(|supply| supply.has_work(cx))
            || (may_write && (self.is_opening_due(cx) || self.follower.has_work(cx)))
    }

    pub(super) fn work(
        &mut self,
        cx: &mut Context,
        host: &mut dyn Host,
        may_write: bool,
        now: Now,
    ) {
        cx.log_contents(self.index, host);
        if let Some(supply) = self
            .supply
            .take_if(|supply| supply.work(cx, host, now).is_err())
        {
            cx.release(supply.link());
        }
        if let Some(term) = &mut self.term {
            if term.changes == Changes::Draining && host.log_commits() {
                cx.take_written(self.index, false);
                (term.changes, cx.has_news) = (Changes::Stopped, true);
            }
            term.source.work(cx, host, now);
        } else if may_write && self.is_opening_due(cx) && host.log_commits() {
            self.open(cx, host);
        } else if may_write && self.follower.has_work(cx) {
            self.follower.work(cx, host, now);
        }
    }

    /// Starts this member's term as the writer by logging an empty entry under a new replication id. In later elections, data that has
    /// this entry outranks data from all earlier terms.
    fn open(&mut self, cx: &mut Context, host: &mut dyn Host) {
        assert!(self.follower.is_idle(), "a scope is written or followed");
        let (scope, term, branch) = (
            self.index,
            cx.domain(self.index).term(),
            cx.rng.next_u64() | 1,
        );
        if let Some(position) = cx.copy(scope).position() {
            cx.notice(Notice::Applied(scope, in_stream(position)));
        } else {
            // The keys are new, or merged from several histories. Start a new history, which other members can join only by a full sync.
            let histories = cx
                .copy(scope)
                .contents()
                .values()
                .filter_map(Contents::history);
            let ancestors: Vec<_> = histories.flat_map(History::branches).collect();
            let offset = ancestors
                .iter()
                .map(|end| end.offset.saturating_add(1))
                .max()
                .unwrap_or(0);
            cx.set_contents(
                scope,
                &cx.all_of(scope),
                &Contents::Whole(History::new(
                    Position {
                        term,
                        offset,
                        branch,
                    },
                    ancestors,
                )),
            );
            cx.log_contents(scope, host);
        }
        if placement::is_moved_here(cx, scope) {
            cx.report(Event::MovedHere { scope });
        }
        let (start, mut entry) = (
            Position {
                term,
                offset: cx.copy(scope).end().saturating_add(1),
                branch,
            },
            BytesMut::new(),
        );
        push_encoded_effects(&mut entry, &Requests::none());
        cx.log_records(scope, host, &[(start, entry.freeze())]);
        cx.feeds.open(scope, start);
        cx.notice(Notice::Wrote(scope, in_stream(start)));
        self.term = Some(Term {
            source: Source::new(cx, scope, start),
            changes: Changes::Stopped,
            share: placement::share_of(cx, scope),
            flush: cx.flushes.request(Durability::Forced),
            closing: None,
            in_transit: self
                .next_writer(cx)
                .map(|id| (id, cx.now + cx.timing().down_after)),
        });
    }

    /// The member that the scope moves to next, if this one was elected only to pass it on after a change of `scopes`. Clients are told to
    /// retry for a while, so if the move is quick, this member never accepts a write.
    fn next_writer(&self, cx: &Context) -> Option<NodeId> {
        let (scope, configured) = (self.index, cx.row(self.index).writer);
        if cx.router.table().len() == 1 {
            // No scopes remain, so this member is the next writer itself: it will restart as the primary of an ordinary group.
            return cx
                .peers()
                .others()
                .all(|index| cx.status(scope, index).is_some())
                .then(|| cx.own());
        }
        let is_agreed =
            cx.status_by_id(scope, &configured)?.preferences.configured == Some(configured);
        (is_agreed && placement::placement(cx, scope).configured != Some(configured))
            .then_some(configured)
    }

    /// Checks that the scope's state agrees with its election and its replication queue.
    pub(super) fn check(&self, cx: &Context) {
        let (domain, start) = (cx.domain(self.index), self.source().map(Source::start));
        assert_eq!(
            cx.feeds.is_open(self.index),
            start.is_some(),
            "writes are queued exactly during a term"
        );
        if start.is_some() {
            assert!(self.follower.is_idle(), "a scope is written or followed");
            assert!(
                cx.copy(self.index).position().is_some(),
                "a writer has a whole copy"
            );
        }
        if domain.duty() == Duty::Write {
            assert_eq!(
                start.map(|start| start.term),
                Some(domain.term()),
                "a writer has logged the start of its term"
            );
        }
        if domain.handover().is_some() {
            assert!(
                self.handover
                    .as_ref()
                    .is_some_and(Handover::has_stopped_writes),
                "clients are told of a hand-over that stops their writes"
            );
        }
    }
}
