//! An elected primary's link to a Redis. After a failover, the next primary resumes it with a full sync.

use super::RedisStep;
use crate::base::Env;
use crate::replication::change::Step;
use crate::replication::cut_over::{group_branch, is_linked, is_partial};
use crate::replication::events::Event;
use crate::replication::{Context, Replication, Upstream};
use kevy_proto::replication::{Epoch, HistoryId};

/// How far an elected primary has loaded the Redis's last snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    /// The keys are either a consistent copy of the Redis, or still those from before `REPLICAOF`.
    Whole,
    /// The keys are those that the previous primary had received. It may have been fetching documents.
    Inherited,
    /// The history says that the keys are only a part of a snapshot, so loading may go on.
    Partial,
    /// The snapshot is applied, but the history does not say so yet.
    Applied,
    /// The link counts as up once a majority has the snapshot, whatever `min_replicas_to_write` is.
    Replicating,
}

impl Replication {
    /// Sets the Redis servers that the group may be following. Called before this member becomes primary.
    pub(crate) fn set_known_redis_addresses(&self, addresses: Vec<Upstream>) {
        *self.shared.redis.known.lock() = addresses;
    }

    /// The Redis that the history branch `last` stands for.
    fn redis_of(&self, last: HistoryId) -> Option<Upstream> {
        let known = self.shared.redis.known.lock();
        let found = known
            .iter()
            .find(|upstream| group_branch(Some(upstream), is_partial(last), last.0 as u64) == last);
        if let Some(upstream) = found {
            tracing::info!("Following the Redis or Valkey at {upstream}, as the last primary did");
        } else {
            tracing::error!(
                "The group followed a Redis, and no member has its address. Unless it was cut over, send FLUSHALL, FUNCTION FLUSH and REPLICAOF to this primary"
            );
        }
        found.cloned()
    }

    /// Follows the Redis, if any, that the group followed when its last entry was written. Returns the id for this primary's branch.
    pub(in crate::replication) fn inherit_link(
        &mut self,
        env: &mut Env,
        random: u64,
    ) -> Option<HistoryId> {
        let last = self.last_branch().filter(|id| is_linked(*id))?;
        self.enter_redis(env, self.redis_of(last)?, true);
        self.redis.as_mut()?.load = if is_partial(last) {
            Load::Partial
        } else {
            Load::Inherited
        };
        Some(self.link_branch(random))
    }

    pub(super) fn load(&self) -> Option<Load> {
        Some(self.redis.as_ref()?.load)
    }

    fn link_branch(&self, random: u64) -> HistoryId {
        group_branch(
            self.redis_upstream().filter(|_| !self.is_unlinking()),
            self.load() == Some(Load::Partial),
            random,
        )
    }

    /// The state that the load enters once that is recorded in the history.
    fn load_to_record(&self) -> Option<Load> {
        match self.load().filter(|_| !self.is_link_fenced())? {
            Load::Applied => Some(Load::Replicating),
            Load::Partial => None,
            Load::Whole | Load::Inherited | Load::Replicating => {
                self.spool.is_whole().then_some(Load::Partial)
            }
        }
    }

    fn is_unlinking(&self) -> bool {
        self.change()
            .is_some_and(|change| change.step == Step::AwaitingMajority)
    }

    /// Whether the history misstates the link, because a load or a cut-over has begun or ended.
    fn has_link_news(&self) -> bool {
        let says_linked = self.history().tip().is_some_and(|tip| is_linked(tip.id));
        let is_wrong = if self.is_unlinking() {
            says_linked
        } else {
            !says_linked && !self.is_changing()
        };
        self.load_to_record().is_some() || is_wrong && !self.is_link_fenced()
    }

    pub(super) fn record_link(&mut self, cx: &mut Context<'_>) {
        let load = self.load_to_record();
        if self.has_link_news()
            && let Some(redis) = &mut self.redis
        {
            redis.load = load.unwrap_or(redis.load);
            self.log_link(cx);
        }
    }

    fn last_branch(&self) -> Option<HistoryId> {
        Some(self.history().branch_of_entry(self.last_offset())?.id)
    }

    /// Whether this node's keys are only a part of the snapshot of the Redis that its group follows.
    pub(in crate::replication) fn has_partial_snapshot(&self) -> bool {
        self.last_branch().is_some_and(is_partial)
    }

    /// Advances the load of a snapshot and the cut-over, which wait for the other members.
    pub(super) fn drive_group_link(&mut self, cx: &mut Context<'_>) {
        if self.has_link_news() {
            self.events.push(Event::Redis(RedisStep::RecordLink));
        }
        self.stream_appended(cx.log);
        // Members get entries before this node has synced them, so its own copy must be checked too.
        let on_members = self.acknowledged_offset(cx.env, cx.env.majority_followers());
        let is_on_majority = on_members.min(self.safe_offset(cx.log)) >= self.last_offset();
        let (now, is_wanted) = (
            cx.env.now().monotonic,
            !self.is_changing() && !self.is_link_fenced(),
        );
        if let Some(redis) = &mut self.redis
            && let Some(psync) = &mut redis.psync
        {
            if redis.load == Load::Replicating && redis.unlogged.is_empty() && is_on_majority {
                redis.load = Load::Whole;
                psync.installed(now);
            }
            // The link may come to rest only after its cut-over has timed out.
            if is_wanted {
                psync.resume(now);
            }
        }
        if self.is_unlinking() && is_on_majority && !self.last_branch().is_some_and(is_linked) {
            self.begin_last_step();
            self.events.push(Event::Redis(RedisStep::Leave));
        }
    }

    /// Continues a cut-over once the link has stopped. Clients may write only when a majority has all that came from the Redis, and the
    /// record of the cut-over. Otherwise a successor would lack keys, or follow the Redis again.
    pub(in crate::replication) fn cut_group_over(&mut self) {
        if let Some(change) = &mut self.node.change {
            change.step = Step::AwaitingMajority;
        }
        self.events.push(Event::Redis(RedisStep::RecordLink));
    }

    /// Records in the replication history that the group has started or stopped following a Redis, or loading its snapshot.
    /// The members then reconnect and resume.
    pub(super) fn log_link(&mut self, cx: &mut Context<'_>) {
        let branch = self.link_branch(cx.env.rng().next_u64());
        self.stream_appended(cx.log);
        self.source.lead(
            branch,
            self.history().tip().map_or(Epoch(0), |tip| tip.epoch),
        );
        self.log_position(cx.env, cx.log);
        self.events.push(Event::Promoted);
    }
}
