//! A large collection as it was at one moment, written in pieces while it goes on changing.
//!
//! A collection that is being captured keeps whatever is about to be changed and is not written yet: single elements of hashes,
//! sets and sorted sets, whose order of arrival does not matter, and whole blocks of lists and streams.

use crate::Effects;
use crate::keyspace::Value;
use crate::segmented::{Keyed, SegmentedTable, position};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// What an element counts for at least: the work for many short ones is in their number.
pub(super) const LEAST_ELEMENT_BYTES: usize = 128;

/// A collection in its large form.
pub(crate) trait Capturable {
    /// Begins to capture it as it is now. Its pieces are to stand behind what this emits to `first`, and before `last`.
    fn begin_capture(&mut self, key: &[u8], first: &mut Effects, last: &mut Effects);

    /// Emits about `bytes` more of what it held. The last piece ends the capture; `None` if there is none.
    fn emit_piece(&mut self, key: &[u8], bytes: usize, effects: &mut Effects) -> Option<Piece>;

    /// Emits what changes have replaced, if that need not wait for its turn.
    fn emit_replaced(&mut self, _effects: &mut Effects) {}

    /// Gives the capture up.
    fn end_capture(&mut self);
}

/// Whether a collection is written to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    NotLast,
    Last,
}

impl Value {
    /// The collection, unless this is a string or one allocation.
    pub(crate) fn capturable(&mut self) -> Option<&mut dyn Capturable> {
        match self {
            Self::String(_) => None,
            Self::List(list) => list.capturable(),
            Self::Hash(hash) => hash.capturable(),
            Self::Set(set) => set.capturable(),
            Self::SortedSet(sorted_set) => sorted_set.capturable(),
            Self::Stream(stream) => Some(&mut **stream),
        }
    }
}

/// The state of a collection's capture, if it has one. A copy of the collection has none.
#[derive(Debug)]
pub(super) struct Capture<T>(Option<Box<T>>);

impl<T> Default for Capture<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Clone for Capture<T> {
    fn clone(&self) -> Self {
        Self(None)
    }
}

impl<T> Capture<T> {
    pub(super) fn begin(&mut self, state: T) {
        self.0 = Some(Box::new(state));
    }

    #[inline]
    pub(super) fn get(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    pub(super) fn end(&mut self) {
        self.0 = None;
    }

    /// Ends the capture if a piece `is_last`.
    pub(super) fn after_piece(&mut self, is_last: bool) -> Piece {
        if is_last {
            self.end();
            Piece::Last
        } else {
            Piece::NotLast
        }
    }
}

/// How many of `len` elements, which take `heap_bytes`, make a piece of about `bytes`.
pub(super) fn elements_in(bytes: usize, len: usize, heap_bytes: usize) -> usize {
    let element_bytes = (heap_bytes / len.max(1)).max(LEAST_ELEMENT_BYTES);
    (bytes / element_bytes).max(1)
}

/// The capture of a hash or a set: a walk over its table.
#[derive(Debug)]
pub(super) struct TableCapture {
    key: Box<[u8]>,
    /// The position that the walk comes to next.
    next: u64,
    /// Elements from `next` on that the walk is to leave out: replaced, or younger than the capture.
    left_out: BTreeSet<Box<[u8]>>,
    /// What rebuilds the elements that were replaced.
    pub(super) replaced: Effects,
}

impl TableCapture {
    pub(super) fn new(key: &[u8]) -> Self {
        Self {
            key: key.into(),
            next: 0,
            left_out: BTreeSet::new(),
            replaced: Effects::on(),
        }
    }

    /// To be called before the element `name` is added, changed or removed. `emit` is given the key and the element, if the
    /// capture needs it.
    #[cold]
    pub(super) fn preserve<E: Keyed>(
        &mut self,
        table: &SegmentedTable<E>,
        name: &[u8],
        emit: impl FnOnce(&[u8], &E, &mut Effects),
    ) {
        if position(table.hash(name)) >= self.next && !self.left_out.contains(name) {
            self.left_out.insert(name.into());
            if let Some(element) = table.get_by_key(name) {
                emit(&self.key, element, &mut self.replaced);
            }
        }
    }

    /// About `count` more elements that have not changed, and whether they are the last.
    pub(super) fn advance<'a, E: Keyed>(
        &mut self,
        table: &'a SegmentedTable<E>,
        count: usize,
    ) -> (Vec<&'a E>, bool) {
        let (mut elements, next) = table.scan(self.next, count);
        elements.retain(|element| !self.left_out.remove(element.key()));
        self.next = next.unwrap_or(u64::MAX);
        (elements, next.is_none())
    }
}
