//! Walking over all keys: `SCAN`, `KEYS`, `RANDOMKEY`, slots.

use super::{Entry, Keyspace};
use crate::segmented::POSITIONS;
use alloc::vec::Vec;
use kevy_proto::slot::slot_of;

/// Identifies one shard of a sharded keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Counts from 0; less than `count`.
    pub index: u16,
    /// The number of shards: at most [`Partition::MOST`].
    pub count: u16,
}

impl Partition {
    /// The maximum number of shards that a `SCAN` cursor can encode.
    pub const MOST: u16 = 1 << Cursor::PARTITION_BITS;
}

impl Default for Partition {
    fn default() -> Self {
        Self { index: 0, count: 1 }
    }
}

/// The position of a `SCAN` over all shards. Clients see `position << 12 | partition`, which is
/// below 2^52 so that a double holds it exactly. 0 is both the start and the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The position in hash order at which the scan continues.
    pub position: u64,
    /// The shard in which the scan continues.
    pub partition: u16,
}

impl Cursor {
    const PARTITION_BITS: u32 = 12;

    /// The shard that a client's cursor refers to, for routing. If it does not exist, the scan is at its end.
    pub fn partition(external: u64) -> usize {
        usize::from(Self::from_external(external).partition)
    }

    /// Decodes the cursor number that a client sent.
    pub fn from_external(external: u64) -> Self {
        Self {
            position: external >> Self::PARTITION_BITS,
            partition: external as u16 & (Partition::MOST - 1),
        }
    }

    /// Encodes the cursor as the number that clients see.
    pub fn external(self) -> u64 {
        self.position << Self::PARTITION_BITS | u64::from(self.partition)
    }

    /// The `SCAN` cursor that continues at position `next` of shard `partition`. `None` means that this shard is finished.
    fn after(partition: Partition, next: Option<u64>) -> Self {
        match next {
            Some(position) => Self {
                position,
                partition: partition.index,
            },
            None if partition.index + 1 < partition.count => Self {
                position: 0,
                partition: partition.index + 1,
            },
            None => Self {
                position: 0,
                partition: 0,
            },
        }
    }
}

/// The result of one scan step.
#[derive(Debug)]
pub struct ScanStep<'a> {
    /// Entries in hash order.
    pub entries: Vec<&'a Entry>,
    /// The cursor for the next step.
    pub next: Cursor,
}

impl Keyspace {
    /// Returns about `count` entries in hash order, starting at `cursor`. An entry that exists
    /// throughout the scan is returned at least once, regardless of other insertions and deletions.
    pub fn scan(&self, cursor: Cursor, count: usize) -> ScanStep<'_> {
        if cursor.partition != self.partition.index || cursor.position >= POSITIONS {
            let next = Cursor {
                position: 0,
                partition: 0,
            };
            return ScanStep {
                entries: Vec::new(),
                next,
            };
        }
        let (entries, next) = self.table.scan(cursor.position, count);
        ScanStep {
            entries,
            next: Cursor::after(self.partition, next),
        }
    }

    /// The position of `key` in scan order. A scan from any cursor at or before this position
    /// reaches the key.
    pub fn scan_position(&self, key: &[u8]) -> u64 {
        crate::segmented::position(self.table.hash(key))
    }

    /// Iterates over all entries, including expired ones, in approximate hash order.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.table.iter()
    }

    /// A random entry; all are equally likely.
    pub fn random_entry(&mut self) -> Option<&Entry> {
        let place = self.table.random(&mut self.rng)?;
        self.table.get(place)
    }

    /// Counts the keys in `slot` by scanning all keys.
    pub fn count_in_slot(&self, slot: u16) -> usize {
        self.in_slot(slot).count()
    }

    /// Finds up to `count` entries in `slot` by scanning the table.
    pub fn keys_in_slot(&self, slot: u16, count: usize) -> Vec<&Entry> {
        self.in_slot(slot).take(count).collect()
    }

    fn in_slot(&self, slot: u16) -> impl Iterator<Item = &Entry> {
        self.iter()
            .filter(move |entry| slot_of(entry.key()) == slot)
    }
}
