//! The writer's side of a scope's replication: its followers, their offsets, and the in-sync set.

mod full_sync;
mod in_sync;
mod subscriber;

pub(super) use subscriber::Subscriber;

use super::Host;
use super::context::{Context, in_stream};
use super::feeds::Acks;
use crate::pacing::Pacing;
use crate::{Action, Notice};
use kevy_elect::scope::ScopeIndex;
use kevy_proto::domain::{Position, RoleName, Status};
use kevy_proto::election::NodeId;
use kevy_proto::mutant;
use kevy_proto::time::{Instant, Now};
use kevy_replicate::Freshness;
use std::collections::BTreeMap;
use std::time::Duration;
use subscriber::End;

/// How many heartbeat intervals a new writer allows for its followers to connect.
const CONNECT_HEARTBEATS: u32 = 3;
/// How many syncs a follower that keeps up may seem to lag. A write waits for up to two, and [`Freshness`] follows one write at a time.
const SYNCS_OF_LAG: u32 = 4;

#[derive(Debug)]
pub(super) struct Source {
    scope: ScopeIndex,
    /// The replication position of the first log entry in this writer's term.
    start: Position,
    /// The end of the grace period in which followers are expected to connect.
    connects_until: Option<Instant>,
    /// The state of each follower, by member index.
    followers: Vec<Follower>,
    /// The streams to [guests](crate::Identity::is_guest). No write waits for them, and their acknowledgements do not count.
    guests: BTreeMap<NodeId, Subscriber>,
    pacing: Pacing,
}

/// What the writer knows of another member.
#[derive(Debug, Default)]
struct Follower {
    subscriber: Option<Subscriber>,
    /// The last offset that the follower has acknowledged, on any connection. If replies wait for its syncs, it has synced that offset.
    acked: Option<u64>,
    /// The writer's last offset when the follower was last connected. Its copy cannot be further.
    offered: Option<u64>,
    freshness: Freshness,
    /// Set while the follower is joining the in-sync set (the members that must have every acknowledged write). Writes already wait for
    /// it, and it joins once it has this offset on disk.
    joins_at: Option<u64>,
    /// The reason, if the follower's last replication attempt failed in a way that a retry would not fix.
    refusal: Option<String>,
}

impl Source {
    pub(super) fn new(cx: &Context, scope: ScopeIndex, start: Position) -> Self {
        let mut followers: Vec<_> = cx
            .router
            .membership()
            .members()
            .iter()
            .map(|_| Follower::default())
            .collect();
        followers
            .iter_mut()
            .for_each(|follower| follower.freshness.acknowledge(0, 0, cx.now));
        Self {
            scope,
            start,
            connects_until: None,
            followers,
            guests: BTreeMap::new(),
            pacing: Pacing::default(),
        }
    }

    pub(super) fn start(&self) -> Position {
        self.start
    }

    pub(super) fn subscriber(&self, member: usize) -> Option<&Subscriber> {
        self.followers[member].subscriber.as_ref()
    }

    pub(super) fn subscriber_mut(&mut self, member: usize) -> Option<&mut Subscriber> {
        self.followers[member].subscriber.as_mut()
    }

    pub(super) fn take_refusal(&mut self, member: usize) -> Option<String> {
        self.followers[member].refusal.take()
    }

    /// The members that are connected, each with its state.
    pub(super) fn followers(&self, cx: &Context) -> impl Iterator<Item = (usize, &'static str)> {
        self.followers
            .iter()
            .enumerate()
            .filter_map(|(index, follower)| {
                let state = match follower.subscriber.as_ref()?.ack() {
                    None => "loading",
                    Some(_) if self.is_awaited(cx, index) && cx.is_candidate(self.scope, index) => {
                        "standby"
                    }
                    Some(_) => "complete",
                };
                Some((index, state))
            })
    }

