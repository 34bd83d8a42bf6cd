//! A snapshot that the primary sends: put together beside the keys, and put in their place when it is complete.

use super::apply::{Refusal, Which, remove_keys_of};
use crate::core::{Core, random};
use crate::reach::Reach;
use kevy_engine::Keyspace;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::{SnapshotReader, replay};
use kevy_proto::log::Entry;
use kevy_proto::time::Now;

/// What has come so far.
pub(super) struct Incoming {
    keyspace: Keyspace,
    reader: SnapshotReader,
    /// How many keys it says it has.
    keys: Option<u64>,
    fault: Option<String>,
}

impl Incoming {
    pub(super) fn new() -> Self {
        let mut keyspace = Keyspace::new(random());
        keyspace.set_expiry_mode(ExpiryMode::Ignore);
        Self {
            keyspace,
            reader: SnapshotReader::default(),
            keys: None,
            fault: None,
        }
    }

    /// More of it.
    pub(super) fn take(&mut self, chunk: &[u8], now: Now) {
        if self.fault.is_some() {
            return;
        }
        let mut reader = std::mem::take(&mut self.reader);
        let read = reader.take(chunk, |entry| self.take_entry(entry, now));
        self.reader = reader;
        self.fault = read.err();
    }

    fn take_entry(&mut self, entry: &Entry<'_>, now: Now) -> Result<(), String> {
        match entry {
            Entry::Effects(requests) => {
                let done = replay(&mut self.keyspace, now, requests);
                done.map_err(|request| format!("it holds {request}, which cannot be carried out"))
            }
            Entry::SnapshotEnd { keys } => {
                self.keys = Some(*keys);
                Ok(())
            }
            Entry::SnapshotBegin(_) | Entry::Reached(_) => Ok(()),
            Entry::Part(..)
            | Entry::Dropped { .. }
            | Entry::Skipped { .. }
            | Entry::Position(_)
            | Entry::Piece(_)
            | Entry::EarlierRunsSettled => Err("it holds what no snapshot holds".to_owned()),
        }
    }

    /// All of it has come: nobody sees a part of it.
    pub(super) fn put(mut self, core: &Core, which: Which) -> Result<(), Refusal> {
        let found = self.keyspace.len() as u64;
        let is_whole = self.reader.is_whole() && self.keys == Some(found);
        if self.fault.is_some() || !is_whole {
            let fault = self
                .fault
                .unwrap_or_else(|| format!("it is incomplete after {found} keys"));
            return Err(Refusal::Resync(format!(
                "the snapshot cannot be used: {fault}"
            )));
        }
        let keys: Vec<Vec<u8>> = self
            .keyspace
            .iter()
            .map(|entry| entry.key().to_vec())
            .collect();
        let mut held = core.hold(&Reach::Each).map_err(|_| Refusal::Closed)?;
        remove_keys_of(&mut held, which);
        for key in keys {
            let owner = core.map.owner_of_key(&key).index();
            if let (Some(entry), Ok(shard)) = (self.keyspace.take(&key), held.shard(owner)) {
                shard.keyspace.put(entry);
            }
        }
        drop(held);
        core.waiters.wake();
        Ok(())
    }
}
