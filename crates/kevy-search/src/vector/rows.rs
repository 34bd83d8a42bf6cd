//! A list of rows of equal length, in pages that never move once they are full.

/// A page holds the largest power of two of rows that fits into this, and at least one.
const PAGE_BYTES: usize = 64 << 10;
const CACHE_LINE_BYTES: usize = 64;
/// How much of a row is prefetched. The processor detects longer sequential reads by itself.
const PREFETCH_BYTES: usize = 1536;

#[derive(Debug)]
pub(super) struct Rows<T> {
    pages: Vec<Vec<T>>,
    width: usize,
    /// The binary logarithm of the rows in a page.
    shift: u32,
}

impl<T: Copy> Rows<T> {
    pub(super) fn new(width: usize) -> Self {
        Self {
            pages: Vec::new(),
            width,
            shift: (PAGE_BYTES / (width * size_of::<T>())).max(1).ilog2(),
        }
    }

    #[inline]
    fn locate(&self, row: u32) -> (usize, std::ops::Range<usize>) {
        let start = (row & ((1 << self.shift) - 1)) as usize * self.width;
        ((row >> self.shift) as usize, start..start + self.width)
    }

    #[inline]
    pub(super) fn get(&self, row: u32) -> &[T] {
        let (page, range) = self.locate(row);
        &self.pages[page][range]
    }

    pub(super) fn get_mut(&mut self, row: u32) -> &mut [T] {
        let (page, range) = self.locate(row);
        &mut self.pages[page][range]
    }

    #[inline]
    pub(super) fn prefetch(&self, row: u32) {
        let items = self.get(row);
        let last = items.len().min(PREFETCH_BYTES / size_of::<T>()) - 1;
        let mut position = 0;
        while position < last {
            prefetch_index::prefetch_index(items, position);
            position += CACHE_LINE_BYTES / size_of::<T>();
        }
        prefetch_index::prefetch_index(items, last);
    }

    pub(super) fn push(&mut self, items: &[T]) {
        assert_eq!(items.len(), self.width);
        let page_items = self.width << self.shift;
        match self.pages.last_mut() {
            Some(page) if page.len() < page_items => page.extend_from_slice(items),
            Some(_) => {
                let mut page = Vec::with_capacity(page_items);
                page.extend_from_slice(items);
                self.pages.push(page);
            }
            // The first page grows by doubling, so that a small index stays small.
            None => self.pages.push(items.to_vec()),
        }
    }

    /// Removes the `last` row, after copying it over `row`.
    pub(super) fn swap_remove(&mut self, row: u32, last: u32) {
        let (page, range) = self.locate(last);
        let items = self.pages[page].split_off(range.start);
        assert_eq!(items.len(), self.width);
        self.pages.pop_if(|page| page.is_empty());
        if row != last {
            self.get_mut(row).copy_from_slice(&items);
        }
    }

    /// The unused end of the last page is left out, so that eviction sees the effect of each removal.
    pub(super) fn heap_bytes(&self) -> usize {
        let items = self.pages.split_last().map_or(0, |(last, full)| {
            full.len() * (self.width << self.shift) + last.len()
        });
        items * size_of::<T>()
    }
}
