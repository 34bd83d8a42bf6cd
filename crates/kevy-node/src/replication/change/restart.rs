//! Decides the role of a promoted server that restarts with its former primary in the configuration.
//!
//! That configuration may be outdated, and following it would discard the writes since the promotion. But a start script under Sentinel
//! also writes it anew when the former primary has taken the role back. Only that server can tell the two cases apart.

use super::{Change, Step, address};
use crate::base::Env;
use crate::replication::Replication;
use crate::replication::asking::field;
use crate::replication::requests::RoleRequest;
use crate::replication::upstream::Upstream;
use kevy_proto::replication::HistoryId;
use kevy_replicate::psync::IDENTIFY;
use std::time::Duration;

/// How long writes wait for a configured primary that does not answer.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const UNANSWERED: &str = "does not answer";

/// Tells the operator that the configured primary is not followed. `why` says what is known of it.
pub(in crate::replication) fn warn_of_promotion(configured: &str, why: &str) {
    tracing::warn!(
        "Starting as a primary: this server was promoted, and the configured primary {configured} {why}. Following it could discard the later writes. Remove it from the configuration, or send REPLICAOF to follow it all the same"
    );
}

impl Replication {
    /// Asks the server with the client address `configured` whether it has taken over from `branch`, the last one that this server wrote.
    pub(in crate::replication) fn ask_for_successor(
        &mut self,
        env: &mut Env,
        configured: Upstream,
        branch: HistoryId,
    ) {
        self.ask_node(env, &configured.to_string(), &IDENTIFY);
        self.hold_for_handover();
        self.node.change = Some(Change {
            role_request: RoleRequest::Follow {
                host: configured.host,
                port: configured.port_base,
            },
            caller: None,
            step: Step::Checking(branch),
            until: Some(env.now().monotonic + CHECK_TIMEOUT),
        });
    }

    /// Goes on as after `REPLICAOF`, if `info` is that of a primary whose previous branch is `branch`.
    pub(super) fn follow_if_succeeded(
        &mut self,
        env: &Env,
        role_request: &RoleRequest,
        branch: HistoryId,
        info: &[u8],
    ) {
        let has_succeeded =
            field(info, "master_replid2").is_some_and(|id| id.starts_with(&branch.to_string()));
        match field(info, "role") {
            Some("master") if has_succeeded => {}
            Some("master") => {
                let why = "is a primary too, but has not taken over from this server";
                return self.stay_promoted(why);
            }
            Some(_) => return self.stay_promoted("is a replica now"),
            None => return self.stay_promoted(UNANSWERED),
        }
        tracing::warn!(
            "Following the configured primary, which has taken over from this promoted server. Clients are disconnected"
        );
        self.hold_for_successor(env);
        self.note_successor();
        self.take_port_base(env, role_request, info);
    }

    pub(super) fn stay_promoted(&mut self, why: &str) {
        if let Some(RoleRequest::Follow { host, port }) = self.change().map(|it| &it.role_request) {
            warn_of_promotion(&address(host, *port), why);
        }
        self.hold = None;
        self.end_change(Ok(()));
    }
}
