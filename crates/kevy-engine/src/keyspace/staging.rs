//! Staged renames, for a `RENAME` or `MOVE` that must log a large value. The value is first logged
//! in pieces under a hidden *staging key* in the new key's slot, followed by any changes made
//! meanwhile. The command itself then only logs a rename of the staging key.
//!
//! The staging key exists in the destination's log and on replicas, never in the destination's keyspace.

use super::staging_name::staging_name;
use super::transfer::{HIDDEN, with_deadline_effect};
use super::{Entry, Keyspace, RenameByName, Transfer, TransferProgress};
use crate::Effects;
use crate::commands::CommandIndex;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::BytesMut;
use core::sync::atomic::{AtomicBool, Ordering::SeqCst};
use kevy_proto::log::{DERIVE, Requests, is_label, key_of_effect, push_request, split_effect};
use kevy_proto::resp::Args;

/// A `RENAME` of a large value first logs it in chunks under a temporary key. This limits the number of such keys per destination shard.
const STAGING_KEYS: usize = 256;
/// While a large value is copied to the log for a `RENAME`, writes to it are buffered. The buffer is limited to this size, or to the
/// value's size if that is larger.
const CHANGES_BYTES: usize = 64 * 1024 * 1024;

/// A reservation of the temporary key under which a large value is logged before a rename. Dropping
/// it cancels the copy, unless a `RENAME` has used it.
#[derive(Debug)]
pub struct Staging(Arc<StagingKey>);

/// The temporary key under which a large value is logged before its rename. The source and destination shards share it.
#[derive(Debug)]
struct StagingKey {
    /// The database that contains the temporary key.
    database: u32,
    name: Box<[u8]>,
    is_cancelled: AtomicBool,
}

/// The large renames in progress into and out of a keyspace. Each first copies its value to the destination's log under a temporary key.
#[derive(Debug, Default)]
pub(super) struct Stagings {
    outgoing: Vec<Outgoing>,
    /// The temporary keys that renames into this keyspace have in its log.
    incoming: Vec<Incoming>,
    is_snapshot_waiting: bool,
}

#[derive(Debug)]
pub(crate) struct Outgoing {
    key: Arc<StagingKey>,
    /// The database of `from`.
    database: u32,
    from: Box<[u8]>,
    to: Box<[u8]>,
    transfer: Transfer,
    /// Whether the whole value has been copied to the log.
    is_copied: bool,
    /// The writes to `from` since copying began that are not yet logged for the temporary key. Each chunk is a command count and the
    /// encoded commands.
    changes: VecDeque<(u64, BytesMut)>,
    /// How many more bytes `changes` may hold.
    room_bytes: usize,
}

#[derive(Debug)]
struct Incoming {
    key: Arc<StagingKey>,
    /// The database in which the rename's temporary key was logged.
    database: u32,
    /// Whether a pending snapshot waits for this rename, because the rename began before the
    /// snapshot was due.
    is_awaited: bool,
}

impl Drop for Staging {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl StagingKey {
    fn cancel(&self) {
        self.is_cancelled.store(true, SeqCst);
    }

    fn is_valid(&self) -> bool {
        !self.is_cancelled.load(SeqCst)
    }
}

impl Keyspace {
    /// Whether renaming the local key `from` would log so large a value that it must be copied to
    /// the log incrementally first.
    pub fn needs_staging(&mut self, from: &[u8], to: &[u8]) -> bool {
        from != to && self.has_pieces(from) && !self.renames_by_name(from, to)
    }

    /// Whether `MOVE` must first copy the large value at `key` to the log incrementally: either the `MOVE` cannot be logged without the
    /// value, or a running snapshot would have to finish the value in one step.
    pub fn move_needs_staging(&mut self, key: &[u8]) -> bool {
        self.has_pieces(key)
            && (self.rename_by_name == RenameByName::Never || self.is_needed_by_snapshot(key))
    }

    /// On the destination shard: reserves a temporary key for a rename to `to` in the selected
    /// database. Returns `None` if too many are reserved. `random` makes the name unique.
    pub fn reserve_staging(&mut self, to: &[u8], random: u128) -> Option<Staging> {
        let incoming = &mut self.stagings.get_or_insert_default().incoming;
        let key = Arc::new(StagingKey {
            database: self.database,
            name: staging_name(to, random),
            is_cancelled: AtomicBool::new(false),
        });
        (incoming.len() < STAGING_KEYS).then(|| {
            incoming.push(Incoming {
                key: Arc::clone(&key),
                database: self.database,
                is_awaited: false,
            });
            Staging(key)
        })
    }

