//! The allocator, and the calls into it that Rust's allocator interface lacks.

#![expect(unsafe_code, reason = "mimalloc's controls are C functions")]

use super::shared_heap::{self, mi_theap_malloc, mi_theap_malloc_aligned, mi_theap_realloc};
use super::thread_cache::{self, Class, WORD_BYTES};
use libmimalloc_sys::{
    mi_collect, mi_free, mi_malloc, mi_malloc_aligned, mi_option_set_default, mi_option_t,
    mi_realloc, mi_realloc_aligned, mi_thread_init, mi_zalloc, mi_zalloc_aligned,
};
use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_long, c_uint, c_void};
use std::ptr::NonNull;

/// kevy allocates millions of small objects, for which the system allocator needs more memory and time than mimalloc.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// mimalloc, with a [`thread_cache`] in front. Its aligned functions are used only for alignments above a word, because they are slower
/// and round sizes such as 48 bytes up to the next size class.
///
/// Invariant: if a block is at most word-aligned and its size has a [`Class`], it is allocated with the full size of that class.
struct Allocator;

/// Larger zeroed blocks are left to mimalloc, which does not touch fresh memory.
const CLEARED_BYTES: usize = 64 << 10;

// `allocate` and `free` are not inlined, since that would enlarge the binary by a tenth.
#[inline(never)]
fn allocate(bytes: usize) -> *mut u8 {
    let class = Class::of(bytes);
    if let Some(block) = class.and_then(thread_cache::take) {
        return block.as_ptr();
    }
    let bytes = class.map_or(bytes, Class::bytes);
    if shared_heap::is_busy() {
        // SAFETY: any size is allowed.
        unsafe { mi_malloc(bytes).cast() }
    } else {
        allocate_shared(bytes)
    }
}

/// This is a function of its own so that [`allocate`] needs no stack frame.
#[inline(never)]
fn allocate_shared(bytes: usize) -> *mut u8 {
    // SAFETY: any size is allowed, and the heap is lent to this thread.
    unsafe {
        let shared = shared_heap::lend(bytes, |heap| mi_theap_malloc(heap, bytes));
        shared.unwrap_or_else(|| mi_malloc(bytes)).cast()
    }
}

#[inline(never)]
fn allocate_aligned(layout: Layout) -> *mut u8 {
    let (bytes, align) = (layout.size(), layout.align());
    // SAFETY: as in `allocate_shared`, and the alignment is a power of two.
    unsafe {
        let shared = shared_heap::lend(bytes, |heap| mi_theap_malloc_aligned(heap, bytes, align));
        shared
            .unwrap_or_else(|| mi_malloc_aligned(bytes, align))
            .cast()
    }
}

/// # Safety
/// The block has `bytes` bytes and no unusual alignment, is this allocator's, and is not used any
/// more.
#[inline(never)]
unsafe fn free(block: *mut u8, bytes: usize) {
    // SAFETY: the caller's guarantees, and the invariant.
    unsafe {
        if !Class::of(bytes)
            .is_some_and(|class| thread_cache::keep(class, NonNull::new_unchecked(block)))
        {
            mi_free(block.cast());
        }
    }
}

// SAFETY: each function passes its caller's guarantees on to mimalloc, whose blocks are aligned to a word or as asked.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match layout.align() {
            ..=WORD_BYTES => allocate(layout.size()),
            _ => allocate_aligned(layout),
        }
    }

    // SAFETY: as `alloc`.
    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe {
            match layout.align() {
                _ if layout.size() <= CLEARED_BYTES => {
                    let block = self.alloc(layout);
                    NonNull::new(block).inspect(|block| block.write_bytes(0, layout.size()));
                    block
                }
                ..=WORD_BYTES => mi_zalloc(layout.size()).cast(),
                align => mi_zalloc_aligned(layout.size(), align).cast(),
            }
        }
    }

    // SAFETY: the caller gives a live block of this allocator, with its layout.
    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        unsafe {
            match Class::of(size) {
                _ if layout.align() > WORD_BYTES => {
                    mi_realloc_aligned(block.cast(), size, layout.align()).cast()
                }
                None => shared_heap::lend(size, |heap| mi_theap_realloc(heap, block.cast(), size))
                    .unwrap_or_else(|| mi_realloc(block.cast(), size))
                    .cast(),
                class if class == Class::of(layout.size()) => block,
                // The size class changes, so allocate and copy. When shrinking, mimalloc's `realloc` would keep a block of up to
                // twice the new size.
                Some(_) => {
                    let moved = allocate(size);
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(block, size.min(layout.size()));
                        free(block, layout.size());
                    }
                    moved
                }
            }
        }
    }

    // SAFETY: as `realloc`.
    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe {
            match layout.align() {
                ..=WORD_BYTES => free(block, layout.size()),
                _ => mi_free(block.cast()),
            }
        }
    }
}

