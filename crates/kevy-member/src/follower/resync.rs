//! A full sync, in place: list the keys that are here, replace them as the writer's come, and delete the rest.
//!
//! Keys that this member did not get from a writer may hold writes that nobody else has. Those that differ from the writer's are
//! saved in a file, durably, before they change.

use crate::context::Context;
use crate::keys::{Cursor, KEYS_PER_STEP, Keys, entries_of, first_key, key_of, replay};
use bytes::BytesMut;
use kevy_engine::digest::Digest;
use kevy_engine::keyspace::{Entry, Value};
use kevy_engine::{Effects, Keyspace};
use kevy_proto::log::{Requests, push_request};
use kevy_proto::resp::encode_request;
use kevy_proto::time::Now;
use kevy_scope::moving::CHUNK_BYTES;
use kevy_scope::{Mutation, ScopeIndex};
use std::collections::BTreeSet;

/// A file of keys that a resync has replaced or deleted.
#[derive(Clone, Debug)]
pub(crate) struct SavedKeys {
    pub(crate) file: String,
    pub(crate) keys: u64,
    bytes: u64,
}

#[derive(Debug)]
pub(super) struct Resync {
    scope: ScopeIndex,
    /// Where the listing goes on, until it is done.
    listing: Option<Cursor>,
    /// The keys that were here, and that the writer has not mentioned yet.
    old: BTreeSet<Box<[u8]>>,
    /// The writer has sent all of its keys.
    is_finished: bool,
    must_save: bool,
    saved: Option<SavedKeys>,
    /// The write of the file that covers the next frame, or the next so many keys to delete.
    saving: Option<(u64, usize)>,
}

impl Resync {
    pub(super) fn new(cx: &Context, scope: ScopeIndex) -> Self {
        Self {
            scope,
            listing: Some(Cursor::default()),
            old: BTreeSet::new(),
            is_finished: false,
            must_save: cx.has_disk
                && !cx.ownership.copy(scope).is_received
                && !cx.is_mutant(Mutation::DiscardTail),
            saved: None,
            saving: None,
        }
    }

    /// The writer has no other keys.
    pub(super) fn finish(&mut self) {
        self.is_finished = true;
    }

    /// Whether it takes the writer's frames now. Otherwise it needs a [`Resync::step`].
    pub(super) fn takes_frames(&self) -> bool {
        self.listing.is_none() && !self.is_finished
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_finished && self.listing.is_none() && self.old.is_empty()
    }

    pub(super) fn is_waiting(&self, cx: &Context) -> bool {
        self.saving
            .is_some_and(|(write, _)| !cx.storage.is_done(write))
    }

    /// Reports what was saved, also if the sync was interrupted.
    pub(super) fn end(self, cx: &Context) -> Option<SavedKeys> {
        self.saved.inspect(|SavedKeys { file, keys, .. }| {
            tracing::warn!(
                "{keys} keys of scope '{}' differed from the current writer's, and their values here are saved in {file}. \
                 They include all writes that were not replicated, and old values of keys that changed since. Review the file; `redis-cli --pipe` replays it",
                cx.prefix(self.scope)
            );
        })
    }

