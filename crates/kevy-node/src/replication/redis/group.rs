//! An elected primary's link to a Redis. After a failover, the next primary resumes it with a full sync.

use super::Load;
use crate::base::Env;
use crate::replication::cut_over::{group_branch, is_linked};
use crate::replication::events::Event;
use crate::replication::{Context, Replication, Upstream};
use kevy_proto::replication::Epoch;

impl Replication {
    /// Sets the Redis servers that the group may be following. Called before this member becomes primary.
    pub(crate) fn set_known_redis_addresses(&self, addresses: Vec<Upstream>) {
        *self.shared.redis.known.lock() = addresses;
    }

    /// The Redis that the group followed when its last entry was written.
    pub(in crate::replication) fn link_to_resume(&self) -> Option<Upstream> {
        let last = self
            .history()
            .branch_of_entry(self.last_offset())
            .filter(|branch| is_linked(branch.id))?
            .id;
        let known = self.shared.redis.known.lock();
        let found = known
            .iter()
            .find(|upstream| group_branch(Some(upstream), last.0 as u64) == last);
        if let Some(upstream) = found {
            tracing::info!("Following the Redis or Valkey at {upstream}, as the last primary did");
        } else {
            tracing::error!(
                "The group followed a Redis, and no member has its address. Unless it was cut over, send FLUSHALL, FUNCTION FLUSH and REPLICAOF to this primary"
            );
        }
        found.cloned()
    }

    /// Takes over the previous primary's link to the Redis at `upstream`.
    pub(in crate::replication) fn inherit_link(&mut self, env: &mut Env, upstream: Upstream) {
        self.enter_redis(env, upstream, true);
        if let Some(redis) = &mut self.redis {
            redis.load = Load::Inherited;
        }
    }

    /// The address of the Redis, if this primary has taken over the link to it and has not begun to load its snapshot.
    pub(in crate::replication) fn unsynced_redis(&self) -> Option<String> {
        let redis = self.redis.as_ref()?;
        (redis.load == Load::Inherited).then(|| redis.upstream.to_string())
    }

    /// Continues a cut-over that came before this primary's full sync. The keys may be incomplete, so only a Redis that has failed may
    /// be replaced.
    pub(in crate::replication) fn cut_over_unless_reachable(&mut self, is_reachable: bool) {
        if is_reachable || self.lacks_redis_snapshot() {
            return self.fail_change(
                "this member has not synced with the Redis since it became primary. Wait until master_link_status is up. To cut over without that, stop the Redis first",
            );
        }
        tracing::warn!(
            "The Redis does not answer, and this primary has not synced with it: keys may be missing or differ"
        );
        self.stop_to_lead();
    }

    /// Records in the replication history that the group has started or stopped following a Redis. The members then reconnect and resume.
    pub(super) fn log_link(&mut self, cx: &mut Context<'_>) {
        let branch = group_branch(self.redis_upstream(), cx.env.rng().next_u64());
        self.stream_appended(cx.log);
        self.hold_for_replicas(cx.env);
        self.source.lead(
            branch,
            self.history().tip().map_or(Epoch(0), |tip| tip.epoch),
        );
        self.log_position(cx.env, cx.log);
        self.events.push(Event::Promoted);
    }
}
