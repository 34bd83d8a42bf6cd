//! Changes of a node's role while it runs: `REPLICAOF host port`, `REPLICAOF NO ONE`, `FAILOVER`. Each step is taken
//! before the next begins.
//!
//! ```text
//! follow    ask the other node for its port base -> fence writes -> no write is under way -> follow
//! lead      take no more from the primary -> everything taken is applied -> the state is sound -> lead, a new branch
//! fail over ask the target -> hold writes -> fence them -> the target has everything -> it leads -> follow it
//! ```
//!
//! During the change, writes are refused, or in a failover [wait](super::holding). If a step fails, the node returns to its previous
//! role.

mod answer;
mod restart;

pub(super) use restart::warn_of_promotion;

use super::events::{Event, Notice};
use super::messages::{NodeMessage, ShardMessage};
use super::requests::RoleRequest;
use super::upstream::Upstream;
use super::{Context, Replication};
use crate::base::{Caller, Env};

use crate::group::FailoverState;
use kevy_proto::election::NodeId;
use kevy_proto::replication::{Epoch, HistoryId};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::time::Duration;

/// The error for promoting a replica whose full sync is incomplete.
pub(super) const INCOMPLETE: &str = "the data is not complete: wait until master_link_status is up, or restart this replica to roll back to its previous copy, and try again";

const UNREPLICATED: &str = "a majority of the members does not have all of the Redis's writes yet. Check `kevy status`, and try again";
const UNCONFIRMED: &str = "a majority of the members has not confirmed the cut-over, so this primary follows the Redis again. If it fails before they hear of that, the cut-over takes effect after all. Check `kevy status` and ROLE, and try again";

/// Why a member of an electing group refuses `REPLICAOF`.
pub(crate) const ELECTED: &str = "the members of [cluster] peers elect their primary: use FAILOVER";

/// Why a node's writes are refused for a while.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fence {
    /// The node is to become a replica.
    Demotion,
    /// The right to write goes to another node.
    Migration(String),
    /// Another member is, or will be, elected.
    Deposed,
}

/// A running role change.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) role_request: RoleRequest,
    /// The client that waits for the change. `None` if the election or primary discovery began it.
    pub(super) caller: Option<Caller>,
    pub(super) step: Step,
    pub(super) until: Option<Instant>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The other node is asked for its replication port, or before a cut-over whether it is up.
    Asking,
    /// A promoted server has restarted, and asks its configured primary whether that has taken over from this branch.
    Checking(HistoryId),
    /// Waits until `left` more shards have paused their clients' writes, so that those writes wait for the failover instead of being
    /// refused.
    Holding { left: u16, next: Next, to: String },
    /// Writes are being stopped.
    Fencing(Next),
    /// A failover waits for its target to catch up.
    HandingOver(Upstream),
    /// The target is asked to become primary.
    Promoting(Upstream),
    /// The node stops following.
    Stopping(Next),
    /// A cut-over waits until a majority of the group has its record, and so all that came from the Redis.
    AwaitingMajority,
    /// The node is about to lead or to follow.
    Beginning,
}

/// The role that the node takes once it has stopped writing or following.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// The node will write in this epoch.
    Lead(Epoch),
    /// The node will follow this upstream, in this epoch or a later one.
    Follow(Upstream, Epoch),
    /// The node will follow the Redis or Valkey at this address.
    FollowRedis(Upstream),
    /// The node waits for the election's next instruction.
    Rest,
    /// The primary hands its role over to this member.
    GiveTo(NodeId),
}

impl Replication {
    pub(super) fn change(&self) -> Option<&Change> {
        self.node.change.as_ref()
    }

    fn change_mut(&mut self) -> Option<&mut Change> {
        self.node.change.as_mut()
    }

    fn take_change(&mut self) -> Option<Change> {
        self.node.change.take()
    }

    /// Ends the role change, and reports its result to the client or the election.
    fn end_change(&mut self, result: Result<(), ErrorReply>) {
        self.forget_asked_node();
        let change = self.take_change();
        match change.map(|change| change.caller) {
            Some(Some(caller)) => self.reply(caller, result),
            Some(None) => self.tell_election(Notice::DecidedChangeEnded),
            None => {}
        }
    }

    /// Begins a role change that the election or primary discovery has decided: the node stops its current role, and
    /// continues with `next`.
    pub(crate) fn begin_decided_change(&mut self, next: Next) {
        let step = self.stop_for(next, Fence::Deposed);
        self.node.change = Some(Change {
            role_request: RoleRequest::Decided,
            caller: None,
            step,
            until: None,
        });
    }

