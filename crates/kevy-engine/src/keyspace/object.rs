//! The entry of a key whose value is edited in place: a collection, or a string changed by a command such as `APPEND`.
//!
//! The struct is kept at 48 bytes. A short key is stored inline and a longer one is allocated; a
//! deadline leaves less inline space. A tiny list is stored inline too, without the box of
//! [`Value::List`]. A [compressed](super::compressed) value of any type is an object too.

use super::access::{CLOCK_BITS, CLOCK_MASK};
use super::compressed::{Compressed, Header};
use super::entry::{Encoding, Value, ValueRef};
use super::stored_value::StoredValue::{self, Core};
use crate::compression::Kind;
use crate::heap::allocated;
use crate::mover::Mover;
use crate::raw::CompactBytes;
use crate::value::{Collection, List};
use alloc::boxed::Box;

/// The longest key that is stored inline in its object.
const INLINE_KEY_BYTES: usize = 19;
/// What a [`TinyList`] or a compressed value stores if its key has no deadline.
const NO_DEADLINE: i64 = i64::MIN;

/// A key with a value that is edited in place, such as a collection.
#[derive(Clone, Debug)]
pub struct Object(Layout);

/// Four bytes that pack the length of an inline key (the high 6 bits) and the key's LRU or LFU data (the low 26).
type Word = [u8; 4];

/// The ways to store an object's key, deadline and value. One flat enum needs only one discriminant byte, unlike nested ones. Deadlines
/// are in Unix milliseconds.
#[derive(Clone, Debug)]
#[rustfmt::skip]
enum Layout {
    Inline { word: Word, key: [u8; INLINE_KEY_BYTES], value: StoredValue },
    Allocated { word: Word, key: Box<[u8]>, value: StoredValue },
    Expiring { word: Word, deadline: [u8; 8], key: CompactBytes<10>, value: StoredValue },
    InlineList { word: Word, key: [u8; INLINE_KEY_BYTES], tiny: TinyList },
    AllocatedList { word: Word, key: Box<[u8]>, tiny: TinyList },
    Compressed { word: Word, header: Header, compressed: Compressed },
}

/// A very short list, stored inline instead of as a boxed [`Value`].
#[derive(Clone, Debug)]
struct TinyList {
    list: List,
    deadline: i64,
}

/// The value of an object, in one of its three forms.
enum Body<V, T, C> {
    Regular(V),
    Tiny(T),
    Compressed(C),
}

/// Borrows the [`Body`] of any `Layout` variant.
macro_rules! body {
    ($layout:expr) => {
        match $layout {
            Layout::Inline { value, .. }
            | Layout::Allocated { value, .. }
            | Layout::Expiring { value, .. } => Body::Regular(value),
            Layout::InlineList { tiny, .. } | Layout::AllocatedList { tiny, .. } => {
                Body::Tiny(tiny)
            }
            Layout::Compressed {
                header, compressed, ..
            } => Body::Compressed((*header, compressed)),
        }
    };
}

/// Borrows the `Word` (key length and LRU or LFU data) of any layout.
macro_rules! word {
    ($layout:expr) => {{
        let (Layout::Inline { word, .. }
        | Layout::Allocated { word, .. }
        | Layout::Expiring { word, .. }
        | Layout::InlineList { word, .. }
        | Layout::AllocatedList { word, .. }
        | Layout::Compressed { word, .. }) = $layout;
        word
    }};
}

impl Object {
    /// A key with its value; `deadline` in Unix milliseconds.
    pub(super) fn new(name: &[u8], value: StoredValue, deadline: Option<i64>, clock: u32) -> Self {
        let clock = clock & CLOCK_MASK;
        let inline = (name.len() <= INLINE_KEY_BYTES).then(|| {
            let mut key = [0; INLINE_KEY_BYTES];
            key[..name.len()].copy_from_slice(name);
            (
                ((name.len() as u32) << CLOCK_BITS | clock).to_le_bytes(),
                key,
            )
        });
        let word = clock.to_le_bytes();
        Self(match (value, deadline, inline) {
            (Core(Value::List(list)), _, inline) if list.is_tiny() => {
                let tiny = TinyList {
                    list: *list,
                    deadline: stored(deadline),
                };
                match inline {
                    Some((word, key)) => Layout::InlineList { word, key, tiny },
                    None => Layout::AllocatedList {
                        word,
                        key: name.into(),
                        tiny,
                    },
                }
            }
            (value, Some(at), _) => Layout::Expiring {
                word,
                deadline: at.to_le_bytes(),
                key: name.into(),
                value,
            },
            (value, None, Some((word, key))) => Layout::Inline { word, key, value },
            (value, None, None) => Layout::Allocated {
                word,
                key: name.into(),
                value,
            },
        })
    }