    /// On the source shard: begins to copy the large value at `from` to the temporary key reserved for its rename. The caller must log
    /// `effects` on the destination shard as one atomic write.
    pub fn begin_staging(
        &mut self,
        staging: &Staging,
        (from, to): (&[u8], &[u8]),
        effects: &mut Effects,
    ) {
        effects.set_database(staging.0.database);
        let Some(entry) = self.held_mut(from) else {
            return;
        };
        let room_bytes = entry.memory_bytes().max(CHANGES_BYTES);
        if let Some(transfer) = Transfer::begin(entry, &staging.0.name, effects) {
            transfer.emit_hiding(effects);
            self.stagings
                .get_or_insert_default()
                .outgoing
                .push(Outgoing {
                    key: Arc::clone(&staging.0),
                    database: self.database,
                    from: from.into(),
                    to: to.into(),
                    transfer,
                    is_copied: false,
                    changes: VecDeque::new(),
                    room_bytes,
                });
        }
    }

    /// On the source shard of a large rename: emits the next chunk of the value, or of its later changes, for the destination's log.
    /// Returns `Complete` once the `RENAME` itself can log the rest.
    pub fn advance_staging(
        &mut self,
        staging: &Staging,
        effects: &mut Effects,
    ) -> TransferProgress {
        let Some(mut outgoing) =
            self.take_outgoing(|outgoing| Arc::ptr_eq(&outgoing.key, &staging.0))
        else {
            return TransferProgress::Lost;
        };
        self.select(outgoing.database);
        effects.set_database(outgoing.key.database);
        let (bytes, before) = (self.piece_bytes(), effects.len());
        if outgoing.is_copied {
            outgoing.emit_changes(|effect| effects.emit(effect));
        } else {
            let entry = self.held_mut(&outgoing.from);
            match entry.map(|entry| outgoing.transfer.advance(entry, bytes, effects)) {
                Some(TransferProgress::Running) => {}
                Some(TransferProgress::Complete) => outgoing.is_copied = true,
                Some(TransferProgress::Lost) | None => return TransferProgress::Lost,
            }
        }
        if effects.len() > before {
            outgoing.transfer.emit_hiding(effects);
        }
        // If the value leaves its shard or table, wait until any running snapshot has written
        // it. Otherwise the rename would force the snapshot to finish it in one step.
        let stays = outgoing.database == outgoing.key.database
            && self.table_id_of(&outgoing.from) == self.table_id_of(&outgoing.to)
            && self.is_within_partition(&outgoing.from, &outgoing.to);
        let is_needed = !stays && self.is_needed_by_snapshot(&outgoing.from);
        let is_complete = outgoing.is_copied && outgoing.changes.is_empty() && !is_needed;
        self.stagings
            .get_or_insert_default()
            .outgoing
            .push(outgoing);
        if is_complete {
            TransferProgress::Complete
        } else {
            TransferProgress::Running
        }
    }

    /// Whether a large value is being copied to the log for a rename, so that all logged writes must be passed to
    /// [`Keyspace::note_for_stagings`].
    #[inline]
    pub fn has_stagings(&self) -> bool {
        self.stagings.is_some()
    }

    /// Forwards a logged write to the large renames in progress, so that a change to a source key also reaches its temporary copy. Call
    /// this for every write in this keyspace's log, except those that build such a copy.
    #[cold]
    pub fn note_for_stagings(&mut self, effect: Args<'_>) {
        if is_label(effect) {
            return;
        }
        let piece_bytes = self.piece_bytes();
        let (Some(stagings), Some(key)) = (&mut self.stagings, key_of_effect(effect)) else {
            return;
        };
        let (database, request) = split_effect(effect);
        let outgoing = stagings.outgoing.iter_mut();
        for outgoing in outgoing.filter(|outgoing| outgoing.is_from(database, key)) {
            outgoing.keep_change(request, piece_bytes);
        }
        // A logged write to a rename's temporary key is its final `RENAME` or its `DEL`. Either ends the rename, so
        // stop tracking it.
        for incoming in stagings
            .incoming
            .extract_if(.., |incoming| *incoming.key.name == *key)
        {
            incoming.key.cancel();
        }
        self.forget_ended_stagings();
    }

