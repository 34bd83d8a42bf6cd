//! The newest entries of a stream, in a bounded number of bytes.

use crate::Ageing;
use bytes::Bytes;
use kevy_proto::block_queue::BlockQueue;
use kevy_proto::replication::{Epoch, MAX_ENTRY_BYTES};
use kevy_proto::time::UnixMillis;
use std::time::Duration;

/// The memory that is counted for each entry in addition to its payload.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The newest entries of a stream, with consecutive offsets. Memory is allocated as entries arrive, and the oldest are
/// dropped at the byte limit. The newest entry is kept even if it alone exceeds the limit.
#[derive(Debug, Default)]
pub struct Backlog {
    entries: BlockQueue<StoredEntry>,
    /// The offset of the newest entry. In an empty backlog, the offset that the next entry will follow.
    last_offset: u64,
    held_bytes: usize,
    limit_bytes: usize,
    /// `(offset, bytes)`: to keep the entries from that offset on for a running full sync, the backlog may exceed its limit by that many
    /// bytes.
    reserve: Option<(u64, usize)>,
    ageing: Ageing,
}

/// An entry in the backlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredEntry {
    /// The election epoch in which the entry was written.
    pub epoch: Epoch,
    /// The entry, encoded as in the log.
    pub payload: Bytes,
}

impl Backlog {
    /// An empty backlog whose next entry follows `last_offset`.
    pub(crate) fn new(limit_bytes: usize, last_offset: u64) -> Self {
        Self {
            entries: BlockQueue::default(),
            last_offset,
            held_bytes: 0,
            reserve: None,
            ageing: Ageing::default(),
            limit_bytes,
        }
    }

    /// Appends an entry and returns its offset. Drops the oldest entries to stay within the limit.
    pub(crate) fn push(&mut self, epoch: Epoch, payload: Bytes) -> u64 {
        if payload.len() > MAX_ENTRY_BYTES {
            // The entry is too large to send, so no partial resync can get past it. Empty the backlog, which forces a full sync.
            self.clear(self.last_offset + 1);
            return self.last_offset;
        }
        self.push_any(epoch, payload)
    }

    /// As [`Backlog::push`], for a stream that carries entries of any size.
    pub(crate) fn push_any(&mut self, epoch: Epoch, payload: Bytes) -> u64 {
        self.last_offset += 1;
        self.held_bytes += cost_bytes(&payload);
        self.entries.push_back(StoredEntry { epoch, payload });
        self.shrink();
        self.last_offset
    }

    /// Drops the entries up to `offset`.
    pub(crate) fn trim(&mut self, offset: u64) {
        while self.first_offset() <= offset.min(self.last_offset) {
            self.pop();
        }
    }

    /// Drops the entries that are [too old](Ageing), but none after the offset `sent`.
    pub(crate) fn expire(&mut self, period: Duration, now: UnixMillis, sent: u64) {
        let expired = self.ageing.advance(self.last_offset, period, now);
        self.trim(expired.min(sent));
    }

    fn pop(&mut self) {
        let oldest = self.entries.pop_front();
        self.held_bytes -= oldest.map_or(0, |entry| cost_bytes(&entry.payload));
    }

    /// Lets the entries from an offset on exceed the bound by the given number of bytes, for a full
    /// sync.
    pub(crate) fn set_reserve(&mut self, reserve: Option<(u64, usize)>) {
        self.reserve = reserve;
        self.shrink();
    }

    /// Whether the backlog exceeds its limit because of the reserve for full syncs.
    pub fn uses_reserve(&self) -> bool {
        self.held_bytes > self.limit_bytes && self.entries.len() > 1
    }

    /// Whether the oldest entry must stay although the backlog exceeds its limit, because a running full sync needs it.
    fn is_reserved(&self) -> bool {
        self.reserve.is_some_and(|(from, bytes)| {
            from <= self.first_offset() && self.held_bytes - self.limit_bytes <= bytes
        })
    }

    fn shrink(&mut self) {
        while self.held_bytes > self.limit_bytes && !self.is_reserved() && self.entries.len() > 1 {
            self.pop();
        }
    }

    /// Drops all entries. The next entry follows `last_offset`.
    pub(crate) fn clear(&mut self, last_offset: u64) {
        *self = Self::new(self.limit_bytes, last_offset);
    }

    /// Changes the byte limit.
    pub(crate) fn set_limit_bytes(&mut self, limit_bytes: usize) {
        self.limit_bytes = limit_bytes;
        self.shrink();
    }

    /// The entry at `offset`.
    pub(crate) fn get(&self, offset: u64) -> Option<&StoredEntry> {
        let at = offset.checked_sub(self.first_offset())?;
        self.entries.get(at as usize)
    }

    /// The offset of the oldest entry that is kept; one more than the last if there is none.
    pub fn first_offset(&self) -> u64 {
        self.last_offset + 1 - self.entries.len() as u64
    }

    /// The offset of the newest entry.
    pub(crate) fn last_offset(&self) -> u64 {
        self.last_offset
    }

    /// The estimated memory of the entries, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }
}

fn cost_bytes(payload: &Bytes) -> usize {
    payload.len() + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn push(backlog: &mut Backlog, length: usize) -> u64 {
        backlog.push(Epoch(1), Bytes::from(vec![7; length]))
    }

    #[test]
    fn backlog_entries_are_found_by_offset_until_the_size_limit_evicts_them() {
        let mut backlog = Backlog::new(3 * (ENTRY_OVERHEAD_BYTES + 10), 40);
        for offset in 41..50 {
            assert_eq!(push(&mut backlog, 10), offset);
        }
        assert_eq!(backlog.first_offset(), 47);
        let kept = (40..60).filter(|offset| backlog.get(*offset).is_some());
        assert_eq!(kept.collect::<Vec<_>>(), [47, 48, 49]);
    }

    #[test]
    fn the_newest_entry_is_kept_even_if_it_exceeds_the_limit() {
        let mut backlog = Backlog::new(100, 0);
        push(&mut backlog, 10);
        push(&mut backlog, 5000);
        assert_eq!(backlog.first_offset(), 2);
        push(&mut backlog, 10);
        assert_eq!(backlog.first_offset(), 3);
    }

    proptest! {
        #[test]
        fn backlog_stays_within_its_byte_limit(limit in 0..3000_usize, lengths in prop::collection::vec(0..500_usize, 1..200)) {
            let mut backlog = Backlog::new(limit, 0);
            for (at, length) in lengths.iter().enumerate() {
                prop_assert_eq!(push(&mut backlog, *length), at as u64 + 1);
                prop_assert!(backlog.held_bytes() <= limit.max(length + ENTRY_OVERHEAD_BYTES));
                let kept: usize = (backlog.first_offset()..=backlog.last_offset())
                    .map(|offset| backlog.get(offset).expect("kept").payload.len() + ENTRY_OVERHEAD_BYTES)
                    .sum();
                prop_assert_eq!(kept, backlog.held_bytes());
            }
        }
    }
}
