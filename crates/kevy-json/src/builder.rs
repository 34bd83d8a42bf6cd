//! Builds a document's binary encoding while its JSON text is parsed, and splits large arrays and objects into chunks.

use crate::chunk::{CHUNK_BYTES, Chunk, Run};
use crate::container::Container;
use crate::packed::{self, HEADER_BYTES, LINK, MAX_ITEMS, PACKED_BYTES};
use crate::{Document, Number, Removed, Value};
use alloc::sync::Arc;
use alloc::vec::Vec;

pub(crate) struct Builder {
    /// The headers and items of the unfinished arrays and objects, outermost first.
    bytes: Vec<u8>,
    /// The values that are too large to store inline. Each has a one-byte `LINK` placeholder in `bytes`, in the same order.
    linked: Vec<Document>,
}

/// An array or object whose closing bracket has not been parsed yet.
pub(crate) struct Open {
    is_object: bool,
    /// The completed chunks of this array or object. Its later items are *pending*: they are still in the builder's buffers.
    chunks: Vec<Arc<Chunk>>,
    /// The offset in `Builder::bytes` of the first item that is not in a chunk yet. `first_link` is the same for `Builder::linked`.
    start: usize,
    first_link: usize,
    pending: usize,
    /// Where the current item begins in the builder's `bytes`.
    item_start: usize,
    /// A Bloom filter of the member names that are not in a chunk yet, for detecting duplicate names cheaply.
    names: [u64; 4],
    repeats_a_name: bool,
}

impl Builder {
    pub(crate) fn new(text_bytes: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(text_bytes.min(2 * CHUNK_BYTES) + 16),
            linked: Vec::new(),
        }
    }

    pub(crate) fn finish(mut self) -> Document {
        self.pop(0)
    }

    #[inline]
    pub(crate) fn open(&mut self, is_object: bool) -> Open {
        self.bytes.extend_from_slice(&[0; HEADER_BYTES]);
        Open {
            is_object,
            chunks: Vec::new(),
            start: self.bytes.len(),
            first_link: self.linked.len(),
            pending: 0,
            item_start: self.bytes.len(),
            names: [0; 4],
            repeats_a_name: false,
        }
    }

    #[inline]
    pub(crate) fn push_name(&mut self, open: &mut Open, name: &[u8], is_plain: bool) {
        let byte = |at: usize| u32::from(name.get(at).copied().unwrap_or(0));
        let ends = byte(0) << 24
            | byte(name.len().wrapping_sub(2)) << 16
            | byte(name.len().wrapping_sub(1)) << 8;
        let hash = (ends ^ name.len() as u32).wrapping_mul(0x9E37_79B1) >> 24;
        let (word, bit) = (&mut open.names[hash as usize / 64], 1 << (hash % 64));
        if *word & bit != 0 {
            let pending = Run::new(
                true,
                &self.bytes[open.start..],
                &self.linked[open.first_link..],
            );
            open.repeats_a_name |= pending.member(name).is_some();
        }
        *word |= bit;
        packed::push_string(&mut self.bytes, name, is_plain);
    }

    /// Finishes an array element or object member. Completes the current chunk if another item of this size would not fit in it.
    #[inline]
    pub(crate) fn end_item(&mut self, open: &mut Open) {
        open.pending += 1;
        let end = self.bytes.len();
        if open.pending == MAX_ITEMS || (end - open.start) + (end - open.item_start) > CHUNK_BYTES {
            self.end_chunk(open);
        }
        open.item_start = self.bytes.len();
    }

    #[inline(never)]
    fn end_chunk(&mut self, open: &mut Open) {
        let linked = self.linked.split_off(open.first_link);
        let chunk = Chunk::new(
            open.is_object,
            open.pending,
            &self.bytes[open.start..],
            linked,
        );
        open.chunks.push(Arc::new(chunk));
        self.bytes.truncate(open.start);
        (open.pending, open.names) = (0, [0; 4]);
    }

    #[inline]
    pub(crate) fn close(&mut self, open: &mut Open) {
        let length = self.bytes.len() - open.start;
        let is_small = open.chunks.is_empty()
            && self.linked.len() == open.first_link
            && length <= PACKED_BYTES;
        if is_small && !open.repeats_a_name {
            let header = packed::header(open.is_object, open.pending, length);
            self.bytes[open.start - HEADER_BYTES..open.start].copy_from_slice(&header);
        } else {
            self.close_container(open);
        }
    }

    #[inline(never)]
    fn close_container(&mut self, open: &mut Open) {
        self.end_chunk(open);
        self.bytes.truncate(open.start - HEADER_BYTES);
        let container = Container::new(open.is_object, core::mem::take(&mut open.chunks));
        let repeats_a_name = open.repeats_a_name || container.repeats_a_name();
        let value = Document::of_container(container);
        self.push(if repeats_a_name {
            without_repeated_names(value.root())
        } else {
            value
        });
    }

    #[inline]
    pub(crate) fn push_string(&mut self, text: &str, is_plain: bool) {
        if text.len() <= PACKED_BYTES {
            packed::push_string(&mut self.bytes, text.as_bytes(), is_plain);
        } else {
            self.push(Document::string(text.as_bytes()));
        }
    }

    #[inline]
    pub(crate) fn push_tag(&mut self, tag: u8) {
        self.bytes.push(tag);
    }

    #[inline]
    pub(crate) fn push_number(&mut self, number: Number) {
        packed::push_number(&mut self.bytes, number);
    }

    pub(crate) fn push(&mut self, value: Document) {
        if let Some(bytes) = value.root().as_packed() {
            self.bytes.extend_from_slice(bytes);
        } else {
            self.bytes.push(LINK);
            self.linked.push(value);
        }
    }

    /// Removes the last value, which begins at `start`.
    fn pop(&mut self, start: usize) -> Document {
        let large = self.linked.pop_if(|_| self.bytes[start] == LINK);
        let value = large.unwrap_or_else(|| Value::packed(&self.bytes[start..]).to_document());
        self.bytes.truncate(start);
        value
    }

    /// Removes the array or object that has just been closed.
    pub(crate) fn pop_closed(&mut self, open: &Open) -> Document {
        self.pop(open.start - HEADER_BYTES)
    }
}

/// Copies an object without its duplicate member names. Each name keeps the position of its first occurrence and the value of its last.
fn without_repeated_names(object: Value<'_>) -> Document {
    let mut distinct = Document::empty(true);
    for (name, value) in object.items() {
        match distinct.root().member(name) {
            Some((position, _)) => distinct.edit(&[position as u32], &mut |old| {
                old.replace(value, &mut Removed::default());
            }),
            None => distinct.add_member(name, value),
        }
    }
    distinct
}
