//! The allocator, and the calls into it that Rust's allocator interface lacks.

#![expect(unsafe_code, reason = "mimalloc's controls are C functions")]

use libmimalloc_sys::{mi_collect, mi_option_set_default, mi_option_t};
use std::ffi::c_long;

/// Small objects by the million: the system's allocator needs more memory and more time for them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// mimalloc's own constructor touches the heap, which would take two huge pages. This one runs before it.
#[used]
// SAFETY: the section holds pointers to C functions, and this one needs nothing that Rust's runtime sets up.
#[unsafe(link_section = ".init_array.00100")]
static BEFORE_THE_ALLOCATOR: extern "C" fn() = super::huge_pages::turn_off;

/// `mi_option_purge_delay` and `mi_option_page_max_reclaim`, which the bindings do not name.
const PURGE_DELAY: mi_option_t = 15;
const PAGE_MAX_RECLAIM: mi_option_t = 41;
/// A day. A negative delay would turn [`purge`] off as well.
const LONG_DELAY_MS: c_long = 24 * 60 * 60 * 1000;
/// How many partly used pages of a size class a thread keeps to itself. It must later walk over every block that another thread
/// frees in these: over 100 ms for a value of a million elements, if there is no limit.
const OWN_PAGES: c_long = 16;

/// Keeps long pauses out of allocations. One of them is returning memory to the system, which is left to [`purge`].
/// To be called before a second thread starts.
pub(super) fn configure() {
    for (option, value) in [(PURGE_DELAY, LONG_DELAY_MS), (PAGE_MAX_RECLAIM, OWN_PAGES)] {
        // SAFETY: the option exists, and no other thread reads it meanwhile.
        unsafe { mi_option_set_default(option, value) }
    }
}

/// Makes the calling thread's empty pages available to all threads, and to [`purge`].
pub(super) fn collect() {
    // SAFETY: any thread may call it at any time outside of the allocator.
    unsafe { mi_collect(false) }
}

/// As [`collect`], and returns all pages that no thread uses to the system.
pub(super) fn purge() {
    // SAFETY: as in `collect`.
    unsafe { mi_collect(true) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A version of mimalloc that numbers them differently fails here.
    #[test]
    fn the_options_have_their_numbers() {
        // SAFETY: the options exist, and no test sets them.
        let default = |option| unsafe { libmimalloc_sys::mi_option_get(option) };
        let options = [PURGE_DELAY, PAGE_MAX_RECLAIM, PAGE_MAX_RECLAIM + 1];
        assert_eq!(options.map(default), [1000, -1, 32]);
    }
}
