//! Splits entries that are too long for one frame into *pieces*, one per frame, and reassembles them.
//!
//! The pieces are consecutive in one file. A crash may lose the later ones, so an entry is applied only if its last piece is present.

use crate::block::Block;
use crate::stamp::Stamp;
use bytes::{Bytes, BytesMut};
use kevy_proto::log::{Entries, Entry, EntryFault, Item, Piece, encode_frame, push_piece};

/// The maximum size of the entries in a frame, excluding the header of a split entry's fragment. It is far below the limits of the length
/// field and of one write.
pub(crate) const FRAME_BYTES: usize = 64 * 1024 * 1024;

/// Calls `frame` with the payload of each frame needed for `entries`, which are split if they exceed `most_bytes`.
pub(crate) fn in_frames(entries: &[u8], most_bytes: usize, mut frame: impl FnMut(&[u8])) {
    if entries.len() <= most_bytes {
        return frame(entries);
    }
    let mut out = BytesMut::new();
    let count = entries.len().div_ceil(most_bytes);
    for (number, bytes) in entries.chunks(most_bytes).enumerate() {
        out.clear();
        let piece = Piece {
            number: number as u64,
            is_last: number + 1 == count,
            bytes,
        };
        push_piece(&mut out, &piece);
        frame(&out);
    }
}

/// The frame at `position` that carries `entries`, with its header.
pub(crate) fn framed(position: u64, synced: u64, timestamp: u64, entries: &[u8]) -> Bytes {
    let header = encode_frame(position, synced, timestamp, entries);
    [&header[..], entries].concat().into()
}

/// Reassembles entries that span several frames of a file, and decompresses snapshot blocks.
#[derive(Debug, Default)]
pub(crate) struct Joiner {
    bytes: Vec<u8>,
    next: u64,
    /// If the snapshot was written with this many shards, its blocks are yielded still compressed, so that each shard can decompress its
    /// own.
    pub(crate) stores: u16,
    /// How many bytes compression has saved in the file.
    pub(crate) saved_bytes: u64,
    /// A block had to be decompressed here, because it was written for a different shard count.
    pub(crate) has_expanded: bool,
    pub(crate) stamp: Option<Stamp>,
}

impl Joiner {
    /// Calls `take` with each entry of the next frame. A split entry is yielded whole when its last piece arrives.
    pub(crate) fn read<E: From<EntryFault>>(
        &mut self,
        entries: &[u8],
        mut take: impl FnMut(&Entry<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.read_items(entries, |item| match item {
            Item::Entry(entry) => take(&entry),
            Item::Note(_) => Ok(()),
        })
    }

    /// As `read`, but also yields the logged scope positions (`Item::Note`).
    pub(crate) fn read_items<E: From<EntryFault>>(
        &mut self,
        entries: &[u8],
        mut take: impl FnMut(Item<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for item in Entries::of(entries).items() {
            let item = item?;
            let Item::Entry(Entry::Piece(piece)) = &item else {
                self.hand_out(item, &mut take)?;
                continue;
            };
            for item in Entries::of(&self.join(piece).unwrap_or_default()).items() {
                // A reassembled entry never contains further fragments, so yield its items directly.
                self.hand_out(item?, &mut take)?;
            }
        }
        Ok(())
    }

    fn hand_out<E: From<EntryFault>>(
        &mut self,
        item: Item<'_>,
        take: &mut impl FnMut(Item<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Item::Entry(Entry::Effects(requests)) = item else {
            return take(item);
        };
        if let Some(stamp) = Stamp::parse(&requests) {
            self.stamp = Some(stamp);
            return Ok(());
        }
        let read = Block::read(&requests, |block| {
            self.saved_bytes += block.saved_bytes();
            if block.store_among(self.stores).is_some() {
                return take(Item::Entry(Entry::Effects(requests)));
            }
            self.has_expanded = true;
            block.expand(|effects| take(Item::Entry(Entry::Effects(effects))))?
        });
        read.unwrap_or_else(|| Ok(take(item)))?
    }

    /// Whether a split entry is still waiting for its last fragment.
    pub(crate) fn is_joining(&self) -> bool {
        !self.bytes.is_empty()
    }

    /// Buffers the next piece of a split entry. Returns the reassembled bytes after the last piece.
    pub(crate) fn join(&mut self, piece: &Piece<'_>) -> Option<Vec<u8>> {
        if piece.number == 0 {
            self.next = 0;
            self.bytes.clear();
        }
        // Ignore a fragment whose predecessors are missing: its entry is incomplete.
        if piece.number != self.next {
            return None;
        }
        self.next += 1;
        self.bytes.extend_from_slice(piece.bytes);
        piece.is_last.then(|| std::mem::take(&mut self.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::log::{Entries, Entry};

    /// Reassembles the split entries in `frames`.
    fn joined(frames: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let mut joiner = Joiner::default();
        let entries = frames.iter().flat_map(|frame| Entries::of(frame).flatten());
        let join = |entry| {
            if let Entry::Piece(piece) = entry {
                joiner.join(&piece)
            } else {
                None
            }
        };
        entries.filter_map(join).collect()
    }

    fn cut(entries: &[u8], most_bytes: usize) -> Vec<Vec<u8>> {
        let mut frames = Vec::new();
        in_frames(entries, most_bytes, |frame| frames.push(frame.to_vec()));
        frames
    }

    #[test]
    fn split_entries_are_joined_again() {
        let entries: Vec<u8> = (0..100).collect();
        let whole = std::slice::from_ref(&entries);
        assert_eq!(cut(&entries, 100), whole);
        for most_bytes in 1..100 {
            let frames = cut(&entries, most_bytes);
            assert_eq!(frames.len(), 100_usize.div_ceil(most_bytes));
            assert_eq!(joined(&frames), whole);
        }
    }

    #[test]
    fn a_split_entry_without_its_first_or_last_fragment_is_dropped() {
        let frames = cut(&[7; 100], 30);
        assert_eq!(joined(&frames[..3]), [[0; 0]; 0]);
        assert_eq!(joined(&frames[1..]), [[0; 0]; 0]);
        let again: Vec<Vec<u8>> = frames[..3].iter().chain(&frames).cloned().collect();
        assert_eq!(joined(&again), [[7; 100]]);
    }
}
