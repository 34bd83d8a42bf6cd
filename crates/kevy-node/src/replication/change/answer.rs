//! Continues a role change (`REPLICAOF` or `FAILOVER`) once the server that it names has replied.

use super::{ELECTED, Fence, Next, Step, address};
use crate::base::Env;
use crate::replication::Replication;
use crate::replication::asking::field;
use crate::replication::events::{Event, Notice};
use crate::replication::requests::RoleRequest;
use crate::replication::upstream::Upstream;
use kevy_proto::replication::Epoch;
use kevy_replicate::psync::{Identity, identify};

impl Replication {
    /// Handles the reply of the server that a role change has queried.
    pub(in crate::replication) fn take_node_answer(
        &mut self,
        env: &Env,
        answer: Result<&[u8], &str>,
    ) {
        let elects = env.elects();
        let Some(change) = self.change() else {
            return;
        };
        match (change.step.clone(), change.role_request.clone(), answer) {
            (Step::Checking(branch), role_request, _) => {
                self.follow_if_succeeded(env, &role_request, branch, answer.unwrap_or_default());
            }
            (Step::Asking, RoleRequest::Lead { .. }, _) => {
                self.cut_over_unless_reachable(env, answer.is_ok());
            }
            (Step::Asking, RoleRequest::Follow { .. }, Err(why)) if elects => {
                self.fail_change(&format!("no Redis answers there ({why}), and {ELECTED}"));
            }
            (Step::Asking | Step::Promoting(_), _, Err(why)) => {
                let why = format!("the other node cannot be reached: {why}");
                self.fail_change(&why);
            }
            (
                Step::Asking,
                RoleRequest::FailOver {
                    host,
                    port,
                    timeout,
                },
                Ok(text),
            ) if elects => {
                self.forget_asked_node();
                let change = self.take_change();
                if let Some(caller) = change.and_then(|change| change.caller) {
                    let name = field(text, "election_node_id").map(str::to_owned);
                    let address = address(&host, port);
                    self.tell_election(Notice::TargetNamed(caller, name, address, timeout));
                }
            }
            (Step::Asking, role_request, Ok(text)) => self.take_port_base(env, &role_request, text),
            (Step::Promoting(upstream), _, Ok(text)) => {
                if text.starts_with(b"+OK") {
                    self.begin_following(upstream, Epoch(0), false);
                } else {
                    let text = String::from_utf8_lossy(text);
                    let why = format!("the target did not become primary: {}", text.trim_end());
                    self.fail_change(&why);
                }
            }
            (
                Step::Holding { .. }
                | Step::Fencing { .. }
                | Step::HandingOver { .. }
                | Step::Stopping { .. }
                | Step::AwaitingMajority
                | Step::Beginning,
                ..,
            ) => {}
        }
    }

    pub(super) fn take_port_base(&mut self, env: &Env, role_request: &RoleRequest, text: &[u8]) {
        let (RoleRequest::Follow { host, port } | RoleRequest::FailOver { host, port, .. }) =
            role_request
        else {
            return;
        };
        let upstream = |port_base| Upstream {
            host: host.clone(),
            port_base,
        };
        let is_target = matches!(role_request, RoleRequest::FailOver { .. });
        let next = match identify(text) {
            Identity::Kevy(_) | Identity::StandaloneKevy if env.elects() => {
                return self.fail_change(&format!("{host}:{port} is a kevy, and {ELECTED}"));
            }
            Identity::Kevy(port_base) => {
                Next::Follow(self.upstream_of(upstream(*port), port_base), Epoch(0))
            }
            Identity::Redis if !is_target => Next::FollowRedis(upstream(*port)),
            Identity::Unknown if let Some(error) = text.strip_prefix(b"-") => {
                let error = String::from_utf8_lossy(error.trim_ascii_end());
                return self.fail_change(&format!("{host}:{port} answers {error}"));
            }
            Identity::Redis | Identity::StandaloneKevy | Identity::Unknown => {
                let why = format!(
                    "{host}:{port} accepts no replicas. Give the client port of a kevy server that has its log on (CONFIG SET appendonly yes)"
                );
                return self.fail_change(&why);
            }
        };
        if is_target && field(text, "role") != Some("slave") {
            return self.fail_change(&format!("{host}:{port} is not a replica"));
        }
        self.forget_group(env);
        if !is_target {
            (self.must_reach, self.links.error) = (Some(env.now().monotonic), None);
        }
        let step = if is_target {
            self.events.push(Event::HoldWrites);
            Step::Holding {
                left: env.shards(),
                next,
                to: address(host, *port),
            }
        } else {
            self.stop_for(next, Fence::Demotion)
        };
        if let Some(change) = self.change_mut() {
            change.step = step;
            change.until = change.until.filter(|_| is_target);
        }
    }
}
