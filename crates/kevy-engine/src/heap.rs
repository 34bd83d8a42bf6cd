//! What allocations cost, and vectors that take no more of the heap than their length needs.

use crate::raw::CompactBytes;
use alloc::vec::Vec;

/// What an allocator with four size classes to a doubling (mimalloc) spends on `bytes`.
#[inline]
pub(crate) fn allocated(bytes: usize) -> usize {
    // A step is a quarter of the highest power of two below the size, and at least 8.
    let mask = (1 << ((bytes.saturating_sub(1) | 32).ilog2() - 2)) - 1;
    (bytes + mask) & !mask
}

/// What an allocation of `count` items costs.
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

/// Gives memory back once a third of it is unused. Says whether it has.
#[inline]
pub(crate) fn shrink<T>(items: &mut Vec<T>) -> bool {
    let (len, capacity) = (items.len(), items.capacity());
    // The room for two items keeps a short vector from moving at every change.
    let is_oversized = capacity > len + len / 2 + 2 || (len == 0 && capacity > 0);
    if is_oversized {
        items.shrink_to(fitting::<T>(len));
    }
    is_oversized
}

impl<const N: usize> CompactBytes<N> {
    /// What its allocation costs, if it has one.
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        allocated(self.heap_len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_classes_are_a_quarter_apart() {
        let sizes = [0, 17, 85, 1000, 1025, 4096];
        assert_eq!(sizes.map(allocated), [0, 24, 96, 1024, 1280, 4096]);
    }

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
