//! Builds a log frame in place, after space for its header, so that completing the frame copies nothing.
//!
//! Frames are split off memory blocks of two sizes. Separate allocations would come in every size, and the allocator
//! retains megabytes of pages for each large size class.

use bytes::{Bytes, BytesMut};
use kevy_proto::log::{FRAME_HEADER_BYTES, encode_frame};

const SMALL_BLOCK_BYTES: usize = 64 * 1024;
/// The size of a large memory block for frames. It is above mimalloc's largest size class, so that no such class retains pages.
const LARGE_BLOCK_BYTES: usize = 576 * 1024;
/// The longest frame that is allocated from a small block.
const SMALL_FRAME_BYTES: usize = SMALL_BLOCK_BYTES / 4;
/// The space reserved before each entry. A longer entry grows the buffer.
const USUAL_ENTRY_BYTES: usize = 1024;

/// The next frame of a file.
#[derive(Debug, Default)]
pub(crate) struct FrameBuffer {
    /// Invariant: after the first `closed` bytes there is nothing, or room for a header followed by at least one byte of entries.
    bytes: BytesMut,
    /// The length of the completed frames at the start of `bytes`. They stay there so that one write covers them all without a copy.
    closed: usize,
}

impl FrameBuffer {
    /// The total length of the buffered frames with their headers; 0 if there are no entries.
    pub(crate) fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn entries(&self) -> &[u8] {
        self.bytes
            .get(self.closed + FRAME_HEADER_BYTES..)
            .unwrap_or_default()
    }

    /// Makes room for the given number of further bytes of entries.
    #[inline]
    pub(crate) fn reserve(&mut self, bytes: usize) {
        let more = FRAME_HEADER_BYTES + bytes + USUAL_ENTRY_BYTES;
        if !self.bytes.try_reclaim(more) {
            self.move_to_new_block(more);
        }
    }

    fn move_to_new_block(&mut self, more: usize) {
        let needed = self.bytes.len() + more;
        let mut block = BytesMut::with_capacity(match needed {
            ..=SMALL_FRAME_BYTES => SMALL_BLOCK_BYTES,
            _ => needed.max(2 * self.bytes.len()).max(LARGE_BLOCK_BYTES),
        });
        block.extend_from_slice(&self.bytes);
        self.bytes = block;
    }

    /// Lets `push` append entries.
    #[inline]
    pub(crate) fn append(&mut self, push: impl FnOnce(&mut BytesMut)) {
        if self.bytes.len() == self.closed {
            self.reserve(0);
            self.bytes.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
        } else if self.bytes.capacity() - self.bytes.len() < USUAL_ENTRY_BYTES {
            self.reserve(0);
        }
        push(&mut self.bytes);
        if self.entries().is_empty() {
            self.bytes.truncate(self.closed);
        }
    }

    /// Finishes the frame that is being filled, if there is one, by writing its header ([`encode_frame`]). `position` is the log position
    /// of the buffer's first frame.
    pub(crate) fn close(&mut self, position: u64, synced: u64, timestamp: u64) {
        if let Some((header, entries)) =
            self.bytes[self.closed..].split_at_mut_checked(FRAME_HEADER_BYTES)
        {
            debug_assert!(!entries.is_empty(), "an open frame has entries");
            header.copy_from_slice(&encode_frame(
                position + self.closed as u64,
                synced,
                timestamp,
                entries,
            ));
            self.closed = self.bytes.len();
        }
    }

    /// The complete frames.
    pub(crate) fn closed_frames(&self) -> &[u8] {
        &self.bytes[..self.closed]
    }

    /// As [`FrameBuffer::close`], then removes and returns all frames. The buffer must not be empty.
    pub(crate) fn seal(&mut self, position: u64, synced: u64, timestamp: u64) -> Bytes {
        self.close(position, synced, timestamp);
        self.closed = 0;
        // Do not reuse the remainder of an oversized block, since that would keep the whole block allocated.
        if self.bytes.capacity() > LARGE_BLOCK_BYTES {
            std::mem::take(&mut self.bytes).freeze()
        } else {
            self.bytes.split().freeze()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::log::decode_frame;

    #[test]
    fn sealed_frames_stay_intact_while_later_frames_are_appended() {
        let mut buffer = FrameBuffer::default();
        let lengths = [1, 900, 20_000, 70_000, 3, LARGE_BLOCK_BYTES, 5].repeat(8);
        let frames: Vec<Bytes> = (0..)
            .zip(&lengths)
            .map(|(number, &length)| {
                for _ in 0..3 {
                    buffer.append(|out| out.extend_from_slice(&vec![number; length]));
                }
                buffer.seal(7, 0, 1)
            })
            .collect();
        for ((number, length), frame) in (0..).zip(lengths).zip(frames) {
            let entries = decode_frame(&frame, 7).unwrap().entries;
            assert_eq!(entries, vec![number; 3 * length]);
        }
    }

    #[test]
    fn sealing_a_frame_does_not_copy_an_entry_whose_space_was_reserved() {
        let mut buffer = FrameBuffer::default();
        buffer.reserve(100_000);
        let mut written = std::ptr::null();
        buffer.append(|out| {
            written = out.as_ptr();
            out.resize(100_000, 1);
        });
        assert_eq!(buffer.seal(0, 0, 0).as_ptr(), written);
    }

    #[test]
    fn the_frame_buffer_releases_its_memory_after_an_oversized_entry() {
        let mut buffer = FrameBuffer::default();
        buffer.append(|out| out.resize(LARGE_BLOCK_BYTES + 1, 0));
        drop(buffer.seal(0, 0, 0));
        assert!(!buffer.bytes.try_reclaim(1));
    }
}
