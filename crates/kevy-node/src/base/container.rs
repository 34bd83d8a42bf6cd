//! How much memory the keys may take, by `maxmemory` and by the limit of the server's container.

use super::Env;
use kevy_config::Settings;
use kevy_engine::spill::SpillFiles;

/// The resident memory peaks at this many hundredths of `maxmemory`, plus [`OTHER_BYTES`] for the code, the threads and the buffers.
const PEAK_PERCENT: u64 = 115;
const OTHER_BYTES: u64 = 40 << 20;
/// [`OTHER_BYTES`] covers the first number of shards. Under load, the stack and the buffers of each further one take the second.
const SHARD_BYTES: (u16, u64) = (8, 384 << 10);
/// A buffer of a snapshot has about 128 KB, so these take 3 % of the limit.
const LIMIT_BYTES_PER_BUFFER: u64 = 4 << 20;
/// The empty buffers of one kind that all shards keep for reuse take at most the limit divided by this number.
const KEPT_BUFFERS_PART: u64 = 32;

#[inline]
fn further_shard_bytes(shards: u16) -> u64 {
    u64::from(shards.saturating_sub(SHARD_BYTES.0)) * SHARD_BYTES.1
}

/// The largest `maxmemory` that fits into a container with this memory limit, in whole mebibytes.
pub fn fitting_maxmemory(container_bytes: u64, shards: u16) -> u64 {
    // In a tiny container a quarter is the best advice, although it may not fit.
    let bytes = container_bytes.saturating_sub(OTHER_BYTES + further_shard_bytes(shards))
        / PEAK_PERCENT
        * 100;
    bytes.max(container_bytes / 4) >> 20 << 20
}

/// The memory that buffers are sized from: `maxmemory`, or less if the container is too small for that.
pub fn memory_limit(settings: &Settings, container_bytes: Option<u64>) -> Option<u64> {
    let (maxmemory, shards) = (settings.server.maxmemory, settings.server.threads);
    let limits = [
        Some(maxmemory).filter(|bytes| *bytes > 0),
        container_bytes.map(|bytes| fitting_maxmemory(bytes, shards)),
    ];
    limits.into_iter().flatten().min()
}

impl Env {
    /// The memory limit of the server's cgroup, if it is below the machine's memory.
    pub(crate) fn container_bytes(&self) -> Option<u64> {
        self.container_bytes
    }

    pub(crate) fn set_container_bytes(&mut self, bytes: Option<u64>) {
        self.container_bytes = bytes;
    }

    pub(crate) fn set_spill_files(&mut self, files: SpillFiles) {
        self.spill_files = Some(files);
    }

    /// Where a snapshot puts old values that would exceed `maxmemory`. A server without the log may have no disk to write to.
    pub(crate) fn spill_files(&self) -> Option<SpillFiles> {
        let is_wanted = self.settings.server.maxmemory > 0 && self.settings.persistence.aof;
        self.spill_files.clone().filter(|_| is_wanted)
    }

    pub(crate) fn memory_limit_bytes(&self) -> Option<u64> {
        memory_limit(&self.settings, self.container_bytes)
    }

    /// How many buffers of a snapshot's size each shard may have: `wanted`, unless memory is short, and at least one.
    pub(crate) fn affordable_per_shard(&self, wanted: usize) -> usize {
        let count = |limit| (limit / LIMIT_BYTES_PER_BUFFER) as usize / usize::from(self.shards());
        self.memory_limit_bytes()
            .map_or(wanted, count)
            .clamp(1, wanted)
    }

    /// How large an empty buffer may be to be kept for reuse, if each shard has `count` of its kind.
    #[inline]
    pub(crate) fn kept_buffer_bytes(&self, count: usize) -> usize {
        let buffers = usize::from(self.shards()) * count;
        self.memory_limit_bytes().map_or(usize::MAX, |limit| {
            (limit / KEPT_BUFFERS_PART) as usize / buffers
        })
    }

    /// What a cache takes out of `maxmemory` for its many shards, at most a third. Other policies would have to refuse writes for it.
    #[inline]
    pub(crate) fn shard_reserve_bytes(&self) -> u64 {
        let server = &self.settings.server;
        match further_shard_bytes(server.threads) {
            bytes @ 1.. if server.maxmemory_policy.name().starts_with("allkeys") => {
                bytes.min(server.maxmemory / 3)
            }
            _ => 0,
        }
    }

    /// The memory that the many shards need on top of `maxmemory`.
    pub(crate) fn unreserved_shard_bytes(&self) -> u64 {
        further_shard_bytes(self.settings.server.threads) - self.shard_reserve_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_maxmemory_for_a_container_leaves_room_for_the_peak() {
        let fitting = [32, 128, 1024].map(|mib: u64| fitting_maxmemory(mib << 20, 8) >> 20);
        assert_eq!(fitting, [8, 76, 855]);
        assert_eq!(fitting_maxmemory(128 << 20, 64) >> 20, 58);
    }
}
