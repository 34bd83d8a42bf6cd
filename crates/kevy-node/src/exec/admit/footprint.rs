//! The memory that counts towards `maxmemory` and `used_memory`: the keys, and an estimate of their overhead.

use crate::shard::Shard;
use crate::store::allowance_bytes;

impl Shard {
    /// The memory charged against `maxmemory` for a dataset of this size, including overhead.
    #[inline]
    pub(crate) fn footprint_bytes(&self, dataset_bytes: u64) -> u64 {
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
        let reserve_bytes = self.env.shard_reserve_bytes();
        let allowance_bytes = reserve_bytes + self.footprint_bytes(dataset_bytes) - dataset_bytes;
        let bytes = allowance_bytes.max(self.env.config().process.startup_bytes) + other_bytes;
        let is_limited = self.env.settings().server.maxmemory > 0;
        let foreign_bytes = if is_limited {
            self.stores.foreign_bytes()
        } else {
            0
        };
        let counted_bytes =
            reserve_bytes + self.footprint_bytes(dataset_bytes.saturating_sub(foreign_bytes));
        (bytes, dataset_bytes + bytes - counted_bytes)
    }
}
