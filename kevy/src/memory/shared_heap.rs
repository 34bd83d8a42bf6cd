//! Heaps that threads share, so that memory follows the load and not the number of shards.
//!
//! A heap holds partly used pages of each size class, some megabytes in all. So a thread uses its own heap only once it is busy. Where
//! `maxmemory` is too small for a heap per shard, the shards share heaps even then.

#![expect(unsafe_code, reason = "mimalloc's heaps are C objects")]

use crossbeam_utils::CachePadded;
use std::cell::{Cell, LazyCell};
use std::ffi::c_void;
use std::ptr::{NonNull, null_mut};
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// Larger blocks share no pages.
const LARGEST_BYTES: usize = 128 << 10;
/// How many allocations make a thread busy, since it began or last called [`collect`].
const QUIET_ALLOCATIONS: u32 = 2000;
/// The shards have at most one heap for each this many bytes of the memory limit, unless there are only two.
const LIMIT_BYTES_PER_HEAP: u64 = 96 << 20;
const MOST_HEAPS: usize = 64;
/// The heap of quiet threads. Some have a low priority, so nobody waits for it.
const QUIET_HEAP: usize = MOST_HEAPS;

/// A heap, or null until it is first used.
struct Heap(*mut c_void);

// SAFETY: the heap belongs to no thread.
unsafe impl Send for Heap {}

static HEAPS: [CachePadded<Mutex<Heap>>; MOST_HEAPS + 1] =
    [const { CachePadded::new(Mutex::new(Heap(null_mut()))) }; _];
static SHARDS_SEEN: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The index of the thread's shared heap, and how many more allocations it makes there.
    static PLACE: Cell<(usize, u32)> = const { Cell::new((QUIET_HEAP, QUIET_ALLOCATIONS)) };
    static NUMBER: LazyCell<usize> = const { LazyCell::new(|| SHARDS_SEEN.fetch_add(1, Relaxed)) };
}

// SAFETY: these are the signatures in `mimalloc_internals.c` and in `mimalloc.h`, whose bindings lack them.
unsafe extern "C" {
    fn kevy_unowned_heap() -> *mut c_void;
    pub(super) fn mi_theap_malloc(heap: *mut c_void, bytes: usize) -> *mut c_void;
    pub(super) fn mi_theap_malloc_aligned(
        heap: *mut c_void,
        bytes: usize,
        align: usize,
    ) -> *mut c_void;
    pub(super) fn mi_theap_realloc(
        heap: *mut c_void,
        block: *mut c_void,
        bytes: usize,
    ) -> *mut c_void;
    fn mi_theap_collect(heap: *mut c_void, force: bool);
}

#[inline(never)]
fn with_heap<T>(index: usize, run: impl FnOnce(*mut c_void) -> T) -> Option<T> {
    let mut heap = match index {
        QUIET_HEAP => HEAPS[index].try_lock().ok()?,
        _ => HEAPS[index].lock().ok()?,
    };
    if heap.0.is_null() {
        // SAFETY: any thread may call it.
        heap.0 = unsafe { kevy_unowned_heap() };
    }
    Some(run(NonNull::new(heap.0)?.as_ptr()))
}

/// Whether the calling thread makes all its allocations on its own heap for now.
#[inline]
pub(super) fn is_busy() -> bool {
    PLACE.get().1 == 0
}

/// Lets `allocate` get a block of this size from a heap, which no other thread uses meanwhile. Returns `None` if the calling thread is to
/// use its own heap.
#[inline]
pub(super) fn lend(
    bytes: usize,
    allocate: impl FnOnce(*mut c_void) -> *mut c_void,
) -> Option<*mut c_void> {
    let (index, left) = PLACE.get();
    PLACE.set((
        index,
        left.checked_sub(1).filter(|_| bytes <= LARGEST_BYTES)?,
    ));
    with_heap(index, allocate)
}

/// How many heaps the shards must share under a memory limit, where 0 means none. `None` if each may have its own.
pub(super) fn count_for(limit_bytes: u64, shards: u16) -> Option<usize> {
    let heaps = (limit_bytes / LIMIT_BYTES_PER_HEAP) as usize;
    (limit_bytes > 0 && shards > 2 && heaps < shards.into()).then(|| heaps.clamp(1, MOST_HEAPS))
}

/// Releases the empty pages of the calling shard's shared heap, and chooses that anew among `heaps`, as [`count_for`] gives them.
pub(super) fn collect(heaps: Option<usize>, shards: u16) {
    // The heaps of two shards cost less than sharing does.
    let allocations = if shards > 2 { QUIET_ALLOCATIONS } else { 0 };
    let place = heaps.map_or((QUIET_HEAP, allocations), |heaps| {
        (NUMBER.with(|number| **number) % heaps, u32::MAX)
    });
    let (index, _) = PLACE.replace(place);
    // SAFETY: no other thread uses the heap meanwhile.
    let collect = |index| with_heap(index, |heap| unsafe { mi_theap_collect(heap, false) });
    collect(QUIET_HEAP);
    if index != QUIET_HEAP {
        collect(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_that_share_a_heap_and_free_each_others_blocks_keep_their_bytes() {
        let exchange = Mutex::new(Vec::<Vec<u8>>::new());
        std::thread::scope(|scope| {
            for mark in 1..=8_u8 {
                let exchange = &exchange;
                scope.spawn(move || {
                    for round in 0..20_000_usize {
                        if round % 1000 == 0 {
                            collect(Some(1), 8);
                        }
                        let mut block = vec![mark; 1 + round * 37 % 9000];
                        block.resize(2 * block.len(), mark);
                        let mut blocks = exchange.lock().unwrap();
                        blocks.push(block);
                        let taken = (blocks.len() > 500).then(|| blocks.swap_remove(round % 500));
                        drop(blocks);
                        assert!(taken.is_none_or(|block| block[0] == block[block.len() - 1]));
                    }
                    assert_eq!(PLACE.get().0, 0);
                });
            }
        });
    }

    #[test]
    fn shards_share_heaps_only_if_they_are_many_for_their_memory() {
        let counts = [(0, 64), (64, 2), (64, 8), (768, 8), (1024, 64)]
            .map(|(mib, shards)| count_for(mib << 20, shards));
        assert_eq!(counts, [None, None, Some(1), None, Some(10)]);
    }

    #[test]
    fn a_thread_uses_its_own_heap_once_it_is_busy_unless_memory_is_short() {
        let is_lent = || lend(8, |_| null_mut()).is_some();
        collect(Some(1), 8);
        assert!((0..2 * QUIET_ALLOCATIONS).all(|_| is_lent()));
        assert!(lend(LARGEST_BYTES + 1, |_| null_mut()).is_none());
        collect(None, 8);
        (0..QUIET_ALLOCATIONS).for_each(|_| _ = is_lent());
        assert!(!is_lent());
    }
}