    /// Cancels the large renames into this keyspace whose temporary key `selects` accepts, and logs a `DEL` for each such key.
    pub fn cancel_stagings(&mut self, selects: impl Fn(&[u8]) -> bool, effects: &mut Effects) {
        let incoming = self.stagings.iter().flat_map(|stagings| &stagings.incoming);
        let incoming = incoming.filter(|incoming| selects(&incoming.key.name));
        incoming.for_each(|incoming| incoming.key.cancel());
        self.remove_cancelled_stagings(effects);
    }

    /// Emits a `DEL` for the temporary key of each cancelled rename.
    pub fn remove_cancelled_stagings(&mut self, effects: &mut Effects) {
        if let Some(stagings) = &mut self.stagings {
            for incoming in stagings
                .incoming
                .extract_if(.., |incoming| !incoming.key.is_valid())
            {
                effects.in_database(incoming.database, |effects| {
                    effects.emit_unnoticed(&[b"DEL", &incoming.key.name]);
                });
            }
            self.forget_ended_stagings();
        }
    }

    /// Whether a due snapshot should wait because it would cancel a rename whose large value is still being copied to the log. It waits
    /// only for the renames that were running at the first call, so neither side starves.
    pub fn stagings_delay_snapshot(&mut self) -> bool {
        let Some(stagings) = &mut self.stagings else {
            return false;
        };
        if !core::mem::replace(&mut stagings.is_snapshot_waiting, true) {
            stagings
                .incoming
                .iter_mut()
                .for_each(|incoming| incoming.is_awaited = true);
        }
        stagings
            .incoming
            .iter()
            .any(|incoming| incoming.is_awaited && incoming.key.is_valid())
    }

    /// Cancels the unfinished large renames into this keyspace when a snapshot begins, since it replaces the log that holds their partial
    /// copies. Their temporary keys go into the snapshot, so that replicas still get a `DEL` for them after a restart. Returns the number
    /// of these keys.
    pub(super) fn cancel_incoming_stagings(&mut self, snapshot: &mut Effects) -> u64 {
        let Some(stagings) = &mut self.stagings else {
            return 0;
        };
        stagings.is_snapshot_waiting = false;
        for incoming in &stagings.incoming {
            incoming.key.cancel();
            snapshot.set_database(incoming.database);
            snapshot.emit(&[b"SET", &incoming.key.name, b"", b"PXAT", HIDDEN]);
        }
        stagings.incoming.len() as u64
    }

    /// Cancels every `RENAME` or `MOVE` that is still copying a large value to the log, because all keys were removed or replaced.
    pub(super) fn cancel_all_stagings(&mut self) {
        if let Some(stagings) = self.stagings.take() {
            stagings
                .incoming
                .iter()
                .for_each(|incoming| incoming.key.cancel());
        }
    }

    /// Whether a large value is being copied to the log for a `RENAME` or `MOVE` into a database other than the selected one.
    pub(super) fn is_staging_elsewhere(&self) -> bool {
        let mut incoming = self.stagings.iter().flat_map(|stagings| &stagings.incoming);
        incoming.any(|incoming| incoming.database != self.database)
    }

    /// Cancels the unfinished large renames whose source or temporary key is flushed. `is_flushed` receives a database and a key.
    pub(super) fn cancel_stagings_of_flushed(&mut self, is_flushed: impl Fn(u32, &[u8]) -> bool) {
        self.cancel_stagings_from(&is_flushed);
        if let Some(stagings) = &mut self.stagings {
            let flushed = stagings.incoming.extract_if(.., |incoming| {
                is_flushed(incoming.database, &incoming.key.name)
            });
            flushed.for_each(|incoming| incoming.key.cancel());
        }
    }

    /// Cancels the unfinished large renames affected by a `SWAPDB` of `pair`. `selects` accepts the keys that are swapped.
    pub(super) fn cancel_stagings_of_swapped(
        &mut self,
        pair: [u32; 2],
        selects: impl Fn(&[u8]) -> bool,
    ) {
        self.cancel_stagings_from(|database, key| pair.contains(&database) && selects(key));
        for incoming in self
            .stagings
            .iter_mut()
            .flat_map(|stagings| &mut stagings.incoming)
        {
            if pair.contains(&incoming.database) && selects(&incoming.key.name) {
                incoming.key.cancel();
                incoming.database = pair[usize::from(incoming.database == pair[0])];
            }
        }
    }

