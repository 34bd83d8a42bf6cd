//! Writes imported keys to the data directory's snapshot, and drops them from memory.
//!
//! A 16-byte fingerprint of each key is kept to detect duplicates. A damaged RDB file could otherwise produce
//! a snapshot that holds a key twice, which no server would load.

use crate::transfer::TransferError;
use foldhash::quality::FixedState;
use futures_lite::future::block_on;
use kevy_engine::Keyspace;
use kevy_engine::keyspace::{Cursor, Detached};
use kevy_log::fs::FileDisk;
use kevy_log::{DirectoryWriter, Opener};
use kevy_proto::replication::Position;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::UnixMillis;
use std::hash::BuildHasher;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// The number of keys that one scan step takes from the keyspace.
const KEYS_PER_STEP: usize = 1024;

/// Writes a new data directory.
pub(super) struct Placing {
    directory: PathBuf,
    disk: FileDisk,
    writer: DirectoryWriter,
    hashes: [FixedState; 2],
    fingerprints: Vec<[u64; 2]>,
    /// The commands that create the search indexes of the keyspaces written so far.
    indexes: Vec<RequestBuffer>,
}

impl Placing {
    /// Starts writing to `directory`, which must exist and hold no kevy data.
    pub(super) fn new(directory: &Path, opener: &Opener, position: Option<&Position>) -> Self {
        Self {
            directory: directory.to_owned(),
            disk: FileDisk::new(directory),
            writer: DirectoryWriter::at_position(1, opener.run, position),
            hashes: [opener.seed, opener.run].map(FixedState::with_seed),
            fingerprints: Vec::new(),
            indexes: Vec::new(),
        }
    }

    /// How many keys were written.
    pub(super) fn keys(&self) -> usize {
        self.fingerprints.len()
    }

    /// Writes all keys of `keyspace` and leaves it empty.
    pub(super) fn place(&mut self, keyspace: &mut Keyspace) -> Result<(), TransferError> {
        kevy_engine::search::merge(&mut self.indexes, keyspace.index_definitions());
        drain(keyspace, |entry| {
            let [one, other] = &self.hashes;
            let name = (entry.database(), entry.key());
            let fingerprint = [one.hash_one(name), other.hash_one(name)];
            self.fingerprints.push(fingerprint);
            let written = block_on(self.writer.put(&mut self.disk, &entry));
            written.map_err(|fault| TransferError::data(&self.directory, &fault))
        })
    }

    /// Checks for duplicate keys, writes the function `libraries`, and completes the data directory.
    pub(super) fn finish(mut self, libraries: &[RequestBuffer]) -> Result<(), TransferError> {
        self.fingerprints.sort_unstable();
        let mut pairs = self.fingerprints.windows(2);
        if pairs.any(|pair| pair[0] == pair[1]) {
            return Err(TransferError::KeyTwice);
        }
        self.writer
            .put_libraries(&[libraries, &self.indexes].concat());
        block_on(self.writer.finish(&mut self.disk))
            .map_err(|fault| TransferError::data(&self.directory, &fault))
    }
}

/// Hands each key of `keyspace` to `take`, and leaves it empty.
pub(super) fn drain<E>(
    keyspace: &mut Keyspace,
    mut take: impl FnMut(Detached) -> Result<(), E>,
) -> Result<(), E> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = UnixMillis(since.map_or(0, |since| since.as_millis() as i64));
    let (start, selected) = (Cursor::from_external(0), keyspace.database());
    for database in keyspace.databases() {
        keyspace.select(database);
        let mut cursor = Some(start);
        while let Some(from) = cursor {
            let step = keyspace.scan(from, KEYS_PER_STEP);
            cursor = Some(step.next).filter(|next| *next != start);
            let keys: Vec<Vec<u8>> = step.entries.iter().map(|e| e.key().to_vec()).collect();
            keys.iter()
                .filter_map(|key| keyspace.take_with_access(key, now))
                .try_for_each(&mut take)?;
        }
    }
    keyspace.clear();
    keyspace.select(selected);
    Ok(())
}
