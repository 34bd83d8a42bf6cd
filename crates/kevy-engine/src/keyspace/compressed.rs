//! A compressed value with its key and deadline, and the conversions between it and a plain entry.
//!
//! Whatever borrows the value gets it expanded, so code that knows nothing of compression still sees the right bytes. The expanded copy
//! stays cached in the entry until the keyspace [drops it](super::compressing). Code that reads many entries without looking them up, such
//! as a snapshot, must call [`Entry::plain`], which caches nothing.

use super::blob::{Blob, Parts};
use super::entry::{TABLE_SHARE_BYTES, ValueRef};
use super::{Encoding, Entry, Object, StoredValue, Value};
use crate::compression::{Dictionary, Kind};
use crate::deadline_index::RECORD_BYTES;
use crate::heap::allocated;
use crate::mover::Mover;
use crate::types::{ModuleType, flat};
use crate::value::{Collection, Hash};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use once_cell::race::OnceBox;

/// The memory that a compressed key takes in addition to [`Compressed::heap_bytes`].
const OVERHEAD_BYTES: usize = TABLE_SHARE_BYTES + size_of::<Object>();

/// The memory of a key whose value the codec has made `output_len` bytes long, as `MEMORY USAGE` reports it.
pub fn stored_bytes(key_len: usize, output_len: usize, has_deadline: bool) -> usize {
    let deadline_bytes = usize::from(has_deadline) * RECORD_BYTES;
    OVERHEAD_BYTES + allocated(key_len + output_len + size_of::<u32>()) + deadline_bytes
}

/// The fields of a compressed value that fit beside its object's discriminant.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    key_len: [u8; 2],
    form: Form,
}

/// The type of a compressed value, with the encoding that it reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Int,
    Embstr,
    Raw,
    Listpack,
    Hashtable,
    Json,
}

#[derive(Debug)]
pub(super) struct Compressed {
    /// `[key][the codec's output][the plain entry's memory: 4 bytes]`
    bytes: Box<[u8]>,
    dictionary: Arc<Dictionary>,
    expanded: OnceBox<StoredValue>,
    /// The deadline, in the form that [`Object`] stores.
    pub(super) deadline: i64,
}

impl Header {
    pub(super) fn kind(self) -> Kind {
        match self.form {
            Form::Int | Form::Embstr | Form::Raw => Kind::String,
            Form::Listpack | Form::Hashtable => Kind::Hash,
            Form::Json => Kind::Json,
        }
    }

    pub(super) fn encoding(self) -> Encoding {
        match self.form {
            Form::Int => Encoding::Int,
            Form::Embstr => Encoding::Embstr,
            Form::Raw | Form::Json => Encoding::Raw,
            Form::Listpack => Encoding::Listpack,
            Form::Hashtable => Encoding::Hashtable,
        }
    }

    pub(super) fn type_name(self) -> &'static str {
        match self.kind() {
            Kind::String => "string",
            Kind::Hash => "hash",
            Kind::Json => flat::module_type().name(),
        }
    }

    fn key_len(self) -> usize {
        u16::from_le_bytes(self.key_len).into()
    }
}

impl Compressed {
    fn new(bytes: Box<[u8]>, dictionary: Arc<Dictionary>, deadline: i64) -> Self {
        let new = Self {
            bytes,
            dictionary,
            expanded: OnceBox::new(),
            deadline,
        };
        new.count(1);
        new
    }

    fn count(&self, sign: i64) {
        let stored_bytes = OVERHEAD_BYTES + self.heap_bytes();
        (self.dictionary).count(sign, self.plain_bytes(), stored_bytes);
    }

    #[inline]
    pub(super) fn key(&self, header: Header) -> &[u8] {
        &self.bytes[..header.key_len()]
    }

    /// The memory that the key took before it was compressed, without the record of its deadline.
    fn plain_bytes(&self) -> usize {
        let last = self.bytes.last_chunk().expect("it ends with the size");
        u32::from_le_bytes(*last) as usize
    }

    pub(super) fn heap_bytes(&self) -> usize {
        allocated(self.bytes.len())
    }

