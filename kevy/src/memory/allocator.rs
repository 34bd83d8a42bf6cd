//! The allocator, and the calls into it that Rust's allocator interface lacks.

#![expect(unsafe_code, reason = "mimalloc's controls are C functions")]

use libmimalloc_sys::{
    mi_collect, mi_free, mi_malloc, mi_malloc_aligned, mi_option_set_default, mi_option_t,
    mi_realloc, mi_realloc_aligned, mi_zalloc, mi_zalloc_aligned,
};
use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_long;

/// Small objects by the million: the system's allocator needs more memory and more time for them.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Every block of mimalloc has this alignment.
const WORD_BYTES: usize = 8;

/// mimalloc, which is asked for an alignment only if that is unusual. Its aligned functions are slower, and take the next
/// larger size class for sizes such as 48 bytes.
struct Allocator;

// SAFETY: each function passes its caller's guarantees on to mimalloc, whose blocks are aligned to a word or as asked.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: any size is allowed, and the alignment is a power of two.
        unsafe {
            match layout.align() {
                ..=WORD_BYTES => mi_malloc(layout.size()).cast(),
                align => mi_malloc_aligned(layout.size(), align).cast(),
            }
        }
    }

    // SAFETY: as `alloc`.
    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe {
            match layout.align() {
                ..=WORD_BYTES => mi_zalloc(layout.size()).cast(),
                align => mi_zalloc_aligned(layout.size(), align).cast(),
            }
        }
    }

    // SAFETY: the caller gives a live block of this allocator.
    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe {
            match layout.align() {
                ..=WORD_BYTES => mi_realloc(block.cast(), size).cast(),
                align => mi_realloc_aligned(block.cast(), size, align).cast(),
            }
        }
    }

    // SAFETY: as `realloc`.
    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        unsafe { mi_free(block.cast()) }
    }
}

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
    keep_buffers_in_small_pages();
}

/// mimalloc sets 4 MB aside for each size class of buffers, all in one chunk of its arena. Most hold a buffer or two, so huge pages
/// there would be some 16 MB of zeros.
fn keep_buffers_in_small_pages() {
    const CHUNK_BYTES: usize = 32 << 20;
    let buffer = std::hint::black_box(Vec::<u8>::with_capacity(256 << 10));
    let chunk = buffer.as_ptr().map_addr(|at| at & !(CHUNK_BYTES - 1));
    // SAFETY: this advice changes neither the content nor the protection of memory, and fails where none is mapped.
    unsafe { libc::madvise(chunk.cast_mut().cast(), CHUNK_BYTES, libc::MADV_NOHUGEPAGE) };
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

    #[test]
    fn a_block_of_48_bytes_takes_no_more() {
        let blocks: Vec<Box<[u64; 6]>> = (0..10_000).map(|_| Box::default()).collect();
        for block in &blocks {
            // SAFETY: it is a live block of this allocator.
            let bytes = unsafe { libmimalloc_sys::mi_usable_size(block.as_ptr().cast()) };
            assert_eq!(bytes, 48);
        }
    }

    /// A version of mimalloc that numbers them differently fails here.
    #[test]
    fn the_options_have_their_numbers() {
        // SAFETY: the options exist, and no test sets them.
        let default = |option| unsafe { libmimalloc_sys::mi_option_get(option) };
        let options = [PURGE_DELAY, PAGE_MAX_RECLAIM, PAGE_MAX_RECLAIM + 1];
        assert_eq!(options.map(default), [1000, -1, 32]);
    }
}
