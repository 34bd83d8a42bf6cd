//! A stream's entries, stored in blocks, and the ids and counters that outlive deleted entries.

use super::StreamId;
use super::block::{Block, Entry};
use super::capture::StreamCapture;
use super::radix::{nodes_added, nodes_of};
use crate::mover::Mover;
use crate::sorted_map::SortedMap;
use crate::value::EncodingLimits;
use crate::value::capture::Capture;
use alloc::vec::Vec;
use kevy_proto::resp::Args;

/// The hard limit on a block's size regardless of settings, as in Redis. It keeps offsets within 32
/// bits.
const LARGEST_BLOCK_BYTES: usize = 1 << 30;
/// Updating the number of radix tree nodes for one block takes about as long as counting anew for this many.
const NODE_UPDATE_COST: usize = 32;

/// The entries of a stream.
#[derive(Clone, Debug, Default)]
pub struct Entries {
    /// The blocks, keyed by the id of each block's original first entry.
    pub(super) blocks: SortedMap<StreamId, Block>,
    /// Live entries.
    length: u64,
    first_id: StreamId,
    pub(super) last_id: StreamId,
    pub(super) max_deleted_id: StreamId,
    pub(super) added: i64,
    /// The number of non-root nodes that Redis's radix tree would have, for `XINFO STREAM`.
    nodes_below_root: usize,
    block_bytes: usize,
    pub(super) capture: Capture<StreamCapture>,
}

/// Which entries `XTRIM` keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// This many of the newest entries.
    Newest(u64),
    /// The entries whose id is at least this.
    From(StreamId),
}

/// How `XTRIM` removes old entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    /// Which entries stay.
    pub keep: Keep,
    /// `~`: only whole blocks are removed, so more entries than requested may remain.
    pub approximately: bool,
    /// The maximum number of entries to remove, or 0 for no limit.
    pub limit: u64,
}

impl Entries {
    /// Builds the entries from blocks in ascending id order, and from the stream's counters.
    /// `added` defaults to the length. Returns `None` if they are inconsistent.
    pub(crate) fn from_blocks(
        blocks: Vec<(StreamId, Block)>,
        last_id: StreamId,
        max_deleted_id: StreamId,
        added: Option<i64>,
    ) -> Option<Self> {
        let mut entries = Self {
            last_id,
            max_deleted_id,
            ..Self::default()
        };
        let mut before = None;
        for (base, block) in blocks {
            let last = block.walk(base).next_back()?.id;
            if before.is_some_and(|before| base <= before) || last > last_id {
                return None;
            }
            before = Some(last);
            entries.length += block.live() as u64;
            entries.block_bytes += block.heap_bytes();
            entries.blocks.insert(base, block);
        }
        entries.count_nodes();
        let length = i64::try_from(entries.length).ok()?;
        entries.added = added.unwrap_or(length);
        entries.find_first();
        (entries.added >= length).then_some(entries)
    }

    /// The blocks with their first ids, in order.
    pub(crate) fn all_blocks(&self) -> impl Iterator<Item = (StreamId, &Block)> {
        self.blocks.iter().map(|(base, block)| (*base, block))
    }

