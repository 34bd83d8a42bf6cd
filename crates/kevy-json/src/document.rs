//! An owned JSON value, and the edits of it.

use crate::chunk::{Chunk, Run};
use crate::container::Container;
use crate::heap::{self, allocated, shared_bytes};
use crate::packed::{self, FALSE, HEADER_BYTES, LINK, OBJECT, PACKED_BYTES, TRUE};
use crate::{Kind, Number, Value};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Range;

/// A JSON value. A clone copies at most `PACKED_BYTES`, and shares the rest.
#[derive(Clone, Debug)]
pub struct Document(Form);

#[derive(Clone, Debug)]
enum Form {
    Packed(Vec<u8>),
    Large(Large),
}

/// A string, array or object that is too large for the compact single-allocation encoding. Clones of the document share it.
#[derive(Clone, Debug)]
pub(crate) enum Large {
    String(Arc<Vec<u8>>),
    Container(Arc<Container>),
}

impl Large {
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::String(text) => shared_bytes::<Vec<u8>>() + allocated(text.len()),
            Self::Container(container) => container.heap_bytes(),
        }
    }
}

/// The large values that edits have removed. The caller may free them on another thread.
#[derive(Debug, Default)]
pub struct Removed(Vec<Large>);

impl Removed {
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.0.iter().map(Large::heap_bytes).sum()
    }

    pub fn add(&mut self, value: Document) {
        if let Form::Large(large) = value.0 {
            self.0.push(large);
        }
    }
}

impl Document {
    pub fn number(number: Number) -> Self {
        let mut bytes = Vec::new();
        packed::push_number(&mut bytes, number);
        Self::of_packed(bytes)
    }

    pub fn boolean(is_true: bool) -> Self {
        Self::of_packed(vec![if is_true { TRUE } else { FALSE }])
    }

    /// An empty object or array.
    pub fn empty(is_object: bool) -> Self {
        Self::of_packed(packed::header(is_object, 0, 0).to_vec())
    }

    /// A string. `text` must be UTF-8.
    pub(crate) fn string(text: &[u8]) -> Self {
        if text.len() > PACKED_BYTES {
            return Self::of_large(Large::String(Arc::new(text.to_vec())));
        }
        let mut bytes = Vec::new();
        packed::push_string(&mut bytes, text, false);
        Self::of_packed(bytes)
    }

    pub(crate) fn of_packed(bytes: Vec<u8>) -> Self {
        debug_assert_eq!(packed::encoded_len(&bytes), bytes.len());
        Self(Form::Packed(bytes))
    }

    pub(crate) fn of_large(large: Large) -> Self {
        Self(Form::Large(large))
    }

    pub(crate) fn of_container(container: Container) -> Self {
        Self::of_large(Large::Container(Arc::new(container)))
    }

