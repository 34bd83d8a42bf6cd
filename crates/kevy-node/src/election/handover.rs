//! An elected primary hands its role to another member.

use super::machine::position_of;
use super::report::publish;
use super::{Context, Elector};
use crate::base::Caller;
use crate::group::FailoverState;
use crate::replication::messages::ShardMessage;
use crate::replication::{Replication, RoleRequest};
use kevy_elect::{Event, Member};
use kevy_proto::domain::{RoleName, Successor};
use kevy_proto::election::NodeId;
use kevy_proto::replication::Epoch;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::time::Duration;

const NO_MEMBER: &str =
    "ERR FAILOVER target HOST and PORT is not another member of [cluster] peers.";
const PROBE_EVERY: Duration = Duration::from_millis(5);
const UNHEALTHY_TARGET: &str =
    "ERR the disk of the FAILOVER target is full, failing or hung, or a command there is stuck";
const CLOSED_TARGET: &str = "ERR the replication port of the FAILOVER target cannot be reached from here. Check its firewall";
/// How long a shutdown waits for the follower it has chosen before it chooses again.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether the group will have a primary after this member has shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Succession {
    Complete,
    Possible,
    /// There are no elections, or too few members are left.
    Impossible,
}

/// A hand-over of the primary role. It lasts from when writes have stopped until the target is primary.
#[derive(Debug)]
pub(super) struct Handover {
    target: usize,
    caller: Option<Caller>,
    since: Instant,
    /// When the target must have caught up, or have been elected.
    until: Instant,
    /// When to next ask the target for its replication position. `None` once this member has resigned.
    probe_at: Option<Instant>,
    /// The epoch that is handed over, until an election for a later one has begun.
    epoch: Option<Epoch>,
}

impl Handover {
    pub(super) fn deadline(&self) -> Instant {
        self.probe_at.map_or(self.until, |at| at.min(self.until))
    }
}

impl Elector {
    /// Continues a `FAILOVER` once its target, the replica at `address`, has reported its member name.
    pub(super) fn fail_over_to_named(
        &self,
        cx: &mut Context<'_>,
        caller: Caller,
        name: Option<&str>,
        address: String,
        timeout: Duration,
    ) {
        let id = self
            .other_members()
            .map(|member| member.id)
            .find(|id| Some(id.as_str()) == name);
        match id {
            Some(id) => self.give_to(cx, caller, id, address, timeout),
            None => cx.replication.refuse_change(caller, NO_MEMBER),
        }
    }

    fn give_to(
        &self,
        cx: &mut Context<'_>,
        caller: Caller,
        id: NodeId,
        address: String,
        timeout: Duration,
    ) {
        let index = self.membership.index_of(&id);
        if index.is_some_and(|at| self.discovery.is_unhealthy(at)) {
            return cx.replication.refuse_change(caller, UNHEALTHY_TARGET);
        }
        if index.is_some_and(|at| self.reachability.is_closed(at)) {
            return cx.replication.refuse_change(caller, CLOSED_TARGET);
        }
        (cx.replication).begin_to_give(cx.env, Some(caller), id, address, timeout);
    }

    fn other_members(&self) -> impl Iterator<Item = &Member> {
        let membership = &self.membership;
        membership
            .members()
            .iter()
            .filter(|member| member.id != membership.own().id)
    }

    pub(super) fn is_reachable(&self, index: usize) -> bool {
        self.status(index).is_some() && self.heartbeats.is_open(index)
    }

    /// The electable followers, each with the time of the last heartbeat that it answered and its replication position.
    fn followers(&self) -> impl Iterator<Item = (Instant, kevy_proto::domain::Position, NodeId)> {
        let would_stand = |index: &usize| {
            self.status(*index)
                .is_some_and(|status| status.preferences.priority.is_some())
        };
        let able = self
            .members()
            .others()
            .filter(|index| self.heartbeats.is_open(*index) && !self.reachability.is_closed(*index))
            .filter(would_stand);
        able.filter_map(|index| {
            Some((
                self.domain().lease().granted_at(index)?,
                self.position_at(index)?,
                self.members().id(index),
            ))
        })
    }