/// Disables huge pages before mimalloc's own constructor runs. That constructor touches the heap, which would fault in two huge pages.
#[used]
// SAFETY: the section holds pointers to C functions, and this one needs nothing that Rust's runtime sets up.
#[unsafe(link_section = ".init_array.00100")]
static BEFORE_THE_ALLOCATOR: extern "C" fn() = super::huge_pages::turn_off;

/// `mi_option_purge_delay` and `mi_option_page_max_reclaim`, which the bindings do not name.
const PURGE_DELAY: mi_option_t = 15;
const PAGE_MAX_RECLAIM: mi_option_t = 41;
/// One day, which in effect disables automatic purging. A negative delay would disable explicit [`purge`] calls as well.
const LONG_DELAY_MS: c_long = 24 * 60 * 60 * 1000;
/// The maximum number of partly used pages per size class that a thread reclaims for itself. It must later traverse every block that other
/// threads free in them, which without a limit takes over 100 ms for a value of a million elements.
const OWN_PAGES: c_long = 16;

/// Tunes mimalloc to avoid long pauses in allocations, and leaves returning memory to the system to
/// [`purge`]. Call this before a second thread starts.
pub(super) fn configure() {
    for (option, value) in [(PURGE_DELAY, LONG_DELAY_MS), (PAGE_MAX_RECLAIM, OWN_PAGES)] {
        // SAFETY: the option exists, and no other thread reads it meanwhile.
        unsafe { mi_option_set_default(option, value) }
    }
    keep_buffers_in_small_pages();
    limit_c_heap();
}

/// Zstandard allocates its contexts from the C library, which would keep a freed one of a megabyte for each thread.
fn limit_c_heap() {
    #[cfg(target_env = "gnu")]
    for (option, value) in [
        (libc::M_ARENA_MAX, 2),
        (libc::M_MMAP_THRESHOLD, 256 << 10),
        (libc::M_TRIM_THRESHOLD, 1 << 20),
    ] {
        // SAFETY: the options exist, and only tune the allocator.
        unsafe { libc::mallopt(option, value) };
    }
}

/// Disables huge pages for the first two chunks of mimalloc's arena, where it reserves 1 MB for each size class of buffers. Most classes
/// hold only a buffer or two, so huge pages there would waste megabytes.
fn keep_buffers_in_small_pages() {
    const CHUNK_BYTES: usize = 32 << 20;
    if let Some(start) = arena_start() {
        // SAFETY: this advice changes neither the content nor the protection of memory, and fails where none is mapped.
        unsafe { libc::madvise(start.as_ptr(), 2 * CHUNK_BYTES, libc::MADV_NOHUGEPAGE) };
    }
}

/// The start address of the mimalloc arena that currently serves allocations. It is not aligned to mimalloc's 32 MB chunks.
fn arena_start() -> Option<NonNull<c_void>> {
    let block = std::hint::black_box(Box::new(0_u8));
    // SAFETY: the block is live, so its page stays.
    NonNull::new(unsafe { kevy_arena_start((&raw const *block).cast()) })
}

// These functions are defined in `mimalloc_internals.c`.
unsafe extern "C" {
    fn kevy_reclaim_pages(is_allowed: bool);
    fn kevy_page_usage(address: *const c_void) -> c_uint;
    fn kevy_arena_start(address: *const c_void) -> *mut c_void;
}

/// Whether the mimalloc page that holds `bytes` is less than 7/8 full, the threshold below which any thread may allocate from it. Only the
/// address is used. It must belong to a live allocation, or lie outside the heap.
pub(super) fn is_on_sparse_page(bytes: &[u8]) -> bool {
    // SAFETY: the function looks the address up in the page map, and the page of a live allocation stays.
    unsafe { kevy_page_usage(bytes.as_ptr().cast()) < 256 / 8 * 7 }
}

/// Sets whether the calling thread takes over pages on which it frees blocks. That wastes them unless it allocates from its own heap.
pub(super) fn reclaim_pages(is_allowed: bool) {
    // SAFETY: it changes only the calling thread's heap.
    unsafe { kevy_reclaim_pages(is_allowed) }
}