    /// Lists some keys, or deletes some that the writer does not have.
    pub(super) fn step(&mut self, cx: &mut Context, keys: &mut Keys<'_>) {
        if let Some(cursor) = self.listing {
            self.listing = keys.walk(cursor, |entry| {
                self.old.insert(entry.key().into());
                true
            });
            if self.listing.is_none() && self.old.is_empty() {
                self.must_save = false;
                cx.ownership.note_received(self.scope, cx.now);
            }
            return;
        }
        let count = match self.saving.take() {
            Some((_, count)) => count,
            None if self.must_save => {
                let (mut dump, mut count) = (Dump::default(), 0);
                for key in self.old.iter().take(KEYS_PER_STEP) {
                    if dump.bytes.len() >= CHUNK_BYTES {
                        break;
                    }
                    dump.add(keys, key);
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

    /// Saves what a frame would destroy. False if the frame has to wait for that.
    pub(super) fn prepare(
        &mut self,
        cx: &mut Context,
        keys: &mut Keys<'_>,
        entries: &[u8],
        are_keys: bool,
    ) -> bool {
        if !self.must_save || self.saving.take().is_some() {
            return true;
        }
        let mut changed = BTreeSet::new();
        for requests in entries_of(entries) {
            if are_keys {
                let (key, now) = (first_key(&requests), keys.now);
                if keys
                    .get(&key)
                    .is_none_or(|old| has_same_value(old, &requests, now))
                {
                    continue;
                }
            }
            requests.for_each(|effect| {
                changed.extend(key_of(effect).and_then(|key| self.old.get(key)));
            });
        }
        let mut dump = Dump::default();
        changed.into_iter().for_each(|key| dump.add(keys, key));
        !self.save(cx, dump, 0, keys.now)
    }

    /// Applies a frame that was [prepared](Self::prepare).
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
                // Nothing is in the way.
            } else if are_keys {
                let key = first_key(&requests);
                let is_old = self.old.remove(&key[..]);
                if is_old
                    && keys
                        .get(&key)
                        .is_some_and(|old| is_rebuilt_by(old, &requests))
                {
                    continue;
                }
            } else {
                // The writer's walk has passed the key without finding it, so these effects begin with nothing.
                requests.for_each(|effect| {
                    if let Some(key) = key_of(effect).filter(|key| self.old.remove(*key)) {
                        keys.delete(key);
                    }
                });
            }
            keys.apply(&requests)?;
        }
        Ok(())
    }

    /// Returns whether there was anything to write.
    fn save(&mut self, cx: &mut Context, dump: Dump, covered: usize, now: Now) -> bool {
        if dump.keys == 0 {
            return false;
        }
        let saved = self.saved.get_or_insert_with(|| SavedKeys {
            file: cx.storage.new_file(now.unix),
            keys: 0,
            bytes: 0,
        });
        let offset = saved.bytes;
        saved.keys += dump.keys;
        saved.bytes += dump.bytes.len() as u64;
        self.saving = Some((
            cx.storage.write(&saved.file, offset, dump.bytes.freeze()),
            covered,
        ));
        true
    }
}

/// RESP commands that rebuild some keys.
#[derive(Default)]
struct Dump {
    bytes: BytesMut,
    keys: u64,
}

impl Dump {
    fn add(&mut self, keys: &mut Keys<'_>, key: &[u8]) {
        let now = keys.now.unix;
        let is_alive = |entry: &&Entry| entry.deadline().is_none_or(|deadline| deadline >= now);
        if let Some(entry) = keys.get(key).filter(is_alive) {
            let mut effects = Effects::on();
            entry.emit_effects(&mut effects);
            effects
                .iter()
                .for_each(|effect| encode_request(effect.iter(), &mut self.bytes));
            self.keys += 1;
        }
    }
}

fn is_rebuilt_by(entry: &Entry, requests: &Requests<'_>) -> bool {
    let (mut effects, mut encoded) = (Effects::on(), BytesMut::new());
    entry.emit_effects(&mut effects);
    effects
        .iter()
        .for_each(|effect| push_request(&mut encoded, effect));
    *requests == Requests::encoded(effects.len() as u64, &encoded)
}

/// As [`is_rebuilt_by`], in any order of the members of a set or the fields of a hash: each process has its own.
fn has_same_value(entry: &Entry, requests: &Requests<'_>, now: Now) -> bool {
    if is_rebuilt_by(entry, requests) {
        return true;
    }
    let Entry::Object(object) = entry else {
        return false;
    };
    if !matches!(object.value(), Value::Set(_) | Value::Hash(_)) {
        return false;
    }
    let mut scratch = Keyspace::new(0);
    requests.for_each(|effect| _ = replay(&mut scratch, effect, now));
    scratch.held(entry.key()).is_some_and(|new| {
        new.deadline() == entry.deadline()
            && Digest::of_value(new, now) == Digest::of_value(entry, now)
    })
}
