//! Consecutive items of an array or object.

use crate::heap::{self, allocated, shared_bytes};
use crate::packed::{self, LINK, MAX_ITEMS};
use crate::{Document, Removed, Value};
use alloc::vec::Vec;
use core::ops::Range;

/// Items are added to a chunk until it has this many bytes.
pub(crate) const CHUNK_BYTES: usize = 4096;
const CACHE_LINE_BYTES: usize = 64;

/// A part of a large array or object.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    bytes: Vec<u8>,
    /// The values too large to store inline. Invariant: there is one for each `LINK` placeholder in `bytes`, in the same order.
    linked: Vec<Document>,
    len: u32,
    is_object: bool,
}

impl Chunk {
    pub(crate) fn new(is_object: bool, len: usize, bytes: &[u8], linked: Vec<Document>) -> Self {
        let chunk = Self {
            bytes: bytes.to_vec(),
            linked,
            len: len as u32,
            is_object,
        };
        debug_assert_eq!(chunk.items().count(), len);
        chunk
    }

    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    #[inline]
    pub(crate) fn items(&self) -> Run<'_> {
        Run::new(self.is_object, &self.bytes, &self.linked)
    }

    /// The items from `position` on.
    pub(crate) fn items_from(&self, position: usize) -> Run<'_> {
        // Touch each cache line up to the item's estimated offset first. These reads are independent, so their cache misses overlap,
        // whereas skipping from item to item would wait for each line in turn.
        let estimated_end = self.bytes.len().min(CHUNK_BYTES) * (position + 1) / self.len();
        let lines = self.bytes[..estimated_end].iter().step_by(CACHE_LINE_BYTES);
        core::hint::black_box(lines.fold(0, |all, byte| all | byte));
        self.items().starting_at(position)
    }

    /// The encoded items, or `None` if any is a large value that is stored outside the chunk.
    pub(crate) fn as_packed(&self) -> Option<&[u8]> {
        self.linked.is_empty().then_some(&self.bytes)
    }

    /// The bytes allocated for the chunk itself, excluding the large values in `linked`.
    pub(crate) fn own_bytes(&self) -> usize {
        shared_bytes::<Self>()
            + allocated(self.bytes.len())
            + allocated(size_of_val(&self.linked[..]))
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.own_bytes() + self.linked.iter().map(Document::heap_bytes).sum::<usize>()
    }

    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.len() < MAX_ITEMS && self.bytes.len() + bytes <= CHUNK_BYTES
    }

    pub(crate) fn is_overfull(&self) -> bool {
        self.len() > MAX_ITEMS || self.bytes.len() > 2 * CHUNK_BYTES
    }

    /// Whether this chunk and `next` are small enough to merge, with room to spare so that the result is not split again at once.
    pub(crate) fn can_join(&self, next: &Self) -> bool {
        self.len() + next.len() <= MAX_ITEMS * 3 / 4
            && self.bytes.len() + next.bytes.len() <= CHUNK_BYTES
    }

    pub(crate) fn join(&mut self, next: &Self) {
        heap::extend(&mut self.bytes, &next.bytes);
        self.linked.reserve_exact(next.linked.len());
        self.linked.extend_from_slice(&next.linked);
        self.len += next.len;
    }

    pub(crate) fn split_off(&mut self, position: usize) -> Self {
        let (offset, link) = self.start_of(position);
        let linked = self.linked.split_off(link);
        let tail = Self::new(
            self.is_object,
            self.len() - position,
            &self.bytes[offset..],
            linked,
        );
        self.bytes = self.bytes[..offset].to_vec();
        self.linked.shrink_to_fit();
        self.len = position as u32;
        tail
    }

    /// Inserts the encoded `item`, whose value is `value`.
    pub(crate) fn insert(&mut self, position: usize, item: &[u8], value: Value<'_>) {
        let (offset, link) = self.start_of(position);
        heap::splice(&mut self.bytes, offset..offset, item);
        if value.as_packed().is_none() {
            self.link(link, value.to_document());
        }
        self.len += 1;
    }

    pub(crate) fn remove(&mut self, positions: Range<usize>, removed: &mut Removed) {
        let (start, first_link) = self.start_of(positions.start);
        let (end, end_link) = self.start_of(positions.end);
        heap::splice(&mut self.bytes, start..end, &[]);
        self.linked
            .drain(first_link..end_link)
            .for_each(|value| removed.add(value));
        self.linked.shrink_to_fit();
        self.len -= positions.len() as u32;
    }

    /// Changes the value at `position`. Returns by how much `heap_bytes` has grown.
    pub(crate) fn edit(&mut self, position: usize, change: &mut dyn FnMut(&mut Document)) -> isize {
        let (range, link) = self.items().value_range(position);
        let (mut before, mut linked_bytes) = (self.own_bytes(), 0);
        if self.bytes[range.start] == LINK {
            let value = &mut self.linked[link];
            before += value.heap_bytes();
            change(value);
            if let Some(bytes) = value.root().as_packed() {
                heap::splice(&mut self.bytes, range, bytes);
                self.linked.remove(link);
                self.linked.shrink_to_fit();
            } else {
                linked_bytes = value.heap_bytes();
            }
        } else {
            let mut value = Value::packed(&self.bytes[range.clone()]).to_document();
            change(&mut value);
            if let Some(bytes) = value.root().as_packed() {
                heap::splice(&mut self.bytes, range, bytes);
            } else {
                heap::splice(&mut self.bytes, range, &[LINK]);
                linked_bytes = value.heap_bytes();
                self.link(link, value);
            }
        }
        (self.own_bytes() + linked_bytes) as isize - before as isize
    }

    pub(crate) fn visit_buffers(&mut self, visit: &mut dyn FnMut(&mut Vec<u8>)) {
        visit(&mut self.bytes);
        self.linked
            .iter_mut()
            .for_each(|value| value.visit_buffers(visit));
    }

    fn link(&mut self, link: usize, value: Document) {
        self.linked.reserve_exact(1);
        self.linked.insert(link, value);
    }

    fn start_of(&self, position: usize) -> (usize, usize) {
        if position == self.len() {
            return (self.bytes.len(), self.linked.len());
        }
        self.items().start_of(position)
    }
}

