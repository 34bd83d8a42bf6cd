//! Applies the primary's entries to the store's keys, which are sharded differently.
//!
//! While the streams are not at a consistent cut, a server rejects reads. A store serves its last consistent state instead: it
//! stages the changes, and publishes them at once. Entries are applied to copies of the keys, not queued, so the size of the data
//! set bounds what is staged.

use crate::KevyResult;
use crate::core::{Core, random};
use crate::held::Held;
use crate::reach::Reach;
use crate::shard::run_on;
use kevy_engine::keyspace::ExpiryMode;
use kevy_engine::{Effects, Keyspace};
use kevy_log::{COMMANDS, changes_libraries};
use kevy_proto::ids::ShardId;
use kevy_proto::log::key_of_effect;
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
    /// The visible keys that `keyspace` supersedes; `None` for all keys of the stream.
    replaced: Option<HashSet<Vec<u8>>>,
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
            is_visible &= COMMANDS.find(args).is_ok();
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
                let name = String::from_utf8_lossy(args.at(0));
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
        let (command, now) = (COMMANDS.find(args)?, held.now);
        let Some(key) = key_of_effect(args) else {
            if is_visible {
                self.flush(held, |other| other == stream);
            } else {
                self.replace(stream, empty_keyspace());
            }
            return Ok(());
        };
        let shard = held.shard(self.core.map.owner_of_key(key).index())?;
        if is_visible {
            return shard.run(command, args, now).map(drop);
        }
        let staged = self.staged.entry(stream).or_insert_with(|| Staged {
            keyspace: empty_keyspace(),
            replaced: Some(HashSet::new()),
        });
        if let Some(replaced) = staged.replaced.as_mut().filter(|keys| !keys.contains(key))
            && let Some(copy) = shard.keyspace.copy_as(key, key)
        {
            replaced.insert(key.to_vec());
            staged.keyspace.put(copy);
        }
        let effects = &mut Effects::off();
        run_on(&mut staged.keyspace, effects, command, args, now).map(drop)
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
            for key in staged.replaced.iter().flatten() {
                held.shard(owner(key))?.keyspace.take(key);
            }
            for key in keys_of(&staged.keyspace, |_| true) {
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
                for key in keys_of(&shard.keyspace, is_selected) {
                    shard.keyspace.take(&key);
                }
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

fn keys_of(keyspace: &Keyspace, selects: impl Fn(&[u8]) -> bool) -> Vec<Vec<u8>> {
    let selected = keyspace.iter().filter(|entry| selects(entry.key()));
    selected.map(|entry| entry.key().to_vec()).collect()
}

pub(super) fn empty_keyspace() -> Keyspace {
    let mut keyspace = Keyspace::new(random());
    keyspace.set_expiry_mode(ExpiryMode::Ignore);
    keyspace
}
