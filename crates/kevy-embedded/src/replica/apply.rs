//! An entry of the primary's log, carried out on the store's own keys.

use crate::core::Core;
use crate::held::Held;
use crate::reach::Reach;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::COMMANDS;
use kevy_proto::log::{Entry, Requests, key_of_effect};
use kevy_proto::resp::Args;
use kevy_proto::slot::SlotMap;

/// Why an entry was not carried out.
#[derive(Debug)]
pub(super) enum Refusal {
    /// What is here is no state of the primary's any more: a snapshot is needed.
    Resync(String),
    /// The store has ended.
    Closed,
}

/// Which of how many streams.
pub(super) type Which = (u16, u16);

/// Carries out an entry of a stream.
pub(super) fn apply(core: &Core, entry: &Entry<'_>, which: Which) -> Result<(), Refusal> {
    match entry {
        Entry::Effects(requests) | Entry::Part(_, requests) => carry_out(core, requests, which),
        Entry::EarlierRunsSettled => Ok(()),
        Entry::Dropped { transactions, .. } if transactions.is_empty() => Ok(()),
        Entry::Dropped { .. } | Entry::Skipped { .. } => Err(Refusal::Resync(
            "a transaction that was applied here was torn by a crash of the primary".to_owned(),
        )),
        Entry::Position(_)
        | Entry::Reached(_)
        | Entry::SnapshotBegin(_)
        | Entry::SnapshotEnd { .. }
        | Entry::Piece(_) => Err(Refusal::Resync("it sent what no stream has".to_owned())),
    }
}

fn is_flush(args: Args<'_>) -> bool {
    args.at(0) == b"FLUSHALL" || args.at(0) == b"FLUSHDB"
}

/// Carries out all requests of an entry at once.
fn carry_out(core: &Core, requests: &Requests<'_>, which: Which) -> Result<(), Refusal> {
    let mut owners = Vec::new();
    let mut is_flushing = false;
    requests.for_each(|args| {
        is_flushing |= is_flush(args);
        let key = key_of_effect(args);
        owners.extend(key.map(|key| core.map.owner_of_key(key).index()));
    });
    owners.sort_unstable();
    owners.dedup();
    let reach = if is_flushing {
        Reach::Each
    } else {
        Reach::Owners(owners)
    };
    let mut held = core.hold(&reach).map_err(|_| Refusal::Closed)?;
    set_mode(&mut held, ExpiryMode::Ignore);
    let mut failure = None;
    requests.for_each(|args| {
        if failure.is_none() {
            failure = run(core, &mut held, args, which).err();
        }
    });
    set_mode(&mut held, ExpiryMode::Hide);
    drop(held);
    core.waiters.wake();
    failure.map_or(Ok(()), |text| Err(Refusal::Resync(text)))
}

fn set_mode(held: &mut Held<'_>, mode: ExpiryMode) {
    held.shards()
        .for_each(|(_, shard)| shard.keyspace.set_expiry_mode(mode));
}

fn run(core: &Core, held: &mut Held<'_>, args: Args<'_>, which: Which) -> Result<(), String> {
    if is_flush(args) {
        remove_keys_of(held, which);
        return Ok(());
    }
    // Libraries of functions are no keys: a store runs no scripts.
    if args.at(0) == b"FUNCTION" {
        return Ok(());
    }
    let describe = |error: String| {
        let name = String::from_utf8_lossy(args.at(0)).into_owned();
        format!("{name} cannot be carried out: {error}")
    };
    let command = COMMANDS
        .find(args)
        .map_err(|error| describe(error.to_string()))?;
    let key = key_of_effect(args).unwrap_or_default();
    let reach = Reach::One(core.map.owner_of_key(key).index());
    let ran = held.run(command, args, &reach);
    ran.map(drop).map_err(|error| describe(error.to_string()))
}

/// Removes every key that the primary's shard owns.
pub(super) fn remove_keys_of(held: &mut Held<'_>, (shard, shards): Which) {
    let map = SlotMap::new(shards);
    for (_, own) in held.shards() {
        if shards == 1 {
            own.keyspace.clear();
            continue;
        }
        let keys = own.keyspace.iter().map(|entry| entry.key().to_vec());
        let keys: Vec<Vec<u8>> = keys
            .filter(|key| map.owner_of_key(key).0 == shard)
            .collect();
        for key in keys {
            own.keyspace.take(&key);
        }
    }
}