/// Iterates over the (name, value) pairs of a chunk, or of a small array or object. Array elements have an empty name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Run<'a> {
    bytes: &'a [u8],
    linked: &'a [Document],
    is_object: bool,
}

impl<'a> Run<'a> {
    #[inline]
    pub(crate) fn new(is_object: bool, bytes: &'a [u8], linked: &'a [Document]) -> Self {
        Self {
            bytes,
            linked,
            is_object,
        }
    }

    /// The byte offset of the item at `position`, and the number of earlier items that are stored out of line in `linked`.
    #[inline]
    pub(crate) fn start_of(&self, position: usize) -> (usize, usize) {
        let (mut offset, mut links) = (0, 0);
        // An object member is two encoded values, its name and its value, so skip twice as many.
        for _ in 0..position << usize::from(self.is_object) {
            links += usize::from(self.bytes[offset] == LINK);
            offset += packed::encoded_len(&self.bytes[offset..]);
        }
        (offset, links)
    }

    /// The byte range of the value at `position`, and the number of earlier values that are stored out of line in `linked`.
    #[inline]
    pub(crate) fn value_range(&self, position: usize) -> (Range<usize>, usize) {
        let (mut offset, links) = self.start_of(position);
        if self.is_object {
            offset += packed::encoded_len(&self.bytes[offset..]);
        }
        (
            offset..offset + packed::encoded_len(&self.bytes[offset..]),
            links,
        )
    }

    #[inline]
    pub(crate) fn starting_at(&self, position: usize) -> Self {
        let (offset, links) = self.start_of(position);
        Self::new(self.is_object, &self.bytes[offset..], &self.linked[links..])
    }

    /// The position and the value of the member `name`.
    #[inline]
    pub(crate) fn member(self, name: &[u8]) -> Option<(usize, Value<'a>)> {
        let (mut bytes, mut position, mut links) = (self.bytes, 0, 0);
        while !bytes.is_empty() {
            let (other, rest) = packed::split_string(bytes);
            let (value, rest) = rest.split_at(packed::encoded_len(rest));
            let is_linked = value[0] == LINK;
            // Comparing the last bytes first saves most calls of `memcmp`.
            if other.len() == name.len() && other.last() == name.last() && other == name {
                return Some((
                    position,
                    if is_linked {
                        self.linked[links].root()
                    } else {
                        Value::packed(value)
                    },
                ));
            }
            (bytes, position, links) = (rest, position + 1, links + usize::from(is_linked));
        }
        None
    }
}

impl<'a> Iterator for Run<'a> {
    type Item = (&'a [u8], Value<'a>);

    #[expect(
        clippy::inline_always,
        reason = "a call returns the item through memory"
    )]
    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.bytes.is_empty() {
            return None;
        }
        let (name, rest) = if self.is_object {
            packed::split_string(self.bytes)
        } else {
            (&[][..], self.bytes)
        };
        let (value, rest) = rest.split_at(packed::encoded_len(rest));
        self.bytes = rest;
        if value[0] == LINK {
            return Some((name, self.linked.split_off_first()?.root()));
        }
        Some((name, Value::packed(value)))
    }
}
