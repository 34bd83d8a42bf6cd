//! A member's access to the keyspace: scanning a scope, encoding its keys, and applying replicated entries.

use bytes::BytesMut;
use kevy_elect::scope::{ScopeIndex, ScopeTable, UNSCOPED};
use kevy_engine::keyspace::{Entry, ExpiryMode, ForeignKeys, Transfer, Walk, key_of_staged_rename};
use kevy_engine::{Effects, Keyspace};
use kevy_log::Effect;
use kevy_proto::log::{self, Entries, Requests, Scoped, key_of_effect, push_effects, split_effect};
use kevy_proto::resp::Args;
use kevy_proto::time::Now;
use std::cmp::Ordering;
use std::ops::ControlFlow;

/// The maximum number of keys visited in one step, so that clients are not blocked for long.
pub(crate) const KEYS_PER_STEP: usize = 2048;
/// The number of keys requested from the keyspace per scan call.
const KEYS_PER_SCAN: usize = 512;

/// The keyspace of a server or an embedded store, divided into per-shard stores. A store is locked when it is first used, and stays so
/// until [`Stores::commit`].
pub trait Stores {
    /// The number of stores.
    fn count(&self) -> usize;

    /// The index of the store that holds `key`.
    fn index_of(&self, key: &[u8]) -> usize;

    /// Locks a store, and returns its keyspace and the buffer that collects its writes for the log.
    fn get(&mut self, index: usize) -> (&mut Keyspace, &mut Effects);

    /// Adds the writes buffered for a store to the pending commit.
    fn record(&mut self, index: usize);

    /// Marks the start or end of a `FLUSH*` or `SWAPDB`, which is applied and recorded in every store.
    fn set_flushing(&mut self, _is_flushing: bool) {}

    /// Locks all stores, and sets which keys other members write. The stores do not expire or evict those keys.
    fn set_foreign_keys(&mut self, foreign: &ForeignKeys);

    /// Logs the recorded writes as one transaction, and passes them to the [`Feeds`](crate::Feeds), as for any write.
    fn commit(&mut self);

    /// Whether the memory limit allows more keys.
    fn has_room(&mut self) -> bool;
}

/// A key and its database number. A scope's prefix applies in every database.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) database: u32,
    pub(crate) key: Box<[u8]>,
}

impl Name {
    pub(crate) fn new(database: u32, key: &[u8]) -> Self {
        Self {
            database,
            key: key.into(),
        }
    }

    pub(crate) fn of_transfer(transfer: &Transfer) -> Self {
        Self::new(transfer.database(), transfer.key())
    }

    /// The database and the key that a logged command changes.
    pub(crate) fn of_effect(effect: Args<'_>) -> Option<Self> {
        Some(Self::new(split_effect(effect).0, key_of(effect)?))
    }

    /// An empty buffer for logged commands, with this key's database selected.
    pub(crate) fn effects(&self) -> Effects {
        let mut effects = Effects::on();
        effects.set_database(self.database);
        effects
    }
}

/// The position of a scan over all stores. All keys before it have been visited.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    store: usize,
    database: u32,
    /// The position within `database`, once the scan has begun there.
    walk: Option<Box<Walk>>,
}

impl Cursor {
    pub(crate) fn is_at_end(&self) -> bool {
        self.store == usize::MAX
    }

    /// Whether the scan has passed the position of the key `name`, whether or not the key existed then.
    pub(crate) fn has_passed(&self, stores: &mut dyn Stores, name: &Name) -> bool {
        let store = stores.index_of(&name.key);
        match (store, name.database).cmp(&(self.store, self.database)) {
            Ordering::Equal => self
                .walk
                .as_ref()
                .is_some_and(|walk| stores.get(store).0.has_passed(walk, &name.key)),
            order @ (Ordering::Less | Ordering::Greater) => order.is_lt(),
        }
    }

