//! Handles the data from an upstream Redis. A snapshot is first spooled to a file. Its chunks, and then the stream's
//! commands, are handed to the shard to apply.

use super::refetch::Refetch;
use super::{Load, Redis, RedisStep};
use crate::base::Env;
use crate::replication::change::{Next, Step};
use crate::replication::discarding::redis_branch;
use crate::replication::events::Event;
use crate::replication::{Context, Replication};
use crate::store::Dependencies;
use kevy_log::DiskResult;
use kevy_proto::replication::Epoch;
use kevy_replicate::psync::{Effect, Psync, Work};

/// How many applied groups of commands are tracked separately until they are logged. Further ones are merged into the last.
const UNLOGGED_UNITS: usize = 64;
/// How many bytes of a Redis snapshot are validated or loaded in one event-loop iteration.
const SNAPSHOT_BYTES_PER_TURN: usize = 128 * 1024;

impl Replication {
    /// Carries out the effects of the link's state machine. Commands are applied elsewhere.
    pub(crate) fn drive_redis(&mut self, cx: &mut Context<'_>) {
        let now = cx.env.now().monotonic;
        self.end_late_field_lookup(cx.env);
        self.drive_refetch(cx.env);
        let Some(redis) = &mut self.redis else {
            return;
        };
        redis.note_logged(cx.stores);
        if cx.env.elects() {
            self.drive_group_link(cx);
        }
        let Some(psync) = self.psync_mut() else {
            return;
        };
        psync.handle_time(now);
        if psync.awaits_key_count()
            && let Some(keys) = cx.stores.try_count_live_keys(cx.env.now())
        {
            let before = psync.refused_process();
            psync.judge(keys, now);
            if psync.refused_process() != before {
                self.events.push(Event::Redis(RedisStep::Refused));
            }
        }
        self.spool_snapshot(cx.env);
        if self.spool.is_whole() && self.is_replica() && !self.integrity.is_partially_synced() {
            self.hide_partial_sync();
        }
        while let Some(effect) = self.psync_mut().and_then(Psync::poll_effect) {
            self.take_redis_effect(cx.env, effect);
        }
    }

    pub(in crate::replication) fn has_snapshot_to_spool(&self) -> bool {
        self.psync()
            .is_some_and(|psync| psync.is_loading() && psync.has_work())
            && self.spool.has_room()
    }

    fn spool_snapshot(&mut self, env: &Env) {
        let (now, mut spent_bytes) = (env.now().monotonic, 0);
        while self.has_snapshot_to_spool()
            && spent_bytes < SNAPSHOT_BYTES_PER_TURN
            && let Some(psync) = self.redis.as_deref_mut().and_then(Redis::psync_mut)
            && let Some(work) = psync.poll_work(now)
        {
            if let Work::Chunk(chunk) = &work {
                spent_bytes += chunk.len();
            }
            if let Err(reason) = self.spool.receive(&work, env.databases()) {
                psync.halt(reason, now);
            }
        }
        // The transfer of the snapshot was aborted, so discard the part in the spool file, and ask for a full sync next time.
        if let Some(psync) = self.redis.as_deref_mut().and_then(Redis::psync_mut)
            && !(self.spool.is_idle() || psync.is_loading() || psync.is_installing())
        {
            psync.forget_position();
            self.spool.clear();
        }
    }

    pub(in crate::replication) fn handle_spool(&mut self, env: &Env, result: DiskResult) {
        if let Err(reason) = self.spool.handle_disk(result) {
            self.spool.clear();
            if let Some(psync) = self
                .psync_mut()
                .filter(|psync| psync.is_loading() || psync.is_installing())
            {
                psync.retry(reason, env.now().monotonic);
            } else if let Some(psync) = self.psync_mut() {
                psync.forget_position();
            }
        }
    }

    fn take_redis_effect(&mut self, env: &mut Env, effect: Effect) {
        let Some(upstream) = self.redis_upstream().cloned() else {
            return;
        };
        match effect {
            Effect::Connect(link) => self.connect(link, upstream.to_string()),
            Effect::Disconnect(link) => self.close_upstream(env, link),
            Effect::IsKevy(_) if self.is_changing() => self.resume_following(env),
            Effect::IsKevy(port_base) => {
                let upstream = self.upstream_of(upstream, port_base);
                self.restart_discovery(env, Some(&upstream));
                self.recall_members(env);
                self.begin_decided_change(Next::Follow(upstream, Epoch(0)));
            }
            Effect::FullSync => tracing::info!("Full sync: {upstream} sends a snapshot"),
            Effect::PartialSync => {
                tracing::info!("Partial resync: {upstream} continues");
                self.events.push(Event::Redis(RedisStep::Continued));
            }
            Effect::Failed(reason)
                if env.followed().group.is_some() && !env.logs_refusal(&reason) => {}
            Effect::Failed(reason) => {
                tracing::warn!("The link to {upstream} is down, retrying: {reason}");
            }
            Effect::Halted(reason) => tracing::error!(
                "The link to {upstream} has stopped: {reason}. Remove the cause and repeat REPLICAOF"
            ),
        }
    }