    /// The value, which stays cached until [`Compressed::take_cached`].
    #[cold]
    pub(super) fn value(&self, header: Header) -> &StoredValue {
        (self.expanded).get_or_init(|| Box::new(self.expand(header)))
    }

    fn expand_bytes(&self, header: Header) -> Vec<u8> {
        let end = self.bytes.len() - size_of::<u32>();
        self.dictionary.expand(&self.bytes[header.key_len()..end])
    }

    fn expand(&self, header: Header) -> StoredValue {
        let bytes = self.expand_bytes(header);
        match header.kind() {
            Kind::String => StoredValue::Core(Value::String(bytes)),
            Kind::Hash => StoredValue::Core(Value::Hash(Hash::from_packed_bytes(bytes))),
            Kind::Json => StoredValue::Module(flat::read(bytes)),
        }
    }

    /// A value of its own for the caller, which is a copy of the cached one if there is one.
    pub(super) fn to_value(&self, header: Header) -> StoredValue {
        (self.expanded.get().cloned()).unwrap_or_else(|| self.expand(header))
    }

    /// Drops the cached value, and returns whether there was one.
    pub(super) fn take_cached(&mut self) -> bool {
        core::mem::take(&mut self.expanded).get().is_some()
    }

    /// The same value under another key, whose length must fit into 16 bits.
    pub(super) fn with_key(&self, header: Header, key: &[u8]) -> (Header, Self) {
        let key_len = u16::try_from(key.len()).expect("it fits").to_le_bytes();
        let bytes = [key, &self.bytes[header.key_len()..]].concat().into();
        let renamed = Self::new(bytes, Arc::clone(&self.dictionary), self.deadline);
        (Header { key_len, ..header }, renamed)
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        mover.move_slice(&mut self.bytes);
    }
}

impl Clone for Compressed {
    fn clone(&self) -> Self {
        let dictionary = Arc::clone(&self.dictionary);
        Self::new(self.bytes.clone(), dictionary, self.deadline)
    }
}

impl Drop for Compressed {
    fn drop(&mut self) {
        self.count(-1);
    }
}

impl Entry {
    #[inline]
    fn compressed(&self) -> Option<(Header, &Compressed)> {
        match self {
            Self::Object(object) => object.compressed(),
            Self::String(_) => None,
        }
    }

    /// The type of the value, if it is compressed.
    #[inline]
    pub(crate) fn compressed_kind(&self) -> Option<Kind> {
        self.compressed().map(|(header, _)| header.kind())
    }

    /// The dictionary of the value, if it is compressed.
    pub(super) fn dictionary(&self) -> Option<&Dictionary> {
        self.compressed().map(|(_, it)| &*it.dictionary)
    }

    /// Whether an expanded copy of the value is cached.
    pub(super) fn is_cached(&self) -> bool {
        self.compressed()
            .is_some_and(|(_, compressed)| compressed.expanded.get().is_some())
    }

    /// Drops the cached copy of a compressed value. Returns whether there was one.
    pub(super) fn uncache(&mut self) -> bool {
        self.compressed_mut().is_some_and(Compressed::take_cached)
    }

    fn compressed_mut(&mut self) -> Option<&mut Compressed> {
        match self {
            Self::Object(object) => object.compressed_mut(),
            Self::String(_) => None,
        }
    }

    /// Whether the value is a string that was found not to compress, and has not changed since.
    pub(super) fn is_incompressible(&self) -> bool {
        matches!(self, Self::String(blob) if blob.is_incompressible())
    }

    pub(super) fn set_incompressible(&mut self, is_incompressible: bool) {
        if let Self::String(blob) = self {
            blob.set_incompressible(is_incompressible);
        }
    }