    pub(super) fn of_compressed(header: Header, compressed: Compressed, clock: u32) -> Self {
        Self(Layout::Compressed {
            word: (clock & CLOCK_MASK).to_le_bytes(),
            header,
            compressed,
        })
    }

    #[inline]
    pub(super) fn compressed(&self) -> Option<(Header, &Compressed)> {
        match body!(&self.0) {
            Body::Compressed(compressed) => Some(compressed),
            Body::Regular(_) | Body::Tiny(_) => None,
        }
    }

    pub(super) fn compressed_mut(&mut self) -> Option<&mut Compressed> {
        match body!(&mut self.0) {
            Body::Compressed((_, compressed)) => Some(compressed),
            Body::Regular(_) | Body::Tiny(_) => None,
        }
    }

    /// The key.
    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        match &self.0 {
            Layout::Inline { word, key, .. } | Layout::InlineList { word, key, .. } => {
                &key[..(u32::from_le_bytes(*word) >> CLOCK_BITS) as usize]
            }
            Layout::Allocated { key, .. } | Layout::AllocatedList { key, .. } => key,
            Layout::Expiring { key, .. } => key,
            Layout::Compressed {
                header, compressed, ..
            } => compressed.key(*header),
        }
    }

    /// The value, if it is a collection of this type.
    #[inline]
    pub fn collection<T: Collection>(&self) -> Option<&T> {
        match body!(&self.0) {
            Body::Regular(value) => value.collection(),
            Body::Tiny(tiny) => T::view_list(&tiny.list),
            Body::Compressed(_) if T::IS_COMPRESSIBLE => self.expanded(Kind::Hash)?.collection(),
            Body::Compressed(_) => None,
        }
    }

    /// Like [`Object::collection`], but mutable. The object must not be compressed. After changing a list, the caller must call
    /// [`Object::repack`], since the list's size decides whether it is stored inline.
    #[inline]
    pub(super) fn collection_mut<T: Collection>(&mut self) -> Option<&mut T> {
        match body!(&mut self.0) {
            Body::Regular(value) => value.collection_mut(),
            Body::Tiny(tiny) => T::view_list_mut(&mut tiny.list),
            Body::Compressed(_) => None,
        }
    }

    /// The value, whatever its type.
    #[inline]
    pub(crate) fn contents(&self) -> ValueRef<'_> {
        match body!(&self.0) {
            Body::Regular(value) => value.contents(),
            Body::Tiny(tiny) => ValueRef::List(&tiny.list),
            Body::Compressed((header, compressed)) => compressed.value(header).contents(),
        }
    }

    /// The value, unless it is compressed.
    #[inline]
    pub(crate) fn plain_contents(&self) -> Option<ValueRef<'_>> {
        self.compressed().is_none().then(|| self.contents())
    }

    /// The value, if it is compressed and of this kind.
    fn expanded(&self, kind: Kind) -> Option<&StoredValue> {
        let (header, compressed) = self.compressed()?;
        (header.kind() == kind).then(|| compressed.value(header))
    }

    /// The value, unless it is a tiny list, or compressed and of another kind.
    #[inline]
    fn stored(&self, kind: Kind) -> Option<&StoredValue> {
        match body!(&self.0) {
            Body::Regular(value) => Some(value.plain()),
            Body::Tiny(_) => None,
            Body::Compressed(_) => self.expanded(kind),
        }
    }

    #[inline]
    pub(super) fn string(&self) -> Option<&[u8]> {
        match self.stored(Kind::String)? {
            Core(Value::String(bytes)) => Some(bytes),
            Core(_) | StoredValue::Module(_) | StoredValue::Shared(_) => None,
        }
    }

    #[inline]
    pub(super) fn module(&self) -> Option<&crate::types::Stored> {
        match self.stored(Kind::Json)? {
            StoredValue::Module(stored) => Some(stored),
            Core(_) | StoredValue::Shared(_) => None,
        }
    }

    pub(super) fn type_name(&self) -> &'static str {
        self.compressed()
            .map_or_else(|| self.contents().type_name(), |(it, _)| it.type_name())
    }

    pub(super) fn encoding(&self) -> Encoding {
        self.compressed()
            .map_or_else(|| self.contents().encoding(), |(it, _)| it.encoding())
    }

    /// Mutable access to the value, or `None` for a [`TinyList`] or a compressed value.
    #[inline]
    pub(super) fn value_mut(&mut self) -> Option<&mut StoredValue> {
        match body!(&mut self.0) {
            Body::Regular(value) => Some(value),
            Body::Tiny(_) | Body::Compressed(_) => None,
        }
    }

    /// An object with the same key, deadline and value. The value is shared, unless it is compressed, or a short string or list.
    pub(super) fn share(&mut self) -> Self {
        match self.value_mut() {
            Some(Core(Value::String(_))) | None => self.clone(),
            Some(value) => {
                let value = value.share();
                Self::new(self.key(), value, self.deadline(), self.clock())
            }
        }
    }

    #[inline]
    pub(super) fn is_shared(&self) -> bool {
        matches!(body!(&self.0), Body::Regular(StoredValue::Shared(_)))
    }

    /// Whether a change needs [`Object::unshare`] first.
    #[inline]
    pub(super) fn is_read_only(&self) -> bool {
        self.is_shared() || self.compressed().is_some()
    }

    pub(super) fn is_shared_with(&self, other: &Self) -> bool {
        matches!((body!(&self.0), body!(&other.0)), (Body::Regular(one), Body::Regular(other)) if one.is_shared_with(other))
    }

    /// Prepares the value for a change, by copying it if it is shared, or expanding it if it is compressed. That may alter [`Object::heap_bytes`].
    #[cold]
    pub(super) fn unshare(&mut self) {
        if let Some(value) = self.value_mut() {
            value.unshare();
        } else if self.compressed().is_some() {
            self.rebuild(None, self.deadline());
        }
    }

    /// Switches between the inline and boxed layouts if a list has crossed the size limit of
    /// [`TinyList`].
    #[inline]
    pub(super) fn repack(&mut self) {
        let is_misplaced = match body!(&self.0) {
            Body::Regular(value) => {
                matches!(value, Core(Value::List(list)) if list.is_tiny() && !list.is_empty())
            }
            Body::Tiny(tiny) => !tiny.list.is_tiny(),
            Body::Compressed(_) => false,
        };
        if is_misplaced {
            self.rebuild(None, self.deadline());
        }
    }

    /// Rebuilds the object in the plain layout that now fits, optionally under a new key.
    fn rebuild(&mut self, key: Option<&[u8]>, deadline: Option<i64>) {
        let value = match body!(&mut self.0) {
            Body::Regular(value) => value.take(),
            Body::Tiny(tiny) => Core(core::mem::take(&mut tiny.list).into_value()),
            Body::Compressed((header, compressed)) => compressed.to_value(header),
        };
        *self = Self::new(key.unwrap_or(self.key()), value, deadline, self.clock());
    }

    /// When the key expires, in Unix milliseconds.
    #[inline]
    pub(super) fn deadline(&self) -> Option<i64> {
        match &self.0 {
            Layout::Inline { .. } | Layout::Allocated { .. } => None,
            Layout::Expiring { deadline, .. } => Some(i64::from_le_bytes(*deadline)),
            Layout::InlineList { tiny, .. } | Layout::AllocatedList { tiny, .. } => {
                Some(tiny.deadline).filter(|at| *at != NO_DEADLINE)
            }
            Layout::Compressed { compressed, .. } => {
                Some(compressed.deadline).filter(|at| *at != NO_DEADLINE)
            }
        }
    }

    /// Changes the deadline. Only adding or removing a deadline may allocate.
    pub(super) fn set_deadline(&mut self, deadline: Option<i64>) {
        match (deadline, &mut self.0) {
            (None, Layout::Inline { .. } | Layout::Allocated { .. }) => {}
            (Some(at), Layout::Expiring { deadline, .. }) => *deadline = at.to_le_bytes(),
            (_, Layout::InlineList { tiny, .. } | Layout::AllocatedList { tiny, .. }) => {
                tiny.deadline = stored(deadline);
            }
            (_, Layout::Compressed { compressed, .. }) => compressed.deadline = stored(deadline),
            _ => self.rebuild(None, deadline),
        }
    }

    pub(super) fn set_key(&mut self, key: &[u8]) {
        if let Layout::Compressed {
            header, compressed, ..
        } = &mut self.0
        {
            (*header, *compressed) = compressed.with_key(*header, key);
        } else {
            self.rebuild(Some(key), self.deadline());
        }
    }

    #[inline]
    pub(super) fn clock(&self) -> u32 {
        u32::from_le_bytes(*word!(&self.0)) & CLOCK_MASK
    }

    #[inline]
    pub(super) fn set_clock(&mut self, clock: u32) {
        let word = word!(&mut self.0);
        *word = (u32::from_le_bytes(*word) & !CLOCK_MASK | clock & CLOCK_MASK).to_le_bytes();
    }

    /// The estimated heap usage of the key and the value.
    #[expect(clippy::inline_always, reason = "every write measures its value twice")]
    #[inline(always)]
    pub(super) fn heap_bytes(&self) -> usize {
        let key_bytes = match &self.0 {
            Layout::Inline { .. } | Layout::InlineList { .. } | Layout::Compressed { .. } => 0,
            Layout::Allocated { key, .. } | Layout::AllocatedList { key, .. } => {
                allocated(key.len())
            }
            Layout::Expiring { key, .. } => key.heap_bytes(),
        };
        key_bytes
            + match body!(&self.0) {
                Body::Regular(value) => value.heap_bytes(),
                Body::Tiny(tiny) => tiny.list.heap_bytes() - size_of::<List>(),
                Body::Compressed((_, compressed)) => compressed.heap_bytes(),
            }
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        match &mut self.0 {
            Layout::Inline { .. } | Layout::InlineList { .. } | Layout::Compressed { .. } => {}
            Layout::Allocated { key, .. } | Layout::AllocatedList { key, .. } => {
                mover.move_slice(key);
            }
            Layout::Expiring { key, .. } => mover.move_bytes(key),
        }
        match body!(&mut self.0) {
            Body::Regular(value) => value.relocate(mover),
            Body::Tiny(tiny) => tiny.list.relocate(mover),
            Body::Compressed((_, compressed)) => compressed.relocate(mover),
        }
    }
}