    /// The connected follower that could take over soonest.
    pub(super) fn standby(&self, cx: &Context) -> Option<usize> {
        let candidates = cx
            .peers()
            .others()
            .filter(|index| cx.is_candidate(self.scope, *index));
        let acks = candidates
            .filter_map(|index| Some((self.followers[index].ack()?.0, std::cmp::Reverse(index))));
        acks.max().map(|(_, index)| index.0)
    }

    /// How many log entries the slowest connected follower lacks. A follower in a full sync counts as lacking at least one.
    pub(super) fn lag(&self, cx: &Context) -> u64 {
        let lag = |subscriber: &Subscriber| {
            cx.copy(self.scope)
                .end()
                .saturating_sub(subscriber.reached())
                .max(subscriber.ack().is_none().into())
        };
        self.subscribers().map(lag).max().unwrap_or(0)
    }

    pub(super) fn subscribers(&self) -> impl Iterator<Item = &Subscriber> {
        self.followers
            .iter()
            .filter_map(|follower| follower.subscriber.as_ref())
            .chain(self.guests.values())
    }

    /// The highest offset that a follower has acknowledged in this term, unless it is in a full sync now or has come back empty.
    pub(super) fn best_acknowledged(&self, cx: &Context) -> Option<u64> {
        let has_copy = |(index, follower): &(usize, &Follower)| match follower.subscriber {
            Some(_) => follower.ack().is_some(),
            None => (cx.status(self.scope, *index)).is_none_or(|status| status.ballot.is_trusted),
        };
        let followers = self.followers.iter().enumerate();
        followers
            .filter(has_copy)
            .filter_map(|(_, follower)| follower.acked)
            .max()
    }

    /// A number that changes whenever a follower makes progress. `None` if none is connected.
    pub(super) fn transferred(&self) -> Option<u64> {
        let progress = self.subscribers().map(Subscriber::progress);
        progress
            .map(|(steps, acked)| steps.wrapping_add(acked.unwrap_or(0)))
            .reduce(u64::wrapping_add)
    }

    /// Whether a member that is up has yet to connect. One that has just lost its disk does not know yet what it follows.
    pub(super) fn misses_follower(&self, cx: &Context) -> bool {
        let will_follow =
            |status: &Status| status.preferences.follows || status.role == RoleName::Recovering;
        cx.peers().others().any(|index| {
            self.subscriber(index).is_none()
                && cx.peers().is_connected(index)
                && cx.refusing & 1 << index == 0
                && cx.status(self.scope, index).is_some_and(will_follow)
        })
    }

    /// Whether the term is so new that missing followers are probably still connecting.
    pub(super) fn expects_followers(&self, now: Instant) -> bool {
        self.connects_until.is_none_or(|until| now < until)
    }

    /// Begins a stream to the member at the index `member`, or to a guest.
    pub(super) fn subscribe(
        &mut self,
        cx: &mut Context,
        member: Option<usize>,
        subscriber: Subscriber,
    ) {
        assert_eq!(
            subscriber.request().term,
            self.start.term,
            "a follower has stored the term that it replicates"
        );
        let old = match member {
            Some(member) => self.followers[member].subscriber.replace(subscriber),
            None if self.guests.len() >= kevy_elect::MAX_MEMBERS => Some(subscriber),
            None => self.guests.insert(subscriber.request().from, subscriber),
        };
        if let Some(old) = old {
            cx.release(old.link());
        }
    }

    /// Advances the stream to each guest by `step`, and ends those that fail.
    fn serve_guests(
        &mut self,
        cx: &mut Context,
        mut step: impl FnMut(&mut Subscriber, &mut Context) -> Result<(), End>,
    ) {
        self.guests.retain(|id, guest| {
            let result = step(guest, cx);
            if let Err(end) = &result {
                end.log(*id, cx.prefix(self.scope));
                cx.release(guest.link());
            }
            result.is_ok()
        });
    }

