//! Applies the primary's entries to the store's keys, which are sharded differently.
//!
//! While the streams are not at a consistent cut, a server rejects reads. A store serves its last consistent state instead: it
//! stages the changes, and publishes them at once. Entries are applied to copies of the keys, not queued, so the size of the data
//! set bounds what is staged.

use crate::core::{Core, random};
use crate::held::Held;
use crate::reach::Reach;
use crate::shard::guarded;
use crate::{KevyError, KevyResult};
use kevy_engine::keyspace::ExpiryMode;
use kevy_engine::number::database_below;
use kevy_engine::{Effects, Keyspace};
use kevy_log::{Effect, Replayer, changes_libraries};
use kevy_proto::command::Kind;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{MAX_DATABASES, key_of_effect, split_effect};
use kevy_proto::resp::Args;
use kevy_proto::slot::SlotMap;
use kevy_replicate::Incoming;
use std::collections::{BTreeMap, HashSet};

/// Changes the store's keys for the streams of one primary.
pub(super) struct Applier<'a> {
    core: &'a Core,
    /// Which stream carries which keys.
    streams: SlotMap,
    staged: BTreeMap<ShardId, Staged>,
}

/// One stream's changes that readers do not see yet.
struct Staged {
    keyspace: Keyspace,
    /// The visible keys that `keyspace` supersedes, with their databases; `None` for all keys of the stream.
    replaced: Option<HashSet<(u32, Vec<u8>)>>,
}

impl Staged {
    fn nothing() -> Self {
        Self {
            keyspace: empty_keyspace(),
            replaced: Some(HashSet::new()),
        }
    }

    /// Copies a key of the database that is selected in `visible`, unless it is superseded.
    fn copy(&mut self, visible: &Keyspace, key: &[u8]) {
        if let Some(replaced) = &mut self.replaced
            && visible.held(key).is_some()
            && replaced.insert((visible.database(), key.to_vec()))
            && let Some(copy) = visible.copy_as(key, key)
        {
            self.keyspace.put(copy);
        }
    }
}

impl<'a> Applier<'a> {
    pub(super) fn new(core: &'a Core, streams: u16) -> Self {
        Self {
            core,
            streams: SlotMap::new(streams),
            staged: BTreeMap::new(),
        }
    }

    pub(super) fn has_staged(&self, stream: ShardId) -> bool {
        self.staged.contains_key(&stream)
    }

    /// Stages `keyspace` in place of all keys of a stream.
    pub(super) fn replace(&mut self, stream: ShardId, keyspace: Keyspace) {
        let replaced = None;
        self.staged.insert(stream, Staged { keyspace, replaced });
    }

    /// Applies entries atomically, or stages them unless the state after them `is_consistent`. Returns the first failure of each
    /// stream.
    pub(super) fn apply(
        &mut self,
        batch: &[(ShardId, Incoming)],
        is_consistent: bool,
    ) -> KevyResult<BTreeMap<ShardId, String>> {
        let mut is_visible = is_consistent && self.staged.is_empty();
        let mut needed = vec![false; self.core.shards.len()];
        for_each_request(batch, |_, args| {
            // A newer primary's command must not fail halfway through a visible transaction.
            is_visible &= Effect::parse(args).is_ok();
            match key_of_effect(args) {
                Some(key) => needed[self.core.map.owner_of_key(key).index()] = true,
                None => needed.fill(true),
            }
        });
        let owners = (0..needed.len()).filter(|index| needed[*index]);
        let mut held = self.core.hold(&Reach::Owners(owners.collect()))?;
        set_mode(&mut held, ExpiryMode::Ignore);
        let mut failures = BTreeMap::new();
        for_each_request(batch, |stream, args| {
            if let Err(error) = self.run(&mut held, stream, args, is_visible) {
                let name = String::from_utf8_lossy(split_effect(args).1.at(0));
                let failure = || format!("Cannot apply {name} from the primary: {error}");
                failures.entry(stream).or_insert_with(failure);
            }
        });
        set_mode(&mut held, ExpiryMode::Hide);
        drop(held);
        self.core.waiters.wake();
        Ok(failures)
    }

    fn run(
        &mut self,
        held: &mut Held<'_>,
        stream: ShardId,
        args: Args<'_>,
        is_visible: bool,
    ) -> KevyResult<()> {
        let (effect, now) = (Effect::parse(args)?, held.now);
        let Effect {
            database,
            command,
            args,
        } = effect;
        let apply = |keyspace: &mut Keyspace, effects: &mut Effects| {
            guarded(|| Replayer::default().apply_effect(keyspace, effects, effect, now))
        };
        let staged = match key_of_effect(args) {
            None if is_visible => return self.run_on_databases(held, stream, database, args),
            None if command.kind() == Kind::FlushAll => {
                self.replace(stream, empty_keyspace());
                return Ok(());
            }
            None => self.stage_all(held, stream),
            Some(key) => {
                let shard = held.shard(self.core.map.owner_of_key(key).index())?;
                shard.keyspace.select(database);
                if is_visible {
                    let applied = apply(&mut shard.keyspace, &mut shard.effects);
                    shard.is_broken |= matches!(applied, Err(KevyError::Broken));
                    return applied;
                }
                let staged = self.staged.entry(stream).or_insert_with(Staged::nothing);
                staged.copy(&shard.keyspace, key);
                staged
            }
        };
        apply(&mut staged.keyspace, &mut Effects::off())
    }

