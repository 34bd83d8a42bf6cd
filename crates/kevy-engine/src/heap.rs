//! Estimates of allocation sizes, and helpers that keep a vector's capacity close to its length.

use crate::raw::CompactBytes;
use alloc::vec::Vec;
pub(crate) use kevy_proto::heap::allocated;

/// The bytes allocated for `count` items.
#[inline]
pub(crate) fn allocated_for<T>(count: usize) -> usize {
    allocated(count * size_of::<T>())
}

/// How many items fit in the size class that is allocated for `count` of them.
#[inline]
pub(crate) fn fitting<T>(count: usize) -> usize {
    allocated_for::<T>(count) / size_of::<T>()
}

/// Makes room for `more` items by growing to the next size class. Classes are about a fifth apart, so the cost is amortised.
#[inline]
pub(crate) fn grow<T>(items: &mut Vec<T>, more: usize) {
    if items.capacity() - items.len() < more {
        items.reserve_exact(fitting::<T>(items.len() + more) - items.len());
    }
}

/// Shrinks the vector once a third of its capacity is unused. Returns whether it did.
#[inline]
pub(crate) fn shrink<T>(items: &mut Vec<T>) -> bool {
    let (len, capacity) = (items.len(), items.capacity());
    // The `+ 2` tolerates two more spare items, so that a short vector is not reallocated at every change.
    let is_oversized = capacity > len + len / 2 + 2 || (len == 0 && capacity > 0);
    if is_oversized {
        items.shrink_to(fitting::<T>(len));
    }
    is_oversized
}

impl<const N: usize> CompactBytes<N> {
    /// The bytes allocated on the heap, or 0 if the contents are inline.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        allocated(self.heap_len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_capacity_of_a_vector_follows_its_length() {
        let (mut items, mut moves) = (Vec::new(), 0);
        for item in 0..10_000_u64 {
            moves += usize::from(items.len() == items.capacity());
            grow(&mut items, 1);
            items.push(item);
            assert!(items.capacity() <= items.len() + items.len() / 4);
        }
        while items.pop().is_some() {
            moves += usize::from(shrink(&mut items));
            assert!(items.capacity() <= items.len() + items.len() / 2 + 2);
        }
        assert_eq!(items.capacity(), 0);
        assert!(moves < 100, "{moves}");
    }
}
