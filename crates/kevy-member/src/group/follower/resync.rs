//! Applies a full sync in place: lists the existing keys, replaces them as new values arrive, and deletes the rest.
//!
//! Keys with [unreplicated writes](LostKeys) are durably saved to a file before they get a different value. A large value is saved in
//! chunks before it is known to differ, and is truncated from the file again if the new value turns out to be equal.

use super::lost::LostKeys;
use crate::group::context::{CHUNK_BYTES, Context};
use crate::keys::{Cursor, KEYS_PER_STEP, Keys, Name, Replayer, entries_of, first_key};
use bytes::BytesMut;
use kevy_elect::scope::ScopeIndex;
use kevy_engine::digest::{Digest, TransferDigest};
use kevy_engine::keyspace::{Entry, Transfer, TransferProgress};
use kevy_engine::value::{Hash, Set};
use kevy_engine::{Effects, Keyspace};
use kevy_log::DiskAction;
use kevy_proto::domain::SavedKeys;
use kevy_proto::log::{Requests, push_request, split_effect};
use kevy_proto::resp::encode_request;
use kevy_proto::time::Now;
use std::collections::BTreeSet;

/// How many bytes of a large value are buffered for each write and fsync of the file that backs up unreplicated keys.
const LARGE_WRITE_BYTES: usize = 1024 * 1024;
/// A local value of up to this many transfer chunks counts as small: it is compared with its replacement and backed up in one step. The
/// limit is above 1 because a value that fits into one chunk on the sender may take more memory here.
const SMALL_PIECES: usize = 4;

#[derive(Debug)]
pub(super) struct Resync {
    scope: ScopeIndex,
    /// The cursor of the scan that lists the old keys. `None` once the scan is done.
    listing: Option<Cursor>,
    /// The old local keys that the full sync has not sent yet.
    old: BTreeSet<Name>,
    /// The writer has sent all of its keys.
    is_finished: bool,
    lost: LostKeys,
    saved: Option<SavedKeys>,
    /// The number of the pending write to the backup file of unreplicated keys, and how many keys at the front of `old` may be deleted
    /// once it completes. The count is 0 if the next frame overwrites the keys instead.
    saving: Option<(u64, usize)>,
    large: Option<Box<LargeDump>>,
    comparison: Option<Comparison>,
}

/// A large value that is being saved in chunks to the file of unreplicated keys.
#[derive(Debug)]
struct LargeDump {
    transfer: Transfer,
    /// The bytes that are not written to the file yet.
    bytes: BytesMut,
    digest: TransferDigest,
    /// Where the value begins in the file.
    offset: u64,
    is_complete: bool,
    /// The writer sends this key's new value next, so the two values can be compared.
    is_compared: bool,
}

/// The digests of the last saved large value and of its incoming replacement, to find out whether they are equal.
#[derive(Debug)]
struct Comparison {
    offset: u64,
    old: TransferDigest,
    new: TransferDigest,
}

impl Resync {
    pub(super) fn new(scope: ScopeIndex, lost: LostKeys) -> Self {
        Self {
            scope,
            listing: Some(Cursor::default()),
            old: BTreeSet::new(),
            is_finished: false,
            lost,
            saved: None,
            saving: None,
            large: None,
            comparison: None,
        }
    }

    /// Notes that the writer has sent all of its keys.
    pub(super) fn finish(&mut self) {
        self.is_finished = true;
    }

    /// Whether the resync is ready to apply the writer's next frame. Otherwise it has local work to do in [`Resync::step`].
    pub(super) fn takes_frames(&self) -> bool {
        self.listing.is_none() && self.large.is_none() && !self.is_finished
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_finished && self.listing.is_none() && self.old.is_empty()
    }

    pub(super) fn is_waiting(&self, cx: &Context) -> bool {
        self.saving
            .is_some_and(|(write, _)| !cx.storage.is_done(write))
    }

    /// Logs and returns the file of unreplicated keys, if any were saved, even if the full sync was interrupted.
    pub(super) fn end(mut self, cx: &mut Context) -> Option<SavedKeys> {
        if let Some(large) = self.large.take() {
            self.cut(cx, large.offset);
        }
        let saved = self.saved?;
        tracing::warn!(
            "{} keys of scope '{}' had writes that the current writer may lack, and their values here are saved in {}. Review the file; `redis-cli --pipe` replays it",
            saved.keys,
            cx.prefix(self.scope),
            saved.file()
        );
        cx.storage.note_file(saved.clone());
        Some(saved)
    }

