//! The engine's unsafe code: compact boxes, and the processor's prefetch and vector instructions.

#![expect(unsafe_code, reason = "safe Rust has neither")]

mod compact;
mod thin;
mod vectors;

use alloc::boxed::Box;
use alloc::vec::Vec;
pub(crate) use compact::CompactBytes;
use core::fmt;
use core::marker::PhantomData;
use core::mem::MaybeUninit;
use core::ptr::NonNull;
pub(crate) use thin::{ShortBytes, Thin};
pub(crate) use vectors::with_wide_vectors;

/// The special length that marks a [`TaggedBox`] as holding a `T` instead of bytes.
const VALUE: u64 = (1 << LENGTH_BITS) - 1;
const LENGTH_BITS: u32 = 30;
/// How many bytes a [`TaggedBox`] can hold.
pub(crate) const TAGGED_BYTES: usize = VALUE as usize - 1;

/// A `Box<[u8]>` of less than 1 GiB, or a `Box<T>`. The 34 spare bits of its length word hold a tag
/// for the caller, which neither enlarges the allocation nor needs a second cache line.
pub(crate) struct TaggedBox<T> {
    /// Invariant: if the length is [`VALUE`], a `Box<T>` that nothing else owns. Otherwise, with the length, such a `Box<[u8]>`.
    start: NonNull<u8>,
    /// `[tag: 34 bits][length: 30]`
    word: u64,
    value: PhantomData<Box<T>>,
}

/// What a [`TaggedBox`] holds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Content<B, T> {
    Bytes(B),
    Value(T),
}

// SAFETY: it owns its content as the box did, and lends it only as `&self` and `&mut self` allow.
unsafe impl<T: Send> Send for TaggedBox<T> {}
// SAFETY: as for `Send`.
unsafe impl<T: Sync> Sync for TaggedBox<T> {}

impl<T> TaggedBox<T> {
    /// Concatenates `parts` into a new allocation.
    ///
    /// # Panics
    /// If they are more than [`TAGGED_BYTES`].
    #[inline]
    pub(crate) fn concat(parts: &[&[u8]], tag: u64) -> Self {
        let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        for part in parts.iter().filter(|part| !part.is_empty()) {
            bytes.extend_from_slice(part);
        }
        assert!(bytes.len() <= TAGGED_BYTES);
        Self {
            word: tag << LENGTH_BITS | bytes.len() as u64,
            start: NonNull::from(Box::leak(bytes.into_boxed_slice())).cast(),
            value: PhantomData,
        }
    }

    pub(crate) fn of_value(value: T, tag: u64) -> Self {
        Self {
            start: NonNull::from(Box::leak(Box::new(value))).cast(),
            word: tag << LENGTH_BITS | VALUE,
            value: PhantomData,
        }
    }

    #[inline]
    pub(crate) fn tag(&self) -> u64 {
        self.word >> LENGTH_BITS
    }

    #[inline]
    pub(crate) fn set_tag(&mut self, tag: u64) {
        self.word = tag << LENGTH_BITS | self.word & VALUE;
    }

    #[inline]
    pub(crate) fn get(&self) -> Content<&[u8], &T> {
        // SAFETY: by the invariant, the content is initialised and lives as long as `self`.
        unsafe {
            match self.pointer() {
                Content::Bytes(bytes) => Content::Bytes(bytes.as_ref()),
                Content::Value(value) => Content::Value(value.as_ref()),
            }
        }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self) -> Content<&mut [u8], &mut T> {
        // SAFETY: as in `get`, and `&mut self` excludes every other reference.
        unsafe {
            match self.pointer() {
                Content::Bytes(mut bytes) => Content::Bytes(bytes.as_mut()),
                Content::Value(mut value) => Content::Value(value.as_mut()),
            }
        }
    }

    #[inline]
    fn pointer(&self) -> Content<NonNull<[u8]>, NonNull<T>> {
        let length = self.word & VALUE;
        if length == VALUE {
            core::hint::cold_path();
            return Content::Value(self.start.cast());
        }
        Content::Bytes(NonNull::slice_from_raw_parts(self.start, length as usize))
    }
}

impl<T> Drop for TaggedBox<T> {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: these are the parts of the box that was leaked, and they are not used again.
        unsafe {
            match self.pointer() {
                Content::Bytes(bytes) => drop(Box::from_raw(bytes.as_ptr())),
                Content::Value(value) => drop(Box::from_raw(value.as_ptr())),
            }
        }
    }
}

