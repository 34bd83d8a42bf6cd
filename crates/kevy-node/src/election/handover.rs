//! An elected primary hands its role to another member.

use super::{Context, Elector};
use crate::base::Caller;
use crate::group::FailoverState;
use crate::peers::Peers;
use crate::replication::{Replication, RoleWish, ShardMessage};
use kevy_elect::{HandoverRefused, Member};
use kevy_proto::election::NodeId;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::time::Duration;

const NO_MEMBER: &str =
    "ERR FAILOVER target HOST and PORT is not another member of [cluster] peers.";
const PROBE_EVERY: Duration = Duration::from_millis(5);
const SICK_TARGET: &str =
    "ERR the disk of the FAILOVER target is full, failing or hung, or a command there is stuck";
/// How long a shutdown waits for the follower it has chosen before it chooses again.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether a member that shuts down leaves a primary behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Succession {
    Complete,
    Possible,
    /// There are no elections, or too few members are left.
    Impossible,
}

impl Elector {
    /// The replica at `address`, the target of a `FAILOVER`, has told its name among the members.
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
        let index = self.election.config().membership.index_of(&id);
        if index.is_some_and(|at| self.discovery.is_sick(at)) {
            return cx.replication.refuse_change(caller, SICK_TARGET);
        }
        (cx.replication).begin_to_give(cx.env, Some(caller), id, address, timeout);
    }

    fn other_members(&self) -> impl Iterator<Item = &Member> {
        let membership = &self.election.config().membership;
        membership
            .members()
            .iter()
            .filter(|member| member.id != membership.own().id)
    }

    pub(super) fn is_reachable(&self, peers: &Peers, id: &NodeId) -> bool {
        let index = self.election.config().membership.index_of(id);
        !self.election.is_down(id) && index.is_some_and(|index| peers.is_open(index))
    }

    /// `FAILOVER` on the primary, to the member whose clients connect to `host` and `port`.
    pub(super) fn fail_over(
        &self,
        cx: &mut Context<'_>,
        caller: Caller,
        wish: &RoleWish,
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
            // `ROLE` prints addresses that `peers` need not have.
            None if cx.replication.has_replica_at(cx.env, host, port) => {
                cx.replication.ask_for_member_name(cx.env, caller, wish);
            }
            None => cx.replication.refuse_change(caller, NO_MEMBER),
        }
    }

    pub(super) fn is_changing_role(&self, replication: &Replication) -> bool {
        replication.is_changing() || self.doing.is_some() || self.is_handing_over
    }

    pub(crate) fn failover_state(&self) -> Option<FailoverState> {
        self.is_handing_over
            .then_some(if self.election.role().leads() {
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
    pub(crate) fn best_member(&self, peers: &Peers) -> Option<(String, u16)> {
        let election = &self.election;
        self.client_address(election.best_follower(|id| self.is_healthy(peers, id))?)
    }

    /// Whether another member leads, or could be elected with this one's vote.
    pub(crate) fn succession(&self, peers: &Peers) -> Succession {
        let election = &self.election;
        let table = &election.config().membership;
        let is_reachable = |at: &usize| self.is_reachable(peers, &table.members()[*at].id);
        let (quorum, reachable) = (election.quorum(), || table.others().filter(is_reachable));
        if !election.role().leads() && election.primary().is_some() {
            Succession::Complete
        } else if reachable().any(|at| quorum.is_voter(at) && !self.discovery.is_sick(at))
            && quorum.is_met(reachable())
        {
            Succession::Possible
        } else {
            Succession::Impossible
        }
    }

    /// For a shutdown that began at `since`: hands over to a follower that is alive and has everything, if there is one.
    pub(crate) fn seek_successor(&mut self, cx: &mut Context<'_>, since: Instant) {
        let now = self.now(cx.env);
        if !self.election.may_acknowledge(now) {
            return;
        }
        self.election.probe_followers(since, now);
        let ready: Vec<NodeId> = self.election.caught_up_followers(since).collect();
        if !self.is_changing_role(cx.replication)
            && !cx.replication.is_replica()
            && let Some(id) = ready.into_iter().find(|id| self.is_healthy(cx.peers, id))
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

    /// Writes have stopped, and how far the log is is known.
    pub(super) fn hand_over_to(
        &mut self,
        cx: &mut Context<'_>,
        caller: Option<Caller>,
        member: NodeId,
        timeout: Duration,
    ) {
        let now = self.now(cx.env);
        match self.election.hand_over(&member, timeout, now) {
            Ok(()) => {
                (self.caller, self.is_handing_over) = (caller, true);
                self.probing = Some((now, now));
            }
            Err(refused) => {
                let why = match refused {
                    HandoverRefused::NotPrimary => "this node is not primary",
                    HandoverRefused::Target => "the target is not another member",
                    HandoverRefused::Down => "the target is down",
                    HandoverRefused::Busy => "there is a failover in progress",
                    HandoverRefused::Nothing => "no failover is in progress",
                };
                cx.replication.take_next(ShardMessage::Unfence);
                let text = format!("ERR failover refused: {why}");
                if let Some(caller) = caller {
                    cx.replication
                        .reply(caller, Err(ErrorReply::Other(text.into())));
                }
            }
        }
    }

    /// While writes wait for the target of a handover, asks how far it is: often at first, because it is mostly about to be ready.
    pub(super) fn probe_target(&mut self, now: Instant) {
        self.probing = self
            .probing
            .filter(|_| self.is_handing_over && self.leads());
        if let Some((since, _)) = self.probing.filter(|(_, at)| *at <= now) {
            self.election.probe_followers(Instant::default(), now);
            self.probing = Some((
                since,
                now + PROBE_EVERY.max(now.saturating_since(since) / 4),
            ));
        }
    }

    /// A handover is over. If this node is primary still, it writes again.
    pub(super) fn end_handover(&mut self, replication: &mut Replication, done: bool) {
        let is_primary = matches!(self.election.role(), kevy_elect::Role::Primary(_));
        self.is_handing_over = false;
        let caller = self.caller.take();
        if is_primary {
            replication.take_next(ShardMessage::Unfence);
        }
        if let Some(caller) = caller {
            let result = if done {
                Ok(())
            } else {
                Err(ErrorReply::text(
                    "ERR the failover failed: the target did not become primary",
                ))
            };
            replication.reply(caller, result);
        }
    }
}