    /// Whether data from the Redis can be applied now. On a replica, a snapshot waits until a crash could roll back to the old data.
    /// `has_own` means that the shard has deferred changes to apply.
    pub(crate) fn has_redis_work(&self, has_own: bool) -> bool {
        let Some(psync) = self.psync() else {
            return false;
        };
        let may_load = if self.is_replica() {
            self.reads.allows_replacement() && self.integrity.is_partially_synced()
        } else {
            self.load() == Some(Load::Partial)
        };
        let awaits_documents = self
            .redis
            .as_ref()
            .is_some_and(|redis| redis.refetch.answer_deadline().is_some());
        !self.is_link_fenced()
            && if psync.is_installing() {
                self.spool.has_work() && may_load
            } else {
                (has_own || self.has_due_documents() || psync.has_work() && !awaits_documents)
                    && !psync.is_loading()
            }
    }

    /// Whether the link must not write to the log, because this node is giving up its role.
    pub(super) fn is_link_fenced(&self) -> bool {
        self.fence.is_some()
            || self.change().is_some_and(|change| {
                matches!(change.step, Step::Holding { .. } | Step::Fencing { .. })
            })
    }

    /// Whether this node stops following, and has applied all that it has received.
    pub(crate) fn has_drained_redis_stream(&self) -> bool {
        self.is_stopping && self.psync().is_some_and(|psync| !psync.has_work())
    }

    /// Whether everything received from the Redis is applied and logged, including deferred changes.
    pub(in crate::replication) fn is_redis_at_rest(&self) -> bool {
        let has_deferred_work = self
            .redis
            .as_ref()
            .is_some_and(|redis| redis.has_deferred_work || redis.refetch.is_pending());
        self.psync().is_none_or(Psync::is_at_rest) && !self.has_redis_work(has_deferred_work)
    }

    /// The next snapshot chunk or commands to apply. [`Self::end_redis_work`] must follow.
    pub(crate) fn poll_redis_work(&mut self, env: &Env) -> Option<Work> {
        let has_work = self.has_redis_work(false);
        let redis = self.redis.as_mut().filter(|_| has_work)?;
        let psync = redis.psync.as_mut()?;
        if !psync.is_installing() {
            return psync.poll_work(env.now().monotonic);
        }
        (redis.ambiguous_commands, redis.refetch) = (0, Refetch::default());
        self.spool
            .poll_work(env.large_value_bytes().unwrap_or(SNAPSHOT_BYTES_PER_TURN))
    }

    /// Counts a command whose result may differ from that on the Redis. Returns the new count.
    pub(crate) fn count_ambiguous_command(&mut self) -> u64 {
        self.redis.as_mut().map_or(0, |redis| {
            redis.ambiguous_commands += 1;
            redis.ambiguous_commands
        })
    }

    /// Reports whether the data from [`Self::poll_redis_work`] was applied. An error halts replication from the Redis.
    pub(crate) fn end_redis_work(&mut self, env: &Env, result: Result<(), String>) {
        match (self.psync_mut(), result) {
            (Some(psync), Ok(())) => psync.applied(),
            (Some(psync), Err(reason)) => psync.halt(reason, env.now().monotonic),
            (None, _) => {}
        }
    }

    /// Records that a group of commands was applied. Its offset is acknowledged to the Redis once `commits` are in the log.
    pub(crate) fn end_redis_unit(&mut self, mut commits: Dependencies, has_deferred_work: bool) {
        let offset = self.psync().and_then(Psync::applied_bytes);
        let Some(redis) = &mut self.redis else {
            return;
        };
        redis.has_deferred_work = has_deferred_work;
        if redis.unlogged.len() == UNLOGGED_UNITS
            && let Some((_, earlier)) = redis.unlogged.pop_back()
        {
            commits.merge(&earlier);
        }
        redis.unlogged.push_back((offset, commits));
    }

    /// Records how many keys of the snapshot are loaded, and whether loading is complete.
    pub(crate) fn note_loaded_keys(&mut self, env: &mut Env, keys: u64, is_whole: bool) {
        let Some(redis) = &mut self.redis else {
            return;
        };
        redis.loaded_keys = keys;
        if is_whole {
            tracing::info!(keys, "The primary's snapshot is loaded");
        }
        if is_whole && env.elects() {
            redis.load = Load::Applied;
            self.events.push(Event::Redis(RedisStep::RecordLink));
        } else if is_whole {
            let high = u128::from(env.rng().next_u64());
            let branch = redis_branch(high << 64 | u128::from(env.rng().next_u64()));
            self.events.push(Event::Redis(RedisStep::Loaded(branch)));
        }
    }
}