/// Makes the calling thread's empty pages available to all threads, and to [`purge`]. The memory limit, or 0, decides how much the thread
/// keeps for itself from now on.
pub(super) fn collect(limit_bytes: u64, shards: u16) {
    let heaps = shared_heap::count_for(limit_bytes, shards);
    thread_cache::flush(super::is_short(limit_bytes, shards));
    shared_heap::collect(heaps, shards);
    reclaim_pages(heaps.is_none());
    // SAFETY: any thread may call it at any time outside of the allocator.
    unsafe { mi_collect(false) }
}

/// As [`collect`], and returns all pages that no thread uses to the system.
pub(super) fn purge() {
    // SAFETY: as in `collect`. mimalloc purges nothing for a thread that has no heap of its own yet.
    unsafe {
        mi_thread_init();
        mi_collect(true);
    }
}

/// Returns the pages that lie wholly within `buffer` to the system. They hold zeros afterwards.
pub(super) fn discard(buffer: &mut [u8]) {
    let page_bytes = rustix::param::page_size();
    let start = buffer.as_ptr().align_offset(page_bytes).min(buffer.len());
    let length = (buffer.len() - start) / page_bytes * page_bytes;
    // SAFETY: the range is borrowed exclusively, and this advice at most overwrites it with zeros.
    unsafe {
        libc::madvise(
            buffer[start..].as_mut_ptr().cast(),
            length,
            libc::MADV_DONTNEED,
        )
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_48_byte_allocation_is_not_rounded_up() {
        let blocks: Vec<Box<[u64; 6]>> = (0..10_000).map(|_| Box::default()).collect();
        for block in &blocks {
            // SAFETY: it is a live block of this allocator.
            let bytes = unsafe { libmimalloc_sys::mi_usable_size(block.as_ptr().cast()) };
            assert_eq!(bytes, 48);
        }
    }

    #[test]
    fn an_allocator_page_counts_as_sparse_once_most_of_its_allocations_are_freed() {
        let mut blocks: Vec<Vec<u8>> = (0..4000).map(|_| vec![1; 1700]).collect();
        let sparse = |blocks: &[Vec<u8>]| {
            blocks
                .iter()
                .filter(|block| is_on_sparse_page(block))
                .count()
        };
        assert!(sparse(&blocks) < 400);
        blocks = blocks.into_iter().step_by(4).collect();
        assert!(sparse(&blocks) > 900);
        assert!(!is_on_sparse_page(b"not in the heap") && !is_on_sparse_page(&[]));
    }

    #[test]
    fn a_block_keeps_its_bytes_and_fits_its_size_as_it_grows_and_shrinks() {
        collect(0, 1);
        let mut block: Vec<u8> = Vec::new();
        for length in (1..20_000).step_by(97).chain((1..9000).step_by(61).rev()) {
            block.reserve_exact(length - block.len().min(length));
            block.extend((block.len()..length).map(|at| at as u8));
            block.truncate(length);
            block.shrink_to_fit();
            assert!(block.iter().enumerate().all(|(at, byte)| *byte == at as u8));
            // SAFETY: it is a live block of this allocator.
            let bytes = unsafe { libmimalloc_sys::mi_usable_size(block.as_ptr().cast()) };
            assert!(Class::of(length).is_none_or(|class| class.bytes() == bytes));
        }
    }

    #[test]
    fn the_mimalloc_arena_starts_at_the_start_of_a_memory_mapping() {
        let start = format!("{:x}-", arena_start().unwrap().addr());
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
        assert!(
            maps.lines().any(|line| line.starts_with(&start)),
            "{start} {maps}"
        );
    }

    /// Fails if a new version of mimalloc renumbers its options.
    #[test]
    fn the_mimalloc_option_numbers_are_correct() {
        // SAFETY: the options exist, and no test sets them.
        let default = |option| unsafe { libmimalloc_sys::mi_option_get(option) };
        let options = [PURGE_DELAY, PAGE_MAX_RECLAIM, PAGE_MAX_RECLAIM + 1];
        assert_eq!(options.map(default), [1000, -1, 32]);
    }

    #[test]
    fn releasing_the_pages_of_a_buffer_leaves_adjacent_bytes_unchanged() {
        let mut bytes = vec![1_u8; 1 << 20];
        let end = bytes.len() - 100;
        discard(&mut bytes[100..end]);
        discard(&mut bytes[1..50]);
        assert!(
            bytes[..100]
                .iter()
                .chain(&bytes[end..])
                .all(|byte| *byte == 1)
        );
        assert_eq!(bytes[1 << 19], 0);
    }
}
