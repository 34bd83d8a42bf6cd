//! A scope that this member writes: who follows it, how far each is, and which of them may take over.
//!
//! **Standbys.** A follower that may take over is told so only behind everything that was written before, and from then on
//! `min_replicas_to_write` waits for it. To go on without it, the writer first establishes a new generation.

mod subscriber;
mod supply;

use crate::compat::context::Context;
use crate::compat::feeds::Acks;
use crate::keys::Keys;
use crate::pacing::Pacing;
use crate::{Action, LinkId, Notice};
use kevy_proto::election::NodeId;
use kevy_proto::scope::{Generation, StreamPosition, Subscription};
use kevy_proto::time::Instant;
use kevy_replicate::Freshness;
use kevy_scope::{Mutation, ScopeIndex};
use std::time::Duration;
use subscriber::End;
pub(crate) use subscriber::Subscriber;
pub(crate) use supply::Supply;

#[derive(Debug)]
pub(crate) struct Source {
    scope: ScopeIndex,
    /// The generation that the standbys belong to.
    generation: Generation,
    /// Where this stream begins.
    start: StreamPosition,
    /// The same state in the stream that this member followed or wrote before.
    parent: Option<StreamPosition>,
    /// By member.
    followers: Vec<Follower>,
    /// The barrier behind which nothing is written any more.
    closing: Option<u64>,
    pacing: Pacing,
}

/// What the writer knows of another member.
#[derive(Debug, Default)]
struct Follower {
    subscriber: Option<Subscriber>,
    /// The last offset that it has acknowledged, on any connection.
    acked: u64,
    /// The records behind this offset are kept for it.
    resumes_at: Option<u64>,
    freshness: Freshness,
    /// It may have been told that it is a standby.
    is_standby: bool,
    /// Why its last subscription failed in a way that trying again does not help.
    refusal: Option<String>,
}

impl Source {
    /// Opens the feed. The caller holds all locks of the keys.
    pub(crate) fn open(
        cx: &mut Context,
        scope: ScopeIndex,
        generation: Generation,
        parent: Option<StreamPosition>,
    ) -> Self {
        let mut feed = cx.feeds.lock(scope);
        feed.open(cx.policy.backlog_bytes);
        let (offset, stream) = (feed.end(), cx.rng.next_u64());
        drop(feed);
        let follower = |id| {
            let copy = cx.ownership.copy_of(scope, id);
            let may_resume = parent.is_some() && copy.is_some_and(|copy| copy.is_follower);
            Follower {
                acked: offset,
                resumes_at: may_resume.then_some(offset),
                ..Follower::default()
            }
        };
        Self {
            scope,
            generation,
            start: StreamPosition { stream, offset },
            parent,
            followers: cx.ownership.config().members.iter().map(follower).collect(),
            closing: None,
            pacing: Pacing::default(),
        }
    }

    /// Closes the feed, and returns what the keys are. The caller holds all locks of the keys.
    pub(crate) fn close(self, cx: &mut Context) -> StreamPosition {
        let mut feed = cx.feeds.lock(self.scope);
        feed.close();
        cx.actions.push_back(Action::Acknowledged);
        StreamPosition {
            offset: feed.end(),
            ..self.start
        }
    }

    /// Whether this member has lost the scope, and no write to it runs any more.
    pub(crate) fn may_close(&self, cx: &Context) -> bool {
        self.closing
            .is_some_and(|number| cx.barriers.has_passed(number))
    }

    pub(crate) fn subscriber(&self, member: usize) -> Option<&Subscriber> {
        self.followers[member].subscriber.as_ref()
    }

    pub(crate) fn subscriber_mut(&mut self, member: usize) -> Option<&mut Subscriber> {
        self.followers[member].subscriber.as_mut()
    }

    pub(crate) fn take_refusal(&mut self, member: usize) -> Option<String> {
        self.followers[member].refusal.take()
    }

    /// The members that are connected, each with its state.
    pub(crate) fn followers(&self) -> impl Iterator<Item = (usize, &'static str)> {
        let followers = self.followers.iter().enumerate();
        followers.filter_map(|(index, follower)| {
            let state = match follower.subscriber.as_ref()?.ack() {
                None => "loading",
                Some(_) if follower.is_standby => "standby",
                Some(_) => "complete",
            };
            Some((index, state))
        })
    }

    pub(crate) fn is_follower_behind(&self, cx: &Context) -> bool {
        let end = cx.feeds.lock(self.scope).end();
        let mut followers = self.followers.iter().filter(|of| of.subscriber.is_some());
        followers.any(|follower| follower.ack().is_none_or(|(applied, _)| applied < end))
    }

