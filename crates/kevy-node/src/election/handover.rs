//! An elected primary hands its role to another member.

use crate::replication::{RoleWish, ShardMessage};
use crate::shard::Shard;
use kevy_elect::{HandoverRefused, Member};
use kevy_proto::election::NodeId;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::time::Duration;

const NO_MEMBER: &str =
    "ERR FAILOVER target HOST and PORT is not another member of [cluster] peers.";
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

impl Shard {
    /// A client wants a role to change, and there is an election.
    pub(crate) fn wish_of_the_election(
        &mut self,
        asker: (ShardId, TransactionId),
        wish: &RoleWish,
    ) {
        let (host, port, timeout) = match wish {
            RoleWish::FailOver {
                host,
                port,
                timeout,
            } => (host.as_str(), *port, *timeout),
            RoleWish::Abort => return self.take_handover_back(asker),
            RoleWish::Follow { .. } | RoleWish::Lead | RoleWish::Decided => {
                return self.refuse_change(
                    asker,
                    "ERR the members of [cluster] peers elect their primary: use FAILOVER",
                );
            }
        };
        if self.is_replica() {
            let text = "ERR FAILOVER is not valid when server is a replica.";
            return self.refuse_change(asker, text);
        }
        if self.is_changing_role() {
            return self.refuse_change(asker, "ERR another change of role is under way");
        }
        let bare = |host| str::trim_matches(host, ['[', ']']);
        let listed = self
            .other_members()
            .find(|member| bare(&member.host) == bare(host) && member.client_port == port);
        match listed.map(|member| member.id) {
            Some(id) => self.begin_to_give(Some(asker), id, format!("{host}:{port}"), timeout),
            // `ROLE` prints addresses that `peers` need not have.
            None if self.has_replica_at(host, port) => self.ask_for_member_name(asker, wish),
            None => self.refuse_change(asker, NO_MEMBER),
        }
    }

    /// The replica at `address`, the target of a `FAILOVER`, has told its name among the members.
    pub(crate) fn fail_over_to_named(
        &mut self,
        asker: (ShardId, TransactionId),
        name: Option<&str>,
        address: String,
        timeout: Duration,
    ) {
        let id = self
            .other_members()
            .map(|member| member.id)
            .find(|id| Some(id.as_str()) == name);
        match id {
            Some(id) => self.begin_to_give(Some(asker), id, address, timeout),
            None => self.refuse_change(asker, NO_MEMBER),
        }
    }

    fn other_members(&self) -> impl Iterator<Item = &Member> {
        self.elector().into_iter().flat_map(|elector| {
            let membership = &elector.election.config().membership;
            membership
                .members()
                .iter()
                .filter(|member| member.id != membership.own().id)
        })
    }

    fn is_reachable(&self, id: &NodeId) -> bool {
        let (Some(elector), Some(links)) = (self.elector(), &self.member_links) else {
            return false;
        };
        let index = elector.election.config().membership.index_of(id);
        !elector.election.is_down(id) && index.is_some_and(|index| links.is_open(index))
    }

    fn is_changing_role(&self) -> bool {
        self.is_changing()
            || self
                .elector()
                .is_some_and(|elector| elector.doing.is_some() || elector.is_handing_over)
    }

    fn client_address(&self, id: NodeId) -> Option<(String, u16)> {
        let member = self.other_members().find(|member| member.id == id)?;
        Some((member.host.clone(), member.client_port))
    }

    /// The address in `peers` of the best target for a `FAILOVER`.
    pub(crate) fn best_member(&self) -> Option<(String, u16)> {
        let election = &self.elector()?.election;
        self.client_address(election.best_follower(|id| self.is_reachable(id))?)
    }

    /// Whether another member leads, or could be elected with this one's vote.
    pub(crate) fn succession(&self) -> Succession {
        let Some(election) = self.elector().map(|elector| &elector.election) else {
            return Succession::Impossible;
        };
        let reachable = self
            .other_members()
            .filter(|member| self.is_reachable(&member.id))
            .count();
        if !election.role().leads() && election.primary().is_some() {
            Succession::Complete
        } else if reachable > 0 && reachable + 1 >= election.config().membership.quorum() {
            Succession::Possible
        } else {
            Succession::Impossible
        }
    }

    /// For a shutdown that began at `since`: hands over to a follower that is alive and has everything, if there is one.
    pub(crate) fn seek_successor(&mut self, since: Instant) {
        let now = self.clock();
        let Some(elector) = self
            .elector_mut()
            .filter(|elector| elector.election.may_acknowledge(now))
        else {
            return;
        };
        elector.election.probe_followers(since, now);
        let ready: Vec<NodeId> = elector.election.caught_up_followers(since).collect();
        if !self.is_changing_role()
            && !self.is_replica()
            && let Some(id) = ready.into_iter().find(|id| self.is_reachable(id))
            && let Some((host, port)) = self.client_address(id)
        {
            tracing::info!("Handing the primary role to {id} before the shutdown");
            self.begin_to_give(None, id, format!("{host}:{port}"), SUCCESSOR_TIMEOUT);
        }
    }

    /// Writes have stopped, and how far all shards are is known.
    pub(crate) fn hand_over_to(
        &mut self,
        asker: Option<(ShardId, TransactionId)>,
        member: NodeId,
        timeout: Duration,
    ) {
        let now = self.clock();
        let Some(elector) = self.elector_mut() else {
            return;
        };
        match elector.election.hand_over(&member, timeout, now) {
            Ok(()) => (elector.asker, elector.is_handing_over) = (asker, true),
            Err(refused) => {
                let why = match refused {
                    HandoverRefused::NotPrimary => "this node is not primary",
                    HandoverRefused::Target => "the target is not another member",
                    HandoverRefused::Down => "the target is down",
                    HandoverRefused::Busy => "there is a failover in progress",
                    HandoverRefused::Nothing => "there is none",
                };
                self.tell_shards(&ShardMessage::Unfence);
                let text = format!("ERR failover refused: {why}");
                if let Some(asker) = asker {
                    self.end_change_of(asker, Err(ErrorReply::Other(text.into())));
                }
            }
        }
    }

    fn take_handover_back(&mut self, asker: (ShardId, TransactionId)) {
        let aborted = self
            .elector_mut()
            .is_some_and(|elector| elector.election.abort_handover().is_ok());
        if aborted {
            self.end_change_of(asker, Ok(()));
        } else {
            self.abort_failover(asker);
        }
    }

    /// A handover is over. If this node is primary still, it writes again.
    pub(super) fn end_handover(&mut self, done: bool) {
        let Some(elector) = self.elector_mut() else {
            return;
        };
        let is_primary = matches!(elector.election.role(), kevy_elect::Role::Primary(_));
        elector.is_handing_over = false;
        let asker = elector.asker.take();
        if is_primary {
            self.tell_shards(&ShardMessage::Unfence);
        }
        if let Some(asker) = asker {
            let result = if done {
                Ok(())
            } else {
                Err(ErrorReply::text(
                    "ERR the failover failed: the target did not become primary",
                ))
            };
            self.end_change_of(asker, result);
        }
    }
}
