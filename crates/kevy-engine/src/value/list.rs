//! Lists: elements in order, cheap at both ends.
//!
//! A list begins [`Tiny`]. A small list is one [`Packed`]; beyond `list-max-listpack-size` it
//! becomes [`Chunks`], a deque of such *pieces*, like the nodes of Redis's quicklist. As in Redis
//! 7.2, it becomes small again when it has shrunk to one piece of half the limit. This hysteresis
//! avoids repeated conversions at the limit.

mod capture;
mod chunks;
mod limit;
pub(in crate::value) mod packed;
#[cfg(test)]
mod tests;
mod tiny;

use super::batch::emit_in_batches;
use super::capture::Capturable;
use super::{Collection, EncodingLimits};
use crate::Effects;
use crate::heap::allocated;
use crate::keyspace::{Encoding, Value};
use crate::mover::Mover;
use crate::raw::Thin;
use crate::types::Portable;
use alloc::boxed::Box;
use alloc::vec::Vec;
use chunks::Chunks;
use core::ops::Range;
use limit::Limit;
use packed::{Iter, Packed};
use tiny::Tiny;

/// One of the ends of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The head: index 0.
    Left,
    /// The tail: index -1.
    Right,
}

/// A list.
#[derive(Debug)]
pub struct List {
    /// Either the bytes of a few short elements, or boxed list nodes. `Thin` holds either in one pointer, which keeps
    /// `List` small.
    form: Thin<Pieces>,
}

enum Form<'a> {
    Tiny(Tiny<'a>),
    Pieces(&'a Pieces),
}

#[derive(Clone, Debug)]
enum Pieces {
    Small(Packed),
    Large(Box<Chunks>),
}

impl Default for List {
    fn default() -> Self {
        Self { form: Thin::EMPTY }
    }
}

impl Clone for List {
    fn clone(&self) -> Self {
        let form = match self.form() {
            Form::Tiny(tiny) => form_of_few(tiny.iter()),
            Form::Pieces(pieces) => Thin::boxed(pieces.clone()),
        };
        Self { form }
    }
}

/// Builds the most compact representation of a few short elements.
fn form_of_few<'a>(elements: impl Iterator<Item = &'a [u8]> + Clone) -> Thin<Pieces> {
    Tiny::of(elements.clone()).unwrap_or_else(|| small_form(elements))
}

fn small_form<'a>(elements: impl Iterator<Item = &'a [u8]>) -> Thin<Pieces> {
    let mut packed = Packed::default();
    elements.for_each(|element| packed.push_back(element));
    Thin::boxed(Pieces::Small(packed))
}

impl List {
    /// Number of elements.
    pub(crate) fn len(&self) -> usize {
        match self.form() {
            Form::Tiny(tiny) => tiny.len(),
            Form::Pieces(pieces) => match pieces {
                Pieces::Small(packed) => packed.len(),
                Pieces::Large(chunks) => chunks.len(),
            },
        }
    }

    /// Whether there are no elements.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the list has a few short elements in one allocation.
    #[inline]
    pub(crate) fn is_tiny(&self) -> bool {
        matches!(self.form(), Form::Tiny(_))
    }

