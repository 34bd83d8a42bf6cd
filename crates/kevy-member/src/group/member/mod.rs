//! The state machine of a member, which dispatches events to its components.

mod connections;
mod elections;
mod files;
mod health;
mod leaving;
mod operator;
mod report;
mod sharing;
mod start;
mod takeover;

use super::context::Context;
use super::heartbeats::Heartbeats;
use super::scope::{Changes, Scope};
use super::source::{Source, Subscriber};
use super::{Host, Recovered};
use crate::keys::Keys;
use crate::{Action, Durability, KeepAlives, Policy};
use files::Files;
use kevy_elect::scope::{MoveReport, ScopeIndex, View};
use kevy_proto::election::{Discovery, NodeId};
use kevy_proto::time::{Instant, Now, UnixMillis};
use start::Survey;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of passes over the components in one call of `drive`. Remaining events wait for the next call.
const PASSES_PER_TURN: usize = 8;

/// One member of a group with scopes.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Member {
    cx: Context,
    phase: Phase,
    /// The state of each scope, in the order of the table.
    scopes: Vec<Scope>,
    heartbeats: Heartbeats,
    sharing: sharing::Sharing,
    discovery: Discovery,
    /// The host has last judged this member ready for clients. An embedded store never does.
    is_ready: bool,
    /// The shared state of the pings that renew leases during slow commands, if enabled, and the count of its changes handled so far.
    keep_alives: Option<(Arc<KeepAlives>, u64)>,
    files: Files,
    /// The view of who writes each scope that was last published to the shards.
    view: Option<View>,
    /// When the elections must next be driven, even if no event arrives.
    elections_at: Instant,
    /// Whether `FLUSH*` and `SWAPDB` are currently logged as a change of each key. An outgoing full sync needs that, since it sends only
    /// the writes to keys that its scan has passed.
    logs_each_key: bool,
    last_move: Option<MoveReport>,
    /// No scope is automatically moved back to its configured writer before this time.
    handback_from: Instant,
    /// For each scope, the last term in which the log advised the operator to move it back to its configured writer.
    suggested: Vec<u64>,
    directory: Directory,
    was_unhealthy: bool,
    /// This member sends no heartbeats, so that members with healthy disks take over.
    is_yielding: bool,
}

/// Where the data directory comes from.
#[derive(Debug, Default)]
struct Directory {
    /// The member that first had the data directory, if it is not this one.
    origin: Option<NodeId>,
    /// The data directory comes from another member, and this one has not caught up since.
    is_adopting: bool,
}

#[derive(Debug)]
enum Phase {
    /// `scopes.meta` is being read.
    Reading(Recovered),
    Surveying(Survey),
    /// Waiting for the log sync with this number to make the scopes' replication positions durable. Until then, a `scopes.meta` from an
    /// earlier release may be their only record, and must not be replaced.
    Flushing(u64),
    Running,
}

impl Member {
    /// Reports that the commands for which [`Action::Barrier`] `number` waited have finished.
    pub fn handle_barrier(&mut self, number: u64) {
        self.cx.barriers.handle_done(number);
    }

    /// Reports that the log flush requested by [`Action::Flush`] `number` has completed.
    pub fn handle_flushed(&mut self, kind: Durability, number: u64) {
        self.cx.flushes.handle_done(kind, number);
    }

    /// Reports a client's first write to a scope, which makes an elected fallback start its term. See
    /// [`Refusal::FirstWrite`](crate::Refusal::FirstWrite).
    pub fn handle_first_write(&mut self, scope: ScopeIndex, now: Instant) {
        self.set_now(now);
        self.scopes[scope.index()].note_first_write(&self.cx);
    }

    /// Updates the current time, and applies the lease extensions that keep-alives have recorded up to it.
    fn set_now(&mut self, now: Instant) {
        self.cx.now = self.cx.now.max(now);
        for (member, contact) in self
            .keep_alives
            .iter_mut()
            .flat_map(|(shared, seen)| shared.poll_contacts(seen))
        {
            self.cx.group.handle_contact(member, &contact);
            self.cx
                .links
                .excuse_silence(contact.heard_at().unwrap_or_default());
            self.cx.has_news = true;
        }
    }

    fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running)
    }

    /// Does all pending work that needs no access to the keyspace.
    pub fn drive(&mut self, policy: Policy, now: Instant) {
        self.cx.policy = policy;
        self.set_now(now);
        self.drive_start();
        if self.is_running() {
            if self.elections_at <= now {
                self.cx.feeds.definitions().apply_collected();
                self.cx.has_news = true;
            }
            self.drive_scopes();
        }
        let cx = &mut self.cx;
        cx.links.drive(cx.timing().down_after, now);
        // Queue barriers, the `MOVE-SCOPE` result and flushes last. Actions run in order, and the shards must first learn of any change of
        // writer that `drive_scopes` has queued.
        cx.actions
            .extend(cx.barriers.poll().into_iter().chain(cx.move_result.take()));
        cx.actions.extend(std::iter::from_fn(|| cx.flushes.poll()));
    }

    fn drive_scopes(&mut self) {
        let mut had_news = false;
        for _ in 0..PASSES_PER_TURN {
            if std::mem::take(&mut self.cx.has_news) {
                had_news = true;
                self.drive_elections();
            }
            for index in 0..self.scopes.len() {
                self.scopes[index].drive(&mut self.cx);
                self.drive_handover(index);
            }
            if !self.cx.has_news {
                break;
            }
        }
        if had_news {
            self.announce();
            self.send_definitions();
        }
    }

    /// Drops the records from memory that are one to two `period`s old, since they may hold deleted values. Those that a connected
    /// follower still needs stay. Call this regularly.
    pub fn expire_backlogs(&mut self, period: Duration, now: UnixMillis) {
        for (scope, copy) in self.scopes.iter().zip(&mut self.cx.copies) {
            let followers = scope.source().into_iter().flat_map(Source::subscribers);
            let sent = followers.chain(scope.supply()).map(Subscriber::sent).min();
            copy.tail.expire(period, now, sent.unwrap_or(u64::MAX));
        }
    }

    /// The next action for the host.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.cx
            .actions
            .pop_front()
            .or_else(|| self.cx.links.poll_action())
    }

    /// The latest time at which to call [`Member::drive`] again, regardless of [`Member::has_work`].
    pub fn deadline(&self) -> Instant {
        if self.cx.links.has_actions() || (self.cx.has_news && self.is_running()) {
            return self.cx.now;
        }
        let sends = self
            .scopes
            .iter()
            .filter_map(|scope| scope.source()?.deadline());
        let timeouts = self
            .scopes
            .iter()
            .filter_map(|scope| scope.handover.as_ref()?.deadline);
        sends.chain(timeouts).fold(self.elections_at, Instant::min)
    }

    /// Whether [`Member::work`] would do something. While the log cannot take writes, pass false for `may_write`.
    pub fn has_work(&self, may_write: bool) -> bool {
        matches!(self.phase, Phase::Surveying(_))
            || self.logs_each_key != self.sends_full_sync()
            || (may_write && self.sharing.has_work(self.cx.now))
            || (self.is_running()
                && self
                    .scopes
                    .iter()
                    .any(|scope| scope.has_work(&self.cx, may_write)))
    }

    /// Does one bounded step of each task that needs access to the keyspace.
    pub fn work(&mut self, host: &mut dyn Host, may_write: bool, now: Now) {
        // While a full sync is being sent, `FLUSH*` and `SWAPDB` must be logged as a change of each key. Switch that on before the sync
        // takes its first step below. It ignores the entries logged before that step.
        if self.logs_each_key != self.sends_full_sync() {
            self.logs_each_key = !self.logs_each_key;
            self.cx.feeds.note_full_syncs(self.logs_each_key);
            for index in 0..host.count() {
                host.get(index).0.suspend_scoped_effects(self.logs_each_key);
            }
        }
        if self.is_running() {
            if self
                .scopes
                .iter()
                .any(|scope| scope.due_changes(&self.cx).is_some())
            {
                self.change_foreign_keys(host, now);
            }
            self.scopes
                .iter_mut()
                .for_each(|scope| scope.work(&mut self.cx, host, may_write, now));
        } else {
            self.survey(host);
        }
        host.commit();
        if may_write && self.sharing.has_work(self.cx.now) {
            self.sharing.work(host, self.cx.now);
        }
    }

    fn sends_full_sync(&self) -> bool {
        let mut sources = self.scopes.iter().filter_map(Scope::source);
        sources.any(Source::is_syncing)
    }

    /// Enables expiry and eviction for the scopes that this member writes, and disables them for all others.
    fn change_foreign_keys(&mut self, host: &mut dyn Host, now: Now) {
        let cx = &mut self.cx;
        for scope in &mut self.scopes {
            if let Some((changes, term)) = scope.due_changes(cx).zip(scope.term.as_mut()) {
                (term.changes, cx.has_news) = (changes, true);
                if changes == Changes::Draining {
                    Keys {
                        stores: host,
                        table: cx.router.table(),
                        scope: scope.index,
                        now,
                    }
                    .cancel_stagings();
                }
            }
        }
        let is_own = |scope: ScopeIndex| self.scopes[scope.index()].changing_term().is_some();
        host.set_foreign_keys(&cx.router.foreign_keys(is_own));
        self.exempt_taken_keys(host);
        host.commit();
    }

    /// Prevents evictions after this member has taken over other members' scopes. Each former writer's keys fitted into `maxmemory`
    /// separately, and were already in memory here. So only the largest of these sets of keys, plus later growth, counts towards the
    /// limit.
    fn exempt_taken_keys(&self, host: &mut dyn Host) {
        let mut shares = BTreeMap::new();
        for (scope, term) in self
            .scopes
            .iter()
            .filter_map(|scope| Some((scope.index, scope.changing_term()?)))
        {
            let by_store = shares
                .entry(term.share)
                .or_insert_with(|| vec![0; host.count()]);
            for (store, bytes) in by_store.iter_mut().enumerate() {
                *bytes += host
                    .get(store)
                    .0
                    .bytes_under(self.cx.stem(scope).as_bytes());
            }
        }
        let mut shares: Vec<_> = shares.into_values().collect();
        shares.sort_by_cached_key(|by_store| by_store.iter().sum::<usize>());
        shares.pop();
        for store in 0..host.count() {
            host.get(store)
                .0
                .set_exempt_bytes(shares.iter().map(|by_store| by_store[store]).sum());
        }
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// If one is broken.
    pub fn check(&self) {
        self.scopes.iter().for_each(|scope| scope.check(&self.cx));
        let handovers = self
            .scopes
            .iter()
            .filter_map(|scope| scope.handover.as_ref());
        let moves = handovers.filter(|handover| handover.to().is_permanent);
        assert!(moves.count() <= 1, "one scope moves at a time");
    }
}