impl<T: Clone> Clone for TaggedBox<T> {
    fn clone(&self) -> Self {
        match self.get() {
            Content::Bytes(bytes) => Self::concat(&[bytes], self.tag()),
            Content::Value(value) => Self::of_value(value.clone(), self.tag()),
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for TaggedBox<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (self.tag(), self.get()).fmt(f)
    }
}

/// Moves the content of a box to a new allocation. Returns the old one.
#[expect(
    clippy::unnecessary_box_returns,
    reason = "the allocation is the result"
)]
pub(crate) fn reallocate<T>(boxed: &mut Box<T>) -> Box<MaybeUninit<T>> {
    let mut new = Box::<T>::new_uninit();
    // SAFETY: the value is moved bit by bit, and the old box gives it up by becoming uninitialised. Nothing can panic in between.
    unsafe {
        new.as_mut_ptr()
            .copy_from_nonoverlapping(&raw const **boxed, 1);
        let old = core::mem::replace(boxed, new.assume_init());
        Box::from_raw(Box::into_raw(old).cast())
    }
}

/// An empty slice that has the address of `place`.
#[inline]
pub(crate) fn address_of<T: ?Sized>(place: &T) -> &[u8] {
    // SAFETY: an empty slice of bytes needs only an address that is not null.
    unsafe { core::slice::from_raw_parts(core::ptr::from_ref(place).cast(), 0) }
}

/// Begins to load the cache line at which `place` starts. Unlike a read, it holds up no later instruction.
#[inline]
pub fn prefetch<T>(place: &T) {
    prefetch_address(core::ptr::from_ref(place).cast());
}

/// As [`prefetch`], for a value that may straddle two cache lines.
#[inline]
pub(crate) fn prefetch_both_ends<T>(place: &T) {
    let start = core::ptr::from_ref(place).cast::<u8>();
    prefetch_address(start);
    prefetch_address(start.wrapping_add(size_of::<T>() - 1));
}

#[inline]
pub(crate) fn prefetch_address(place: *const u8) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 processor has the instruction, and it has no effect that a program can see.
    unsafe {
        use core::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(place.cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: the instruction has no effect that a program can see.
    unsafe {
        core::arch::asm!("prfm pldl1keep, [{}]", in(reg) place, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = place;
}

/// Prefetches the cache lines of `items` for writing, so that later writes need not wait for other cores to give them up.
#[inline]
pub fn prefetch_for_write<T>(items: &[T]) {
    const LINE_BYTES: usize = 64;
    for offset in (0..size_of_val(items)).step_by(LINE_BYTES) {
        let place = items.as_ptr().cast::<u8>().wrapping_add(offset);
        #[cfg(all(target_arch = "x86_64", not(miri)))]
        // SAFETY: the instruction has no effect that a program can see, and processors that lack it ignore it.
        unsafe {
            core::arch::asm!("prefetchw [{}]", in(reg) place, options(nostack, readonly, preserves_flags));
        }
        #[cfg(not(all(target_arch = "x86_64", not(miri))))]
        prefetch_address(place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::sync::Arc;

    #[test]
    fn a_cloned_tagged_box_is_unaffected_by_changes_to_the_original() {
        for bytes in [&b""[..], b"bytes", &[7; 2000]] {
            let mut first = TaggedBox::<()>::concat(&[bytes], 7);
            let second = first.clone();
            first.set_tag((1 << 34) - 1);
            assert_eq!((first.get(), first.tag() + 1), (second.get(), 1 << 34));
            if let Content::Bytes(bytes) = first.get_mut() {
                bytes.fill(0);
            }
            drop(first);
            assert_eq!((second.get(), second.tag()), (Content::Bytes(bytes), 7));
        }
    }

    #[test]
    fn reallocating_a_box_changes_its_address_without_cloning_or_dropping_its_value() {
        let value = Arc::new(5);
        let mut boxed = Box::new(Arc::clone(&value));
        let old = reallocate(&mut boxed);
        assert_ne!(address_of(&*old).as_ptr(), address_of(&*boxed).as_ptr());
        drop(old);
        assert_eq!((**boxed, Arc::strong_count(&value)), (5, 2));
    }

    #[test]
    fn a_tagged_box_clones_and_drops_its_value_exactly_once() {
        let value = Arc::new(5);
        let first = TaggedBox::of_value(Arc::clone(&value), 9);
        let second = first.clone();
        assert_eq!((second.get(), second.tag()), (Content::Value(&value), 9));
        assert_eq!(Arc::strong_count(&value), 3);
        drop((first, second));
        assert_eq!(Arc::strong_count(&value), 1);
    }
}
