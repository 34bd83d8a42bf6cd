//! Refuses a cut-over while the Redis may have writes that have not arrived, unless that Redis is gone or the operator forces it.

use super::Load;
use crate::base::Env;
use crate::replication::{Replication, RoleRequest};

const OVERRIDE: &str =
    "To cut over without its latest writes, stop the Redis first, or send REPLICAOF NO ONE FORCE";

impl Replication {
    /// Why the keys may be older than those of the Redis, and what mends that.
    fn lag_behind_redis(&self) -> Option<&'static str> {
        let (redis, psync) = (self.redis.as_ref()?, self.psync()?);
        // Before the first sync, a cut-over only cancels the move. A Redis that has lost the data is there to be replaced.
        let has_copy = psync.applied_bytes().is_some()
            || self.provenance.origin().is_some() && psync.is_identified();
        if psync.is_halted() {
            Some(
                "the link to the Redis has stopped. Remove the cause in master_link_error, and repeat REPLICAOF host port",
            )
        } else if redis.load == Load::Inherited {
            Some(
                "this member has not synced with the Redis since it became primary. Wait until master_link_status is up",
            )
        } else if psync.has_failed() && has_copy && !psync.keeps_copy() {
            Some(
                "the link to the Redis is down, as master_link_error explains. Wait until master_link_status is up",
            )
        } else {
            None
        }
    }

    /// The address of the Redis, if a cut-over must first find that it is gone.
    pub(in crate::replication) fn unsynced_redis(&self) -> Option<String> {
        self.lag_behind_redis()?;
        Some(self.redis_upstream()?.to_string())
    }

    /// Continues a cut-over once it is known whether the Redis still runs.
    pub(in crate::replication) fn cut_over_unless_reachable(
        &mut self,
        env: &Env,
        is_reachable: bool,
    ) {
        if self.lacks_redis_snapshot() {
            return self.fail_change(crate::replication::change::INCOMPLETE);
        }
        if let Some(lag) = self.lag_behind_redis() {
            if is_reachable {
                return self.fail_change(&format!("{lag}. {OVERRIDE}"));
            }
            tracing::warn!(
                "The Redis does not answer, and this server is not in sync with it: keys may be missing or differ"
            );
            if let Some(change) = &mut self.node.change {
                change.role_request = RoleRequest::Lead { is_forced: true };
            }
        }
        self.stop_to_lead(env);
    }

    /// Checks a cut-over once all that the link had received is applied, which may have halted it.
    pub(in crate::replication) fn check_cut_over(&self) -> Result<(), String> {
        let request = self.change().map(|change| &change.role_request);
        let is_forced = request == Some(&RoleRequest::Lead { is_forced: true });
        match self.lag_behind_redis().filter(|_| self.has_halted_link()) {
            Some(lag) if !is_forced => Err(format!("{lag}. {OVERRIDE}")),
            Some(_) | None => self.check_documents(is_forced),
        }
    }
}
