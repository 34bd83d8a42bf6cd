//! Decides for each scope whether this member serves, redirects or refuses commands.

use super::context::Context;
use super::scope::{Changes, Scope};
use kevy_elect::group::{Duty, Obstacle};
use kevy_elect::scope::{ScopeRole, ScopeView};
use kevy_proto::domain::RoleName;
use kevy_proto::election::NodeId;
use kevy_proto::time::Instant;

impl Scope {
    /// How this member answers commands on the scope. `before` is the role that was last published to the shards.
    pub(super) fn scope_view(&self, cx: &Context, before: Option<ScopeRole>) -> ScopeView {
        let (holder, domain) = (self.holder(cx), cx.domain(self.index));
        let is_vacant = self.is_vacant(cx, holder);
        let scope_role = match &self.handover {
            // Clients are told to retry on this member until the hand-over's target knows that it is the next writer.
            Some(handover) if handover.has_stopped_writes() => ScopeRole::Moving(handover.to().id),
            // This member has just stopped being the writer. Publishing `Moving` without a lease makes the shards abandon the replies to
            // writes that are not acknowledged yet.
            _ if self.is_closing(cx) => ScopeRole::Moving(cx.own()),
            _ if domain.leads() => self.role_of_winner(cx, before),
            _ if is_vacant => ScopeRole::Fenced,
            _ => self.redirect(cx, holder),
        };
        ScopeView {
            scope_role,
            holder,
            until: domain.lease().end(),
            has_keys: self.is_readable(cx),
            is_vacant,
            copies: self.other_copies(cx),
            is_holder_refusing: (cx.peers().index_of(&holder))
                .is_some_and(|index| cx.refusing & 1 << index != 0),
        }
    }

    /// A bit for each other member to which a read can be forwarded, because it can be reached and has a whole copy.
    fn other_copies(&self, cx: &Context) -> u32 {
        let has_copy = |index: &usize| {
            cx.status(self.index, *index).is_some_and(|status| {
                let copy = status.copies.only();
                status.ballot.is_trusted
                    && status.preferences.follows
                    && copy.is_some_and(|copy| copy.position.is_some() && !copy.is_installing)
            })
        };
        let holders = cx.peers().others().filter(has_copy);
        holders.map(|index| 1 << index).sum::<u32>() & !cx.refusing
    }

    fn role_of_winner(&self, cx: &Context, before: Option<ScopeRole>) -> ScopeRole {
        let domain = cx.domain(self.index);
        let not_yet = if self.is_standing_in(cx) && matches!(domain.duty(), Duty::Ready)
            || before == Some(ScopeRole::FirstWrite)
        {
            ScopeRole::FirstWrite
        } else {
            ScopeRole::Moving(cx.own())
        };
        if domain.lease().end().is_some_and(|end| end <= cx.now) {
            return ScopeRole::Fenced;
        }
        let Some(term) = self
            .term
            .as_ref()
            .filter(|term| term.changes == Changes::Allowed)
        else {
            return not_yet;
        };
        assert!(
            domain.role() == RoleName::Writer && domain.handover().is_none(),
            "only an established writer admits writes"
        );
        let lacks_followers = cx.feeds.good_followers(self.index) + cx.policy.outside_replicas
            < cx.policy.least_followers();
        match term.in_transit {
            Some((to, until)) if cx.now < until => ScopeRole::Moving(to),
            // While followers are still connecting, reply `-QUIESCED`, which clients retry, instead of `-NOREPLICAS`.
            _ if lacks_followers
                && term.source.expects_followers(cx.now)
                && before != Some(ScopeRole::Open) =>
            {
                not_yet
            }
            _ => ScopeRole::Open,
        }
    }

    /// The scope's current, next or last writer. If it has never had one, this is the configured writer, which may not be a member.
    pub(super) fn holder(&self, cx: &Context) -> NodeId {
        let (domain, peers) = (cx.domain(self.index), cx.peers());
        if domain.leads() {
            return cx.own();
        }
        let in_other_table = || {
            let statuses = peers
                .others()
                .filter_map(|index| Some((index, domain.differing_status_of(peers, index)?)));
            let writers = statuses.filter(|(index, status)| {
                status.role == RoleName::Writer && peers.stream_port(*index).is_none()
            });
            writers
                .max_by_key(|(_, status)| status.ballot.term)
                .map(|(index, _)| index)
        };
        let has_opened = domain
            .in_sync()
            .is_some_and(|set| set.start.term > domain.resignation().term);
        let successor = domain
            .successor()
            .filter(|_| !has_opened)
            .map(|successor| successor.id);
        let leader = domain
            .leader(peers)
            .or_else(in_other_table)
            .map(|index| peers.id(index));
        leader
            .or(successor)
            .or(domain.in_sync().map(|set| set.writer))
            .unwrap_or(cx.row(self.index).writer)
    }

    /// Whether this member is likely to become the scope's next writer.
    fn is_next(&self, cx: &Context, holder: NodeId) -> bool {
        let domain = cx.domain(self.index);
        holder == cx.own()
            || domain.role() == RoleName::Candidate
            || (domain.local().preferences.priority.is_some() && is_gone(cx, holder))
    }

    fn is_vacant(&self, cx: &Context, holder: NodeId) -> bool {
        let domain = cx.domain(self.index);
        let lacks_keys = || {
            matches!(
                domain.obstacle(cx.peers()),
                Some(Obstacle::NoCurrentCopy(_) | Obstacle::OtherTable(_))
            )
        };
        cx.peers().index_of(&holder).is_none()
            || (domain.role() == RoleName::Follower && self.is_next(cx, holder) && lacks_keys())
    }