    fn cancel_stagings_from(&mut self, is_gone: impl Fn(u32, &[u8]) -> bool) {
        let outgoing = self.stagings.iter().flat_map(|stagings| &stagings.outgoing);
        let outgoing = outgoing.filter(|outgoing| is_gone(outgoing.database, &outgoing.from));
        outgoing.for_each(|outgoing| outgoing.key.cancel());
        self.forget_ended_stagings();
    }

    /// Removes and returns the pending rename of `from` to `to` (a database and a key), if its value is fully copied to the log.
    pub(crate) fn take_staged(&mut self, from: &[u8], to: (u32, &[u8])) -> Option<Outgoing> {
        let database = self.database;
        self.take_outgoing(|outgoing| {
            outgoing.is_copied
                && outgoing.is_from(database, from)
                && (outgoing.key.database, &*outgoing.to) == to
        })
    }

    fn take_outgoing(&mut self, is_wanted: impl Fn(&Outgoing) -> bool) -> Option<Outgoing> {
        let outgoing = &mut self.stagings.as_mut()?.outgoing;
        let at = outgoing
            .iter()
            .position(|outgoing| outgoing.key.is_valid() && is_wanted(outgoing))?;
        Some(outgoing.swap_remove(at))
    }

    fn forget_ended_stagings(&mut self) {
        let Some(mut stagings) = self.stagings.take() else {
            return;
        };
        for outgoing in stagings
            .outgoing
            .extract_if(.., |outgoing| !outgoing.key.is_valid())
        {
            self.in_database(outgoing.database, |keyspace| {
                if let Some(entry) = keyspace.held_mut(&outgoing.from) {
                    outgoing.transfer.abandon(entry);
                }
            });
        }
        if !stagings.outgoing.is_empty() || !stagings.incoming.is_empty() {
            self.stagings = Some(stagings);
        }
    }
}

impl Outgoing {
    /// Completes a large rename in the log: emits the remaining changes, renames the temporary copy to the destination, and restores the
    /// deadline of `moved`.
    pub(crate) fn emit_rename(mut self, moved: &Entry, effects: &mut Effects) {
        effects.in_database(self.key.database, |effects| {
            while self.emit_changes(|effect| effects.emit_unnoticed(effect)) {}
            effects.emit(&[b"DEL", &self.to]);
            effects.emit_unnoticed(&[b"RENAME", &self.key.name, &self.to]);
            with_deadline_effect(&self.to, moved.deadline_ms(), |effect| {
                effects.emit_unnoticed(effect);
            });
        });
    }

    fn is_from(&self, database: u32, key: &[u8]) -> bool {
        self.database == database && *self.from == *key
    }

    fn keep_change(&mut self, effect: Args<'_>, piece_bytes: usize) {
        // These commands replace or remove the source value, which invalidates the copy made for the rename.
        if matches!(effect.at(0), b"DEL" | b"RENAME" | b"MOVE" | b"SET" | DERIVE) {
            return self.key.cancel();
        }
        if self
            .changes
            .back()
            .is_none_or(|(_, bytes)| bytes.len() >= piece_bytes)
        {
            self.changes.push_back((0, BytesMut::new()));
        }
        if let Some((count, bytes)) = self.changes.back_mut() {
            let before = bytes.len();
            push_request(bytes, effect);
            *count += 1;
            match self.room_bytes.checked_sub(bytes.len() - before) {
                Some(left) => self.room_bytes = left,
                None => self.key.cancel(),
            }
        }
    }

    /// Emits the oldest chunk of buffered changes, rewritten to apply to the rename's temporary key. Returns false if there is none.
    fn emit_changes(&mut self, mut emit: impl FnMut(&[&[u8]])) -> bool {
        let Some((count, bytes)) = self.changes.pop_front() else {
            return false;
        };
        self.room_bytes += bytes.len();
        let (commands, mut positions) = (CommandIndex::default(), Vec::new());
        Requests::encoded(count, &bytes).for_each(|effect| {
            // Replace the source key with the temporary key at every key position. There may be two, as in `LMOVE list
            // list`.
            positions.clear();
            if let Ok(command) = commands.find(effect) {
                command.keys.positions(effect, &mut positions);
            }
            debug_assert!(!positions.is_empty(), "an effect is a command with a key");
            let mut words: Vec<&[u8]> = effect.iter().collect();
            positions.iter().for_each(|at| words[*at] = &self.key.name);
            emit(&words);
        });
        true
    }
}
