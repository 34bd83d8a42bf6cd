//! Changes under `Always` that are in the keyspace but not yet durable, and the calls that depend on them.
//!
//! Recovery drops a torn transaction and keeps what follows it, so nothing may build on one before all its parts are durable.
//! Its locks ensure that, except when the disk fails: then they are released early.

use super::{Awaited, Gate, Log};
use crate::KevyResult;
use crate::held::{Held, keys_of};
use crate::shard::Shard;
use kevy_engine::Command;
use kevy_engine::commands::sort_follows_patterns;
use kevy_log::COMMANDS;
use kevy_proto::command::Flags;
use kevy_proto::resp::{Args, RequestBuffer};
use std::collections::HashSet;

/// One log entry of a shard. It is kept until the first call after it is durable, so `HELD_BYTES` bounds these too.
#[derive(Debug)]
pub(crate) struct Pending {
    /// Where it ends in each log that has a part of it.
    ends: Vec<Awaited>,
    /// The keys it changes; `None` if any key may have changed.
    keys: Option<HashSet<Vec<u8>>>,
}

/// What a call is about to do with the shards it holds.
#[derive(Clone, Copy)]
pub(crate) enum Access<'a> {
    Write,
    Read(&'a Command, Args<'a>),
    ReadKey(&'a [u8]),
}

impl Pending {
    fn affects(&self, access: Access<'_>) -> bool {
        let Some(changed) = &self.keys else {
            return true;
        };
        let has = |key: &[u8]| changed.contains(key);
        match access {
            Access::Write => true,
            Access::Read(command, args) => {
                named_keys(command, args).is_none_or(|keys| keys.args().iter().any(has))
            }
            Access::ReadKey(key) => has(key),
        }
    }
}

/// The keys that a command touches; `None` if its arguments do not tell.
fn named_keys(command: &Command, args: Args<'_>) -> Option<RequestBuffer> {
    let keys = keys_of(command, args);
    let has_keys = keys.args().iter().next().is_some();
    let has_patterns = command.flags.contains(Flags::MOVABLEKEYS) && sort_follows_patterns(args);
    (has_keys && !has_patterns).then_some(keys)
}

fn changed_keys(shard: &Shard) -> Option<HashSet<Vec<u8>>> {
    let mut changed = HashSet::new();
    for effect in shard.effects.iter() {
        let keys = named_keys(COMMANDS.find(effect).ok()?, effect)?;
        changed.extend(keys.args().iter().map(<[u8]>::to_vec));
    }
    Some(changed)
}

impl Log {
    /// Notes that the effects of `shard` are durable once the logs are synced up to `ends`.
    pub(super) fn note_pending(&self, shard: &mut Shard, ends: &[Awaited]) {
        if !self.is_always || shard.effects.is_empty() {
            return;
        }
        self.forget_durable(shard);
        let (ends, keys) = (ends.to_vec(), changed_keys(shard));
        shard.pending.push(Pending { ends, keys });
    }

    fn forget_durable(&self, shard: &mut Shard) {
        shard.pending.retain(|entry| !self.is_durable(&entry.ends));
    }

    /// Waits for the cross-shard transactions that `access` depends on. Returns what else a read must wait for.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`](crate::KevyError::NotDurable) if the disk fails meanwhile.
    pub(crate) fn admit(&self, held: &mut Held<'_>, access: Access<'_>) -> KevyResult<Gate> {
        let is_read = !matches!(access, Access::Write);
        held.is_read = is_read;
        let (mut transactions, mut seen) = (Gate::default(), Gate::default());
        for (_, shard) in held.shards() {
            self.forget_durable(shard);
            for entry in shard.pending.iter().filter(|entry| entry.affects(access)) {
                if entry.ends.len() > 1 {
                    transactions.awaited.extend(&entry.ends);
                } else if is_read {
                    seen.awaited.extend(&entry.ends);
                }
            }
        }
        self.wait(&transactions)?;
        Ok(seen)
    }
}