    /// Begins to stop replicating or, on a primary, to refuse writes for the reason `fence`. Returns the step that waits until that is
    /// done.
    pub(super) fn stop_for(&mut self, next: Next, fence: Fence) -> Step {
        if self.is_replica() {
            self.take_next(ShardMessage::StopFollowing);
            Step::Stopping(next)
        } else {
            self.take_next(ShardMessage::Fence(fence));
            Step::Fencing(next)
        }
    }

    /// Begins a hand-over to `member` by pausing writes, so that the election can make that member primary.
    pub(crate) fn begin_to_give(
        &mut self,
        env: &Env,
        caller: Option<Caller>,
        member: NodeId,
        to: String,
        timeout: Duration,
    ) {
        let next = Next::GiveTo(member);
        let (left, until) = (env.shards(), env.now().monotonic + timeout);
        self.node.change = Some(Change {
            role_request: RoleRequest::Decided,
            caller,
            step: Step::Holding { left, next, to },
            until: Some(until),
        });
        self.events.push(Event::HoldWrites);
    }

    /// Whether a role change is running.
    pub(crate) fn is_changing(&self) -> bool {
        self.change().is_some()
    }

    pub(crate) fn failover_state(&self) -> Option<FailoverState> {
        let change = self.change()?;
        let is_failover = matches!(change.role_request, RoleRequest::FailOver { .. })
            || matches!(&change.step, Step::Holding { next, .. } | Step::Fencing(next)
                if matches!(next, Next::GiveTo(_)));
        is_failover.then_some(match change.step {
            Step::Asking
            | Step::Checking(_)
            | Step::Holding { .. }
            | Step::Fencing { .. }
            | Step::HandingOver { .. } => FailoverState::WaitingForSync,
            Step::Promoting(_)
            | Step::Stopping { .. }
            | Step::AwaitingMajority
            | Step::Beginning => FailoverState::InProgress,
        })
    }

    /// Aborts the role change, accepts writes again if they were stopped, and reports the error.
    pub(super) fn fail_change(&mut self, why: &str) {
        tracing::warn!("The role change failed: {why}");
        if !matches!(
            self.change().map(|change| &change.step),
            Some(Step::Asking | Step::Stopping { .. } | Step::AwaitingMajority | Step::Beginning)
                | None
        ) {
            self.take_next(ShardMessage::Unfence);
        }
        self.end_change(Err(ErrorReply::Other(format!("ERR {why}").into())));
    }

    /// Ends a change that takes too long.
    pub(super) fn end_overdue_change(&mut self, env: &Env) {
        let now = env.now().monotonic;
        let change = self.change();
        let is_overdue = |change: &Change| change.until.is_some_and(|until| until <= now);
        match change.filter(|change| is_overdue(change)).map(|change| (&change.role_request, &change.step)) {
            None => {}
            Some((_, Step::Checking(_))) => self.stay_promoted(restart::UNANSWERED),
            Some((RoleRequest::Lead { .. }, step @ (Step::Stopping(_) | Step::AwaitingMajority))) => {
                // The record of the cut-over cannot be recalled from the network, so its outcome is as uncertain as that of a write.
                let why = if *step == Step::AwaitingMajority { UNCONFIRMED } else { UNREPLICATED };
                self.is_stopping = false;
                self.take_next(ShardMessage::Resume);
                self.fail_change(why);
            }
            Some((RoleRequest::Lead { .. }, _)) => self.cut_over_unless_reachable(env, false),
            Some(_) => self.fail_change("it timed out. Check that the other node is reachable and not lagging, and try again"),
        }
    }

    /// When the running role change times out, if it has a timeout.
    pub(crate) fn change_deadline(&self) -> Option<Instant> {
        self.change()?.until
    }

    /// Counts a shard that has paused new writes and finished its running ones. Once all shards have, the node stops accepting writes.
    pub(crate) fn count_held(&mut self) {
        if let Some(change) = self.change_mut()
            && let Step::Holding { left, next, to } = &mut change.step
        {
            debug_assert!(
                *left > 0,
                "the step ends when the last shard has paused its writes"
            );
            *left -= 1;
            if *left == 0 {
                let (next, fence) = (next.clone(), Fence::Migration(to.clone()));
                change.step = Step::Fencing(next);
                self.take_next(ShardMessage::Fence(fence));
            }
        }
    }

