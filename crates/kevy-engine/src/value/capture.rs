//! Captures: copy-on-write state that lets a large value be serialized incrementally, as of one
//! point in time, while writes continue.
//!
//! Before a change, a captured collection saves the old data that has not been serialized yet.
//! Hashes, sets and sorted sets save single elements, which may be output in any order. Lists,
//! streams and strings save whole blocks. A snapshot and several transfers may read one value at
//! once, each with its own capture.

use crate::Effects;
use crate::keyspace::Value;
use crate::segmented::{Keyed, SegmentedTable, position};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;

/// When a large collection is serialized in steps with a byte budget, each element counts as at least this many bytes.
/// Otherwise a step over tiny elements would take too long.
pub(super) const LEAST_ELEMENT_BYTES: usize = 256;

/// The handle of a snapshot or transfer that reads a large value. After it is dropped, the value
/// frees the copy-on-write state at its next change.
#[derive(Debug)]
pub(crate) struct Reader {
    /// The key under which the serialized commands rebuild the value.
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

/// A large value that supports incremental point-in-time serialization.
pub(crate) trait Capturable {
    /// Starts copy-on-write, so that the snapshot or transfer `reader` sees the value as it is now. The commands emitted to `first` must
    /// precede the output of `emit_piece`, and those emitted to `last` must follow it.
    fn begin_capture(&mut self, reader: &Reader, first: &mut Effects, last: &mut Effects);

    /// Emits about `bytes` more of the value as it was at `begin_capture`. The last chunk ends copy-on-write. Returns `None` if `reader`
    /// is not serializing this value.
    fn emit_piece(&mut self, reader: &Reader, bytes: usize, effects: &mut Effects)
    -> Option<Piece>;

    fn capture(&mut self) -> &mut dyn AnyCapture;
}

/// A collection's copy-on-write states ([`Capture`]), with the collection's type erased.
pub(crate) trait AnyCapture {
    /// Emits the old contents of changed elements, if their order does not matter.
    fn emit_replaced(&mut self, reader: &Reader, effects: &mut Effects);

    /// Discards the copy-on-write state of `reader`.
    fn end(&mut self, reader: &Reader);

    /// Whether any snapshot or transfer is reading the value.
    fn is_in_use(&mut self) -> bool;
}

/// The copy-on-write state that a collection keeps for one snapshot or transfer.
pub(crate) trait CaptureState {
    /// The commands that rebuild the old versions of changed elements, if the type allows them to be emitted in any order.
    fn replaced(&mut self) -> Option<&mut Effects> {
        None
    }
}

/// Whether a piece of an incrementally serialized value is its last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    NotLast,
    Last,
}

impl Value {
    /// The value, if it supports incremental serialization. Short strings and single-allocation
    /// collections do not.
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

/// A collection's copy-on-write states, one per snapshot or transfer that is reading it. A clone of
/// the collection has none.
#[derive(Debug)]
pub(crate) struct Capture<T>(Option<Box<States<T>>>);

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
    pub(crate) fn begin(&mut self, reader: &Reader, state: T) {
        self.prune();
        let states = self.0.get_or_insert_with(|| Box::new(States(Vec::new())));
        states.0.push((Arc::downgrade(&reader.key), state));
    }

    /// The copy-on-write states of all running snapshots and transfers, each of which must be updated before a change.
    #[inline]
    pub(super) fn all(&mut self) -> impl DoubleEndedIterator<Item = &mut T> {
        if self.0.is_some() {
            self.prune();
        }
        self.states().iter_mut().map(|(_, state)| state)
    }

    #[inline]
    pub(crate) fn is_active(&mut self) -> bool {
        self.all().next().is_some()
    }

    /// Calls `keep` with data that was just removed from the collection, once for each snapshot or transfer that is
    /// reading it. The last call gets ownership, so a single snapshot needs no copy. Returns the data if nothing reads it.
    #[inline]
    pub(super) fn offer<V: Clone>(
        &mut self,
        removed: V,
        mut keep: impl FnMut(&mut T, Cow<'_, V>),
    ) -> Option<V> {
        let mut states = self.all();
        let Some(last) = states.next_back() else {
            return Some(removed);
        };
        states.for_each(|state| keep(state, Cow::Borrowed(&removed)));
        keep(last, Cow::Owned(removed));
        None
    }

    pub(crate) fn get(&mut self, reader: &Reader) -> Option<&mut T> {
        let found = self.states().iter_mut().find(|(owner, _)| reader.is(owner));
        found.map(|(_, state)| state)
    }

    /// Frees the copy-on-write state of the snapshot or transfer `reader`, if it has just emitted the value's last chunk.
    pub(crate) fn after_piece(&mut self, reader: &Reader, is_last: bool) -> Piece {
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

    fn is_in_use(&mut self) -> bool {
        self.is_active()
    }
}

/// How many elements to serialize for about `bytes` of output, in a collection of `len` elements
/// and `heap_bytes` bytes.
pub(super) fn elements_in(bytes: usize, len: usize, heap_bytes: usize) -> usize {
    let element_bytes = (heap_bytes / len.max(1)).max(LEAST_ELEMENT_BYTES);
    (bytes / element_bytes).max(1)
}

/// A copy-on-write scan over the table of a large hash or set.
#[derive(Debug)]
pub(super) struct TableCapture {
    key: Box<[u8]>,
    /// The next scan position to visit.
    next: u64,
    /// The names of elements that were changed or added before the scan reached them, and that it must therefore skip.
    /// There may be millions, so they are kept in a table that grows incrementally.
    left_out: Option<SegmentedTable<Box<[u8]>>>,
    /// The commands that rebuild the old versions of changed elements.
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

    /// Must be called before the element `name` is added, changed or removed. If the scan still
    /// needs the old element, calls `emit` with the key and that element.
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
        // Give the table of skipped names its own secret hash seed, derived by hashing the key. Those names all lie
        // ahead of the scan, so under the seed of `table` they would cluster in the high hashes.
        let new = || SegmentedTable::new(table.hash(&self.key));
        let left_out = self.left_out.get_or_insert_with(new);
        if let (hash, None) = left_out.place_of(name) {
            left_out.insert(hash, name.into());
            if let Some(element) = table.get_by_key(name) {
                emit(&self.key, element, &mut self.replaced);
            }
        }
    }

    /// Scans about `count` more elements. Returns those that are unchanged since the scan began,
    /// and whether the scan is finished.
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