    /// Disconnects all followers, at the end of the term.
    pub(super) fn disconnect(&mut self, cx: &mut Context) {
        self.followers
            .iter_mut()
            .filter_map(|follower| follower.subscriber.take())
            .chain(std::mem::take(&mut self.guests).into_values())
            .for_each(|subscriber| cx.release(subscriber.link()));
        self.pacing = Pacing::default();
    }

    /// When [`Source::drive`] must next be called, even if no event arrives.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.pacing.deadline()
    }

    /// Processes acknowledgements, sends records, and updates the in-sync set.
    pub(super) fn drive(&mut self, cx: &mut Context) {
        let scope = self.scope;
        assert_eq!(
            self.start.term,
            cx.domain(scope).term(),
            "a writer serves followers only in its own term"
        );
        self.connects_until
            .get_or_insert(cx.now + cx.timing().beat * CONNECT_HEARTBEATS);
        let is_urgent = cx.feeds.take_waited(scope)
            || cx.policy.awaits_followers()
            || cx.domain(scope).handover().is_some();
        let is_paused = self.pacing.is_paused(is_urgent, cx.now);
        cx.take_written(scope, !is_paused && self.subscribers().next().is_some());
        let end = cx.copy(scope).end();
        if !is_paused {
            self.pacing.note_sent(end, cx.now);
        }
        cx.notice(Notice::Wrote(scope, in_stream(self.at(end))));
        for (index, follower) in self.followers.iter_mut().enumerate() {
            let result = follower
                .subscriber
                .as_mut()
                .map(|subscriber| subscriber.drive(cx, is_paused));
            follower.offered = result.as_ref().map_or(follower.offered, |_| Some(end));
            follower.note_result(cx, (scope, index), result);
            follower.acked = follower.acked.max(follower.counted(cx));
            follower
                .freshness
                .acknowledge(follower.acked.unwrap_or(0), end, cx.now);
        }
        self.ask_for_syncs(cx);
        self.serve_guests(cx, |guest, cx| guest.drive(cx, is_paused));
        self.publish_acks(cx);
        if cx.domain(scope).may_propose() {
            self.revise_in_sync_set(cx, end);
        }
        self.trim(cx);
    }

    /// Asks the followers that replies wait for to sync what they have applied, in case their own policy would put that off.
    fn ask_for_syncs(&mut self, cx: &mut Context) {
        for index in 0..self.followers.len() {
            if awaits_syncs(cx)
                && (cx.policy.least_followers() > 0 || self.is_awaited(cx, index))
                && let Some(subscriber) = &mut self.followers[index].subscriber
            {
                subscriber.sync_applied(cx);
            }
        }
    }

    fn at(&self, offset: u64) -> Position {
        Position {
            offset,
            ..self.start
        }
    }

    fn trim(&mut self, cx: &mut Context) {
        let limit = cx.policy.backlog_bytes;
        let mut needs: Vec<_> = self
            .subscribers()
            .map(|subscriber| subscriber.need(limit))
            .collect();
        if !cx.has_backlog {
            needs.extend(
                self.followers
                    .iter()
                    .filter_map(|follower| Some((follower.acked?, limit))),
            );
        }
        if !cx.trim_tail(self.scope, &needs) {
            self.followers
                .iter_mut()
                .filter_map(|follower| follower.subscriber.as_mut())
                .chain(self.guests.values_mut())
                .for_each(Subscriber::release_reserve);
        }
    }

    fn is_awaited(&self, cx: &Context, member: usize) -> bool {
        self.followers[member].joins_at.is_some() || self.is_in_set(cx, member)
    }

    /// Whether no client reply is still waiting for an acknowledgement from a connected follower.
    pub(super) fn is_acknowledged(&self, cx: &Context) -> bool {
        let end = Some(cx.copy(self.scope).end());
        let has_all = |index: &usize| self.followers[*index].acked >= end;
        let is_enough = cx.peers().others().filter(has_all).count() >= cx.policy.least_followers();
        let matters = |index: &usize| {
            self.followers[*index].ack().is_some() && (!is_enough || self.is_awaited(cx, *index))
        };
        !cx.policy.awaits_followers()
            || cx
                .peers()
                .others()
                .filter(matters)
                .all(|index| has_all(&index))
    }

    /// Publishes the followers' acknowledgements. Returns the highest offset that may have been acknowledged to a client before this call.
    fn publish_acks(&self, cx: &mut Context) -> u64 {
        let awaited = cx
            .peers()
            .others()
            .filter(|index| self.is_awaited(cx, *index));
        let in_sync = awaited
            .map(|index| self.followers[index].acked.unwrap_or(0))
            .min();
        mutant!(cx.config, SkipStandbys, in_sync = None);
        let acks = Acks {
            followers: self.followers.iter().filter_map(Follower::ack).collect(),
            awaits_syncs: awaits_syncs(cx),
            in_sync,
            slowest: self.subscribers().map(Subscriber::reached).min(),
        };
        let good = self
            .followers
            .iter()
            .filter(|follower| follower.is_within(cx.policy.max_lag, cx.now))
            .count();
        cx.has_news |= good != cx.feeds.good_followers(self.scope);
        let (has_changed, end) = cx.feeds.set_acks(self.scope, acks, good);
        cx.actions
            .extend(has_changed.then_some(Action::Acknowledged));
        end
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.subscribers().any(Subscriber::is_syncing)
    }

    pub(super) fn has_work(&self, cx: &Context) -> bool {
        self.subscribers().any(|subscriber| subscriber.has_work(cx))
    }

    /// Sends the next chunk of each follower's full sync.
    pub(super) fn work(&mut self, cx: &mut Context, host: &mut dyn Host, now: Now) {
        for (index, follower) in self.followers.iter_mut().enumerate() {
            let result = follower
                .subscriber
                .as_mut()
                .map(|subscriber| subscriber.work(cx, host, now));
            follower.note_result(cx, (self.scope, index), result);
        }
        self.serve_guests(cx, |guest, cx| guest.work(cx, host, now));
    }
}