    /// All standbys, if each is connected and has every write on its disk. Asks those that have not synced to do so.
    pub(crate) fn synced_standbys(&self, cx: &mut Context) -> Option<Vec<NodeId>> {
        let end = cx.feeds.lock(self.scope).end();
        let standbys = self
            .followers
            .iter()
            .enumerate()
            .filter(|(_, of)| of.is_standby);
        standbys
            .clone()
            .filter_map(|(_, of)| of.subscriber.as_ref())
            .filter(|of| of.ack().is_some_and(|(_, durable)| durable < end))
            .for_each(|of| of.request_sync(cx));
        standbys
            .map(|(index, of)| (of.ack()?.1 >= end).then(|| cx.member(index)))
            .collect()
    }

    pub(crate) fn subscribe(
        &mut self,
        cx: &mut Context,
        member: usize,
        link: LinkId,
        wish: &Subscription,
    ) {
        if wish.term != self.generation.term || self.closing.is_some() {
            return cx.links.refuse(link, "the scope has another term".into());
        }
        let resumes_at = wish.position.and_then(|position| {
            let in_parent = (Some(position) == self.parent).then_some(self.start.offset);
            let is_own = position.stream == self.start.stream;
            is_own.then_some(position.offset).or(in_parent)
        });
        let subscriber = Subscriber::new(
            link,
            self.scope,
            self.start.stream,
            resumes_at,
            wish.offers_keys,
        );
        if let Some(old) = self.followers[member].subscriber.replace(subscriber) {
            old.end(cx);
        }
    }

    /// When [`Source::drive`] is due even without news.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.pacing.deadline().filter(|_| self.closing.is_none())
    }

    /// Takes acknowledgements, sends records, and chooses the standbys.
    pub(crate) fn drive(&mut self, cx: &mut Context) {
        let (scope, record) = (self.scope, cx.ownership.record(self.scope));
        if (record.term, record.holder) != (self.generation.term, cx.own()) {
            let subscribers = self.followers.iter_mut();
            let subscribers = subscribers.filter_map(|follower| follower.subscriber.take());
            subscribers.for_each(|subscriber| subscriber.end(cx));
            self.closing.get_or_insert_with(|| cx.barriers.request());
            return;
        }
        let is_urgent = cx.feeds.lock(scope).take_waited() || cx.policy.min_replicas > 0;
        let is_paused = self.pacing.is_paused(is_urgent, cx.now);
        if !is_paused
            && self
                .followers
                .iter()
                .any(|follower| follower.subscriber.is_some())
        {
            cx.feeds.lock(scope).await_record();
        }
        let end = cx.feeds.lock(scope).end();
        if !is_paused {
            self.pacing.note_sent(end, cx.now);
        }
        let (stream, offset) = (self.start.stream, end);
        cx.notice(Notice::Wrote(scope, StreamPosition { stream, offset }));
        for (index, follower) in self.followers.iter_mut().enumerate() {
            let result = follower
                .subscriber
                .as_mut()
                .map(|of| of.drive(cx, self.generation, is_paused));
            follower.note_result(cx, (scope, index), result);
            follower.note_progress(end, cx.now);
        }
        self.choose_standbys(cx, end);
        let mut feed = cx.feeds.lock(scope);
        for follower in &mut self.followers {
            follower
                .resumes_at
                .take_if(|offset| !feed.continues(*offset));
        }
        let needed = self
            .followers
            .iter()
            .filter_map(|follower| follower.resumes_at);
        let connected = self.followers.iter().filter(|of| of.subscriber.is_some());
        feed.set_slowest(connected.filter_map(|of| of.resumes_at).min());
        feed.trim(needed.min().unwrap_or(end), cx.policy.backlog_bytes);
        let is_in_use = feed.uses_reserve();
        feed.set_reserve(
            self.followers
                .iter_mut()
                .filter_map(|of| of.subscriber.as_mut()?.reserve(is_in_use))
                .min(),
        );
    }

    fn choose_standbys(&mut self, cx: &mut Context, end: u64) {
        let generation = cx.ownership.generation(self.scope);
        let is_settled = generation.is_some()
            && !cx.ownership.is_changing_generation(self.scope)
            && !cx.ownership.is_gathering(self.scope);
        if let Some(generation) = generation.filter(|newer| *newer != self.generation) {
            self.generation = generation;
            self.followers
                .iter_mut()
                .for_each(|follower| follower.is_standby = false);
        }
        let patience = patience(cx);
        for (index, follower) in self.followers.iter_mut().enumerate() {
            let copy = cx.ownership.copy_of(self.scope, &cx.member(index));
            follower.is_standby |= is_settled
                && copy.is_some_and(|copy| copy.is_candidate)
                && follower.is_within(patience, cx.now);
        }
        self.publish_acks(cx);
        // Read behind that: whatever was acknowledged without the new standbys is before it.
        let published_end = cx.feeds.lock(self.scope).end();
        for follower in self
            .followers
            .iter_mut()
            .filter(|of| of.is_standby && is_settled)
        {
            if let Some(subscriber) = &mut follower.subscriber {
                subscriber.make_standby(cx, self.generation, published_end);
            }
        }
        let mut standbys = self.followers.iter().enumerate();
        let laggard = standbys.find(|(_, follower)| self.is_in_the_way(cx, follower, end));
        if let Some((index, _)) = laggard.filter(|_| is_settled) {
            cx.ownership.next_generation(self.scope, cx.now);
            if cx.ownership.is_changing_generation(self.scope) {
                let (id, prefix) = (cx.member(index), cx.prefix(self.scope));
                tracing::warn!(
                    "{id} lags behind in scope '{prefix}', and cannot take it over before it has caught up"
                );
            }
        }
    }

    /// Whether a standby lacks writes for too long. Under `min_replicas_to_write` it stays one unless others can replace it.
    fn is_in_the_way(&self, cx: &Context, standby: &Follower, end: u64) -> bool {
        if !standby.is_standby || standby.acked >= end {
            return false;
        }
        let is_late = standby.freshness.at().unwrap_or_default() + patience(cx) < cx.now;
        if cx.policy.min_replicas == 0 {
            return is_late;
        }
        let others = self.followers.iter().filter_map(Follower::ack);
        let ahead = others
            .filter(|(applied, _)| *applied > standby.acked)
            .count();
        let is_replaced = ahead + cx.policy.outside_replicas >= cx.policy.min_replicas;
        is_replaced && (is_late || standby.ack().is_none())
    }

    fn publish_acks(&self, cx: &mut Context) {
        let followers = || self.followers.iter();
        let standbys = followers().filter(|of| of.is_standby).map(|of| of.acked);
        let good = followers().filter(|of| of.is_within(cx.policy.max_lag, cx.now));
        let acks = Acks {
            followers: followers().filter_map(Follower::ack).collect(),
            standbys: standbys
                .min()
                .filter(|_| !cx.is_mutant(Mutation::SkipStandbys)),
            good: good.count(),
        };
        if cx.feeds.lock(self.scope).set_acks(acks) {
            cx.actions.push_back(Action::Acknowledged);
        }
    }

    /// Whether [`Source::work`] would do something. Offered keys are taken only while the scope `is_writable`.
    pub(crate) fn has_work(&self, cx: &Context, is_writable: bool) -> bool {
        let mut subscribers = self
            .followers
            .iter()
            .filter_map(|of| of.subscriber.as_ref());
        subscribers.any(|subscriber| subscriber.has_work(cx, is_writable))
    }

    /// One step of each full sync and merge.
    pub(crate) fn work(&mut self, cx: &mut Context, keys: &mut Keys<'_>, is_writable: bool) {
        for (index, follower) in self.followers.iter_mut().enumerate() {
            let subscriber = follower.subscriber.as_mut();
            let subscriber = subscriber.filter(|subscriber| subscriber.has_work(cx, is_writable));
            let result = subscriber.map(|subscriber| subscriber.work(cx, keys));
            keys.stores.commit();
            follower.note_result(cx, (self.scope, index), result);
        }
    }
}

