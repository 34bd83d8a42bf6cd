//! Estimates the memory overhead of keys beyond their own allocations. `maxmemory` and `used_memory` include it.
//!
//! The estimate depends only on the size of the keys. A measured figure would evict ever more keys for the
//! fragmentation that eviction itself causes, and would empty a cache when its disk stalls.

/// The allocator's page metadata and unusable page ends are estimated as the keys' bytes divided by this number.
const PAGES_PART: u64 = 50;
/// Estimates the allocator's free blocks, since each size class keeps the pages that it needed at its peak: the keys' bytes divided by
/// the first number, but at most the second.
const GAPS: (u64, u64) = (32, 8 << 20);
/// Estimates the log data kept until the next fsync, and the snapshot buffers: the keys' bytes divided by the first number, but at most
/// the second.
const LOG_BUFFERS: (u64, u64) = (16, 7 << 20);

#[inline]
pub(crate) fn allowance_bytes(dataset_bytes: u64, has_log: bool) -> u64 {
    dataset_bytes / PAGES_PART
        + (dataset_bytes / GAPS.0).min(GAPS.1)
        + (dataset_bytes / LOG_BUFFERS.0).min(LOG_BUFFERS.1 * u64::from(has_log))
}

/// The size of the largest dataset that fits into `maxmemory` with its overhead.
pub(crate) fn capacity_bytes(maxmemory: u64, has_log: bool) -> u64 {
    // The overhead grows with the dataset, so the size can be found bit by bit.
    (0..u64::BITS).rev().fold(0, |fitting, bit| {
        let larger: u64 = fitting | 1 << bit;
        let total = larger.checked_add(allowance_bytes(larger, has_log));
        if total.is_some_and(|total| total <= maxmemory) {
            larger
        } else {
            fitting
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimated_memory_overhead_falls_to_about_two_percent_for_a_large_dataset() {
        let mib = |dataset: u64, has_log| allowance_bytes(dataset << 20, has_log) >> 20;
        assert_eq!([mib(0, true), mib(200, false), mib(200, true)], [0, 10, 17]);
        assert_eq!([mib(10_000, false), mib(10_000, true)], [208, 215]);
    }
}