/// Encodes a deadline for a [`TinyList`] or a compressed value. `i64::MIN` means no deadline, so a real deadline with that value is stored 1 ms later.
fn stored(deadline: Option<i64>) -> i64 {
    deadline.map_or(NO_DEADLINE, |at| at.max(NO_DEADLINE + 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::{EncodingLimits, End, Hash};
    use alloc::vec::Vec;

    #[test]
    fn an_object_takes_48_bytes() {
        assert_eq!(size_of::<Object>(), 48);
    }

    #[test]
    fn the_expiry_time_of_an_object_can_be_set_and_removed() {
        for key in [&b""[..], b"key", &[b'k'; 19], &[b'k'; 20]] {
            let mut object = Object::new(key, Core(Value::String(Vec::new())), None, 7);
            assert_eq!(object.clock(), 7);
            object.set_clock(CLOCK_MASK);
            for deadline in [None, Some(1), Some(i64::MIN), None, Some(i64::MAX)] {
                object.set_deadline(deadline);
                assert_eq!((object.key(), object.deadline()), (key, deadline));
            }
            object.set_key(b"other");
            let found = (object.key(), object.deadline());
            assert_eq!(found, (&b"other"[..], Some(i64::MAX)));
            assert_eq!(object.clock(), CLOCK_MASK);
        }
    }

    #[test]
    fn a_list_keeps_its_key_and_deadline_as_it_grows_and_shrinks() {
        let limits = EncodingLimits::default();
        for (key, deadline) in [
            (&b"key"[..], None),
            (&[b'k'; 19], Some(5)),
            (&[b'k'; 20], Some(i64::MAX)),
        ] {
            let mut object = Object::new(key, Core(List::default().into_value()), None, 7);
            object.set_deadline(deadline);
            for len in (1..=40).chain((1..40).rev()) {
                let list = object.collection_mut::<List>().unwrap();
                if list.len() < len {
                    list.push(End::Left, [&b"element"[..]].into_iter(), &limits);
                } else {
                    list.pop(End::Right, 1, &limits);
                }
                list.shrink_to_fit(&limits);
                object.repack();
                assert_eq!(
                    (object.key(), object.deadline(), object.clock()),
                    (key, deadline, 7)
                );
                assert_eq!(object.collection::<List>().map(List::len), Some(len));
                assert!(object.collection::<Hash>().is_none());
                let is_tiny = object.collection::<List>().unwrap().is_tiny();
                assert_eq!(object.value_mut().is_none(), is_tiny);
            }
        }
    }
}
