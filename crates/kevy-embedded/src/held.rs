//! The shard locks that a command or a transaction holds, and the operations that need them.
//!
//! All locks are taken up front, in ascending shard order, to prevent deadlocks. The clocks are read after
//! the last lock, so the commands on a shard get their timestamps in the order in which they run.

use crate::core::Core;
use crate::reach::Reach;
use crate::shard::{Ran, Shard};
use crate::{KevyError, KevyResult};
use bytes::{Bytes, BytesMut};
use kevy_engine::keyspace::RenameByName;
use kevy_engine::{Command, Effects};
use kevy_log::commit_groups::Records;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::log::{Requests, key_of_effect, push_encoded_effects};
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_proto::time::Now;
use std::sync::MutexGuard;

type Guard<'a> = (usize, MutexGuard<'a, Shard>);

/// A position in one shard's buffer of changes to log (effects): the number of commands and bytes before it.
#[derive(Clone, Copy, Debug, Default)]
struct Prefix {
    /// The shard's position among those that are held.
    position: usize,
    count: u64,
    bytes: usize,
}

/// A set of locked shards, in ascending order.
#[derive(Debug)]
pub(crate) struct Held<'a> {
    core: &'a Core,
    first: Guard<'a>,
    others: Vec<Guard<'a>>,
    /// Constraints on the log order: each shard's changes up to these positions are logged first, in this order. That is needed when
    /// replaying a change reads another shard's keys.
    ordered: Vec<Prefix>,
    /// The total change count of the held shards when they were locked.
    changes_before: u64,
    /// Whether the statistics of some locked shards were [copied for lock-free reading](crate::figures). The copies must be
    /// invalidated before the shards are unlocked.
    has_published: bool,
    /// Whether the locks were taken for a read command under `AppendFsync::Always`. A read waits only for the fsync of the keys
    /// that it uses, and not for all unsynced changes in its shards.
    pub(crate) is_read: bool,
    /// The time at which the commands under these locks run.
    pub(crate) now: Now,
}

impl<'a> Held<'a> {
    /// Locks shard `first`, and then `others`. The indices must be ascending.
    ///
    /// # Errors
    /// [`KevyError::Broken`] if a panic may have corrupted one of the shards, and [`KevyError::Closed`] if the store is closed.
    pub(crate) fn lock(
        core: &'a Core,
        first: usize,
        others: impl Iterator<Item = usize>,
    ) -> KevyResult<Self> {
        let held = Self::lock_even_if_closed(core, first, others)?;
        // Check for shutdown only after locking. Shutdown sets its flag and then locks each shard, so it either waits for this
        // call or makes it fail here.
        core.check_open()?;
        Ok(held)
    }

    /// Locks the shards even if the store is closed. A cluster member needs this to hand its key prefixes over during shutdown.
    pub(crate) fn lock_even_if_closed(
        core: &'a Core,
        first: usize,
        others: impl Iterator<Item = usize>,
    ) -> KevyResult<Self> {
        let pass_turnstile = |index| {
            if let Some(log) = &core.log {
                log.turnstile.pass(index);
            }
        };
        pass_turnstile(first);
        let first = (first, core.lock_shard(first));
        let mut locked: Vec<Guard<'a>> = Vec::with_capacity(others.size_hint().0);
        let mut has_published = false;
        for index in others {
            pass_turnstile(index);
            let shard = core.try_lock_shard(index).unwrap_or_else(|| {
                // Before blocking, make the statistics of the shards locked so far readable without their locks. The thread that
                // holds this shard may be calling `Store::info` in a transaction, and would otherwise wait for them forever.
                for (index, shard) in std::iter::once(&first).chain(&locked) {
                    core.published[*index].set(shard);
                }
                has_published = true;
                core.lock_shard(index)
            });
            locked.push((index, shard));
        }
        let mut held = Self {
            core,
            first,
            others: locked,
            ordered: Vec::new(),
            changes_before: 0,
            has_published,
            is_read: false,
            now: core.clock.now(),
        };
        if held.shards().any(|(_, shard)| shard.is_broken) {
            return Err(KevyError::Broken);
        }
        let (needs_values, needs_keys) = (core.needs_values(), core.replica_needs_values());
        for (_, shard) in held.shards() {
            shard.keyspace.allow_derived_effects(!needs_values);
            shard.keyspace.allow_scoped_effects(!needs_keys);
            shard.keyspace.set_rename_by_name(if needs_values {
                RenameByName::Never
            } else {
                RenameByName::WithinSlot
            });
            // The embedded API uses database 0, but a replicated write may have left another database selected.
            shard.keyspace.select(0);
            shard.effects.set_database(0);
        }
        held.changes_before = held.changes();
        Ok(held)
    }

