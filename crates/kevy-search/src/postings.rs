//! The set of documents that have a term or a vector.

use roaring::RoaringBitmap;
use smallvec::SmallVec;

/// Up to this many ids are kept in a list instead of a bitmap. Most terms are rare, and a bitmap takes three allocations.
const LIST_DOCUMENTS: usize = 32;
/// If a bitmap has this many times more ids than there are candidates, each candidate is looked up instead of intersecting the two.
const FEW_CANDIDATES: u32 = 16;
/// Estimates of a bitmap's memory. Asking the bitmap would visit all its containers.
const BITMAP_BYTES: usize = 160;
const BITMAP_BYTES_PER_DOCUMENT: usize = 2;

#[derive(Debug)]
pub(crate) enum Postings {
    /// Ids in ascending order.
    List(SmallVec<[u32; 2]>),
    Bitmap(Box<RoaringBitmap>, u32),
}

impl Default for Postings {
    fn default() -> Self {
        Self::List(SmallVec::new())
    }
}

impl Postings {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::List(ids) => ids.len(),
            Self::Bitmap(_, len) => *len as usize,
        }
    }

    /// Adds a document, and updates the caller's memory counter `heap_bytes`.
    pub(crate) fn insert(&mut self, id: u32, heap_bytes: &mut usize) {
        *heap_bytes -= self.heap_bytes();
        match self {
            Self::List(ids) => {
                if let Err(position) = ids.binary_search(&id) {
                    ids.insert(position, id);
                }
                if ids.len() > LIST_DOCUMENTS {
                    *self = Self::Bitmap(Box::new(ids.iter().collect()), ids.len() as u32);
                }
            }
            Self::Bitmap(ids, len) => *len += u32::from(ids.insert(id)),
        }
        *heap_bytes += self.heap_bytes();
    }

    /// Removes a document, and updates the caller's memory counter `heap_bytes`.
    pub(crate) fn remove(&mut self, id: u32, heap_bytes: &mut usize) {
        *heap_bytes -= self.heap_bytes();
        match self {
            Self::List(ids) => ids.retain(|other| *other != id),
            Self::Bitmap(ids, len) => *len -= u32::from(ids.remove(id)),
        }
        if self.len() == 0 {
            *self = Self::default();
        }
        *heap_bytes += self.heap_bytes();
    }

    /// The ids in ascending order.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = u32> {
        let (list, bitmap) = match self {
            Self::List(ids) => (&ids[..], None),
            Self::Bitmap(ids, _) => (&[][..], Some(&**ids)),
        };
        list.iter().copied().chain(bitmap.into_iter().flatten())
    }

    pub(crate) fn for_each(&self, visit: impl FnMut(u32)) {
        match self {
            Self::List(ids) => ids.iter().copied().for_each(visit),
            Self::Bitmap(ids, _) => ids.iter().for_each(visit),
        }
    }

    pub(crate) fn intersects(&self, other: &RoaringBitmap) -> bool {
        match self {
            Self::List(ids) => ids.iter().any(|id| other.contains(*id)),
            Self::Bitmap(ids, _) => !ids.is_disjoint(other),
        }
    }

    /// Adds those of the documents to `found` that are among the `candidates`.
    pub(crate) fn select(&self, candidates: &RoaringBitmap, found: &mut RoaringBitmap) {
        match self {
            Self::List(ids) => found.extend(ids.iter().filter(|id| candidates.contains(**id))),
            Self::Bitmap(ids, len) if candidates.len() < u64::from(len / FEW_CANDIDATES) => {
                found.extend(candidates.iter().filter(|id| ids.contains(*id)));
            }
            Self::Bitmap(ids, _) => *found |= &**ids & candidates,
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Self::List(ids) => usize::from(ids.spilled()) * ids.capacity() * size_of::<u32>(),
            Self::Bitmap(_, len) => BITMAP_BYTES + BITMAP_BYTES_PER_DOCUMENT * *len as usize,
        }
    }
}