    /// Does one bounded step: lists old keys, saves a chunk of a large value, or deletes old keys that the writer lacks.
    pub(super) fn step(&mut self, cx: &mut Context, keys: &mut Keys<'_>) {
        if let Some(large) = self.large.take() {
            return self.save_piece(cx, keys, large);
        }
        if let Some(cursor) = &mut self.listing {
            let database = cursor.database();
            keys.walk(cursor, |entry| {
                self.old.insert(Name::new(database, entry.key()));
                true
            });
            self.listing.take_if(|cursor| cursor.is_at_end());
            return;
        }
        let count = match self.saving.take() {
            Some((_, count)) => count,
            None if self.lost.has_any() => {
                let mut next = self.old.iter().take(KEYS_PER_STEP);
                if let Some(key) = next
                    .find(|key| {
                        self.lost.contains(key) && is_large(keys, key) && alive(keys, key).is_some()
                    })
                    .cloned()
                    && self.begin_large(keys, &key, false)
                {
                    return;
                }
                let (mut dump, mut count) = (Dump::default(), 0);
                for key in self.old.iter().take(KEYS_PER_STEP) {
                    if dump.bytes.len() >= CHUNK_BYTES {
                        break;
                    }
                    if self.lost.contains(key) {
                        dump.add(keys, key);
                    }
                    count += 1;
                }
                if self.save(cx, dump, count, keys.now) {
                    return;
                }
                count
            }
            None => KEYS_PER_STEP,
        };
        for key in std::iter::from_fn(|| self.old.pop_first()).take(count) {
            keys.delete(&key);
        }
    }

    /// Saves to a file the unreplicated values that a frame would overwrite. Returns false if the frame must wait for that.
    pub(super) fn prepare(
        &mut self,
        cx: &mut Context,
        keys: &mut Keys<'_>,
        entries: &[u8],
        are_keys: bool,
    ) -> bool {
        if !self.lost.has_any() || self.saving.take().is_some() {
            return true;
        }
        self.compare(cx, entries, are_keys);
        let mut changed = BTreeSet::new();
        for requests in entries_of(entries) {
            if are_keys {
                let (key, now) = (first_key(&requests), keys.now);
                if !self.lost.contains(&key) {
                    continue;
                }
                if begins_pieces(&requests)
                    && self.old.contains(&key)
                    && self.begin_large(keys, &key, true)
                {
                    return false;
                }
                if !is_large(keys, &key)
                    && keys
                        .get(&key)
                        .is_none_or(|old| has_same_value(&key, old, &requests, now))
                {
                    continue;
                }
            }
            requests.for_each(|effect| {
                changed.extend(
                    Name::of_effect(effect)
                        .filter(|key| self.old.contains(key) && self.lost.contains(key)),
                );
            });
        }
        if changed
            .iter()
            .any(|key| is_large(keys, key) && self.begin_large(keys, key, false))
        {
            return false;
        }
        let mut dump = Dump::default();
        changed.iter().for_each(|key| dump.add(keys, key));
        !self.save(cx, dump, 0, keys.now)
    }

    /// Starts backing up the large value of `key` to the file of unreplicated keys, in chunks. Returns false if the key is gone or cannot
    /// be split.
    fn begin_large(&mut self, keys: &mut Keys<'_>, key: &Name, is_compared: bool) -> bool {
        let mut effects = Effects::on();
        if alive(keys, key).is_some()
            && let Some(transfer) = keys.keyspace_of(key).begin_transfer(&key.key, &mut effects)
        {
            let large = self.large.insert(Box::new(LargeDump {
                transfer,
                bytes: BytesMut::new(),
                digest: TransferDigest::default(),
                offset: self.saved.as_ref().map_or(0, |saved| saved.bytes),
                is_complete: false,
                is_compared,
            }));
            large.add(&effects);
            self.comparison = None;
        }
        self.large.is_some()
    }

