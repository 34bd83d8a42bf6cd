//! The engine's unsafe code: a byte box with a short length, and the processor's prefetch instruction.

#![expect(unsafe_code, reason = "safe Rust has neither")]

use alloc::boxed::Box;
use core::fmt;
use core::ops::{Deref, DerefMut};
use core::ptr::NonNull;

/// A `Box<[u8]>` of less than 4 GiB. The other half of its length word is the owner's: what is kept there neither enlarges the
/// allocation nor needs a second cache line.
pub(crate) struct TaggedBox {
    /// Invariant: with `length`, the parts of a `Box<[u8]>` that nothing else owns.
    start: NonNull<u8>,
    length: u32,
    pub(crate) tag: u32,
}

// SAFETY: it owns its bytes as the box did, and lends them only as `&self` and `&mut self` allow.
unsafe impl Send for TaggedBox {}
// SAFETY: as for `Send`.
unsafe impl Sync for TaggedBox {}

impl TaggedBox {
    pub(crate) const MAX_BYTES: usize = u32::MAX as usize;

    /// # Panics
    /// If `bytes` is longer than [`TaggedBox::MAX_BYTES`].
    #[inline]
    pub(crate) fn new(bytes: Box<[u8]>, tag: u32) -> Self {
        let length = u32::try_from(bytes.len()).expect("less than 4 GiB");
        let start = NonNull::from(Box::leak(bytes)).cast();
        Self { start, length, tag }
    }

    #[inline]
    fn slice(&self) -> NonNull<[u8]> {
        NonNull::slice_from_raw_parts(self.start, self.length as usize)
    }
}

impl Deref for TaggedBox {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: by the invariant, the bytes are initialised and live as long as `self`.
        unsafe { self.slice().as_ref() }
    }
}

impl DerefMut for TaggedBox {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `&mut self` excludes every other reference.
        unsafe { self.slice().as_mut() }
    }
}

impl Drop for TaggedBox {
    #[inline]
    fn drop(&mut self) {
        // SAFETY: these are the parts of the box that `new` leaked, and they are not used again.
        drop(unsafe { Box::from_raw(self.slice().as_ptr()) });
    }
}

impl Clone for TaggedBox {
    fn clone(&self) -> Self {
        Self::new(Box::from(&**self), self.tag)
    }
}

impl fmt::Debug for TaggedBox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (self.tag, &**self).fmt(f)
    }
}

/// Begins to load the cache line at which `place` starts. Unlike a read, it holds up no later instruction.
#[inline]
pub(crate) fn prefetch<T>(place: &T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: every x86-64 processor has the instruction, and it has no effect that a program can see.
    unsafe {
        use core::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(core::ptr::from_ref(place).cast());
    }
    #[cfg(target_arch = "aarch64")]
    // SAFETY: the instruction has no effect that a program can see.
    unsafe {
        core::arch::asm!("prfm pldl1keep, [{}]", in(reg) place, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = place;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_bytes_of_its_own() {
        for bytes in [&b""[..], b"bytes"] {
            let mut first = TaggedBox::new(bytes.into(), 7);
            let second = first.clone();
            first.fill(0);
            drop(first);
            assert_eq!((&*second, second.tag), (bytes, 7));
        }
    }
}
