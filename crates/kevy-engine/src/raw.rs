//! The engine's unsafe code: compact boxes, and the processor's prefetch instruction.

#![expect(unsafe_code, reason = "safe Rust has neither")]

mod thin;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::mem::ManuallyDrop;
use core::ops::{Deref, DerefMut};
use core::ptr::NonNull;
pub(crate) use thin::{ShortBytes, Thin};

/// A `Box<[u8]>` of less than 4 GiB. The other half of its length word is the owner's: what is kept there neither enlarges the
/// allocation nor needs a second cache line. A long one can be shared, and is then copied before it changes.
pub(crate) struct TaggedBox {
    /// Invariant: with `length`, the parts of a `Box<[u8]>` that nothing else owns. From [`TaggedBox::SHARED_BYTES`] on, those of
    /// an `Arc<[u8]>`, of which this owns one count.
    start: NonNull<u8>,
    length: u32,
    pub(crate) tag: u32,
}

// SAFETY: it owns its bytes as the box or `Arc` did, and lends them only as `&self` and `&mut self` allow.
unsafe impl Send for TaggedBox {}
// SAFETY: as for `Send`.
unsafe impl Sync for TaggedBox {}

impl TaggedBox {
    pub(crate) const MAX_BYTES: usize = u32::MAX as usize;

    /// From this length on the bytes can be shared.
    pub(crate) const SHARED_BYTES: usize = 16 * 1024;

    /// # Panics
    /// If `bytes` is longer than [`TaggedBox::MAX_BYTES`].
    #[inline]
    pub(crate) fn new(bytes: Box<[u8]>, tag: u32) -> Self {
        if bytes.len() >= Self::SHARED_BYTES {
            return Self::sharable(&[&bytes], tag);
        }
        let length = bytes.len() as u32;
        let start = NonNull::from(Box::leak(bytes)).cast();
        Self { start, length, tag }
    }

    /// The bytes of `parts`, one behind the other. Panics as [`TaggedBox::new`].
    #[inline]
    pub(crate) fn concat(parts: &[&[u8]], tag: u32) -> Self {
        let length = parts.iter().map(|part| part.len()).sum();
        if length >= Self::SHARED_BYTES {
            return Self::sharable(parts, tag);
        }
        let mut bytes = Vec::with_capacity(length);
        for part in parts.iter().filter(|part| !part.is_empty()) {
            bytes.extend_from_slice(part);
        }
        Self::new(bytes.into_boxed_slice(), tag)
    }

    fn sharable(parts: &[&[u8]], tag: u32) -> Self {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        assert!((Self::SHARED_BYTES..=Self::MAX_BYTES).contains(&length));
        let mut bytes = Arc::new_uninit_slice(length);
        let mut rest = Arc::get_mut(&mut bytes).expect("it is new");
        for part in parts {
            let place = rest.split_off_mut(..part.len());
            place.expect("it was counted").write_copy_of_slice(part);
        }
        // SAFETY: the lengths of the parts add up to that of the slice, so every byte was written.
        let start = Arc::into_raw(unsafe { bytes.assume_init() }).cast_mut();
        Self {
            start: NonNull::new(start).expect("an `Arc` is not null").cast(),
            length: length as u32,
            tag,
        }
    }

    /// The bytes as they are now, without a copy, if they are long enough for that.
    #[inline]
    pub(crate) fn share(&self) -> Option<Arc<[u8]>> {
        self.arc().map(|arc| Arc::clone(&arc))
    }

    /// Whether a change would have to copy the bytes.
    #[inline]
    pub(crate) fn is_shared(&mut self) -> bool {
        // Unlike the count, `get_mut` orders the last reads of other threads before our writes.
        self.arc()
            .is_some_and(|mut arc| Arc::get_mut(&mut arc).is_none())
    }

    #[inline]
    fn arc(&self) -> Option<ManuallyDrop<Arc<[u8]>>> {
        // SAFETY: by the invariant these are the parts of a live `Arc`. Its count stays that of `self`.
        (self.length as usize >= Self::SHARED_BYTES)
            .then(|| ManuallyDrop::new(unsafe { Arc::from_raw(self.slice().as_ptr()) }))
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
        if self.is_shared() {
            *self = self.clone();
        }
        // SAFETY: as in `deref`. Nobody shares the bytes, and `&mut self` excludes every other reference.
        unsafe { self.slice().as_mut() }
    }
}

impl Drop for TaggedBox {
    #[inline]
    fn drop(&mut self) {
        if let Some(arc) = self.arc() {
            return drop(ManuallyDrop::into_inner(arc));
        }
        // SAFETY: these are the parts of the box that `new` leaked, and they are not used again.
        drop(unsafe { Box::from_raw(self.slice().as_ptr()) });
    }
}

impl Clone for TaggedBox {
    fn clone(&self) -> Self {
        Self::concat(&[self], self.tag)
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
        for bytes in [&b""[..], b"bytes", &[7; TaggedBox::SHARED_BYTES]] {
            let mut first = TaggedBox::new(bytes.into(), 7);
            let second = first.clone();
            first.fill(0);
            drop(first);
            assert_eq!((&*second, second.tag), (bytes, 7));
        }
    }

    #[test]
    fn shared_bytes_outlive_changes_and_their_box() {
        let tail = [2; TaggedBox::SHARED_BYTES - 1];
        assert!(TaggedBox::concat(&[&tail], 0).share().is_none());
        let mut long = TaggedBox::concat(&[&[1], &[], &tail], 9);
        let before = long.share().unwrap();
        assert!(long.is_shared());
        long[0] = 3;
        assert!(!long.is_shared());
        let after = long.share().unwrap();
        assert_eq!(long.tag, 9);
        drop(long);
        assert_eq!((before[0], &before[1..]), (1, &tail[..]));
        assert_eq!((after[0], &after[1..]), (3, &tail[..]));
        assert_eq!(Arc::strong_count(&before) + Arc::strong_count(&after), 2);
    }
}
