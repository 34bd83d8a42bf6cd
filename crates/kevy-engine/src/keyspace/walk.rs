//! Walking over all keys: `SCAN`, `KEYS`, `RANDOMKEY`, slots.

use super::{Entry, Keyspace, TableId};
use crate::segmented::{POSITIONS, SegmentedTable, position};
use alloc::vec::Vec;
use core::ops::Range;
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

/// How the position of a cursor names a table of the database, in its high bits, and a rounded position in that table.
#[derive(Clone, Copy)]
struct Layout {
    prefix_bits: u32,
}

impl Layout {
    fn join(self, prefix: u32, position: u64) -> u64 {
        (u64::from(prefix) * POSITIONS + position) >> self.prefix_bits
    }

    fn split(self, joined: u64) -> (u32, u64) {
        let whole = joined << self.prefix_bits;
        ((whole / POSITIONS) as u32, whole % POSITIONS)
    }

    /// Scans `table` until `found` has about `count` entries. Returns the position to continue from, unless the table is finished.
    fn scan<'a>(
        self,
        table: &'a SegmentedTable<Entry>,
        mut from: u64,
        count: usize,
        found: &mut Vec<&'a Entry>,
    ) -> Option<u64> {
        let mut wanted = count.saturating_sub(found.len());
        while wanted > 0 {
            let (entries, next) = table.scan(from, wanted);
            let last = entries
                .last()
                .map_or(from, |entry| position(table.hash(entry.key())));
            found.extend(entries);
            from = next?;
            // The cursor cannot lie between two keys of the same rounded position, since the next step would repeat the first.
            wanted = usize::from(self.join(0, last) == self.join(0, from));
        }
        Some(from)
    }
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
        let (layout, count) = (self.scan_layout(), count.max(1));
        let (prefix, mut from) = layout.split(cursor.position);
        let (mut entries, mut next) = (Vec::new(), None);
        for table in self
            .tables_of(self.database)
            .filter(|table| table.id.prefix >= prefix)
        {
            if table.id.prefix > prefix {
                from = 0;
            }
            let rest = layout.scan(table.entries, from, count, &mut entries);
            next = rest.map(|rest| layout.join(table.id.prefix, rest));
            if next.is_some() {
                break;
            }
        }
        ScanStep {
            entries,
            next: Cursor::after(self.partition, next),
        }
    }

    /// The tables and their positions that hold about `count` entries from the cursor position `from` on, and the cursor after them.
    /// Reduces `count` by the number of these entries. Hashes are uniform, so it needs only the sizes of the tables.
    pub(super) fn scan_spans(
        &self,
        from: u64,
        count: &mut usize,
    ) -> (Vec<(TableId, Range<u64>)>, Cursor) {
        let layout = self.scan_layout();
        let (prefix, from) = layout.split(from);
        let (mut spans, mut next) = (Vec::new(), None);
        for table in self
            .tables_of(self.database)
            .filter(|table| table.id.prefix >= prefix)
        {
            let start = if table.id.prefix == prefix { from } else { 0 };
            let (len, all) = (table.entries.len() as u128, u128::from(POSITIONS));
            let left = (len * u128::from(POSITIONS - start) / all) as usize;
            if left <= *count {
                *count -= left;
                spans.push((table.id, start..POSITIONS));
                continue;
            }
            // The end is rounded up to a position that a cursor can hold, so that the scan advances.
            let end = start + (core::mem::take(count) as u128 * all / len) as u64;
            let cursor = layout.join(table.id.prefix, end) + 1;
            let (end_prefix, end) = layout.split(cursor);
            spans.push((
                table.id,
                start..if end_prefix == table.id.prefix {
                    end
                } else {
                    POSITIONS
                },
            ));
            next = Some(cursor).filter(|cursor| *cursor < POSITIONS);
            break;
        }
        (spans, Cursor::after(self.partition, next))
    }

    /// The position of `key` in scan order. A scan from any cursor at or before this position
    /// reaches the key.
    pub fn scan_position(&self, key: &[u8]) -> u64 {
        self.scan_layout()
            .join(self.foreign.position(key), position(self.table.hash(key)))
    }

    fn scan_layout(&self) -> Layout {
        Layout {
            prefix_bits: self.tables_per_database().next_power_of_two().ilog2(),
        }
    }

    /// Iterates over all entries, including expired ones, in approximate hash order.
    pub fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.entries_of(self.database)
    }

    /// A random entry; all are equally likely.
    pub fn random_entry(&mut self) -> Option<&Entry> {
        if !self.foreign.prefixes.is_empty() {
            let len: usize = self
                .tables_of(self.database)
                .map(|table| table.entries.len())
                .sum();
            let (drawn, mut passed) = (self.rng.below(len.max(1) as u64) as usize, 0);
            let table = self.tables_of(self.database).find(|table| {
                passed += table.entries.len();
                drawn < passed
            });
            self.select_table(table?.id);
        }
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
