//! Sets keys aside in a temporary file while more data is loaded than fits into memory.
//!
//! No key may be evicted in the middle of a log, because a later command may change it, read it, or remove its deadline. So above a
//! ceiling, a key and the later commands on it go to the file instead. When all has been read, the keys come back a few at a time, and the
//! caller evicts, compresses or writes them as they come.
//!
//! The records of the keys with the same hash form a chain, of which memory holds only the head. A key that is in memory has no pending
//! record.

use crate::{Effect, Replayer};
use kevy_engine::keyspace::ExpiryMode;
use kevy_engine::spill::{Records, SpillFile};
use kevy_engine::{Effects, Keyspace};
use kevy_proto::command::Kind;
use kevy_proto::log::{Requests, changes_indexes, key_of_effect, split_effect};
use kevy_proto::resp::Args;
use kevy_proto::time::Now;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

const NO_RECORD: u64 = u64::MAX;
/// Stands for the database in a record which says that the earlier records of a key were applied. Its bytes are the key.
const APPLIED: u64 = u64::MAX;

/// The keys of one keyspace that were set aside. Each record has the offset of the previous one in its chain, and the id of its database.
#[derive(Debug)]
pub struct Spill {
    records: Records,
    chains: usize,
    /// The offset of the last record of each chain. It is empty until the first record.
    heads: Vec<u64>,
    ceiling_bytes: usize,
    /// A database has a new id after each flush, and its id follows it in a swap. So neither has to change a record.
    ids: BTreeMap<u32, u64>,
    databases: BTreeMap<u64, u32>,
    last_id: u64,
    /// The keys that were brought back for a command with several keys. They are the first to be set aside again.
    fetched: VecDeque<(u32, Vec<u8>)>,
    /// Large values that were brought back stay in memory, since every command on them might have to copy them twice otherwise.
    pinned: BTreeSet<Vec<u8>>,
    /// The chains before this one were restored at the end.
    restored_chains: usize,
}

/// At most this many fetched keys are remembered.
const MOST_FETCHED: usize = 1024;
const DRAINED_BYTES: usize = 1 << 20;
const PINNED_BYTES: usize = 1 << 20;

impl Spill {
    /// An empty spill without a ceiling. Each of the `chains` will take 8 bytes of memory.
    pub fn new(file: Box<dyn SpillFile>, chains: usize) -> Self {
        Self {
            records: Records::new(file),
            chains: chains.max(1),
            heads: Vec::new(),
            ceiling_bytes: usize::MAX,
            ids: BTreeMap::new(),
            databases: BTreeMap::new(),
            last_id: 0,
            fetched: VecDeque::new(),
            pinned: BTreeSet::new(),
            restored_chains: 0,
        }
    }

    /// Sets how much memory the keyspace may use before keys are set aside.
    pub fn set_ceiling(&mut self, bytes: usize) {
        self.ceiling_bytes = bytes;
    }

    /// Whether any key was ever set aside.
    pub fn is_used(&self) -> bool {
        !self.heads.is_empty()
    }

    fn is_exceeded(&self, keyspace: &Keyspace) -> bool {
        keyspace.used_bytes() > self.ceiling_bytes && !self.records.has_failed()
    }

