//! A one-word pointer that owns either a box or a short byte string, whose length it also encodes.

use alloc::alloc::{alloc, dealloc, handle_alloc_error};
use alloc::boxed::Box;
use core::alloc::Layout;
use core::fmt;
use core::marker::PhantomData;
use core::num::NonZeroUsize;
use core::ptr::NonNull;

/// The bit of the word that is set for bytes. Neither kind of allocation has an odd address.
const IS_BYTES: NonZeroUsize = NonZeroUsize::MIN;
/// For a byte string, the word's layout is `[tag: 6 bits][length: 10][address: 48]`.
const ADDRESS_BITS: u32 = 48;
const LENGTH_BITS: u32 = 10;
const TAG_BITS: u32 = 6;

/// A `Box<T>`, or tagged bytes.
pub(crate) struct Thin<T> {
    /// Invariant: a leaked `Box<T>`, or a word of bytes with [`IS_BYTES`] set. The address of that is 0 if the length is, and
    /// otherwise an initialised allocation of [`layout`]. Nothing else owns either.
    word: NonNull<u8>,
    owns: PhantomData<Box<T>>,
}

// SAFETY: it owns and lends what it points to as a box does.
unsafe impl<T: Send> Send for Thin<T> {}
// SAFETY: as for `Send`.
unsafe impl<T: Sync> Sync for Thin<T> {}

/// The byte string in a [`Thin`], with its caller-defined tag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShortBytes<'a> {
    pub(crate) tag: u8,
    pub(crate) bytes: &'a [u8],
}

fn layout(length: usize) -> Layout {
    Layout::from_size_align(length, 2).expect("it is small")
}

impl<T> Thin<T> {
    /// The empty byte string, which needs no allocation.
    pub(crate) const EMPTY: Self = Self::of(NonNull::without_provenance(IS_BYTES));

    const fn of(word: NonNull<u8>) -> Self {
        let owns = PhantomData;
        Self { word, owns }
    }

    pub(crate) fn boxed(value: T) -> Self {
        const { assert!(align_of::<T>() > IS_BYTES.get()) };
        Self::of(NonNull::from(Box::leak(Box::new(value))).cast())
    }

    /// Allocates `length` zeroed bytes and lets `fill` write them. Returns `None` if the address
    /// leaves no spare bits for the tag and length.
    ///
    /// # Panics
    /// If the tag or the length has too many bits.
    #[inline]
    pub(crate) fn bytes(tag: u8, length: usize, fill: impl FnOnce(&mut [u8])) -> Option<Self> {
        assert!(tag >> TAG_BITS == 0 && length >> LENGTH_BITS == 0);
        let high = (usize::from(tag) << LENGTH_BITS | length) << ADDRESS_BITS;
        if length == 0 {
            return Some(Self::of(NonNull::without_provenance(IS_BYTES | high)));
        }
        // SAFETY: the layout is not empty.
        let Some(start) = NonNull::new(unsafe { alloc(layout(length)) }) else {
            handle_alloc_error(layout(length));
        };
        if start.addr().get() >> ADDRESS_BITS != 0 {
            // SAFETY: it was just allocated with this layout.
            unsafe { dealloc(start.as_ptr(), layout(length)) };
            return None;
        }
        // SAFETY: the allocation is new, and has `length` bytes.
        fill(unsafe {
            start.write_bytes(0, length);
            NonNull::slice_from_raw_parts(start, length).as_mut()
        });
        Some(Self::of(
            start.map_addr(|address| address | IS_BYTES | high),
        ))
    }

    #[inline]
    fn is_bytes(&self) -> bool {
        self.word.addr().get() & IS_BYTES.get() != 0
    }

    /// Decodes the word as a pointer to a byte string. Returns `None` for an empty string.
    #[inline]
    fn allocation(&self) -> Option<NonNull<[u8]>> {
        let length = (self.word.addr().get() >> ADDRESS_BITS) & ((1 << LENGTH_BITS) - 1);
        let mask = (1 << ADDRESS_BITS) - 1 - IS_BYTES.get();
        let start = NonNull::new(self.word.as_ptr().map_addr(|word| word & mask))?;
        Some(NonNull::slice_from_raw_parts(start, length))
    }

    /// The value in the box, or else the bytes.
    #[inline]
    pub(crate) fn get(&self) -> Result<&T, ShortBytes<'_>> {
        if !self.is_bytes() {
            // SAFETY: by the invariant it is a box, which lives as long as `self`.
            return Ok(unsafe { self.word.cast().as_ref() });
        }
        let tag = (self.word.addr().get() >> (ADDRESS_BITS + LENGTH_BITS)) as u8;
        // SAFETY: by the invariant the bytes are initialised, and live as long as `self`.
        let bytes = self
            .allocation()
            .map_or(&[][..], |bytes| unsafe { bytes.as_ref() });
        Err(ShortBytes { tag, bytes })
    }

    /// The value in the box, if it is one.
    #[inline]
    pub(crate) fn get_mut(&mut self) -> Option<&mut T> {
        // SAFETY: as in `get`, and `&mut self` excludes every other reference.
        (!self.is_bytes()).then(|| unsafe { self.word.cast().as_mut() })
    }
}

impl<T> Drop for Thin<T> {
    #[inline]
    fn drop(&mut self) {
        if !self.is_bytes() {
            // SAFETY: it is the box that `boxed` leaked, and is not used again.
            drop(unsafe { Box::from_raw(self.word.cast::<T>().as_ptr()) });
        } else if let Some(bytes) = self.allocation() {
            // SAFETY: `bytes` allocated it with this layout, and it is not used again.
            unsafe { dealloc(bytes.as_ptr().cast(), layout(bytes.len())) }
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for Thin<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::rc::Rc;

    #[test]
    fn a_byte_string_and_its_tag_read_back_unchanged() {
        for text in [&b""[..], b"bytes", &[7; 1023]] {
            let mut thin =
                Thin::<u64>::bytes(63, text.len(), |to| to.copy_from_slice(text)).unwrap();
            assert!(thin.get_mut().is_none());
            let found = thin.get().unwrap_err();
            assert_eq!((found.tag, found.bytes), (63, text));
        }
        let empty = Thin::<u64>::EMPTY;
        assert_eq!(empty.get().unwrap_err().bytes, b"");
    }

    #[test]
    fn a_boxed_value_is_dropped_once() {
        let value = Rc::new(());
        let mut thin = Thin::boxed(Rc::clone(&value));
        assert_eq!(Rc::strong_count(thin.get_mut().unwrap()), 2);
        drop(thin);
        assert_eq!(Rc::strong_count(&value), 1);
    }
}
