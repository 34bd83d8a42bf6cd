//! Applies the primary's log entries and snapshots to the store's shards, each atomically.

use crate::core::Core;
use crate::held::Held;
use crate::reach::Reach;
use crate::shard::guarded;
use crate::{KevyError, KevyResult};
use kevy_engine::Keyspace;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::routing::{Keyspaces, Route, apply_routed, lenders, replay_routed, route};
use kevy_log::{Effect, Replayer, SnapshotReader};
use kevy_proto::ids::ShardId;
use kevy_proto::log::{Entry, Requests, split_effect};
use kevy_proto::resp::Args;
use kevy_proto::time::Now;

/// The result of applying data from the primary, with the reason for a failure.
pub(super) type Applied = Result<(), String>;

impl Keyspaces for Held<'_> {
    fn keyspace(&mut self, id: ShardId) -> &mut Keyspace {
        &mut self
            .shard(id.index())
            .expect("the entry's shards are held")
            .keyspace
    }
}

/// Applies one entry under the locks of all shards that it reads or writes. Function libraries are skipped: a store runs no scripts.
///
/// # Errors
/// If the store is closed or broken.
pub(super) fn apply_entry(
    core: &Core,
    replayer: &mut Replayer,
    entry: &Requests<'_>,
) -> KevyResult<Applied> {
    let mut held = match reach_of(core, entry) {
        Ok(reach) => core.hold(&reach)?,
        Err(failure) => return Ok(Err(failure)),
    };
    let (now, mut applied) = (held.now, Ok(()));
    // Expiry is off during the replay, so that each change sees the same keys as it did on the primary.
    set_mode(&mut held, ExpiryMode::Ignore);
    entry.for_each(|args| {
        let result = apply_routed(&mut held, core.map, args, |held, id| {
            let (shard, effect) = (held.shard(id.index())?, Effect::parse(args)?);
            let result = guarded(|| {
                replayer.apply_effect(&mut shard.keyspace, &mut shard.effects, effect, now)
            });
            shard.is_broken |= matches!(result, Err(KevyError::Broken));
            result
        });
        if applied.is_ok() {
            applied = result.map_err(|error| failure(args, &error));
        }
    });
    set_mode(&mut held, ExpiryMode::Hide);
    held.shards()
        .for_each(|(_, shard)| shard.keyspace.update_indexes());
    drop(held);
    core.waiters.wake();
    Ok(applied)
}

/// Returns the shards to lock for an entry. It also parses every command, so that an unknown one from a newer
/// primary fails before any part of the entry is applied.
fn reach_of(core: &Core, entry: &Requests<'_>) -> Result<Reach, String> {
    let (mut owners, mut needs_all, mut unknown) = (Vec::new(), false, None);
    entry.for_each(|effect| {
        match route(core.map, effect) {
            Route::Libraries => return,
            Route::Every => needs_all = true,
            Route::One(id) => owners.push(id),
            Route::Borrowing(id) => {
                owners.extend(lenders(core.map, effect).into_iter().chain([id]));
            }
        }
        if let Err(error) = Effect::parse(effect) {
            unknown.get_or_insert_with(|| failure(effect, &error.into()));
        }
    });
    match (unknown, &owners[..]) {
        (Some(failure), _) => Err(failure),
        (None, _) if needs_all => Ok(Reach::Each),
        (None, [only]) => Ok(Reach::One(only.index())),
        (None, _) => Ok(Reach::owners(owners.into_iter())),
    }
}

fn failure(effect: Args<'_>, error: &KevyError) -> String {
    let name = String::from_utf8_lossy(split_effect(effect).1.at(0));
    format!("Cannot apply {name} from the primary: {error}")
}

fn set_mode(held: &mut Held<'_>, mode: ExpiryMode) {
    held.shards()
        .for_each(|(_, shard)| shard.keyspace.set_expiry_mode(mode));
}

/// A snapshot that is being received from the primary. Readers see the old keys until it is complete.
pub(super) struct Snapshot {
    reader: SnapshotReader,
    keyspaces: Vec<Keyspace>,
    /// The key count that the snapshot's last entry declares.
    keys: Option<u64>,
    loaded: Applied,
}

impl Snapshot {
    pub(super) fn new(core: &Core) -> Self {
        let replacement = |index| core.lock_shard(index).replacement();
        Self {
            reader: SnapshotReader::default(),
            keyspaces: (0..core.shards.len()).map(replacement).collect(),
            keys: None,
            loaded: Ok(()),
        }
    }

    /// Loads the next chunk. An error is kept, and reported by [`Snapshot::install`].
    pub(super) fn take(&mut self, chunk: &[u8], now: Now) {
        if self.loaded.is_err() {
            return;
        }
        self.loaded = self.reader.take(chunk, |entry| match entry {
            Entry::Effects(requests) => replay_routed(&mut self.keyspaces, now, requests)
                .map_err(|request| format!("cannot apply the command {request}")),
            Entry::SnapshotEnd { keys } => {
                self.keys = Some(*keys);
                Ok(())
            }
            Entry::SnapshotBegin(_) | Entry::Reached(_) => Ok(()),
            Entry::Part(..)
            | Entry::Piece(_)
            | Entry::Dropped { .. }
            | Entry::Skipped { .. }
            | Entry::Position(_)
            | Entry::EarlierRunsSettled => Err("it has an unexpected entry type".into()),
        });
    }

    /// Replaces all keys of the store, if the snapshot is complete.
    ///
    /// # Errors
    /// If the store is closed or broken.
    pub(super) fn install(self, core: &Core) -> KevyResult<Applied> {
        let found: usize = self.keyspaces.iter().map(Keyspace::len).sum();
        if self.loaded.is_err() {
            return Ok(self.loaded);
        }
        if !self.reader.is_whole() || self.keys != Some(found as u64) {
            return Ok(Err(format!("it is incomplete after {found} keys")));
        }
        for ((_, shard), keyspace) in core.hold(&Reach::Each)?.shards().zip(self.keyspaces) {
            shard.keyspace.exchange_keys(keyspace);
        }
        core.waiters.wake();
        Ok(Ok(()))
    }
}