    /// The elements from left to right.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.runs_from(0).flatten()
    }

    /// The elements from one end to the other.
    pub(crate) fn iter_from(&self, end: End) -> impl Iterator<Item = &[u8]> {
        let mut elements = self.iter();
        core::iter::from_fn(move || match end {
            End::Left => elements.next(),
            End::Right => elements.next_back(),
        })
    }

    /// The element at one end. It is found without the chain of iterators that [`List::iter_from`] builds.
    #[inline]
    pub(crate) fn peek(&self, end: End) -> Option<&[u8]> {
        match (self.form(), end) {
            (Form::Tiny(tiny), End::Left) => tiny.iter().next(),
            (Form::Tiny(tiny), End::Right) => tiny.iter().next_back(),
            (Form::Pieces(_), End::Left) => self.pieces().find_map(|piece| piece.iter().next()),
            (Form::Pieces(_), End::Right) => self
                .pieces()
                .rev()
                .find_map(|piece| piece.iter().next_back()),
        }
    }

    /// The elements of `range`, which must lie within the list.
    pub(crate) fn range(&self, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        let (piece, index) = self.locate(range.start);
        let elements = self.runs_from(piece).flatten();
        elements.skip(index).take(range.len())
    }

    /// The element at `index`.
    pub(crate) fn get(&self, index: usize) -> Option<&[u8]> {
        if index >= self.len() {
            return None;
        }
        if let Form::Tiny(tiny) = self.form() {
            return tiny.iter().nth(index);
        }
        let (piece, index) = self.locate(index);
        self.pieces().nth(piece)?.get(index)
    }

    /// Adds elements at one end, one after the other.
    pub(crate) fn push<'a>(
        &mut self,
        end: End,
        elements: impl Iterator<Item = &'a [u8]> + Clone,
        limits: &EncodingLimits,
    ) {
        let limit = Limit::of(limits);
        if let Form::Tiny(tiny) = self.form()
            && let Some(longer) = tiny.with(end, elements.clone(), limit.most_elements())
        {
            self.form = longer;
            return;
        }
        self.grow(elements.clone(), limit);
        let pieces = self.pieces_mut();
        for element in elements {
            match (&mut *pieces, end) {
                (Pieces::Small(packed), End::Left) => packed.push_front(element),
                (Pieces::Small(packed), End::Right) => packed.push_back(element),
                (Pieces::Large(chunks), end) => chunks.push(end, element, limit),
            }
        }
    }

    /// Removes `count` elements from one end, or all if there are no more.
    pub(crate) fn pop(&mut self, end: End, count: usize, limits: &EncodingLimits) {
        self.remove_at_end(end, count, drop);
        self.shrink(limits);
    }

    /// Moves one element from one end to the other.
    pub(crate) fn rotate(&mut self, from: End, limits: &EncodingLimits) {
        let Some(element) = self.peek(from).map(<[u8]>::to_vec) else {
            return;
        };
        let to = match from {
            End::Left => End::Right,
            End::Right => End::Left,
        };
        self.remove_at_end(from, 1, drop);
        self.push(to, core::iter::once(element.as_slice()), limits);
        self.shrink(limits);
    }

    /// Puts `element` in the place of the one at `index`; says whether there is one.
    pub(crate) fn set(&mut self, index: usize, element: &[u8], limits: &EncodingLimits) -> bool {
        if index >= self.len() {
            return false;
        }
        let limit = Limit::of(limits);
        self.grow(core::iter::once(element), limit);
        match self.pieces_mut() {
            Pieces::Small(packed) => packed.replace(index, element),
            Pieces::Large(chunks) => chunks.replace(index, element, limit),
        }
        self.shrink(limits);
        true
    }

    /// Inserts `element` next to the first occurrence of `pivot`, towards `side`. Returns whether the pivot was found.
    pub(crate) fn insert(
        &mut self,
        side: End,
        pivot: &[u8],
        element: &[u8],
        limits: &EncodingLimits,
    ) -> bool {
        let found = self.runs().enumerate().find_map(|(number, mut run)| {
            let index = run.position(|e| e == pivot)?;
            Some((number, index))
        });
        let Some((number, index)) = found else {
            return false;
        };
        let index = match side {
            End::Left => index,
            End::Right => index + 1,
        };
        let limit = Limit::of(limits);
        // `grow` may convert the list to a quicklist. That puts all elements in node 0, so the node `number` and the
        // `index` found above stay valid.
        self.grow(core::iter::once(element), limit);
        match self.pieces_mut() {
            Pieces::Small(packed) => packed.insert(index, element),
            Pieces::Large(chunks) => chunks.insert(number, index, element, limit),
        }
        true
    }

    /// Removes up to `most` elements equal to `element`, starting at the end `from`. Returns the
    /// number removed.
    pub(crate) fn remove_equal(
        &mut self,
        from: End,
        element: &[u8],
        most: usize,
        limits: &EncodingLimits,
    ) -> usize {
        let removed = match self.pieces_mut() {
            Pieces::Small(packed) => remove_equal(packed, from, element, most),
            Pieces::Large(chunks) => chunks.remove_equal(from, element, most),
        };
        self.shrink(limits);
        removed
    }

    /// Removes all elements but those of `kept`, which must lie within the list. Returns the removed nodes and their size, for the caller to free.
    pub(crate) fn trim(
        &mut self,
        kept: Range<usize>,
        limits: &EncodingLimits,
    ) -> (impl Portable + use<>, usize) {
        let mut nodes = Vec::new();
        self.remove_at_end(End::Right, self.len() - kept.end, |node| nodes.push(node));
        self.remove_at_end(End::Left, kept.start, |node| nodes.push(node));
        self.shrink(limits);
        let bytes = nodes.iter().map(Packed::heap_bytes).sum();
        (nodes, bytes)
    }

    pub(super) fn capturable(&mut self) -> Option<&mut dyn Capturable> {
        Some(self.chunks_mut()?)
    }

    pub(crate) fn relocate(&mut self, mover: &mut Mover<'_>) {
        let Some(pieces) = self.form.get_mut() else {
            if let Form::Tiny(tiny) = self.form()
                && mover.wants(tiny.0.bytes)
                && let Some(copy) = Tiny::of(tiny.iter())
            {
                mover.replace(&mut self.form, copy);
            }
            return;
        };
        match pieces {
            Pieces::Small(packed) => packed.relocate(mover),
            Pieces::Large(chunks) => {
                mover.move_box(chunks);
                chunks.relocate(mover);
            }
        }
        if mover.wants(pieces) {
            let new = core::mem::replace(pieces, Pieces::Small(Packed::default()));
            mover.replace(&mut self.form, Thin::boxed(new));
        }
    }

    #[inline]
    fn form(&self) -> Form<'_> {
        match self.form.get() {
            Ok(pieces) => Form::Pieces(pieces),
            Err(bytes) => Form::Tiny(Tiny(bytes)),
        }
    }

    fn remove_at_end(&mut self, end: End, count: usize, removed: impl FnMut(Packed)) {
        let count = count.min(self.len());
        let first = match end {
            End::Left => 0,
            End::Right => self.len() - count,
        };
        if let Form::Tiny(tiny) = self.form() {
            let kept = tiny.iter().skip(if first == 0 { count } else { 0 });
            self.form = form_of_few(kept.take(tiny.len() - count));
            return;
        }
        match self.pieces_mut() {
            Pieces::Small(packed) => packed.remove(first, count),
            Pieces::Large(chunks) => chunks.remove(first..first + count, removed),
        }
    }

    /// The elements from left to right, grouped by the quicklist node that holds them.
    pub(crate) fn runs(&self) -> impl Iterator<Item = impl Iterator<Item = &[u8]>> {
        self.runs_from(0)
    }

    fn runs_from(&self, piece: usize) -> impl DoubleEndedIterator<Item = Iter<'_>> {
        let tiny = match self.form() {
            Form::Tiny(tiny) => Some(tiny.iter()),
            Form::Pieces(_) => None,
        };
        let (first, second) = self.piece_slices();
        let skipped = piece.min(first.len());
        let pieces = first[skipped..].iter().chain(&second[piece - skipped..]);
        tiny.into_iter().chain(pieces.map(Packed::iter))
    }

    fn pieces(&self) -> impl DoubleEndedIterator<Item = &Packed> {
        let (first, second) = self.piece_slices();
        first.iter().chain(second)
    }

    fn piece_slices(&self) -> (&[Packed], &[Packed]) {
        match self.form() {
            Form::Tiny(_) => (&[], &[]),
            Form::Pieces(pieces) => match pieces {
                Pieces::Small(packed) => (core::slice::from_ref(packed), &[]),
                Pieces::Large(chunks) => chunks.pieces(),
            },
        }
    }

    /// The list's packed nodes, for changing them. A tiny list is first converted to one node.
    #[inline]
    fn pieces_mut(&mut self) -> &mut Pieces {
        if let Form::Tiny(tiny) = self.form() {
            self.form = small_form(tiny.iter());
        }
        self.form.get_mut().expect("it was just converted")
    }

    fn chunks(&self) -> Option<&Chunks> {
        match self.form() {
            Form::Pieces(Pieces::Large(chunks)) => Some(chunks),
            Form::Pieces(_) | Form::Tiny(_) => None,
        }
    }

    fn chunks_mut(&mut self) -> Option<&mut Chunks> {
        match self.form.get_mut()? {
            Pieces::Large(chunks) => Some(chunks),
            Pieces::Small(_) => None,
        }
    }

    fn locate(&self, index: usize) -> (usize, usize) {
        self.chunks()
            .map_or((0, index), |chunks| chunks.locate(index))
    }

    /// Converts to the large encoding if `more` might not fit. As in Redis, the estimate adds up the raw lengths.
    fn grow<'a>(&mut self, more: impl Iterator<Item = &'a [u8]>, limit: Limit) {
        let Pieces::Small(packed) = self.pieces_mut() else {
            return;
        };
        let (mut bytes, mut count) = (packed.listpack_bytes(), packed.len());
        for element in more {
            bytes += element.len() as u64;
            count += 1;
        }
        if limit.is_exceeded_by(bytes, count) {
            let chunks = Chunks::of(core::mem::take(packed));
            *self.pieces_mut() = Pieces::Large(Box::new(chunks));
        }
    }

    /// Converts a quicklist back to a listpack if it has one node of at most half the size limit.
    fn shrink(&mut self, limits: &EncodingLimits) {
        let Some(chunks) = self.chunks_mut() else {
            return;
        };
        let limit = Limit::of(limits);
        let is_small = chunks
            .only()
            .is_some_and(|piece| limit.has_half_left(piece.listpack_bytes(), piece.len()));
        if is_small && !chunks.is_captured() {
            *self.pieces_mut() = Pieces::Small(chunks.take_first());
        }
    }
}

