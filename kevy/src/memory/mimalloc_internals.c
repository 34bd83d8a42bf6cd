// mimalloc with kevy's settings, and the functions that its interface lacks. It is compiled here because `libmimalloc-sys` takes
// settings only from the environment, which a package cannot set for `cargo install`.

// This gives size classes of 24, 40 and 56 bytes, which short keys and small collections fill. kevy asks explicitly for any
// alignment beyond 8 bytes.
#define MI_MAX_ALIGN_SIZE 8
#define _DEFAULT_SOURCE
#include "mimalloc.h"
#include "mimalloc/types.h"
// A page for large blocks stays resident for the sake of one buffer, so it is a quarter of the usual size. Blocks above an eighth of it
// get memory of their own, in steps of 64 KB.
#undef MI_LARGE_PAGE_SIZE
#define MI_LARGE_PAGE_SIZE MI_MiB
#if MI_DEBUG
// A shared heap is used by threads whose id it does not have, so the assertions that compare the two are left out.
#include <string.h>
#include "mimalloc/internal.h"
#undef mi_assert
#define mi_assert(expr) \
    ((expr) || strstr(#expr, "tld->thread_id") ? (void)0 : _mi_assert_fail(#expr, __FILE__, __LINE__, __func__))
#endif
#include "static.c"

// Returns how full the page that holds `address` is, in 256ths. An address outside the heap yields 256.
unsigned kevy_page_usage(const void *address) {
    const mi_page_t *page = _mi_safe_ptr_page(address);
    if (page == NULL) {
        return 256;
    }
    // The page's owner may change these meanwhile. The answer is only a hint.
    unsigned used = __atomic_load_n(&page->used, __ATOMIC_RELAXED);
    unsigned capacity = __atomic_load_n(&page->capacity, __ATOMIC_RELAXED);
    return capacity == 0 ? 256 : used * 256 / capacity;
}

// Returns the start of the arena that holds `address`, or NULL if it is in none.
void *kevy_arena_start(const void *address) {
    const mi_page_t *page = _mi_safe_ptr_page(address);
    if (page == NULL || page->memid.memkind != MI_MEM_ARENA) {
        return NULL;
    }
    return mi_page_slice_start(page) - page->memid.mem.arena.slice_index * MI_ARENA_SLICE_SIZE;
}

// Creates a heap that belongs to no thread, or returns NULL. mimalloc frees a block without synchronization only on the thread of its
// heap, so any thread can allocate from this one under a lock. The main thread cannot create one.
mi_theap_t *kevy_unowned_heap(void) {
    mi_tld_t *owner = _mi_is_main_thread() ? NULL : mi_tld_alloc();
    if (owner == NULL) {
        return NULL;
    }
    // The id of a thread is the address of its control block, so no thread has this one.
    owner->thread_id = (mi_threadid_t)owner;
    mi_theap_t *heap = _mi_theap_create(mi_heap_main(), owner);
    if (heap != NULL) {
        // Frees from other threads reach a full page only once it is abandoned.
        heap->page_full_retain = 0;
    }
    return heap;
}

// Sets whether the calling thread takes over abandoned pages when it frees a block on them. It would keep one of each size class.
void kevy_reclaim_pages(bool is_allowed) {
    mi_theap_get_default()->allow_page_reclaim = is_allowed;
}