    /// Advances the role change after one of its steps has completed.
    pub(super) fn count_step(&mut self, cx: &mut Context<'_>, message: &NodeMessage) {
        let Some(change) = self.change_mut() else {
            return;
        };
        match (change.step.clone(), message, &change.role_request) {
            (
                Step::Fencing(Next::Follow(upstream, _)),
                NodeMessage::Quiesced,
                &RoleRequest::FailOver { port, .. },
            ) => {
                change.step = Step::HandingOver(upstream);
                self.take_next(ShardMessage::HandOver(port));
            }
            (Step::Fencing(next), NodeMessage::Quiesced, _) => self.go_on_stopped(cx, next, false),
            (
                Step::HandingOver(upstream),
                NodeMessage::HandedOver,
                RoleRequest::FailOver { host, port, .. },
            ) => {
                // The target has all writes, so promote it. It may become primary as soon as the request is sent, so `FAILOVER ABORT` is
                // no longer possible.
                let address = address(host, *port);
                change.step = Step::Promoting(upstream);
                self.ask_node(cx.env, &address, &["REPLICAOF", "NO", "ONE"]);
            }
            (Step::Stopping(next), NodeMessage::Stopped, _) => self.go_on_stopped(cx, next, true),
            (Step::Beginning, NodeMessage::Begun, _) => {
                tracing::info!("The role change is complete");
                self.end_change(Ok(()));
            }
            _ => {}
        }
    }

    /// Enters the last step of the role change, which has no timeout.
    pub(super) fn begin_last_step(&mut self) {
        if let Some(change) = self.change_mut() {
            (change.step, change.until) = (Step::Beginning, None);
        }
    }

    /// Continues the change once the node has stopped following (if `followed`) or writing.
    fn go_on_stopped(&mut self, cx: &mut Context<'_>, next: Next, followed: bool) {
        match next {
            Next::Lead(Epoch(0)) if let Err(why) = self.check_cut_over() => {
                self.take_next(ShardMessage::Resume);
                self.fail_change(&why);
            }
            // `REPLICAOF NO ONE` on an elected primary only ends its link to a Redis.
            Next::Lead(Epoch(0)) if !self.is_replica() => self.cut_group_over(),
            Next::Lead(epoch) => self.lead_if_consistent(cx, epoch),
            Next::Follow(upstream, floor) => self.begin_following(upstream, floor, followed),
            Next::FollowRedis(_) if let Some(why) = self.refusal_to_follow(cx) => {
                self.fail_change(why);
            }
            Next::FollowRedis(upstream) => self.begin_following_redis(upstream, followed),
            Next::Rest => self.end_change(Ok(())),
            Next::GiveTo(member) => self.give_to(cx.env, member),
        }
    }

    /// Passes the hand-over to the election, now that writes have stopped.
    fn give_to(&mut self, env: &Env, member: NodeId) {
        let change = self.take_change();
        let Some(Change { caller, until, .. }) = change else {
            return;
        };
        let left = until.map(|until| until.saturating_since(env.now().monotonic));
        self.tell_election(Notice::ReadyToHandOver(
            caller,
            member,
            left.unwrap_or_default(),
        ));
    }

    /// Starts to follow `upstream`. A node that has `followed` another primary requests a partial resync only if its data is consistent.
    fn begin_following(&mut self, upstream: Upstream, floor: Epoch, followed: bool) {
        let anew = followed && !self.node.serves_consistent_state();
        if followed {
            self.node.restart(anew);
        }
        self.begin_last_step();
        self.take_next(ShardMessage::Follow {
            upstream,
            anew,
            floor,
        });
    }

    /// Whether the node is about to stop following.
    pub(super) fn is_stopping(&self) -> bool {
        let change = self.change();
        change.is_some_and(|change| matches!(change.step, Step::Stopping { .. }))
    }

    fn lead_if_consistent(&mut self, cx: &mut Context<'_>, epoch: Epoch) {
        if !self.node.serves_consistent_state() && epoch == Epoch(0) {
            self.take_next(ShardMessage::Resume);
            return self.fail_change(INCOMPLETE);
        }
        if !self.node.serves_consistent_state() && !cx.catch_up.has_fetched_all {
            // This election winner gave up fetching missing entries from a voter, but part of a full sync from that voter arrived
            // afterwards. The local data is now incomplete, so resign instead of becoming primary.
            self.tell_election(Notice::CannotLead(epoch));
            return self.end_change(Ok(()));
        }
        self.node.restart(false);
        self.node.leads_when_readable = Some(epoch);
        self.begin_last_step();
        self.lead_if_readable(cx);
    }
}

/// `host:port`, the host in brackets if it is an IPv6 address.
pub(super) fn address(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}
