//! Finds the chunk that holds a member of a large object.

use crate::chunk::Chunk;
use crate::heap::{self, allocated};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::BuildHasher;
use foldhash::quality::RandomState;

/// The index is stored in sorted blocks. A block that exceeds this many entries is split in two.
const BLOCK_ENTRIES: usize = 256;
/// The estimated memory for a member: its entry, and its share of a block's header and spare capacity.
const MEMBER_BYTES: usize = 9;

/// A sorted list with one entry for each member: `[hash of the name: 32 bits][chunk number: 32]`.
///
/// It is stored in blocks. Unlike in a hash table, neither growth nor copy-on-write ever copies more than one block.
#[derive(Clone, Debug)]
pub(crate) struct NameIndex {
    /// The hasher is randomly seeded, so that clients cannot choose member names that collide. No reply depends on the seed.
    hasher: RandomState,
    /// The sorted blocks of entries, each with a copy of its last entry for binary search. Invariant: no block is empty.
    blocks: Vec<(u64, Arc<Vec<u64>>)>,
    /// A stable, ascending id for each chunk of the object. An index entry refers to the last chunk whose id is at most the one in the
    /// entry, so merging a chunk into its predecessor needs no update of the entries.
    numbers: Vec<u32>,
    next_number: u32,
}

impl NameIndex {
    pub(crate) fn new(chunks: &[Arc<Chunk>]) -> Self {
        let mut index = Self {
            hasher: RandomState::default(),
            blocks: Vec::new(),
            numbers: (0..chunks.len() as u32).collect(),
            next_number: chunks.len() as u32,
        };
        let mut entries = Vec::with_capacity(chunks.iter().map(|chunk| chunk.len()).sum());
        for (chunk, number) in chunks.iter().zip(0..) {
            entries.extend(chunk.items().map(|(name, _)| index.entry(name, number)));
        }
        entries.sort_unstable();
        index.blocks = entries.chunks(BLOCK_ENTRIES).map(block_of).collect();
        index
    }

    pub(crate) fn heap_bytes(&self, members: usize) -> usize {
        allocated(size_of::<Self>()) + members * MEMBER_BYTES + size_of_val(&self.numbers[..])
    }

    /// The indexes of the chunks that may hold `name`, in ascending order.
    pub(crate) fn candidates(&self, name: &[u8]) -> impl Iterator<Item = usize> {
        let least = self.entry(name, 0);
        let (block, offset) = self.search(least);
        let entries = self.blocks[block..]
            .iter()
            .flat_map(|(_, entries)| entries.iter());
        let entries = entries
            .skip(offset)
            .take_while(move |entry| **entry >> 32 == least >> 32);
        entries.map(|entry| self.chunk_of(*entry))
    }

    /// The indexes of the chunks that hold a name with the same hash as an earlier name.
    pub(crate) fn colliding(&self) -> impl Iterator<Item = usize> {
        let mut previous = None;
        let entries = self.blocks.iter().flat_map(|(_, entries)| entries.iter());
        let entries =
            entries.filter(move |entry| previous.replace(**entry >> 32) == Some(**entry >> 32));
        entries.map(|entry| self.chunk_of(*entry))
    }

    /// Assigns an id to a chunk that was appended to the object. Returns false if the ids are exhausted, so the index must be rebuilt.
    pub(crate) fn push_chunk(&mut self) -> bool {
        self.numbers.push(self.next_number);
        self.next_number += 1;
        self.next_number < u32::MAX
    }

    /// Records that a chunk was removed or merged. Any index entries for it now refer to the preceding chunk.
    pub(crate) fn remove_chunk(&mut self, chunk: usize) {
        self.numbers.remove(chunk);
        heap::shrink(&mut self.numbers);
    }

    pub(crate) fn insert(&mut self, name: &[u8], chunk: usize) {
        let entry = self.entry(name, self.numbers[chunk]);
        let (block, offset) = self.search(entry);
        let (last, entries) = &mut self.blocks[block];
        *last = entry.max(*last);
        heap::splice(Arc::make_mut(entries), offset..offset, &[entry]);
        if entries.len() > BLOCK_ENTRIES {
            let (low, high) = entries.split_at(BLOCK_ENTRIES / 2);
            let halves = [block_of(low), block_of(high)];
            self.blocks.splice(block..=block, halves);
        }
    }

    pub(crate) fn remove(&mut self, name: &[u8], chunk: usize) {
        let (block, offset) = self.search(self.entry(name, self.numbers[chunk]));
        debug_assert_eq!(self.chunk_of(self.blocks[block].1[offset]), chunk);
        let (last, entries) = &mut self.blocks[block];
        heap::splice(Arc::make_mut(entries), offset..offset + 1, &[]);
        if let Some(entry) = entries.last() {
            *last = *entry;
        } else {
            self.blocks.remove(block);
            heap::shrink(&mut self.blocks);
        }
    }

    fn entry(&self, name: &[u8], number: u32) -> u64 {
        self.hasher.hash_one(name) << 32 | u64::from(number)
    }

    fn chunk_of(&self, entry: u64) -> usize {
        self.numbers
            .partition_point(|number| *number <= entry as u32)
            - 1
    }

    /// The block and offset of the first entry that is not below `entry`, or else the end of the last block.
    fn search(&self, entry: u64) -> (usize, usize) {
        let block = self
            .blocks
            .partition_point(|(last, _)| *last < entry)
            .min(self.blocks.len() - 1);
        (
            block,
            self.blocks[block].1.partition_point(|other| *other < entry),
        )
    }
}

fn block_of(entries: &[u64]) -> (u64, Arc<Vec<u64>>) {
    (entries[entries.len() - 1], Arc::new(entries.to_vec()))
}
