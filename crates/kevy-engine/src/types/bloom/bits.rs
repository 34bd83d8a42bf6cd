//! A bit array in copy-on-write pages, so that neither creating nor copying one touches its bytes.

use crate::heap::{allocated, allocated_for};
use crate::mover::Mover;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::iter::repeat_n;
use core::ops::Range;

/// The reference counts that an `Arc` stores before its contents.
const COUNTS_BYTES: usize = 2 * size_of::<usize>();
/// The size of one page of the bit array, chosen so that the page and its `Arc` header exactly fill an allocator size class.
const PAGE_BYTES: usize = 16 * 1024 - COUNTS_BYTES;
/// Defragmentation may pause after this many pages.
const PAGES_PER_PART: usize = 32;

#[derive(Clone, Debug)]
pub(super) struct Bits {
    /// Invariant: there is a page, and all but the last have `PAGE_BYTES`.
    pages: Box<[Arc<[u8]>]>,
}

impl Bits {
    /// An array of zeros. Its full pages share one allocation until they are written.
    pub(super) fn new(bytes: usize) -> Self {
        assert!(bytes > 0, "a layer has bits");
        let zeros = |length| repeat_n(0, length).collect::<Arc<[u8]>>();
        let full = (bytes - 1) / PAGE_BYTES;
        let mut pages = Vec::with_capacity(full + 1);
        if full > 0 {
            pages.resize(full, zeros(PAGE_BYTES));
        }
        pages.push(zeros(bytes - full * PAGE_BYTES));
        Self {
            pages: pages.into(),
        }
    }

    pub(super) fn len_bytes(&self) -> usize {
        let full = self.pages.len() - 1;
        full * PAGE_BYTES + self.pages[full].len()
    }

    #[inline]
    pub(super) fn get(&self, bit: u64) -> bool {
        let byte = (bit / 8) as usize;
        self.pages[byte / PAGE_BYTES][byte % PAGE_BYTES] & 1 << (bit % 8) != 0
    }

    /// Starts loading a bit into the CPU's cache.
    #[inline]
    pub(super) fn prefetch(&self, bit: u64) {
        let byte = (bit / 8) as usize;
        crate::raw::prefetch(&self.pages[byte / PAGE_BYTES][byte % PAGE_BYTES]);
    }

    #[inline]
    pub(super) fn set(&mut self, bit: u64) {
        if !self.get(bit) {
            let byte = (bit / 8) as usize;
            Arc::make_mut(&mut self.pages[byte / PAGE_BYTES])[byte % PAGE_BYTES] |= 1 << (bit % 8);
        }
    }

    /// Appends a range of bytes to `out`.
    pub(super) fn read(&self, bytes: Range<usize>, out: &mut Vec<u8>) {
        out.reserve(bytes.len());
        for (page, range) in spans(bytes) {
            out.extend_from_slice(&self.pages[page][range]);
        }
    }

    /// Overwrites the bytes from `start` on. A page that would not change stays shared.
    pub(super) fn write(&mut self, start: usize, mut bytes: &[u8]) {
        for (page, range) in spans(start..start + bytes.len()) {
            let (part, rest) = bytes.split_at(range.len());
            if self.pages[page][range.clone()] != *part {
                Arc::make_mut(&mut self.pages[page])[range].copy_from_slice(part);
            }
            bytes = rest;
        }
    }

    /// The memory that the array takes once every page is written.
    pub(super) fn heap_bytes(&self) -> usize {
        let full = self.pages.len() - 1;
        allocated_for::<Arc<[u8]>>(self.pages.len())
            + full * (COUNTS_BYTES + PAGE_BYTES)
            + allocated(COUNTS_BYTES + self.pages[full].len())
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        for pages in self.pages.chunks_mut(PAGES_PER_PART) {
            mover.part(|mover| {
                for page in pages {
                    if Arc::strong_count(page) == 1 && mover.wants(&page[..]) {
                        mover.replace(page, Arc::from(&page[..]));
                    }
                }
            });
        }
    }
}

/// Splits a range of bytes into page numbers and ranges within those pages.
fn spans(bytes: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    (bytes.start / PAGE_BYTES..bytes.end.div_ceil(PAGE_BYTES)).map(move |page| {
        let base = page * PAGE_BYTES;
        (
            page,
            bytes.start.saturating_sub(base)..(bytes.end - base).min(PAGE_BYTES),
        )
    })
}
