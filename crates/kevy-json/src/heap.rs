//! Keeps each buffer's capacity within the allocator size class of its length.
//!
//! A document's memory usage can then be computed from lengths alone, and does not change when a shared chunk is copied on write.

use alloc::vec::Vec;
use core::ops::Range;
pub(crate) use kevy_proto::heap::allocated;

/// The bytes that an `Arc<T>` allocates, with its two counters.
#[inline]
pub(crate) fn shared_bytes<T>() -> usize {
    allocated(size_of::<(usize, usize, T)>())
}

/// Replaces `items[range]` with `new`.
pub(crate) fn splice<T: Copy + Default>(items: &mut Vec<T>, range: Range<usize>, new: &[T]) {
    if range.len() == new.len() {
        return items[range].copy_from_slice(new);
    }
    let (old_len, len) = (items.len(), items.len() - range.len() + new.len());
    let capacity = allocated(len * size_of::<T>()) / size_of::<T>();
    if (len..=capacity).contains(&items.capacity()) {
        items.resize(len.max(old_len), T::default());
        items.copy_within(range.end..old_len, range.start + new.len());
        items[range.start..][..new.len()].copy_from_slice(new);
        items.truncate(len);
    } else {
        let mut moved = Vec::with_capacity(capacity);
        moved.extend_from_slice(&items[..range.start]);
        moved.extend_from_slice(new);
        moved.extend_from_slice(&items[range.end..]);
        *items = moved;
    }
}

/// Appends `new` to `items`.
pub(crate) fn extend<T: Copy + Default>(items: &mut Vec<T>, new: &[T]) {
    splice(items, items.len()..items.len(), new);
}

/// Frees the spare capacity of a vector once more than half is unused.
pub(crate) fn shrink<T>(items: &mut Vec<T>) {
    if items.capacity() > 2 * items.len() {
        items.shrink_to_fit();
    }
}