fn awaits_syncs(cx: &Context) -> bool {
    mutant!(cx.config, SkipFollowerSync => return false);
    cx.policy.awaits_syncs()
}

/// How far a member of the in-sync set may lag. Writes wait that long, unless `min_replicas_to_write` is 0.
fn patience(cx: &Context) -> Duration {
    let usual = cx.timing().down_after / if cx.policy.awaits_followers() { 2 } else { 1 };
    if !cx.policy.awaits_syncs() {
        return usual;
    }
    // A follower whose disk is only as slow as the writer's stays in the set, as long as no write times out for it.
    (usual + cx.policy.sync_time * SYNCS_OF_LAG).min(cx.policy.max_lag.max(usual))
}

impl Follower {
    /// The follower's applied and durable offsets, if it is connected and fully synced.
    fn ack(&self) -> Option<(u64, u64)> {
        self.subscriber.as_ref()?.ack()
    }

    /// The last offset that counts as acknowledged on the current connection.
    fn counted(&self, cx: &Context) -> Option<u64> {
        let (applied, durable) = self.ack()?;
        Some(if awaits_syncs(cx) { durable } else { applied })
    }

    fn is_within(&self, lag: Duration, now: Instant) -> bool {
        self.ack().is_some() && now <= self.freshness.at().unwrap_or_default() + lag
    }

    fn note_result(
        &mut self,
        cx: &mut Context,
        (scope, index): (ScopeIndex, usize),
        result: Option<Result<(), End>>,
    ) {
        let Some(Err(end)) = result else { return };
        end.log(cx.peers().id(index), cx.prefix(scope));
        if let End::Refused(reason) = end {
            self.refusal = Some(reason);
        }
        if let Some(subscriber) = self.subscriber.take() {
            cx.release(subscriber.link());
        }
    }
}
