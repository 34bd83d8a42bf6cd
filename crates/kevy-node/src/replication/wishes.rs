//! What clients wish a node to become: `REPLICAOF host port`, `REPLICAOF NO ONE`, `FAILOVER`.

use super::change::{Change, Next, Step, address};
use crate::commands::replication::address_of;
use crate::message::Message;
use crate::query::Answer;
use crate::shard::Shard;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::replication::Epoch;
use kevy_proto::resp::ErrorReply;
use kevy_replicate::ReplicaStatus;
use std::cmp::Reverse;
use std::time::Duration;

/// How long another node may take to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// What a node is to become.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleWish {
    /// A replica of the node whose clients connect there.
    Follow {
        /// Its name or address.
        host: String,
        /// The port of its clients.
        port: u16,
    },
    /// A primary.
    Lead,
    /// A replica of one of its replicas, which becomes a primary with everything that is here.
    FailOver {
        /// The replica's name or address.
        host: String,
        /// The port of its clients.
        port: u16,
        /// How long all of it may take.
        timeout: Duration,
    },
    /// Give a `FailOver` under way up.
    Abort,
    /// What the election has decided, step by step. Nobody else can wish for it.
    Decided,
}

impl Shard {
    /// A session wants the node to become something.
    pub(crate) fn wish_for_role(&mut self, from: ShardId, id: TransactionId, wish: &RoleWish) {
        if self.id != ShardId(0) {
            // Shard 0 decides; the others only answer that they were asked.
            return self.send(from, Message::Told(id, Box::new(Answer::Done)));
        }
        if self.durability.is_none() {
            return self.refuse_change(
                (from, id),
                "ERR replication needs the log ([persistence] aof = true)",
            );
        }
        if self.has_scopes() {
            return self.refuse_change(
                (from, id),
                "ERR a member with [cluster] scopes cannot be a replica: use MOVE-SCOPE",
            );
        }
        if self.elects() {
            return self.wish_of_the_election((from, id), wish);
        }
        self.ensure_replication();
        if *wish == RoleWish::Abort {
            return self.abort_failover((from, id));
        }
        let now = self.now.monotonic;
        let is_replica = self.is_replica();
        let Some(node) = self.node_mut() else {
            return;
        };
        if node.change.is_some() {
            return self.refuse_change((from, id), "ERR another change of role is under way");
        }
        let until = match wish {
            RoleWish::FailOver { timeout, .. } => Some(now + *timeout),
            RoleWish::Follow { .. } => Some(now + ASK_TIMEOUT),
            RoleWish::Lead | RoleWish::Abort | RoleWish::Decided => None,
        };
        let change = |step| Change {
            wish: wish.clone(),
            asker: Some((from, id)),
            step,
            until,
        };
        match wish {
            RoleWish::Lead if !is_replica => self.end_change_of((from, id), Ok(())),
            RoleWish::Lead => {
                node.change = Some(change(Step::Stopping {
                    left: 0,
                    next: Next::Lead(Epoch(0)),
                }));
                self.stop_following_if_still();
            }
            RoleWish::FailOver { .. } if is_replica => {
                self.refuse_change(
                    (from, id),
                    "ERR FAILOVER is not valid when server is a replica.",
                );
            }
            RoleWish::Follow { host, port } | RoleWish::FailOver { host, port, .. } => {
                node.change = Some(change(Step::Asking));
                let address = address(host, *port);
                self.ask_node(&address, &["INFO", "replication"]);
            }
            RoleWish::Abort | RoleWish::Decided => {}
        }
    }

    /// `FAILOVER` without a target.
    pub(crate) fn fail_over_to_any(&mut self, asker: (ShardId, TransactionId), timeout: Duration) {
        if self.is_replica() {
            return self
                .refuse_change(asker, "ERR FAILOVER is not valid when server is a replica.");
        }
        let target = if self.elects() {
            self.best_member()
        } else {
            self.furthest_replica()
        };
        let Some((host, port)) = target else {
            return self.refuse_change(asker, "ERR FAILOVER requires connected replicas.");
        };
        let wish = RoleWish::FailOver {
            host,
            port,
            timeout,
        };
        self.wish_for_role(asker.0, asker.1, &wish);
    }

    /// The replicas that are connected to this shard.
    pub(crate) fn connected_replicas(&self) -> impl Iterator<Item = ReplicaStatus> {
        let all = self
            .replication
            .iter()
            .flat_map(|r| r.source.replicas(self.now.monotonic));
        all.filter(|replica| !replica.peer.is_empty())
    }

    /// Embedded replicas have no port, and cannot lead.
    fn furthest_replica(&self) -> Option<(String, u16)> {
        let servers = self
            .connected_replicas()
            .filter(|replica| replica.port.is_some());
        let best = servers.max_by_key(|replica| {
            (
                replica.state == "online",
                replica.offset,
                replica.lag.map(Reverse),
            )
        });
        best.as_ref().map(address_of)
    }

    /// Whether `ROLE` lists this address.
    pub(crate) fn has_replica_at(&self, host: &str, port: u16) -> bool {
        let wanted = (host.to_owned(), port);
        self.connected_replicas()
            .any(|replica| address_of(&replica) == wanted)
    }

    /// Asks the target of a `FAILOVER` which member it is.
    pub(crate) fn ask_for_member_name(&mut self, asker: (ShardId, TransactionId), wish: &RoleWish) {
        let now = self.now.monotonic;
        if let (
            RoleWish::FailOver {
                host,
                port,
                timeout,
            },
            Some(node),
        ) = (wish, self.node_mut())
        {
            node.change = Some(Change {
                wish: wish.clone(),
                asker: Some(asker),
                step: Step::Asking,
                until: Some(now + ASK_TIMEOUT.min(*timeout)),
            });
            self.ask_node(&address(host, *port), &["INFO", "replication"]);
        }
    }

    pub(crate) fn refuse_change(&mut self, asker: (ShardId, TransactionId), text: &'static str) {
        self.end_change_of(asker, Err(ErrorReply::text(text)));
    }

    pub(crate) fn end_change_of(
        &mut self,
        asker: (ShardId, TransactionId),
        result: Result<(), ErrorReply>,
    ) {
        let answer = match result {
            Ok(()) => Answer::Done,
            Err(error) => Answer::Failed(error),
        };
        self.send(asker.0, Message::Told(asker.1, Box::new(answer)));
    }

    pub(crate) fn abort_failover(&mut self, asker: (ShardId, TransactionId)) {
        let change = self.node_mut().and_then(|node| node.change.as_ref());
        match change {
            // Once the target was asked to lead there is no way back but its refusal.
            Some(Change {
                wish: RoleWish::FailOver { .. },
                step: Step::Asking | Step::Fencing { .. } | Step::HandingOver { .. },
                ..
            }) => {
                self.fail_change("the failover was aborted");
                self.end_change_of(asker, Ok(()));
            }
            Some(_) | None => self.refuse_change(asker, "ERR No failover in progress."),
        }
    }
}