/// How far a standby may lag. Writes wait that long under `min_replicas_to_write`.
fn patience(cx: &Context) -> Duration {
    cx.timing().down_after / if cx.policy.min_replicas > 0 { 2 } else { 1 }
}

impl Follower {
    /// Its applied and durable offsets, if it is connected and has a complete copy.
    fn ack(&self) -> Option<(u64, u64)> {
        self.subscriber.as_ref()?.ack()
    }

    fn is_within(&self, lag: Duration, now: Instant) -> bool {
        self.ack().is_some() && now <= self.freshness.at().unwrap_or_default() + lag
    }

    fn note_progress(&mut self, end: u64, now: Instant) {
        if let Some(subscriber) = &self.subscriber {
            self.resumes_at = subscriber.resumes_at();
        }
        if let Some((applied, _)) = self.ack() {
            self.acked = self.acked.max(applied);
        }
        self.freshness.acknowledge(self.acked, end, now);
    }

    fn note_result(
        &mut self,
        cx: &mut Context,
        (scope, index): (ScopeIndex, usize),
        result: Option<Result<(), End>>,
    ) {
        let Some(Err(end)) = result else { return };
        let (id, prefix) = (cx.member(index), cx.prefix(scope));
        match &end {
            End::Lost(reason) => {
                tracing::info!("{id} stopped following scope '{prefix}': {reason}");
            }
            End::Refused(reason) => {
                tracing::warn!("{id} cannot follow scope '{prefix}': {reason}");
                self.refusal = Some(reason.clone());
            }
        }
        if let Some(subscriber) = self.subscriber.take() {
            subscriber.end(cx);
        }
    }
}
