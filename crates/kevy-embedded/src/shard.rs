//! One shard of the keys, and running a command on it. The caller holds the shard's lock.

use crate::config::Config;
use crate::core::random;
use crate::log::Pending;
use crate::{KevyError, KevyResult};
use bytes::BytesMut;
use kevy_engine::keyspace::{ExpiryMode, Partition, Policy};
use kevy_engine::{Command, Context, Effects, Keyspace, Wait, executor};
use kevy_log::epochs::Records;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};
use kevy_proto::time::Now;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// How many keys one command may evict to make room for itself; what is missing then is left to the next ones.
const EVICTIONS_PER_COMMAND: usize = 1000;

/// One shard of the store's keys.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) keyspace: Keyspace,
    /// The effects that are not committed yet.
    pub(crate) effects: Effects,
    /// The buffer in which a call's effects go to this shard's lane.
    pub(crate) staged: Records,
    /// What was logged under `Always` and may not be durable.
    pub(crate) pending: Vec<Pending>,
    /// A panic has left the keys in doubt.
    pub(crate) is_broken: bool,
    /// Who takes a snapshot of the keys.
    pub(crate) walk: Walk,
}

/// Who takes a snapshot of a shard's keys: one at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Walk {
    /// Nobody.
    #[default]
    None,
    /// The log's thread.
    File,
    /// The thread that serves replicas.
    Replicas,
}

/// The result of a command.
#[derive(Debug)]
pub(crate) struct Ran {
    /// Its reply, in RESP3.
    pub(crate) reply: BytesMut,
    /// What it would wait for, if it found nothing and may wait.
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
            shard
        };
        (0..count).map(shard).collect()
    }

    /// Creates an empty shard. With `wants_effects`, effects are kept until they are committed.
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

    /// An empty keyspace into which the keys that will replace this shard's are loaded.
    pub(crate) fn replacement(&self) -> Keyspace {
        let mut keyspace = self.keyspace.empty_twin();
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        keyspace
    }

    /// Runs a command on the shard's own keys.
    ///
    /// # Errors
    /// What the command refuses.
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

    /// Evicts keys until `limit_bytes` is kept; says whether it is.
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

/// Calls the engine. A bug there must not end the embedding program.
#[inline]
pub(crate) fn guarded<T>(call: impl FnOnce() -> Result<T, ErrorReply>) -> KevyResult<T> {
    Ok(catch_unwind(AssertUnwindSafe(call)).map_err(|_| KevyError::Broken)??)
}
