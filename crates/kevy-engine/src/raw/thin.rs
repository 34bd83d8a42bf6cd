//! One word that owns a box, or a few bytes with their length.

use alloc::alloc::{alloc_zeroed, dealloc, handle_alloc_error};
use alloc::boxed::Box;
use core::alloc::Layout;
use core::fmt;
use core::marker::PhantomData;
use core::num::NonZeroUsize;
use core::ptr::NonNull;

/// What precedes the bytes in their allocation.
#[derive(Clone, Copy)]
struct Header {
    length: u16,
    tag: u16,
}

/// The bit of the address that is set for bytes. Neither kind of allocation has an odd address.
const IS_BYTES: NonZeroUsize = NonZeroUsize::MIN;

/// A `Box<T>`, or tagged bytes.
pub(crate) struct Thin<T> {
    /// Invariant: a leaked `Box<T>`; or [`IS_BYTES`] alone, for no bytes and a tag of 0; or, with that bit added, an allocation of
    /// [`layout`] that holds a [`Header`] and as many bytes as it says. Nothing else owns either.
    word: NonNull<u8>,
    owns: PhantomData<Box<T>>,
}

// SAFETY: it owns and lends what it points to as a box does.
unsafe impl<T: Send> Send for Thin<T> {}
// SAFETY: as for `Send`.
unsafe impl<T: Sync> Sync for Thin<T> {}

/// The bytes of a [`Thin`], and their owner's tag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShortBytes<'a> {
    pub(crate) tag: u16,
    pub(crate) bytes: &'a [u8],
}

impl ShortBytes<'_> {
    pub(crate) fn heap_bytes(self) -> usize {
        size_of::<Header>() + self.bytes.len()
    }
}

fn layout(length: u16) -> Layout {
    let size = size_of::<Header>() + usize::from(length);
    Layout::from_size_align(size, align_of::<Header>()).expect("it is small")
}

impl<T> Thin<T> {
    /// No bytes, and no allocation.
    pub(crate) const EMPTY: Self = Self::of(NonNull::without_provenance(IS_BYTES));

    const fn of(word: NonNull<u8>) -> Self {
        let owns = PhantomData;
        Self { word, owns }
    }

    pub(crate) fn boxed(value: T) -> Self {
        const { assert!(align_of::<T>() > IS_BYTES.get()) };
        Self::of(NonNull::from(Box::leak(Box::new(value))).cast())
    }

    /// `length` zeros, as `fill` leaves them.
    #[inline]
    pub(crate) fn bytes(tag: u16, length: u16, fill: impl FnOnce(&mut [u8])) -> Self {
        // SAFETY: the layout has at least the size of a header.
        let Some(start) = NonNull::new(unsafe { alloc_zeroed(layout(length)) }) else {
            handle_alloc_error(layout(length));
        };
        let header = start.cast::<Header>();
        // SAFETY: the allocation is new, aligned for a header, and has `length` initialised bytes behind one.
        fill(unsafe {
            header.write(Header { length, tag });
            NonNull::slice_from_raw_parts(header.add(1).cast(), length.into()).as_mut()
        });
        Self::of(start.map_addr(|address| address | IS_BYTES))
    }

    #[inline]
    fn is_bytes(&self) -> bool {
        self.word.addr().get() & IS_BYTES.get() != 0
    }

    /// The allocation of the bytes, if it has bytes and they have one.
    #[inline]
    fn header(&self) -> Option<NonNull<Header>> {
        let start = self.word.as_ptr().map_addr(|at| at & !IS_BYTES.get());
        NonNull::new(start.cast()).filter(|_| self.is_bytes())
    }

    /// The value in the box, or else the bytes.
    #[inline]
    pub(crate) fn get(&self) -> Result<&T, ShortBytes<'_>> {
        if !self.is_bytes() {
            // SAFETY: by the invariant it is a box, which lives as long as `self`.
            return Ok(unsafe { self.word.cast().as_ref() });
        }
        let Some(header) = self.header() else {
            return Err(ShortBytes { tag: 0, bytes: &[] });
        };
        // SAFETY: by the invariant the header and its bytes are initialised, and live as long as `self`.
        unsafe {
            let Header { length, tag } = header.read();
            let bytes = NonNull::slice_from_raw_parts(header.add(1).cast(), length.into()).as_ref();
            Err(ShortBytes { tag, bytes })
        }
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
        } else if let Some(header) = self.header() {
            // SAFETY: `bytes` allocated it with this layout, and it is not used again.
            unsafe { dealloc(header.as_ptr().cast(), layout(header.read().length)) }
        }
    }
}

impl<T: Clone> Clone for Thin<T> {
    fn clone(&self) -> Self {
        match self.get() {
            Ok(value) => Self::boxed(value.clone()),
            Err(ShortBytes { tag, bytes }) => {
                Self::bytes(tag, bytes.len() as u16, |copy| copy.copy_from_slice(bytes))
            }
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
    fn bytes_keep_their_tag_in_a_copy() {
        for text in [&b""[..], b"bytes"] {
            let first = Thin::<u64>::bytes(7, text.len() as u16, |to| to.copy_from_slice(text));
            let mut second = first.clone();
            drop(first);
            assert!(second.get_mut().is_none());
            let found = second.get().unwrap_err();
            assert_eq!((found.tag, found.bytes), (7, text));
        }
        let empty = Thin::<u64>::EMPTY;
        assert_eq!(empty.get().unwrap_err().bytes, b"");
    }

    #[test]
    fn a_boxed_value_is_dropped_once() {
        let value = Rc::new(());
        let mut first = Thin::boxed(Rc::clone(&value));
        let second = first.clone();
        assert_eq!(Rc::strong_count(first.get_mut().unwrap()), 3);
        drop((first, second));
        assert_eq!(Rc::strong_count(&value), 1);
    }
}