    /// Applies a flush or a swap to the visible keys of one stream.
    fn run_on_databases(
        &self,
        held: &mut Held<'_>,
        stream: ShardId,
        database: u32,
        args: Args<'_>,
    ) -> KevyResult<()> {
        let is_of_stream = |key: &[u8]| self.streams.owner_of_key(key) == stream;
        match args.at(0) {
            b"SWAPDB" => {
                let index = |at| database_below(args.at(at), MAX_DATABASES);
                let pair = [index(1)?, index(2)?];
                for (_, shard) in held.shards() {
                    let effects = &mut Effects::off();
                    shard.keyspace.swap_keys(pair, is_of_stream, effects);
                }
            }
            b"FLUSHDB" => held.shards().for_each(|(_, shard)| {
                remove(&mut shard.keyspace, |of, key| {
                    of == database && is_of_stream(key)
                });
            }),
            _ => self.flush(held, |other| other == stream),
        }
        Ok(())
    }

    /// Copies all keys of a stream that are not staged yet.
    fn stage_all(&mut self, held: &mut Held<'_>, stream: ShardId) -> &mut Staged {
        let staged = self.staged.entry(stream).or_insert_with(Staged::nothing);
        let is_of_stream = |key: &[u8]| self.streams.owner_of_key(key) == stream;
        if staged.replaced.is_some() {
            for (_, shard) in held.shards() {
                for (database, key) in shard.keyspace.keys_where(|_, of| is_of_stream(of.key())) {
                    shard.keyspace.select(database);
                    staged.copy(&shard.keyspace, &key);
                }
            }
        }
        staged.replaced = None;
        staged
    }

    /// Makes all that is staged visible at once.
    pub(super) fn publish(&mut self) -> KevyResult<()> {
        if self.staged.is_empty() {
            return Ok(());
        }
        let all = std::mem::take(&mut self.staged);
        let owner = |key: &[u8]| self.core.map.owner_of_key(key).index();
        let mut held = self.core.hold(&Reach::Each)?;
        self.flush(&mut held, |stream| {
            all.get(&stream).is_some_and(|own| own.replaced.is_none())
        });
        for mut staged in all.into_values() {
            for (database, key) in staged.replaced.iter().flatten() {
                let keyspace = &mut held.shard(owner(key))?.keyspace;
                keyspace.select(*database);
                keyspace.take(key);
            }
            for (database, key) in staged.keyspace.keys_where(|_, _| true) {
                staged.keyspace.select(database);
                if let Some(entry) = staged.keyspace.take(&key) {
                    held.shard(owner(&key))?.keyspace.put(entry);
                }
            }
        }
        drop(held);
        self.core.waiters.wake();
        Ok(())
    }

    /// Removes the visible keys of the streams that `selects` accepts.
    fn flush(&self, held: &mut Held<'_>, selects: impl Fn(ShardId) -> bool) {
        let streams = || (0..self.streams.shards()).map(ShardId);
        let is_selected = |key: &[u8]| selects(self.streams.owner_of_key(key));
        for (_, shard) in held.shards() {
            if streams().all(&selects) {
                shard.keyspace.clear();
            } else if streams().any(&selects) {
                remove(&mut shard.keyspace, |_, key| is_selected(key));
            }
        }
    }
}

/// Skips function libraries: a store runs no scripts.
fn for_each_request(batch: &[(ShardId, Incoming)], mut take: impl FnMut(ShardId, Args<'_>)) {
    for (stream, entry) in batch {
        entry.requests().for_each(|args| {
            if !changes_libraries(args) {
                take(*stream, args);
            }
        });
    }
}

fn set_mode(held: &mut Held<'_>, mode: ExpiryMode) {
    held.shards()
        .for_each(|(_, shard)| shard.keyspace.set_expiry_mode(mode));
}

/// Removes the keys that `selects` accepts with their databases.
fn remove(keyspace: &mut Keyspace, selects: impl Fn(u32, &[u8]) -> bool) {
    for (database, key) in keyspace.keys_where(|database, of| selects(database, of.key())) {
        keyspace.select(database);
        keyspace.take(&key);
    }
}

pub(super) fn empty_keyspace() -> Keyspace {
    let mut keyspace = Keyspace::new(random());
    keyspace.set_expiry_mode(ExpiryMode::Ignore);
    keyspace
}
