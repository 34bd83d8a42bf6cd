//! Requests that are encoded for the log as they are collected.

use super::{EFFECTS, Requests, push_number};
use crate::log::FRAME_HEADER_BYTES;
use crate::resp::Span;
use alloc::vec::Vec;
use bytes::{Buf, BytesMut};
use unsigned_varint::encode;

/// The space reserved before the first request, for the frame header, the entry's kind byte and the longest request count.
const ROOM_BYTES: usize = FRAME_HEADER_BYTES + 1 + 10;
/// A long argument is followed by spare capacity of its length divided by this. The options of a `SET`, and the other clients' writes
/// that are logged with it, then fit without a reallocation.
const TAIL_PART: usize = 32;
/// The smallest size of a page of memory.
const PAGE_BYTES: usize = 4096;
const LONG_WORD_BYTES: usize = 4096;

/// Encoded requests that can become a frame without being copied.
#[derive(Debug, Default)]
pub struct RequestList {
    /// Invariant: empty, or [`ROOM_BYTES`] and then `count` requests.
    bytes: BytesMut,
    count: u64,
}

impl RequestList {
    /// Begins a request. Returns the offset to pass to [`RequestList::end_request`].
    #[inline]
    pub fn begin_request(&mut self) -> usize {
        if self.bytes.is_empty() {
            self.bytes.extend_from_slice(&[0; ROOM_BYTES]);
        }
        self.count += 1;
        // Reserve one byte for the argument count, which usually suffices.
        self.bytes.extend_from_slice(&[0]);
        self.bytes.len()
    }

    /// Appends an argument to the current request. Returns its span in [`RequestList::bytes`].
    #[inline]
    pub fn push_word(&mut self, word: &[u8]) -> Span {
        let length = word.len();
        push_number(&mut self.bytes, length as u64);
        if length >= LONG_WORD_BYTES {
            self.bytes.reserve(length + length / TAIL_PART);
        }
        let start = self.bytes.len();
        self.bytes.extend_from_slice(word);
        Span { start, length }
    }

    /// Ends the request whose arguments are at these spans. The spans shift if the count needs more than one byte.
    #[inline]
    pub fn end_request(&mut self, begin: usize, words: &mut [Span]) {
        match words.len() {
            count @ ..0x80 => self.bytes[begin - 1] = count as u8,
            _ => self.end_long_request(begin, words),
        }
    }

    #[inline(never)]
    fn end_long_request(&mut self, begin: usize, words: &mut [Span]) {
        let count = Vec::from(encode::usize(words.len(), &mut encode::usize_buffer()));
        let (shift, end) = (count.len() - 1, self.bytes.len());
        self.bytes.resize(end + shift, 0);
        self.bytes.copy_within(begin..end, begin + shift);
        self.bytes[begin - 1..begin + shift].copy_from_slice(&count);
        for word in words {
            word.start += shift;
        }
    }

    /// The buffer that the spans from [`RequestList::push_word`] refer to.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// All requests.
    #[inline]
    pub fn requests(&self) -> Requests<'_> {
        Requests::encoded(self.count, self.bytes.get(ROOM_BYTES..).unwrap_or_default())
    }

    /// Makes room for a request of `total_bytes` that is still arriving, and touches the pages of the range that has just arrived.
    /// Mapping them all when the request runs would take several times as long as copying it.
    pub fn prepare(&mut self, total_bytes: usize, arrived: core::ops::Range<usize>) {
        self.bytes
            .reserve(total_bytes + total_bytes / TAIL_PART + PAGE_BYTES);
        let spare = self.bytes.spare_capacity_mut();
        for byte in spare[arrived].iter_mut().step_by(PAGE_BYTES) {
            byte.write(0);
        }
    }

    /// The capacity that is left for further requests.
    pub fn spare_bytes(&self) -> usize {
        self.bytes.capacity() - self.bytes.len()
    }

    /// Adds `requests` after the others. The list must not be empty.
    pub fn append(&mut self, requests: Requests<'_>) {
        debug_assert!(self.count > 0, "the room for the header exists");
        self.bytes.extend_from_slice(requests.bytes());
        self.count += requests.len();
    }

    /// Adds `requests` before the others. The list must not be empty.
    pub fn prepend(&mut self, requests: Requests<'_>) {
        let (end, length) = (self.bytes.len(), requests.bytes().len());
        self.append(requests);
        self.bytes.copy_within(ROOM_BYTES..end, ROOM_BYTES + length);
        self.bytes[ROOM_BYTES..][..length].copy_from_slice(requests.bytes());
    }

    /// Whether more than half of its memory is unused.
    pub fn is_sparse(&self) -> bool {
        self.bytes.capacity() / 2 > self.bytes.len()
    }

    /// Forgets the requests, and keeps the memory.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.truncate(ROOM_BYTES);
        self.count = 0;
    }

    /// Returns the buffer as a frame: room for the header, followed by the requests as one entry.
    pub fn into_frame(mut self) -> BytesMut {
        self.bytes.resize(self.bytes.len().max(ROOM_BYTES), 0);
        let mut digits = encode::u64_buffer();
        let count = encode::u64(self.count, &mut digits);
        // Right-align the kind and the count in the reserved space, so that the requests need not move.
        let entry_start = ROOM_BYTES - count.len() - 1;
        self.bytes[entry_start] = EFFECTS;
        self.bytes[entry_start + 1..ROOM_BYTES].copy_from_slice(count);
        self.bytes.advance(entry_start - FRAME_HEADER_BYTES);
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::push_effects;
    use crate::resp::{Args, RequestBuffer};
    use alloc::vec;

    fn push(list: &mut RequestList, request: Args<'_>) -> Vec<Span> {
        let begin = list.begin_request();
        let mut words: Vec<_> = request.iter().map(|word| list.push_word(word)).collect();
        list.end_request(begin, &mut words);
        words
    }

    #[test]
    fn a_request_list_encodes_like_the_log_for_any_number_of_words_and_requests() {
        for (words, count) in [(1, 1), (127, 2), (128, 127), (3, 128), (16_384, 2), (3, 0)] {
            let word = vec![b'w'; words % 200];
            let request = RequestBuffer::from_slices(vec![&word[..]; words]);
            let mut list = RequestList::default();
            push(&mut list, request.args());
            list.clear();
            for _ in 0..count {
                let spans = push(&mut list, request.args());
                assert!(
                    Args::new(list.bytes(), &spans)
                        .iter()
                        .eq(request.args().iter())
                );
            }
            let mut expected = BytesMut::new();
            push_effects(&mut expected, (0..count).map(|_| request.args()));
            assert_eq!(list.into_frame()[FRAME_HEADER_BYTES..], expected);
        }
    }

    #[test]
    fn a_long_value_is_not_copied_again_when_the_frame_is_built() {
        let mut list = RequestList::default();
        let begin = list.begin_request();
        let value = list.push_word(&vec![7; 100_000]);
        let place = list.bytes()[value.start..].as_ptr();
        let mut words = [value, list.push_word(b"PXAT"), list.push_word(b"1")];
        list.end_request(begin, &mut words);
        let frame = list.into_frame();
        assert_eq!(frame[frame.len() - 100_007..].as_ptr(), place);
    }
}
