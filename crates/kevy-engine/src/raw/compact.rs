//! A byte string that is stored inline if it is short.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;
use core::mem::MaybeUninit;
use core::ops::{Deref, DerefMut};
use core::ptr::slice_from_raw_parts_mut;

const POINTER_BYTES: usize = size_of::<*mut u8>();
/// A `CompactBytes::marker` of at least this value means that the bytes are on the heap. A lower one is the inline length.
const ON_HEAP: u8 = 16;
/// The marker for a length too large to store next to the pointer. The bytes are then boxed twice.
const BOXED: u8 = u8::MAX;
/// The smallest length that needs the `BOXED` form.
const BOXED_BYTES: usize = ((BOXED - ON_HEAP) as usize) << 8;

/// A `Box<[u8]>` that takes `N + 1` bytes, needs no alignment, and holds up to `N` bytes in itself. `N` is 9 to 15.
pub(crate) struct CompactBytes<const N: usize> {
    /// Invariant, by the marker:
    /// * below [`ON_HEAP`]: it begins with that many bytes;
    /// * [`BOXED`]: it begins with a leaked `Box<Box<[u8]>>`;
    /// * otherwise it begins with the address of a leaked `Box<[u8]>` and the low byte of its length. The marker has the high byte.
    content: [MaybeUninit<u8>; N],
    marker: u8,
}

impl<const N: usize> CompactBytes<N> {
    /// Concatenates `parts`.
    #[inline]
    pub(crate) fn concat(parts: &[&[u8]]) -> Self {
        let length = parts.iter().map(|part| part.len()).sum();
        if length > N {
            let mut bytes = Vec::with_capacity(length);
            parts.iter().for_each(|part| bytes.extend_from_slice(part));
            return Self::on_heap(bytes.into_boxed_slice());
        }
        let mut inline = Self::default();
        let bytes = parts.iter().flat_map(|part| part.iter());
        for (place, byte) in inline.content.iter_mut().zip(bytes) {
            place.write(*byte);
        }
        inline.marker = length as u8;
        inline
    }

    #[inline]
    fn on_heap(bytes: Box<[u8]>) -> Self {
        let (length, mut this) = (bytes.len(), Self::default());
        let (address, marker): (*mut u8, _) = if length < BOXED_BYTES {
            (Box::into_raw(bytes).cast(), ON_HEAP + (length >> 8) as u8)
        } else {
            (Box::into_raw(Box::new(bytes)).cast(), BOXED)
        };
        // SAFETY: `default` has asserted that the content has room for a pointer.
        unsafe {
            this.content
                .as_mut_ptr()
                .cast::<*mut u8>()
                .write_unaligned(address);
        }
        this.content[POINTER_BYTES].write(length as u8);
        this.marker = marker;
        this
    }

    /// The allocation of the bytes, if they have one.
    #[inline]
    fn allocation(&self) -> Option<*mut [u8]> {
        let high = self.marker.checked_sub(ON_HEAP)?;
        // SAFETY: by the invariant, an address and a byte are there, and with `BOXED` the address is that of a live box.
        unsafe {
            if self.marker == BOXED {
                core::hint::cold_path();
                return Some(&raw mut **self.address::<Box<[u8]>>());
            }
            let low = self.content[POINTER_BYTES].assume_init();
            let length = usize::from(u16::from_le_bytes([low, high]));
            Some(slice_from_raw_parts_mut(self.address(), length))
        }
    }

    /// # Safety
    /// The bytes must be on the heap.
    #[inline]
    unsafe fn address<T>(&self) -> *mut T {
        // SAFETY: by the invariant, the content then begins with an address.
        unsafe { self.content.as_ptr().cast::<*mut T>().read_unaligned() }
    }

    /// The first byte, or 0 if there is none. Callers store flags there, and this reads them
    /// without decoding the length.
    #[expect(clippy::inline_always, reason = "the call costs more than the body")]
    #[inline(always)]
    pub(crate) fn first_or_zero(&self) -> u8 {
        // SAFETY: by the invariant, each of these markers says that there is a first byte, and where.
        unsafe {
            match self.marker {
                0 => 0,
                1..ON_HEAP => self.content[0].assume_init(),
                ON_HEAP..BOXED => *self.address::<u8>(),
                BOXED => self[0],
            }
        }
    }