    /// [Publishes](crate::figures) the statistics of the held shards that a command with this `reach` may have changed.
    pub(crate) fn publish_figures(&mut self, reach: &Reach) {
        self.has_published = true;
        let core = self.core;
        for (index, shard) in self.shards() {
            if !matches!(reach, Reach::One(only) if *only != index) {
                core.published[index].set(shard);
            }
        }
    }

    fn effects(&self) -> impl Iterator<Item = &Effects> {
        let all = std::iter::once(&self.first).chain(&self.others);
        all.map(|(_, shard)| &shard.effects)
    }

    fn changes(&self) -> u64 {
        self.effects().map(Effects::changes).sum()
    }

    /// Returns the encoded size of the changes that have not been committed yet.
    pub(crate) fn effect_bytes(&self) -> usize {
        self.effects()
            .map(|effects| effects.encoded().bytes().len())
            .sum()
    }

    /// An upper bound on the size of the log entry for the uncommitted changes.
    pub(crate) fn entry_bytes(&self) -> usize {
        /// Room for the entry's kind byte and the longest encoded count.
        const HEAD_BYTES: usize = 11;
        HEAD_BYTES + self.effect_bytes()
    }

    /// Passes the recorded changes (effects) of all held shards to `take`, in an order that is valid for sequential replay.
    fn for_each_effect(&self, mut take: impl FnMut(Requests<'_>)) {
        if self.others.is_empty() {
            return take(self.first.1.effects.encoded());
        }
        if !self.ordered.is_empty() {
            return self.for_each_ordered(take);
        }
        // A flush or database swap has no key and is recorded by every shard, but must be logged only once. Each round emits all shards'
        // changes up to the next such command, and then one copy of that command.
        for round in 0..usize::MAX {
            let mut keyless = None;
            for effects in self.effects() {
                let mut passed = 0;
                effects.encoded().walk(|effect, encoded| {
                    let has_key = key_of_effect(effect).is_some();
                    if passed == round && has_key {
                        take(Requests::encoded(1, encoded));
                    } else if passed == round {
                        keyless.get_or_insert_with(|| encoded.to_vec());
                    }
                    passed += usize::from(!has_key);
                });
            }
            let Some(encoded) = keyless else { return };
            take(Requests::encoded(1, &encoded));
        }
    }

    #[cold]
    fn for_each_ordered(&self, mut take: impl FnMut(Requests<'_>)) {
        let effects: Vec<_> = self.effects().map(Effects::encoded).collect();
        let mut taken = vec![Prefix::default(); effects.len()];
        for prefix in self.ordered.iter().copied().chain(self.prefixes()) {
            let before = std::mem::replace(&mut taken[prefix.position], prefix);
            let bytes = &effects[prefix.position].bytes()[before.bytes..prefix.bytes];
            take(Requests::encoded(prefix.count - before.count, bytes));
        }
    }

    /// Returns the current end position of each locked shard's buffer of changes.
    fn prefixes(&self) -> impl Iterator<Item = Prefix> {
        self.effects()
            .enumerate()
            .map(|(position, effects)| Prefix {
                position,
                count: effects.encoded().len(),
                bytes: effects.encoded().bytes().len(),
            })
    }

    /// Fixes the log order: the changes that shard `index` has recorded so far go before any others that are not ordered yet. Replay
    /// needs that when a command reads keys of another shard.
    pub(crate) fn order_effects(&mut self, index: usize) {
        let position = self.shards().position(|(held, _)| held == index);
        let prefix = position.and_then(|position| self.prefixes().nth(position));
        self.ordered.push(prefix.expect("the shard is held"));
    }

    /// Clears the changes recorded for the log, after they have been committed or rolled back, and updates the search indexes.
    pub(crate) fn clear_effects(&mut self) {
        self.ordered.clear();
        for (_, shard) in self.shards() {
            shard.effects.clear();
            shard.keyspace.update_indexes();
        }
    }

    /// Gathers the uncommitted changes of all locked shards in the first shard's `staged` buffer, to be queued for the log. Returns that
    /// shard's index and the buffer.
    pub(crate) fn stage(&mut self) -> (usize, &mut Records) {
        let mut staged = std::mem::take(&mut self.first.1.staged);
        self.for_each_effect(|effects| staged.extend(effects));
        self.first.1.staged = staged;
        (self.first.0, &mut self.first.1.staged)
    }

    /// Encodes the uncommitted changes of all locked shards into `out`, as one log entry.
    pub(crate) fn push_entry(&self, out: &mut BytesMut) {
        let mut count = 0;
        self.for_each_effect(|effects| count += effects.len());
        push_encoded_effects(out, &Requests::encoded(count, &[]));
        self.for_each_effect(|effects| out.extend_from_slice(effects.bytes()));
    }

    /// Returns the uncommitted changes of all locked shards, encoded as one log entry.
    pub(crate) fn entry(&self) -> Bytes {
        let mut entry = BytesMut::with_capacity(self.entry_bytes());
        self.push_entry(&mut entry);
        entry.freeze()
    }

    /// Whether anything was changed since the locks were taken.
    pub(crate) fn has_changed(&self) -> bool {
        self.changes() != self.changes_before
    }

    /// The shard `index`.
    ///
    /// # Errors
    /// If the shard is not among the locked ones.
    pub(crate) fn shard(&mut self, index: usize) -> KevyResult<&mut Shard> {
        if self.first.0 == index {
            return Ok(&mut self.first.1);
        }
        let found = self.others.iter_mut().find(|(held, _)| *held == index);
        found.map(|(_, shard)| &mut **shard).ok_or_else(|| {
            KevyError::InvalidInput(
                "the key is not part of this transaction; pass it to atomic_keys".to_owned(),
            )
        })
    }

    /// Every shard that is held, in order.
    pub(crate) fn shards(&mut self) -> impl Iterator<Item = (usize, &mut Shard)> {
        let first = std::iter::once(&mut self.first);
        let all = first.chain(self.others.iter_mut());
        all.map(|(index, shard)| (*index, &mut **shard))
    }

    /// How many shards are held.
    pub(crate) fn len(&self) -> usize {
        1 + self.others.len()
    }

    /// If `command` may use more memory, evicts keys from each held shard that is over its memory limit.
    ///
    /// # Errors
    /// [`KevyError::OutOfMemory`] if a shard is over its limit and has no key to evict.
    pub(crate) fn make_room(&mut self, command: &Command) -> KevyResult<()> {
        let limit_bytes = self.core.memory_limit_bytes();
        if limit_bytes == 0 || !command.flags.contains(Flags::DENYOOM) {
            return Ok(());
        }
        let (policy, now) = (self.core.config.eviction, self.now);
        let mut shards = self.shards();
        if shards.all(|(_, shard)| shard.make_room(limit_bytes, policy, now)) {
            Ok(())
        } else {
            Err(KevyError::OutOfMemory)
        }
    }

    /// Runs a command. All shards that it needs must be among the locked ones.
    ///
    /// # Errors
    /// If the command fails. [`KevyError::Broken`] if the engine panics.
    pub(crate) fn run(
        &mut self,
        command: &'static Command,
        args: Args<'_>,
        reach: &Reach,
    ) -> KevyResult<Ran> {
        let now = self.now;
        if matches!(command.kind, Kind::Query | Kind::DefineIndex) {
            return crate::indexes::run(self.core, self, command, args);
        }
        match reach {
            Reach::One(index) => self.shard(*index)?.run(command, args, now),
            Reach::Owners(_) | Reach::Each => {
                crate::sharded::run(self, self.core.map, command, args)
            }
        }
    }
}

impl Drop for Held<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.has_published {
            let core = self.core;
            self.shards()
                .for_each(|(index, _)| core.published[index].clear());
        }
    }
}

pub(crate) fn keys_of(command: &Command, args: Args<'_>) -> RequestBuffer {
    let mut positions = Vec::new();
    command.keys.positions(args, &mut positions);
    RequestBuffer::from_slices(positions.iter().map(|position| args.at(*position)))
}