    /// Number of entries.
    pub fn len(&self) -> u64 {
        self.length
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The id of the oldest entry, [`StreamId::MIN`] if there is none.
    pub fn first_id(&self) -> StreamId {
        self.first_id
    }

    /// The highest id ever: the next one must be higher.
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// The highest id deleted explicitly, as by `XDEL`. Trimming does not change it.
    pub fn max_deleted_id(&self) -> StreamId {
        self.max_deleted_id
    }

    /// How many entries were ever added.
    pub fn added(&self) -> i64 {
        self.added
    }

    /// Number of blocks.
    pub fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// Number of nodes that Redis's radix tree over the blocks would have.
    pub fn radix_nodes(&self) -> usize {
        1 + self.nodes_below_root
    }

    /// Bytes on the heap, an estimate.
    pub(super) fn heap_bytes(&self) -> usize {
        self.block_bytes + self.blocks.heap_bytes()
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.blocks
            .relocate(mover, |mover, (_, block)| block.relocate(mover));
    }

    /// Appends an entry with the names and values `pairs`. Its id must be higher than [`Entries::last_id`].
    pub fn append(&mut self, id: StreamId, pairs: Args<'_>, limits: &EncodingLimits) {
        let value_bytes: usize = pairs.iter().map(<[u8]>::len).sum();
        let room = |block: &Block| has_room(block, value_bytes, limits);
        if !self.blocks.last_mut().is_some_and(|(_, last)| room(last)) {
            self.open_block(id, pairs);
        }
        if let Some((&base, block)) = self.blocks.last_mut() {
            for capture in self.capture.all() {
                capture.preserve(base, || Some(block.clone()));
            }
            self.block_bytes -= block.heap_bytes();
            block.append(base, id, pairs);
            self.block_bytes += block.heap_bytes();
        }
        self.length += 1;
        self.added = self.added.saturating_add(1);
        self.last_id = id;
        if self.length == 1 {
            self.first_id = id;
        }
    }

    fn open_block(&mut self, id: StreamId, pairs: Args<'_>) {
        self.preserve(id);
        self.nodes_below_root += nodes_added(id, &self.blocks);
        let block = Block::new(pairs);
        self.block_bytes += block.heap_bytes();
        self.blocks.insert(id, block);
    }

    fn remove_block(&mut self, base: StreamId) -> Option<Block> {
        let block = self.take_block(base);
        self.nodes_below_root -= nodes_added(base, &self.blocks);
        block
    }

    /// Removes a block without updating the number of nodes. Returns it unless a snapshot or a transfer needs it.
    fn take_block(&mut self, base: StreamId) -> Option<Block> {
        let block = self.blocks.remove(&base)?;
        self.block_bytes -= block.heap_bytes();
        self.capture.offer(block, |capture, block| {
            capture.preserve(base, || Some(block.into_owned()));
        })
    }

    fn count_nodes(&mut self) {
        self.nodes_below_root = nodes_of(self.blocks.iter().map(|(base, _)| *base));
    }

    /// Saves the block at `base` for running snapshots and transfers. Must be called before the
    /// block is added or changed.
    fn preserve(&mut self, base: StreamId) {
        for capture in self.capture.all() {
            capture.preserve(base, || self.blocks.get(&base).cloned());
        }
    }

    /// Sets the stream's highest deleted id back to `id`. `delete` raises it as `XDEL` does, which a caller that
    /// deletes entries to trim the stream must undo.
    pub(crate) fn restore_max_deleted_id(&mut self, id: StreamId) {
        self.max_deleted_id = id;
    }

    /// Removes an entry; says whether it was there.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let Some(place) = self.get(id).map(|entry| entry.place) else {
            return false;
        };
        let base = self.block_before(id);
        self.preserve(base);
        match self.blocks.get_mut(&base) {
            Some(block) if block.live() > 1 => block.delete(place),
            Some(_) | None => _ = self.remove_block(base),
        }
        self.length -= 1;
        self.max_deleted_id = self.max_deleted_id.max(id);
        if id == self.first_id {
            self.find_first();
        }
        true
    }

    /// Removes old entries; says how many.
    pub fn trim(&mut self, trim: Trim) -> u64 {
        self.trim_into(trim, &mut Vec::new())
    }

    /// As [`Entries::trim`], but appends the removed blocks to `blocks`, for the caller to free.
    pub(crate) fn trim_into(&mut self, trim: Trim, blocks: &mut Vec<Block>) -> u64 {
        let (before, mut gone) = (self.length, 0);
        let most_updates = 1 + self.blocks.len() / NODE_UPDATE_COST;
        while let Some((&base, block)) = self.blocks.first() {
            if matches!(trim.keep, Keep::Newest(count) if self.length <= count) {
                break;
            }
            let live = block.live() as u64;
            let removed = before - self.length;
            if trim.limit != 0 && removed + live > trim.limit {
                break;
            }
            let whole = match trim.keep {
                Keep::Newest(count) => self.length - live >= count,
                Keep::From(id) => block.walk(base).next_back().is_some_and(|e| e.id < id),
            };
            if whole {
                gone += 1;
                blocks.extend(if gone <= most_updates {
                    self.remove_block(base)
                } else {
                    self.take_block(base)
                });
                self.length -= live;
                continue;
            }
            // Only some entries of this block are to be trimmed. An approximate trim (`~`) removes only whole blocks,
            // so it leaves them.
            if !trim.approximately {
                self.trim_block(base, trim.keep);
            }
            break;
        }
        if gone > most_updates {
            self.count_nodes();
        }
        if self.length != before {
            self.find_first();
        }
        before - self.length
    }

    /// Lists the entries up to id `last` that `trim` would remove, except those for which `must_stay` returns true.
    pub(crate) fn trimmable(
        &self,
        trim: Trim,
        last: StreamId,
        must_stay: impl Fn(StreamId) -> bool,
    ) -> Vec<StreamId> {
        let mut ids = Vec::new();
        for (&base, block) in self.blocks.range(..=last) {
            let (removed, live) = (ids.len() as u64, block.live() as u64);
            if trim.limit != 0 && removed + live > trim.limit {
                break;
            }
            let whole = match trim.keep {
                Keep::Newest(count) => self.length - removed - live >= count,
                Keep::From(id) => block.walk(base).next_back().is_some_and(|e| e.id < id),
            };
            for entry in block.walk(base).filter(|entry| !entry.deleted) {
                let is_enough = match trim.keep {
                    Keep::Newest(count) => self.length - ids.len() as u64 <= count,
                    Keep::From(id) => entry.id >= id,
                };
                if is_enough || entry.id > last {
                    return ids;
                }
                if !must_stay(entry.id) {
                    ids.push(entry.id);
                }
            }
            if !whole {
                break;
            }
        }
        ids
    }

    /// Partially trims the block at `base`, by marking its oldest entries as deleted.
    fn trim_block(&mut self, base: StreamId, keep: Keep) {
        self.preserve(base);
        let Some(block) = self.blocks.get_mut(&base) else {
            return;
        };
        let live = block.walk(base).filter(|entry| !entry.deleted);
        let surplus = match keep {
            Keep::Newest(count) => (self.length - count) as usize,
            Keep::From(id) => live.clone().take_while(|entry| entry.id < id).count(),
        };
        let places: Vec<usize> = live.take(surplus).map(|entry| entry.place).collect();
        for place in places {
            block.delete(place);
            self.length -= 1;
        }
    }

    fn find_first(&mut self) {
        self.first_id = self.first().map_or(StreamId::MIN, |entry| entry.id);
    }

    /// The oldest entry.
    pub(crate) fn first(&self) -> Option<Entry<'_>> {
        self.range(StreamId::MIN, StreamId::MAX).next()
    }

    /// The newest entry.
    pub(crate) fn last(&self) -> Option<Entry<'_>> {
        self.range_back(StreamId::MIN, StreamId::MAX).next()
    }

    /// The entry with this id.
    pub fn get(&self, id: StreamId) -> Option<Entry<'_>> {
        self.range(id, id).next()
    }

    /// The entries from `start` to `end`, both included, the oldest first.
    pub fn range(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> impl Iterator<Item = Entry<'_>> + Clone + use<'_> {
        self.blocks_of(start, end)
            .flat_map(|(base, block)| block.walk(*base))
            .skip_while(move |entry| entry.id < start)
            .take_while(move |entry| entry.id <= end)
            .filter(|entry| !entry.deleted)
    }

    /// The entries from `start` to `end`, both included, the newest first.
    pub fn range_back(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> impl Iterator<Item = Entry<'_>> + Clone + use<'_> {
        self.blocks_of(start, end)
            .rev()
            .flat_map(|(base, block)| block.walk(*base).rev())
            .skip_while(move |entry| entry.id > end)
            .take_while(move |entry| entry.id >= start)
            .filter(|entry| !entry.deleted)
    }

    /// How many entries there are from `start` to `end`, both included; counting stops at `limit`. Blocks that lie in the
    /// range as a whole are not walked.
    pub fn count(&self, start: StreamId, end: StreamId, limit: usize) -> usize {
        let mut count = 0;
        for (&base, block) in self.blocks_of(start, end) {
            if count >= limit {
                break;
            }
            let whole = start <= base && block.walk(base).next_back().is_some_and(|e| e.id <= end);
            count += if whole {
                block.live()
            } else {
                block
                    .walk(base)
                    .filter(|e| !e.deleted && (start..=end).contains(&e.id))
                    .count()
            };
        }
        count.min(limit)
    }

    /// The blocks that may hold ids from `start` to `end`.
    fn blocks_of(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> impl DoubleEndedIterator<Item = (&StreamId, &Block)> + Clone {
        self.blocks.range(self.block_before(start).min(end)..=end)
    }

    /// The first id of the block that would contain `id`, or `id` itself if it precedes all blocks.
    fn block_before(&self, id: StreamId) -> StreamId {
        let before = self.blocks.range(..=id).next_back();
        before.map_or(id, |(base, _)| *base)
    }
}

fn has_room(block: &Block, more_bytes: usize, limits: &EncodingLimits) -> bool {
    let most_bytes = match limits.stream_node_max_bytes {
        0 => LARGEST_BLOCK_BYTES,
        limit => limit.min(LARGEST_BLOCK_BYTES),
    };
    let entries = limits.stream_node_max_entries;
    block.listpack_bytes() + more_bytes < most_bytes && (entries == 0 || block.len() < entries)
}