    /// The length of [`CompactBytes::heap`].
    #[inline]
    pub(crate) fn heap_len(&self) -> usize {
        self.allocation().map_or(0, <*mut [u8]>::len)
    }

    /// The bytes if they are on the heap, or an empty slice if they are inline.
    #[inline]
    pub(crate) fn heap(&self) -> &[u8] {
        if self.marker < ON_HEAP { &[] } else { self }
    }
}

impl<const N: usize> Default for CompactBytes<N> {
    #[inline]
    fn default() -> Self {
        const { assert!(POINTER_BYTES < N && N < ON_HEAP as usize) };
        let content = [MaybeUninit::uninit(); N];
        Self { content, marker: 0 }
    }
}

impl<const N: usize> Drop for CompactBytes<N> {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: by the invariant these are leaked boxes, and they are not used again.
        unsafe {
            if self.marker == BOXED {
                drop(Box::from_raw(self.address::<Box<[u8]>>()));
            } else if let Some(bytes) = self.allocation() {
                drop(Box::from_raw(bytes));
            }
        }
    }
}

impl<const N: usize> Deref for CompactBytes<N> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        let inline =
            core::ptr::slice_from_raw_parts(self.content.as_ptr().cast(), self.marker.into());
        // SAFETY: by the invariant, the chosen bytes are initialised and live as long as `self`.
        unsafe { &*self.allocation().map_or(inline, <*mut [u8]>::cast_const) }
    }
}

impl<const N: usize> DerefMut for CompactBytes<N> {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        let allocation = self.allocation();
        let inline = slice_from_raw_parts_mut(self.content.as_mut_ptr().cast(), self.marker.into());
        // SAFETY: as in `deref`, and `&mut self` excludes every other reference.
        unsafe { &mut *allocation.unwrap_or(inline) }
    }
}

impl<const N: usize> From<&[u8]> for CompactBytes<N> {
    #[inline]
    fn from(bytes: &[u8]) -> Self {
        Self::concat(&[bytes])
    }
}

impl<const N: usize> From<Vec<u8>> for CompactBytes<N> {
    #[inline]
    fn from(bytes: Vec<u8>) -> Self {
        if bytes.len() <= N {
            return Self::from(&bytes[..]);
        }
        Self::on_heap(bytes.into_boxed_slice())
    }
}

impl<const N: usize> Clone for CompactBytes<N> {
    fn clone(&self) -> Self {
        Self::from(&self[..])
    }
}

impl<const N: usize> Borrow<[u8]> for CompactBytes<N> {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl<const N: usize> PartialEq for CompactBytes<N> {
    fn eq(&self, other: &Self) -> bool {
        self[..] == other[..]
    }
}

impl<const N: usize> Eq for CompactBytes<N> {}

impl<const N: usize> PartialOrd for CompactBytes<N> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<const N: usize> Ord for CompactBytes<N> {
    fn cmp(&self, other: &Self) -> Ordering {
        self[..].cmp(other)
    }
}

impl<const N: usize> fmt::Debug for CompactBytes<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self[..].fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keeps_bytes<const N: usize>() {
        let edges = [255, 256, BOXED_BYTES - 1, BOXED_BYTES, 100_000];
        for length in (0..40).chain(edges) {
            let mut expected: Vec<u8> = (0..length).map(|at| at as u8).collect();
            let (front, back) = expected.split_at(length / 2);
            let mut bytes = CompactBytes::<N>::concat(&[front, back]);
            let copy = bytes.clone();
            assert_eq!(bytes.heap().is_empty(), length <= N);
            bytes.reverse();
            bytes = [&bytes[..], &[7]].concat().into();
            assert_eq!(
                (&copy[..], bytes.first_or_zero()),
                (&expected[..], bytes[0])
            );
            expected.reverse();
            expected.push(7);
            assert_eq!(bytes[..], expected);
            bytes = bytes[..1].to_vec().into();
            assert_eq!((&bytes[..], bytes.heap()), (&expected[..1], &[][..]));
        }
        assert_eq!(size_of::<CompactBytes<N>>(), N + 1);
    }

    #[test]
    fn bytes_of_any_length_survive_copies_and_edits() {
        keeps_bytes::<9>();
        keeps_bytes::<15>();
    }
}