    #[inline]
    pub fn root(&self) -> Value<'_> {
        match &self.0 {
            Form::Packed(bytes) => Value::packed(bytes),
            Form::Large(large) => Value::large(large),
        }
    }

    /// The document as one run of bytes, for compression in memory. A small one keeps its encoding, and a large one becomes text. The last
    /// byte tells which.
    pub fn to_flat(&self) -> Vec<u8> {
        let Form::Packed(bytes) = &self.0 else {
            let (mut text, mut pieces) = (Vec::new(), crate::TextPieces::new(self));
            while !pieces.write(usize::MAX, &mut text) {}
            text.push(1);
            return text;
        };
        [bytes, &[0][..]].concat()
    }

    /// The document whose [`Document::to_flat`] these bytes are.
    ///
    /// # Panics
    /// If they are something else.
    pub fn from_flat(mut bytes: Vec<u8>) -> Self {
        if bytes.pop() == Some(0) {
            return Self::of_packed(bytes);
        }
        let parsed = crate::parse(&bytes, crate::Strictness::Stored, None);
        parsed.expect("a document's text is valid").document
    }

    /// The allocated bytes, whether or not they are shared. This takes constant time.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Form::Packed(bytes) => allocated(bytes.len()),
            Form::Large(large) => large.heap_bytes(),
        }
    }

    /// Calls `change` once on the value at `location`, which lists the child positions from the root down. The value must exist.
    pub fn edit(&mut self, location: &[u32], change: &mut dyn FnMut(&mut Self)) {
        match location.split_first() {
            Some((position, rest)) => {
                self.edit_item(*position as usize, &mut |item| item.edit(rest, change));
            }
            None => change(self),
        }
    }

    fn edit_item(&mut self, position: usize, change: &mut dyn FnMut(&mut Self)) {
        let Form::Packed(bytes) = &mut self.0 else {
            return self.change_container(|container| container.edit(position, change));
        };
        let (range, _) = items_of(bytes).value_range(position);
        let mut item = Self::of_packed(bytes[HEADER_BYTES..][range.clone()].to_vec());
        change(&mut item);
        if !item
            .root()
            .as_packed()
            .is_some_and(|new| splice_items(bytes, range, new, 0))
        {
            self.change_container(|container| {
                container.edit(position, &mut |old| core::mem::swap(old, &mut item));
            });
        }
    }

    pub fn replace(&mut self, value: Value<'_>, removed: &mut Removed) {
        if let (Form::Packed(old), Some(new)) = (&mut self.0, value.as_packed()) {
            heap::splice(old, 0..old.len(), new);
        } else {
            removed.add(core::mem::replace(self, value.to_document()));
        }
    }

    /// Inserts an element into an array.
    pub fn insert(&mut self, position: usize, value: Value<'_>) {
        debug_assert_eq!(self.root().kind(), Kind::Array);
        self.insert_item(position, value.as_packed().unwrap_or(&[LINK]), value);
    }

    /// Appends a member to an object that has none of that name.
    pub fn add_member(&mut self, name: &[u8], value: Value<'_>) {
        debug_assert!(self.root().kind() == Kind::Object && self.root().member(name).is_none());
        let encoded = value.as_packed().unwrap_or(&[LINK]);
        let mut item = Vec::with_capacity(1 + name.len() + encoded.len());
        packed::push_string(&mut item, name, false);
        item.extend_from_slice(encoded);
        self.insert_item(self.root().len(), &item, value);
    }

    fn insert_item(&mut self, position: usize, item: &[u8], value: Value<'_>) {
        if let (Form::Packed(bytes), Some(_)) = (&mut self.0, value.as_packed()) {
            let (offset, _) = items_of(bytes).start_of(position);
            if splice_items(bytes, offset..offset, item, 1) {
                return;
            }
        }
        self.change_container(|container| container.insert(position, item, value));
    }

    /// Removes some elements of an array, or one member of an object.
    pub fn remove(&mut self, positions: Range<usize>, removed: &mut Removed) {
        if let Form::Packed(bytes) = &mut self.0 {
            let items = items_of(bytes);
            let range = items.start_of(positions.start).0..items.start_of(positions.end).0;
            splice_items(bytes, range, &[], -(positions.len() as isize));
        } else if !positions.is_empty() {
            self.change_container(|container| container.remove(positions, removed));
        }
    }

    /// Appends UTF-8 to a string.
    pub fn append(&mut self, suffix: &[u8]) {
        if let Form::Large(Large::String(text)) = &mut self.0 {
            heap::extend(Arc::make_mut(text), suffix);
        } else if let Some(text) = self.root().as_string() {
            *self = Self::string(&[text, suffix].concat());
        }
    }

    /// Applies a JSON merge patch (RFC 7396).
    pub fn merge(&mut self, patch: Value<'_>, removed: &mut Removed) {
        if patch.kind() != Kind::Object {
            return self.replace(patch, removed);
        }
        if self.root().kind() != Kind::Object {
            removed.add(core::mem::replace(self, Self::empty(true)));
        }
        for (name, value) in patch.items() {
            match (self.root().member(name), value.kind()) {
                (Some((position, _)), Kind::Null) => self.remove(position..position + 1, removed),
                (Some((position, _)), _) => {
                    self.edit_item(position, &mut |old| old.merge(value, removed));
                }
                (None, Kind::Null) => {}
                (None, _) if has_null_member(value) => {
                    let mut new = Self::empty(true);
                    new.merge(value, removed);
                    self.add_member(name, new.root());
                }
                (None, _) => self.add_member(name, value),
            }
        }
    }

    /// Passes each buffer to `visit`, which may reallocate it for defragmentation. Buffers shared with a clone of the document are
    /// skipped.
    pub fn visit_buffers(&mut self, visit: &mut dyn FnMut(&mut Vec<u8>)) {
        match &mut self.0 {
            Form::Packed(bytes) => visit(bytes),
            Form::Large(Large::String(text)) => Arc::get_mut(text).into_iter().for_each(visit),
            Form::Large(Large::Container(container)) => {
                if let Some(container) = Arc::get_mut(container) {
                    container.visit_buffers(visit);
                }
            }
        }
    }

    /// Converts an array or object to the chunked form, runs `change`, and converts it back to a single allocation if it is small.
    fn change_container(&mut self, change: impl FnOnce(&mut Container)) {
        if let Form::Packed(bytes) = &self.0 {
            let is_object = bytes[0] == OBJECT;
            let chunk = Chunk::new(
                is_object,
                self.root().len(),
                &bytes[HEADER_BYTES..],
                Vec::new(),
            );
            *self = Self::of_container(Container::new(is_object, vec![Arc::new(chunk)]));
        }
        let Form::Large(Large::Container(container)) = &mut self.0 else {
            unreachable!("a string has no items");
        };
        change(Arc::make_mut(container));
        debug_assert!(container.is_consistent());
        if let Some(bytes) = container.to_packed() {
            *self = Self::of_packed(bytes);
        }
    }
}

/// The items of a packed array or object.
#[inline]
pub(crate) fn items_of(bytes: &[u8]) -> Run<'_> {
    Run::new(bytes[0] == OBJECT, &bytes[HEADER_BYTES..], &[])
}

/// Replaces `range` of the encoded items of a small array or object with `new`, and adds `added` to its item count. Returns false, and
/// changes nothing, if the result would be too large for the single-allocation form.
fn splice_items(bytes: &mut Vec<u8>, range: Range<usize>, new: &[u8], added: isize) -> bool {
    let count = Value::packed(bytes).len().strict_add_signed(added);
    let length = bytes.len() - HEADER_BYTES - range.len() + new.len();
    let fits = packed::fits(count, length);
    if fits {
        let header = packed::header(bytes[0] == OBJECT, count, length);
        bytes[..HEADER_BYTES].copy_from_slice(&header);
        heap::splice(
            bytes,
            HEADER_BYTES + range.start..HEADER_BYTES + range.end,
            new,
        );
    }
    fits
}

/// Whether `value` would delete a member if it were a merge patch.
pub(crate) fn has_null_member(value: Value<'_>) -> bool {
    value.kind() == Kind::Object
        && value
            .items()
            .any(|(_, member)| member.kind() == Kind::Null || has_null_member(member))
}
