//! A list of a few short elements, in an allocation of just their size. Every change writes it anew.
//!
//! Elements of one length, as ids often are, lie side by side. Others are laid out as in [`packed`](super::packed).

use super::End;
use super::packed::{Iter, push_element};
use crate::raw::TaggedBox;
use crate::varint::varint_len;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// How many elements it holds at most, and how many bytes of them.
const MOST_ELEMENTS: usize = 16;
const MOST_BYTES: usize = 256;

/// The tag has the number of elements in its low byte. Above it is the length of all, or 0 if each has its own.
#[derive(Clone, Debug)]
pub(super) struct Tiny(TaggedBox);

impl Default for Tiny {
    fn default() -> Self {
        Self(TaggedBox::new(Box::default(), 0))
    }
}

impl Tiny {
    /// A list of `elements`, which must be few and short.
    pub(super) fn of<'a>(elements: impl Iterator<Item = &'a [u8]> + Clone) -> Self {
        let mut width = elements.clone().next().map_or(0, <[u8]>::len);
        let (mut count, mut framed_bytes) = (0, 0);
        for element in elements.clone() {
            width *= usize::from(element.len() == width);
            framed_bytes += element.len() + 2 * varint_len(element.len());
            count += 1;
        }
        debug_assert!(count <= MOST_ELEMENTS && width <= MOST_BYTES);
        let mut bytes = Vec::with_capacity(if width > 0 {
            count * width
        } else {
            framed_bytes
        });
        for element in elements {
            if width > 0 {
                bytes.extend_from_slice(element);
            } else {
                push_element(&mut bytes, element);
            }
        }
        let tag = (width << 8 | count) as u32;
        Self(TaggedBox::new(bytes.into_boxed_slice(), tag))
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        usize::from(self.0.tag as u8)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(super) fn iter(&self) -> Iter<'_> {
        Iter::new(&self.0, self.len(), self.0.tag as usize >> 8)
    }

    /// Adds elements at one end, unless there would be more than it holds or than `most`; says whether it has.
    pub(super) fn push<'a>(
        &mut self,
        end: End,
        elements: impl Iterator<Item = &'a [u8]>,
        most: usize,
    ) -> bool {
        let mut all = [&[][..]; MOST_ELEMENTS];
        let (mut count, mut bytes) = (self.len(), self.0.len());
        for element in elements {
            bytes += element.len();
            if count >= most.min(MOST_ELEMENTS) || bytes > MOST_BYTES {
                return false;
            }
            all[count] = element;
            count += 1;
        }
        for (place, element) in all.iter_mut().zip(self.iter()) {
            *place = element;
        }
        if end == End::Left {
            all[self.len()..count].reverse();
            all[..count].rotate_left(self.len());
        }
        *self = Self::of(all[..count].iter().copied());
        true
    }
}
