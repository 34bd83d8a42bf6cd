//! The bytes that wait to be sent to one client: a buffer, and long values that are shared with the keyspace.

use bytes::{Buf, Bytes, BytesMut};
use kevy_proto::resp::Attachment;
use std::collections::VecDeque;

/// Largest buffer that an idle connection keeps.
const KEPT_BYTES: usize = 16 * 1024;

/// A queue of bytes.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// The bytes before `tail`. Invariant: no chunk is empty.
    chunks: VecDeque<Bytes>,
    chunk_bytes: usize,
    tail: BytesMut,
}

impl Output {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.chunk_bytes + self.tail.len()
    }

    /// The unused room in its buffers.
    pub(super) fn spare_bytes(&self) -> usize {
        self.tail.capacity() - self.tail.len() + self.chunks.capacity() * size_of::<Bytes>()
    }

    /// The buffer at the end, to be appended to.
    #[inline]
    pub(super) fn tail_mut(&mut self) -> &mut BytesMut {
        &mut self.tail
    }

    /// The bytes, in order.
    #[inline]
    pub(super) fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let chunks = self.chunks.iter().map(|chunk| &chunk[..]);
        chunks.chain([&self.tail[..]])
    }

    /// The first of [`Output::slices`].
    #[inline]
    pub(super) fn front(&self) -> &[u8] {
        self.chunks.front().map_or(&self.tail, |chunk| chunk)
    }

    pub(super) fn append(&mut self, bytes: BytesMut) {
        // If the buffer is empty, take over a large reply's allocation instead of copying its
        // bytes.
        if self.tail.is_empty() && bytes.len() > KEPT_BYTES {
            self.tail = bytes;
        } else {
            self.tail.extend_from_slice(&bytes);
        }
    }

    /// Inserts large shared values into the buffered output without copying them. Their offsets
    /// refer to `tail`, and must ascend.
    pub(super) fn attach(&mut self, attachments: impl Iterator<Item = Attachment>) {
        let mut closed = 0;
        for Attachment { offset, bytes } in attachments {
            self.close_tail(offset - closed);
            closed = offset;
            self.push(bytes);
        }
    }

    fn close_tail(&mut self, length: usize) {
        let closed = self.tail.split_to(length).freeze();
        self.push(closed);
    }

    fn push(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            self.chunk_bytes += chunk.len();
            self.chunks.push_back(chunk);
        }
    }

    /// Drops the first `count` bytes. `count` must not exceed the length.
    pub(super) fn consume(&mut self, mut count: usize) {
        while let Some(chunk) = self.chunks.front_mut() {
            let sent = count.min(chunk.len());
            self.chunk_bytes -= sent;
            count -= sent;
            if sent < chunk.len() {
                return chunk.advance(sent);
            }
            self.chunks.pop_front();
        }
        self.tail.advance(count);
        if self.tail.is_empty() {
            if self.tail.capacity() > KEPT_BYTES {
                self.tail = BytesMut::new();
            } else {
                // Clearing reclaims the space that `advance` left at the front of the buffer.
                self.tail.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attachment(offset: usize, text: &'static str) -> Attachment {
        let bytes = Bytes::from(text);
        Attachment { offset, bytes }
    }

    #[test]
    fn shared_large_values_keep_their_place_in_the_output_across_partial_sends() {
        for step in 1..=12 {
            let mut output = Output::default();
            output.append("ab".into());
            output.attach([attachment(0, "X"), attachment(1, "YYY")].into_iter());
            output.append("ce".into());
            output.attach([attachment(2, "DD")].into_iter());
            let mut rest = &b"XaYYYbcDDe"[..];
            while !rest.is_empty() {
                assert_eq!(output.slices().collect::<Vec<_>>().concat(), rest);
                assert_eq!((output.len(), output.front()[0]), (rest.len(), rest[0]));
                let count = step.min(rest.len());
                output.consume(count);
                rest = &rest[count..];
            }
            assert_eq!(output.len(), 0);
        }
    }
}
