//! Estimates the memory overhead of keys beyond their own allocations. `maxmemory` and `used_memory` include it.
//!
//! The estimate depends only on the size of the keys. A measured figure would evict ever more keys for the
//! fragmentation that eviction itself causes, and would empty a cache when its disk stalls.

use crate::shard::Shard;

/// The allocator's page metadata and unusable page ends are estimated as the keys' bytes divided by this number.
const PAGES_PART: u64 = 50;
/// Estimates the allocator's free blocks, since each size class keeps the pages that it needed at its peak: the keys' bytes divided by
/// the first number, but at most the second.
const GAPS: (u64, u64) = (32, 8 << 20);
/// Estimates the log data kept until the next fsync, and the snapshot buffers: the keys' bytes divided by the first number, but at most
/// the second.
const LOG_BUFFERS: (u64, u64) = (16, 7 << 20);

fn allowance_bytes(dataset_bytes: u64, has_log: bool) -> u64 {
    dataset_bytes / PAGES_PART
        + (dataset_bytes / GAPS.0).min(GAPS.1)
        + (dataset_bytes / LOG_BUFFERS.0).min(LOG_BUFFERS.1 * u64::from(has_log))
}

impl Shard {
    /// The memory charged against `maxmemory` for a dataset of this size, including overhead.
    #[inline]
    pub(in crate::exec) fn footprint_bytes(&self, dataset_bytes: u64) -> u64 {
        dataset_bytes + allowance_bytes(dataset_bytes, self.durability.has_log())
    }

    /// Returns the bytes that `used_memory` adds to `dataset_bytes`, and the bytes of `used_memory` that do not count
    /// towards `maxmemory`. Both include `other_bytes`.
    ///
    /// The process's startup memory counts towards `maxmemory` only as far as the overhead allowance covers it, so a
    /// small limit still holds keys.
    pub(in crate::exec) fn overhead_bytes(
        &self,
        dataset_bytes: u64,
        other_bytes: u64,
    ) -> (u64, u64) {
        let allowance_bytes = self.footprint_bytes(dataset_bytes) - dataset_bytes;
        let bytes = allowance_bytes.max(self.env.config().process.startup_bytes) + other_bytes;
        let is_limited = self.env.settings().server.maxmemory > 0;
        let foreign_bytes = if is_limited {
            self.stores.foreign_bytes()
        } else {
            0
        };
        let counted_bytes = self.footprint_bytes(dataset_bytes.saturating_sub(foreign_bytes));
        (bytes, dataset_bytes + bytes - counted_bytes)
    }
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
