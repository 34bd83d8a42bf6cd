//! An array or object that is too large for a single allocation, and is stored as a list of chunks.

use crate::chunk::{Chunk, Run};
use crate::heap::{self, allocated, shared_bytes};
use crate::name_index::NameIndex;
use crate::packed;
use crate::{Document, Removed, Value};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

/// The items of an array or object, in chunks.
#[derive(Clone, Debug)]
pub(crate) struct Container {
    /// Invariant: no chunk is empty.
    chunks: Vec<Arc<Chunk>>,
    /// The position of the first item of each chunk.
    starts: Vec<u32>,
    /// An index from member names to chunks. Invariant: it exists if and only if this is an object with several chunks.
    names: Option<Box<NameIndex>>,
    /// The sum of the chunks' `heap_bytes`.
    chunk_bytes: usize,
    len: u32,
    is_object: bool,
}

impl Container {
    pub(crate) fn new(is_object: bool, mut chunks: Vec<Arc<Chunk>>) -> Self {
        chunks.retain(|chunk| chunk.len() > 0);
        chunks.shrink_to_fit();
        let (mut starts, mut len) = (Vec::with_capacity(chunks.len()), 0);
        for chunk in &chunks {
            starts.push(len);
            len += chunk.len() as u32;
        }
        Self {
            names: (is_object && chunks.len() > 1).then(|| Box::new(NameIndex::new(&chunks))),
            chunk_bytes: chunks.iter().map(|chunk| chunk.heap_bytes()).sum(),
            chunks,
            starts,
            len,
            is_object,
        }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    #[inline]
    pub(crate) fn is_object(&self) -> bool {
        self.is_object
    }

    pub(crate) fn chunks(&self) -> &[Arc<Chunk>] {
        &self.chunks
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        let lists =
            allocated(size_of_val(&self.chunks[..])) + allocated(size_of_val(&self.starts[..]));
        let index = self
            .names
            .as_ref()
            .map_or(0, |names| names.heap_bytes(self.len()));
        shared_bytes::<Self>() + lists + index + self.chunk_bytes
    }

    /// The items from `position` to the end of their chunk, and the later chunks.
    pub(crate) fn items_from(&self, position: usize) -> (Run<'_>, &[Arc<Chunk>]) {
        let (at, offset) = self.chunk_of(position);
        (self.chunks[at].items_from(offset), &self.chunks[at + 1..])
    }

    pub(crate) fn member(&self, name: &[u8]) -> Option<(usize, Value<'_>)> {
        let search = |at: usize| {
            let (offset, value) = self.chunks.get(at)?.items().member(name)?;
            Some((self.starts[at] as usize + offset, value))
        };
        match &self.names {
            Some(names) => names.candidates(name).find_map(search),
            None => search(0),
        }
    }

    /// Whether the same member name occurs in several chunks. That is possible right after parsing, before duplicates are removed.
    pub(crate) fn repeats_a_name(&self) -> bool {
        self.names
            .iter()
            .flat_map(|names| names.colliding())
            .any(|at| {
                let mut first_uses = self.chunks[at]
                    .items()
                    .filter_map(|(name, _)| self.member(name));
                first_uses.any(|(position, _)| position < self.starts[at] as usize)
            })
    }

    /// Encodes the container in the single-allocation form, if it has shrunk to half of that form's limits. The margin avoids converting
    /// back and forth.
    pub(crate) fn to_packed(&self) -> Option<Vec<u8>> {
        let items = match &self.chunks[..] {
            [] => &[],
            [only] => only.as_packed()?,
            _ => return None,
        };
        packed::fits(2 * self.len(), 2 * items.len()).then(|| {
            [
                &packed::header(self.is_object, self.len(), items.len()),
                items,
            ]
            .concat()
        })
    }

    pub(crate) fn edit(&mut self, position: usize, change: &mut dyn FnMut(&mut Document)) {
        let (at, offset) = self.chunk_of(position);
        let growth = Arc::make_mut(&mut self.chunks[at]).edit(offset, change);
        self.chunk_bytes = self.chunk_bytes.strict_add_signed(growth);
        if growth > 0 {
            self.split_if_overfull(at);
        } else if growth < 0 {
            self.join_around(at);
        }
    }

    /// Inserts the encoded `item`, whose value is `value`. An object grows only at its end.
    pub(crate) fn insert(&mut self, position: usize, item: &[u8], value: Value<'_>) {
        let is_last = position == self.len();
        debug_assert!(is_last || !self.is_object);
        if is_last
            && !self
                .chunks
                .last()
                .is_some_and(|last| last.has_room(item.len()))
        {
            self.push_empty_chunk();
        }
        let (at, offset) = self.chunk_of(position);
        self.change_chunk(at, |chunk| chunk.insert(offset, item, value));
        self.starts[at + 1..]
            .iter_mut()
            .for_each(|start| *start += 1);
        self.len += 1;
        if let Some(names) = &mut self.names {
            names.insert(packed::split_string(item).0, at);
        }
        self.split_if_overfull(at);
    }

    /// Removes some elements of an array, or one member of an object.
    pub(crate) fn remove(&mut self, positions: Range<usize>, removed: &mut Removed) {
        debug_assert!(positions.len() == 1 || !self.is_object);
        let (first, offset) = self.chunk_of(positions.start);
        let (last, last_offset) = self.chunk_of(positions.end - 1);
        if let Some(names) = &mut self.names
            && let Some((name, _)) = self.chunks[first].items().nth(offset)
        {
            names.remove(name, first);
        }
        let count = positions.len() as u32;
        self.starts[last + 1..]
            .iter_mut()
            .for_each(|start| *start -= count);
        self.len -= count;
        if first == last {
            self.change_chunk(first, |chunk| {
                chunk.remove(offset..last_offset + 1, removed);
            });
        } else {
            self.change_chunk(first, |chunk| chunk.remove(offset..chunk.len(), removed));
            self.change_chunk(last, |chunk| chunk.remove(0..last_offset + 1, removed));
            self.starts[last] = positions.start as u32;
            self.starts.drain(first + 1..last);
            let between = Self::new(false, self.chunks.drain(first + 1..last).collect());
            self.chunk_bytes -= between.chunk_bytes;
            removed.add(Document::of_container(between));
            self.remove_if_empty(first + 1);
        }
        self.remove_if_empty(first);
        self.join_around(first);
        heap::shrink(&mut self.chunks);
        heap::shrink(&mut self.starts);
    }

    pub(crate) fn visit_buffers(&mut self, visit: &mut dyn FnMut(&mut Vec<u8>)) {
        let unshared = self.chunks.iter_mut().filter_map(Arc::get_mut);
        unshared.for_each(|chunk| chunk.visit_buffers(visit));
    }

    /// Checks the invariants, unless there are so many chunks that tests would be slow.
    pub(crate) fn is_consistent(&self) -> bool {
        let ends = self.starts.iter().skip(1).chain([&self.len]);
        let lengths = self
            .starts
            .iter()
            .zip(ends)
            .map(|(start, end)| (end - start) as usize);
        self.chunks.len() > 32
            || (lengths
                .filter(|len| *len > 0)
                .eq(self.chunks.iter().map(|chunk| chunk.len()))
                && self.chunk_bytes == self.chunks.iter().map(|chunk| chunk.heap_bytes()).sum()
                && self.names.is_some() == (self.is_object && self.chunks.len() > 1))
    }

    /// The index of the chunk that holds `position`, and the position within it.
    fn chunk_of(&self, position: usize) -> (usize, usize) {
        let at = self
            .starts
            .partition_point(|start| *start as usize <= position)
            - 1;
        (at, position - self.starts[at] as usize)
    }

    fn change_chunk<T>(&mut self, at: usize, change: impl FnOnce(&mut Chunk) -> T) -> T {
        let chunk = Arc::make_mut(&mut self.chunks[at]);
        self.chunk_bytes -= chunk.heap_bytes();
        let result = change(chunk);
        self.chunk_bytes += chunk.heap_bytes();
        result
    }

    fn push_empty_chunk(&mut self) {
        let chunk = Chunk::new(self.is_object, 0, &[], Vec::new());
        self.insert_chunk(self.chunks.len(), self.len, chunk);
        let is_indexed = self.names.as_mut().is_some_and(|names| names.push_chunk());
        if self.is_object && self.chunks.len() > 1 && !is_indexed {
            self.names = Some(Box::new(NameIndex::new(&self.chunks)));
        }
    }

    fn insert_chunk(&mut self, at: usize, start: u32, chunk: Chunk) {
        self.chunk_bytes += chunk.heap_bytes();
        self.chunks.insert(at, Arc::new(chunk));
        self.starts.insert(at, start);
    }

    fn split_if_overfull(&mut self, at: usize) {
        // Only array chunks are split, since splitting an object's chunk would require updating the name index. That chunk stays bounded
        // anyway, because it gets no further members.
        if !self.is_object && self.chunks[at].is_overfull() {
            let half = self.chunks[at].len() / 2;
            let tail = self.change_chunk(at, |chunk| chunk.split_off(half));
            self.insert_chunk(at + 1, self.starts[at] + half as u32, tail);
        }
    }

    /// Merges chunk `at` with its neighbours if they are small enough together.
    fn join_around(&mut self, at: usize) {
        for next in [at + 1, at] {
            if (1..self.chunks.len()).contains(&next)
                && self.chunks[next - 1].can_join(&self.chunks[next])
            {
                let joined = self.take_chunk(next);
                self.change_chunk(next - 1, |chunk| chunk.join(&joined));
            }
        }
    }

    fn remove_if_empty(&mut self, at: usize) {
        if self.chunks[at].len() == 0 {
            self.take_chunk(at);
        }
    }

    fn take_chunk(&mut self, at: usize) -> Arc<Chunk> {
        let chunk = self.chunks.remove(at);
        self.starts.remove(at);
        self.chunk_bytes -= chunk.heap_bytes();
        self.names.take_if(|_| self.chunks.len() <= 1);
        if let Some(names) = &mut self.names {
            names.remove_chunk(at);
        }
        chunk
    }
}
