//! A large value as it was at one moment, written in pieces while it goes on changing.
//!
//! A collection that is being captured keeps whatever is about to be changed and is not written yet: single elements of hashes,
//! sets and sorted sets, whose order of arrival does not matter, and whole blocks of lists, streams and strings. A snapshot and several
//! transfers may read one value at a time, each with a capture of its own.

use crate::Effects;
use crate::keyspace::Value;
use crate::segmented::{Keyed, SegmentedTable, position};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;

/// The least size charged for an element, since the work for short elements depends on their number.
pub(super) const LEAST_ELEMENT_BYTES: usize = 256;

/// The handle of a snapshot or transfer that reads a large value. Once it is dropped, the capture ends at the value's
/// next change.
#[derive(Debug)]
pub(crate) struct Reader {
    /// The key that the pieces name.
    key: Arc<[u8]>,
}

impl Reader {
    pub(crate) fn new(key: &[u8]) -> Self {
        Self { key: key.into() }
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    fn is(&self, other: &Weak<[u8]>) -> bool {
        core::ptr::addr_eq(Arc::as_ptr(&self.key), other.as_ptr())
    }
}

/// A value in its large form.
pub(crate) trait Capturable {
    /// Begins to capture the value as it is now. The effects emitted to `first` must precede its pieces, and those to
    /// `last` follow them.
    fn begin_capture(&mut self, reader: &Reader, first: &mut Effects, last: &mut Effects);

    /// Emits about `bytes` more of what it held. The last piece ends the capture; `None` if there is none.
    fn emit_piece(&mut self, reader: &Reader, bytes: usize, effects: &mut Effects)
    -> Option<Piece>;

    fn capture(&mut self) -> &mut dyn AnyCapture;
}

/// A [`Capture`] of whichever type of collection.
pub(crate) trait AnyCapture {
    /// Emits the old contents of changed elements, if their order does not matter.
    fn emit_replaced(&mut self, reader: &Reader, effects: &mut Effects);

    /// Gives the capture up.
    fn end(&mut self, reader: &Reader);
}

/// What a collection keeps for one reader.
pub(super) trait CaptureState {
    /// What rebuilds the elements that were replaced, if their order does not matter.
    fn replaced(&mut self) -> Option<&mut Effects> {
        None
    }
}

/// Whether a collection is written to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    NotLast,
    Last,
}

impl Value {
    /// The collection, unless this is a short string or one allocation.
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

/// The states of a collection's captures, if it has any. A copy of the collection has none.
#[derive(Debug)]
pub(super) struct Capture<T>(Option<Box<States<T>>>);

#[derive(Debug)]
struct States<T>(Vec<(Weak<[u8]>, T)>);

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

impl<T: CaptureState> Capture<T> {
    pub(super) fn begin(&mut self, reader: &Reader, state: T) {
        self.prune();
        let states = self.0.get_or_insert_with(|| Box::new(States(Vec::new())));
        states.0.push((Arc::downgrade(&reader.key), state));
    }

    /// The capture states that must be told of a change.
    #[inline]
    pub(super) fn all(&mut self) -> impl DoubleEndedIterator<Item = &mut T> {
        if self.0.is_some() {
            self.prune();
        }
        self.states().iter_mut().map(|(_, state)| state)
    }

    #[inline]
    pub(super) fn is_active(&mut self) -> bool {
        self.all().next().is_some()
    }

    /// Offers removed data to all captures. It is copied only if more than one needs it.
    #[inline]
    pub(super) fn offer<V: Clone>(&mut self, removed: V, mut keep: impl FnMut(&mut T, Cow<'_, V>)) {
        let mut states = self.all();
        if let Some(last) = states.next_back() {
            states.for_each(|state| keep(state, Cow::Borrowed(&removed)));
            keep(last, Cow::Owned(removed));
        }
    }

    pub(super) fn get(&mut self, reader: &Reader) -> Option<&mut T> {
        let found = self.states().iter_mut().find(|(owner, _)| reader.is(owner));
        found.map(|(_, state)| state)
    }

    /// Ends the capture if a piece `is_last`.
    pub(super) fn after_piece(&mut self, reader: &Reader, is_last: bool) -> Piece {
        if is_last {
            self.end(reader);
            Piece::Last
        } else {
            Piece::NotLast
        }
    }

    #[inline]
    fn states(&mut self) -> &mut [(Weak<[u8]>, T)] {
        self.0.as_mut().map_or(&mut [], |states| &mut states.0)
    }

    #[cold]
    fn prune(&mut self) {
        self.retain(|reader| reader.strong_count() > 0);
    }

    fn retain(&mut self, is_kept: impl Fn(&Weak<[u8]>) -> bool) {
        self.0.take_if(|states| {
            states.0.retain(|(reader, _)| is_kept(reader));
            states.0.is_empty()
        });
    }
}

impl<T: CaptureState> AnyCapture for Capture<T> {
    fn emit_replaced(&mut self, reader: &Reader, effects: &mut Effects) {
        if let Some(replaced) = self.get(reader).and_then(T::replaced) {
            effects.append(replaced);
        }
    }

    fn end(&mut self, reader: &Reader) {
        self.retain(|owner| !reader.is(owner));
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
    /// Elements from `next` on that the walk is to leave out: replaced, or younger than the capture. There may be millions.
    left_out: Option<SegmentedTable<Box<[u8]>>>,
    /// What rebuilds the elements that were replaced.
    replaced: Effects,
}

impl CaptureState for TableCapture {
    fn replaced(&mut self) -> Option<&mut Effects> {
        Some(&mut self.replaced)
    }
}

impl TableCapture {
    pub(super) fn new(key: &[u8]) -> Self {
        Self {
            key: key.into(),
            next: 0,
            left_out: None,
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
        if position(table.hash(name)) < self.next {
            return;
        }
        // Derive another secret seed: under the table's own, these names would all have high
        // hashes.
        let new = || SegmentedTable::new(table.hash(&self.key));
        let left_out = self.left_out.get_or_insert_with(new);
        if let (hash, None) = left_out.place_of(name) {
            left_out.insert(hash, name.into());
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
        if let Some(left_out) = &mut self.left_out {
            elements.retain(|element| left_out.remove_by_key(element.key()).is_none());
        }
        self.next = next.unwrap_or(u64::MAX);
        (elements, next.is_none())
    }
}