    /// Decides where to redirect writes while this member is not the scope's writer.
    fn redirect(&self, cx: &Context, holder: NodeId) -> ScopeRole {
        let (domain, row, own) = (cx.domain(self.index), cx.row(self.index), cx.own());
        if self.is_next(cx, holder) {
            let has_quorum = cx.peers().quorum().is_met(
                cx.peers()
                    .others()
                    .filter(|index| cx.status(self.index, *index).is_some()),
            );
            let has_opened = domain.role() != RoleName::Recovering && domain.in_sync().is_some();
            return if has_quorum && has_opened {
                ScopeRole::Moving(own)
            } else {
                ScopeRole::Fenced
            };
        }
        // Redirect to the configured writer while it is up, even after a move, since it redirects onwards. Name the actual `holder` if
        // this member is the configured writer or the fallback, if the fallback holds the scope, or if there is no leader.
        let fallback = row.fallback.filter(|id| cx.peers().index_of(id).is_some());
        let knows_better = row.writer == own
            || [Some(own), Some(holder)].contains(&fallback)
            || domain.leader(cx.peers()).is_none();
        ScopeRole::Elsewhere(match fallback {
            Some(fallback) if holder == row.writer && is_gone(cx, holder) && fallback != own => {
                fallback
            }
            _ if knows_better || is_gone(cx, row.writer) => holder,
            _ => row.writer,
        })
    }

    /// Whether the local copy is known to be unfit for reads until it has been replicated anew.
    pub(super) fn is_outdated(&self, cx: &Context) -> bool {
        self.has_diverged(cx) || self.has_started_behind_winner(cx)
    }

    /// Whether this member has missed writes while it was down, and the election winner does not serve followers yet. A fallback does so
    /// only after a client's write, which may never come.
    fn has_started_behind_winner(&self, cx: &Context) -> bool {
        let domain = cx.domain(self.index);
        let winner = domain
            .leader(cx.peers())
            .and_then(|index| cx.status(self.index, index));
        let position = winner.and_then(|status| status.copies.outer().position);
        !self.follower.has_been_current()
            && position.filter(|position| position.term < domain.term())
                > cx.copy(self.index).position()
    }

    /// Whether this member has writes from an earlier term that the current writer lacks.
    fn has_diverged(&self, cx: &Context) -> bool {
        let both = cx
            .copy(self.index)
            .position()
            .zip(cx.domain(self.index).in_sync());
        both.is_some_and(|(position, set)| {
            position.term < set.start.term && position.offset >= set.start.offset
        })
    }

    /// Whether the scope's configured writer is not a member, and no other has ever written it.
    fn has_never_had_a_writer(&self, cx: &Context) -> bool {
        cx.domain(self.index).in_sync().is_none()
            && !cx.is_unscoped(self.index)
            && cx.peers().index_of(&cx.row(self.index).writer).is_none()
    }

    /// The latest time, up to `now`, of which this member is known to have every acknowledged write of the scope. A scope of which it
    /// keeps no copy sets no limit.
    pub(super) fn current_at(&self, cx: &Context, now: Instant) -> Option<Instant> {
        let domain = cx.domain(self.index);
        if self.term.is_some() || matches!(domain.duty(), Duty::Ready | Duty::Open) {
            domain.lease().end().map(|end| end.min(now))
        } else if self.has_never_had_a_writer(cx) || !domain.local().preferences.follows {
            Some(now)
        } else if self.follower.is_loading() {
            None
        } else {
            self.follower.current_at()
        }
    }

    fn is_readable(&self, cx: &Context) -> bool {
        let (domain, copy) = (cx.domain(self.index), cx.copy(self.index));
        if self.term.is_some() {
            // Once the lease has ended, another member may have taken over and accepted later writes. A writer that has stepped down
            // has no lease at all, so it cannot tell the age of its copy while its term closes.
            let age = (domain.lease().end()).map(|end| cx.now.saturating_since(end));
            return (cx.policy.max_staleness).is_none_or(|most| age.is_some_and(|age| age <= most));
        }
        if self.has_never_had_a_writer(cx) {
            // The scope is empty unless some member has keys from before it was configured.
            let is_empty = |index| {
                cx.status(self.index, index)
                    .is_some_and(|status| status.copies == domain.local().copies)
            };
            return copy.is_empty() && cx.peers().others().all(is_empty);
        }
        if copy.position().is_none()
            || self.follower.is_loading()
            || self.is_outdated(cx)
            || domain.ballot().in_sync.only().is_none()
        {
            return false;
        }
        let own_set = domain.in_sync().filter(|set| set.writer == cx.own());
        // A writer that lacks the start of its own last term runs on an older image of its disk.
        if own_set.is_some_and(|set| copy.position() < Some(set.start)) {
            return false;
        }
        let is_last_writer = own_set.is_some();
        // A returning writer serves no reads until it has caught up: clients expect it to have the writes that its fallback accepted.
        let is_replaced = cx.row(self.index).writer == cx.own()
            && domain.in_sync().is_some_and(|set| {
                set.placement.is_takeover && !is_last_writer && !is_gone(cx, set.writer)
            });
        if is_replaced && !self.follower.has_been_current() {
            return false;
        }
        // The staleness bound holds for the last writer too, because another member may have taken over without its knowledge.
        matches!(domain.duty(), Duty::Ready | Duty::Open)
            || (domain.local().preferences.follows
                && (domain.ballot().is_trusted || self.follower.is_streaming())
                && !self.follower.is_stale(cx))
    }
}

pub(super) fn is_gone(cx: &Context, id: NodeId) -> bool {
    cx.peers()
        .index_of(&id)
        .is_none_or(|index| cx.peers().is_down(index))
}
