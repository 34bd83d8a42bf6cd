//! The reads and writes that a node refuses because of its role. A refused command has no effect.

use super::SharedStreams;
use crate::base::{Env, Lease};
use kevy_proto::resp::ErrorReply;
use std::time::Duration;

pub(super) const READONLY: ErrorReply =
    ErrorReply::text("READONLY You can't write against a read only replica.");
pub(crate) const NOREPLICAS: ErrorReply =
    ErrorReply::text("NOREPLICAS Not enough good replicas to write.");
const FENCED: ErrorReply = ErrorReply::text("NOREPLICAS primary lost quorum; writes fenced");
const MASTERDOWN: ErrorReply = ErrorReply::text(
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
);
pub(crate) const LOADING: ErrorReply =
    ErrorReply::text("LOADING Redis is loading the dataset in memory");

impl SharedStreams {
    /// The error for a read, or with `writes` for a write, if the node's role forbids it now.
    #[inline]
    pub(crate) fn refusal(&self, env: &Env, writes: bool, lease: Lease) -> Option<ErrorReply> {
        let role = self.role();
        if !role.streams() {
            None
        } else if writes && role.writes_nothing() {
            Some(READONLY)
        } else if writes && !lease.covers(env.now().monotonic) {
            Some(FENCED)
        } else if writes {
            let wanted = env.min_replicas();
            // If key prefixes have their own writers (scopes), `min_replicas_to_write` is checked for each key's scope instead.
            (wanted > 0 && !env.has_scopes() && self.good_replicas() < wanted).then_some(NOREPLICAS)
        } else if role.is_link_down() && !env.settings().replication.replica_serve_stale_data {
            Some(MASTERDOWN)
        } else if !role.is_replica() && !role.is_incomplete() {
            stale_primary_error(env, lease)
        } else if role.is_hidden() || role.is_incomplete() {
            Some(LOADING)
        } else {
            self.stale_replica_error(env)
        }
    }

    /// Refuses reads on a replica that lags by more than `replica_max_staleness_ms`.
    fn stale_replica_error(&self, env: &Env) -> Option<ErrorReply> {
        let most = env.settings().replication.replica_max_staleness_ms;
        if most == 0 {
            return None;
        }
        let staleness = self.staleness(env.now().monotonic);
        if staleness.is_some_and(|staleness| staleness <= Duration::from_millis(most)) {
            return None;
        }
        let text = match staleness {
            Some(staleness) => format!(
                "STALE replica is stale; it was last known to have everything {} ms ago, replica_max_staleness_ms is {most}",
                staleness.as_millis()
            ),
            None => "STALE replica is stale; it has not caught up with its primary yet".into(),
        };
        Some(ErrorReply::Other(text.into()))
    }
}

/// Refuses reads on a primary whose lease ended more than `replica_max_staleness_ms` ago, since another primary may have been elected.
fn stale_primary_error(env: &Env, lease: Lease) -> Option<ErrorReply> {
    let most = env.settings().replication.replica_max_staleness_ms;
    let Lease::Until(end) = lease else {
        return None;
    };
    let without = env.now().monotonic.saturating_since(end);
    if most == 0 || without <= Duration::from_millis(most) {
        return None;
    }
    let text = format!(
        "STALE primary is stale; it lost its quorum {} ms ago, replica_max_staleness_ms is {most}",
        without.as_millis()
    );
    Some(ErrorReply::Other(text.into()))
}
