//! Small blocks that a shard has just freed, kept for its next allocations.
//!
//! At `maxmemory`, each new key evicts an old one, usually on a different page. mimalloc would take over that page, read its cold header,
//! and later hand out a cold block. The evicted key's block is still in the CPU cache, and reusing it keeps its page full.

#![expect(
    unsafe_code,
    reason = "free blocks are linked through their first word"
)]

use libmimalloc_sys::mi_free;
use std::cell::Cell;
use std::ptr::{NonNull, null_mut};

pub(super) const WORD_BYTES: usize = 8;
/// The size of the largest block that is cached.
const LARGEST_BYTES: usize = 8192;
/// The capacity of each thread's cache: twice the amount that one round of eviction frees.
const CAPACITY_BYTES: usize = 128 << 10;
const CAPACITY_BYTES_IF_SHORT: usize = 16 << 10;
const CLASSES: usize = 36;

thread_local! {
    static CACHE: ThreadCache = const { ThreadCache::new() };
    /// Frees the blocks in `CACHE` when the thread exits. If `CACHE` had this destructor itself, every access would have to check
    /// whether it has already run.
    static AT_EXIT: CloseOnDrop = const { CloseOnDrop };
}

/// One of mimalloc's size classes, given the settings in `mimalloc_internals.c`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Class {
    index: u8,
    bytes: u16,
}

/// The size class of a block, by its number of words.
static CLASS_OF: [Class; LARGEST_BYTES / WORD_BYTES + 1] = {
    let mut class = Class { index: 0, bytes: 8 };
    let (mut all, mut words) = ([class; _], 0);
    while words < all.len() {
        if words * WORD_BYTES > class.bytes as usize {
            class.index += 1;
            class.bytes += match class.bytes {
                ..64 => 8,
                bytes => 1 << (bytes.ilog2() - 2),
            };
        }
        all[words] = class;
        words += 1;
    }
    assert!(class.index as usize + 1 == CLASSES);
    all
};

impl Class {
    /// The size class for `bytes`, or `None` if such blocks are too large to cache.
    #[inline]
    pub(super) fn of(bytes: usize) -> Option<Self> {
        (bytes <= LARGEST_BYTES).then(|| CLASS_OF[bytes.div_ceil(WORD_BYTES)])
    }

    #[inline]
    pub(super) fn bytes(self) -> usize {
        self.bytes.into()
    }
}

struct ThreadCache {
    /// The head of each size class's free list. Invariant: the listed blocks are of that class, and nothing else points to them.
    first: [Cell<*mut u8>; CLASSES],
    /// The cache's remaining capacity. It is 0, which disables the cache, until the thread first calls `flush`.
    room_bytes: Cell<usize>,
}

impl ThreadCache {
    const fn new() -> Self {
        Self {
            first: [const { Cell::new(null_mut()) }; CLASSES],
            room_bytes: Cell::new(0),
        }
    }

    #[inline]
    fn list(&self, class: Class) -> &Cell<*mut u8> {
        // SAFETY: each class comes from the table, whose indices are below `CLASSES`.
        unsafe { self.first.get_unchecked(usize::from(class.index)) }
    }

    fn empty(&self, room_bytes: usize) {
        for list in &self.first {
            while let Some(block) = pop(list) {
                // SAFETY: by the invariant, the block is mimalloc's and nothing uses it.
                unsafe { mi_free(block.as_ptr().cast()) }
            }
        }
        self.room_bytes.set(room_bytes);
    }
}

#[inline]
fn pop(list: &Cell<*mut u8>) -> Option<NonNull<u8>> {
    let block = NonNull::new(list.get())?;
    // SAFETY: `keep` has written the link into the block's first word.
    let next: *mut u8 = unsafe { block.cast().read() };
    list.set(next);
    // SAFETY: `keep` has also initialised the first word of the next block, if there is one.
    if let Some(next) = unsafe { next.as_ref() } {
        kevy_engine::prefetch(next);
    }
    Some(block)
}

struct CloseOnDrop;

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        CACHE.with(|cache| cache.empty(0));
    }
}

/// Takes the most recently freed block of this class from the calling thread's cache.
#[inline]
pub(super) fn take(class: Class) -> Option<NonNull<u8>> {
    CACHE.with(|cache| {
        let block = pop(cache.list(class))?;
        cache.room_bytes.set(cache.room_bytes.get() + class.bytes());
        Some(block)
    })
}

/// Adds a freed block to the calling thread's cache. Returns false if there is no room.
///
/// # Safety
/// The block is mimalloc's, has the bytes of `class`, and is not used any more.
#[inline]
pub(super) unsafe fn keep(class: Class, block: NonNull<u8>) -> bool {
    CACHE.with(|cache| {
        let Some(room_bytes) = cache.room_bytes.get().checked_sub(class.bytes()) else {
            return false;
        };
        cache.room_bytes.set(room_bytes);
        let next: *mut u8 = cache.list(class).replace(block.as_ptr());
        // SAFETY: each block has a word, and is aligned to one.
        unsafe { block.cast().write(next) };
        true
    })
}

/// Returns the calling thread's cached blocks to mimalloc. The first call enables the cache, so a thread that
/// calls this must do so regularly.
pub(super) fn flush(is_short: bool) {
    if AT_EXIT.try_with(|_| ()).is_ok() {
        CACHE.with(|cache| {
            cache.empty(if is_short {
                CAPACITY_BYTES_IF_SHORT
            } else {
                CAPACITY_BYTES
            });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::hint::black_box;

    #[test]
    fn the_size_classes_match_those_of_mimalloc() {
        for bytes in 1..=LARGEST_BYTES {
            // SAFETY: it only computes.
            let expected = unsafe { libmimalloc_sys::mi_good_size(bytes) };
            assert_eq!(Class::of(bytes).map(Class::bytes), Some(expected));
        }
        assert_eq!(Class::of(LARGEST_BYTES + 1), None);
    }

    #[test]
    fn a_freed_block_serves_the_next_allocation_of_its_class() {
        flush(false);
        let first = black_box(vec![1_u8; 700]);
        let address = first.as_ptr();
        drop(first);
        let (larger, alike) = black_box((vec![2_u8; 769], vec![3_u8; 768]));
        assert_ne!(larger.as_ptr(), address);
        assert_eq!(alike.as_ptr(), address);
    }

    #[test]
    fn a_thread_caches_a_bounded_number_of_freed_allocations_and_none_before_its_first_flush_call()
    {
        let class = Class::of(4096).unwrap();
        let kept = move || {
            drop(black_box(vec![vec![1_u8; 4096]; 100]));
            let before = CACHE.with(|cache| cache.room_bytes.get());
            let blocks: Vec<_> = (0..100).map(|_| black_box(vec![1_u8; 4096])).collect();
            let taken = CACHE.with(|cache| cache.room_bytes.get()) - before;
            drop(blocks);
            taken / class.bytes()
        };
        let counts = std::thread::spawn(move || {
            let unopened = kept();
            flush(false);
            let opened = kept();
            flush(false);
            (unopened, opened, take(class).is_some())
        });
        assert_eq!(counts.join().unwrap(), (0, 32, false));
    }
}
