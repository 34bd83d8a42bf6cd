//! The writer adds followers that have caught up to the in-sync set, and removes those that hold its writes up.

use super::{Follower, Source, patience};
use crate::group::context::Context;

impl Source {
    /// Proposes one change to the in-sync set: adds a follower that has caught up, or removes one that delays writes.
    pub(super) fn revise_in_sync_set(&mut self, cx: &mut Context, end: u64) {
        for index in cx.peers().others() {
            if !self.is_in_set(cx, index)
                && let Some(offset) = self.prepare_joining(cx, index)
            {
                return self.propose(cx, index, Some(offset), end);
            }
        }
        for index in cx.peers().others() {
            if !self.is_in_set(cx, index) {
                continue;
            }
            let is_late = self.is_late(cx, index) && !self.awaits_replacement(cx, index);
            if is_late {
                tracing::warn!(
                    "{} lags behind in scope '{}', and its copy does not count until it has caught up",
                    cx.peers().id(index),
                    cx.prefix(self.scope)
                );
            }
            if is_late || !self.is_wanted(cx, index) {
                return self.propose(cx, index, None, end);
            }
        }
        self.record_absent_reader(cx, end);
    }

    /// Moves the end of the in-sync set past the copy of an absent follower outside the set. That copy is then known to lack writes, and
    /// does not win by itself if all others lose their positions.
    fn record_absent_reader(&self, cx: &mut Context, end: u64) {
        let recorded = cx
            .domain(self.scope)
            .in_sync()
            .map_or(end, |set| set.end.offset);
        let absent = cx.peers().others().find_map(|index| {
            let offered = self.followers[index].offered?;
            ((recorded..end).contains(&offered) && !self.is_in_set(cx, index))
                .then_some((index, offered))
        });
        if let Some((index, offered)) = absent {
            self.propose(cx, index, None, offered + 1);
        }
    }

    pub(super) fn is_in_set(&self, cx: &Context, member: usize) -> bool {
        cx.domain(self.scope).awaits(&cx.peers().id(member))
    }

    /// Proposes adding `member` to the in-sync set at offset `joined_at`, or removing it if that is `None`.
    fn propose(&self, cx: &mut Context, member: usize, joined_at: Option<u64>, end: u64) {
        let (id, old) = (cx.peers().id(member), cx.domain(self.scope).in_sync());
        let mut followers = old.map(|set| set.followers.clone()).unwrap_or_default();
        followers.retain(|(other, _)| *other != id);
        followers.extend(joined_at.map(|offset| (id, self.at(offset))));
        cx.domain_mut(self.scope).propose(followers, self.at(end));
    }

    /// Whether a lagging follower stays in the in-sync set until its replacement has joined. While
    /// replies wait for the set, it should not be empty in between, because no member could then take over.
    fn awaits_replacement(&self, cx: &Context, index: usize) -> bool {
        let current_at = self.followers[index].freshness.at().unwrap_or_default();
        cx.policy.awaits_followers()
            && cx.now < current_at + patience(cx) * 3 / 2
            && self.followers.iter().any(|other| other.joins_at.is_some())
    }

    /// Makes writes wait for a follower that has nearly caught up. Returns its offset once it has all earlier writes on its disk.
    fn prepare_joining(&mut self, cx: &mut Context, index: usize) -> Option<u64> {
        if !(self.followers[index].is_within(patience(cx), cx.now) && self.is_wanted(cx, index)) {
            cx.has_news |= self.followers[index].joins_at.take().is_some();
            return None;
        }
        if self.followers[index].joins_at.is_none() {
            // Any `Some` in `joins_at` makes `publish_acks` hold client replies for this follower, hence the placeholder. The offset that
            // it returns covers every write acknowledged without the follower, which must reach that offset to join.
            self.followers[index].joins_at = Some(u64::MAX);
            self.followers[index].joins_at = Some(self.publish_acks(cx));
        }
        let Follower {
            subscriber,
            joins_at,
            ..
        } = &mut self.followers[index];
        joins_at.take_if(|offset| {
            subscriber
                .as_mut()
                .is_some_and(|subscriber| subscriber.sync_to(cx, *offset))
        })
    }

    /// Whether a follower belongs in the in-sync set, whose members must have every acknowledged write. Unless `min_replicas_to_write`
    /// is 0, each of them delays writes, so followers that cannot take over are included only while none that can is.
    fn is_wanted(&self, cx: &Context, index: usize) -> bool {
        let follows = |other| {
            cx.status(self.scope, other)
                .is_none_or(|status| status.preferences.follows)
        };
        if !follows(index) {
            // A member keeps its former copy until a follower is in the set. Meanwhile it may be the only one to acknowledge writes.
            let is_replaced = |other| follows(other) && self.is_in_set(cx, other);
            return cx.policy.awaits_followers()
                && (cx.status(self.scope, index))
                    .is_some_and(|status| status.copies.outer().position.is_some())
                && !cx.peers().others().any(is_replaced);
        }
        let is_standby = |other| {
            cx.is_candidate(self.scope, other)
                && self.followers[other].ack().is_some()
                && self.is_in_set(cx, other)
                && !self.is_late(cx, other)
        };
        let (row, id) = (cx.row(self.scope), cx.peers().id(index));
        // During an edit of `scopes`, a follower may be a candidate by its own setting only. It is not ready until it is in the set.
        let is_named =
            row.writer == id || row.fallback == Some(id) || cx.is_candidate(self.scope, index);
        let is_reader = !(cx.is_unscoped(self.scope) || is_named);
        !(cx.policy.awaits_followers()
            && is_reader
            && cx
                .peers()
                .others()
                .any(|other| other != index && is_standby(other)))
    }

    /// Whether a follower lags enough to leave the in-sync set. It stays if `min_replicas_to_write` cannot be met without it.
    fn is_late(&self, cx: &Context, index: usize) -> bool {
        let (follower, end) = (&self.followers[index], cx.copy(self.scope).end());
        // A term begins with an empty log entry. A follower that lacks only that entry does not count as lagging.
        if follower.acked.unwrap_or(0).max(self.start.offset) >= end {
            return false;
        }
        let is_slow = follower.freshness.at().unwrap_or_default() + patience(cx) < cx.now;
        let is_absent = follower.ack().is_none()
            && (follower.acked.is_some() || !self.expects_followers(cx.now));
        if !cx.policy.awaits_followers() {
            return is_slow || (follower.ack().is_none() && cx.is_leaving);
        }
        let ahead = self
            .followers
            .iter()
            .filter(|other| other.counted(cx) > follower.acked)
            .count();
        ahead + cx.policy.outside_replicas >= cx.policy.least_followers() && (is_slow || is_absent)
    }
}