/// Removes up to `most` elements equal to `element` from one list node, starting at the end `from`.
/// Returns the number removed.
fn remove_equal(piece: &mut Packed, from: End, element: &[u8], most: usize) -> usize {
    let found = piece.iter().filter(|&e| e == element).count();
    if found == 0 {
        return 0;
    }
    let most = most.min(found);
    let skip = match from {
        End::Left => 0,
        End::Right => found - most,
    };
    piece.remove_equal(element, skip, most)
}

impl Collection for List {
    fn view(value: &Value) -> Option<&Self> {
        if let Value::List(found) = value {
            Some(found)
        } else {
            None
        }
    }

    fn view_mut(value: &mut Value) -> Option<&mut Self> {
        if let Value::List(found) = value {
            Some(found)
        } else {
            None
        }
    }

    fn view_list(list: &List) -> Option<&Self> {
        Some(list)
    }

    fn view_list_mut(list: &mut List) -> Option<&mut Self> {
        Some(list)
    }

    fn into_value(self) -> Value {
        Value::List(Box::new(self))
    }

    fn is_vacant(&self) -> bool {
        self.is_empty()
    }

    fn encoding(&self) -> Encoding {
        self.chunks()
            .map_or(Encoding::Listpack, |_| Encoding::Quicklist)
    }

    fn heap_bytes(&self) -> usize {
        let form = match self.form() {
            Form::Tiny(tiny) => tiny.heap_bytes(),
            Form::Pieces(pieces) => {
                allocated(size_of::<Pieces>())
                    + match pieces {
                        Pieces::Small(packed) => packed.heap_bytes(),
                        Pieces::Large(chunks) => {
                            allocated(size_of::<Chunks>()) + chunks.heap_bytes()
                        }
                    }
            }
        };
        size_of::<Self>() + form
    }

    fn emit_rebuild(&self, key: &[u8], effects: &mut Effects) {
        emit_in_batches(effects, b"RPUSH", key, self.iter());
    }
}