    /// The database that the scan visits next.
    pub(crate) fn database(&self) -> u32 {
        self.database
    }
}

/// The keys of one scope.
pub(crate) struct Keys<'a> {
    pub(crate) stores: &'a mut dyn Stores,
    pub(crate) table: &'a ScopeTable,
    pub(crate) scope: ScopeIndex,
    pub(crate) now: Now,
}

impl Keys<'_> {
    /// Scans the scope's next keys in one database of one store, until `visit` returns false or the step's limit is reached.
    pub(crate) fn walk(&mut self, cursor: &mut Cursor, mut visit: impl FnMut(&Entry) -> bool) {
        let (table, scope) = (self.table, self.scope);
        walk(self.stores, cursor, |entry| {
            table.lookup(entry.key()) != Some(scope) || visit(entry)
        });
    }

    /// Scans and encodes about `most_bytes` of keys, and returns the entries and their count. If `large` is given, the
    /// scan stops at a value larger than one transfer chunk, and adds its key to `large` instead of encoding it.
    pub(crate) fn read(
        &mut self,
        cursor: &mut Cursor,
        most_bytes: usize,
        mut large: Option<&mut Vec<Name>>,
    ) -> (BytesMut, u64) {
        let (mut entries, mut count, mut effects) = (BytesMut::new(), 0, Effects::on());
        let database = cursor.database;
        effects.set_database(database);
        let piece_bytes = self.stores.get(cursor.store).0.piece_bytes();
        self.walk(cursor, |entry| {
            if let Some(large) = &mut large
                && entry.memory_bytes() > piece_bytes
            {
                large.push(Name::new(database, entry.key()));
                return false;
            }
            push_entry(&mut entries, entry, &mut effects);
            count += 1;
            entries.len() < most_bytes
        });
        (entries, count)
    }

    /// Locks the store of a key, and selects its database.
    pub(crate) fn keyspace_of(&mut self, name: &Name) -> &mut Keyspace {
        let index = self.stores.index_of(&name.key);
        let keyspace = self.stores.get(index).0;
        keyspace.select(name.database);
        keyspace
    }

    /// Looks up a key, even if it has expired.
    pub(crate) fn get(&mut self, name: &Name) -> Option<&Entry> {
        self.keyspace_of(name).held(&name.key)
    }

    pub(crate) fn delete(&mut self, name: &Name) {
        if self.keyspace_of(name).delete(&name.key) {
            let index = self.stores.index_of(&name.key);
            let effects = self.stores.get(index).1;
            effects.in_database(name.database, |effects| effects.emit(&[b"DEL", &name.key]));
            self.stores.record(index);
        }
    }

    /// Locks all stores, and cancels the chunked logging of any large `RENAME` into this scope.
    pub(crate) fn cancel_stagings(&mut self) {
        for index in 0..self.stores.count() {
            let (keyspace, effects) = self.stores.get(index);
            keyspace.cancel_stagings(|key| self.table.lookup(key) == Some(self.scope), effects);
            self.stores.record(index);
        }
    }

    /// Applies write commands replicated from another member.
    ///
    /// # Errors
    /// The command name of the first effect that fails or is outside this scope. Earlier effects stay applied.
    pub(crate) fn apply(&mut self, requests: &Requests<'_>) -> Result<(), String> {
        self.apply_all(&[*requests])
    }

    /// As [`Keys::apply`], for several entries.
    pub(crate) fn apply_all(&mut self, entries: &[Requests<'_>]) -> Result<(), String> {
        let (mut result, mut replayer) = (Ok(()), Replayer::default());
        let (mut keys, mut count) = (
            entries.iter().flat_map(|entry| entry.first_arguments()),
            0_usize,
        );
        let mut located = Vec::new();
        for requests in entries {
            requests.for_each(|effect| {
                if count == located.len() {
                    self.prefetch(&mut keys, &mut located);
                    count = 0;
                }
                count += 1;
                if result.is_ok() && !self.apply_effect(effect, located[count - 1], &mut replayer) {
                    result = Err(split_effect(effect).1.at(0).escape_ascii().to_string());
                }
            });
        }
        self.record_applied(&mut replayer);
        result
    }

    /// Records the effects applied since the last call, which publishes their keyspace events.
    fn record_applied(&mut self, replayer: &mut Replayer) {
        if let Some(index) = replayer.unrecorded.take() {
            self.stores.record(index);
            self.stores.get(index).0.begin_entry();
        }
    }

    /// Prefetches the next `keys`, and lists them in `located` with the indexes of their stores.
    fn prefetch<'a>(
        &mut self,
        keys: impl Iterator<Item = &'a [u8]>,
        located: &mut Vec<(usize, &'a [u8])>,
    ) {
        located.clear();
        located.extend(
            keys.take(Keyspace::PREFETCHED_KEYS)
                .map(|key| (self.stores.index_of(key), key)),
        );
        for (at, (index, _)) in located.iter().enumerate() {
            let (earlier, rest) = located.split_at(at);
            if rest.len() > 1 && earlier.iter().all(|(other, _)| other != index) {
                let of_store = rest.iter().filter(|(other, _)| other == index);
                self.stores
                    .get(*index)
                    .0
                    .prefetch_keys(of_store.map(|(_, key)| *key));
            }
        }
    }

    /// `first` is the effect's first argument, which is usually its key, and `store` is the store of such a key.
    fn apply_effect(
        &mut self,
        effect: Args<'_>,
        (store, first): (usize, &[u8]),
        replayer: &mut Replayer,
    ) -> bool {
        let key = key_of(effect).filter(|key| self.table.lookup(key) == Some(self.scope));
        let Some(key) = key else {
            self.record_applied(replayer);
            return self.apply_scoped(effect, replayer);
        };
        let index = if std::ptr::eq(key, first) {
            store
        } else {
            self.stores.index_of(key)
        };
        // Consecutive effects on one store are recorded together, because a label renames the keyspace events of those before it.
        if replayer.unrecorded != Some(index) {
            self.record_applied(replayer);
            replayer.unrecorded = Some(index);
        }
        let (keyspace, effects) = self.stores.get(index);
        let (database, request) = split_effect(effect);
        keyspace.select(database);
        if keyspace.take_label(request) {
            return true;
        }
        if !replayer.replay(keyspace, effect, self.now) {
            return false;
        }
        effects.emit_again(effect);
        true
    }

    /// Applies a replicated `FLUSH*` or `SWAPDB`, if it is restricted to exactly the keys of this scope.
    #[cold]
    fn apply_scoped(&mut self, effect: Args<'_>, replayer: &mut Replayer) -> bool {
        let (Some(scoped), Ok(parsed)) = (Scoped::parse(effect), Effect::parse(effect)) else {
            return false;
        };
        let stems = self.table.iter().map(|(scope, _)| stem(self.table, scope));
        let mut stems = stems.chain(scoped.rules().map(|(prefix, _)| prefix));
        if stems.any(|stem| scoped.selects(stem) != (self.table.lookup(stem) == Some(self.scope))) {
            return false;
        }
        self.stores.set_flushing(true);
        let is_applied = (0..self.stores.count()).all(|index| {
            // Log the effects that the keyspace produces, rather than the received command. This member's own replicas may need the flush
            // or swap as a change of each key.
            let (keyspace, effects) = self.stores.get(index);
            let applied = replayer
                .inner
                .apply_effect(keyspace, effects, parsed, self.now);
            self.stores.record(index);
            applied.is_ok()
        });
        self.stores.set_flushing(false);
        is_applied
    }
}

