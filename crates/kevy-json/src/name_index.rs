//! Finds the chunk that holds a member of a large object.

use crate::chunk::Chunk;
use crate::heap::{self, allocated};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::BuildHasher;
use foldhash::quality::RandomState;

/// A block with more entries is split.
const BLOCK_ENTRIES: usize = 256;
/// The estimated memory for a member: its entry, and its share of a block's header and spare capacity.
const MEMBER_BYTES: usize = 9;

/// A sorted list with one entry for each member: `[hash of the name: 32 bits][chunk number: 32]`.
///
/// Unlike a hash table, it never moves more than one block to grow, or to stop sharing with a copy.
#[derive(Clone, Debug)]
pub(crate) struct NameIndex {
    /// Clients cannot predict it, so they cannot choose names that collide. No result depends on it.
    hasher: RandomState,
    /// The blocks with their last entries. Invariant: none is empty.
    blocks: Vec<(u64, Arc<Vec<u64>>)>,
    /// The ascending numbers of the chunks. An entry belongs to the last chunk whose number is not
    /// above its own, so joining two chunks changes no entry.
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

    /// Notes a new last chunk. Returns false if the numbers are used up, and the index must be rebuilt.
    pub(crate) fn push_chunk(&mut self) -> bool {
        self.numbers.push(self.next_number);
        self.next_number += 1;
        self.next_number < u32::MAX
    }

    /// Notes that a chunk is gone. Any members of it now belong to the chunk before it.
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
