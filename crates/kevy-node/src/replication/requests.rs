//! Role changes that clients ask for: `REPLICAOF host port`, `REPLICAOF NO ONE`, `FAILOVER`.

use super::Replication;
use super::change::{Change, INCOMPLETE, Next, Step, address};
use super::messages::ShardMessage;
use super::target::address_of;
use crate::base::{Caller, Env};
use crate::group::{FailoverState, NOT_PRIMARY};
use kevy_proto::replication::Epoch;
use kevy_proto::resp::ErrorReply;
use kevy_replicate::ReplicaStatus;
use kevy_replicate::psync::IDENTIFY;
use std::cmp::Reverse;
use std::time::Duration;

/// How long the server named in `REPLICAOF` or `FAILOVER` may take to answer the query that identifies it.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a group's cut-over may take. The manual's script waits for 5 s, and a cut-over must not complete after it has given up.
const CUT_OVER_TIMEOUT: Duration = Duration::from_millis(3500);

/// A requested role change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoleRequest {
    /// Become a replica of this server (`REPLICAOF host port`).
    Follow {
        /// The primary's host name or address.
        host: String,
        /// The primary's client port.
        port: u16,
    },
    /// Become a primary (`REPLICAOF NO ONE`).
    Lead {
        /// Whether to do so even if a Redis that still runs has later writes.
        is_forced: bool,
    },
    /// Swap roles with a replica, once it has all entries (`FAILOVER`).
    FailOver {
        /// The replica's name or address.
        host: String,
        /// The replica's client port.
        port: u16,
        /// The timeout of the whole failover.
        timeout: Duration,
    },
    /// Abort a running failover (`FAILOVER ABORT`).
    Abort,
    /// A change that the election or primary discovery has decided on. Clients cannot request it.
    Decided,
}

impl Replication {
    /// Handles `REPLICAOF` or `FAILOVER` on a node without elections. An elected primary uses it only to start or stop following a Redis.
    pub(crate) fn request_role(
        &mut self,
        env: &mut Env,
        caller: Caller,
        role_request: &RoleRequest,
    ) {
        if *role_request == RoleRequest::Abort {
            return self.abort_failover(caller);
        }
        let now = env.now().monotonic;
        let is_replica = self.is_replica();
        // `REPLICAOF NO ONE` is refused below while a snapshot from a Redis is only partly loaded.
        let (is_incomplete, follows_redis) = (self.lacks_redis_snapshot(), self.follows_redis());
        let is_followed = matches!(role_request, RoleRequest::Follow { host, port } if self.follows_redis_at(host, *port));
        if self.node.change.is_some() {
            return self.refuse_change(caller, "ERR another role change is in progress");
        }
        let until = match role_request {
            RoleRequest::FailOver { timeout, .. } => Some(now + *timeout),
            RoleRequest::Follow { .. } | RoleRequest::Lead { .. } => Some(now + ASK_TIMEOUT),
            RoleRequest::Abort | RoleRequest::Decided => None,
        };
        let change = |step| Change {
            role_request: role_request.clone(),
            caller: Some(caller),
            step,
            until,
        };
        match role_request {
            RoleRequest::Lead { .. } if !is_replica && !follows_redis => self.reply(caller, Ok(())),
            RoleRequest::Follow { .. } if is_followed => self.reply(caller, Ok(())),
            RoleRequest::Lead { .. } if is_incomplete && env.elects() => self.refuse_change(
                caller,
                "ERR the data is not complete: wait until master_link_status is up. If the Redis is lost, start a new group from a `kevy restore` to before this sync",
            ),
            RoleRequest::Lead { .. } if is_incomplete => {
                let error = ErrorReply::Other(format!("ERR {INCOMPLETE}").into());
                self.reply(caller, Err(error));
            }
            RoleRequest::Lead { is_forced } => {
                self.node.change = Some(change(Step::Asking));
                match self.unsynced_redis().filter(|_| !is_forced) {
                    Some(address) => self.ask_node(env, &address, &["PING"]),
                    None => self.stop_to_lead(env),
                }
            }
            RoleRequest::FailOver { .. } if is_replica => {
                self.refuse_change(caller, NOT_PRIMARY);
            }
            RoleRequest::Follow { host, port } | RoleRequest::FailOver { host, port, .. } => {
                self.node.change = Some(change(Step::Asking));
                let address = address(host, *port);
                self.ask_node(env, &address, &IDENTIFY);
            }
            RoleRequest::Abort | RoleRequest::Decided => {}
        }
    }

    /// Continues `REPLICAOF NO ONE` by stopping the link. Only a group's cut-over depends on other servers, and can time out.
    pub(super) fn stop_to_lead(&mut self, env: &Env) {
        let until = env.elects().then(|| env.now().monotonic + CUT_OVER_TIMEOUT);
        self.forget_asked_node();
        if let Some(change) = &mut self.node.change {
            (change.step, change.until) = (Step::Stopping(Next::Lead(Epoch(0))), until);
        }
        self.take_next(ShardMessage::StopFollowing);
    }

    /// The replicas that are connected.
    pub(crate) fn connected_replicas(&self, env: &Env) -> impl Iterator<Item = ReplicaStatus> {
        let all = self.source.replicas(env.now().monotonic);
        all.filter(|replica| !replica.peer.is_empty())
    }

    /// The address of the most advanced replica. Embedded replicas have no port, and cannot lead.
    pub(crate) fn furthest_replica(&self, env: &Env) -> Option<(String, u16)> {
        let servers = self
            .connected_replicas(env)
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
    pub(crate) fn has_replica_at(&self, env: &Env, host: &str, port: u16) -> bool {
        let wanted = (host.to_owned(), port);
        self.connected_replicas(env)
            .any(|replica| address_of(&replica) == wanted)
    }

    /// Asks the target of a `FAILOVER` which member it is.
    pub(crate) fn ask_for_member_name(
        &mut self,
        env: &mut Env,
        caller: Caller,
        role_request: &RoleRequest,
    ) {
        let now = env.now().monotonic;
        if let RoleRequest::FailOver {
            host,
            port,
            timeout,
        } = role_request
        {
            self.node.change = Some(Change {
                role_request: role_request.clone(),
                caller: Some(caller),
                step: Step::Asking,
                until: Some(now + ASK_TIMEOUT.min(*timeout)),
            });
            self.ask_node(env, &address(host, *port), &["INFO", "replication"]);
        }
    }

    pub(crate) fn abort_failover(&mut self, caller: Caller) {
        // A failover can be aborted only before the target is asked to lead.
        if self.failover_state() == Some(FailoverState::WaitingForSync) {
            self.fail_change("the failover was aborted");
            self.reply(caller, Ok(()));
        } else {
            self.refuse_change(caller, "ERR No failover in progress.");
        }
    }
}
