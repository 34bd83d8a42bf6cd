//! An elected primary hands its role to another member.

use crate::replication::{RoleWish, ShardMessage};
use crate::shard::Shard;
use kevy_elect::HandoverRefused;
use kevy_proto::election::NodeId;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::resp::ErrorReply;
use std::time::Duration;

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
            } => (host, *port, *timeout),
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
        let is_busy = self.is_changing();
        let Some(elector) = self.elector_mut() else {
            return;
        };
        if is_busy || elector.doing.is_some() || elector.asker.is_some() {
            return self.refuse_change(asker, "ERR another change of role is under way");
        }
        let membership = &elector.election.config().membership;
        let mut members = membership.members().iter();
        let target = members.find(|member| member.host == *host && member.client_port == port);
        let Some(target) = target.filter(|target| target.id != membership.own().id) else {
            let text =
                "ERR FAILOVER target HOST and PORT is not another member of [cluster] peers.";
            return self.refuse_change(asker, text);
        };
        let (id, address) = (target.id, format!("{host}:{port}"));
        self.begin_to_give(asker, id, address, timeout);
    }

    /// Writes have stopped, and how far all shards are is known.
    pub(crate) fn hand_over_to(
        &mut self,
        asker: (ShardId, TransactionId),
        member: NodeId,
        timeout: Duration,
    ) {
        let now = self.clock();
        let Some(elector) = self.elector_mut() else {
            return;
        };
        match elector.election.hand_over(&member, timeout, now) {
            Ok(()) => elector.asker = Some(asker),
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
                self.end_change_of(asker, Err(ErrorReply::Other(text.into())));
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
            self.refuse_change(asker, "ERR No failover in progress.");
        }
    }

    /// A handover is over. If this node is primary still, it writes again.
    pub(super) fn end_handover(&mut self, done: bool) {
        let Some(elector) = self.elector_mut() else {
            return;
        };
        let is_primary = matches!(elector.election.role(), kevy_elect::Role::Primary(_));
        let asker = elector.asker.take();
        if is_primary {
            self.tell_shards(&ShardMessage::Unfence);
        }
        if let Some(asker) = asker {
            let result = if done {
                Ok(())
            } else {
                Err(ErrorReply::text(
                    "ERR the failover was given up: the target does not lead",
                ))
            };
            self.end_change_of(asker, result);
        }
    }
}