    /// The type of the value, if it is a module's. Unlike [`Entry::module`], this expands nothing.
    #[inline]
    pub(crate) fn module_type(&self) -> Option<&'static ModuleType> {
        match self.compressed_kind() {
            Some(kind) => (kind == Kind::Json).then(flat::module_type),
            None => self.module().map(|stored| stored.value().module_type()),
        }
    }

    /// Whether the value is a string. Unlike [`Entry::string`], this expands nothing.
    #[inline]
    pub(crate) fn is_string(&self) -> bool {
        self.compressed_kind()
            .map_or_else(|| self.string().is_ok(), |kind| kind == Kind::String)
    }

    /// Like [`Entry::memory_bytes`], but for the value when it is not compressed. That is the measure of the work to read or write it.
    #[inline]
    pub fn plain_bytes(&self) -> usize {
        self.compressed()
            .map_or_else(|| self.memory_bytes(), |(_, value)| value.plain_bytes())
    }

    /// The entry itself, or an expanded copy if it is compressed.
    #[inline]
    pub(crate) fn plain(&self) -> Cow<'_, Self> {
        match self.expanded(usize::MAX) {
            Some(expanded) => Cow::Owned(expanded),
            None => Cow::Borrowed(self),
        }
    }

    /// An expanded copy of a compressed entry. A string of `large_bytes` or more is stored apart from its key.
    #[inline]
    pub(super) fn expanded(&self, large_bytes: usize) -> Option<Self> {
        let (header, compressed) = self.compressed()?;
        Some(self.with_expanded(header, compressed, large_bytes))
    }

    #[cold]
    fn with_expanded(&self, header: Header, compressed: &Compressed, large_bytes: usize) -> Self {
        let (key, deadline, clock) = (self.key(), self.deadline_ms(), self.clock());
        let value = compressed.to_value(header);
        let ValueRef::String(value) = value.contents() else {
            let object = Object::new(key, value, deadline, clock);
            return Self::Object(Box::new(object));
        };
        let parts = Parts {
            key,
            value,
            encoding: header.encoding(),
            deadline,
            clock,
        };
        Self::String(Blob::new(parts, large_bytes))
    }

    /// The value as the bytes that a codec compresses, or `None` if a value of its type and form is never compressed. A value that takes
    /// much more than `most_bytes` may be left out too.
    pub(super) fn flat(&self, most_bytes: usize) -> Option<(Kind, Cow<'_, [u8]>)> {
        if let Some((header, compressed)) = self.compressed() {
            return Some((header.kind(), compressed.expand_bytes(header).into()));
        }
        let object = match self {
            Self::String(blob) => return Some((Kind::String, blob.value().into())),
            Self::Object(object) => object,
        };
        match object.contents() {
            ValueRef::String(bytes) => Some((Kind::String, bytes[..].into())),
            // Expiry reads the deadlines of fields without a lookup.
            ValueRef::Hash(hash) if hash.next_deadline().is_none() => {
                Some((Kind::Hash, hash.packed_bytes()?.into()))
            }
            ValueRef::Module(stored) => Some((Kind::Json, flat::write(stored, most_bytes)?.into())),
            ValueRef::Hash(_)
            | ValueRef::List(_)
            | ValueRef::Set(_)
            | ValueRef::SortedSet(_)
            | ValueRef::Stream(_) => None,
        }
    }

    /// Builds a compressed entry with this entry's key, deadline and access data. `output` is what the codec made of the result of
    /// [`Entry::flat`]. Returns `None` if the key is too long.
    pub(super) fn with_compressed(
        &self,
        kind: Kind,
        output: &[u8],
        dictionary: Arc<Dictionary>,
    ) -> Option<Self> {
        let form = match (kind, self.encoding()) {
            (Kind::String, Encoding::Int) => Form::Int,
            (Kind::String, Encoding::Embstr) => Form::Embstr,
            (Kind::String, _) => Form::Raw,
            (Kind::Hash, Encoding::Listpack) => Form::Listpack,
            (Kind::Hash, _) => Form::Hashtable,
            (Kind::Json, _) => Form::Json,
        };
        let key_len = u16::try_from(self.key().len()).ok()?.to_le_bytes();
        let plain_bytes = match self.compressed() {
            Some((_, compressed)) => compressed.plain_bytes(),
            None => self.memory_bytes() - self.deadline_record_bytes(),
        };
        let size = u32::try_from(plain_bytes).ok()?.to_le_bytes();
        let bytes = [self.key(), output, &size].concat().into();
        let compressed = Compressed::new(bytes, dictionary, 0);
        let mut object = Object::of_compressed(Header { key_len, form }, compressed, self.clock());
        object.set_deadline(self.deadline_ms());
        Some(Self::Object(Box::new(object)))
    }
}