    /// Appends the next chunk of a large value to the file of unreplicated keys. Once all chunks are durable, deletes the key from the
    /// keyspace.
    fn save_piece(&mut self, cx: &mut Context, keys: &mut Keys<'_>, mut large: Box<LargeDump>) {
        self.saving = None;
        let key = &Name::of_transfer(&large.transfer);
        if large.is_complete {
            self.old.remove(key);
            keys.delete(key);
            self.saved.iter_mut().for_each(|saved| saved.keys += 1);
            self.comparison = large.is_compared.then(|| Comparison {
                offset: large.offset,
                old: large.digest,
                new: TransferDigest::default(),
            });
            return;
        }
        let mut effects = Effects::on();
        match keys
            .keyspace_of(key)
            .advance_transfer(&mut large.transfer, &mut effects)
        {
            TransferProgress::Running => {}
            TransferProgress::Complete => {
                large.transfer.emit_deadline(&mut effects);
                large.is_complete = true;
            }
            // The keyspace was reloaded, so truncate the partial value from the file. It is saved again if that is still needed.
            TransferProgress::Lost => return self.cut(cx, large.offset),
        }
        large.add(&effects);
        if large.is_complete || large.bytes.len() >= LARGE_WRITE_BYTES {
            self.write(cx, std::mem::take(&mut large.bytes), 0, keys.now);
        }
        self.large = Some(large);
    }

    /// Checks whether the full sync really changes the large value that was just backed up to the file of unreplicated keys. Each call
    /// hashes one incoming chunk, and empty `entries` end the value. If the old and new hashes match, nothing was lost, so the backup of
    /// that value is truncated from the file.
    fn compare(&mut self, cx: &mut Context, entries: &[u8], are_keys: bool) {
        let Some(mut comparison) = self.comparison.take_if(|_| !are_keys) else {
            return;
        };
        if !entries.is_empty() {
            entries_of(entries).for_each(|requests| {
                requests.for_each(|effect| comparison.new.add(split_effect(effect).1));
            });
            self.comparison = Some(comparison);
        } else if comparison.old == comparison.new {
            self.saved.iter_mut().for_each(|saved| saved.keys -= 1);
            self.cut(cx, comparison.offset);
        }
    }

    /// Truncates the backup file of unreplicated keys at `offset`, or removes it if `offset` is 0.
    fn cut(&mut self, cx: &mut Context, offset: u64) {
        if let Some(saved) = self.saved.take_if(|_| offset == 0) {
            cx.storage.remove_file(&saved);
        } else if let Some(saved) = self.saved.as_mut().filter(|saved| saved.bytes > offset) {
            cx.storage
                .request(&saved.file(), DiskAction::Cut { length: offset });
            saved.bytes = offset;
        }
    }

    /// Applies a frame of the full sync. [`Self::prepare`] must first have saved any unreplicated values that it overwrites.
    ///
    /// # Errors
    /// As for [`Keys::apply`].
    pub(super) fn apply(
        &mut self,
        keys: &mut Keys<'_>,
        entries: &[u8],
        are_keys: bool,
    ) -> Result<(), String> {
        for requests in entries_of(entries) {
            if self.old.is_empty() {
                // No keys from before the full sync remain, so none has to be removed before these writes are applied.
            } else if are_keys {
                let key = first_key(&requests);
                let is_old = self.old.remove(&key);
                if is_old
                    && !is_large(keys, &key)
                    && keys
                        .get(&key)
                        .is_some_and(|old| is_rebuilt_by(&key, old, &requests))
                {
                    continue;
                }
            } else {
                // These are writes made during the full sync. A key still in `old` was never sent, so it did not exist on the writer
                // before them. Delete its stale local value first.
                requests.for_each(|effect| {
                    if let Some(key) = Name::of_effect(effect).filter(|key| self.old.remove(key)) {
                        keys.delete(&key);
                    }
                });
            }
            keys.apply(&requests)?;
        }
        Ok(())
    }

    /// Writes `dump` to the file of unreplicated keys. Returns whether there was anything to write.
    fn save(&mut self, cx: &mut Context, dump: Dump, covered: usize, now: Now) -> bool {
        if dump.keys == 0 {
            return false;
        }
        self.comparison = None;
        self.write(cx, dump.bytes, covered, now).keys += dump.keys;
        true
    }

