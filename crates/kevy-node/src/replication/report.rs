//! The replication status for `INFO replication`, `ROLE` and error replies.

use super::config::sink_config;
use super::redis::by_client_port;
use super::upstream::Upstream;
use super::{Replication, Role};
use crate::base::Env;
use kevy_proto::replication::HistoryId;
use kevy_proto::rng::Rng;
use kevy_replicate::{ReplicaStatus, Sink, SinkStatus};
use std::time::Duration;

/// The replication status on shard 0. The other shards report the default.
#[derive(Clone, Debug, Default)]
pub struct ReplicationReport {
    /// The node's role.
    pub standing: ReportedRole,
    /// The offset of the last entry that a primary has written, or that a replica has applied.
    pub offset: u64,
    /// The id of the history branch that the node writes or follows.
    pub branch: Option<HistoryId>,
    /// The previous branch, and the offset at which it ended.
    pub earlier_branch: Option<(HistoryId, u64)>,
    /// The node's replicas.
    pub replicas: Vec<ReplicaStatus>,
    /// The number of replicas within `min_replicas_max_lag_ms`.
    pub good_replicas: usize,
    /// Replies count a follower that may not have synced the write, because it runs an earlier release.
    pub counts_old_followers: bool,
    /// The first offset in the backlog, and the number of backlog bytes in memory.
    pub backlog: (u64, usize),
    /// Further fields of `INFO`: about the backlog, and about the election if there is one.
    pub election: Vec<(&'static str, String)>,
}

/// A node's role in replication.
#[derive(Clone, Debug, Default)]
pub enum ReportedRole {
    /// A standalone server, which accepts writes and has no stream.
    #[default]
    Alone,
    /// A primary, which accepts writes.
    Primary,
    /// The node follows a primary.
    Replica {
        /// The primary; `None` while none is elected.
        upstream: Option<Upstream>,
        /// The status of the connection to the primary.
        link: SinkStatus,
        /// The time since the replica was last known to be up to date.
        staleness: Option<Duration>,
        /// Whether reads are served.
        is_shown: bool,
    },
}

impl ReportedRole {
    /// A replica that has no link yet.
    fn unlinked(env: &Env, upstream: Option<Upstream>, is_shown: bool) -> Self {
        let now = env.now().monotonic;
        Self::Replica {
            upstream,
            link: Sink::new(sink_config(env), None, Rng::from_seed(0), now).status(now),
            staleness: None,
            is_shown,
        }
    }

    /// The primary's host and client port, or its replication port while the client port is unknown.
    pub(crate) fn primary(&self) -> Option<(String, u16)> {
        match self {
            Self::Alone | Self::Primary => None,
            Self::Replica { upstream, link, .. } => {
                let upstream = upstream.as_ref()?;
                let port = link.primary_port.unwrap_or(upstream.port_base);
                Some((upstream.host.clone(), port))
            }
        }
    }
}

impl Replication {
    /// Builds the replication status. `election` holds further `INFO` fields.
    pub(crate) fn report(
        &self,
        env: &Env,
        mut election: Vec<(&'static str, String)>,
    ) -> ReplicationReport {
        let now = env.now().monotonic;
        let followed = env.followed().group;
        if !env.elects() && self.is_replica() {
            election.extend(
                followed.map(|addressee| ("master_group_id", addressee.group().to_string())),
            );
        }
        let is_down = !self.follows_redis() && self.sink().is_some_and(|sink| !sink.status(now).up);
        if let Some(error) = self.links.error.as_ref().filter(|_| is_down) {
            election.push(("master_link_error", error.replace(char::is_control, " ")));
        }
        election.splice(..0, self.backlog_fields());
        let source = &self.source;
        let branches = source.history().branches();
        let max_lag = Duration::from_millis(env.settings().replication.min_replicas_max_lag_ms);
        let (role, offset) = match &self.role {
            Role::Primary if let Some(link) = self.redis_status(env) => {
                let role = ReportedRole::Replica {
                    upstream: self.redis_upstream().cloned(),
                    link,
                    staleness: self.staleness(now),
                    is_shown: true,
                };
                (role, source.last_offset())
            }
            Role::Primary => (ReportedRole::Primary, source.last_offset()),
            Role::Replica(following) => {
                let of_redis = self.redis_status(env);
                let link = of_redis.unwrap_or_else(|| following.sink.status(now));
                let offset = link.offset;
                let role = ReportedRole::Replica {
                    upstream: following.upstream.clone(),
                    link,
                    staleness: self.staleness(now),
                    is_shown: self.reads.are_served(),
                };
                (role, offset)
            }
        };
        let earlier = branches
            .len()
            .checked_sub(2)
            .and_then(|at| branches.get(at));
        let left = branches.last().map_or(0, |tip| tip.start);
        ReplicationReport {
            standing: role,
            offset,
            branch: branches.last().map(|tip| tip.id),
            earlier_branch: earlier.map(|branch| (branch.id, left)),
            replicas: source.replicas(now).collect(),
            good_replicas: source.good_replicas(now, max_lag),
            counts_old_followers: env.elects()
                && env.min_replicas() > 0
                && env.settings().persistence.appendfsync.is_none()
                && source.has_member_without_sync_requests(),
            backlog: (source.first_offset(), source.backlog().held_bytes()),
            election,
        }
    }
}

impl ReplicationReport {
    /// The report of a shard that does not replicate. A replica or member that is still starting must not pass for a primary.
    pub(crate) fn without_replication(env: &Env, is_readable: bool) -> Self {
        if !env.starts_as_replica() {
            return Self::default();
        }
        let upstream = env.settings().replication.upstream.as_deref();
        let upstream =
            upstream.and_then(|text| by_client_port(text).or_else(|| Upstream::parse(text)));
        Self {
            standing: ReportedRole::unlinked(env, upstream, is_readable),
            ..Self::default()
        }
    }

    /// Makes a primary appear as a replica without a link, as one that has lost its lease must.
    pub(crate) fn hide_primary(&mut self, env: &Env) {
        if matches!(self.standing, ReportedRole::Primary) {
            self.standing = ReportedRole::unlinked(env, None, false);
            if let ReportedRole::Replica { link, .. } = &mut self.standing {
                link.offset = self.offset;
            }
        }
    }
}
