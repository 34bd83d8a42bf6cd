//! Maps from small integers to values. They grow and shrink by pages, so no write moves many values.

use roaring::RoaringBitmap;

const PAGE_ITEMS: usize = 32;
/// A loop over documents takes this many at a time, and first prefetches what it needs of them, so that the cache misses overlap.
pub(crate) const BATCH: usize = 32;

/// The memory of one entry of a B-tree, whose nodes are a little more than half full.
pub(crate) const fn tree_entry_bytes<T>() -> usize {
    size_of::<T>() * 7 / 4 + 4
}

/// The memory of an `Arc<[u8]>` that holds `text`.
pub(crate) fn shared_bytes(text: &[u8]) -> usize {
    (2 * size_of::<usize>() + text.len()).next_multiple_of(16)
}

/// A sparse array, indexed by the id of a document, term or vector.
#[derive(Debug)]
pub(crate) struct Column<T> {
    pages: Vec<Option<Box<[Option<T>; PAGE_ITEMS]>>>,
    allocated_pages: usize,
}

impl<T> Default for Column<T> {
    fn default() -> Self {
        Self {
            pages: Vec::new(),
            allocated_pages: 0,
        }
    }
}

impl<T> Column<T> {
    #[inline]
    pub(crate) fn get(&self, id: u32) -> Option<&T> {
        self.pages.get(id as usize / PAGE_ITEMS)?.as_ref()?[id as usize % PAGE_ITEMS].as_ref()
    }

    /// Starts loading the value of `id` into the CPU's cache.
    #[inline]
    pub(crate) fn prefetch(&self, id: u32) {
        if let Some(Some(page)) = self.pages.get(id as usize / PAGE_ITEMS) {
            prefetch_index::prefetch_index(&page[..], id as usize % PAGE_ITEMS);
        }
    }

    /// The value of `id`, which must have one.
    #[inline]
    pub(crate) fn at(&self, id: u32) -> &T {
        self.get(id).expect("the id is in use")
    }

    pub(crate) fn at_mut(&mut self, id: u32) -> &mut T {
        let page = self.pages[id as usize / PAGE_ITEMS].as_mut();
        page.and_then(|page| page[id as usize % PAGE_ITEMS].as_mut())
            .expect("the id is in use")
    }

    pub(crate) fn insert(&mut self, id: u32, value: T) {
        let number = id as usize / PAGE_ITEMS;
        if number >= self.pages.len() {
            self.pages.resize_with(number + 1, || None);
        }
        let page = self.pages[number].get_or_insert_with(|| {
            self.allocated_pages += 1;
            Box::new([const { None }; PAGE_ITEMS])
        });
        page[id as usize % PAGE_ITEMS] = Some(value);
    }

    pub(crate) fn remove(&mut self, id: u32) -> Option<T> {
        let place = self.pages.get_mut(id as usize / PAGE_ITEMS)?;
        let page = place.as_mut()?;
        let value = page[id as usize % PAGE_ITEMS].take()?;
        if page.iter().all(Option::is_none) {
            *place = None;
            self.allocated_pages -= 1;
            if self.allocated_pages == 0 {
                self.pages = Vec::new();
            }
        }
        Some(value)
    }

    /// The memory of the pages, without what the values point to.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.pages.capacity() * size_of::<usize>()
            + self.allocated_pages * PAGE_ITEMS * size_of::<Option<T>>()
    }
}

/// Hands out the lowest unused id, which keeps columns and bitmaps dense.
#[derive(Debug, Default)]
pub(crate) struct IdPool {
    released: RoaringBitmap,
    end: u32,
}

impl IdPool {
    pub(crate) fn take(&mut self) -> u32 {
        if let Some(id) = self.released.min() {
            self.released.remove(id);
            return id;
        }
        self.end += 1;
        self.end - 1
    }

    pub(crate) fn release(&mut self, id: u32) {
        let was_in_use = id < self.end && self.released.insert(id);
        assert!(was_in_use, "an id is released once");
    }
}