    fn write(
        &mut self,
        cx: &mut Context,
        bytes: BytesMut,
        covered: usize,
        now: Now,
    ) -> &mut SavedKeys {
        let saved = self
            .saved
            .get_or_insert_with(|| cx.storage.new_file(now.unix));
        let offset = saved.bytes;
        saved.bytes += bytes.len() as u64;
        self.saving = Some((
            cx.storage.write(&saved.file(), offset, bytes.freeze()),
            covered,
        ));
        saved
    }
}

impl LargeDump {
    fn add(&mut self, effects: &Effects) {
        encode_for_replay(self.transfer.database(), effects, &mut self.bytes);
        for effect in effects.iter().filter(|_| self.is_compared) {
            self.digest.add(split_effect(effect).1);
        }
    }
}

/// RESP commands that rebuild some keys.
#[derive(Default)]
struct Dump {
    bytes: BytesMut,
    keys: u64,
}

impl Dump {
    fn add(&mut self, keys: &mut Keys<'_>, key: &Name) {
        if let Some(entry) = alive(keys, key) {
            let mut effects = Effects::on();
            entry.emit_effects(&mut effects);
            encode_for_replay(key.database, &effects, &mut self.bytes);
            self.keys += 1;
        }
    }
}

/// Encodes logged writes as RESP commands for `redis-cli --pipe`. The output switches back to database 0 at its end, so that each call's
/// output can be replayed regardless of what precedes it in the file.
fn encode_for_replay(database: u32, effects: &Effects, out: &mut BytesMut) {
    let select = |number: u32, out: &mut BytesMut| {
        if database != 0 {
            encode_request([b"SELECT", number.to_string().as_bytes()], out);
        }
    };
    select(database, out);
    for effect in effects.iter() {
        encode_request(split_effect(effect).1.iter(), out);
    }
    select(0, out);
}

fn alive<'a>(keys: &'a mut Keys<'_>, key: &Name) -> Option<&'a Entry> {
    let now = keys.now.unix;
    keys.get(key)
        .filter(|entry| entry.deadline().is_none_or(|deadline| deadline >= now))
}

/// Whether `key` holds a value that is too large to be compared or saved in one step.
fn is_large(keys: &mut Keys<'_>, key: &Name) -> bool {
    let keyspace = keys.keyspace_of(key);
    let most_bytes = SMALL_PIECES * keyspace.piece_bytes();
    keyspace
        .held(&key.key)
        .is_some_and(|entry| entry.memory_bytes() > most_bytes)
        && keyspace.has_pieces(&key.key)
}

/// Whether an entry of a `Keys` frame is a lone `DEL`, which announces a large value that follows in chunks.
fn begins_pieces(requests: &Requests<'_>) -> bool {
    let mut is_deletion = false;
    if requests.len() == 1 {
        requests.for_each(|effect| is_deletion = split_effect(effect).1.at(0) == b"DEL");
    }
    is_deletion
}

fn is_rebuilt_by(key: &Name, entry: &Entry, requests: &Requests<'_>) -> bool {
    let (mut effects, mut encoded) = (key.effects(), BytesMut::new());
    entry.emit_effects(&mut effects);
    effects
        .iter()
        .for_each(|effect| push_request(&mut encoded, effect));
    *requests == Requests::encoded(effects.len() as u64, &encoded)
}

/// As [`is_rebuilt_by`], but ignores the order of set members and hash fields, which differs between processes.
fn has_same_value(key: &Name, entry: &Entry, requests: &Requests<'_>, now: Now) -> bool {
    if is_rebuilt_by(key, entry, requests) {
        return true;
    }
    let Entry::Object(object) = entry else {
        return false;
    };
    if object.collection::<Set>().is_none() && object.collection::<Hash>().is_none() {
        return false;
    }
    let mut scratch = Keyspace::new(0);
    let mut replayer = Replayer::default();
    requests.for_each(|effect| _ = replayer.replay(&mut scratch, effect, now));
    scratch.held(entry.key()).is_some_and(|new| {
        new.deadline() == entry.deadline()
            && Digest::of_value(new, now) == Digest::of_value(entry, now)
    })
}
