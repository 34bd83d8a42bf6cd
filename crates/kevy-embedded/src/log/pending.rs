//! Changes under `Always` that are in the keyspace but not yet durable, and the calls that depend on them.

use super::{Gate, Log};
use crate::held::{Held, keys_of};
use crate::shard::Shard;
use kevy_engine::Command;
use kevy_engine::commands::sort_follows_patterns;
use kevy_log::COMMANDS;
use kevy_proto::command::Flags;
use kevy_proto::log::derived_request;
use kevy_proto::resp::{Args, RequestBuffer};
use std::collections::HashSet;

/// One call's changes of a shard. It is kept until the first call after it is durable, so `HELD_BYTES` bounds these too.
#[derive(Debug)]
pub(crate) struct Pending {
    /// Where the log ends behind them.
    end: u64,
    /// The keys it changes; `None` if any key may have changed.
    keys: Option<HashSet<Vec<u8>>>,
}

/// What a call is about to read in the shards it holds.
#[derive(Clone, Copy)]
pub(crate) enum Access<'a> {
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
        if derived_request(effect).is_some() {
            changed.insert(effect.at(1).to_vec());
            continue;
        }
        let keys = named_keys(COMMANDS.find(effect).ok()?, effect)?;
        changed.extend(keys.args().iter().map(<[u8]>::to_vec));
    }
    Some(changed)
}

impl Log {
    /// Notes that the effects of a call are durable once the log is synced up to `end`.
    pub(super) fn note_pending(&self, held: &mut Held<'_>, end: u64) {
        // A read changes nothing but expired keys, whose removal need not be durable.
        if !self.is_always || held.is_read {
            return;
        }
        for (_, shard) in held.shards().filter(|(_, shard)| !shard.effects.is_empty()) {
            self.forget_durable(shard);
            let keys = changed_keys(shard);
            shard.pending.push(Pending { end, keys });
        }
    }

    fn forget_durable(&self, shard: &mut Shard) {
        shard.pending.retain(|entry| entry.end > self.synced());
    }

    /// What a read must wait for.
    pub(crate) fn admit(&self, held: &mut Held<'_>, access: Access<'_>) -> Gate {
        held.is_read = true;
        self.gate_for(held, |entry| entry.affects(access))
    }

    /// What a write or transaction without effects waits for. Its reply may still reveal any key of its shards.
    pub(super) fn gate_without_effects(&self, held: &mut Held<'_>) -> Gate {
        if !self.is_always || held.is_read {
            return Gate::default();
        }
        self.gate_for(held, |_| true)
    }

    fn gate_for(&self, held: &mut Held<'_>, is_seen: impl Fn(&Pending) -> bool) -> Gate {
        let ends = held.shards().filter_map(|(_, shard)| {
            self.forget_durable(shard);
            Some(shard.pending.iter().rfind(|entry| is_seen(entry))?.end)
        });
        Gate::until(ends.max().unwrap_or(0))
    }
}