    /// The best target of a hand-over: the most up-to-date follower among those that have answered recently.
    pub(super) fn best_follower(&self) -> Option<NodeId> {
        let (latest, ..) = self.followers().max()?;
        let recent = self
            .followers()
            .filter(|(at, ..)| latest <= *at + self.members().config().timing.heartbeat * 2);
        recent
            .max_by_key(|(at, position, _)| (*position, *at))
            .map(|(.., id)| id)
    }

    /// `FAILOVER` on the primary, to the member whose clients connect to `host` and `port`.
    pub(super) fn fail_over(
        &self,
        cx: &mut Context<'_>,
        caller: Caller,
        role_request: &RoleRequest,
        (host, port): (&str, u16),
        timeout: Duration,
    ) {
        if self.is_changing_role(cx.replication) {
            return cx
                .replication
                .refuse_change(caller, "ERR another role change is in progress");
        }
        let bare = |host| str::trim_matches(host, ['[', ']']);
        let listed = self
            .other_members()
            .find(|member| bare(&member.host) == bare(host) && member.client_port == port);
        match listed.map(|member| member.id) {
            Some(id) => self.give_to(cx, caller, id, format!("{host}:{port}"), timeout),
            // `ROLE` may show an address that is not in `peers`, so ask that replica for its member name.
            None if cx.replication.has_replica_at(cx.env, host, port) => {
                cx.replication
                    .ask_for_member_name(cx.env, caller, role_request);
            }
            None => cx.replication.refuse_change(caller, NO_MEMBER),
        }
    }

    pub(super) fn is_changing_role(&self, replication: &Replication) -> bool {
        replication.is_changing() || self.doing.is_some() || self.handover.is_some()
    }

    pub(crate) fn failover_state(&self) -> Option<FailoverState> {
        self.handover.is_some().then_some(if self.leads() {
            FailoverState::WaitingForSync
        } else {
            FailoverState::InProgress
        })
    }

    pub(super) fn client_address(&self, id: NodeId) -> Option<(String, u16)> {
        let member = self.other_members().find(|member| member.id == id)?;
        Some((member.host.clone(), member.client_port))
    }

    /// The address in `peers` of the best target for a `FAILOVER`.
    pub(crate) fn best_member(&self) -> Option<(String, u16)> {
        self.client_address(self.best_follower()?)
    }

    /// Whether another member is primary, or could be elected with this member's vote.
    pub(crate) fn succession(&self) -> Succession {
        let (quorum, reachable) = (self.members().quorum(), || {
            self.members()
                .others()
                .filter(|index| self.is_reachable(*index))
        });
        let would_lead = |at: usize| {
            let heard = self.discovery.heard()[at].as_ref();
            quorum.is_voter(at)
                && !heard.is_some_and(|heard| heard.is_sick || heard.has_priority_zero)
        };
        if !self.leads() && self.primary().is_some() {
            Succession::Complete
        } else if reachable().any(would_lead) && quorum.is_met(reachable()) {
            Succession::Possible
        } else {
            Succession::Impossible
        }
    }

    /// Hands the primary role to a live, fully caught-up follower, if there is one. `since` is when the shutdown began.
    pub(crate) fn seek_successor(&mut self, cx: &mut Context<'_>, since: Instant) {
        let now = self.now(cx.env);
        if !self.domain().may_acknowledge(now) {
            return;
        }
        self.probe(self.membership.own().id, since, now);
        // Only an answer to a heartbeat sent since the shutdown began proves that a follower is still alive.
        let ready = self
            .followers()
            .find(|(at, position, _)| *at >= since && *position >= position_of(self.position));
        if !self.is_changing_role(cx.replication)
            && !cx.replication.is_replica()
            && let Some((.., id)) = ready
            && let Some((host, port)) = self.client_address(id)
        {
            tracing::info!("Handing the primary role to {id} before the shutdown");
            cx.replication.begin_to_give(
                cx.env,
                None,
                id,
                format!("{host}:{port}"),
                SUCCESSOR_TIMEOUT,
            );
        }
    }