    /// Prepares for `request`, which is a command or another record of a snapshot. Returns true if it was set aside, and must not be applied.
    ///
    /// # Errors
    /// As [`Spill::restore_next`].
    #[inline]
    pub fn intercept(
        &mut self,
        keyspace: &mut Keyspace,
        now: Now,
        (database, request): (u32, Args<'_>),
    ) -> Result<bool, String> {
        if !self.is_used() && !self.is_exceeded(keyspace) {
            return Ok(false);
        }
        let keys = keys_of(request);
        let [key] = keys[..] else {
            return self
                .fetch_for(keyspace, now, database, request)
                .map(|()| false);
        };
        if Effect::parse(request).is_ok_and(|effect| effect.command.kind == Kind::Move) {
            return self.fetch(keyspace, now, database, &keys).map(|()| false);
        }
        self.set_aside_if_exceeded(keyspace, now, database, key);
        keyspace.select(database);
        let is_deferred = keyspace.held(key).is_none()
            && (self.is_exceeded(keyspace) || self.head(key) != NO_RECORD);
        if is_deferred {
            let mut effects = Effects::on();
            effects.emit_again(request);
            self.append_all(database, key, &effects);
        }
        Ok(is_deferred)
    }

    /// Prepares for a command that must be applied now.
    ///
    /// # Errors
    /// As [`Spill::restore_next`].
    pub fn fetch_for(
        &mut self,
        keyspace: &mut Keyspace,
        now: Now,
        database: u32,
        request: Args<'_>,
    ) -> Result<(), String> {
        let keys = keys_of(request);
        if !keys.is_empty() {
            return self.fetch(keyspace, now, database, &keys);
        }
        let number = |at| str::from_utf8(request.get(at)?).ok()?.parse::<u32>().ok();
        match Effect::parse(request).map(|effect| effect.command.kind) {
            _ if changes_indexes(request) => {}
            Ok(Kind::FlushAll) => (self.ids, self.databases) = Default::default(),
            Ok(Kind::FlushDatabase) => {
                if let Some(id) = self.ids.remove(&database) {
                    self.databases.remove(&id);
                }
            }
            Ok(Kind::SwapDatabases) if let Some((one, other)) = number(1).zip(number(2)) => {
                let ids = [one, other].map(|database| self.ids.remove(&database));
                for (id, database) in ids.into_iter().zip([other, one]) {
                    self.ids.extend(id.map(|id| (database, id)));
                    self.databases.extend(id.map(|id| (id, database)));
                }
            }
            // The flush or swap of a scope depends on the names of the keys.
            Ok(_) => {
                while self.restore_next(keyspace, now)? {}
                self.restored_chains = 0;
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Brings `keys` back into memory, in all databases, for a command in `database`.
    ///
    /// # Errors
    /// As [`Spill::restore_next`].
    pub fn fetch(
        &mut self,
        keyspace: &mut Keyspace,
        now: Now,
        database: u32,
        keys: &[&[u8]],
    ) -> Result<(), String> {
        while self.is_exceeded(keyspace)
            && let Some((database, key)) = self.fetched.pop_front()
        {
            self.set_aside_if_exceeded(keyspace, now, database, &key);
        }
        for &key in keys {
            let head = self.head(key);
            if self.restore_chain(keyspace, now, head, Some(key))? {
                self.append(APPLIED, key, key);
                keyspace.select(database);
                if (keyspace.held(key)).is_some_and(|entry| entry.memory_bytes() >= PINNED_BYTES) {
                    self.pinned.insert(key.to_vec());
                }
            }
        }
        self.fetched.truncate(MOST_FETCHED);
        self.fetched
            .extend(keys.iter().map(|key| (database, key.to_vec())));
        keyspace.select(database);
        Ok(())
    }

    /// Moves `key` to the file, if it is in memory and that is above the ceiling.
    pub fn set_aside_if_exceeded(
        &mut self,
        keyspace: &mut Keyspace,
        now: Now,
        database: u32,
        key: &[u8],
    ) {
        keyspace.select(database);
        if self.is_exceeded(keyspace)
            && !self.pinned.contains(key)
            && let Some(entry) = keyspace.take_with_access(key, now.unix)
        {
            let mut effects = Effects::on();
            entry.emit_effects(&mut effects);
            entry.emit_access(&mut effects);
            self.append_all(database, key, &effects);
        }
    }

    /// Brings a few keys back for good, once all has been read. Returns false if none was left.
    ///
    /// # Errors
    /// A description of a command that has failed, or that cannot be read from the file.
    pub fn restore_next(&mut self, keyspace: &mut Keyspace, now: Now) -> Result<bool, String> {
        while let Some(head) = self.heads.get_mut(self.restored_chains) {
            self.restored_chains += 1;
            let head = std::mem::replace(head, NO_RECORD);
            if self.restore_chain(keyspace, now, head, None)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Passes `keyspace` to `empty`, which must take all its keys, and does so again with the keys that were set aside, a few at a time.
    ///
    /// # Errors
    /// Those of `empty`, and those of [`Spill::restore_next`] as `describe` converts them.
    pub fn drain<E>(
        mut self,
        (keyspace, now): (&mut Keyspace, Now),
        mut empty: impl FnMut(&mut Keyspace) -> Result<(), E>,
        describe: impl Fn(String) -> E,
    ) -> Result<(), E> {
        empty(keyspace)?;
        while self.restore_next(keyspace, now).map_err(&describe)? {
            if keyspace.used_bytes() >= DRAINED_BYTES {
                empty(keyspace)?;
            }
        }
        empty(keyspace)
    }

    fn chain_of(&self, key: &[u8]) -> usize {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(key) as usize % self.chains
    }

    fn head(&self, key: &[u8]) -> u64 {
        let head = self.heads.get(self.chain_of(key));
        head.copied().unwrap_or(NO_RECORD)
    }

    fn append_all(&mut self, database: u32, key: &[u8], effects: &Effects) {
        let id = *self.ids.entry(database).or_insert_with(|| {
            self.last_id += 1;
            self.databases.insert(self.last_id, database);
            self.last_id
        });
        let requests = effects.encoded();
        self.append(id | requests.len() << u32::BITS, key, requests.bytes());
    }

    /// `tag` is [`APPLIED`], or has the id of the database in its low half and the number of commands in its high half.
    fn append(&mut self, tag: u64, key: &[u8], bytes: &[u8]) {
        self.heads.resize(self.chains, NO_RECORD);
        let chain = self.chain_of(key);
        let previous = std::mem::replace(&mut self.heads[chain], self.records.end());
        self.records.append([previous, tag], bytes);
    }

    /// Applies the pending records of the chain that ends at `head`, or only those of the key `only`. Returns whether there was one.
    fn restore_chain(
        &mut self,
        keyspace: &mut Keyspace,
        now: Now,
        head: u64,
        only: Option<&[u8]>,
    ) -> Result<bool, String> {
        // The chain leads backwards, so its records are listed first. Each applied key comes with the offset of its last such record.
        let (mut listed, mut applied, mut bytes) = (Vec::new(), BTreeMap::new(), Vec::new());
        let mut offset = head;
        while offset != NO_RECORD && only.is_none_or(|key| !applied.contains_key(key)) {
            let header = self.records.header(offset)?;
            if header.words[1] == APPLIED {
                self.records.body(offset, header, &mut bytes)?;
                applied.entry(bytes.clone()).or_insert(offset);
            } else if let Some(database) = self.databases.get(&u64::from(header.words[1] as u32)) {
                listed.push((offset, header, *database));
            }
            offset = header.words[0];
        }
        let (mode, selected) = (keyspace.expiry_mode(), keyspace.database());
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        let (mut replayer, mut result) = (Replayer::default(), Ok(false));
        for (offset, header, database) in listed.into_iter().rev() {
            self.records.body(offset, header, &mut bytes)?;
            Requests::encoded(header.words[1] >> u32::BITS, &bytes).for_each(|effect| {
                let request = split_effect(effect).1;
                let key = keys_of(request).first().copied().unwrap_or_default();
                let is_pending = applied.get(key).is_none_or(|last| *last < offset);
                if result.is_ok() && is_pending && only.is_none_or(|only| only == key) {
                    let done = replayer.apply_record(
                        keyspace,
                        &mut Effects::off(),
                        (database, request),
                        now,
                    );
                    result = done.map(|()| true);
                }
            });
        }
        keyspace.set_expiry_mode(mode);
        keyspace.select(selected);
        result
    }
}

/// The keys of a command, or the key of another record of a snapshot.
pub fn keys_of(request: Args<'_>) -> Vec<&[u8]> {
    let Ok(Effect { command, args, .. }) = Effect::parse(request) else {
        return Vec::from_iter(key_of_effect(request));
    };
    let mut positions = Vec::new();
    command.keys.positions(args, &mut positions);
    positions
        .into_iter()
        .filter_map(|at| args.get(at))
        .collect()
}

#[cfg(test)]
mod tests;
