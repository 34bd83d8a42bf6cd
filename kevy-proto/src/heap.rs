//! The allocator's size classes, for estimates of memory usage.

/// Rounds `bytes` up to its size class, for an allocator with four classes per doubling (mimalloc).
#[inline]
pub fn allocated(bytes: usize) -> usize {
    // Adjacent size classes differ by a quarter of the highest power of two below `bytes`, and by at least 8.
    let mask = (1 << ((bytes.saturating_sub(1) | 32).ilog2() - 2)) - 1;
    (bytes + mask) & !mask
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocation_size_classes_are_a_quarter_of_a_power_of_two_apart() {
        let sizes = [0, 17, 85, 1000, 1025, 4096];
        assert_eq!(sizes.map(allocated), [0, 24, 96, 1024, 1280, 4096]);
    }
}
