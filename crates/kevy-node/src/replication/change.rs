//! Changes of a node's role while it runs: `REPLICAOF host port`, `REPLICAOF NO ONE`, `FAILOVER`. Decided on shard 0, step by
//! step, each of which all shards have taken before the next.
//!
//! ```text
//! follow    ask the other node for its port base -> fence writes -> no transaction is under way -> follow
//! lead      take no more from the primary -> everything taken is applied -> the state is sound -> lead, a new branch
//! fail over ask the target -> hold writes -> fence them -> the target has everything -> it leads -> follow it
//! ```
//!
//! Fenced writes are refused, or in a failover [wait](super::holding). Whatever fails puts things back as they were.

mod answer;

use super::events::{Event, Notice};
use super::node::{NodeMessage, ShardMessage};
use super::requests::RoleWish;
use super::upstream::Upstream;
use super::{Context, Replication};
use crate::base::{Caller, Env};

use crate::group::FailoverState;
use kevy_proto::election::NodeId;
use kevy_proto::replication::Epoch;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::time::Duration;

/// Why a replica cannot lead.
pub(super) const INCOMPLETE: &str = "the data is not complete: wait until master_link_status is up, or restart this replica to roll back to its previous copy, and try again";

/// Why a member is told neither whom to follow nor to lead.
pub(crate) const ELECTED: &str = "the members of [cluster] peers elect their primary: use FAILOVER";

/// Why a shard's writes are refused for a while.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fence {
    /// It is to become a replica.
    Demotion,
    /// The right to write goes to another node.
    Migration(String),
    /// Another member is, or will be, elected.
    Deposed,
}

/// A change under way.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) wish: RoleWish,
    /// Who waits for its end; the election if nobody is named.
    pub(super) caller: Option<Caller>,
    pub(super) step: Step,
    pub(super) until: Option<Instant>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The other node is asked for its port base.
    Asking,
    /// So many shards do not hold their clients' writes yet, which a fence on another shard would refuse.
    Holding { left: u16, next: Next, to: String },
    /// So many shards have not stopped writing.
    Fencing { left: u16, next: Next },
    /// The target has not everything yet: so many shards have not said that it has.
    HandingOver { left: u16, upstream: Upstream },
    /// The target is asked to lead.
    Promoting(Upstream),
    /// So many shards have not stopped to follow.
    Stopping { left: u16, next: Next },
    /// So many shards do not lead or follow yet.
    Beginning { left: u16 },
}

/// What follows when the shards have stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// They write in this epoch.
    Lead(Epoch),
    /// They follow this node, in no lower epoch.
    Follow(Upstream, Epoch),
    /// They follow the Redis or Valkey whose clients connect there.
    FollowRedis(Upstream),
    /// The election says it.
    Rest,
    /// This member is to be elected.
    GiveTo(NodeId),
}

impl Replication {
    pub(super) fn change(&self) -> Option<&Change> {
        self.node.as_ref()?.change.as_ref()
    }

    fn change_mut(&mut self) -> Option<&mut Change> {
        self.node.as_mut()?.change.as_mut()
    }

    fn take_change(&mut self) -> Option<Change> {
        self.node.as_mut()?.change.take()
    }

    /// The change is over, for better or worse.
    fn end_change(&mut self, result: Result<(), ErrorReply>) {
        self.forget_asked_node();
        let change = self.take_change();
        match change.map(|change| change.caller) {
            Some(Some(caller)) => self.reply(caller, result),
            Some(None) => self.tell_election(Notice::DecidedChangeEnded),
            None => {}
        }
    }

    /// The election, or the finder, lets the shards stop what they do, and go on with `next`.
    pub(crate) fn begin_decided_change(&mut self, env: &Env, next: Next) {
        let shards = env.shards();
        let is_replica = self.is_replica();
        let step = if is_replica {
            Step::Stopping { left: 0, next }
        } else {
            Step::Fencing { left: shards, next }
        };
        let Some(node) = self.node.as_deref_mut() else {
            return;
        };
        node.change = Some(Change {
            wish: RoleWish::Decided,
            caller: None,
            step,
            until: None,
        });
        if is_replica {
            self.stop_following_if_still(env);
        } else {
            self.tell_shards(ShardMessage::Fence(Fence::Deposed));
        }
    }

