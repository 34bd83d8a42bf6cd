// mimalloc has no public function that says how full the page of a block is.

#include "mimalloc.h"
#include "mimalloc/internal.h"

// In 256ths. An address outside of the heap counts as on a full page.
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
