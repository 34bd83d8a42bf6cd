//! Tracks the changes that are applied but not yet synced under `AppendFsync::Always`, so that calls that see them wait for the sync.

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

/// One call's unsynced changes to a shard. The first call after the sync removes the record, so the limit on
/// unsynced log data (`HELD_BYTES`) also bounds these records.
#[derive(Debug)]
pub(crate) struct Pending {
    /// The log position just after these changes.
    end: u64,
    /// The changed keys, or `None` if any key may have changed.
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

/// Returns the keys that a command accesses, or `None` if they cannot be determined from its arguments.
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
    /// Records which keys a call changed. The changes are durable once the log is synced up to `end`.
    pub(super) fn note_pending(&self, held: &mut Held<'_>, end: u64) {
        // Only under `AppendFsync::Always` do later reads wait for these changes to be synced. Changes made by a read are exempt,
        // since it only removes expired keys.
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

    /// Returns the log position that must be synced before a read returns: that of the last unsynced change that the read could see.
    pub(crate) fn admit(&self, held: &mut Held<'_>, access: Access<'_>) -> Gate {
        held.is_read = true;
        self.gate_for(held, |entry| entry.affects(access))
    }

    /// Returns the log position that a write or a transaction must wait for if it changed nothing. Its reply
    /// may still reveal any unsynced change in its shards.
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
