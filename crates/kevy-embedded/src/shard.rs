//! One shard of the keys, and running a command on it. The caller must hold the shard's lock.

use crate::config::Config;
use crate::core::random;
use crate::log::Pending;
use crate::{KevyError, KevyResult};
use bytes::BytesMut;
use kevy_engine::keyspace::{ExpiryMode, Partition, Policy};
use kevy_engine::{Command, Context, Effects, Keyspace, Wait, executor};
use kevy_log::commit_groups::Records;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};
use kevy_proto::time::Now;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The maximum number of keys that one command evicts. Later commands free any memory that is still over the limit.
const EVICTIONS_PER_COMMAND: usize = 1000;

/// One shard of the store's keys.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) keyspace: Keyspace,
    /// The changes that commands have recorded for the log and for replicas, and that are not committed yet.
    pub(crate) effects: Effects,
    /// A reusable buffer that collects a call's changes before they are queued for the log.
    pub(crate) staged: Records,
    /// Under `AppendFsync::Always`, the logged changes that may not be synced yet.
    pub(crate) pending: Vec<Pending>,
    /// Whether a panic may have corrupted the keys.
    pub(crate) is_broken: bool,
    /// The kind of snapshot that is scanning the keys, if any.
    pub(crate) walk: Walk,
}

/// The kind of snapshot that is scanning a shard. Only one can run at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Walk {
    /// No snapshot is running.
    #[default]
    None,
    /// The log thread is writing a snapshot file.
    File,
    /// The replication thread is sending a snapshot for a full sync.
    Replicas,
}

/// The result of a command.
#[derive(Debug)]
pub(crate) struct Ran {
    /// Its reply, in RESP3.
    pub(crate) reply: BytesMut,
    /// The condition to wait for, if a blocking command found no data.
    pub(crate) wait: Option<Box<Wait>>,
}

impl Shard {
    /// Creates the `count` empty shards of a store. `wants_effects` is as for [`Shard::new`].
    pub(crate) fn all(
        config: &Config,
        count: u16,
        mode: ExpiryMode,
        wants_effects: bool,
    ) -> Vec<Self> {
        let seed = random();
        let shard = |index| {
            let mut shard = Self::new(seed, Partition { index, count }, mode, wants_effects);
            shard.keyspace.set_policy(config.eviction);
            (shard.keyspace).set_memory_limit(config.max_memory_bytes.div_ceil(count.into()));
            shard
        };
        (0..count).map(shard).collect()
    }

    /// Creates an empty shard. With `wants_effects`, it records each change for the log or for replicas.
    fn new(seed: u64, partition: Partition, mode: ExpiryMode, wants_effects: bool) -> Self {
        let mut keyspace = Keyspace::with_partition(seed, partition);
        keyspace.set_expiry_mode(mode);
        Self {
            keyspace,
            effects: if wants_effects {
                Effects::on()
            } else {
                Effects::off()
            },
            staged: Records::default(),
            pending: Vec::new(),
            is_broken: false,
            walk: Walk::None,
        }
    }

    /// Returns an empty keyspace with expiry disabled, for loading the data that will replace this shard's keys.
    pub(crate) fn replacement(&self) -> Keyspace {
        let mut keyspace = self.keyspace.empty_twin();
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        keyspace
    }

    /// Runs a command on the shard's own keys.
    ///
    /// # Errors
    /// If the command fails or is refused.
    pub(crate) fn run(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        now: Now,
    ) -> KevyResult<Ran> {
        let mut reply = BytesMut::new();
        let ran = guarded(|| self.call_engine(command, args, now, &mut reply));
        self.is_broken |= matches!(ran, Err(KevyError::Broken));
        Ok(Ran { reply, wait: ran? })
    }

    #[inline]
    pub(crate) fn call_engine(
        &mut self,
        command: &Command,
        args: Args<'_>,
        now: Now,
        out: &mut BytesMut,
    ) -> executor::Ran {
        let reply = Encoder::new(out, RespVersion::V3);
        let mut context = Context::new(&mut self.keyspace, reply, &mut self.effects, now);
        context.run(command, args)?;
        Ok(context.wait)
    }

    /// Evicts keys until the shard is within `limit_bytes`, or `EVICTIONS_PER_COMMAND` is reached. Returns
    /// `false` if it is over the limit and has no key to evict.
    pub(crate) fn make_room(&mut self, limit_bytes: u64, policy: Policy, now: Now) -> bool {
        let mut evicted = 0;
        while evicted < EVICTIONS_PER_COMMAND {
            let own_bytes = self.keyspace.own_usage().bytes as u64;
            if own_bytes <= limit_bytes {
                return true;
            }
            let Some(victims) = self.keyspace.sample_victims(policy, now) else {
                return false;
            };
            let bytes = own_bytes - limit_bytes + Policy::headroom_bytes(limit_bytes);
            evicted += (self
                .keyspace
                .evict_victims(&victims, bytes, &mut self.effects))
            .max(1);
        }
        true
    }
}

/// Calls the engine, and converts a panic to [`KevyError::Broken`], so that a bug in kevy does not crash the embedding program.
#[inline]
pub(crate) fn guarded<T>(call: impl FnOnce() -> Result<T, ErrorReply>) -> KevyResult<T> {
    Ok(catch_unwind(AssertUnwindSafe(call)).map_err(|_| KevyError::Broken)??)
}