    /// Begins the hand-over to `member`, once writes have stopped and the log's end is known.
    pub(super) fn hand_over_to(
        &mut self,
        cx: &mut Context<'_>,
        caller: Option<Caller>,
        member: NodeId,
        timeout: Duration,
    ) {
        let now = self.now(cx.env);
        let successor = Successor {
            id: member,
            is_permanent: true,
        };
        let target = self.membership.index_of(&member).filter(|index| {
            *index != self.members().own() && self.members().quorum().is_voter(*index)
        });
        let why = match target {
            _ if !self.domain().may_acknowledge(now) => "this node is not primary",
            None => "the target is not another member",
            Some(target) if self.members().is_down(target) => "the target is down",
            Some(target)
                if self.handover.is_none() && self.domain_mut().begin_handover(successor) =>
            {
                self.handover = Some(Handover {
                    target,
                    caller,
                    since: now,
                    until: now + timeout,
                    probe_at: Some(now),
                    epoch: Some(self.epoch()),
                });
                return;
            }
            Some(_) => "there is a failover in progress",
        };
        cx.replication.take_next(ShardMessage::Unfence);
        if let Some(caller) = caller {
            cx.replication.reply(
                caller,
                Err(ErrorReply::Other(
                    format!("ERR failover refused: {why}").into(),
                )),
            );
        }
    }

    /// Sends a heartbeat that names `invited` as the proposed next primary. Followers answer such a heartbeat immediately,
    /// with their replication positions.
    fn probe(&mut self, invited: NodeId, since: Instant, now: Instant) {
        self.domain_mut().local_mut().preferences.invited = Some(invited);
        self.group.probe(since, now);
    }

    /// `FAILOVER ABORT`. Returns whether there was a hand-over that could still be called off.
    pub(super) fn abort_handover(&mut self) -> bool {
        let was_under_way = self.domain().handover().is_some();
        self.domain_mut().abort_handover();
        was_under_way
    }

    pub(super) fn drive_handover(&mut self, cx: &mut Context<'_>, now: Instant) {
        let Some(mut handover) = self.handover.take() else {
            return;
        };
        let (leader, is_waiting) = (
            self.domain().leader(self.members()),
            self.domain().handover().is_some(),
        );
        // The target needs a sync to stand, and its voters another, so the timeout begins anew with its request for votes.
        if (handover.epoch.take_if(|epoch| *epoch < self.epoch())).is_some() {
            handover.until = now + self.members().config().timing.election_timeout;
        }
        // Resign only once the target has every write, and then allow it one election timeout to stand.
        if is_waiting && self.position_at(handover.target) >= Some(position_of(self.position)) {
            self.domain_mut().finish_handover();
            (handover.probe_at, handover.until) =
                (None, now + self.members().config().timing.election_timeout);
        } else if handover.until <= now
            || self.primary().is_some_and(|_| !is_waiting)
            || (handover.probe_at.is_some() && !is_waiting)
        {
            return self.end_handover(cx, &handover, leader == Some(handover.target));
        } else if handover.probe_at.is_some_and(|at| at <= now) {
            // Ask the target for its position again. It usually catches up quickly, so the interval starts short and grows with the wait.
            self.probe(self.members().id(handover.target), Instant::default(), now);
            handover.probe_at =
                Some(now + PROBE_EVERY.max(now.saturating_since(handover.since) / 4));
        }
        self.handover = Some(handover);
    }

    /// Ends a hand-over. If this node is still the primary, it accepts writes again.
    fn end_handover(&mut self, cx: &mut Context<'_>, handover: &Handover, done: bool) {
        self.abort_handover();
        self.domain_mut().local_mut().preferences.invited = None;
        let target = self.members().id(handover.target);
        let event = if done {
            Event::HandedOver(target)
        } else {
            Event::HandoverAborted(target)
        };
        publish(cx.env, event);
        if self.domain().role() == RoleName::Writer {
            cx.replication.take_next(ShardMessage::Unfence);
        }
        if let Some(caller) = handover.caller {
            cx.replication.reply(
                caller,
                done.then_some(()).ok_or(ErrorReply::text(
                    "ERR the failover failed: the target did not become primary",
                )),
            );
        }
    }
}
