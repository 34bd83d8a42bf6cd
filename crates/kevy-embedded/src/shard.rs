//! One part of the keys, and the run of a command on it. Who holds its lock calls.

use crate::config::Config;
use crate::core::random;
use crate::log::Pending;
use crate::{KevyError, KevyResult};
use bytes::BytesMut;
use kevy_engine::keyspace::{ExpiryMode, ForeignKeys, Partition};
use kevy_engine::{Command, Context, Effects, Keyspace, Wait};
use kevy_proto::resp::{Args, Encoder, RespVersion};
use kevy_proto::time::Now;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// How many keys one command may evict to make room for itself; what is missing then is left to the next ones.
const EVICTIONS_PER_COMMAND: usize = 1000;

/// One part of the keys.
#[derive(Debug)]
pub(crate) struct Shard {
    pub(crate) keyspace: Keyspace,
    /// Where entries of several shards meet for a command; else empty.
    pub(crate) meeting: Keyspace,
    /// What was done and is not settled.
    pub(crate) effects: Effects,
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
    /// The shard's log.
    File,
    /// The thread that serves replicas.
    Replicas,
}

/// What a command gave.
#[derive(Debug)]
pub(crate) struct Ran {
    /// Its reply, in RESP3.
    pub(crate) reply: BytesMut,
    /// What it would wait for, if it found nothing and may wait.
    pub(crate) wait: Option<Box<Wait>>,
}

impl Shard {
    /// `count` empty ones that form a store as `config` says; `wants_effects` as for [`Shard::new`].
    pub(crate) fn all(
        config: &Config,
        count: u16,
        mode: ExpiryMode,
        wants_effects: bool,
    ) -> Vec<Self> {
        let seed = random();
        let shard = |index| {
            let mut shard = Self::new(seed, Partition { index, count }, mode, wants_effects);
            let tracking = config.eviction.tracking();
            shard.keyspace.set_access_tracking(tracking);
            shard.meeting.set_access_tracking(tracking);
            shard
        };
        (0..count).map(shard).collect()
    }

    /// An empty one; `wants_effects` if they are to be kept until they are settled.
    fn new(seed: u64, partition: Partition, mode: ExpiryMode, wants_effects: bool) -> Self {
        let mut keyspace = Keyspace::with_partition(seed, partition);
        keyspace.set_expiry_mode(mode);
        let mut meeting = keyspace.empty_twin();
        meeting.set_expiry_mode(mode);
        Self {
            keyspace,
            meeting,
            effects: if wants_effects {
                Effects::on()
            } else {
                Effects::off()
            },
            pending: Vec::new(),
            is_broken: false,
            walk: Walk::None,
        }
    }

    /// Chooses the keys that other members write.
    pub(crate) fn set_foreign_keys(&mut self, foreign: &ForeignKeys) {
        self.keyspace.set_foreign_keys(foreign.clone());
        self.meeting.set_foreign_keys(foreign.clone());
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
        let (keyspace, effects) = (&mut self.keyspace, &mut self.effects);
        let ran = run_on(keyspace, effects, command, args, now);
        self.note_breakage(&ran);
        ran
    }

    /// Runs a command on the entries that have met here.
    ///
    /// # Errors
    /// What the command refuses.
    pub(crate) fn run_at_meeting(
        &mut self,
        effects: &mut Effects,
        command: &'static Command,
        args: Args<'_>,
        now: Now,
    ) -> KevyResult<Ran> {
        let ran = run_on(&mut self.meeting, effects, command, args, now);
        self.note_breakage(&ran);
        ran
    }

    fn note_breakage(&mut self, ran: &KevyResult<Ran>) {
        if matches!(ran, Err(KevyError::Broken)) {
            self.is_broken = true;
        }
    }

    /// Evicts keys until `limit_bytes` is kept; says whether it is.
    pub(crate) fn make_room(
        &mut self,
        limit_bytes: u64,
        policy: kevy_engine::keyspace::EvictionPolicy,
        now: Now,
    ) -> bool {
        for _ in 0..EVICTIONS_PER_COMMAND {
            if self.keyspace.used_bytes() as u64 <= limit_bytes {
                return true;
            }
            if !self.keyspace.evict(policy, now, &mut self.effects) {
                return false;
            }
        }
        true
    }
}

/// Runs a command. A panic of the engine is a bug of it; whose process this is shall not end by it.
pub(crate) fn run_on(
    keyspace: &mut Keyspace,
    effects: &mut Effects,
    command: &'static Command,
    args: Args<'_>,
    now: Now,
) -> KevyResult<Ran> {
    let mut reply = BytesMut::new();
    let mut context = Context {
        keyspace,
        reply: Encoder::new(&mut reply, RespVersion::V3),
        effects,
        now,
        wait: None,
    };
    let outcome = catch_unwind(AssertUnwindSafe(|| (command.run)(&mut context, args)));
    match outcome {
        Ok(Ok(())) => {
            let wait = context.wait.take();
            Ok(Ran { reply, wait })
        }
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(KevyError::Broken),
    }
}