    /// Writes stop, so that the election can make another member primary.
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
        if let Some(node) = self.node.as_deref_mut() {
            node.change = Some(Change {
                wish: RoleWish::Decided,
                caller,
                step: Step::Holding { left, next, to },
                until: Some(until),
            });
            self.events.push(Event::HoldWrites);
        }
    }

    /// Whether a change is under way.
    pub(crate) fn is_changing(&self) -> bool {
        self.change().is_some()
    }

    pub(crate) fn failover_state(&self) -> Option<FailoverState> {
        let change = self.change()?;
        let is_failover = matches!(change.wish, RoleWish::FailOver { .. })
            || matches!(&change.step, Step::Holding { next, .. } | Step::Fencing { next, .. }
                if matches!(next, Next::GiveTo(_)));
        is_failover.then_some(match change.step {
            Step::Asking
            | Step::Holding { .. }
            | Step::Fencing { .. }
            | Step::HandingOver { .. } => FailoverState::WaitingForSync,
            Step::Promoting(_) | Step::Stopping { .. } | Step::Beginning { .. } => {
                FailoverState::InProgress
            }
        })
    }

    /// The change cannot be completed: things go back to what they were.
    pub(super) fn fail_change(&mut self, why: &str) {
        tracing::warn!("The role change failed: {why}");
        if !matches!(
            self.change().map(|change| &change.step),
            Some(Step::Asking | Step::Stopping { .. } | Step::Beginning { .. }) | None
        ) {
            self.tell_shards(ShardMessage::Unfence);
        }
        self.end_change(Err(ErrorReply::Other(format!("ERR {why}").into())));
    }

    /// Ends a change that takes too long.
    pub(super) fn end_overdue_change(&mut self, env: &Env) {
        let now = env.now().monotonic;
        let change = self.change();
        let is_overdue = |change: &Change| change.until.is_some_and(|until| until <= now);
        if change.is_some_and(is_overdue) {
            self.fail_change("it timed out. Check that the other node is reachable and not lagging, and try again");
        }
    }

    /// When [`Replication::end_overdue_change`] is due.
    pub(super) fn change_deadline(&self) -> Option<Instant> {
        self.change()?.until
    }

    /// A shard holds its clients' writes, and those that it had taken have run.
    pub(crate) fn count_held(&mut self, env: &Env) {
        if let Some(change) = self.change_mut()
            && let Step::Holding { left, next, to } = &mut change.step
        {
            *left -= 1;
            if *left == 0 {
                let (next, fence) = (next.clone(), Fence::Migration(to.clone()));
                change.step = Step::Fencing {
                    left: env.shards(),
                    next,
                };
                self.tell_shards(ShardMessage::Fence(fence));
            }
        }
    }

    /// A shard has taken a step.
    pub(super) fn count_step(&mut self, cx: &mut Context<'_>, message: &NodeMessage) {
        let shards = cx.env.shards();
        let Some(change) = self.change_mut() else {
            return;
        };
        match (&mut change.step, message) {
            (Step::Fencing { left, next }, NodeMessage::Quiesced) => {
                *left -= 1;
                if *left > 0 {
                    return;
                }
                let next = next.clone();
                match (next, &change.wish) {
                    (Next::Follow(upstream, _), RoleWish::FailOver { port, .. }) => {
                        let (left, port) = (shards, *port);
                        change.step = Step::HandingOver { left, upstream };
                        self.tell_shards(ShardMessage::HandOver(port));
                    }
                    (next, _) => self.go_on_stopped(cx, next, false),
                }
            }
            (Step::HandingOver { left, upstream }, NodeMessage::HandedOver) => {
                *left -= 1;
                if *left == 0 {
                    let upstream = upstream.clone();
                    change.step = Step::Promoting(upstream);
                    // From here on the target may lead at any moment: its answer decides.
                    if let RoleWish::FailOver { host, port, .. } = &change.wish {
                        let address = address(host, *port);
                        self.ask_node(cx.env, &address, &["REPLICAOF", "NO", "ONE"]);
                    }
                }
            }
            (Step::Stopping { left, next }, NodeMessage::Stopped) => {
                *left -= 1;
                if *left == 0 {
                    let next = next.clone();
                    self.go_on_stopped(cx, next, true);
                }
            }
            (Step::Beginning { left }, NodeMessage::Begun) => {
                *left -= 1;
                if *left == 0 {
                    tracing::info!("The role change is complete");
                    self.end_change(Ok(()));
                }
            }
            _ => {}
        }
    }

    /// The shards have stopped, to follow if the node `followed`, or else to write.
    fn go_on_stopped(&mut self, cx: &mut Context<'_>, next: Next, followed: bool) {
        match next {
            Next::Lead(Epoch(0)) if !self.is_replica() => self.cut_group_over(cx.env),
            Next::Lead(epoch) => self.lead_if_sound(cx, epoch),
            Next::Follow(upstream, floor) if followed => {
                self.follow_another(cx.env, upstream, floor);
            }
            Next::Follow(upstream, floor) => self.begin_following(cx.env, upstream, floor),
            Next::FollowRedis(_) if let Some(why) = self.refusal_to_follow(cx) => {
                self.fail_change(why);
            }
            Next::FollowRedis(upstream) => self.begin_following_redis(cx.env, upstream, followed),
            Next::Rest => self.end_change(Ok(())),
            Next::GiveTo(member) => self.give_to(cx.env, member),
        }
    }

    /// Writes have stopped: the election does the rest.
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

    /// The shards take no more from the primary: what they have is what the next one is asked to continue from, if it is a state
    /// that a primary had.
    fn follow_another(&mut self, env: &Env, upstream: Upstream, floor: Epoch) {
        let shards = env.shards();
        let Some(node) = self.node.as_deref_mut() else {
            return;
        };
        let anew = !node.is_sound_once_stopped();
        node.restart(shards, anew);
        if let Some(change) = &mut node.change {
            change.step = Step::Beginning { left: shards };
        }
        self.tell_shards(ShardMessage::Follow {
            upstream,
            anew,
            floor,
        });
    }

    fn begin_following(&mut self, env: &Env, upstream: Upstream, floor: Epoch) {
        let left = env.shards();
        if let Some(change) = self.change_mut() {
            change.step = Step::Beginning { left };
            change.until = None;
        }
        let anew = false;
        self.tell_shards(ShardMessage::Follow {
            upstream,
            anew,
            floor,
        });
    }

    /// Tells the shards to take no more from the primary, once nothing is being let go.
    pub(super) fn stop_following_if_still(&mut self, env: &Env) {
        let shards = env.shards();
        let Some(node) = self.node.as_deref_mut() else {
            return;
        };
        let is_still = node.releasing.is_none();
        if let Some(change) = &mut node.change
            && let Step::Stopping { left, .. } = &mut change.step
            && *left == 0
            && is_still
        {
            *left = shards;
            self.tell_shards(ShardMessage::StopFollowing);
        }
    }

    /// Whether nothing more is to be let go: the shards are about to stop.
    pub(super) fn is_stopping(&self) -> bool {
        let change = self.change();
        change.is_some_and(|change| matches!(change.step, Step::Stopping { .. }))
    }

    fn lead_if_sound(&mut self, cx: &mut Context<'_>, epoch: Epoch) {
        let shards = cx.env.shards();

        let has_fetched_all = cx.catch_up.has_fetched_all;
        let Some(node) = self.node.as_deref_mut() else {
            return;
        };
        if !node.is_sound_once_stopped() && epoch == Epoch(0) {
            self.tell_shards(ShardMessage::Resume);
            return self.fail_change(INCOMPLETE);
        }
        if !node.is_sound_once_stopped() && !has_fetched_all {
            // A voter that had been given up on has sent something after all.
            self.tell_election(Notice::CannotLead(epoch));
            return self.end_change(Ok(()));
        }
        node.restart(shards, false);
        node.leads_when_shown = Some(epoch);
        if let Some(change) = &mut node.change {
            change.step = Step::Beginning { left: shards };
        }
        self.lead_if_shown(cx);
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
