//! Transparent huge pages, for a large heap only.
//!
//! Huge pages avoid most TLB misses in a large keyspace. But each thread's first use of a size class may then take 2 MB, far more than a
//! small keyspace needs. Near `maxmemory` they are disabled again, so that a buffer or a gap does not occupy a whole huge page; existing
//! ones stay. Shards also suspend them while they write a snapshot or copy a large value.
//!
//! They are also off while the heap is well below its peak and is not growing. It then has holes, and the kernel would fill those in the
//! background to form huge pages.

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use std::sync::LazyLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// Huge pages are used from this much resident memory on, plus [`SHARD_BYTES`] for each shard.
const BASE_BYTES: u64 = 40 << 20;
const SHARD_BYTES: u64 = 8 << 20;
/// Huge pages are turned off this far below `maxmemory`, plus [`SHARD_BYTES`] for each shard.
const MARGIN_BYTES: u64 = 48 << 20;

/// The heap counts as having holes once it is this much below its peak, plus the peak divided by the second number.
const HOLES: (u64, u64) = (8 << 20, 64);
/// A heap with holes gets huge pages for so many checks after it has grown by so many bytes from one check to the next. Only new data
/// does that while they are off.
const GROWTH: (u8, u64) = (3, 2 << 20);

/// The thresholds assume huge pages of at most this size. Arm hosts with larger base pages have ones of 32 or 512 MB.
const LARGEST_PAGE_BYTES: u64 = 2 << 20;

/// Whether kevy itself disabled huge pages at startup. If the parent process had already disabled them, kevy never enables them.
static IS_SWITCHED: AtomicBool = AtomicBool::new(false);

/// Turns huge pages off. It runs before `main`, and so must neither allocate nor panic.
pub(super) extern "C" fn turn_off() {
    let were_on = transparent_huge_pages_are_disabled() == Ok(false);
    let is_switched = were_on && disable_transparent_huge_pages(true).is_ok();
    IS_SWITCHED.store(is_switched, Relaxed);
}

/// Enables or disables huge pages, unless the parent process had disabled them, or they are too large.
pub(crate) fn allow_huge_pages(are_allowed: bool) {
    static ARE_SMALL: LazyLock<bool> = LazyLock::new(|| {
        let text = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size");
        let bytes = text.ok().and_then(|text| text.trim().parse().ok());
        bytes.unwrap_or_else(|| (rustix::param::page_size() as u64).pow(2) / 8)
            <= LARGEST_PAGE_BYTES
    });
    if IS_SWITCHED.load(Relaxed) && *ARE_SMALL {
        // The result is ignored, since the same call succeeded at startup.
        let _ = disable_transparent_huge_pages(!are_allowed);
    }
}

/// Switches huge pages on and off for a server.
#[derive(Debug, Default)]
pub(super) struct HugePages {
    are_wanted: bool,
    is_suspended: bool,
    are_on: bool,
    peak_bytes: u64,
    last_bytes: u64,
    /// For how many more checks the heap counts as growing.
    growing_checks: u8,
}

impl HugePages {
    /// Enables huge pages if the resident size is large but not close to `maxmemory` (`limit_bytes`), and disables them otherwise.
    pub(super) fn adjust(&mut self, resident_bytes: u64, limit_bytes: u64, shards: u16) {
        self.peak_bytes = self.peak_bytes.max(resident_bytes);
        let has_holes = self.peak_bytes - resident_bytes > HOLES.0 + self.peak_bytes / HOLES.1;
        let before = std::mem::replace(&mut self.last_bytes, resident_bytes);
        self.growing_checks = if resident_bytes >= before + GROWTH.1 {
            GROWTH.0
        } else {
            self.growing_checks.saturating_sub(1)
        };
        self.are_wanted = are_wanted(self.are_wanted, resident_bytes, shards)
            && (!has_holes || self.growing_checks > 0)
            && !is_near(limit_bytes, resident_bytes, shards);
        self.switch();
    }

    /// Keeps huge pages off until [`Self::resume`].
    pub(super) fn suspend(&mut self) {
        self.is_suspended = true;
        self.switch();
    }

    pub(super) fn resume(&mut self) {
        self.is_suspended = false;
        self.switch();
    }

    fn switch(&mut self) {
        if self.are_on != (self.are_wanted && !self.is_suspended) {
            self.are_on = !self.are_on;
            allow_huge_pages(self.are_on);
        }
    }
}

/// Whether the heap is large enough for huge pages. The threshold is lower while they are on, to avoid flapping.
fn are_wanted(are_on: bool, resident_bytes: u64, shards: u16) -> bool {
    let limit = BASE_BYTES + SHARD_BYTES * u64::from(shards);
    resident_bytes >= if are_on { limit / 4 * 3 } else { limit }
}

/// Whether the resident size is close to or above `maxmemory`. A `limit_bytes` of 0 means no limit.
fn is_near(limit_bytes: u64, resident_bytes: u64, shards: u16) -> bool {
    limit_bytes > 0 && resident_bytes + MARGIN_BYTES + SHARD_BYTES * u64::from(shards) > limit_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_are_enabled_only_while_the_heap_is_large() {
        let wanted = |are_on, megabytes: u64, shards| are_wanted(are_on, megabytes << 20, shards);
        assert!(!wanted(false, 47, 1) && wanted(false, 48, 1));
        assert!(wanted(true, 36, 1) && !wanted(true, 35, 1));
        assert!(!wanted(false, 167, 16) && wanted(false, 168, 16));
    }

    #[test]
    fn huge_pages_stay_off_between_suspend_and_resume_even_with_a_large_heap() {
        let mut pages = HugePages::default();
        pages.adjust(1 << 30, 0, 2);
        assert!(pages.are_on);
        pages.suspend();
        pages.adjust(1 << 30, 0, 2);
        assert!(!pages.are_on);
        pages.resume();
        assert!(pages.are_on);
    }

    #[test]
    fn a_heap_that_has_shrunk_has_huge_pages_only_while_it_grows_again() {
        let mut pages = HugePages::default();
        let megabytes = [
            500, 500, 500, 500, 490, 200, 201, 220, 220, 220, 220, 499, 499, 499, 499,
        ];
        let are_on = megabytes.map(|megabytes: u64| {
            pages.adjust(megabytes << 20, 0, 2);
            u8::from(pages.are_on)
        });
        assert_eq!(are_on, [1, 1, 1, 1, 1, 0, 0, 1, 1, 1, 0, 1, 1, 1, 1]);
    }

    #[test]
    fn huge_pages_are_turned_off_before_the_heap_reaches_maxmemory() {
        let near = |limit: u64, megabytes: u64| is_near(limit << 20, megabytes << 20, 2);
        assert!(!near(200, 136) && near(200, 137) && near(200, 300));
        assert!(!near(0, 300));
    }
}