/// The key prefix of a scope. It is empty for the keys outside any scope.
pub(crate) fn stem(table: &ScopeTable, scope: ScopeIndex) -> &[u8] {
    match table.scope(scope).prefix.as_str() {
        UNSCOPED => b"",
        prefix => prefix.as_bytes(),
    }
}

/// As [`Keys::walk`], over the keys of all scopes.
pub(crate) fn walk(
    stores: &mut dyn Stores,
    cursor: &mut Cursor,
    mut visit: impl FnMut(&Entry) -> bool,
) {
    let (count, mut goes_on) = (stores.count(), true);
    let keyspace = stores.get(cursor.store).0;
    keyspace.select(cursor.database);
    let walk = cursor
        .walk
        .get_or_insert_with(|| Box::new(keyspace.begin_walk()));
    for _ in 0..KEYS_PER_STEP / KEYS_PER_SCAN {
        keyspace.advance_walk(walk, KEYS_PER_SCAN, |entry| {
            goes_on = visit(entry);
            if goes_on {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        if !goes_on {
            break;
        }
    }
    if walk.is_at_end() {
        cursor.walk = None;
        (cursor.store, cursor.database) = match keyspace.database_after(cursor.database) {
            Some(next) => (cursor.store, next),
            None if cursor.store + 1 < count => (cursor.store + 1, 0),
            None => (usize::MAX, 0),
        };
    }
}

/// Appends the log entry that rebuilds a key. `effects` is a scratch buffer that has the key's database selected.
pub(crate) fn push_entry(out: &mut BytesMut, entry: &Entry, effects: &mut Effects) {
    effects.clear();
    entry.emit_effects(effects);
    push_effects(out, effects.iter());
}

/// Applies commands replicated from another member. A command that names several different keys is rejected,
/// except the `RENAME` that moves a large value from its temporary key to its final name.
#[derive(Default)]
pub(crate) struct Replayer {
    positions: Vec<usize>,
    /// The store whose applied effects await [`Stores::record`].
    unrecorded: Option<usize>,
    inner: kevy_log::Replayer,
    effects: Effects,
}

impl Replayer {
    /// Applies a replicated command with expiry disabled, as in log replay, so that it sees the writer's keys. Returns false if it is
    /// invalid or fails.
    #[inline]
    pub(crate) fn replay(&mut self, keyspace: &mut Keyspace, effect: Args<'_>, now: Now) -> bool {
        let Some(key) = key_of(effect) else {
            return false;
        };
        let Ok(parsed) = Effect::parse(effect) else {
            return false;
        };
        let (command, effect) = (parsed.command, parsed.args);
        let positions = &mut self.positions;
        positions.clear();
        command.keys.positions(effect, positions);
        let is_key = |word: &[u8]| std::ptr::eq(word, key) || word == key;
        let has_one_key =
            !positions.is_empty() && positions.iter().all(|at| is_key(effect.at(*at)));
        if !has_one_key && key_of_staged_rename(effect).is_none() {
            return false;
        }
        let mode = keyspace.expiry_mode();
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        let result = self
            .inner
            .apply_effect(keyspace, &mut self.effects, parsed, now);
        keyspace.set_expiry_mode(mode);
        result.is_ok()
    }
}

/// The key of a command replicated from another member. It tolerates a malformed command without arguments.
pub(crate) fn key_of(effect: Args<'_>) -> Option<&[u8]> {
    effect.get(0).and_then(|_| key_of_effect(effect))
}

/// The key of the first command.
pub(crate) fn first_key(requests: &Requests<'_>) -> Name {
    let mut first = None;
    requests.for_each(|effect| {
        first.get_or_insert_with(|| Name::of_effect(effect).unwrap_or_default());
    });
    first.unwrap_or_default()
}

/// Decodes the log entries in `bytes`, and yields the commands of each.
pub(crate) fn entries_of(bytes: &[u8]) -> impl Iterator<Item = Requests<'_>> {
    Entries::of(bytes).filter_map(|entry| match entry {
        Ok(log::Entry::Effects(requests)) => Some(requests),
        Ok(_) | Err(_) => None,
    })
}
